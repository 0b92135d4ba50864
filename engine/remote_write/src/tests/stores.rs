//! Runs queues against the responses that Cortex and Thanos really give, and checks how many
//! requests that takes and how late samples are.

use super::bench::{START_MS, name, now_of, queue_options, source, status};
use super::decode::{TimeSeries, decode_as_sent};
use super::model::endpoint;
use super::wal::Wal;
use crate::encode::canary;
use crate::internal::{Cause, EndpointQueue, Watermarks};
use crate::{Notice, SendResult};
use ringscrape_model::settings::{CompressionChoice, EndpointConfig};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const TARGETS: u64 = 20;
const SERIES: u64 = 30;
const STEP_MS: u64 = 50;
const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;

const RATE_LIMIT: &str = "ingestion rate limit (600) exceeded";
const NO_INGESTERS: &str = "at least 2 live replicas required, could only find 1";
const HA_GROUPS: &str = "too many HA replicaGroups (limit: 1)";
const OUT_OF_BOUNDS: &str = "rpc error: code = Code(400) desc = user=a: err: out of bounds";

/// What a store has taken.
#[derive(Default)]
struct Store {
    /// The timestamps of each series, by target and name.
    series: BTreeMap<(String, String), BTreeSet<i64>>,
    newest_ms: i64,
    requests: u64,
    canaries: u64,
}

impl Store {
    fn keep(&mut self, all: &[TimeSeries]) -> SendResult {
        for series in all
            .iter()
            .filter(|series| name(series) != canary::CANARY_NAME)
        {
            let key = (series.labels[1].1.clone(), name(series).to_owned());
            let times = series.samples.iter().map(|(_, at_ms)| *at_ms);
            self.series.entry(key).or_default().extend(times);
        }
        self.newest_ms = times(all).fold(self.newest_ms, i64::max);
        status(200, "")
    }

    fn samples(&self) -> u64 {
        self.series
            .values()
            .map(|samples| samples.len() as u64)
            .sum()
    }

    /// How far the newest samples of the series are apart.
    fn spread_ms(&self) -> u64 {
        let newest = self.series.values().filter_map(BTreeSet::last);
        newest
            .min()
            .map_or(0, |at_ms| self.newest_ms.abs_diff(*at_ms))
    }
}

fn times(all: &[TimeSeries]) -> impl Iterator<Item = i64> {
    let samples = all.iter().flat_map(|series| &series.samples);
    samples.map(|(_, at_ms)| *at_ms)
}

/// A process whose targets are scraped one after the other.
struct Agent {
    shards: Vec<(Wal, EndpointQueue)>,
    interval_ms: u64,
    now_ms: u64,
    scraped: u64,
    store: Store,
}

impl Agent {
    fn new(endpoint: &EndpointConfig, shard_count: usize, interval_ms: u64) -> Self {
        let watermarks = Watermarks::default();
        let shard = |_| {
            let wal = Wal::new();
            let mut options = queue_options(endpoint.clone(), (wal.end(), wal.end()), wal.end());
            options.isolation_requests_per_s = 100.0;
            let sharing = (Arc::default(), shard_count);
            let mut queue = EndpointQueue::new(options, &[], sharing, now_of(START_MS));
            queue.join_watermarks(&watermarks, START_MS as i64, now_of(START_MS));
            (wal, queue)
        };
        Self {
            shards: (0..shard_count).map(shard).collect(),
            interval_ms,
            now_ms: START_MS,
            scraped: 0,
            store: Store::default(),
        }
    }

    /// `answer` gets the store, the series as they were sent, and the time.
    fn run(
        &mut self,
        time_ms: u64,
        mut response: impl FnMut(&mut Store, &[TimeSeries], u64) -> SendResult,
    ) {
        let sources = Vec::from_iter((0..TARGETS).map(|key| source(key, SERIES as usize)));
        let shard_count = self.shards.len();
        for _ in 0..time_ms / STEP_MS {
            self.now_ms += STEP_MS;
            let now = now_of(self.now_ms);
            while START_MS + self.scraped * self.interval_ms / TARGETS < self.now_ms {
                let key = (self.scraped % TARGETS) as usize;
                let (wal, _) = &mut self.shards[key % shard_count];
                wal.append(sources[key].scrape(now.unix_ms, || 1.5));
                self.scraped += 1;
            }
            for (wal, queue) in &mut self.shards {
                let mut out = Vec::new();
                queue.poll(wal, now, 4, &mut out);
                for request in out.into_iter().map(|outgoing| outgoing.request) {
                    let all = decode_as_sent(&request.body).series;
                    self.store.requests += 1;
                    self.store.canaries +=
                        u64::from(all.iter().any(|series| name(series) == canary::CANARY_NAME));
                    let result = response(&mut self.store, &all, self.now_ms);
                    queue.on_result(request.id, &result, 1_000, now);
                }
            }
        }
    }

    fn run_outage(&mut self, time_ms: u64) {
        self.run(time_ms, |_, _, _| status(503, "no healthy upstream"));
    }

    /// Checks that all that was scraped so far arrives within this time at a healthy store.
    fn assert_catches_up(&mut self, time_ms: u64) {
        let rounds = (self.scraped / TARGETS) as usize;
        self.run(time_ms, |store, all, _| store.keep(all));
        assert_eq!(self.store.series.len() as u64, TARGETS * SERIES);
        assert!(
            self.store
                .series
                .values()
                .all(|samples| samples.len() >= rounds)
        );
        let stats = Vec::from_iter(self.shards.iter().map(|(_, queue)| queue.stats()));
        assert!(stats.iter().all(|stats| stats.samples_failed() == 0));
    }

    fn dropped(&self, cause: Cause) -> u64 {
        let stats = self.shards[0].1.routing_stats(now_of(self.now_ms));
        let mut causes = stats.dropped.each();
        causes
            .find(|(other_cause, _)| *other_cause == cause)
            .unwrap()
            .1
    }
}

/// Cortex with a token bucket, and without an out-of-order window.
fn limited(samples_per_s: f64) -> impl FnMut(&mut Store, &[TimeSeries], u64) -> SendResult {
    let mut tokens = 0.0;
    let mut filled_ms = 0;
    move |store, all, now_ms| {
        let new = samples_per_s * (now_ms - filled_ms) as f64 / 1e3;
        tokens = f64::min(3_000.0, tokens + new);
        filled_ms = now_ms;
        let count = times(all).count() as f64;
        if count > tokens {
            return status(429, RATE_LIMIT);
        }
        tokens -= count;
        match times(all).all(|at_ms| at_ms >= store.newest_ms - HOUR_MS as i64) {
            true => store.keep(all),
            false => status(400, OUT_OF_BOUNDS),
        }
    }
}

#[test]
fn a_backlog_meets_a_rate_limit_oldest_first_whatever_the_outage_was() {
    let rate = 1.25 * (TARGETS * SERIES) as f64 / 60.0;
    for (shards, code) in [(1, 503), (2, 503), (1, 500), (2, 429), (1, 401)] {
        let mut agent = Agent::new(&endpoint(), shards, MINUTE_MS);
        agent.run(2 * HOUR_MS, |_, _, _| status(code, ""));
        let mut store = limited(rate);
        for _ in 0..10 {
            agent.run(10 * MINUTE_MS, &mut store);
            assert!(agent.store.spread_ms() <= 25 * MINUTE_MS, "{code}");
        }
        let samples = agent.store.samples() as f64;
        assert!(samples >= 0.95 * rate * 6_000.0, "{code}: {samples}");
        agent.assert_catches_up(MINUTE_MS);
    }
}

#[test]
fn the_targets_of_a_tenant_above_its_rate_fall_behind_together() {
    let mut agent = Agent::new(&endpoint(), 1, MINUTE_MS);
    let rate = 0.4 * (TARGETS * SERIES) as f64 / 60.0;
    agent.run(2 * HOUR_MS, limited(rate));
    assert!(agent.store.spread_ms() <= 6 * MINUTE_MS);
    assert!(agent.store.samples() as f64 >= 0.95 * rate * 7_200.0);
    assert_eq!(agent.store.canaries, 0);
    agent.assert_catches_up(MINUTE_MS);
}

/// A Prometheus that retries makes one request in 5 s.
#[test]
fn a_store_that_takes_only_empty_requests_gets_no_more_than_from_prometheus() {
    let endpoint = EndpointConfig {
        compression: CompressionChoice::Auto,
        send_metadata: true,
        ..endpoint()
    };
    for (code, text) in [(429, RATE_LIMIT), (500, NO_INGESTERS), (400, HA_GROUPS)] {
        let mut agent = Agent::new(&endpoint, 1, 15_000);
        let store = |_: &mut Store, all: &[TimeSeries], _| match all {
            [] => status(200, ""),
            _ => status(code, text),
        };
        agent.run(2 * MINUTE_MS, store);
        agent.store.requests = 0;
        agent.run(MINUTE_MS, store);
        assert!(
            agent.store.requests <= 2 * 12,
            "{code}: {}",
            agent.store.requests
        );
        agent.store.requests = 0;
        agent.run(HOUR_MS, store);
        assert!(
            agent.store.requests <= 720 + 2,
            "{code}: {}",
            agent.store.requests
        );
        assert_eq!(agent.store.canaries > 0, code == 400);
        agent.assert_catches_up(MINUTE_MS);
    }
}

#[test]
fn a_store_that_has_lost_half_of_its_ingesters_gets_no_canary_and_few_requests() {
    let mut agent = Agent::new(&endpoint(), 1, 15_000);
    agent.run(10 * MINUTE_MS, |store, all, _| {
        match all
            .iter()
            .any(|series| name(series).ends_with(['0', '2', '4', '6', '8']))
        {
            true => status(500, NO_INGESTERS),
            false => store.keep(all),
        }
    });
    assert!(agent.store.requests <= 4 * 120, "{}", agent.store.requests);
    assert_eq!(agent.store.canaries, 0);
    agent.assert_catches_up(MINUTE_MS);
}

#[test]
fn a_request_that_is_stored_in_part_counts_as_lost_only_if_its_samples_are_late() {
    for (code, text, cause) in [
        (400, "label value too long for metric", Cause::BudgetSpent),
        (409, "add 1 exemplars: out of order", Cause::BudgetSpent),
        (400, OUT_OF_BOUNDS, Cause::OutOfOrder),
        (409, "add 2 samples: out of bounds", Cause::OutOfOrder),
    ] {
        let mut agent = Agent::new(&endpoint(), 1, 15_000);
        agent.run(MINUTE_MS, |_, _, _| status(code, text));
        let failed = agent.shards[0].1.stats().samples_failed();
        assert!(failed > 0 && agent.dropped(cause) == failed, "{text}");
        assert!(agent.store.requests <= 12);
        let notices = agent.shards[0].1.take_notices();
        assert!(
            matches!(&notices[..], [Notice::NotWritten { answer, .. }] if answer.contains(text))
        );
    }
}

#[test]
fn too_long_a_help_costs_no_sample_and_no_request() {
    let text = "metadata 'HELP' value too long: \"word\" metric \"m0\"";
    let mut agent = Agent::new(&endpoint(), 1, 15_000);
    agent.run(MINUTE_MS, |store, all, _| {
        store.keep(all);
        status(400, text)
    });
    assert!(agent.store.requests <= 12);
    assert_eq!(
        agent.shards[0].1.stats().samples_sent,
        agent.store.samples()
    );
    assert_eq!(agent.shards[0].1.take_notices().len(), 1);
    agent.assert_catches_up(10_000);
}

#[test]
fn merged_samples_that_are_young_enough_do_not_go_with_the_oldest() {
    let mut agent = Agent::new(&endpoint(), 1, 15_000);
    agent.run_outage(30 * MINUTE_MS);
    let young_ms = (agent.now_ms - 12 * MINUTE_MS + 10_000) as i64;
    // Cortex discards all samples under one copy of the labels if the first is too old.
    agent.run(10_000, |store, all, now_ms| {
        let is_young =
            |series: &&TimeSeries| series.samples[0].1 >= (now_ms - 12 * MINUTE_MS) as i64;
        let young = Vec::from_iter(all.iter().filter(is_young).cloned());
        store.keep(&young);
        match young.len() < all.len() {
            true => status(400, "timestamp too old: 1 metric: \"m0\""),
            false => status(200, ""),
        }
    });
    for own in agent.store.series.values() {
        assert!(*own.first().unwrap() < young_ms + 15_000);
        let mut steps = own.iter().zip(own.iter().skip(1));
        assert!(steps.all(|(at_ms, next_ms)| next_ms - at_ms == 15_000));
    }
}

#[test]
fn shards_send_together_so_that_a_restart_of_thanos_loses_nothing() {
    let mut agent = Agent::new(&endpoint(), 3, 5_000);
    let mut floor_ms = 0;
    for _ in 0..20 {
        // After a clean stop, Thanos takes nothing older than its newest sample.
        agent.run(16_300, |store, all, _| {
            assert!(times(all).all(|at_ms| at_ms >= floor_ms));
            store.keep(all)
        });
        floor_ms = agent.store.newest_ms;
        agent.run(2_000, |_, _, _| status(502, "Bad Gateway"));
    }
    agent.assert_catches_up(10_000);
}
