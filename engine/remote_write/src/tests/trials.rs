//! Tests when the queue believes that an unknown receiver stores the rest, and for how long.

use super::bench::{Bench, Source, name, source, status};
use super::decode::decode_body;
use super::model::endpoint;
use std::collections::HashMap;

const SERIES: u64 = 64;
const MINUTE_MS: u64 = 60_000;

/// One target, every eighth series of which is refused by a router over backends that roll back.
struct World {
    bench: Bench,
    target: Source,
    /// With one backend for each series, the receiver stores the rest.
    backends: u64,
    text: &'static str,
    latest: HashMap<u64, i64>,
    requests: u64,
    /// Requests that were sent while the queue asked to be woken by their responses.
    awaited: u64,
}

impl World {
    fn new(backends: u64, text: &'static str) -> Self {
        let mut bench = Bench::with_search(endpoint(), 1_000.0);
        bench.queue.flush();
        Self {
            bench,
            target: source(1, SERIES as usize),
            backends,
            text,
            latest: HashMap::new(),
            requests: 0,
            awaited: 0,
        }
    }

    fn accepts(&mut self, body: &[u8]) -> bool {
        let mut parts = HashMap::<u64, Vec<(u64, i64)>>::new();
        for one in decode_body(body).series {
            let series: u64 = name(&one)[1..].parse().expect("a letter and a number");
            let part = parts.entry(series % self.backends).or_default();
            part.push((series, one.samples[0].1));
        }
        let count = parts.len();
        let is_valid = |(series, at): &(u64, i64)| {
            series % 8 != 5 && self.latest.get(series).is_none_or(|latest| latest <= at)
        };
        parts.retain(|_, part| part.iter().all(is_valid));
        self.latest.extend(parts.values().flatten().copied());
        parts.len() == count
    }

    /// Scrapes every 15 s. Returns whether the last scrape was believed to be partly stored.
    fn run(&mut self, duration_ms: u64) -> bool {
        let mut before = 0;
        for _ in 0..duration_ms / 15_000 {
            before = self.bench.queue.stats().requests_partly_stored;
            let next_ms = self.bench.now_ms + 15_000;
            self.bench.scrape(&self.target);
            while !self.bench.is_done() {
                assert!(self.bench.now_ms < next_ms);
                for request in self.bench.after_ms(10) {
                    self.requests += 1;
                    self.awaited += u64::from(self.bench.queue.is_searching());
                    let code = if self.accepts(&request.body) {
                        204
                    } else {
                        400
                    };
                    self.bench.answer(&request, &status(code, self.text));
                }
            }
            self.bench.now_ms = next_ms;
        }
        self.bench.queue.stats().requests_partly_stored > before
    }
}

#[test]
fn a_result_is_renewed_by_requests_whose_responses_wake_the_shard() {
    let mut world = World::new(SERIES, "quota reached");
    assert!(world.run(10 * MINUTE_MS));
    (world.requests, world.awaited) = (0, 0);
    assert!(world.run(10 * MINUTE_MS));
    assert!((7..20).contains(&world.awaited), "{}", world.awaited);
    assert_eq!(world.requests, 40 + world.awaited);
}

#[test]
fn a_result_ends_when_the_receiver_changes_or_is_not_tested_again() {
    let mut world = World::new(SERIES, "quota reached");
    assert!(world.run(10 * MINUTE_MS));
    world.backends = 1;
    assert!(!world.run(15 * MINUTE_MS));

    let mut world = World::new(SERIES, "quota reached");
    assert!(world.run(10 * MINUTE_MS));
    world.bench.now_ms += 15 * MINUTE_MS;
    assert!(!world.run(15_000));
}

#[test]
fn nothing_is_learned_from_a_router_or_from_an_error_without_words() {
    for (backends, text) in [(2, "quota"), (3, "quota"), (SERIES, ""), (SERIES, "17")] {
        let mut world = World::new(backends, text);
        world.run(10 * MINUTE_MS);
        let stats = world.bench.queue.stats();
        assert_eq!(stats.requests_partly_stored, 0, "{backends} {text}");
    }
}
