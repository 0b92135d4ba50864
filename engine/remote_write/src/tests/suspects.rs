//! Tests the series that were refused together with others, by a receiver that rolls back.

use super::bench::{Bench, Rng, Source, name, source, status};
use super::decode::TimeSeries;
use super::model::endpoint;
use crate::SendResult;

/// Scrapes once, with a receiver that refuses the first 100 series. Returns the samples accepted.
fn scrape_once(bench: &mut Bench, target: &Source) -> u64 {
    let before = bench.queue.stats().samples_sent;
    let is_invalid = |one: &TimeSeries| name(one)[1..].parse::<u32>().is_ok_and(|n| n < 100);
    bench.scrape(target);
    bench.run(|series| {
        status(
            if series.iter().any(is_invalid) {
                400
            } else {
                204
            },
            "",
        )
    });
    bench.queue.stats().samples_sent - before
}

/// A queue whose search has used up its credit before it reached the target's valid series.
fn with_suspects(target: &Source) -> Bench {
    let mut bench = Bench::with_search(endpoint(), 1_000.0);
    bench.queue.flush();
    assert!(scrape_once(&mut bench, target) < 5, "only witnesses pass");
    bench
}

#[test]
fn valid_suspects_are_found_with_the_credit_of_one_request_a_scrape() {
    let (target, healthy) = (source(1, 120), source(2, 1));
    let mut bench = with_suspects(&target);
    let is_complete = (0..300).any(|_| {
        bench.scrape(&healthy);
        bench.run(|_| status(204, ""));
        scrape_once(&mut bench, &target) == 20
    });
    assert!(is_complete);
}

#[test]
fn the_samples_of_targets_with_suspects_wait_in_the_log_during_an_outage() {
    let mut bench = with_suspects(&source(1, 120));
    let (large, mut rng) = (source(1, 1_000), Rng(1));
    for _ in 0..250 {
        let value = || f64::from_bits(rng.below(1 << 62));
        bench.log.append(large.scrape(bench.now_ms as i64, value));
        for request in bench.after_ms(1_000) {
            bench.answer(&request, &SendResult::Unreached("down".to_owned()));
        }
    }
    let bytes = bench.queue.batch_bytes();
    assert!(bytes < 3 << 19, "{bytes}");
    let before = bench.queue.stats().samples_sent;
    bench.run(|_| status(204, ""));
    assert!(bench.queue.stats().samples_sent - before >= 250 * 900);
}
