//! Runs the real WAL, its driver and its `Delivery` for each shard of one folder, as the loop of
//! the engine's shards does.

use super::books::{Books, End, Record, RecordId};
use super::disk::{Files, Folder, NOW_MS};
use super::pushes::PushOutcome;
use super::scrapes::Scrapes;
use super::setup::address_of;
use super::shaping::{Aggregation, Instant};
use super::targets::INTERVAL_MS;
use super::{Ms, SECOND, START_MS, STEP_MS};
use ringscrape_aggregation::{
    AggregatorMessage, Intake, Scraped, Settings, Takeovers, is_result_or_note,
};
use ringscrape_assignment::shard_of;
use ringscrape_config::EndpointConfig;
use ringscrape_custody::{Reply, ShardRequest, ShardState};
use ringscrape_push::{Appender, Backlogs, Destination, Push, Relay};
use ringscrape_remote_write::Now;
use ringscrape_remote_write::internal::OutgoingRequest;
use ringscrape_remote_write::post::PosterReply;
use ringscrape_shard::internal::aggregating::AggregatorFeed;
use ringscrape_shard::internal::stats::EndpointStats;
use ringscrape_shard::internal::{Channel, Delivery, FromShard, Link, ShardIndex, SharedDelivery};
use ringscrape_shard::log::disk::Disk;
use ringscrape_shard::log::driver::{Driver, DriverOptions};
use ringscrape_shard::log::{SyncPolicy, shard_dir};
use ringscrape_shard::{OldShardLog, ShardOptions};
use ringscrape_wal::definition::Route;
use ringscrape_wal::log::{LogOptions, ShardLog};
use ringscrape_wal::recovery;
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::storage::Storage;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Waker};
use tokio::sync::mpsc;

/// More than a shard ever puts into a channel in one turn.
const CHANNEL_LEN: usize = 256;

/// A WAL that a process writes or sends.
pub(super) struct OpenWal {
    parts: Vec<Part>,
    reports: mpsc::Receiver<(ShardIndex, FromShard)>,
    /// The last scrapes that were found in the files.
    restored: Vec<Arc<Scrape>>,
    pub(super) scrapes: Scrapes,
    /// Only for a node's own WAL, in a run with rules.
    pub(super) aggregation: Option<Aggregation>,
}

/// One shard's part of a WAL.
struct Part {
    files: Files,
    wal: Rc<RefCell<ShardLog>>,
    driver: Driver<Files>,
    driving: Pin<Box<dyn Future<Output = ()>>>,
    delivery: Delivery,
    intake: Intake,
    feed: AggregatorFeed,
    pushes: Appender<PushOutcome>,
    outlets: Vec<Outlet>,
    posted: Vec<Posted>,
    /// When to give it its next turn.
    due_ms: Rc<Cell<Ms>>,
    unwritten: VecDeque<(Position, RecordId)>,
}

/// The far ends of a shard's channels for one endpoint.
struct Outlet {
    endpoint: Arc<EndpointConfig>,
    requests: mpsc::Receiver<OutgoingRequest>,
    responses: mpsc::UnboundedSender<PosterReply>,
}

impl Outlet {
    fn new(endpoint: &Arc<EndpointConfig>, allowance: PosterReply) -> (Self, Option<Channel>) {
        let (sender, receiver) = mpsc::channel(CHANNEL_LEN);
        let (responding, responses) = mpsc::unbounded_channel();
        let _ = responding.send(allowance);
        let outlet = Self {
            endpoint: endpoint.clone(),
            requests: receiver,
            responses: responding,
        };
        let requests = Box::new(sender);
        (
            outlet,
            Some(Channel {
                requests,
                responses,
            }),
        )
    }
}

/// A request, with the way back to its shard.
pub(super) struct Posted {
    pub(super) endpoint: Arc<EndpointConfig>,
    pub(super) outgoing: OutgoingRequest,
    responses: mpsc::UnboundedSender<PosterReply>,
    due_ms: Rc<Cell<Ms>>,
}

impl Posted {
    /// Nobody takes the reply if the WAL has been closed.
    pub(super) fn respond(&self, reply: PosterReply) {
        let _ = self.responses.send(reply);
        self.due_ms.set(0);
    }
}

fn now(unix_ms: Ms) -> Now {
    Now {
        unix_ms,
        monotonic_ms: unix_ms.abs_diff(START_MS),
    }
}

fn live_dirs(folder: &Folder) -> impl Iterator<Item = PathBuf> + use<> {
    let root = folder.root.clone();
    (0..folder.shard_count).map(move |shard| shard_dir(&root, shard))
}

/// The folder's WALs of earlier shard counts, oldest first.
fn former_wals(folder: &Folder) -> Vec<OldShardLog> {
    let list = |dir: &Path| folder.files.list(dir).unwrap_or_default();
    let wal = folder.root.join("wal");
    let mut former = Vec::new();
    for entry in list(&wal) {
        if let Some(Ok(generation)) = entry.name.strip_prefix("former-").map(str::parse) {
            let parent = wal.join(&entry.name);
            let dirs = list(&parent)
                .into_iter()
                .map(|entry| parent.join(entry.name));
            former.extend(dirs.map(|dir| OldShardLog { generation, dir }));
        }
    }
    former
}

/// Sets the folder's WALs aside if they have another shard count, like the engine's `storage.rs`.
pub(super) fn set_shard_count(folder: &mut Folder, shard_count: usize) {
    if folder.shard_count != shard_count {
        let generation = former_wals(folder)
            .last()
            .map_or(1, |wal| wal.generation + 1);
        for (shard, dir) in live_dirs(folder).enumerate() {
            let aside = format!("wal/former-{generation}/shard-{shard:03}");
            // A shard that has written nothing has no directory.
            let _ = folder.files.rename(&dir, &folder.root.join(aside));
        }
        folder.shard_count = shard_count;
    }
}

fn next_segment(folder: &Folder, dir: &Path) -> u64 {
    recovery::next_segment(&folder.files, dir).expect("a log cannot be read")
}

/// Moves the cursors of the endpoints with unacknowledged records to the end. Returns where the
/// next run begins.
pub(super) fn mark_sent(folder: &Folder) -> Option<Vec<Position>> {
    let endpoints = Vec::from_iter(folder.unacknowledged.iter().map(String::as_str));
    let former = former_wals(folder).into_iter().map(|wal| wal.dir);
    for dir in former.chain(live_dirs(folder)) {
        recovery::mark_sent(&folder.files, &dir, &endpoints).ok()?;
    }
    let start = |dir: PathBuf| Position::new(next_segment(folder, &dir), 0);
    Some(live_dirs(folder).map(start).collect())
}

impl OpenWal {
    /// Recovers the WALs in `folder`. Nothing is sent before `connect`.
    pub(super) fn open(
        folder: &Folder,
        commons: &SharedDelivery,
        retention_ms: Option<Ms>,
        now_ms: Ms,
    ) -> Self {
        let (sender, reports) = mpsc::channel(CHANNEL_LEN);
        let mut parts = Vec::new();
        let mut restored = Vec::new();
        let former = Arc::<[OldShardLog]>::from(former_wals(folder));
        for (shard, dir) in live_dirs(folder).enumerate() {
            let dirs = former.iter().map(|wal| &wal.dir).chain([&dir]);
            let first_segment = dirs.map(|dir| next_segment(folder, dir)).fold(1, u64::max);
            let options = ShardOptions {
                shard,
                shard_count: folder.shard_count,
                io: ringscrape_shard::executor::Io::Epoll,
                core: None,
                former: former.clone(),
                storage_path: folder.root.clone(),
                sync: SyncPolicy::default(),
                retention_bytes_max: 0,
                retention_age_ms_max: retention_ms.unwrap_or(0) as u64,
                connections_max: 0,
                standstill_ms: super::node::DETECTION_MS as u64 / 2,
            };
            let shared = (sender.clone(), commons.clone());
            let part = Part::open(&folder.files, &options, first_segment, shared);
            let storage = Arc::new(folder.files.clone());
            let wal = part.wal.borrow();
            let oldest_ms = now_ms - 600 * SECOND;
            let last =
                recovery::last_scrapes(storage, &dir, wal.segments(), first_segment, oldest_ms);
            restored.extend(last.map(|entry| entry.scrape));
            drop(wal);
            parts.push(part);
        }
        Self {
            parts,
            reports,
            restored,
            scrapes: Scrapes::new(),
            aggregation: None,
        }
    }

    /// Lets `change` act on each shard's `Delivery`.
    pub(super) fn each(&mut self, mut change: impl FnMut(&mut Delivery)) {
        for part in &mut self.parts {
            change(&mut part.delivery);
            part.due_ms.set(0);
        }
    }

    /// Gives the shards their endpoints, to each of which they may have `requests` under way.
    pub(super) fn connect(
        &mut self,
        endpoints: &[Arc<EndpointConfig>],
        requests: u32,
        books: &mut Books,
        now_ms: Ms,
    ) {
        // Counters begin anew for some changes of an endpoint, and go on for others.
        self.add_to(books, now_ms);
        self.scrapes.set_endpoints(endpoints);
        self.configure_rules(endpoints, now_ms);
        let bound = requests * self.parts.len() as u32;
        for part in &mut self.parts {
            let mut before = std::mem::take(&mut part.outlets);
            let link = |endpoint: &Arc<EndpointConfig>| {
                let same = before
                    .iter()
                    .position(|outlet| outlet.endpoint == *endpoint);
                let (outlet, channel) = match same {
                    Some(index) => (before.swap_remove(index), None),
                    None => Outlet::new(endpoint, PosterReply::Allowance { requests, bound }),
                };
                part.outlets.push(outlet);
                Link {
                    endpoint: endpoint.clone(),
                    channel,
                    form: None,
                }
            };
            let links = endpoints.iter().map(link).collect();
            part.driver.set_endpoints(endpoints.to_vec());
            part.delivery.queue_endpoints(links);
            part.delivery
                .apply_endpoints(&mut part.wal.borrow_mut(), now(now_ms));
            part.due_ms.set(0);
        }
        self.count(books, now_ms, |sum, count| *sum -= count);
        self.turn(now_ms);
    }

    pub(super) fn append(&mut self, id: RecordId, record: &Record) {
        let shard = shard_of(record.target.key, self.parts.len());
        let part = &mut self.parts[shard];
        let scrape = self.scrapes.of(id, record);
        let wal = &mut part.wal.borrow_mut();
        let mut scrape = scrape;
        if self.aggregation.is_some() {
            let target = || Scraped {
                settings: record.target.is_relabelled.into(),
                interval_ms: INTERVAL_MS,
                timeout_ms: INTERVAL_MS,
                is_replica: false,
                is_local: false,
            };
            scrape = part.intake.decide(scrape, target, wal, record.logged_ms);
        }
        let position = wal.append(Arc::new(scrape), record.logged_ms);
        part.unwritten.push_back((position, id));
        part.due_ms.set(0);
    }

    /// Passes a push to the shards, and returns where they will respond.
    pub(super) fn push(
        &mut self,
        push: &Push,
        relay: &mut Relay,
        endpoints: &[Arc<EndpointConfig>],
        now_ms: Ms,
    ) -> Vec<PushOutcome> {
        relay.set_destination(&Destination::new(endpoints, self.parts.len()), now_ms);
        let taken = relay
            .decode_push(push, usize::MAX, now_ms)
            .expect("a valid push is refused");
        let responses = taken.parts.into_iter().map(|(shard, records)| {
            let part = &mut self.parts[shard];
            let response = PushOutcome::default();
            part.pushes.add(records, response.clone());
            part.due_ms.set(0);
            response
        });
        responses.collect()
    }

    /// Lets `tell` inform aggregation about the target `key`, if there are rules.
    pub(super) fn tell(&mut self, key: u64, tell: impl FnOnce(&mut Intake, &mut ShardLog)) {
        if self.aggregation.is_some() {
            let shard = shard_of(key, self.parts.len());
            let part = &mut self.parts[shard];
            tell(&mut part.intake, &mut part.wal.borrow_mut());
            part.due_ms.set(0);
        }
    }

    /// The handovers that aggregation has finished.
    pub(super) fn take_handovers(&mut self, now_ms: Ms) -> Vec<Arc<Scrape>> {
        let all = self
            .parts
            .iter_mut()
            .flat_map(|part| part.intake.take_handovers(now_ms));
        all.map(|(_, scrape)| scrape).collect()
    }

    fn configure_rules(&mut self, endpoints: &[Arc<EndpointConfig>], now_ms: Ms) {
        let Some(own) = &mut self.aggregation else {
            return;
        };
        own.rules.apply(endpoints, own.jobs, now_ms);
        let settings = own.rules.settings().clone();
        self.apply_rules(settings, now_ms);
    }

    /// Brings the previous run's checkpoints up to the end of the WAL, and closes that.
    pub(super) fn catch_up_rules(mut self, mut own: Aggregation, now_ms: Ms) {
        let settings = own.files.earlier().catch_up_settings(false);
        self.aggregation = Some(own);
        self.apply_rules(settings.into(), now_ms);
        // A shard with nothing to read pauses before its next batch.
        (0..8).for_each(|step| self.turn(now_ms + step * STEP_MS));
        assert!(
            self.aggregation
                .iter()
                .all(|aggregation| aggregation.aggregator.is_idle())
        );
        self.stop(now_ms);
    }

    fn apply_rules(&mut self, settings: Arc<Settings>, now_ms: Ms) {
        for part in &mut self.parts {
            part.feed.configure(
                settings.clone(),
                &mut part.intake,
                &mut part.wal.borrow_mut(),
            );
        }
        self.aggregate(AggregatorMessage::Settings(settings), now_ms);
    }

    pub(super) fn set_takeovers(&mut self, takeovers: Takeovers, now_ms: Ms) {
        let own = self.aggregation.as_mut();
        if let Some(own) =
            own.filter(|aggregation| aggregation.takeovers.as_ref() != Some(&takeovers))
        {
            own.takeovers = Some(takeovers.clone());
            self.aggregate(AggregatorMessage::Takeovers(takeovers), now_ms);
        }
    }

    /// Has the aggregator give its last results.
    pub(super) fn stop_feeding(&mut self, now_ms: Ms) {
        for part in &mut self.parts {
            part.feed.stop();
            part.due_ms.set(0);
        }
        self.turn(now_ms);
    }

    /// A real shard also polls its queues once it has the last results.
    pub(super) fn awaits_results(&self) -> bool {
        let is_due = |part: &Part| self.aggregation.is_some() && part.due_ms.get() == 0;
        self.parts
            .iter()
            .any(|part| part.feed.awaits_results() || is_due(part))
    }

    fn aggregate(&mut self, input: AggregatorMessage, now_ms: Ms) {
        let Some(own) = &mut self.aggregation else {
            return;
        };
        for (shard, reply) in own.aggregator.handle(input, &mut own.files, now_ms) {
            let part = &mut self.parts[shard];
            part.feed
                .handle_reply(reply, &mut part.intake, &mut part.wal.borrow_mut(), now_ms);
            part.due_ms.set(0);
        }
    }

    /// Passes the aggregator what a shard has for it. Returns when there will be more.
    fn feed(&mut self, shard: usize, now_ms: Ms) -> Ms {
        while let Some(own) = &self.aggregation {
            let part = &mut self.parts[shard];
            let mut inputs = Vec::new();
            part.intake
                .expire_unassigned(&mut part.wal.borrow_mut(), now_ms);
            let scraping = Instant {
                intake: &part.intake,
                begun_ms: (!own.is_paused).then_some(now_ms),
            };
            let sides = (&part.delivery, &scraping as _);
            let send = |input| inputs.push(input);
            let due_ms = part.feed.poll(sides, &part.wal.borrow(), send, now_ms);
            if inputs.is_empty() {
                return due_ms;
            }
            inputs
                .into_iter()
                .for_each(|input| self.aggregate(input, now_ms));
        }
        Ms::MAX
    }

    pub(super) fn hurry(&mut self, now_ms: Ms) {
        self.each(|delivery| delivery.send_sooner(now(now_ms)));
    }

    pub(super) fn release(&mut self, fence: u64, unacknowledged: &[String], now_ms: Ms) {
        self.each(|delivery| delivery.release(fence, unacknowledged, now(now_ms)));
    }

    /// Writes and sends what is due.
    pub(super) fn turn(&mut self, now_ms: Ms) {
        let mut has_run = false;
        for shard in 0..self.parts.len() {
            if self.parts[shard].due_ms.get() <= now_ms {
                let feed_ms = self.feed(shard, now_ms);
                let part = &mut self.parts[shard];
                part.turn(now_ms);
                part.due_ms.set(part.due_ms.get().min(feed_ms));
                has_run = true;
            }
        }
        while has_run && let Ok((_, report)) = self.reports.try_recv() {
            if let FromShard::OldLogScrapes(scrapes) = report {
                self.restored.extend(scrapes);
            }
        }
    }

    pub(super) fn take_posted(&mut self) -> impl Iterator<Item = Posted> {
        self.parts.iter_mut().flat_map(|part| part.posted.drain(..))
    }

    /// The targets' last scrapes that have been found in the files since the last call.
    pub(super) fn take_restored(&mut self) -> impl Iterator<Item = RecordId> {
        let scrapes = self
            .restored
            .drain(..)
            .filter(|scrape| !is_result_or_note(scrape) && !scrape.route.has(Route::PUSHED));
        scrapes.filter_map(|scrape| Some(*scrape.values.last()? as RecordId))
    }

    pub(super) fn respond(
        &mut self,
        request: &ShardRequest,
        is_here: &dyn Fn(u64) -> bool,
        now_ms: Ms,
    ) -> Option<Reply> {
        // A real shard has polled its queues since its last record.
        self.turn(now_ms);
        let now = now(now_ms);
        let parts = self.parts.iter_mut().map(|part| {
            part.due_ms.set(0);
            (&mut part.delivery, part.wal.borrow())
        });
        Some(match request {
            ShardRequest::CloseFence {
                fence,
                targets,
                from,
            } => Reply::Positions(Vec::from_iter(parts.map(|(delivery, wal)| {
                delivery.hold_back(*fence, targets, from.as_deref(), &wal)
            }))),
            ShardRequest::EndPosition => Reply::Positions(
                parts
                    .map(|(delivery, wal)| delivery.wal_end(&wal, now))
                    .collect(),
            ),
            ShardRequest::Unacknowledged(marks) => Reply::ShardsUnacknowledged(Option::from_iter(
                parts.map(|(delivery, wal)| delivery.unacknowledged(marks, &wal, is_here, now)),
            )?),
            ShardRequest::QueueStates(before_ms) => {
                Reply::ShardStates(Option::from_iter(parts.map(|(delivery, wal)| {
                    let behind = delivery.lagging_endpoints(*before_ms)?;
                    let endpoints = EndpointStats::states(delivery.endpoint_stats(&wal, now_ms));
                    Some(ShardState {
                        lagging: behind,
                        awaits_first_success: delivery.awaits_first_success(),
                        endpoints,
                    })
                }))?)
            }
        })
    }

    /// Each shard's stats of each endpoint.
    pub(super) fn stats(&self, now_ms: Ms) -> Vec<EndpointStats> {
        let stats = |part: &Part| part.delivery.endpoint_stats(&part.wal.borrow(), now_ms);
        self.parts.iter().flat_map(stats).collect()
    }

    /// The identities of the endpoints that have unacknowledged records.
    pub(super) fn unacknowledged(&self, now_ms: Ms) -> Vec<String> {
        let unacknowledged = self
            .stats(now_ms)
            .into_iter()
            .filter(EndpointStats::has_backlog);
        Vec::from_iter(BTreeSet::from_iter(
            unacknowledged.map(|stats| stats.identity),
        ))
    }

    pub(super) fn may_stop(&self, now_ms: Ms) -> bool {
        self.parts
            .iter()
            .all(|part| part.delivery.may_stop(now(now_ms)))
    }

    /// Whether a shard's records stay in memory, because the disk does not take them.
    pub(super) fn is_suspended(&self) -> bool {
        self.parts.iter().any(|part| part.wal.borrow().suspended())
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.parts.iter().any(|part| part.wal.borrow().is_stalled())
    }

    /// Writes all records, and saves the cursors.
    pub(super) fn stop(&mut self, now_ms: Ms) {
        for part in &mut self.parts {
            part.driver.stop();
            while !part.drive() && !part.files.is_hung() {}
            part.delivery.finish(now(now_ms));
        }
    }

    /// Adds the counters to the books.
    pub(super) fn add_to(&self, books: &mut Books, now_ms: Ms) {
        self.count(books, now_ms, |sum, count| *sum += count);
    }

    fn count(&self, books: &mut Books, now_ms: Ms, apply: impl Fn(&mut u64, u64)) {
        for part in &self.parts {
            apply(
                &mut books.expired,
                part.wal.borrow().stats().samples_dropped_age,
            );
            let all = part.delivery.routing_stats(now(now_ms));
            for (stats, outlet) in all.iter().zip(&part.outlets) {
                let (_, own, resent) = stats.books();
                assert_eq!(own.unaccounted(), 0, "the books do not balance: {own:?}");
                let counters = &mut books.counters[address_of(&outlet.endpoint.url).0];
                apply(&mut counters.sent, own.acknowledged - resent);
                apply(&mut counters.resent, resent);
                apply(&mut counters.lost, own.lost);
                apply(&mut counters.doubtful, own.doubtful);
            }
        }
    }

    /// Counts, and notes the records that were only in memory.
    pub(super) fn end(self, books: &mut Books, now_ms: Ms) {
        self.add_to(books, now_ms);
        let unwritten = self.parts.into_iter().flat_map(|part| part.unwritten);
        books.destroy(unwritten.map(|(_, id)| id), End::Unwritten(now_ms));
    }
}

impl Part {
    fn open(
        files: &Files,
        options: &ShardOptions,
        first_segment: u64,
        (reports, commons): (mpsc::Sender<(ShardIndex, FromShard)>, SharedDelivery),
    ) -> Self {
        // With these sizes a short outage fills several segments, and is read back from the files.
        let sizes = LogOptions {
            segment_bytes_max: 16 << 10,
            tail_bytes_min: 16 << 10,
            retention_age_ms_max: Some(options.retention_age_ms_max as Ms).filter(|ms| *ms > 0),
            ..LogOptions::default()
        };
        let wal = Rc::new(RefCell::new(ShardLog::new(sizes, first_segment)));
        let driver_options = DriverOptions {
            dir: shard_dir(&options.storage_path, options.shard),
            first_segment,
            sync: options.sync,
            cursor_keep_ms: 86_400 * SECOND,
            now_ms: || NOW_MS.get(),
        };
        let driver = Driver::over(files.clone(), wal.clone(), driver_options);
        let running = driver.clone();
        let run_start = wal.borrow().end();
        let storage = Arc::new(files.clone());
        let delivery = Delivery::new(options, storage, run_start, reports, commons);
        let mut part = Self {
            intake: Intake::default(),
            pushes: Appender::new(false),
            feed: AggregatorFeed::new(&delivery),
            delivery,
            files: files.clone(),
            wal,
            driver,
            driving: Box::pin(async move { running.run().await }),
            outlets: Vec::new(),
            posted: Vec::new(),
            due_ms: Rc::default(),
            unwritten: VecDeque::new(),
        };
        part.drive();
        part
    }

    /// Lets the driver do the work that is due. Returns whether it has ended.
    fn drive(&mut self) -> bool {
        let polled = self
            .driving
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()));
        let wal = self.wal.borrow();
        let is_written = |(at, _): &mut (Position, RecordId)| wal.place_of(*at) < wal.written_end();
        while !wal.suspended() && self.unwritten.pop_front_if(is_written).is_some() {}
        polled.is_ready()
    }

    fn turn(&mut self, now_ms: Ms) {
        let response = |to: PushOutcome, result| _ = to.replace(Some(result));
        while self.pushes.has_queued() {
            let backlogs = Backlogs {
                adopted_bytes: 0,
                backlog_start: &|endpoint, target| self.delivery.backlog_from(endpoint, target),
            };
            self.pushes
                .advance(&mut self.wal.borrow_mut(), &backlogs, now_ms, response);
            self.driver.write_now();
        }
        let now = now(now_ms);
        let mut due_ms = self.deliver(now_ms);
        let mut write_at = self.driver.poll(self.files.now());
        if self.driver.is_busy() {
            self.drive();
            write_at = self.driver.poll(self.files.now());
        }
        if self.pushes.is_waiting() {
            self.pushes.respond_to_written(&self.wal.borrow(), response);
        }
        if let Some(write_at) = write_at {
            let pause = write_at.saturating_duration_since(self.files.now());
            due_ms = due_ms.min(now.monotonic_ms + pause.as_millis() as u64);
        }
        // A real shard also wakes up for the control loop's requests, once a second.
        self.due_ms
            .set(START_MS + due_ms.min(now.monotonic_ms + 1_000) as Ms);
    }

    /// Returns the monotonic time at which there is more to do.
    fn deliver(&mut self, now_ms: Ms) -> u64 {
        let now = now(now_ms);
        let wal = &mut *self.wal.borrow_mut();
        if wal.suspended() {
            self.delivery.send_sooner(now);
        }
        let mut due_ms = self.delivery.poll(wal, 0, now);
        while let Some(job) = self.delivery.take_job(wal, now) {
            self.delivery.finish_job(job.run(), wal, now);
            due_ms = 0;
        }
        for outlet in &mut self.outlets {
            while let Ok(outgoing) = outlet.requests.try_recv() {
                self.posted.push(Posted {
                    endpoint: outlet.endpoint.clone(),
                    outgoing,
                    responses: outlet.responses.clone(),
                    due_ms: self.due_ms.clone(),
                });
            }
        }
        due_ms
    }
}
