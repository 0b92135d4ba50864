//! Tests that a cluster of the last release is upgraded, and downgraded again, node by node.

use std::path::PathBuf;

use ringscrape_tests::debian;
use ringscrape_tests::node;
use ringscrape_tests::place::Place;

use crate::Testbed;
use crate::planned::SIZE;

#[test]
#[ignore = "needs a build of the last release"]
fn an_upgrade_and_its_rollback_miss_and_double_nothing() {
    let Some(released) = std::env::var_os("RINGSCRAPE_TEST_RELEASED").map(PathBuf::from) else {
        return debian::skip("RINGSCRAPE_TEST_RELEASED does not name a build of the last release");
    };
    let testbed = Testbed::new(SIZE, &Place::Loopback);
    // With a parameter in its URL, each target gets another key by the upgrade.
    let config = testbed.config("    params: {module: [a]}\n");
    let mut nodes = node::on_loopback(testbed.path(), &["a", "b", "c"], &config, &[]);
    let peers = node::addresses(&nodes);
    for index in 0..nodes.len() {
        nodes[index].set_program(Some(released.clone()));
        nodes[index].start(&peers);
        node::wait_shared(&nodes[..=index], SIZE.targets);
    }
    testbed.fleet.wait_all_scraped();
    for (program, step) in [(None, "upgraded"), (Some(released), "downgraded")] {
        for index in 0..nodes.len() {
            nodes[index].stop();
            nodes[index].set_program(program.clone());
            nodes[index].start(&peers);
            testbed.wait_shared(&nodes, 2);
            testbed.assert_exactly_once(&format!("{} was {step}", nodes[index].name));
        }
        if program.is_none() {
            nodes[0].process().wait_for_log("all nodes are upgraded");
        }
        testbed.assert_received(&format!("all were {step}"));
    }
}
