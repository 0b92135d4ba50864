//! Keeps one of two endpoints down, and checks that only its data stays on disk and later arrives.

use std::path::Path;
use std::time::Duration;

use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::exporter::Exporter;
use ringscrape_tests::files::temp_dir;
use ringscrape_tests::recorder::Recorder;
use ringscrape_tests::{net, wait};

use super::{noisy_exporter, printed};

/// Timeout for every wait in these tests.
const LIMIT: Duration = Duration::from_secs(90);
/// Series per scrape: `MANY` for the job with the healthy endpoint, `FEW` for the job whose
/// endpoint is down.
const MANY: u64 = 2_000;
const FEW: u64 = 50;
/// The number of scrapes of each target between restarts.
const SCRAPES: u64 = 25;

fn config(exporter: &Exporter, job: &str, receiver: &str) -> String {
    format!(
        "scrape_configs:\n\
         - {{job_name: {job}, scrape_interval: 200ms, scrape_timeout: 190ms, \
         static_configs: [{{targets: ['{}']}}]}}\n\
         remote_write:\n- {{url: '{receiver}', queue_config: {{max_backoff: 1s}}}}\n",
        exporter.address()
    )
}

/// The sizes in bytes of all segment files except the newest, oldest first.
fn closed(dir: &Path) -> Vec<u64> {
    let entries = std::fs::read_dir(dir).expect("the log is there");
    let mut files: Vec<_> = entries
        .filter_map(|entry| {
            let path = entry.expect("an entry").path();
            let bytes = std::fs::metadata(&path).ok()?.len();
            (path.extension()? == "wal").then_some((path, bytes))
        })
        .collect();
    files.sort();
    files.pop();
    files.into_iter().map(|(_, bytes)| bytes).collect()
}

#[test]
fn an_endpoint_that_is_down_costs_disk_for_its_own_data_only() {
    let many = noisy_exporter(MANY);
    let few = noisy_exporter(FEW);
    let healthy = Recorder::start();
    let port = net::free_address().port();
    let dir = temp_dir();
    let file = format!(
        "scraping_service:\n  enabled: true\n  kvstore: {{store: local}}\n  \
         allow_networks: [127.0.0.0/8]\n  limits: {{scrape_interval: 100ms}}\n{}",
        config(&many, "many", &healthy.url("w"))
    );
    let own = config(&few, "few", &format!("http://127.0.0.1:{port}/d"));
    let shard = dir.path().join("data/wal/shard-000");
    // Each restart opens a new segment.
    let mut stops = Vec::new();
    let mut running =
        Running::start(Engine::Ringscrape, dir.path(), &file, &["--shards=1"]).ready();
    running.put_config("few", &own).expect(201);
    for life in 1..=3 {
        many.wait_for_scrapes(life * SCRAPES);
        few.wait_for_scrapes(life * SCRAPES);
        assert!(running.process.terminate(LIMIT).success());
        stops.push(few.scrapes());
        running.restart();
    }
    let logged_many = 8 * MANY * 3 * SCRAPES;
    let logged_few = 8 * FEW * 3 * SCRAPES;
    let state = || format!("{:?} bytes in closed segments", closed(&shard));
    // The healthy endpoint has everything, so none of its data needs to stay.
    wait::until("the segments are smaller", LIMIT, state, || {
        let sizes = closed(&shard);
        let bytes: u64 = sizes.iter().sum();
        // This run rewrites the previous run's segment without the records already sent.
        let thinned = running.metric("ringscrape_wal_thinned_segments_total", &[]);
        (sizes.len() >= 3 && bytes < logged_many / 5 && thinned >= 1.0).then_some(())
    });
    let bytes: u64 = closed(&shard).iter().sum();
    assert!(
        bytes < 5 * logged_few,
        "{bytes} bytes for about {logged_few} of its own"
    );
    assert!(bytes > logged_few / 2, "{bytes} bytes are too few");
    let least = (logged_many / 5 + 1) as f64;
    running.wait_for_metric("ringscrape_wal_thinned_bytes_total", &[], least);

    // One more run reads the rewritten segments.
    assert!(running.process.terminate(LIMIT).success());
    stops.push(few.scrapes());
    printed(&["verify"], &dir.path().join("data"), 0);
    running.restart();
    let back = Recorder::scripted_on(port, |_| {
        ringscrape_tests::recorder::ScriptedResponse::status(204)
    });
    let last = few.scrapes() + 2;
    let state = || format!("{:?}, {stops:?}", back.values("d", "number"));
    wait::until("it has everything", LIMIT, state, || {
        (back.values("d", "number").last() >= Some(&last)).then_some(())
    });
    let numbers = back.values("d", "number");
    assert!(
        numbers.windows(2).all(|pair| pair[0] < pair[1]),
        "not once, or not in order: {numbers:?}"
    );
    // A scrape in flight at shutdown may not have been logged.
    let is_at_stop = |number: &u64| stops.iter().any(|at| number.abs_diff(*at) <= 1);
    let missing: Vec<u64> = (1..=last)
        .filter(|number| !is_at_stop(number) && numbers.binary_search(number).is_err())
        .collect();
    // A scrape that timed out has no `number` sample, but reports `up` = 0.
    let failed = back.count("d", |sample| sample.name() == "up" && sample.value() == 0.0);
    assert!(
        missing.len() <= failed,
        "{missing:?}, stopped at {stops:?}, {failed} scrapes failed"
    );
    assert!(running.process.terminate(LIMIT).success());
    for recorder in [&healthy, &back] {
        assert_eq!(recorder.violations(), Vec::<String>::new());
    }
}
