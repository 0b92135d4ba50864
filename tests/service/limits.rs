//! Stores configurations whose rules multiply text. Checks that only their own targets and series
//! suffer, that this is counted and explained, and that the node starts again with them.

use ringscrape_tests::command::assert_contains;
use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::recorder::Recorder;
use ringscrape_tests::wait;

use super::LIMIT;

const FILE: &str = "global: {scrape_interval: 1s}
scraping_service: {enabled: true, kvstore: {store: local}}
";

#[test]
fn rules_that_multiply_text_fail_only_their_own_targets_and_series() {
    let exporter =
        Exporter::start(|_| Page::text("long{a=\"xxxxxxxxxx\"} 1\nshort 1\nunwanted 1\n"));
    let target = exporter.address();
    let receiver = Recorder::start();
    let join = "{source_labels: [a, a, a, a, a, a, a, a, a, a], separator: '', target_label: a},";
    let rules = join.repeat(9);
    let text = format!(
        "scrape_configs:
- job_name: of-target
  static_configs: [{{targets: ['{target}'], labels: {{a: xxxxxxxxxx}}}}]
  relabel_configs: [{rules}]
- job_name: of-series
  static_configs: [{{targets: ['{target}']}}]
  metric_relabel_configs: [{rules}]
- {{job_name: plain, static_configs: [{{targets: ['{target}']}}]}}
remote_write:
- url: {}
  queue_config: {{batch_send_deadline: 100ms}}
  write_relabel_configs: [{{source_labels: [__name__], regex: unwanted, action: drop}}, {rules}]
",
        receiver.url("/w")
    );
    let mut node = Running::start_temp(Engine::Ringscrape, FILE, &[]).ready();
    node.put_config("x", &text).expect(201);
    for is_restarted in [false, true] {
        if is_restarted {
            node.process.terminate(LIMIT);
            receiver.clear();
            node.restart();
        }
        node.wait_for_metric("ringscrape_scrape_pool_failed_targets", &["of-target"], 1.0);
        let log = &node.process;
        log.wait_for_log("`relabel_configs`: rule 4 makes labels of more than");
        wait::until_true("the scrape's error names the rule", LIMIT, || {
            let targets = node.get("/api/v1/targets").expect("an answer").json();
            let error = "`metric_relabel_configs`: rule 4 makes labels of more than";
            targets.to_string().contains(error)
        });
        let refused = "ringscrape_remote_storage_samples_refused_total";
        node.wait_for_metric(refused, &["too_large"], 1.0);
        let page = node.get("/metrics").expect("an answer").text();
        assert_contains(&page, "or write relabelling made too large, by cause.");
        let dropped = "prometheus_remote_storage_samples_dropped_total";
        node.wait_for_metric(dropped, &["write_relabelled"], 1.0);
        let line = log.wait_for_line(&["`write_relabel_configs`: rule 5 makes"]);
        assert_contains(&line, "long");
        receiver.wait_for("/w", 1, |sample| sample.name() == "short");
        assert_eq!(receiver.count("/w", |sample| sample.name() == "long"), 0);
        assert!(log.megabytes("VmHWM:") < 512.0);
    }
}
