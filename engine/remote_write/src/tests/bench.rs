//! Test harness that drives a queue with scrapes and scripted responses on a simulated clock.

use super::decode::{TimeSeries, decode_body};
use super::model::{LabelMap, block, endpoint, layout, map, route, target, whole};
use super::wal::Wal;
use crate::queue::QueueSettings;
use crate::queue::retry::Written;
use crate::{DropCause, Now, Polled, Request, SendResult, ShardQueue};
use ringscrape_model::settings::EndpointConfig;
use ringscrape_wal::definition::{Block, Family, FamilyKind, Target};
use ringscrape_wal::scrape::{Position, Scrape};
use std::sync::Arc;

/// The simulated clock's start, deliberately far from zero like a real clock's.
pub(super) const START_MS: u64 = 1_000_000;

/// SplitMix64: Steele, Lea, Flood, "Fast splittable pseudorandom number generators".
pub(super) struct Rng(pub(super) u64);

impl Rng {
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % bound
    }

    /// About normally distributed.
    pub(super) fn normal(&mut self) -> f64 {
        (0..12).map(|_| self.below(1_001)).sum::<u64>() as f64 / 1e3 - 6.0
    }

    pub(super) fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }
}

pub(super) struct Bench {
    pub(super) wal: Wal,
    pub(super) queue: ShardQueue,
    pub(super) now_ms: u64,
    pub(super) polled: Polled,
}

pub(super) struct Source {
    pub(super) target: Arc<Target>,
    pub(super) block: Arc<Block>,
}

pub(super) fn source(key: u64, series: usize) -> Source {
    let labels = map(&[("target", &format!("t{key}"))]);
    let series: Vec<LabelMap> = (0..series)
        .map(|index| map(&[("__name__", &format!("m{index}"))]))
        .collect();
    let family = Family {
        name: "m0".into(),
        kind: FamilyKind::Gauge,
        ..Family::default()
    };
    Source {
        target: target(key, &labels),
        block: block(&["target".to_owned()], &series, &[family]),
    }
}

impl Source {
    /// A scrape for the endpoint `test`. Calls `value` once for each series.
    pub(super) fn scrape(&self, timestamp_ms: i64, mut value: impl FnMut() -> f64) -> Scrape {
        Scrape {
            target: self.target.clone(),
            route: route("test"),
            timestamp_ms,
            layout: layout(&[whole(&self.block)]),
            values: (0..self.block.labels.count()).map(|_| value()).collect(),
            stale: Box::default(),
            sides: None,
        }
    }
}

/// The labels of series number `index` of test target number `target`.
pub(super) fn series_of(target: usize, index: usize) -> Vec<(String, String)> {
    vec![
        ("__name__".to_owned(), format!("m{index}")),
        ("target".to_owned(), format!("t{target}")),
    ]
}

/// The series that a receiver must get for this scrape of a test target.
pub(super) fn expected_series(scrape: &Scrape) -> impl Iterator<Item = TimeSeries> {
    let values = scrape.values.iter().enumerate();
    values.map(|(index, value)| TimeSeries {
        labels: series_of(scrape.target.key as usize, index),
        samples: vec![(value.to_bits(), scrape.timestamp_ms)],
        ..TimeSeries::default()
    })
}

pub(crate) fn status(code: u16, reason: &str) -> SendResult {
    retry_after(code, reason, None)
}

pub(super) fn retry_after(code: u16, reason: &str, retry_after_ms: Option<u64>) -> SendResult {
    SendResult::Status {
        code,
        retry_after_ms,
        reason: reason.to_owned(),
        written: None,
    }
}

/// A response of a 2.0 receiver.
pub(crate) fn written(code: u16, reason: &str, samples: u64) -> SendResult {
    SendResult::Status {
        code,
        retry_after_ms: None,
        reason: reason.to_owned(),
        written: Some(Written {
            samples,
            ..Written::default()
        }),
    }
}

pub(super) fn now_of(now_ms: u64) -> Now {
    Now {
        monotonic_ms: now_ms,
        unix_ms: now_ms as i64,
    }
}

/// The options of a queue that continues at `cursor`.
pub(super) fn queue_options(
    endpoint: EndpointConfig,
    cursor: (Position, Position),
    run_start: Position,
) -> QueueSettings {
    QueueSettings {
        endpoint: Arc::new(endpoint),
        low_water: cursor.0,
        highest_sent: cursor.1,
        run_start,
        isolation_requests_per_s: 5.0,
    }
}

pub(super) fn small() -> EndpointConfig {
    let mut endpoint = endpoint();
    endpoint.queue.samples_per_send_max = 10;
    endpoint
}

impl Bench {
    pub(super) fn new(endpoint: EndpointConfig) -> Self {
        Self::with_search(endpoint, 5.0)
    }

    /// Creates a harness whose search for refused series is limited to `requests_per_s`.
    pub(super) fn with_search(endpoint: EndpointConfig, requests_per_s: f64) -> Self {
        let wal = Wal::new();
        let mut options = queue_options(endpoint, (wal.end(), wal.end()), wal.end());
        options.isolation_requests_per_s = requests_per_s;
        Self {
            queue: ShardQueue::open(options, now_of(START_MS)),
            wal,
            now_ms: START_MS,
            polled: Polled::default(),
        }
    }

    pub(super) fn now(&self) -> Now {
        now_of(self.now_ms)
    }

    pub(super) fn scrape(&mut self, source: &Source) {
        self.wal.append(source.scrape(self.now_ms as i64, || 1.5));
    }

    pub(super) fn poll_with(&mut self, free: u32) -> Vec<Request> {
        let mut requests = Vec::new();
        let now = self.now();
        self.polled = self.queue.poll(&mut self.wal, now, free, &mut requests);
        requests
    }

    pub(super) fn poll(&mut self) -> Vec<Request> {
        self.poll_with(50)
    }

    pub(super) fn after_ms(&mut self, pause_ms: u64) -> Vec<Request> {
        self.now_ms += pause_ms;
        self.poll()
    }

    pub(super) fn only_request(&mut self) -> Request {
        let mut requests = self.poll();
        assert_eq!(requests.len(), 1);
        requests.remove(0)
    }

    pub(super) fn respond(&mut self, request: &Request, result: &SendResult) {
        let now = self.now();
        self.queue.on_result(request.id, result, 1_000, now);
    }

    /// Appends a scrape that fills one request, and responds to that request.
    pub(super) fn send(&mut self, source: &Source, result: &SendResult) {
        self.scrape(source);
        let request = self.only_request();
        self.respond(&request, result);
    }

    pub(super) fn sent_and_failed(&self) -> (u64, u64) {
        let stats = self.queue.stats();
        (stats.samples_sent, stats.samples_failed())
    }

    /// Whether nothing is pending and the cursor is at the end of the WAL.
    pub(super) fn is_done(&self) -> bool {
        self.queue.is_drained() && self.queue.cursor().0 == self.wal.end()
    }

    pub(super) fn dropped(&self, cause: DropCause) -> u64 {
        self.queue.stats().samples_dropped[cause as usize]
    }

    /// Responds to requests with `receiver` for this long. Returns their number.
    pub(super) fn run_for(
        &mut self,
        time_ms: u64,
        mut receiver: impl FnMut(&Request) -> SendResult,
    ) -> usize {
        let mut count = 0;
        for _ in 0..time_ms / 100 {
            for request in self.after_ms(100) {
                count += 1;
                self.respond(&request, &receiver(&request));
            }
        }
        count
    }

    /// Responds to requests with `receiver` until the queue is drained. Returns the number of
    /// requests.
    pub(super) fn run(&mut self, receiver: impl Fn(&[TimeSeries]) -> SendResult) -> usize {
        let mut count = 0;
        for _ in 0..10_000 {
            for request in self.after_ms(100) {
                count += 1;
                let series = decode_body(&request.body).series;
                self.respond(&request, &receiver(&series));
            }
            if self.is_done() {
                return count;
            }
        }
        panic!("not drained: {:?}", self.queue.stats());
    }
}

pub(super) fn name(series: &TimeSeries) -> &str {
    &series.labels[0].1
}
