//! Tests what becomes of a log after a peer has adopted it.

use ringscrape_tests::{node, wait};

use super::bed::{Bed, LIMIT, NAMES, TARGETS};

fn wait_logs_deleted(bed: &Bed) {
    let logs = || std::fs::read_dir(bed.file("a", "data/adopted")).unwrap();
    wait::until_true("the logs are deleted", LIMIT, || logs().count() == 0);
}

/// Half of the targets have samples in a's log, then in b's, then in a's again.
#[test]
fn a_start_without_a_cluster_sends_adopted_logs_in_order_with_its_own() {
    let Some(mut bed) = Bed::new() else { return };
    bed.cut(&NAMES);
    bed.start(0);
    bed.wait_rounds(1);
    bed.start(1);
    node::wait_shared(&bed.nodes[..2], TARGETS);
    bed.wait_rounds(2);
    bed.nodes[1].stop();
    bed.wait_rounds(1);
    // A stop of the only node cancels the scrapes that are running, so only those are left out.
    let before = bed.scrapes();
    bed.wait_rounds(1);
    bed.nodes[0].stop();
    let after = bed.scrapes();
    bed.nodes[0].start_alone();
    bed.wait_rounds(2);
    bed.cut(&[]);
    bed.wait_arrived(0..before);
    bed.wait_arrived(after..bed.scrapes());
    wait_logs_deleted(&bed);
}
