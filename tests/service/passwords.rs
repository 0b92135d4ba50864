//! Changes the password of a stored configuration while the receiver refuses the old one.

use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::exporter::Exporter;
use ringscrape_tests::recorder::{Recorder, ScriptedResponse};
use ringscrape_tests::wait;

use super::LIMIT;

#[test]
fn the_backlog_goes_out_in_order_with_the_new_password() {
    let target = Exporter::counting();
    let receiver = Recorder::judging(|request| match request.header("authorization") {
        // The user `u` with the password `right`.
        Some("Basic dTpyaWdodA==") => ScriptedResponse::status(204),
        _ => ScriptedResponse::status(401),
    });
    let config = |password: &str| {
        format!(
            "scrape_configs:
- {{job_name: j, scrape_interval: 1s, static_configs: [{{targets: ['{}']}}]}}
remote_write:
- url: {}
  basic_auth: {{username: u, password: {password}}}
  queue_config: {{batch_send_deadline: 100ms}}
",
            target.address(),
            receiver.url("/w")
        )
    };
    let file = "scraping_service:
  enabled: true
  kvstore: {store: local}
  allow_networks: [127.0.0.1]
";
    let node = Running::start_temp(Engine::Ringscrape, file, &[]).ready();
    node.put_config("c", &config("expired")).expect(201);
    node.wait_for_metric("prometheus_remote_storage_samples_in_total", &[], 18.0);
    let before_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    node.put_config("c", &config("right")).expect(200);
    let times = || -> Vec<i64> {
        let ups = receiver.samples("/w").into_iter();
        let ups = ups.filter(|sample| sample.name() == "up" && !sample.is_stale());
        ups.map(|sample| sample.timestamp_ms).collect()
    };
    let state = || format!("{:?} around {before_ms}", times());
    let times = wait::until("old and new scrapes arrive", LIMIT, state, || {
        let times = times();
        let old = times.iter().filter(|time| **time <= before_ms).count();
        (old >= 3 && times.len() >= old + 2).then_some(times)
    });
    assert!(times.is_sorted(), "{times:?}");
    assert_eq!(receiver.violations(), [""; 0]);
}
