//! Moves targets between nodes during a receiver's outage, and checks that PromQL finds every
//! scrape.
//!
//! By default Debian's `prometheus` rejects out-of-order samples, so a target's successive owners
//! must send their backlogs one after another.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use ringscrape_tests::exporter::Exporter;
use ringscrape_tests::files::temp_dir;
use ringscrape_tests::node::Node;
use ringscrape_tests::place::Place;
use ringscrape_tests::prometheus::Prometheus;
use ringscrape_tests::wait;

use crate::ringscrape;

const TARGETS: u64 = 60;
const LIMIT: Duration = Duration::from_secs(120);

/// The (target, scrape number) pairs that the receiver has stored.
fn stored_scrapes(receiver: &Prometheus) -> BTreeSet<(u64, u64)> {
    let scrapes = receiver
        .samples("x[30m]")
        .into_iter()
        .map(|(labels, number)| {
            let target = labels["i"].as_str().and_then(|i| i.parse().ok());
            (target.unwrap_or(u64::MAX), number as u64)
        });
    scrapes.collect()
}

/// The (target, scrape number) pairs that the exporter has served.
fn served_scrapes(exporter: &Exporter) -> BTreeSet<(u64, u64)> {
    let target = |path: &str| path[1..].parse().unwrap_or(u64::MAX);
    let served = exporter.served().into_iter();
    served.map(|s| (target(&s.target.1), s.number)).collect()
}

fn configuration(exporter: &Exporter, receiver: SocketAddr) -> String {
    let targets = exporter.static_configs(TARGETS, "i");
    format!(
        "global: {{scrape_interval: 1s, scrape_timeout: 900ms}}\n\
         remote_write:\n- url: http://{receiver}/api/v1/write\n\
         scrape_configs:\n- job_name: x\n  static_configs: {targets}"
    )
}

/// Extra seconds of outage, from `RINGSCRAPE_TEST_OUTAGE_S`; 0 by default.
fn longer() -> u64 {
    let given = std::env::var("RINGSCRAPE_TEST_OUTAGE_S").ok();
    given.and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Waits for `rounds` more scrapes of every target.
fn scrape_for(exporter: &Exporter, rounds: u64) {
    let host = exporter.address().ip();
    let least = || {
        (0..TARGETS)
            .map(|i| exporter.count(host, &format!("/{i}")))
            .min()
    };
    let wanted = least().unwrap_or(0) + rounds;
    let state = || format!("{:?}", least());
    let limit = LIMIT + Duration::from_secs(2 * rounds);
    wait::until("all targets are scraped", limit, state, || {
        (least() >= Some(wanted)).then_some(())
    });
}

#[test]
fn an_outage_with_a_planned_restart_a_join_and_a_leave_loses_nothing() {
    if ringscrape().is_none() {
        return;
    }
    let Some(mut receiver) = Prometheus::start(&[]) else {
        return;
    };
    let exporter = Exporter::counting();
    let config = configuration(&exporter, receiver.address);
    let dir = temp_dir();
    let node = |name| Node::new(dir.path(), name, &config, &[], Place::Loopback);
    let [mut a, mut b, mut c] = ["a", "b", "c"].map(node);
    let join = format!("{},{}", a.gossip, b.gossip);
    a.start(&join);
    b.start(&join);
    scrape_for(&exporter, 5);

    receiver.stop();
    let away = Instant::now();
    scrape_for(&exporter, 3);
    a.stop();
    scrape_for(&exporter, 2);
    a.start(&join);
    scrape_for(&exporter, 3);
    c.start(&join);
    scrape_for(&exporter, 3);
    // After a restart, a node must still hold back the samples of targets whose previous owner has
    // unsent samples.
    b.stop();
    b.start(&join);
    scrape_for(&exporter, 5 + longer());
    let away = away.elapsed();
    receiver.resume();

    let back = Instant::now();
    let wanted = served_scrapes(&exporter);
    let missing = |wanted: &BTreeSet<(u64, u64)>| {
        let found = stored_scrapes(&receiver);
        wanted.difference(&found).copied().collect::<Vec<_>>()
    };
    let state = || format!("missing: {:?}", missing(&wanted));
    let is_live = || {
        let found = stored_scrapes(&receiver);
        let latest = |i| wanted.range((i, 0)..(i + 1, 0)).next_back().copied();
        let is_passed = |i| latest(i) < found.range((i, 0)..(i + 1, 0)).next_back().copied();
        (0..TARGETS).filter(|i| is_passed(*i)).count()
    };
    let state_live = || format!("{} of {TARGETS} targets", is_live());
    wait::until("what is scraped now arrives", LIMIT, state_live, || {
        (is_live() == TARGETS as usize).then_some(())
    });
    let live = back.elapsed();
    wait::until("everything has arrived", LIMIT, state, || {
        missing(&wanted).is_empty().then_some(())
    });
    let caught_up = back.elapsed();
    eprintln!("away for {away:?}; live after {live:?}, caught up after {caught_up:?}");

    c.stop();
    scrape_for(&exporter, 3);
    b.stop();
    a.stop();
    let mut all = served_scrapes(&exporter);
    // Each target's last scrape may have been in flight when the last node stopped.
    for i in 0..TARGETS {
        let last = all.range((i, 0)..(i + 1, 0)).next_back().copied();
        all.remove(&last.expect("each was scraped"));
    }
    assert_eq!(missing(&all), []);
}
