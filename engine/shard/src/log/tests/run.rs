//! Runs a WAL with its driver and a reader across restarts, and compares what is read with what was
//! appended.

use super::disk::TestDisk;
use super::files::{Source, now_ms};
use super::image::{Faults, Random};
use crate::log::driver::Driver;
use crate::log::{SyncPolicy, prepare_in, shard_dir};
use ringscrape_remote_write::internal::EndpointReader;
use ringscrape_remote_write::source::{LogSource, Next};
use ringscrape_wal::log::{LogOptions, ShardLog};
use ringscrape_wal::recovery;
use ringscrape_wal::scrape::Position;
use ringscrape_wal::stats::LogStats;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

/// The limit of iterations when waiting for a condition.
const TURNS_MAX: usize = 5_000;

pub(super) fn dir() -> PathBuf {
    shard_dir(Path::new("/data"), 0)
}

/// Tracks the records that were appended, synced and received over all runs of a WAL.
pub(super) struct Model {
    sources: Vec<Source>,
    /// Generators of the records for a second endpoint, which acknowledges them at once.
    others: Vec<Source>,
    /// How many of every eight records are for the second endpoint.
    pub(super) others_share: u32,
    /// How many records were appended; each is named by its number.
    pub(super) appended: u32,
    /// Records that the WAL reported as synced.
    promised: BTreeSet<u32>,
    pub(super) received: BTreeSet<u32>,
    /// Records received more than once.
    pub(super) again: u32,
    /// The position up to which the endpoint had acknowledged records, as saved by the previous
    /// run.
    saved: Option<Position>,
}

impl Model {
    pub(super) fn new() -> Self {
        Self {
            sources: [40, 70, 100].map(|len| Source::new("e", len)).into(),
            others: [50, 80, 110].map(|len| Source::new("o", len)).into(),
            others_share: 0,
            appended: 0,
            promised: BTreeSet::new(),
            received: BTreeSet::new(),
            again: 0,
            saved: None,
        }
    }

    /// Synced records that were not received.
    pub(super) fn lost(&self) -> Vec<u32> {
        self.promised.difference(&self.received).copied().collect()
    }

    fn source(&self, number: u32) -> &Source {
        let sources = match self.is_other(number) {
            true => &self.others,
            false => &self.sources,
        };
        &sources[number as usize % sources.len()]
    }

    /// Whether a record is for the second endpoint.
    fn is_other(&self, number: u32) -> bool {
        number % 8 < self.others_share
    }
}

/// One run of a WAL, from its start to a stop or a power cut.
pub(super) struct Run {
    pub(super) disk: TestDisk,
    pub(super) wal: Rc<RefCell<ShardLog>>,
    pub(super) driver: Driver<TestDisk>,
    running: Pin<Box<dyn Future<Output = ()>>>,
    ended: bool,
    reader: EndpointReader,
    /// The reader's position, once the cursors are loaded.
    from: Option<Position>,
    last_received: Option<u32>,
    /// The reader has reached the end of the WAL.
    at_end: bool,
    /// Numbers and positions of this run's records.
    places: Vec<(u32, Position)>,
    /// How many of them have ever counted as synced. Writing one again must not undo that.
    synced: usize,
    saved: Option<Position>,
}

impl Run {
    /// Starts a run on `disk`. Returns `None` if the power is cut during the start.
    pub(super) fn start(disk: &TestDisk, sync: SyncPolicy, options: LogOptions) -> Option<Self> {
        let dir = dir();
        let first_segment = match prepare_in(disk, &dir) {
            Ok(first_segment) => first_segment,
            Err(_) if disk.is_cut() => return None,
            Err(error) => panic!("{error}"),
        };
        let wal = Rc::new(RefCell::new(ShardLog::new(options, first_segment)));
        let driver_options = super::files::options(&dir, first_segment, sync);
        let driver = Driver::over(disk.clone(), wal.clone(), driver_options);
        let task = driver.clone();
        Some(Self {
            disk: disk.clone(),
            wal,
            driver,
            running: Box::pin(async move { task.run().await }),
            ended: false,
            reader: EndpointReader::new("e", Arc::new(disk.clone()), dir),
            from: None,
            last_received: None,
            at_end: false,
            places: Vec::new(),
            synced: 0,
            saved: None,
        })
    }

    /// Starts a run and waits for its recovery.
    pub(super) fn recovered(disk: &TestDisk, sync: SyncPolicy, options: LogOptions) -> Self {
        let mut run = Run::start(disk, sync, options).expect("power stays");
        run.until("recovered", |run| run.wal.borrow().adopted());
        run
    }

    pub(super) fn append(&mut self, model: &mut Model, count: u32) {
        for _ in 0..count {
            let number = model.appended;
            model.appended += 1;
            let scrape = model.source(number).scrape(number);
            let position = self.wal.borrow_mut().append(scrape, now_ms());
            if let Some((_, before)) = self.places.last() {
                assert!(*before < position, "places rise");
            }
            self.places.push((number, position));
        }
    }

    /// Reads up to `count` records and optionally acknowledges them.
    pub(super) fn receive(&mut self, model: &mut Model, count: u64, acknowledges: bool) {
        let mut wal = self.wal.borrow_mut();
        let mut from = match self.from {
            Some(from) => from,
            None if wal.adopted() => {
                let begin = wal.begin();
                wal.cursors_mut().configure(["e", "o"], begin, now_ms());
                let mark = wal.cursors().get("e").unwrap().low_water;
                assert!(
                    model.saved <= Some(mark),
                    "{mark:?} was recovered, but {:?} had been saved",
                    model.saved
                );
                mark
            }
            None => return,
        };
        self.at_end = false;
        for _ in 0..count {
            match self.reader.over(&wal).next(from) {
                Next::Record(entry) => {
                    let number = u32::try_from(entry.scrape.timestamp_ms).unwrap();
                    assert!(number < model.appended, "nobody appended {number}");
                    assert!(!model.is_other(number), "{number} is for another");
                    assert!(
                        self.last_received < Some(number),
                        "{number} after {:?}",
                        self.last_received
                    );
                    let written = model.source(number).scrape(number);
                    let bits = |values: &[f64]| -> Vec<u64> {
                        values.iter().map(|value| value.to_bits()).collect()
                    };
                    assert_eq!(bits(&entry.scrape.values), bits(&written.values));
                    assert_eq!(entry.scrape.target.labels, written.target.labels);
                    self.last_received = Some(number);
                    model.again += u32::from(!model.received.insert(number));
                    from = entry.end;
                }
                Next::Skip { next } => {
                    assert!(next > from);
                    from = next;
                }
                Next::End => {
                    self.at_end = true;
                    break;
                }
                Next::Pending => break,
            }
        }
        let low_water = if acknowledges {
            from
        } else {
            Position::default()
        };
        wal.cursors_mut().advance("e", low_water, from);
        let end = wal.end();
        wal.cursors_mut().advance("o", end, end);
        self.from = Some(from);
    }

    /// Advances the clock by `time` and polls the driver `polls` times.
    pub(super) fn turn(&mut self, time: Duration, polls: u64) {
        self.disk.advance(time);
        self.driver.poll(crate::log::disk::Disk::now(&self.disk));
        let mut context = Context::from_waker(Waker::noop());
        for _ in 0..polls {
            if !self.ended {
                self.ended = self.running.as_mut().poll(&mut context).is_ready();
            }
            self.note_synced();
            self.note_saved();
        }
    }

    fn note_synced(&mut self) {
        let wal = self.wal.borrow();
        let unsynced = self.places[self.synced..].iter();
        let is_synced = |(_, place): &&(u32, Position)| wal.place_of(*place) < wal.synced_end();
        self.synced += unsynced.take_while(is_synced).count();
    }

    fn note_saved(&mut self) {
        let wal = self.wal.borrow();
        if !wal.cursors().dirty()
            && let Some(cursor) = wal.cursors().get("e")
            && !self.disk.is_cut()
        {
            self.saved = Some(cursor.low_water);
        }
    }

    /// Runs the driver until the condition holds.
    #[track_caller]
    pub(super) fn until(&mut self, what: &str, mut holds: impl FnMut(&Self) -> bool) {
        for _ in 0..TURNS_MAX {
            if holds(self) {
                return;
            }
            self.turn(Duration::from_millis(50), 8);
        }
        panic!("never happened: {what}; {:?}", self.stats());
    }

    pub(super) fn stats(&self) -> LogStats {
        self.wal.borrow().stats()
    }

    /// The segment number and offset of each record appended in this run.
    pub(super) fn places(&self) -> Vec<(u64, usize)> {
        let places = self.places.iter();
        places
            .map(|(_, at)| (at.segment, at.offset as usize))
            .collect()
    }

    /// Damaged ranges that the reader has skipped since the last call.
    pub(super) fn passed_over(&mut self) -> usize {
        self.reader.take_damage().len()
    }

    /// Ends the run as a crash would, and notes in the model which records are synced.
    pub(super) fn crash(self, model: &mut Model) {
        let synced = self.places[..self.synced].iter().map(|(number, _)| *number);
        let promised = Vec::from_iter(synced.filter(|number| !model.is_other(*number)));
        model.promised.extend(promised);
        model.saved = model.saved.max(self.saved);
    }

    /// Shuts down, unless the power is cut first.
    pub(super) fn stop(mut self, model: &mut Model) {
        self.driver.stop();
        for _ in 0..TURNS_MAX {
            self.turn(Duration::from_millis(20), 8);
            if self.ended || self.disk.is_cut() {
                return self.crash(model);
            }
        }
        panic!("never stopped: {:?}", self.stats());
    }
}

/// Appends and receives at random until the run ends or the power is cut.
pub(super) fn live(
    run: &mut Run,
    model: &mut Model,
    random: &mut Random,
    turns: usize,
    mut faults: Faults,
) {
    let deaf_until = random.below(2) * random.below(turns as u64);
    let fails_from = turns / 5;
    let fails_until = turns * 3 / 4;
    for turn in 0..turns {
        if turn == fails_from {
            faults.space_bytes = faults.space_bytes.map(|more| run.disk.used_bytes() + more);
            run.disk.set_faults(faults);
        } else if turn == fails_until {
            run.disk.set_faults(Faults::default());
        }
        run.append(model, random.below(4) as u32);
        if turn as u64 >= deaf_until {
            let count = random.below(6);
            let acknowledges = !random.one_in(3);
            run.receive(model, count, acknowledges);
        } else if model.others_share > 0 {
            // Receive nothing: the endpoint being checked is down, and only the second endpoint
            // acknowledges its records.
            run.receive(model, 0, false);
        }
        run.turn(
            Duration::from_millis(5 + random.below(300)),
            1 + random.below(6),
        );
        if run.disk.is_cut() {
            return;
        }
    }
    run.disk.set_faults(Faults::default());
}

/// Runs without faults until the endpoint has received every record.
pub(super) fn drain(disk: &TestDisk, model: &mut Model, sync: SyncPolicy) {
    disk.set_faults(Faults::default());
    let mut run = Run::recovered(disk, sync, LogOptions::default());
    for _ in 0..TURNS_MAX {
        run.receive(model, 100, true);
        if run.at_end {
            return run.stop(model);
        }
    }
    panic!("never drained: {:?}", run.stats());
}

/// The number of segments in the directory.
pub(super) fn segments(disk: &TestDisk) -> usize {
    ringscrape_wal::tools::segments(disk, &dir()).unwrap().len()
}

pub(super) fn recovered(disk: &TestDisk) -> recovery::Recovered {
    recovery::recover(disk, &dir(), u64::MAX).unwrap()
}
