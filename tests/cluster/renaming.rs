//! Renames a job in a cluster, and checks that only the series that end get staleness markers.

use ringscrape_tests::exporter::Exporter;
use ringscrape_tests::files::temp_dir;
use ringscrape_tests::node::{self, Node};
use ringscrape_tests::recorder::{Recorder, Sample};
use serde_json::json;

const KEPT: u64 = 12;

#[test]
fn targets_that_keep_their_labels_in_a_renamed_job_get_no_staleness_markers() {
    let dir = temp_dir();
    let exporter = Exporter::counting();
    let recorder = Recorder::start();
    let config = |name: &str, targets: u64| {
        let job = json!({
            "job_name": name,
            "scrape_interval": "3s",
            "static_configs": exporter.static_configs(targets, "n"),
            "relabel_configs": [{"target_label": "job", "replacement": "web"}],
        });
        let queue = json!({"batch_send_deadline": "100ms"});
        let endpoint = json!({"url": recorder.url("w"), "queue_config": queue});
        json!({"scrape_configs": [job], "remote_write": [endpoint]}).to_string()
    };
    let mut nodes = node::on_loopback(dir.path(), &["a", "b"], &config("old", KEPT + 1), &[]);
    let join = node::addresses(&nodes);
    nodes.iter_mut().for_each(|node| node.spawn(&join));
    nodes.iter_mut().for_each(Node::wait_ready);
    node::wait_shared(&nodes, KEPT as usize + 1);
    let last = KEPT.to_string();
    let is_up = |sample: &Sample| sample.name() == "up";
    let is_of_last = |sample: &Sample| sample.label("n") == Some(&last);
    recorder.wait_for("w", 2, |sample| is_up(sample) && is_of_last(sample));

    for node in &nodes {
        node.reload(&config("new", KEPT));
        // On a busy host, the second node now has the first one's handovers, but not their targets.
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
    recorder.wait_for("w", 1, |sample| sample.is_stale() && is_of_last(sample));
    recorder.wait_for("w", recorder.count("w", is_up) + 2 * KEPT as usize, is_up);
    let is_false_marker = |sample: &Sample| sample.is_stale() && !is_of_last(sample);
    assert_eq!(recorder.count("w", is_false_marker), 0);
}
