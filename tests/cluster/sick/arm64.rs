//! Tests that programs for amd64 and arm64 read each other's WALs and share a cluster.

use std::path::PathBuf;

use ringscrape_tests::node;

use super::bed::{Bed, NAMES, TARGETS};

fn arm64() -> Option<PathBuf> {
    let program = std::env::var_os("RINGSCRAPE_TEST_ARM64");
    Some(
        program
            .expect("tools/xtask/try-dist names the program")
            .into(),
    )
}

#[test]
#[ignore = "needs a build for arm64"]
fn each_sends_the_wal_that_the_other_wrote() {
    for (writer, reader) in [(None, arm64()), (arm64(), None)] {
        let mut bed = Bed::new().unwrap();
        bed.nodes[0].set_program(writer);
        bed.cut(&NAMES);
        bed.start(0);
        bed.wait_rounds(4);
        let written = 0..bed.scrapes();
        bed.wait_rounds(1);
        bed.nodes[0].stop();
        bed.nodes[0].set_program(reader);
        bed.cut(&[]);
        bed.start(0);
        bed.wait_arrived(written);
    }
}

#[test]
#[ignore = "needs a build for arm64"]
fn a_mixed_cluster_shares_its_targets_and_adopts_a_backlog() {
    let mut bed = Bed::new().unwrap();
    bed.nodes[1].set_program(arm64());
    (0..2).for_each(|index| bed.start(index));
    node::wait_shared(&bed.nodes[..2], TARGETS);
    bed.wait_rounds(2);
    bed.cut(&NAMES);
    bed.wait_rounds(2);
    bed.nodes[0].stop();
    bed.cut(&[]);
    bed.wait_all_arrived();
}
