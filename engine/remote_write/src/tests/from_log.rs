//! Runs a queue on a real WAL and checks that every record is sent, from memory, from files and
//! across restarts.

use super::bench::{Rng, Source, expected_series, now_of, queue_options, source, status};
use super::decode::{TimeSeries, decode_body};
use super::model::endpoint;
use super::wal::{apply, dir, write_out};
use crate::read::from_log::EndpointReader;
use crate::{Now, ShardQueue};
use proptest::prelude::*;
use ringscrape_wal::definition::Route;
use ringscrape_wal::error::WriteFailure;
use ringscrape_wal::log::{LogOptions, ShardLog};
use ringscrape_wal::recovery::{next_segment, recover};
use ringscrape_wal::scrape::Position;
use ringscrape_wal::storage::{MemoryStorage, Storage};
use std::sync::Arc;

fn options() -> LogOptions {
    LogOptions {
        segment_bytes_max: 20_000,
        segment_bytes_min: 5_000,
        definition_ratio: 2,
        keyframe_every: 4,
        // Only a few records fit in memory, so a reader that is behind has to read files.
        tail_bytes_max: 3_000,
        salt: 5,
        ..LogOptions::default()
    }
}

struct World {
    rng: Rng,
    storage: Arc<MemoryStorage>,
    wal: ShardLog,
    queue: ShardQueue,
    reader: EndpointReader,
    sources: [Source; 3],
    routes: [Arc<Route>; 2],
    now_ms: i64,
    logged: Vec<TimeSeries>,
    sent: Vec<TimeSeries>,
    /// Whether records routed only to the other endpoint are expected to be sent too.
    wants_other: bool,
    read_files: bool,
    at_end: bool,
    /// The (target, timestamp) of each record that may have been only partly sent at a restart.
    cut: Vec<(String, i64)>,
}

impl World {
    fn new(seed: u64) -> Self {
        let storage = Arc::new(MemoryStorage::new());
        let wal = ShardLog::new(options(), 1);
        let start = wal.end();
        Self {
            rng: Rng(seed),
            queue: new_queue((start, start), start),
            reader: new_reader(&storage),
            storage,
            sources: [source(0, 5), source(1, 15), source(2, 25)],
            routes: [Route::new(["other", "test"]), Route::new(["other"])],
            wal,
            now_ms: 1_000_000,
            logged: Vec::new(),
            sent: Vec::new(),
            wants_other: false,
            read_files: false,
            at_end: false,
            cut: Vec::new(),
        }
    }

    fn append(&mut self) {
        self.now_ms += 1;
        let source = &self.sources[self.rng.below(3) as usize];
        let other = self.rng.chance(20);
        let mut scrape = source.scrape(self.now_ms, || self.rng.below(100) as f64);
        scrape.route = self.routes[usize::from(other)].clone();
        if !other || self.wants_other {
            self.logged.extend(expected_series(&scrape));
        }
        self.wal.append(Arc::new(scrape), self.now_ms);
    }

    fn write(&mut self) {
        write_out(&mut self.wal, &self.storage, self.now_ms);
    }

    /// Polls the queue once and acknowledges its requests.
    fn poll(&mut self) {
        let now = now_of(self.now_ms as u64);
        let mut requests = Vec::new();
        let mut source = self.reader.over(&self.wal);
        let polled = self.queue.poll(&mut source, now, 50, &mut requests);
        self.at_end = polled.at_end;
        self.read_files |= self.reader.is_behind();
        for request in requests {
            for series in decode_body(&request.body).series {
                // After a restart, the acknowledged parts of a partly sent record are resent.
                let record = (series.labels[1].1.clone(), series.samples[0].1);
                if self.cut.contains(&record) && self.sent.contains(&series) {
                    continue;
                }
                self.sent.push(series);
            }
            self.queue.on_result(request.id, &status(200, ""), 1, now);
        }
    }

    /// Polls, asserts that there were no read errors, and lets the WAL release the acknowledged
    /// records.
    fn send(&mut self) {
        self.poll();
        assert!(self.reader.take_error().is_none());
        assert!(self.reader.take_damage().is_empty());
        let (low_water, highest_sent) = self.queue.cursor();
        self.wal
            .cursors_mut()
            .advance("test", low_water, highest_sent);
        self.wal.release(low_water);
    }

    fn drained(mut self) -> Self {
        self.write();
        for _ in 0..2_000 {
            self.now_ms += 1;
            self.send();
            if self.at_end && self.queue.is_drained() {
                return self;
            }
        }
        panic!("not drained: {:?}", self.queue.cursor());
    }

    /// Stops the WAL cleanly and reopens it. Its recovery is completed only after a few more
    /// records have been appended.
    fn restart(&mut self) {
        self.wal.close();
        self.write();
        if let Some(last) = self.sent.last() {
            let record = (last.labels[1].1.clone(), last.samples[0].1);
            self.cut.push(record);
        }
        let first = next_segment(&*self.storage, dir()).unwrap();
        let recovered = recover(&*self.storage, dir(), first).unwrap();
        self.wal = ShardLog::new(options(), first);
        self.queue = new_queue(self.queue.cursor(), self.wal.end());
        self.reader = new_reader(&self.storage);
        for _ in 0..self.rng.below(3) {
            self.append();
            self.write();
            self.send();
        }
        self.wal.adopt(recovered);
    }
}

fn new_reader(storage: &Arc<MemoryStorage>) -> EndpointReader {
    EndpointReader::new("test", storage.clone(), dir().into())
}

fn new_queue(cursor: (Position, Position), run_start: Position) -> ShardQueue {
    let mut endpoint = endpoint();
    endpoint.queue.samples_per_send_max = 20;
    let options = queue_options(endpoint, cursor, run_start);
    let mut queue = ShardQueue::open(options, Now::default());
    queue.flush();
    queue
}

fn run(seed: u64) -> World {
    let mut world = World::new(seed);
    for _ in 0..40 {
        world.now_ms += 1_000;
        for _ in 0..world.rng.below(12) {
            world.append();
        }
        if world.rng.chance(70) {
            world.write();
        }
        for _ in 0..world.rng.below(3) {
            world.send();
        }
        if world.rng.chance(5) {
            world.restart();
        }
    }
    world.drained()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn what_is_appended_is_sent_once_and_in_order(seed: u64) {
        let world = run(seed);
        prop_assert_eq!(&world.sent, &world.logged);
    }
}

/// Runs two rounds of appending records and calling `change`, then sends everything.
fn run_with(seed: u64, wants_other: [bool; 2], change: impl Fn(&mut World)) -> World {
    let mut world = World::new(seed);
    for wanted in wants_other {
        world.wants_other = wanted;
        for _ in 0..100 {
            world.append();
            if world.rng.chance(60) {
                world.write();
            }
        }
        change(&mut world);
    }
    world.drained()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn until_a_position_all_is_sent_and_behind_it_by_route(seed: u64) {
        let first = std::cell::Cell::new(true);
        let world = run_with(seed, [true, false], |world| {
            if first.replace(false) {
                let end = world.wal.end();
                world.reader.set_all_until(end);
            }
        });
        prop_assert_eq!(&world.sent, &world.logged);
    }

    #[test]
    fn records_for_a_former_identity_are_sent(seed: u64) {
        let world = run_with(seed, [true, true], |world| {
            world.reader.set_former(["gone".into(), "other".into()]);
        });
        prop_assert_eq!(&world.sent, &world.logged);
    }
}

/// A backfill begins with five records in a file, and five that another endpoint has acknowledged
/// before they were written. One more follows.
fn backfill_of_unwritten_records() -> World {
    let mut world = World::new(1);
    world.wants_other = true;
    (0..5).for_each(|_| world.append());
    world.write();
    (0..5).for_each(|_| world.append());
    let end = world.wal.end();
    world.wal.release(end);
    assert_eq!(world.wal.stats().tail_records, 0);
    world.reader.set_all_until(end);
    world.routes[1] = world.routes[0].clone();
    world.append();
    (0..20).for_each(|_| world.poll());
    world
}

#[test]
fn a_backfill_waits_for_records_that_left_memory_before_they_were_written() {
    let mut world = backfill_of_unwritten_records();
    let writes = world.wal.take_writes(world.now_ms);
    (0..20).for_each(|_| world.poll());
    apply(writes, &mut world.wal, &world.storage);
    let world = world.drained();
    assert_eq!(world.sent, world.logged);
}

#[test]
fn a_backfill_does_not_wait_for_a_write_that_has_failed() {
    let mut world = backfill_of_unwritten_records();
    world.wal.write_failed(WriteFailure::Io);
    let world = world.drained();
    assert_eq!(world.sent.last(), world.logged.last());
}

#[test]
fn files_and_memory_are_both_read() {
    let worlds: Vec<World> = (0..20).map(run).collect();
    assert!(worlds.iter().any(|world| world.read_files));
    assert!(worlds.iter().all(|world| !world.sent.is_empty()));
    assert!(worlds.iter().all(|world| !world.reader.is_behind()));
}

#[test]
fn a_file_that_cannot_be_read_holds_back_and_one_that_is_gone_is_passed_over() {
    let mut world = World::new(3);
    let begin = world.wal.end();
    // Keep appending until the last segment has a record and is still being written, so that the
    // WAL's end position is the end of its last record.
    while world.wal.stats().records < 600 || world.wal.end().offset == 0 {
        world.now_ms += 1;
        world.append();
        world.write();
    }
    let first = dir().join(format!("{:020}.wal", begin.segment));
    world.storage.remove(&first).unwrap();
    for _ in 0..2_000 {
        world.poll();
    }
    assert_eq!(world.queue.cursor().0, world.wal.end());
    assert_eq!(world.reader.segments_missing(), 1);
    assert!(world.reader.take_error().is_some());
    assert!(!world.sent.is_empty() && world.sent.len() < world.logged.len());
    assert!(world.logged.ends_with(&world.sent));
}

#[test]
fn a_deleted_file_of_a_watched_log_is_waited_for_until_it_is_back_or_given_up() {
    for comes_back in [true, false] {
        let mut world = World::new(3);
        world.wal.set_watched();
        let first = world.wal.end().segment;
        while world.wal.stats().records < 600 {
            world.now_ms += 1;
            world.append();
            world.write();
        }
        let path = dir().join(format!("{first:020}.wal"));
        let away = dir().join("away");
        world.storage.rename(&path, &away).unwrap();
        for _ in 0..20 {
            world.poll();
        }
        assert!(world.sent.is_empty() && world.reader.take_error().is_some());
        match comes_back {
            true => world.storage.rename(&away, &path).unwrap(),
            false => assert!(world.wal.segment_vanished(first) > 0),
        }
        let world = world.drained();
        assert_eq!(world.reader.segments_missing(), 0);
        assert!(!world.sent.is_empty() && world.logged.ends_with(&world.sent));
        assert_eq!(world.sent.len() == world.logged.len(), comes_back);
    }
}
