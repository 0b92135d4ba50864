//! Spreads series over real Prometheus servers.

use std::collections::{BTreeMap, BTreeSet};

use ringscrape_tests::engine::Running;
use ringscrape_tests::exporter::Exporter;
use ringscrape_tests::prometheus::Prometheus;
use ringscrape_tests::wait;

use super::{
    LIMIT, Scrapes, TWO_SHARDS, configuration, scrape_for, served, stored, wait_for_all, write_url,
};
use crate::ringscrape;

const TARGETS: u64 = 40;

#[test]
fn a_url_that_is_down_keeps_its_series_also_when_another_is_added() {
    let Some(engine) = ringscrape() else { return };
    let receivers: Option<Vec<_>> = (0..4).map(|_| Prometheus::start(&[])).collect();
    let Some(mut receivers) = receivers else {
        return;
    };
    let exporter = Exporter::counting();
    let urls = Vec::from_iter(receivers.iter().map(write_url));
    let config = |count: usize| {
        let endpoint = format!(
            "{{name: n, urls: {:?}, spread: {{by: [i], copies: 2}}, \
             queue_config: {{batch_send_deadline: 100ms, max_backoff: 500ms}}}}",
            &urls[..count]
        );
        configuration(&exporter, TARGETS, &endpoint)
    };
    receivers[0].stop();
    let running = Running::start_temp(engine, &config(3), TWO_SHARDS).ready();
    scrape_for(&exporter, TARGETS, 2);
    // One of each series' two copies goes to a receiver that is up.
    wait_for_all(&served(&exporter), || {
        &stored(&receivers[1]) | &stored(&receivers[2])
    });
    running.reload(&config(4)).expect(200);
    scrape_for(&exporter, TARGETS, 2);
    receivers[0].resume();

    let wanted = served(&exporter);
    let copies = || {
        let mut copies = BTreeMap::<(u64, u64), u32>::new();
        for scrape in receivers.iter().flat_map(stored) {
            *copies.entry(scrape).or_default() += 1;
        }
        copies
    };
    wait_for_all(&wanted, || {
        let twice = copies().into_iter().filter(|(_, copies)| *copies >= 2);
        twice.map(|(scrape, _)| scrape).collect::<Scrapes>()
    });
    assert!(copies().values().all(|copies| *copies <= 2));
    let targets =
        |prometheus| BTreeSet::from_iter(stored(prometheus).into_iter().map(|(i, _)| i)).len();
    wait::until_true("the new URL gets a share", LIMIT, || {
        (1..TARGETS as usize).contains(&targets(&receivers[3]))
    });
    let dropped = "prometheus_remote_storage_samples_dropped_total";
    assert_eq!(running.metric(dropped, &[]), 0.0);
}
