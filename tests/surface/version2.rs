//! Sends to a receiver that accepts only remote write 2.0, and checks every sample.

use ringscrape_tests::engine::Running;
use ringscrape_tests::files::temp_dir;
use ringscrape_tests::load::{Fleet, Sink, Size};
use ringscrape_tests::place::Place;
use ringscrape_tests::wait;

use crate::{LIMIT, ringscrape};

/// The number of scrapes per target that must arrive.
const SCRAPES: u64 = 5;

#[test]
fn every_sample_arrives_as_2_0() {
    let Some(engine) = ringscrape() else {
        return; // This test applies only to ringscrape.
    };
    let dir = temp_dir();
    let size = Size {
        targets: 20,
        series: 100,
        interval_s: 1,
    };
    let sink = Sink::start(dir.path(), size, &Place::Loopback, &["--accept=snappy-2.0"]);
    let fleet = Fleet::start_with(dir.path(), size, &Place::Loopback, &["--churn-percent=10"]);
    let config = format!(
        "global: {{scrape_interval: 1s, scrape_timeout: 900ms}}\n\
         remote_write:\n- url: {}\n\
         \x20 protobuf_message: io.prometheus.write.v2.Request\n\
         \x20 queue_config: {{batch_send_deadline: 200ms, max_samples_per_send: 700}}\n\
         scrape_configs:\n- job_name: fleet\n  file_sd_configs: [{{files: ['{}']}}]\n",
        sink.url(),
        fleet.targets_file.display()
    );
    let mut running = Running::start(engine, dir.path(), &config, &[]);
    wait::until_true("scrapes arrive", 2 * LIMIT, || {
        sink.report()["samples"].as_u64() >= Some(SCRAPES * 20 * 100)
    });
    assert!(running.process.terminate(LIMIT).success());
    let report = sink.report();
    assert_eq!(report["verified"], true, "{report}");
    assert_eq!(report["protocols"][0]["protocol"], "snappy 2.0", "{report}");
    // Every series carries metadata; even `up` and the `scrape_*` series have a type.
    assert_eq!(report["metadata"], report["samples"], "{report}");
}
