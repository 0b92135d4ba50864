//! Sends hours of pushed samples through two shards to a store without an out-of-order window.

use super::bench::{name, now_of, queue_options, source, status};
use super::decode::decode_body;
use super::model::endpoint;
use super::wal::Wal;
use crate::encode::canary;
use crate::internal::{EndpointQueue, Watermarks};
use crate::{Request, SendResult};
use ringscrape_model::routing::Tenants;
use ringscrape_wal::definition::Route;
use ringscrape_wal::scrape::SideTimestamp;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

const MINUTE_MS: i64 = 60_000;
const START_MS: i64 = 48 * 60 * MINUTE_MS;
const SERIES: usize = 10;
const STEP_MS: i64 = 10;

struct Shard {
    wal: Wal,
    queue: EndpointQueue,
    /// The time that its requests take, and what they get if the store is not reached.
    latency_ms: i64,
    failure: Option<SendResult>,
    in_flight: Vec<(i64, Request)>,
}

struct Relay {
    shards: [Shard; 2],
    now_ms: i64,
    /// The times of each target's first series, in the order in which they were stored.
    stored: BTreeMap<String, Vec<i64>>,
    newest_ms: i64,
    refused: usize,
}

impl Relay {
    fn new(has_tenants: bool) -> Self {
        let watermarks = Watermarks::default();
        let now = now_of(START_MS as u64);
        let mut endpoint = endpoint();
        endpoint.routing.tenants = has_tenants.then(|| Tenants {
            label: "team".into(),
            header: "X-Scope-OrgID".into(),
            default: Some("all".into()),
            count_max: 9,
        });
        let shard = |latency_ms| {
            let wal = Wal::new();
            let options = queue_options(endpoint.clone(), (wal.end(), wal.end()), wal.end());
            let mut queue = EndpointQueue::new(options, &[], (Arc::default(), 2), now);
            queue.join_watermarks(&watermarks, START_MS, now);
            Shard {
                wal,
                queue,
                latency_ms,
                failure: None,
                in_flight: Vec::new(),
            }
        };
        Self {
            shards: [0, 300].map(shard),
            now_ms: START_MS,
            stored: BTreeMap::new(),
            newest_ms: 0,
            refused: 0,
        }
    }

    /// Appends a sample a minute for each target, from these minutes before the start.
    fn push(&mut self, targets: Range<u64>, ages: Range<i64>) {
        for age in ages.rev() {
            for key in targets.clone() {
                let mut record = source(key, SERIES).scrape(self.now_ms, || 1.5);
                let side = |index| SideTimestamp {
                    index,
                    timestamp_ms: START_MS - age * MINUTE_MS,
                };
                record.route = Route::new([Route::PUSHED, "test"]);
                let sides = record.sides.get_or_insert_default();
                sides.timestamps = (0..SERIES as u32).map(side).collect();
                self.shards[key as usize % 2].wal.append(record);
            }
        }
    }

    fn run(&mut self, seconds: i64) {
        for _ in 0..seconds * 1_000 / STEP_MS {
            self.now_ms += STEP_MS;
            (0..2).for_each(|index| self.step(index));
        }
    }

    fn step(&mut self, index: usize) {
        let shard = &mut self.shards[index];
        let now = now_of(self.now_ms as u64);
        let free = shard.queue.requests_free(4);
        let mut out = Vec::new();
        shard.queue.poll(&mut shard.wal, now, free, &mut out);
        let due_ms = self.now_ms + shard.latency_ms;
        shard
            .in_flight
            .extend(out.into_iter().map(|outgoing| (due_ms, outgoing.request)));
        let is_due = |(at_ms, _): &mut (i64, _)| *at_ms <= self.now_ms;
        for (_, request) in Vec::from_iter(shard.in_flight.extract_if(.., is_due)) {
            let failure = self.shards[index].failure.clone();
            let result = failure.unwrap_or_else(|| self.store(&request));
            self.shards[index]
                .queue
                .on_result(request.id, &result, 1_000, now);
        }
    }

    fn store(&mut self, request: &Request) -> SendResult {
        let mut all = decode_body(&request.body).series;
        all.retain(|series| name(series) != canary::CANARY_NAME);
        let times = || all.iter().map(|series| series.samples[0].1);
        if times().any(|at_ms| at_ms < self.newest_ms - 60 * MINUTE_MS) {
            self.refused += 1;
            return status(400, "out of bounds");
        }
        self.newest_ms = times().fold(self.newest_ms, i64::max);
        for series in all.iter().filter(|series| name(series) == "m0") {
            let own = self.stored.entry(series.labels[1].1.clone()).or_default();
            own.push(series.samples[0].1);
        }
        status(204, "")
    }

    fn counts(&self) -> Vec<usize> {
        assert!(
            self.stored
                .values()
                .all(|times| times.is_sorted_by(|a, b| a < b))
        );
        self.stored.values().map(Vec::len).collect()
    }

    fn assert_stored(&self, counts: &[usize]) {
        assert_eq!((&*self.counts(), self.refused), (counts, 0));
        assert!(self.shards.iter().all(|shard| shard.queue.is_drained()));
    }
}

#[test]
fn a_fast_shard_waits_for_a_slow_one() {
    for has_tenants in [false, true] {
        let mut relay = Relay::new(has_tenants);
        relay.push(0..4, 0..720);
        relay.run(2);
        let waiting_since_ms = relay.shards[0].queue.stats().timestamp_ms_oldest_pending;
        assert_eq!(waiting_since_ms, Some(START_MS));
        relay.run(60);
        relay.assert_stored(&[720; 4]);
    }
}

#[test]
fn a_shorter_backlog_waits_for_a_longer_one_that_is_under_way() {
    for has_tenants in [false, true] {
        let mut relay = Relay::new(has_tenants);
        relay.push(0..2, 400..720);
        relay.run(1);
        relay.push(2..4, 0..90);
        relay.push(0..2, 0..400);
        relay.run(60);
        relay.assert_stored(&[720, 720, 90, 90]);
    }
}

#[test]
fn an_outage_lets_no_shard_run_ahead() {
    let mut relay = Relay::new(false);
    relay.push(0..4, 0..720);
    relay.run(3);
    relay
        .shards
        .iter_mut()
        .for_each(|shard| shard.failure = Some(status(503, "")));
    relay.run(1_800);
    relay.shards[0].failure = None;
    relay.run(20);
    relay.shards[1].failure = None;
    relay.run(120);
    relay.assert_stored(&[720; 4]);
}

#[test]
fn a_shard_that_alone_keeps_failing_is_left_behind() {
    let mut relay = Relay::new(false);
    relay.shards[1].failure = Some(status(503, ""));
    relay.push(0..2, 0..720);
    relay.run(30);
    assert!(relay.counts()[0] < 60);
    relay.run(120);
    assert_eq!(relay.counts(), [720]);
}

#[test]
fn a_scrape_does_not_wait_behind_a_backlog() {
    for has_tenants in [false, true] {
        let mut relay = Relay::new(has_tenants);
        relay.shards[1].failure = Some(status(503, ""));
        relay.push(0..2, 0..720);
        relay.run(1);
        let scrape = source(8, SERIES).scrape(relay.now_ms, || 1.5);
        relay.shards[0].wal.append(scrape);
        relay.run(6);
        assert_eq!(relay.stored["t8"].len(), 1);
    }
}
