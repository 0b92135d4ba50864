//! Runs a shard's loop, which connects its modules.
//!
//! Each shard has its own thread and executor. The event loop in this file does everything except
//! waiting for the disk and for receivers, which is left to the tasks that write the WAL (`Driver`)
//! and post the requests.
//!
//! Waking the thread up is most of a scrape's cost, so the loop avoids it. When scrapes come due
//! every few milliseconds, the loop reads responses, sends requests and writes the WAL only when it
//! wakes up for a scrape anyway. Scrape durations stay exact, because the kernel timestamps the
//! received bytes.

use crate::clock;
use crate::delivery::aggregating::AggregatorLink;
use crate::delivery::{Delivery, OldWalJobResult, routing};
use crate::executor::{self, Sleeper};
use crate::inbox::{Inbox, Message, PushReply, RetiredShard};
use crate::inspection::{Inspection, ShardView};
use crate::interface::options::ShardOptions;
use crate::interface::stats::ShardStats;
use crate::interface::{FromShard, MAILBOX_MESSAGES_MAX, ShardIndex, sending_now};
use crate::log::live::{RECOVERY_POLL_MS, WalTasks};
use crate::log::reads::NonBlockingReads;
use crate::log::{SyncPolicy, shard_dir};
use crate::memory::budget::Budget;
use crate::memory::heap;
use crate::scraping::open_files::ConnectionShare;
use crate::scraping::ticks::{PollPacer, TICK_MS};
use crate::scraping::{self, Fetcher, Scrapes};
use crate::shared::Shared;
use crate::targets::totals::Totals;
use ringscrape_assignment::shard_of;
use ringscrape_push::{Appender, Backlogs};
use ringscrape_runtime::task;
use ringscrape_wal::log::{LogOptions, ShardLog};
use ringscrape_wal::quota::Quota;
use ringscrape_wal::storage::FsStorage;
use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};

/// The most messages handled in one iteration of the loop, counting only those for which
/// `Message::is_paced` is true.
const MESSAGES_PER_TURN_MAX: usize = 4;
/// How long shutdown waits for the background read of the targets' last scrapes from the WAL of
/// previous runs. Without the wait, the reading thread would log an error because nobody takes its
/// result.
const RESTORE_END_MS_MAX: u64 = 1_000;
/// How often unused `Block`s (shared series definitions) and `Layout`s (series lists of scrapes)
/// are dropped.
const SWEEP_MS: u64 = 10_000;
/// How much memory must have been freed before it is returned to the operating system, which takes
/// milliseconds.
const FREED_BYTES_MIN: usize = 1 << 20;

/// The components of one shard, and the state of its loop.
pub(crate) struct Shard {
    index: ShardIndex,
    shard_count: usize,
    /// The CPU time of all shards, and this thread's CPU time when it was last read.
    cpu_us: (Arc<AtomicU64>, u64),
    budget: Arc<Budget>,
    inbox: Box<dyn Inbox>,
    /// A message received just before sleeping, to be handled in the next iteration.
    next_message: Option<Message>,
    reports: mpsc::Sender<(ShardIndex, FromShard)>,
    fetcher: Fetcher,
    connection_share: ConnectionShare,
    poll_pacer: PollPacer,
    scrapes: Scrapes,
    pushes: Appender<PushReply>,
    adopted_bytes: Arc<AtomicU64>,
    wal: Rc<RefCell<ShardLog>>,
    wal_tasks: WalTasks,
    reads: NonBlockingReads,
    aggregating: AggregatorLink,
    delivery: Delivery,
    /// The results of the delivery's jobs, which run on the blocking thread.
    jobs_done: Rc<RefCell<Vec<OldWalJobResult>>>,
    inspection: Inspection,
    totals: Totals,
    sleeper: Sleeper,
    /// Receives the shard's final counters and gauges when it stops.
    last_stats: Option<oneshot::Sender<(ShardStats, Vec<routing::RoutedQueueStats>)>>,
    retire_reply: Option<oneshot::Sender<RetiredShard>>,
    stop_deadline_ms: Option<i64>,
    sweep_at_ms: u64,
    /// Bytes freed since memory was last returned to the operating system.
    bytes_freed: usize,
    /// When the next iteration should begin, on the monotonic clock.
    turn_at_ms: u64,
    /// When the current iteration began.
    turn_began_ms: u64,
}

impl Shard {
    /// Opens the shard's WAL and prepares to receive messages.
    pub(crate) fn open(
        options: ShardOptions,
        shared: Shared,
        inbox: Box<dyn Inbox>,
        reports: mpsc::Sender<(ShardIndex, FromShard)>,
    ) -> Result<Self, String> {
        let shard_count = options.shard_count.max(1);
        let fetcher = Fetcher::with_driver(scraping::sockets(options.io)?, Default::default());
        let all_targets =
            routing::get_or_create(&shared.target_counts, options.storage_path.clone());
        let connections_max = options.connections_max.saturating_mul(shard_count);
        let sleeper = Sleeper::new().map_err(|error| format!("cannot create a timer: {error}"))?;
        let dir = shard_dir(&options.storage_path, options.shard);
        let memory_bytes = shared.budget.limit().bytes / shard_count as u64;
        let disk_bytes = options
            .retention_bytes_max
            .saturating_mul(shard_count as u64);
        let wal_options = LogOptions {
            retention_bytes_max: Some(disk_bytes).filter(|max| *max > 0),
            retention_age_ms_max: i64::try_from(options.retention_age_ms_max)
                .ok()
                .filter(|max| *max > 0),
            // While the disk fails, the unsent records may take an eighth of the memory.
            tail_bytes_max: (memory_bytes / 8).min(LogOptions::default().tail_bytes_max),
            ..LogOptions::default()
        };
        let (wal, wal_tasks) = WalTasks::open(dir, options.sync, wal_options)?;
        let usage = routing::get_or_create(&shared.wal_usages, options.storage_path.clone());
        wal.borrow_mut()
            .share_limits(Quota::new(usage, shard_count as u64));
        let index = options.shard;
        let run_start = wal.borrow().end();
        let reads = NonBlockingReads::default();
        let delivery = Delivery::new(
            &options,
            Arc::new(FsStorage),
            run_start,
            reports.clone(),
            shared.delivery,
        )
        .reading_from(Arc::new(reads.clone()), memory_bytes as usize);
        Ok(Self {
            index,
            shard_count,
            cpu_us: (shared.cpu_us, 0),
            budget: shared.budget.clone(),
            aggregating: AggregatorLink::new(&delivery),
            delivery,
            jobs_done: Rc::default(),
            scrapes: Scrapes::new(
                index,
                wal.clone(),
                reports.clone(),
                options.standstill_ms,
                shared.budget,
                (shared.malformed, shared.appended),
            ),
            pushes: Appender::new(options.sync == SyncPolicy::Always),
            adopted_bytes: shared.adopted_bytes,
            inbox,
            next_message: None,
            reports,
            fetcher,
            connection_share: ConnectionShare::new(connections_max, all_targets),
            poll_pacer: PollPacer::default(),
            wal,
            wal_tasks,
            reads,
            inspection: Inspection::default(),
            totals: Totals::default(),
            sleeper,
            last_stats: None,
            retire_reply: None,
            stop_deadline_ms: None,
            sweep_at_ms: 0,
            bytes_freed: 0,
            turn_at_ms: clock::monotonic_ms(),
            turn_began_ms: clock::monotonic_ms(),
        })
    }

    /// Runs until `Message::Stop` or aggregation fails, then syncs the WAL and saves the cursors.
    pub(crate) async fn run(mut self) -> Result<(), String> {
        let mut ready = false;
        // Handle the first messages before reading the clock: inheriting many targets takes a
        // while, which must not count against their timeouts.
        self.handle_messages();
        loop {
            let now = scraping::now();
            let in_flight = self.fetcher.in_flight();
            let activity = self.fetcher.activity();
            if !ready {
                // Do not wait for space in the channel: the control loop may be waiting for this
                // shard.
                let message = (self.index, FromShard::Ready);
                ready = self.reports.try_send(message).is_ok();
            }
            self.turn_began_ms = now.monotonic_ns / 1_000_000;
            self.scrapes.follow_clock(now);
            self.handle_messages();
            if self.stop_deadline_ms.is_none() && self.aggregating.check().is_err() {
                let deadline_ms = clock::now_ms();
                self.handle_message(Message::Stop { deadline_ms });
            }
            // Check for a stall only after handling the messages: a queued `Resume` was sent before
            // the stall, and must not end the pause that the stall causes.
            self.scrapes
                .pause_if_stalled(self.turn_began_ms.saturating_sub(self.turn_at_ms));
            if self.delivery.has_queued_endpoints() {
                self.delivery
                    .apply_endpoints(&mut self.wal.borrow_mut(), sending_now());
            }
            if self.stop_deadline_ms.is_none() {
                let share = self
                    .connection_share
                    .share_for(self.scrapes.targets().len());
                self.fetcher.set_connections_max(share);
                self.scrapes.advance(&mut self.fetcher, now);
            }
            let mut more = self
                .fetcher
                .poll(now, &mut self.scrapes)
                .map_err(|error| format!("waiting for sockets failed: {error}"))?;
            self.scrapes.after_poll(&mut self.fetcher);
            self.poll_pacer
                .record_activity(&self.fetcher, in_flight, activity);
            self.enforce_memory_budget();
            more |= self.scrapes.hand_over_some();
            more |= self.pushes.has_queued() && self.append_pushes();
            let feed_at_ms =
                self.aggregating
                    .advance(&self.scrapes, &self.delivery, &self.wal.borrow());
            let send_at_ms = self.deliver().min(feed_at_ms);
            let now_ms = clock::monotonic_ms();
            if now_ms >= self.sweep_at_ms {
                self.sweep(now_ms);
            }
            self.scrapes.take_restored(&self.wal_tasks, now_ms);
            more |= self.inspection.work(self.turn_began_ms, || ShardView {
                scrapes: self.scrapes.view(),
                wal: &self.wal,
                aggregating: &self.aggregating,
                delivery: &self.delivery,
            });
            if let Some(deadline_ms) = self.stop_deadline_ms
                && !self.aggregating.awaits_last_results()
                && (self.delivery.may_stop(sending_now()) || clock::now_ms() >= deadline_ms)
            {
                break;
            }
            self.wait(more, send_at_ms).await?;
        }
        if let Some(reply) = self.last_stats.take() {
            self.handle_message(Message::Metrics(reply));
        }
        self.wal_tasks.driver().stop();
        while self.wal_tasks.is_writing() || self.delivery.is_working() || self.reads.is_busy() {
            executor::run_tasks().await;
            self.finish_jobs();
            self.sleep(Duration::from_millis(1)).await?;
        }
        self.pushes
            .respond_to_written(&self.wal.borrow(), PushReply::send);
        // Wait for the background read of the targets' last scrapes to end. Usually it only has to
        // finish its current batch.
        let deadline_ms = clock::monotonic_ms() + RESTORE_END_MS_MAX;
        while self.wal_tasks.is_restoring() && clock::monotonic_ms() < deadline_ms {
            executor::run_tasks().await;
            self.sleep(Duration::from_millis(1)).await?;
        }
        self.delivery.finish(sending_now());
        if let Some(reply) = self.retire_reply.take() {
            let mut wal = self.wal.borrow_mut();
            // Take this WAL out of the shared size limit now, because the replacing shards may
            // count its segments before it is dropped.
            wal.share_limits(Quota::default());
            let _ = reply.send(RetiredShard {
                scrapes: self.scrapes.retire(),
                delivery: self.delivery.retire(&wal, sending_now()),
                wal: wal.stats(),
            });
            return self.aggregating.check();
        }
        for (endpoint, samples) in self.delivery.orphans(&self.wal.borrow()) {
            tracing::warn!(
                endpoint,
                samples,
                "stopping with a backlog that no endpoint continues; keep this disk, unless a peer \
                 adopts the WAL"
            );
        }
        self.aggregating.check()
    }

    /// Appends queued pushes to the WAL. Returns whether more records are queued.
    fn append_pushes(&mut self) -> bool {
        let backlogs = Backlogs {
            adopted_bytes: self.adopted_bytes.load(Relaxed),
            backlog_start: &|endpoint, target| self.delivery.backlog_from(endpoint, target),
        };
        let mut wal = self.wal.borrow_mut();
        self.pushes
            .advance(&mut wal, &backlogs, clock::now_ms(), PushReply::send);
        drop(wal);
        // Write at once: a pushing client has only one request in flight for each of its queues, so
        // any delay limits its throughput.
        if self.pushes.is_waiting() {
            self.wal_tasks.driver().write_now();
        }
        self.pushes.has_queued()
    }

    /// Sends what is due. Returns the latest monotonic time for the next call.
    fn deliver(&mut self) -> u64 {
        self.finish_jobs();
        let now = sending_now();
        // A push may come at any time, and fill up a request.
        let next_record_ms = match self.pushes.is_in_use() {
            true => 0,
            false => self.next_record_ms(),
        };
        let wal = &mut self.wal.borrow_mut();
        // While the WAL cannot be written, a crash would lose all that is unsent.
        if self.scrapes.handovers().take_needs_flush() || wal.suspended() {
            self.delivery.send_sooner(now);
        }
        let send_at_ms = self.delivery.poll(wal, next_record_ms, now);
        self.reads.start_fetches();
        while let Some(job) = self.delivery.take_job(wal, now) {
            let jobs_done = self.jobs_done.clone();
            let running = executor::spawn(async move {
                let done = executor::blocking(move || job.run()).await;
                jobs_done.borrow_mut().push(done);
            });
            running.detach();
        }
        send_at_ms
    }

    fn finish_jobs(&mut self) {
        for done in self.jobs_done.take() {
            self.delivery
                .finish_job(done, &mut self.wal.borrow_mut(), sending_now());
        }
    }

    fn handle_messages(&mut self) {
        let mut counted = 0;
        for _ in 0..MAILBOX_MESSAGES_MAX {
            let Some(message) = self.next_message.take().or_else(|| self.inbox.try_take()) else {
                return;
            };
            counted += usize::from(message.is_paced());
            self.handle_message(message);
            if counted == MESSAGES_PER_TURN_MAX {
                return;
            }
        }
    }

    /// Errors from sending replies are ignored: the requester may have stopped waiting.
    fn handle_message(&mut self, message: Message) {
        match message {
            Message::Add(assignments) => self.scrapes.add(assignments),
            Message::Remove(keys) => {
                for removal in &keys {
                    self.scrapes.remove(&mut self.fetcher, removal);
                }
            }
            Message::KeepSeries(keys) => self.scrapes.keep_series(&keys),
            Message::TakeOver(scrapes) => self.scrapes.receive_handovers(scrapes),
            Message::OldWalScrapes(scrapes) => self.wal_tasks.add_restored(scrapes),
            Message::HoldBack {
                handover,
                targets,
                from,
                at,
            } => {
                let wal = self.wal.borrow();
                let _ = at.send(
                    self.delivery
                        .hold_back(handover, &targets, from.as_deref(), &wal),
                );
            }
            Message::Release {
                handover,
                unacknowledged,
            } => self
                .delivery
                .release(handover, &unacknowledged, sending_now()),
            Message::WalEnd(reply) => {
                let _ = reply.send(self.delivery.wal_end(&self.wal.borrow(), sending_now()));
            }
            Message::Behind(before_ms, reply) => {
                if let Some(behind) = self.delivery.lagging_endpoints(before_ms) {
                    let _ = reply.send((behind, self.delivery.awaits_first_success()));
                }
            }
            Message::Unacknowledged(marks, reply) => {
                let wal = self.wal.borrow();
                let now = sending_now();
                let is_here = |key| self.scrapes.targets().is_scraped_here(key, now.unix_ms);
                if let Some(unacknowledged) =
                    self.delivery.unacknowledged(&marks, &wal, &is_here, now)
                {
                    let _ = reply.send(unacknowledged);
                }
            }
            Message::Pause => self.scrapes.pause(),
            Message::Resume => self.scrapes.resume(),
            Message::Endpoints(links, posters) => {
                for poster in posters {
                    task::spawn(poster.run());
                }
                let endpoints = links.iter().map(|link| link.endpoint.clone());
                self.wal_tasks.driver().set_endpoints(endpoints.collect());
                self.delivery.queue_endpoints(links);
                // Apply the endpoints at once, so that later messages see them.
                self.delivery
                    .apply_endpoints(&mut self.wal.borrow_mut(), sending_now());
            }
            Message::Access(response) => self.scrapes.take_access(response, self.turn_began_ms),
            Message::Stats(reply) => drop(reply.send(self.stats())),
            Message::Statuses(reply) => drop(reply.send(self.scrapes.targets().statuses())),
            Message::StatusesOf(keys, reply) => {
                drop(reply.send(self.scrapes.targets().statuses_of(&keys)))
            }
            Message::Metadata(reply) => drop(reply.send(self.scrapes.targets().metadata())),
            Message::Costs(placement_keys, reply) => {
                drop(reply.send(self.scrapes.costs(&placement_keys)))
            }
            Message::Remaining(reply) => drop(reply.send(self.scrapes.remaining())),
            Message::EndSeries(scrapes) => {
                for last in &scrapes {
                    self.scrapes.end_unclaimed(last);
                }
            }
            Message::NotHandedOver(scrapes) => scrapes
                .iter()
                .for_each(|last| self.scrapes.fail_handover(last)),
            Message::PassedOn(keys, at_ms) => self.scrapes.pass_on(&keys, at_ms),
            Message::ShareTimestamps(shares) => self.wal.borrow_mut().share_timestamps(shares),
            Message::RetentionBytes(max) => self.wal.borrow_mut().set_retention_bytes(max),
            Message::KeepRefused => self.delivery.keep_refused(),
            Message::Condition(reply) => drop(reply.send(self.scrapes.condition())),
            Message::SharedHealth(reply) => {
                drop(reply.send(self.scrapes.targets().shared_health()))
            }
            Message::Metrics(reply) => {
                drop(reply.send((self.stats(), self.delivery.routing_stats(sending_now()))))
            }
            Message::Inspect(task) => self.inspection.add(task),
            Message::SeriesLimits(message) => self.scrapes.handle_limits(message),
            Message::Aggregation(message) => {
                let wal = &mut self.wal.borrow_mut();
                self.aggregating
                    .handle(message, self.scrapes.intake_mut(), wal);
            }
            Message::WatchWal(folder) => self.wal_tasks.driver().watch(folder),
            Message::WatchClock(reports, since) => self.scrapes.watch_clock(reports, since),
            Message::LastStats(reply) => self.last_stats = Some(reply),
            Message::Limited(message, _permit) => self.handle_message(*message),
            Message::Push(part, reply) => self.pushes.add(*part, reply),
            Message::CanRetire(is_urgent, reply) => drop(reply.send(self.can_retire(is_urgent))),
            Message::Retire(reply) => self.retire_reply = Some(reply),
            Message::Inherit(all, settings) => {
                self.handle_message(Message::Aggregation(settings));
                self.inherit(&all);
            }
            Message::Stop { deadline_ms } => {
                self.stop_deadline_ms = Some(deadline_ms);
                self.scrapes.cancel_running(&mut self.fetcher);
                self.scrapes.end_removed(&mut self.fetcher);
                self.pushes.stop();
                self.aggregating.stop();
                self.delivery.flush();
            }
        }
    }

    fn can_retire(&self, is_urgent: bool) -> bool {
        let wal = self.wal.borrow();
        let is_written = !wal.suspended() && !wal.is_stalled() && !self.wal_tasks.is_restoring();
        // The new shards' WALs wait until all of this WAL is sent, so a fence would then hold back
        // every target.
        is_written && self.scrapes.remaining() == 0 && (is_urgent || !self.delivery.has_fences())
    }

    fn inherit(&mut self, all: &[RetiredShard]) {
        if let Some(own) = all.get(self.index) {
            self.wal.borrow_mut().continue_stats(own.wal);
        }
        let deliveries = Vec::from_iter(all.iter().map(|old| &old.delivery));
        self.delivery.inherit(&deliveries, &self.wal.borrow());
        let is_own = |key| shard_of(key, self.shard_count) == self.index;
        for (index, old) in all.iter().enumerate() {
            self.scrapes.inherit(index, &old.scrapes, &is_own);
        }
    }

    /// Adds this thread's CPU time to the total, unless the shard only sends a WAL, which more
    /// shards would not speed up.
    fn count_cpu(&mut self) {
        let (all_us, own_us) = &mut self.cpu_us;
        let before_us = std::mem::replace(own_us, clock::thread_cpu_us());
        if self.scrapes.targets().len() > 0 || self.pushes.is_in_use() {
            all_us.fetch_add(*own_us - before_us, Relaxed);
        }
    }

    fn stats(&mut self) -> ShardStats {
        let mut stats = self.scrapes.stats(&self.fetcher);
        stats
            .memory
            .insert("wal_reads", self.reads.memory_bytes() as u64);
        self.delivery
            .add_stats(&mut stats, &self.wal.borrow(), clock::now_ms());
        self.totals
            .add_to(&mut stats, self.scrapes.targets(), clock::monotonic_ms());
        stats
    }

    /// Enforces the memory budget on this shard. Cheap unless a claim was refused or a measurement
    /// is due.
    fn enforce_memory_budget(&mut self) {
        self.scrapes.fail_refused(&mut self.fetcher);
        if let Some(is_short) = self
            .scrapes
            .memory_account()
            .begin_measuring(self.turn_began_ms)
        {
            if is_short {
                self.sweep_series();
                // Not `trim_soon`, because free memory is measured next.
                heap::trim();
            }
            self.scrapes.measure_memory(self.turn_began_ms);
            self.count_cpu();
        }
    }

    /// Returns the memory used by a burst, a backlog or new targets to the operating system.
    fn sweep(&mut self, now_ms: u64) {
        self.sweep_at_ms = now_ms + SWEEP_MS;
        if self.index == 0 {
            self.budget.refresh_limit();
        }
        self.sweep_series();
        self.bytes_freed += self.reads.sweep();
        self.bytes_freed += self.scrapes.sweep(now_ms);
        let caught_up = self.delivery.take_caught_up();
        if self.bytes_freed >= FREED_BYTES_MIN || caught_up || heap::has_grown() {
            self.bytes_freed = 0;
            heap::trim_soon();
        }
    }

    /// Frees the series that no target has any more.
    fn sweep_series(&mut self) {
        self.scrapes.sweep_series();
        self.pushes.sweep(&mut self.wal.borrow_mut());
        self.delivery.sweep();
    }

    /// Sleeps until the next deadline or poll of the sockets, or until a message, an awaited
    /// response or the end of a file operation arrives.
    async fn wait(&mut self, more: bool, send_at_ms: u64) -> Result<(), String> {
        let idle = Duration::from_millis(self.next_record_ms().saturating_sub(self.turn_began_ms));
        let mut write_at = self.wal_tasks.driver().poll_before(Instant::now(), idle);
        if self.has_disk_work() {
            executor::run_tasks().await;
            write_at = self.wal_tasks.driver().poll(Instant::now());
        }
        if self.pushes.is_waiting() {
            self.pushes
                .respond_to_written(&self.wal.borrow(), PushReply::send);
        }
        let now_us = clock::monotonic_us();
        let now_ms = now_us / 1_000;
        self.turn_at_ms = now_ms;
        self.scrapes
            .pause_if_stalled(now_ms.saturating_sub(self.turn_began_ms));
        if more
            || self.reads.has_finished_fetch()
            || send_at_ms <= now_ms
            || self.next_message.is_some()
        {
            return self.sleep(Duration::ZERO).await;
        }
        let write_in = write_at.map(|at| at.saturating_duration_since(Instant::now()));
        let write_at_ms = write_in.map_or(u64::MAX, |time| {
            now_ms + time.as_micros().div_ceil(1_000) as u64
        });
        let until_ms = self.wake_at_ms(now_ms, send_at_ms.min(write_at_ms));
        if until_ms <= now_ms || poll_fn(|context| Poll::Ready(self.poll_sources(context))).await {
            return self.sleep(Duration::ZERO).await;
        }
        self.turn_at_ms = until_ms;
        let sleep_us = (until_ms * 1_000).saturating_sub(now_us);
        self.sleep(Duration::from_micros(sleep_us)).await
    }

    /// Whether any task that works on the WAL is ready or waits for the disk.
    fn has_disk_work(&self) -> bool {
        self.wal_tasks.driver().is_busy()
            || self.wal_tasks.is_restoring()
            || self.reads.is_busy()
            || self.delivery.is_working()
    }

    /// Sleeps for at most `time`, while requests are posted. Data from targets does not end the
    /// sleep.
    async fn sleep(&mut self, time: Duration) -> Result<(), String> {
        let failed = |error| format!("waiting for events failed: {error}");
        self.fetcher.flush().map_err(failed)?;
        let slept = self.sleeper.sleep(time, self.has_disk_work()).await;
        slept.map_err(failed)
    }

    /// Whether a message or an awaited response is ready. If not, its arrival ends the next sleep.
    fn poll_sources(&mut self, context: &mut Context<'_>) -> bool {
        self.next_message = self.inbox.poll(context);
        let has_addresses = self.stop_deadline_ms.is_none() && self.scrapes.poll_addresses(context);
        let has_message = self.next_message.is_some() || has_addresses;
        self.delivery
            .poll_responses(context, sending_now())
            .is_ready()
            || has_message
    }

    /// The earliest monotonic time at which a record can be appended, or 0 if unknown.
    fn next_record_ms(&self) -> u64 {
        match self.fetcher.in_flight() {
            0 => self.scrapes.due_ms(),
            _ => 0,
        }
    }

    /// When to wake up. `soft_ms` is the deadline of work that can wait a little.
    fn wake_at_ms(&mut self, now_ms: u64, soft_ms: u64) -> u64 {
        let stopping = self.stop_deadline_ms.is_some();
        let due_ms = match stopping {
            true => u64::MAX,
            false => self.scrapes.due_ms(),
        };
        let mut until_ms = self
            .poll_pacer
            .wake_at_ms(&self.fetcher, now_ms, due_ms, soft_ms);
        if self.delivery.has_queued_endpoints() || self.scrapes.targets().awaits_credentials() {
            until_ms = until_ms.min(now_ms + RECOVERY_POLL_MS);
        }
        // The end of a file operation does not always end the sleep.
        if self.has_disk_work() || stopping || self.scrapes.handovers().is_waiting() {
            until_ms = until_ms.min(now_ms + TICK_MS);
        }
        until_ms
    }
}
