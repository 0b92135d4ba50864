//! Runs a shard, one core's share of the targets: schedules and fetches their scrapes, logs the
//! samples and turns the log into remote write requests.
//!
//! Each shard has its own thread and executor. The event loop in this file does everything except
//! waiting for the disk and for receivers, which is left to the tasks that write the log (`Driver`)
//! and post the requests.
//!
//! Waking the thread up is most of a scrape's cost, so the loop avoids it. When scrapes come due
//! every few milliseconds, the loop reads responses, sends requests and writes the log only when it
//! wakes up for a scrape anyway. Scrape durations stay exact, because the kernel timestamps the
//! received bytes.

// Starting a shard, and its loop.
#[doc(hidden)]
pub mod assignment;
#[doc(hidden)]
pub mod budget;
pub mod executor;
pub mod mailbox;
pub mod memory;
mod messages;
mod options;
#[doc(hidden)]
pub mod orders;
mod thread;
mod totals;
mod waiting;

// Which target is scraped when.
mod clock_step;
mod handovers;
mod lifecycle;
pub mod schedule;
mod targets;
mod timeouts;

// Scraping.
pub mod access;
mod charges;
mod charging;
mod clients;
mod connect;
mod lookups;
#[doc(hidden)]
pub mod malformed;
mod named;
mod names;
mod outcome;
mod scrapes;
#[doc(hidden)]
pub mod series_limits;

// Logging and sending.
#[doc(hidden)]
pub mod aggregating;
mod filtered;
pub mod log;
mod move_notes;
mod moves;
mod old_logs;
#[doc(hidden)]
pub mod routing;
mod running_rules;
mod sender;
mod sending;

// Answering questions about targets and their series.
#[doc(hidden)]
pub mod cardinality;
mod fetch_now;
mod fetch_once;
#[doc(hidden)]
pub mod inspect;
mod noting;
mod recent;
#[doc(hidden)]
pub mod scrape_once;
mod slices;

// Reporting.
mod costs;
mod error_text;
pub mod failure_log;
pub mod figures;
pub mod intervals;
pub mod latency;
mod notices;
mod report;
pub mod status;

#[cfg(test)]
mod tests;

pub use options::{OldShardLog, ShardOptions};
#[doc(hidden)]
pub use ringscrape_dns::hosts::lookup_sockets_max;
pub use ringscrape_runtime::clock;
pub use thread::ShardThread;

use executor::{Io, Sleeper, Task};
use log::driver::{Driver, DriverOptions};
use log::{SyncPolicy, prepare, restore, shard_dir};
use mailbox::{EndpointLink, FromShard, ShardIndex, ToShard};
use old_logs::OldShardLogs;
use orders::Order;
use ringscrape_cluster::now::{ClockWatch, SetBack};
use ringscrape_fetch::{Epoll, FetcherLimits, Sockets, Uring};
use ringscrape_wal::log::{LogOptions, ShardLog};
use ringscrape_wal::scrape::Scrape;
use scrapes::Scrapes;
use sending::Sending;
use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tracing::info;

/// The poll interval for urgent work: a pending connection, a partly received response, shutdown.
const TICK_MS: u64 = 4;
/// For how long after activity on a socket the loop keeps polling every `TICK_MS`. After that, dead
/// hosts and slow responses are polled only when the loop wakes up for the next scrapes.
const URGENT_MS: u64 = 3 * TICK_MS;
/// How often the shard checks whether the log's recovery has finished.
const RECOVERY_POLL_MS: u64 = 10;
/// Series of previous runs that are older than this need no staleness marker, because receivers
/// have expired them.
const RESTORE_AGE_MS_MAX: i64 = 10 * 60_000;
/// How long shutdown waits for the background read of the targets' last scrapes from the log of
/// previous runs. Without the wait, the reading thread would log an error because nobody takes its
/// result.
const RESTORE_END_MS_MAX: u64 = 1_000;
/// How long the cursor (read position in the log) of a removed endpoint is kept.
const CURSOR_KEEP_MS: i64 = 24 * 3_600_000;
/// How often unused `Block`s (shared series definitions) and `Layout`s (series lists of scrapes)
/// are dropped.
const SWEEP_MS: u64 = 10_000;
/// How much memory must have been freed before it is returned to the operating system, which takes
/// milliseconds.
const FREED_BYTES_MIN: usize = 1 << 20;

/// The state of one shard's event loop.
struct Shard {
    options: ShardOptions,
    messages: mpsc::Receiver<ToShard>,
    /// A message received just before sleeping, to be handled in the next iteration.
    message: Option<ToShard>,
    orders: mpsc::UnboundedReceiver<Order>,
    /// A cluster-only message (`Order`) received just before sleeping, to be handled in the next
    /// iteration.
    order: Option<Order>,
    /// Assignments that wait for their turn in the mailbox.
    assignments: VecDeque<Vec<assignment::CompactAssignment>>,
    /// The questions that are being answered.
    slices: slices::Slices,
    totals: totals::Totals,
    /// Receives the shard's final counters and gauges when it stops.
    last_figures: Option<oneshot::Sender<figures::ShardFigures>>,
    reports: mpsc::Sender<(ShardIndex, FromShard)>,
    fetcher: Fetcher,
    scrapes: Scrapes,
    aggregating: aggregating::Aggregating,
    sending: Sending,
    old_logs: Rc<RefCell<OldShardLogs>>,
    log: Rc<RefCell<ShardLog>>,
    driver: Driver,
    driving: Task,
    /// Configured endpoints that cannot be applied until the log's recovery has loaded their read
    /// positions.
    links: Option<Vec<EndpointLink>>,
    /// The targets' last scrapes read from the log of previous runs, by target key. `sweep` moves
    /// them to where a target's first scrape looks for its earlier series.
    restored: Rc<RefCell<HashMap<u64, Arc<Scrape>>>>,
    /// Whether the targets' last scrapes are still being read from the log of previous runs.
    restoring: Rc<Cell<bool>>,
    sleeper: Sleeper,
    /// The current interval at which responses are polled.
    tick_ms: u64,
    /// Until this time responses are polled every `TICK_MS`.
    urgent_until_ms: u64,
    /// The fetcher's count of received bytes (`Fetcher::flow_bytes`) before the last sleep, to tell
    /// how much has arrived since.
    flow_bytes: u64,
    stop_deadline_ms: Option<i64>,
    sweep_at_ms: u64,
    /// Bytes freed since memory was last returned to the operating system.
    bytes_freed: usize,
    restored_until_ms: u64,
    /// When the next iteration should begin, on the monotonic clock.
    turn_at_ms: u64,
    /// When the current iteration began.
    turn_began_ms: u64,
    clock_watch: ClockWatch,
    /// Where this shard reports steps back of the wall clock, if it was asked to.
    clock_reports: Option<mpsc::UnboundedSender<SetBack>>,
}

impl Shard {
    /// Opens the shard's log and prepares to receive messages.
    fn open(
        options: ShardOptions,
        messages: mpsc::Receiver<ToShard>,
        orders: mpsc::UnboundedReceiver<Order>,
        reports: mpsc::Sender<(ShardIndex, FromShard)>,
    ) -> Result<Self, String> {
        let limits = FetcherLimits {
            connections_max: options.connections_max,
            ..FetcherLimits::default()
        };
        let fetcher = Fetcher::with_driver(sockets(options.io)?, limits);
        let sleeper = Sleeper::new().map_err(|error| format!("cannot create a timer: {error}"))?;
        let dir = shard_dir(&options.storage_path, options.shard);
        let first_segment = prepare(&dir).map_err(|error| error.to_string())?;
        let log = Rc::new(RefCell::new(ShardLog::new(
            LogOptions {
                retention_bytes_max: Some(options.retention_bytes_max).filter(|max| *max > 0),
                retention_age_ms_max: i64::try_from(options.retention_age_ms_max)
                    .ok()
                    .filter(|max| *max > 0),
                hold_until_synced: options.sync != SyncPolicy::Never,
                tail_bytes_max: tail_bytes_max(options.shard_count),
                salt: salt(),
                ..LogOptions::default()
            },
            first_segment,
        )));
        let driver = Driver::new(
            log.clone(),
            DriverOptions {
                dir: dir.clone(),
                first_segment,
                sync: options.sync,
                cursor_keep_ms: CURSOR_KEEP_MS,
                now_ms: clock::now_ms,
            },
        );
        let task = driver.clone();
        let driving = executor::spawn(async move { task.run().await });
        let restored = Rc::new(RefCell::new(HashMap::new()));
        let restoring = Rc::new(Cell::new(true));
        let (restore, ended) = (
            read_last_scrapes(log.clone(), dir.clone(), first_segment, restored.clone()),
            restoring.clone(),
        );
        executor::spawn(async move {
            restore.await;
            ended.set(false);
        })
        .detach();
        let run_start = log.borrow().end();
        let shard = options.shard;
        let old_logs = Rc::new(RefCell::new(OldShardLogs::of(&options, reports.clone())));
        let sending = Sending::new(shard, options.shard_count, run_start, dir, old_logs.clone());
        Ok(Self {
            scrapes: Scrapes::new(shard, log.clone(), reports.clone(), options.standstill_ms),
            aggregating: aggregating::Aggregating::default(),
            sending,
            old_logs,
            sleeper,
            fetcher,
            log,
            driver,
            driving,
            links: None,
            restored,
            messages,
            message: None,
            orders,
            order: None,
            assignments: VecDeque::new(),
            slices: slices::Slices::default(),
            totals: totals::Totals::default(),
            last_figures: None,
            reports,
            restoring,
            tick_ms: TICK_MS,
            flow_bytes: 0,
            urgent_until_ms: 0,
            stop_deadline_ms: None,
            sweep_at_ms: 0,
            bytes_freed: 0,
            restored_until_ms: clock::monotonic_ms() + RESTORE_AGE_MS_MAX as u64,
            turn_at_ms: clock::monotonic_ms(),
            turn_began_ms: clock::monotonic_ms(),
            clock_watch: ClockWatch::new(clock_step::in_ms(scrapes::now())),
            clock_reports: None,
            options,
        })
    }

    /// Runs until `ToShard::Stop`, then syncs the log and saves the cursors.
    async fn run(mut self) -> Result<(), String> {
        let mut ready = false;
        loop {
            let now = scrapes::now();
            let (in_flight, activity) = (self.fetcher.in_flight(), self.fetcher.activity());
            if !ready {
                // Do not wait for room in the channel: the control loop may be waiting for this
                // shard.
                let message = (self.options.shard, FromShard::Ready);
                ready = self.reports.try_send(message).is_ok();
            }
            self.turn_began_ms = now.monotonic_ns / 1_000_000;
            self.follow_clock(now);
            self.take_messages();
            self.take_orders();
            // Check for a stall only after handling the messages: a queued `Resume` was sent before
            // the stall, and must not end the pause that the stall causes.
            self.detect_stall(self.turn_began_ms, self.turn_at_ms);
            self.set_endpoints();
            if self.stop_deadline_ms.is_none() {
                self.scrapes.advance(&mut self.fetcher, now);
            }
            let mut more = self
                .fetcher
                .poll(now, &mut self.scrapes)
                .map_err(|error| format!("waiting for sockets failed: {error}"))?;
            self.scrapes.time_out(&mut self.fetcher, more);
            if self.fetcher.in_flight() < in_flight {
                self.tick_ms = TICK_MS;
            }
            if self.fetcher.activity() != activity {
                self.urgent_until_ms = clock::monotonic_ms() + URGENT_MS;
            }
            self.keep_budget();
            more |= self.scrapes.hand_over_some();
            more |= self.aggregate();
            // While the log cannot be written, a crash would lose all that is unsent.
            if self.scrapes.handovers.take_needs_flush() || self.log.borrow().suspended() {
                self.sending.hurry();
            }
            let next_record_ms = self.next_record_ms();
            let send_at_ms = self
                .sending
                .poll(&mut self.scrapes.log.borrow_mut(), next_record_ms);
            old_logs::maintain(&self.old_logs, &self.log, self.turn_began_ms);
            self.sweep();
            more |= self.work_a_slice();
            if let Some(deadline_ms) = self.stop_deadline_ms
                && !self.aggregating.is_ending()
                && (self.sending.may_stop() || clock::now_ms() >= deadline_ms)
            {
                break;
            }
            self.wait(more, send_at_ms).await?;
        }
        if let Some(answer) = self.last_figures.take() {
            // Ignore the error: the requester may have stopped waiting.
            let _ = answer.send(self.figures());
        }
        self.driver.stop();
        while !self.driving.has_ended() {
            executor::run_tasks().await;
            self.sleep(Duration::from_millis(1)).await?;
        }
        while self.old_logs.borrow().is_working() {
            executor::run_tasks().await;
            self.sleep(Duration::from_millis(1)).await?;
        }
        // Wait for the background read of the targets' last scrapes to end. Usually it only has to
        // finish its current batch.
        let deadline_ms = clock::monotonic_ms() + RESTORE_END_MS_MAX;
        while self.restoring.get() && clock::monotonic_ms() < deadline_ms {
            executor::run_tasks().await;
            self.sleep(Duration::from_millis(1)).await?;
        }
        self.old_logs.borrow_mut().finish();
        Ok(())
    }

    /// Applies pending endpoints once the log has loaded the cursors of previous runs.
    fn set_endpoints(&mut self) {
        let mut log = self.log.borrow_mut();
        if let Some(links) = self.links.take_if(|_| log.adopted()) {
            self.sending.set_endpoints(links, &mut log);
        }
    }

    fn sweep(&mut self) {
        let now_ms = clock::monotonic_ms();
        if now_ms >= self.sweep_at_ms {
            self.sweep_at_ms = now_ms + SWEEP_MS;
            if self.options.shard == 0 {
                budget::refresh_limit();
            }
            self.sweep_series();
            self.scrapes.targets.sweep();
            self.scrapes.names.cache.sweep(now_ms);
            self.scrapes.expire_handovers(now_ms);
            self.scrapes.sweep_notes(now_ms);
            if self.scrapes.targets.shrink_if_sparse() {
                // Many targets were removed, so returning their memory is worth a few milliseconds.
                self.scrapes.tables.trim();
                self.log.borrow_mut().trim();
                memory::trim_soon();
            }
            self.release_memory();
        }
        let restored = &mut *self.restored.borrow_mut();
        self.scrapes.handovers.add_restored(restored.drain());
        self.scrapes.limits.has_read_log = !self.restoring.get();
        if now_ms >= self.restored_until_ms {
            self.scrapes.handovers.forget_restored();
        }
    }

    /// Frees the series that no target has any more.
    fn sweep_series(&mut self) {
        self.scrapes.tables.sweep();
        self.aggregating.sweep();
        self.sending.sweep();
        self.scrapes.charges.note_sweep();
    }

    /// Returns the memory used by a burst, a backlog or new targets to the operating system.
    fn release_memory(&mut self) {
        self.bytes_freed += self.log.borrow_mut().shrink();
        self.bytes_freed += self.scrapes.tables.take_bytes_freed();
        self.bytes_freed += self.scrapes.tables.free_scratch();
        let caught_up = self.sending.take_caught_up();
        if self.bytes_freed >= FREED_BYTES_MIN || caught_up || memory::has_grown() {
            self.bytes_freed = 0;
            memory::trim_soon();
        }
    }
}

/// The scrape client, on either I/O backend.
type Fetcher = ringscrape_fetch::Fetcher<Sockets>;

fn sockets(io: Io) -> Result<Sockets, String> {
    if io == Io::Uring {
        match Uring::new() {
            Ok(driver) => return Ok(Sockets::Uring(Box::new(driver))),
            // Before Linux 6.1, io_uring works for files but lacks features that sockets need.
            Err(error) => {
                info!(%error, "io_uring lacks the socket features that scrapes need; using epoll");
            }
        }
    }
    let epoll = Epoll::new();
    let epoll = epoll.map_err(|error| format!("cannot create an epoll descriptor: {error}"))?;
    Ok(Sockets::Epoll(epoll))
}

/// Reads each target's last scrape from the log of previous runs, in the background.
async fn read_last_scrapes(
    log: Rc<RefCell<ShardLog>>,
    dir: PathBuf,
    first_segment: u64,
    restored: Rc<RefCell<HashMap<u64, Arc<Scrape>>>>,
) {
    while !log.borrow().adopted() {
        executor::sleep(Duration::from_millis(RECOVERY_POLL_MS)).await;
    }
    let oldest_ms = clock::now_ms() - RESTORE_AGE_MS_MAX;
    restore::last_scrapes(&log, &dir, first_segment, oldest_ms, |entry| {
        restored
            .borrow_mut()
            .insert(entry.scrape.target.key, entry.scrape);
    })
    .await;
}

/// The most memory for one shard's unsent records, which is reached only while the disk fails. All
/// shards together get at most an eighth of the memory limit.
fn tail_bytes_max(shard_count: usize) -> u64 {
    let share = budget::limit().bytes / 8 / shard_count.max(1) as u64;
    share.min(LogOptions::default().tail_bytes_max)
}

/// A random number that salts the log's checksums in this run.
fn salt() -> u64 {
    use std::hash::{BuildHasher, Hasher};
    std::collections::hash_map::RandomState::new()
        .build_hasher()
        .finish()
}
