//! Makes a receiver refuse some series, and checks how long the other series are delayed.

use super::bench::{Bench, Source, name, source, status};
use super::decode::decode_scraped;
use super::model::endpoint;
use crate::{DropCause, Request};
use std::collections::BTreeMap;

const TARGETS: u64 = 100;
const SERIES: u64 = 100;
const INTERVAL_MS: u64 = 10_000;
const DEADLINE_MS: u64 = 1_000;
/// Time from a request to its response.
const RESPONSE_MS: u64 = 20;

/// Whether the receiver refuses a target's series in a given round of scrapes.
type Refused = fn(target: u64, series: u64, round: u64) -> bool;

/// Returns, for each target, the longest time from a scrape to its arrival at the receiver, over
/// ten rounds of scrapes.
fn lags(refused: Refused, series: u64) -> (BTreeMap<u64, u64>, Bench) {
    let mut settings = endpoint();
    settings.queue.batch_send_deadline_ms = DEADLINE_MS;
    let mut bench = Bench::with_search(settings, 100.0);
    let start_ms = bench.now_ms;
    let sources: Vec<Source> = (0..TARGETS)
        .map(|key| source(key, series as usize))
        .collect();
    let mut lags = BTreeMap::new();
    let mut in_flight: Vec<(u64, Request)> = Vec::new();
    while bench.now_ms < start_ms + 11 * INTERVAL_MS {
        let since_ms = bench.now_ms - start_ms;
        let step_ms = INTERVAL_MS / TARGETS;
        if since_ms < 10 * INTERVAL_MS && since_ms.is_multiple_of(step_ms) {
            bench.scrape(&sources[(since_ms / step_ms % TARGETS) as usize]);
        }
        let now_ms = bench.now_ms;
        for (_, request) in in_flight.extract_if(.., |(at_ms, _)| *at_ms <= now_ms) {
            let series = decode_scraped(&request.body).series;
            let place = |time_series: &super::decode::TimeSeries| {
                let target: u64 = time_series.labels[1].1[1..].parse().unwrap();
                let series: u64 = name(time_series)[1..].parse().unwrap();
                (target, series, time_series.samples[0].1 as u64)
            };
            let is_bad = |(target, series, at_ms): (u64, u64, u64)| {
                refused(target, series, (at_ms - start_ms) / INTERVAL_MS)
            };
            if series.iter().map(place).any(is_bad) {
                bench.respond(&request, &status(400, "label value too long"));
                continue;
            }
            for (target, _, at_ms) in series.iter().map(place) {
                let lag: &mut u64 = lags.entry(target).or_default();
                *lag = (*lag).max(bench.now_ms - at_ms);
            }
            bench.respond(&request, &status(204, ""));
        }
        let free = 8_u32.saturating_sub(in_flight.len() as u32);
        let at_ms = bench.now_ms + RESPONSE_MS;
        in_flight.extend(
            bench
                .poll_with(free)
                .into_iter()
                .map(|request| (at_ms, request)),
        );
        bench.now_ms += 5;
    }
    (lags, bench)
}

#[test]
fn refused_series_hold_up_no_other_target() {
    let cases: [(&str, Refused); 6] = [
        ("one", |target, series, _| (target, series) == (7, 7)),
        ("half of a target", |target, series, _| {
            target == 7 && series % 2 == 0
        }),
        ("a whole target", |target, _, _| target == 7),
        ("one of each tenth target", |target, series, _| {
            target % 10 == 3 && series == 5
        }),
        ("others in each scrape", |target, series, round| {
            target % 20 == 3 && series % 25 == round
        }),
        ("five of each third target", |target, series, _| {
            target % 3 == 1 && series % 20 == 0
        }),
    ];
    for (what, refused) in cases {
        assert_others_are_not_delayed(what, refused, SERIES);
    }
}

fn assert_others_are_not_delayed(what: &str, refused: Refused, series: u64) {
    let (lags, bench) = lags(refused, series);
    let is_clean = |target: &u64| {
        (0..series).all(|series| (0..10).all(|round| !refused(*target, series, round)))
    };
    let clean = (0..TARGETS).filter(is_clean);
    let lag = clean.map(|target| lags[&target]).max();
    assert!(lag <= Some(DEADLINE_MS + 5_000), "{what}: {lag:?}");
    let dropped = bench.dropped(DropCause::Refused) + bench.dropped(DropCause::BudgetSpent);
    assert!(dropped > 0, "{what}");
}

#[test]
fn what_is_refused_in_every_target_is_found_and_sent_apart() {
    let (lags, bench) = lags(|_, series, _| series == 50, SERIES);
    assert_eq!(lags.len(), TARGETS as usize);
    let stats = bench.queue.stats();
    assert_eq!(stats.series_refused, TARGETS);
    assert_eq!(stats.samples_sent, 10 * TARGETS * (SERIES - 1));
    assert_eq!(bench.dropped(DropCause::Refused), 10 * TARGETS);
}

#[test]
fn five_thousand_of_a_hundred_thousand_hold_up_no_other_target() {
    let refused: Refused = |target, series, _| target % 2 == 1 && series % 10 == 0;
    assert_others_are_not_delayed("a tenth of each second target", refused, 1_000);
}
