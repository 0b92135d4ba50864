//! Runs a queue against a simulated WAL, network and receiver, and checks for loss and reordering.
//!
//! All randomness comes from one seed. The receiver behaves as Prometheus does: it refuses a whole
//! request if one sample is out of order or one series is invalid ("poisoned").

use super::bench::{Rng, Source, now_of, queue_options, series_of, source};
use super::decode::{TimeSeries, decode_body};
use super::model::{endpoint, route};
use super::wal::Wal;
use crate::compress::request::Form;
use crate::queue::retry::Written;
use crate::{
    Compression, DropCause, Message, Notice, Now, Request, RequestId, SendResult, ShardQueue,
};
use proptest::prelude::*;
use ringscrape_model::settings::{CompressionChoice, ProtobufMessage};
use ringscrape_wal::scrape::Position;
use std::collections::{BTreeMap, BTreeSet};

/// The (timestamp, value bits) of each series' samples in time order, keyed by labels.
pub(super) type Stored = BTreeMap<Vec<(String, String)>, Vec<(i64, u64)>>;

#[derive(Default)]
pub(super) struct Receiver {
    pub(super) stored: Stored,
    pub(super) poisoned: BTreeSet<Vec<(String, String)>>,
    pub(super) series_max: usize,
    /// The status returned for zstd requests, if the receiver does not support them.
    pub(super) refuses_zstd: Option<u16>,
    /// The status returned for 2.0 requests, if the receiver does not support them.
    pub(super) refuses_v2: Option<u16>,
}

impl Receiver {
    /// Stores either all samples or none, as Prometheus does. Returns the status and reason.
    pub(super) fn take(&mut self, form: Form, request: &[TimeSeries]) -> (u16, &'static str) {
        let zstd = form.compression == Compression::Zstd;
        if let Some(code) = self.refuses_zstd.filter(|_| zstd) {
            return (code, "snappy: corrupt input");
        }
        if let Some(code) = self.refuses_v2.filter(|_| form.message == Message::V2) {
            return (code, "what is it?");
        }
        if request.len() > self.series_max {
            return (413, "too large");
        }
        let mut new = Stored::new();
        for series in request {
            // A WAL may end with poisoned samples, after which only a canary can pass.
            if series.labels[0].1 == crate::encode::canary::CANARY_NAME && !self.poisoned.is_empty()
            {
                assert_eq!(series.samples[0].0, ringscrape_wal::scrape::STALE_NAN_BITS);
                continue;
            }
            if self.poisoned.contains(&series.labels) {
                return (400, "label value too long");
            }
            let stored = self.stored.get(&series.labels);
            let new = new.entry(series.labels.clone()).or_default();
            for (bits, timestamp_ms) in &series.samples {
                let last = new.last().or(stored.and_then(|stored| stored.last()));
                match last {
                    Some((last_ms, _)) if last_ms > timestamp_ms => {
                        return (400, "out of order sample");
                    }
                    Some((last_ms, last)) if last_ms == timestamp_ms => {
                        if last != bits {
                            return (400, "duplicate sample for timestamp");
                        }
                    }
                    _ => new.push((*timestamp_ms, *bits)),
                }
            }
        }
        for (labels, samples) in new {
            self.stored.entry(labels).or_default().extend(samples);
        }
        (204, "")
    }

    /// The `-Written` headers that a 2.0 receiver sends with this status.
    fn written(&self, code: u16, flight: &Flight) -> Option<Written> {
        let second = flight.request.form.message == Message::V2;
        let says = second && self.refuses_v2.is_none() && !matches!(code, 429 | 500..);
        says.then(|| Written {
            samples: match code {
                204 => flight.series.len() as u64,
                _ => 0,
            },
            ..Written::default()
        })
    }
}

/// A request in flight, with the times at which it and its response arrive. Either may be lost.
struct Flight {
    request: Request,
    series: Vec<TimeSeries>,
    arrives_ms: Option<u64>,
    responses_ms: u64,
    response: Option<SendResult>,
}

struct World {
    rng: Rng,
    wal: Wal,
    receiver: Receiver,
    message: ProtobufMessage,
    queue: ShardQueue,
    flights: Vec<Flight>,
    now_ms: u64,
    faults_percent: u64,
    saved: (Position, Position),
    saved_at_ms: u64,
    /// The queue's low-water mark (the WAL position before which everything has been sent) at the
    /// last call of `check_mark`.
    checked: Position,
    targets: Vec<Source>,
    /// Samples that are in the WAL for this endpoint.
    logged: Stored,
    restarts: u64,
    fell_back: u64,
    /// How many of these fallbacks were before the latest restart, which forgets them.
    fell_back_before: u64,
    /// Whether the receiver has refused a request as out of order, which can make suspects of
    /// series that are not poisoned.
    has_refused_duplicates: bool,
}

const REQUESTS_MAX: u32 = 6;

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = Rng(seed);
        let mut targets = Vec::new();
        let mut poisoned = BTreeSet::new();
        for key in 0..2 + rng.below(8) as usize {
            // Some targets have more series than fit in one request.
            let len_max = if rng.chance(30) { 60 } else { 8 };
            let len = 1 + rng.below(len_max) as usize;
            if rng.chance(20) {
                poisoned.insert(series_of(key, rng.below(len as u64) as usize));
            }
            targets.push(source(key as u64, len));
        }
        let series_max = if rng.chance(30) { 7 } else { 1_000 };
        let refuses_zstd = [None, Some(400), Some(406), Some(415)][rng.below(4) as usize];
        let message = match rng.chance(50) {
            true => ProtobufMessage::Version2,
            false => ProtobufMessage::Version1,
        };
        let refusals = [None, None, Some(204), Some(400), Some(406), Some(415)];
        let refuses_v2 = refusals[rng.below(6) as usize];
        let mut wal = Wal::new();
        if rng.chance(50) {
            wal.pending_every = 7;
        }
        let now = Now::default();
        let queue = new_queue(message, (wal.end(), wal.end()), wal.end(), now);
        Self {
            wal,
            message,
            receiver: Receiver {
                poisoned,
                series_max,
                refuses_zstd,
                refuses_v2,
                ..Receiver::default()
            },
            queue,
            flights: Vec::new(),
            now_ms: 0,
            faults_percent: [0, 5, 30][rng.below(3) as usize],
            saved: Default::default(),
            saved_at_ms: 0,
            checked: Position::default(),
            targets,
            logged: Stored::new(),
            restarts: 0,
            fell_back: 0,
            fell_back_before: 0,
            has_refused_duplicates: false,
            rng,
        }
    }

    /// Appends a scrape. With `other` it is for another endpoint.
    fn scrape(&mut self, key: usize, other: bool) {
        let timestamp_ms = self.now_ms as i64;
        let mut scrape = self.targets[key].scrape(timestamp_ms, || self.rng.below(1_000) as f64);
        if other {
            scrape.route = route("other");
        } else {
            for (index, value) in scrape.values.iter().enumerate() {
                let series = self.logged.entry(series_of(key, index)).or_default();
                series.push((timestamp_ms, value.to_bits()));
            }
        }
        self.wal.append(scrape);
    }

    fn poll(&mut self) {
        let in_flight = self.flights.len() as u32;
        let mut requests = Vec::new();
        let free = REQUESTS_MAX - in_flight;
        self.queue
            .poll(&mut self.wal, now_of(self.now_ms), free, &mut requests);
        assert!(requests.len() <= free as usize);
        for notice in self.queue.take_notices() {
            let shown = |labels: &Vec<(String, String)>| {
                format!("{{__name__={:?}, target={:?}}}", labels[0].1, labels[1].1)
            };
            match &notice {
                Notice::Retrying { .. } | Notice::Recovered => {}
                Notice::FellBack { .. } => self.fell_back += 1,
                Notice::Dropped { cause, series, .. } => {
                    assert_eq!(*cause, DropCause::Refused);
                    let mut poisoned = self.receiver.poisoned.iter().map(shown);
                    assert!(poisoned.any(|text| text == *series), "{notice:?}");
                }
                _ => panic!("{notice:?}"),
            }
        }
        for request in requests {
            let series = decode_body(&request.body).series;
            assert_eq!(series.len(), request.samples as usize);
            self.check_no_target_twice(&series);
            let arrives_ms = self.now_ms + 1 + self.rng.below(500);
            let responses_ms = arrives_ms + 1 + self.rng.below(500);
            let lost = self.rng.chance(self.faults_percent);
            self.flights.push(Flight {
                request,
                series,
                arrives_ms: (!lost).then_some(arrives_ms),
                responses_ms,
                response: lost.then(|| SendResult::Failed("lost".to_owned())),
            });
        }
    }

    /// Checks that two requests in flight contain the same target only if they hold different
    /// series, which are of the same scrape unless they were pushed.
    fn check_no_target_twice(&self, series: &[TimeSeries]) {
        let identity = |series: &TimeSeries| (series.labels[1].1.clone(), series.samples[0].1);
        let has_target =
            |series: &&TimeSeries| series.labels[0].1 != crate::encode::canary::CANARY_NAME;
        for flight in &self.flights {
            for there in flight.series.iter().filter(has_target) {
                for here in series.iter().filter(has_target) {
                    let a = identity(there);
                    let b = identity(here);
                    // Suspects have requests of their own, which need not begin at the same scrape.
                    let is_apart =
                        !self.receiver.poisoned.is_empty() || self.has_refused_duplicates;
                    let is_in_order = a.0 != b.0 || a.1 == b.1 || is_apart || self.wal.is_pushed;
                    assert!(is_in_order, "{a:?} and {b:?} in flight");
                    assert!(there.labels != here.labels, "{:?}", here.labels);
                }
            }
        }
    }

    fn network(&mut self) {
        for flight in &mut self.flights {
            if flight.arrives_ms.is_some_and(|at| at <= self.now_ms) {
                flight.arrives_ms = None;
                let faulty = self.rng.chance(self.faults_percent);
                let refused_unseen = faulty && self.rng.chance(50);
                let mut code = 503;
                let mut reason = "";
                let mut retry_after_ms = None;
                if refused_unseen {
                    code = [429, 500, 503][self.rng.below(3) as usize];
                    retry_after_ms = self.rng.chance(30).then(|| self.rng.below(2_000));
                } else {
                    (code, reason) = match self.receiver.take(flight.request.form, &flight.series) {
                        // Inject a fault: the samples are stored, but the response reports an
                        // error.
                        (204, _) if faulty => (code, ""),
                        response => response,
                    };
                }
                self.has_refused_duplicates |= reason == "out of order sample";
                flight.response = Some(SendResult::Status {
                    code,
                    retry_after_ms,
                    reason: reason.to_owned(),
                    written: self.receiver.written(code, flight),
                });
            }
        }
        let now = now_of(self.now_ms);
        let has_ended = |flight: &mut Flight| flight.responses_ms <= self.now_ms;
        for flight in self.flights.extract_if(.., has_ended) {
            let response = flight.response.expect("it has arrived or is lost");
            self.queue
                .on_result(flight.request.id, &response, 1_000, now);
            self.queue
                .on_result(RequestId(u64::MAX), &response, 1_000, now);
        }
    }

    /// Checks that every sample before the queue's low-water mark (the WAL position before which
    /// everything has been sent) is stored at the receiver or was refused.
    fn check_mark(&mut self) {
        let (low_water, highest_sent) = self.queue.cursor();
        assert!(low_water <= self.wal.end() && highest_sent <= self.wal.end());
        assert!(low_water >= self.checked, "the mark went back");
        let from = self.checked;
        let at = |position| self.wal.entries.partition_point(|e| e.position < position);
        self.checked = low_water;
        for entry in &self.wal.entries[at(from)..at(low_water)] {
            if !entry.scrape.route.has("test") {
                continue;
            }
            let key = entry.scrape.target.key as usize;
            for (index, value) in entry.scrape.values.iter().enumerate() {
                let series = series_of(key, entry.scrape.layout.runs[0].from as usize + index);
                let sample = (entry.scrape.timestamp_ms, value.to_bits());
                let stored = self.receiver.stored.get(&series);
                let there = stored.is_some_and(|stored| stored.binary_search(&sample).is_ok());
                let poisoned = self.receiver.poisoned.contains(&series);
                assert!(there || poisoned, "{series:?} {sample:?} before the mark");
            }
        }
    }

    fn restart(&mut self) {
        self.restarts += 1;
        self.fell_back_before = self.fell_back;
        // Each request in flight may or may not arrive, and its response is never seen.
        for flight in std::mem::take(&mut self.flights) {
            if flight.arrives_ms.is_some() && self.rng.chance(50) {
                self.receiver.take(flight.request.form, &flight.series);
            }
        }
        self.wal.segment += 1;
        let saved = if self.rng.chance(50) {
            self.queue.cursor()
        } else {
            self.saved
        };
        self.checked = saved.0;
        let now = now_of(self.now_ms);
        self.queue = new_queue(self.message, saved, self.wal.end(), now);
    }

    fn run(&mut self) {
        self.saved = self.queue.cursor();
        let restarts = self.rng.below(4);
        let steps = 400 + self.rng.below(400);
        let mut is_extended = false;
        for step in 0..20_000 {
            let drained =
                self.queue.is_drained() && self.queue.cursor().0 >= self.wal.records_end();
            self.now_ms += 1 + self.rng.below(100);
            if step > steps && drained {
                // After an unclear error zstd gets a second try, which takes one more request.
                let is_zstd = self.queue.stats().form.compression == Compression::Zstd;
                if is_extended || !is_zstd || self.receiver.refuses_zstd.is_none() {
                    return;
                }
                is_extended = true;
                self.scrape(0, false);
            }
            if step < steps {
                for key in 0..self.targets.len() {
                    if self.rng.chance(5) {
                        let other = self.rng.chance(15);
                        self.scrape(key, other);
                    }
                }
                if self.restarts < restarts && self.rng.chance(1) {
                    self.restart();
                }
            } else {
                self.faults_percent = 0;
                self.queue.flush();
            }
            self.network();
            self.poll();
            self.check_mark();
            if self.now_ms >= self.saved_at_ms + 1_000 {
                self.saved = self.queue.cursor();
                self.saved_at_ms = self.now_ms;
            }
        }
        panic!("not drained: {:?}", self.queue);
    }
}

fn new_queue(
    message: ProtobufMessage,
    cursor: (Position, Position),
    run_start: Position,
    now: Now,
) -> ShardQueue {
    let mut endpoint = endpoint();
    endpoint.protobuf_message = message;
    endpoint.compression = CompressionChoice::Auto;
    endpoint.queue.samples_per_send_max = 10;
    endpoint.queue.batch_send_deadline_ms = 500;
    endpoint.queue.requests_in_flight_max = REQUESTS_MAX;
    // Keep the backoff short, so that a search for refused series does not time out when many
    // failures delay it.
    endpoint.queue.backoff_max_ms = 200;
    let mut options = queue_options(endpoint, cursor, run_start);
    // A rate limit this high is never reached by searches for refused series.
    options.isolation_requests_per_s = 1_000.0;
    ShardQueue::open(options, now)
}

fn simulate(seed: u64) -> Result<(), TestCaseError> {
    check(World::new(seed))
}

fn check(mut world: World) -> Result<(), TestCaseError> {
    let has_faults = world.faults_percent > 0;
    world.run();
    let mut expected = world.logged.clone();
    for series in &world.receiver.poisoned {
        expected.remove(series);
    }
    prop_assert_eq!(&world.receiver.stored, &expected);
    let stats = world.queue.stats();
    prop_assert_eq!(stats.samples_dropped[DropCause::BudgetSpent as usize], 0);
    prop_assert_eq!(stats.samples_pending, 0);
    let second = world.message == ProtobufMessage::Version2;
    let refused = second && world.receiver.refuses_v2.is_some();
    // If random faults happen to hit only 2.0 requests, it looks as if 2.0 is unsupported.
    let looks_refused = refused || (second && has_faults && world.fell_back > 0);
    if stats.samples_sent > 0 {
        let is_fallen_back = refused || world.fell_back > world.fell_back_before;
        let message = match second && !is_fallen_back {
            true => Message::V2,
            false => Message::V1,
        };
        prop_assert_eq!(stats.form.message, message);
        if world.receiver.refuses_zstd.is_some() {
            prop_assert_eq!(stats.form.compression, Compression::Snappy);
        }
    }
    // The fallback is reported at most once per run, however many requests were refused.
    let fell_back_max = u64::from(looks_refused) * (1 + world.restarts);
    prop_assert!(world.fell_back <= fell_back_max, "{}", world.fell_back);
    if world.restarts == 0 {
        // Bisection dropped exactly the samples of the poisoned series.
        let samples = |stored: &Stored| stored.values().map(Vec::len).sum::<usize>() as u64;
        let lost = samples(&world.logged) - samples(&expected);
        prop_assert_eq!(stats.samples_dropped[DropCause::Refused as usize], lost);
        prop_assert_eq!(
            stats.samples_sent + stats.samples_resent,
            samples(&expected)
        );
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 0, ..ProptestConfig::with_cases(256) })]

    #[test]
    fn everything_logged_arrives_in_order_but_what_is_poisoned(seed: u64) {
        simulate(seed)?;
    }
}

#[test]
fn pushed_samples_arrive_in_order_too() {
    for seed in 0..64 {
        let mut world = World::new(seed);
        world.wal.is_pushed = true;
        check(world).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
}

/// With this seed, a request with records from before and after a restart is stored but gets an
/// error response.
#[test]
fn what_had_arrived_is_not_taken_for_lost() {
    simulate(13_932_482_310_204_845_792).expect("everything arrives");
}

/// With this seed, a batch that is split after a restart still holds a sample of a series that the
/// receiver has already refused.
#[test]
fn a_suspect_waits_for_older_samples_of_its_series() {
    simulate(6_708_633_649_828_910_823).expect("everything arrives");
}

/// With this seed, a refused duplicate makes its series a suspect, which is then sent separately.
#[test]
fn a_series_with_a_refused_duplicate_stays_in_order() {
    simulate(10_762_040_579_261_890_948).expect("everything arrives");
}

/// With this seed, 2.0 is given up while a request that it failed is being tried as 1.0.
#[test]
fn a_refusal_of_2_0_says_nothing_about_the_samples_after_a_fallback() {
    simulate(3_529_501_896_188_435_704).expect("everything arrives");
}

#[test]
fn a_backlog_behind_a_search_is_not_given_up() {
    simulate(14_576_723_584_192_627_918).expect("everything arrives");
}

#[test]
fn a_block_filtered_for_1_0_can_be_sent_as_2_0() {
    simulate(11_704_336_717_303_552_457).expect("everything arrives");
}

#[test]
fn a_restart_after_a_needless_fallback_uses_2_0_again() {
    simulate(3_939_841_512_682_667_485).expect("everything arrives");
}

#[test]
fn zstd_is_given_up_at_a_second_try_that_was_due_when_the_wal_ended() {
    simulate(11_796_204_575_828_905_630).expect("everything arrives");
}

#[test]
fn a_canary_beside_other_requests_costs_nothing() {
    simulate(4_808_082_034_515_860_721).expect("everything arrives");
}
