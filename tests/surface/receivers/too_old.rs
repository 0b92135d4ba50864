//! Sends a backlog to a real Prometheus that refuses one of a target's series for its age.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use ringscrape_tests::engine::Running;
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::prometheus::Prometheus;
use ringscrape_tests::wait;

use crate::ringscrape;

const LIMIT: Duration = Duration::from_secs(120);

fn wait_for_all(receiver: &Prometheus, scrapes: u64) {
    let missing = || {
        let stored = receiver.samples("x[30m]").into_iter();
        let stored = BTreeSet::from_iter(stored.map(|(_, number)| number as u64));
        Vec::from_iter((1..=scrapes).filter(|number| !stored.contains(number)))
    };
    let state = || format!("missing: {:?}", missing());
    wait::until("every scrape has arrived", LIMIT, state, || {
        missing().is_empty().then_some(())
    });
}

#[test]
fn the_other_series_of_a_backlog_arrive_after_a_restart() {
    let Some(engine) = ringscrape() else { return };
    let Some(mut receiver) = Prometheus::start(&[]) else {
        return;
    };
    let exporter = Exporter::start(|scrape| {
        let then = SystemTime::UNIX_EPOCH.elapsed().unwrap() - Duration::from_secs(3 * 3_600);
        let number = scrape.number;
        let then_ms = then.as_millis();
        Page::text(format!("x {number}\nlate 1 {then_ms}\n"))
    });
    let config = format!(
        "global: {{scrape_interval: 2s}}\n\
         remote_write:\n- url: http://{}/api/v1/write\n\
         scrape_configs:\n- job_name: x\n  static_configs: [{{targets: ['{}']}}]",
        receiver.address,
        exporter.address()
    );
    let flags = ["--storage.remote.flush-deadline=1s"];
    let mut running = Running::start_temp(engine, &config, &flags).ready();
    wait_for_all(&receiver, 1);
    assert_eq!(receiver.samples("late[4h]"), []);

    receiver.stop();
    let logged = exporter.scrapes() + 3;
    // The last scrape may be under way at the stop.
    exporter.wait_for_scrapes(logged + 1);
    assert!(running.process.terminate(LIMIT).success());
    receiver.resume();
    running.restart();
    wait_for_all(&receiver, logged);
}
