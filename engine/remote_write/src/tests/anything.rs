//! Runs a queue against a receiver that responds at random, and checks that only refused series are
//! lost and that memory and requests stay bounded.

use super::bench::{Bench, Rng, Source, retry_after, series_of, source, status};
use super::decode::{TimeSeries, decode_body};
use super::model::endpoint;
use super::simulation::Stored;
use crate::{Request, SendResult};
use proptest::prelude::*;
use std::collections::BTreeSet;

const TARGETS: u64 = 20;
const SERIES: usize = 25;
const SCRAPED_S: u64 = 600;

/// Request counts by outcome.
#[derive(Debug, Default)]
struct Counts {
    taken: u32,
    /// Requests that failed through an injected fault, and so had to be retried.
    failed: u32,
    /// Requests that were refused because of their content or size.
    refused: u32,
}

struct Receiver {
    rng: Rng,
    stored: Stored,
    poisoned: BTreeSet<Vec<(String, String)>>,
    faults_percent: u64,
    /// The receiver returns 413 for requests with more series than this. It varies during the test.
    series_max: usize,
    counts: Counts,
}

impl Receiver {
    /// Stores all series or none, like Prometheus. With `is_partial`, stores the valid ones, like
    /// Thanos.
    fn store(&mut self, series: &[TimeSeries], is_partial: bool) -> Result<(), &'static str> {
        let is_older = |series: &&TimeSeries| {
            let last = self
                .stored
                .get(&series.labels)
                .and_then(|known| known.last());
            last.is_some_and(|last| last.0 > series.samples[0].1)
        };
        let is_poisoned = |series: &&TimeSeries| self.poisoned.contains(&series.labels);
        if !is_partial && series.iter().any(|series| is_poisoned(&series)) {
            return Err("label value too long");
        }
        if !is_partial && series.iter().any(|series| is_older(&series)) {
            return Err("out of order sample");
        }
        let good = series
            .iter()
            .filter(|series| !is_poisoned(series) && !is_older(series));
        for series in good.cloned().collect::<Vec<_>>() {
            let known = self.stored.entry(series.labels).or_default();
            let (bits, timestamp_ms) = series.samples[0];
            if known.last() != Some(&(timestamp_ms, bits)) {
                known.push((timestamp_ms, bits));
            }
        }
        Ok(())
    }

    fn response(&mut self, request: &Request) -> SendResult {
        let series = decode_body(&request.body).series;
        if self.rng.chance(self.faults_percent) {
            self.counts.failed += 1;
            let retry_after_ms = self.rng.chance(30).then(|| self.rng.below(3_000));
            return match self.rng.below(9) {
                0 => status(401, "who are you"),
                1 | 2 => retry_after(429, "too fast", retry_after_ms),
                3 => status(500, "oops"),
                4 => retry_after(503, "not now", retry_after_ms),
                5 => SendResult::Unreached("connection refused".to_owned()),
                lost => {
                    // The response is lost, but the request may have been stored.
                    if self.rng.chance(50) {
                        let _ = self.store(&series, false);
                    }
                    match lost {
                        6 => SendResult::TimedOut,
                        7 => SendResult::Failed("connection closed".to_owned()),
                        _ => status(504, ""),
                    }
                }
            };
        }
        if series.len() > self.series_max {
            self.counts.refused += 1;
            return status(413, "");
        }
        if self.faults_percent > 0 && self.rng.chance(3) {
            self.counts.taken += 1;
            let _ = self.store(&series, true);
            return status(409, "conflict");
        }
        match self.store(&series, false) {
            Ok(()) => {
                self.counts.taken += 1;
                status(204, "")
            }
            Err(reason) => {
                self.counts.refused += 1;
                status(400, reason)
            }
        }
    }
}

/// Simulates ten minutes of scrapes against a random receiver, then five minutes to catch up.
/// Returns the request counts.
fn simulate(seed: u64) -> Result<Counts, TestCaseError> {
    let mut rng = Rng(seed);
    let mut settings = endpoint();
    settings.queue.batch_send_deadline_ms = 500;
    let mut bench = Bench::new(settings);
    let sources: Vec<Source> = (0..TARGETS).map(|key| source(key, SERIES)).collect();
    let poisoned =
        (0..rng.below(3)).map(|_| series_of(rng.below(TARGETS) as usize, rng.below(25) as usize));
    let mut receiver = Receiver {
        stored: Stored::new(),
        poisoned: poisoned.collect(),
        faults_percent: [0, 3, 10, 25][rng.below(4) as usize],
        series_max: usize::MAX,
        counts: Counts::default(),
        rng,
    };
    let mut scraped = vec![Vec::new(); TARGETS as usize];
    let mut in_flight: Vec<(u64, Request)> = Vec::new();
    let start_ms = bench.now_ms;
    let mut bytes_most = 0;
    while bench.now_ms < start_ms + (SCRAPED_S + 300) * 1_000 {
        bench.now_ms += 50;
        let second = (bench.now_ms - start_ms) / 1_000;
        if second < SCRAPED_S {
            // Scrape the targets in turn, one every 250 ms.
            let due = bench.now_ms.is_multiple_of(250);
            let key = (bench.now_ms / 250) % TARGETS;
            if due {
                bench.scrape(&sources[key as usize]);
                scraped[key as usize].push(bench.now_ms as i64);
            }
            // Simulate a proxy with a size limit for the last few seconds of every 200.
            let is_small = receiver.faults_percent > 0 && second % 200 > 190;
            receiver.series_max = if is_small { 30 } else { usize::MAX };
        } else {
            receiver.faults_percent = 0;
            receiver.series_max = usize::MAX;
        }
        let now_ms = bench.now_ms;
        for (_, request) in in_flight.extract_if(.., |(at_ms, _)| *at_ms <= now_ms) {
            let response = receiver.response(&request);
            bench.respond(&request, &response);
        }
        for request in bench.poll_with(6_u32.saturating_sub(in_flight.len() as u32)) {
            let at_ms = bench.now_ms + 20 + receiver.rng.below(200);
            in_flight.push((at_ms, request));
        }
        bytes_most = bytes_most.max(bench.queue.batch_bytes());
    }
    for key in 0..TARGETS {
        for series in 0..SERIES {
            let labels = series_of(key as usize, series);
            let times = receiver.stored.get(&labels).cloned().unwrap_or_default();
            let times: Vec<i64> = times.iter().map(|(time, _)| *time).collect();
            match receiver.poisoned.contains(&labels) {
                true => prop_assert!(times.is_empty()),
                false => prop_assert_eq!(&times, &scraped[key as usize], "{:?}", labels),
            }
        }
    }
    prop_assert!(bench.queue.is_drained());
    prop_assert!(bytes_most < 128 << 10, "{}", bytes_most);
    Ok(receiver.counts)
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 0, ..ProptestConfig::with_cases(24) })]

    #[test]
    fn nothing_is_lost_but_what_is_refused_for_itself(seed: u64) {
        simulate(seed)?;
    }
}

/// With these seeds, a fault occurs during a search for refused series, or during the check whether
/// an earlier request was stored.
#[test]
fn faults_during_a_search_lose_nothing() {
    for seed in [
        6_417_349_116_455_733_326,
        3_441_789_253_285_205_162,
        335_414_043_161_320_649,
    ] {
        simulate(seed).expect("nothing is lost");
    }
}

#[test]
fn a_search_that_waits_behind_others_loses_nothing() {
    simulate(10_919_954_864_852_020_210).expect("nothing is lost");
}

/// Checks that refused requests add at most a fifth to the requests needed. The counts are summed
/// over many seeds, because in a single run an injected fault can prolong the search for refused
/// series.
#[test]
fn requests_are_a_fifth_more_than_needed_at_most() {
    let mut needed = 0;
    let mut refused_all = 0;
    for seed in 0..24 {
        let counts = simulate(seed).expect("nothing is lost");
        needed += counts.taken + counts.failed;
        refused_all += counts.refused;
    }
    assert!(
        refused_all <= needed / 5,
        "{refused_all} refused, {needed} needed"
    );
}
