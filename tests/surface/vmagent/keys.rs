//! Runs the keys of a job for connections, scrape times and staleness markers.

use std::sync::{Arc, Mutex};

use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::recorder::Sample;

use super::Setup;

#[test]
fn connections_scrape_times_and_markers_follow_their_keys() {
    let asked = Arc::new(Mutex::new(Vec::new()));
    let noted = asked.clone();
    let exporter = Exporter::start(move |scrape| {
        let connection = scrape.request.header("connection").map(str::to_owned);
        let path = scrape.request.path().to_owned();
        noted
            .lock()
            .expect("BUG: not poisoned")
            .push((path, connection));
        Page::text(format!("m{{n=\"{}\"}} 1\n", scrape.number))
    });
    let address = exporter.address();
    let setup = Setup::new(&format!(
        "global: {{scrape_interval: 1}}\n\
         scrape_configs:\n\
         - {{job_name: marked, no_stale_markers: false, \
            static_configs: [targets: ['{address}']]}}\n\
         - job_name: keys\n  disable_keepalive: true\n  scrape_offset: 0.25s\n  \
           static_configs: [targets: ['{address}/keys']]\n"
    ));
    let converted = setup.convert(&["-promscrape.noStaleMarkers"]).expect(0);
    let mut ours = setup.start_ours(&converted);
    let of_job = |job: &'static str| move |sample: &Sample| sample.label("job") == Some(job);
    let of_keys = of_job("keys");
    let of_marked = of_job("marked");
    let recorder = &setup.recorder;
    recorder.wait_for("ours", 3, |sample| of_keys(sample) && sample.name() == "m");
    // A scrape that starts late has the time of its start.
    recorder.wait_for("ours", 1, |sample| {
        of_keys(sample) && sample.timestamp_ms % 1_000 == 250
    });
    ours.wait_for_metric("ringscrape_connections_opened_total", &[], 4.0);

    let without_jobs = converted.stdout.replace("job_name: ", "job_name: new_");
    ours.reload(&without_jobs).expect(200);
    recorder.wait_for("ours", 1, |sample| {
        of_marked(sample) && sample.name() == "up" && sample.is_stale()
    });
    assert!(ours.process.terminate(crate::LIMIT).success());
    let samples = recorder.samples("ours");
    assert!(
        !samples
            .iter()
            .any(|sample| of_keys(sample) && sample.is_stale())
    );
    for (path, connection) in asked.lock().unwrap().iter() {
        assert_eq!(connection.as_deref(), (path == "/keys").then_some("close"));
    }
}
