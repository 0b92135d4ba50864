//! Restarts the engine with different shard counts while the receiver rejects writes, and checks
//! that all samples arrive in order.

use super::*;

/// A scrape served this shortly before shutdown may not have been read by the engine.
const UNDER_WAY: Duration = Duration::from_millis(300);
/// How long the engine scrapes between restarts.
const ROUND: Duration = Duration::from_secs(3);

/// Counts the WALs on disk that were left by runs with a different shard count.
fn former_wals(setup: &Setup) -> usize {
    let entries = std::fs::read_dir(setup.dir.path().join("data/wal"));
    let names = entries
        .expect("cannot list the log")
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    names.filter(|name| name.starts_with("former-")).count()
}

#[test]
fn another_number_of_shards_loses_nothing_and_keeps_order() {
    let engine = Engine::subject();
    if engine != Engine::Ringscrape {
        return;
    }
    let setup = Setup::new(engine);
    let exporter = &setup.exporter;
    let recorder = &setup.recorder;
    let begin = |shards| setup.start(&[shards, "--remote.flush-deadline=1"]);

    // Let some samples through before the outage, so that the endpoints have saved send positions
    // to resume from.
    let mut running = begin("--shards=3");
    recorder.wait_for("w", 1, |sample| sample.name() == "load");
    recorder.set_unavailable(true);
    std::thread::sleep(ROUND);
    let stop = Instant::now();
    assert!(running.process.terminate(LIMIT).success());
    setup.wait_idle();
    let stopped = Instant::now();

    let mut running = begin("--shards=2");
    std::thread::sleep(ROUND);
    let from = Instant::now();
    running.process.kill();
    setup.wait_idle();
    let kill = Interruption::new(Signal::Kill, from, &[]);

    let mut running = begin("--shards=4");
    assert_eq!(former_wals(&setup), 2);
    std::thread::sleep(ROUND);
    recorder.set_unavailable(false);

    let mut required = required_scrapes(exporter, &[kill]);
    // Scrapes that are in flight at a stop are abandoned.
    required.retain(|scrape| scrape.at + UNDER_WAY < stop || scrape.at > stopped);
    setup.wait_for(&required);
    wait::until_true("old logs are removed", LIMIT, || former_wals(&setup) == 0);
    assert!(running.process.terminate(LIMIT).success());

    let order = recorder.with("w", Order::of);
    assert_eq!(order.faults.first(), None);
    assert_eq!(order.mislabelled.first(), None);
    assert_eq!(recorder.violations(), [""; 0]);
}

#[test]
fn a_stop_sends_what_other_shards_have_logged_before() {
    let engine = Engine::subject();
    if engine != Engine::Ringscrape {
        return;
    }
    let setup = Setup::new(engine);
    let exporter = &setup.exporter;
    let recorder = &setup.recorder;
    recorder.set_unavailable(true);

    let mut running = setup.start(&["--shards=2", "--remote.flush-deadline=1"]);
    std::thread::sleep(ROUND);
    let first_stop = Instant::now();
    assert!(running.process.terminate(LIMIT).success());
    setup.wait_idle();
    let stopped = Instant::now();

    let deadline = format!("--remote.flush-deadline={}", LIMIT.as_secs());
    let mut running = setup.start(&["--shards=3", &deadline]);
    std::thread::sleep(ROUND);
    let stop = Instant::now();
    running.process.signal(libc::SIGTERM);
    std::thread::sleep(Duration::from_secs(1));
    recorder.set_unavailable(false);
    // This times out if a shard waits for the other shards until the flush deadline.
    let status = running.process.wait(LIMIT - Duration::from_secs(11));
    assert!(status.success(), "{status}");

    let samples = recorder.samples("w");
    let is_required = |scrape: &Served| {
        let before = |moment: Instant| scrape.at + UNDER_WAY < moment;
        before(first_stop) || (scrape.at > stopped && before(stop))
    };
    let mut required = exporter.served();
    required.retain(is_required);
    assert!(!required.is_empty());
    assert_eq!(missing(&required, &samples), []);
    assert_eq!(Order::of(&samples).faults.first(), None);
    assert_eq!(former_wals(&setup), 0);
}
