//! Tests the series that were refused together with others, by a receiver that rolls back.

use super::bench::{Bench, Rng, Source, name, source, status};
use super::decode::TimeSeries;
use super::model::endpoint;
use crate::SendResult;

/// Scrapes once, with a receiver that refuses ten of eleven series up to the number `last`. Returns
/// the samples accepted, and the requests.
fn scrape_once(bench: &mut Bench, target: &Source, last: u32) -> (u64, usize) {
    let before = bench.queue.stats().samples_sent;
    let is_invalid = |series: &TimeSeries| {
        let number = name(series)[1..].parse::<u32>();
        number.is_ok_and(|number| number <= last && number % 11 > 0)
    };
    bench.scrape(target);
    let requests = bench.run(|series| match series.iter().any(is_invalid) {
        true => status(400, ""),
        false => status(204, ""),
    });
    (bench.queue.stats().samples_sent - before, requests)
}

/// A queue whose search has used up its credit before it reached the target's valid series.
fn with_suspects(target: &Source) -> Bench {
    let mut bench = Bench::with_search(endpoint(), 1_000.0);
    bench.queue.flush();
    assert!(scrape_once(&mut bench, target, 219).0 < 20);
    bench
}

#[test]
fn valid_suspects_are_found_with_the_credit_of_other_requests_and_a_search_in_five_minutes() {
    let target = source(1, 220);
    let healthy = source(2, 1);
    let mut bench = with_suspects(&target);
    let mut requests = Vec::new();
    for round in 0..240 {
        for _ in 0..5 {
            bench.now_ms += 3_000;
            bench.send(&healthy, &status(204, ""));
        }
        let last = if round < 200 { 219 } else { 10 };
        requests.push(scrape_once(&mut bench, &target, last).1);
    }
    assert_eq!(scrape_once(&mut bench, &target, 10).0, 210);
    // Between the searches, a scrape has one request for each kind of suspect and one for the rest.
    let searches = requests.iter().filter(|count| **count > 3).count();
    assert!(searches <= 240 / 8, "{requests:?}");
}

#[test]
fn the_samples_of_targets_with_suspects_wait_in_the_wal_during_an_outage() {
    let mut bench = with_suspects(&source(1, 220));
    let large = source(1, 1_000);
    let mut rng = Rng(1);
    for _ in 0..250 {
        let value = || f64::from_bits(rng.below(1 << 62));
        bench.wal.append(large.scrape(bench.now_ms as i64, value));
        for request in bench.after_ms(1_000) {
            bench.respond(&request, &SendResult::Unreached("down".to_owned()));
        }
    }
    let bytes = bench.queue.batch_bytes();
    assert!(bytes < 3 << 19, "{bytes}");
    let before = bench.queue.stats().samples_sent;
    bench.run(|_| status(204, ""));
    assert!(bench.queue.stats().samples_sent - before >= 250 * 780);
}
