//! Corrects the clocks of a cluster by an hour, one after the other. Checks that all targets are
//! scraped with the true time, and that a node can still leave.

use std::collections::BTreeSet;
use std::time::Duration;

use ringscrape_tests::clock::{FakeClock, is_true_time, wait_for_step_of_an_hour};
use ringscrape_tests::exporter::Exporter;
use ringscrape_tests::files::temp_dir;
use ringscrape_tests::recorder::Recorder;
use ringscrape_tests::{node, wait};
use serde_json::json;

const TARGETS: usize = 30;
const LIMIT: Duration = Duration::from_secs(90);

#[test]
fn nodes_go_on_with_the_true_time_and_still_hand_targets_over() {
    let dir = temp_dir();
    let exporter = Exporter::counting();
    let recorder = Recorder::start();
    let targets = exporter.static_configs(TARGETS as u64, "number");
    let config = json!({
        "global": {"scrape_interval": "2s"},
        "scrape_configs": [{"job_name": "all", "static_configs": targets}],
        "remote_write": [
            {"url": recorder.url("w"), "queue_config": {"batch_send_deadline": "100ms"}}
        ],
    });
    let mut nodes = node::on_loopback(dir.path(), &["a", "b"], &config.to_string(), &[]);
    let peers = node::addresses(&nodes);
    let mut clocks = Vec::new();
    for node in &mut nodes {
        let file = dir.path().join(format!("{}.clock", node.name));
        let Some(clock) = FakeClock::new(&file, 3_600) else {
            return;
        };
        for (name, value) in clock.variables() {
            node.set_variable(name, &value);
        }
        clocks.push(clock);
        node.start(&peers);
    }
    node::wait_shared(&nodes, TARGETS);
    let wait_for_true_time = |targets: usize| {
        let scraped = || {
            let samples = recorder.samples("w");
            let fresh = samples
                .iter()
                .filter(|sample| sample.name() == "x" && !sample.is_stale())
                .filter(|sample| is_true_time(sample.timestamp_ms));
            BTreeSet::from_iter(fresh.map(|sample| sample.label("number"))).len()
        };
        let state = || format!("{} of {targets}", scraped());
        wait::until("targets have the true time", LIMIT, state, || {
            (scraped() >= targets).then_some(())
        });
    };

    clocks[0].set(0);
    wait_for_true_time(1);
    clocks[1].set(0);
    wait_for_true_time(TARGETS);
    for node in &nodes {
        wait_for_step_of_an_hour(node.process());
    }

    nodes[0].stop();
    node::wait_shared(&nodes, TARGETS);
    recorder.clear();
    wait_for_true_time(TARGETS);
}
