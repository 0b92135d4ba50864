//! Tests that a cluster of an earlier release is upgraded, and downgraded again, node by node.

use ringscrape_tests::debian;
use ringscrape_tests::node;
use ringscrape_tests::place::Place;

use crate::Testbed;
use crate::planned::SIZE;

#[test]
#[ignore = "needs a build of that release"]
fn an_upgrade_from_0b7c0af_and_its_rollback_miss_and_double_nothing() {
    upgrade_and_roll_back("0b7c0af");
}

#[test]
#[ignore = "needs a build of that release"]
fn an_upgrade_from_f3ba5ddf_and_its_rollback_miss_and_double_nothing() {
    upgrade_and_roll_back("f3ba5ddf");
}

#[test]
#[ignore = "needs a build of that release"]
fn an_upgrade_from_66294411_and_its_rollback_miss_and_double_nothing() {
    upgrade_and_roll_back("66294411");
}

#[test]
#[ignore = "needs a build of that release"]
fn an_upgrade_from_5105ec7c_and_its_rollback_miss_and_double_nothing() {
    upgrade_and_roll_back("5105ec7c");
}

fn upgrade_and_roll_back(commit: &str) {
    let Some(released) = debian::released(commit) else {
        return;
    };
    let testbed = Testbed::new(SIZE, &Place::Loopback);
    // With a parameter in its URL, each target gets another key by an upgrade from 0b7c0af.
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
        if program.is_none() && commit == "0b7c0af" {
            nodes[0].process().wait_for_log("all nodes are upgraded");
        }
        testbed.assert_received(&format!("all were {step}"));
    }
}
