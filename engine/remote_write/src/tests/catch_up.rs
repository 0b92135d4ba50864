//! Sends a backlog of changing series from a real WAL through crashes, refusals, lost responses and
//! handovers, and checks what a receiver like Prometheus has stored in the end.

use super::bench::{Rng, Source, now_of, queue_options, series_of, source, status};
use super::decode::{decode_as_sent, decode_body};
use super::model::{endpoint, layout, route};
use super::simulation::{Receiver, Stored};
use super::wal::{dir, write_out};
use crate::read::from_log::EndpointReader;
use crate::{Request, SendResult, ShardQueue};
use proptest::prelude::*;
use ringscrape_wal::definition::{Route, Run};
use ringscrape_wal::log::{LogOptions, ShardLog};
use ringscrape_wal::scrape::{Position, STALE_NAN_BITS, Scrape};
use ringscrape_wal::storage::{MemoryStorage, Storage};
use std::sync::Arc;

const SAMPLES_MAX: u32 = 60;
const REQUESTS_MAX: u32 = 4;

/// A target whose series come and go, and move between two blocks with the same labels.
struct Changing {
    sources: [Source; 2],
    /// For each series, the source whose block has it now.
    places: Vec<Option<usize>>,
}

impl Changing {
    fn new(key: u64, len: usize) -> Self {
        Self {
            sources: [source(key, len), source(key, len)],
            places: vec![Some(0); len],
        }
    }

    /// The next scrape, in which each series changes with a chance of `percent`.
    fn scrape(&mut self, rng: &mut Rng, percent: u64, at_ms: i64, logged: &mut Stored) -> Scrape {
        let target = self.sources[0].target.clone();
        let mut runs = Vec::<Run>::new();
        let mut stale = Vec::new();
        let mut values = Vec::new();
        for (index, place) in self.places.iter_mut().enumerate() {
            let before = *place;
            // The first series stays, as `up` does.
            if index > 0 && rng.chance(percent) {
                *place = [None, Some(0), Some(1)][rng.below(3) as usize];
            }
            let Some(source) = place.or(before) else {
                continue;
            };
            let block = self.sources[source].block.clone();
            let from = index as u32;
            let to = from + 1;
            let mut bits = STALE_NAN_BITS;
            if place.is_some() {
                bits = (rng.below(100) as f64).to_bits();
                values.push(f64::from_bits(bits));
            }
            match runs.last_mut() {
                _ if place.is_none() => stale.push(Run { block, from, to }),
                Some(last) if last.block.id == block.id && last.to == from => last.to = to,
                _ => runs.push(Run { block, from, to }),
            }
            let series = series_of(target.key as usize, index);
            logged.entry(series).or_default().push((at_ms, bits));
        }
        Scrape {
            target,
            route: route("test"),
            timestamp_ms: at_ms,
            layout: layout(&runs),
            values,
            stale: stale.into(),
            sides: None,
        }
    }
}

struct World {
    rng: Rng,
    storage: Arc<MemoryStorage>,
    wal: ShardLog,
    route: Arc<Route>,
    queue: ShardQueue,
    reader: EndpointReader,
    targets: Vec<Changing>,
    now_ms: u64,
    logged: Stored,
    receiver: Receiver,
    in_flight: Vec<Request>,
    /// The number of `timeseries` fields in all requests.
    fields: usize,
}

impl World {
    fn new(mut rng: Rng, lens: impl Iterator<Item = usize>, segment_bytes: u32) -> Self {
        let storage = Arc::new(MemoryStorage::new());
        let options = LogOptions {
            segment_bytes_max: segment_bytes,
            keyframe_every: 4,
            tail_bytes_max: 3_000,
            salt: rng.below(100),
            ..LogOptions::default()
        };
        let wal = ShardLog::new(options, 1);
        let targets = (0..).zip(lens).map(|(key, len)| Changing::new(key, len));
        Self {
            rng,
            queue: new_queue((wal.end(), wal.end()), wal.end(), 0),
            reader: EndpointReader::new("test", storage.clone(), dir().into()),
            storage,
            wal,
            route: route("test"),
            targets: targets.collect(),
            now_ms: 1_000_000,
            logged: Stored::new(),
            receiver: Receiver {
                series_max: usize::MAX,
                ..Receiver::default()
            },
            in_flight: Vec::new(),
            fields: 0,
        }
    }

    fn scrape_all(&mut self, rounds: u32, percent: u64) {
        for _ in 0..rounds {
            self.now_ms += 10_000;
            let now_ms = self.now_ms as i64;
            for target in &mut self.targets {
                let mut scrape = target.scrape(&mut self.rng, percent, now_ms, &mut self.logged);
                scrape.route = self.route.clone();
                self.wal.append(Arc::new(scrape), now_ms);
                write_out(&mut self.wal, &self.storage, now_ms);
            }
        }
    }

    /// Polls, and responds to some of the requests in flight. Returns whether everything is sent.
    fn step(&mut self, faults_percent: u64) -> bool {
        self.now_ms += 100;
        let now = now_of(self.now_ms);
        let free = REQUESTS_MAX - self.in_flight.len() as u32;
        let source = &mut self.reader.over(&self.wal);
        let polled = self.queue.poll(source, now, free, &mut self.in_flight);
        for request in std::mem::take(&mut self.in_flight) {
            if self.rng.chance(30) {
                self.in_flight.push(request);
                continue;
            }
            assert!(request.samples <= SAMPLES_MAX);
            self.fields += decode_as_sent(&request.body).series.len();
            let mut response = status(503, "");
            if !self.rng.chance(faults_percent) {
                let series = decode_body(&request.body).series;
                assert_eq!(series.len(), request.samples as usize);
                let (code, reason) = self.receiver.take(request.form, &series);
                response = match self.rng.chance(faults_percent) {
                    true => SendResult::Failed("lost".to_owned()),
                    false => status(code, reason),
                };
            }
            self.queue.on_result(request.id, &response, 1_000, now);
        }
        polled.at_end && self.queue.is_drained()
    }

    fn crash(&mut self, saved: (Position, Position)) {
        for request in std::mem::take(&mut self.in_flight) {
            if self.rng.chance(50) {
                self.receiver
                    .take(request.form, &decode_body(&request.body).series);
            }
        }
        self.queue = new_queue(saved, self.wal.end(), self.now_ms);
        self.reader = EndpointReader::new("test", self.storage.clone(), dir().into());
    }

    fn finish(&mut self) {
        assert!((0..20_000).any(|_| self.step(0)), "{:?}", self.queue);
    }
}

fn new_queue(cursor: (Position, Position), run_start: Position, now_ms: u64) -> ShardQueue {
    let mut endpoint = endpoint();
    endpoint.queue.samples_per_send_max = SAMPLES_MAX;
    endpoint.queue.requests_in_flight_max = REQUESTS_MAX;
    endpoint.queue.backoff_max_ms = 200;
    let mut options = queue_options(endpoint, cursor, run_start);
    options.isolation_requests_per_s = 1_000.0;
    ShardQueue::open(options, now_of(now_ms))
}

fn samples(stored: &Stored) -> usize {
    stored.values().map(Vec::len).sum()
}

/// With `has_overtaken`, the receiver has a far newer sample of one series from somewhere else.
fn simulate(seed: u64, has_overtaken: bool) -> Result<(), TestCaseError> {
    let mut rng = Rng(seed);
    let lens = Vec::from_iter((0..1 + rng.below(5)).map(|_| 2 + rng.below(14) as usize));
    let percent = [0, 5, 40][rng.below(3) as usize];
    let faults_percent = [0, 15][rng.below(2) as usize];
    let mut world = World::new(rng, lens.into_iter(), 30_000);
    if world.rng.chance(30) {
        world.receiver.series_max = 23;
    }
    if world.rng.chance(30) {
        world.receiver.poisoned.insert(series_of(0, 1));
    }
    let overtaken = has_overtaken.then(|| series_of(0, world.rng.below(4) as usize));
    let newer = overtaken
        .clone()
        .map(|series| (series, vec![(i64::MAX, 0)]));
    world.receiver.stored.extend(newer);
    world.scrape_all(30, percent);
    let has_bad_series = has_overtaken || !world.receiver.poisoned.is_empty();
    // Each round of scrapes moves the clock by 10 s, and a search for bad series ends after 30 s.
    let mut rounds_left = if has_bad_series { 2 } else { u32::MAX };
    let mut has_crashed = false;
    for _ in 0..40 {
        let saved = world.queue.cursor();
        world.step(faults_percent);
        prop_assert!(world.queue.cursor().0 >= saved.0, "the cursor went back");
        match world.rng.below(50) {
            0 => {
                world.crash(saved);
                has_crashed = true;
            }
            1 if !world.queue.is_holding() => world.queue.hold(1, &[0], world.wal.end()),
            2..8 => world.queue.let_go(1),
            8..12 if rounds_left > 0 => {
                world.scrape_all(1, percent);
                rounds_left -= 1;
            }
            _ => {}
        }
    }
    world.queue.let_go(1);
    world.finish();
    for series in world.receiver.poisoned.iter().chain(&overtaken) {
        world.logged.remove(series);
        world.receiver.stored.remove(series);
    }
    if has_bad_series && (has_crashed || faults_percent > 0) {
        // Scrapes that come twice can use up the credit that the search in their target needs.
        for (series, all) in world.logged.iter_mut().filter(|entry| entry.0[1].1 == "t0") {
            let stored = world.receiver.stored.entry(series.clone()).or_default();
            all.retain(|sample| stored.contains(sample));
        }
    }
    prop_assert_eq!(&world.receiver.stored, &world.logged);
    prop_assert!(world.reader.take_damage().is_empty() && world.reader.take_error().is_none());
    if !has_crashed && faults_percent == 0 {
        let stats = world.queue.stats();
        let sent = (stats.samples_sent as usize, stats.samples_resent);
        prop_assert_eq!(sent.0, samples(&world.logged));
        // A refusal in unknown words may have stored the rest of its request.
        prop_assert!(sent.1 == 0 || !world.receiver.poisoned.is_empty());
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 0, ..ProptestConfig::with_cases(96) })]

    #[test]
    fn a_backlog_of_changing_series_arrives_whole_and_in_order(seed: u64) {
        simulate(seed, false)?;
    }

    #[test]
    fn a_series_that_is_out_of_order_takes_no_others_along_unless_scrapes_come_twice(seed: u64) {
        simulate(seed, true)?;
    }
}

#[test]
fn scrapes_share_labels_although_their_series_change() {
    let mut world = World::new(Rng(1), [6; 5].into_iter(), 1 << 20);
    world.scrape_all(40, 5);
    world.finish();
    assert_eq!(world.receiver.stored, world.logged);
    assert!(
        5 * world.fields < samples(&world.logged),
        "{}",
        world.fields
    );
}

#[test]
fn the_record_that_begins_a_backlog_is_merged_too() {
    let mut world = World::new(Rng(4), [6].into_iter(), 1 << 20);
    world.scrape_all(40, 0);
    assert!((0..100).any(|_| !world.step(0) && world.fields > 0));
    assert_eq!((world.fields, samples(&world.receiver.stored)), (6, 60));
}

#[test]
fn records_that_are_damaged_while_outlined_are_reported_and_the_rest_is_sent() {
    let mut world = World::new(Rng(2), [6; 20].into_iter(), 1 << 20);
    world.scrape_all(10, 0);
    world.now_ms += 60_000;
    world.step(0);
    let path = dir().join(format!("{:020}.wal", 1));
    // Outlines do not keep the records' bytes, so this is noticed when they are read.
    let middle = u64::from(world.wal.end().offset) * 2 / 3;
    world.storage.write_at(&path, middle, &[0xff; 900]).unwrap();
    // The window of the reader that has made the outlines still has the bytes as they were.
    world.reader = EndpointReader::new("test", world.storage.clone(), dir().into());
    world.finish();
    assert!(!world.reader.take_damage().is_empty());
    let stored = &world.receiver.stored;
    let logged = &world.logged;
    assert!((samples(logged) * 9 / 10..samples(logged)).contains(&samples(stored)));
    for (series, own) in stored {
        assert!(own.iter().all(|sample| logged[series].contains(sample)));
    }
}

#[test]
fn damaged_labels_are_reported_once_for_each_record() {
    let mut world = World::new(Rng(5), [6; 20].into_iter(), 1 << 20);
    world.scrape_all(20, 0);
    let path = dir().join(format!("{:020}.wal", 1));
    let mut bytes = world.storage.get(&path).unwrap();
    // Outlines are made without the blocks, which have the series' names.
    let names = Vec::from_iter((0..bytes.len()).filter(|at| bytes[*at..].starts_with(b"__name__")));
    for at in &names[names.len() / 2..] {
        bytes[*at] ^= 1;
    }
    world.storage.set(&path, bytes);
    world.reader = EndpointReader::new("test", world.storage.clone(), dir().into());
    world.finish();
    let damage = world.reader.take_damage();
    let mut starts = Vec::from_iter(damage.iter().map(|damage| damage.from));
    starts.sort_unstable();
    starts.dedup();
    assert!(
        !damage.is_empty() && starts.len() == damage.len(),
        "{damage:?}"
    );
}

#[test]
fn outlined_records_wait_for_a_file_that_is_away() {
    let mut world = World::new(Rng(3), [6; 20].into_iter(), 1 << 20);
    world.wal.set_watched();
    world.scrape_all(12, 0);
    world.step(0);
    let path = dir().join(format!("{:020}.wal", 1));
    let away = dir().join("away");
    world.storage.rename(&path, &away).unwrap();
    world.reader = EndpointReader::new("test", world.storage.clone(), dir().into());
    assert!(!(0..50).any(|_| world.step(0)));
    assert!(world.reader.take_error().is_some() && world.reader.stuck_at().is_some());
    world.storage.rename(&away, &path).unwrap();
    world.finish();
    assert_eq!(world.receiver.stored, world.logged);
}

#[test]
fn records_that_were_overtaken_take_no_others_along() {
    for seed in 0..8 {
        let mut world = World::new(Rng(seed), [4; 37].into_iter(), 1 << 20);
        // Another node has sent most targets for 20 rounds.
        let until_ms = world.now_ms as i64 + 205_000;
        world.scrape_all(24, 0);
        for target in (0..37).filter(|target| seed % 2 == 0 || target % 18 != 17) {
            for series in (0..4).map(|index| series_of(target, index)) {
                world
                    .logged
                    .get_mut(&series)
                    .unwrap()
                    .splice(..20, [(until_ms, 0)]);
                world.receiver.stored.insert(series, vec![(until_ms, 0)]);
            }
        }
        world.finish();
        assert_eq!(
            samples(&world.receiver.stored),
            samples(&world.logged),
            "{seed}"
        );
    }
}
