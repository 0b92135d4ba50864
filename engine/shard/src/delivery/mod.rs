//! Sends a shard's WALs to all endpoints: builds requests from the records, and advances the
//! cursors as responses arrive.
//!
//! - The *live* WAL is the one that the shard appends to. A *sealed* WAL was written with an
//!   earlier shard count, and is only read.
//! - Each endpoint has an `EndpointSender`, which has a `Feeder` (a queue and its reader) for each
//!   WAL.
//! - A *fence* holds back the records of targets that were handed over to this node, until their
//!   previous owner's samples have been sent.
//! - A *mark* is the end of a node's WALs at a handover. The new owner waits until the records
//!   before it are acknowledged.
//! - An *orphan* is the backlog of a removed endpoint that no configured endpoint continues.

pub mod aggregating;
mod feeder;
mod fence;
mod filter;
mod line;
mod notices;
mod old_wals;
mod order;
mod orphans;
pub(crate) mod receivers;
pub(crate) mod retired;
pub mod routing;
mod sender;
mod succession;
#[cfg(test)]
mod tests;
mod totals;

pub use old_wals::{OldWalJob, OldWalJobResult};
pub use orphans::Orphans;

use crate::interface::options::ShardOptions;
use crate::interface::stats::{EndpointStats, ShardStats};
use crate::interface::{FromShard, Link, ShardIndex};
use crate::log::{ledger::SampleLedger, resting::maybe_sent_until, shard_dir};
use feeder::{Feeder, OlderWalsWait};
use fence::Fence;
use line::PosterChannel;
use notices::NoticeLimiter;
use old_wals::SealedWals;
use ringscrape_config::{EndpointConfig, StartAt};
use ringscrape_remote_write::Now;
use ringscrape_remote_write::internal::QueueSettings;
use ringscrape_remote_write::internal::{
    EndpointQueue, EndpointReader, EqualEndpoints, Form, Registration, SampleAccounts, Watermarks,
};
use ringscrape_wal::cursor::CursorSet;
use ringscrape_wal::definition::Target;
use ringscrape_wal::log::{EndpointCap, Loss, ShardLog};
use ringscrape_wal::scrape::Position;
use ringscrape_wal::storage::Storage;
use routing::Quotas;
use sender::EndpointSender;
use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::task::{Context, Poll};
use succession::CursorChange;
use tokio::sync::mpsc;
use tracing::error;

/// The limit on requests per second for splitting rejected batches to find the bad series. It
/// applies per endpoint, to all shards together.
const ISOLATION_REQUESTS_PER_S: f64 = 100.0;

/// The state that all `Delivery` instances of one process share. Clones refer to the same state.
#[derive(Clone, Default)]
pub struct SharedDelivery {
    quotas: Arc<Quotas>,
    notices: Arc<NoticeLimiter>,
    pub(crate) watermarks: Watermarks,
    pub(crate) orphans: Arc<Orphans>,
    /// The sending progress of the sealed WALs, by storage path.
    sealed_progress: Arc<routing::Registry<PathBuf, old_wals::SealedProgress>>,
}

/// Sends one shard's WALs to all endpoints. It has no clock, thread or runtime of its own.
///
/// To drive it over a `ShardLog` that has adopted what its recovery found:
///
/// 1. Call `queue_endpoints`, and then `apply_endpoints`. Requests go to each link's `Requests`,
///    and responses are read from its channel, which needs no runtime.
/// 2. Call `poll` after each record, response or other call, and at the time that it returns.
/// 3. After each poll, run every `take_job` with `Job::run`, at once or on another thread, and pass
///    the result to `finish_job`.
/// 4. Keep the order between nodes with `hold_back`, `release`, `wal_end`, `unacknowledged` and
///    `behind`.
/// 5. To stop, call `flush`, poll until `may_stop`, and call `finish`.
///
/// All shards of a process get clones of one `SharedDelivery`. After a change of the shard count,
/// the new WALs' segment numbers must begin above those of all earlier WALs.
pub struct Delivery {
    context: QueueContext,
    old_wals: SealedWals,
    /// The number of missing segments that were skipped by queues that no longer exist.
    segments_skipped: u64,
    senders: Vec<EndpointSender>,
    /// The final counters of earlier queues, such as those of the shard that this one has replaced.
    earlier_counters: retired::FinalCounters,
    equal_endpoints: EqualEndpoints,
    /// Configured endpoints that cannot be applied until the WAL's recovery has loaded their read
    /// positions.
    queued_links: Option<Vec<Link>>,
    /// Makes the other queues that share the watermarks wait until all WALs of this shard have
    /// queues, because these may hold older samples.
    startup_hold: Option<Registration>,
}

/// The settings and state that all queues of a shard have in common.
struct QueueContext {
    shard: usize,
    shard_count: usize,
    storage: Arc<dyn Storage>,
    /// The shard's share of the memory limit, which its endpoints divide among them.
    memory_bytes: usize,
    endpoint_count: usize,
    /// The live WAL's directory.
    dir: PathBuf,
    /// Where this run began in the live WAL.
    run_start: Position,
    shared: SharedDelivery,
    /// The fences, by the id of their handover.
    fences: BTreeMap<u64, Fence>,
    keeps_refused: bool,
    is_flushing: bool,
    is_clustered: bool,
}

impl QueueContext {
    fn new_reader(&self, identity: &str, dir: &Path) -> EndpointReader {
        let bytes = self.memory_bytes / self.endpoint_count.max(1);
        EndpointReader::with_memory_limit(bytes, identity, self.storage.clone(), dir.to_owned())
    }

    /// Creates a feeder that begins at the endpoint's cursor in the WAL in `dir`. No earlier run
    /// can have sent the records from `run_start` on.
    fn new_feeder(
        &self,
        endpoint: &Arc<EndpointConfig>,
        form: Option<Form>,
        dir: &Path,
        cursors: &mut CursorSet,
        run_start: Position,
        now: Now,
    ) -> Option<Feeder> {
        let identity = &endpoint.identity;
        let cursor = cursors.get(identity)?;
        let options = QueueSettings {
            endpoint: endpoint.clone(),
            low_water: cursor.low_water,
            highest_sent: cursor.highest_sent,
            run_start: maybe_sent_until(cursors, identity, run_start),
            isolation_requests_per_s: ISOLATION_REQUESTS_PER_S / self.shard_count as f64,
        };
        let sharing = (
            routing::tenant_permits(&self.shared.quotas, endpoint),
            self.shard_count,
        );
        let mut queue = EndpointQueue::new(options, &cursors.parts(identity), sharing, now);
        if !queue.has_cursor_parts() {
            cursors.set_parts(identity, &[]);
        }
        queue.set_clustered(self.is_clustered);
        let searches =
            routing::get_or_create(&self.shared.quotas.isolation_rates, identity.clone());
        queue.share_search_limit(searches, ISOLATION_REQUESTS_PER_S);
        if let Some(form) = form {
            queue.set_known_form(form);
        }
        Some(Feeder::new(queue, self.new_reader(identity, dir)))
    }
}

impl Delivery {
    /// Creates an empty set of queues. `run_start` is the WAL position of this run's first record.
    pub fn new(
        options: &ShardOptions,
        storage: Arc<dyn Storage>,
        run_start: Position,
        reports: mpsc::Sender<(ShardIndex, FromShard)>,
        commons: SharedDelivery,
    ) -> Self {
        let board = routing::get_or_create(&commons.sealed_progress, options.storage_path.clone());
        Self {
            startup_hold: Some(commons.watermarks.hold_all_backlogs()),
            old_wals: SealedWals::new(options, storage.clone(), board, reports),
            context: QueueContext {
                shard: options.shard,
                shard_count: options.shard_count,
                storage,
                memory_bytes: usize::MAX,
                endpoint_count: 0,
                dir: shard_dir(&options.storage_path, options.shard),
                run_start,
                shared: commons,
                fences: BTreeMap::new(),
                keeps_refused: false,
                is_flushing: false,
                is_clustered: options.standstill_ms > 0,
            },
            queued_links: None,
            segments_skipped: 0,
            senders: Vec::new(),
            earlier_counters: BTreeMap::new(),
            equal_endpoints: EqualEndpoints::default(),
        }
    }

    /// See `Message::KeepRefused`.
    pub fn keep_refused(&mut self) {
        self.context.keeps_refused = true;
    }

    /// Stores a new list of endpoints until the WAL is recovered. The control loop sends an
    /// endpoint's channels only once, so the channels in a list that is replaced before it was
    /// applied are carried over.
    pub fn queue_endpoints(&mut self, mut links: Vec<Link>) {
        for before in self.queued_links.take().into_iter().flatten() {
            let same = |link: &&mut Link| link.endpoint.identity == before.endpoint.identity;
            if let Some(link) = links.iter_mut().find(same)
                && link.channel.is_none()
            {
                link.channel = before.channel;
            }
        }
        self.queued_links = Some(links);
    }

    pub(crate) fn has_queued_endpoints(&self) -> bool {
        self.queued_links.is_some()
    }

    /// Applies the queued endpoints once the WAL has loaded the cursors of previous runs.
    pub fn apply_endpoints(&mut self, wal: &mut ShardLog, now: Now) {
        if let Some(links) = self.queued_links.take_if(|_| wal.adopted()) {
            self.set_endpoints(links, wal, now);
        }
    }

    /// Applies the configured endpoints. The WAL must be recovered.
    ///
    /// An endpoint continues at its cursor, or at the cursor of a previous identity. A new one
    /// starts at the beginning of the WAL and gets the records routed to it, or all records with
    /// `start_at: oldest`. The cursor of a removed endpoint is kept for a day.
    fn set_endpoints(&mut self, links: Vec<Link>, wal: &mut ShardLog, now: Now) {
        for sender in &mut self.senders {
            sender.update_cursor(&self.context, wal, now);
        }
        self.context.endpoint_count = links.len();
        let start = wal.begin();
        let identities: Vec<&str> = links
            .iter()
            .map(|link| link.endpoint.identity.as_str())
            .collect();
        let named = succession::identities(links.iter().map(|link| &*link.endpoint));
        let configured: HashSet<Box<str>> = identities
            .iter()
            .map(|identity| Box::from(*identity))
            .collect();
        let continued = succession::continue_cursors(&named, wal.cursors_mut());
        for link in &links {
            let identity = link.endpoint.identity.as_str();
            let is_new = wal.cursors().get(identity).is_none();
            if is_new && link.endpoint.start_at == StartAt::Oldest && start < wal.end() {
                let end = wal.end();
                wal.cursors_mut().begin_backfill(identity, end);
            }
        }
        wal.cursors_mut().configure(identities, start, now.unix_ms);
        self.old_wals.set_endpoints(named.clone(), now.unix_ms);
        self.context
            .fences
            .values_mut()
            .for_each(|fence| fence.is_applied = false);
        let mut before = std::mem::take(&mut self.senders);
        for ((link, named), continued) in links.into_iter().zip(named).zip(continued) {
            let identity = link.endpoint.identity.as_str();
            let known = before.iter().position(|sender| {
                let have = sender.endpoint.identity.as_str();
                have == identity
                    || matches!(&continued, CursorChange::Renamed(from) if **from == *have)
            });
            let mut known = known.map(|index| before.swap_remove(index));
            known.take_if(|sender| {
                continued == CursorChange::Merged || !sender.can_change_to(&link.endpoint)
            });
            let mut sender = match (known, link.channel) {
                (Some(mut sender), channel) => {
                    channel
                        .into_iter()
                        .for_each(|channel| sender.channel.switch_to(channel));
                    sender
                }
                (None, Some(channel)) => {
                    let line =
                        PosterChannel::new(channel, link.endpoint.queue.requests_in_flight_min);
                    match self.open_sender(&link.endpoint, line, link.form, wal, now) {
                        Some(sender) => sender,
                        None => continue,
                    }
                }
                (None, None) => {
                    error!(
                        endpoint = identity,
                        "BUG: a new endpoint has no request channel"
                    );
                    continue;
                }
            };
            let mut former = named.former;
            former.extend(wal.cursors().inherited_entries(identity));
            former.retain(|former| !configured.contains(former));
            sender.configure(
                link.endpoint,
                former,
                &self.context,
                wal,
                &self.old_wals,
                now,
            );
            self.senders.push(sender);
        }
        self.earlier_counters
            .retain(|identity, _| configured.contains(&**identity));

        wal.set_endpoint_caps(self.endpoint_caps());
        self.old_wals.set_endpoint_caps(self.endpoint_caps());
        for gone in before {
            self.segments_skipped += gone.segments_missing();
            let identity = &gone.endpoint.identity;
            if gone.is_drained(&self.old_wals) && wal.cursors().get(identity).is_some() {
                wal.cursors_mut().let_go(identity);
            }
        }
    }

    /// Creates an endpoint's sender, with a queue that begins at the endpoint's cursor.
    fn open_sender(
        &self,
        endpoint: &Arc<EndpointConfig>,
        line: PosterChannel,
        form: Option<Form>,
        wal: &mut ShardLog,
        now: Now,
    ) -> Option<EndpointSender> {
        let mut live = self.context.new_feeder(
            endpoint,
            form,
            &self.context.dir,
            wal.cursors_mut(),
            self.context.run_start,
            now,
        )?;
        live.join_watermarks(&self.context.shared.watermarks, wal.segments(), now);
        live.queue.share_with(&self.equal_endpoints);
        let mut sender = EndpointSender::new(endpoint.clone(), live, line, form);
        self.context
            .fences
            .iter()
            .for_each(|(id, fence)| sender.hold(*id, fence));
        sender.ledger = SampleLedger::new(sender.backlog(wal, &self.old_wals).samples, wal.end());
        sender
            .ledger
            .add_recovered(wal.cursors_mut().take_backlog(&endpoint.identity));
        Some(sender)
    }

    /// Each endpoint's size and age limits.
    fn endpoint_caps(&self) -> Vec<EndpointCap> {
        let caps = self.senders.iter().map(|sender| {
            let queue = &sender.endpoint.queue;
            let age_ms_max = i64::try_from(queue.sample_age_limit_ms).ok();
            EndpointCap {
                endpoint: sender.endpoint.identity.as_str().into(),
                former: sender.former_identities.clone(),
                bytes_max: Some(queue.disk_usage_bytes_max).filter(|max| *max > 0),
                age_ms_max: age_ms_max.filter(|max| *max > 0),
            }
        });
        caps.filter(|cap| cap.bytes_max.is_some() || cap.age_ms_max.is_some())
            .collect()
    }

    /// Tells a queue about samples that were deleted by its size or age limit.
    fn record_loss(&mut self, wal: line::WalIndex, loss: &Loss, until: Position) {
        let mut outlets = self.senders.iter_mut();
        if let Some(sender) = outlets.find(|sender| *sender.endpoint.identity == *loss.endpoint) {
            sender.record_loss(wal, loss, until);
        }
    }

    fn feeders_mut(&mut self) -> impl Iterator<Item = &mut Feeder> {
        self.senders
            .iter_mut()
            .flat_map(EndpointSender::feeders_mut)
    }

    /// Handles responses, reads the WAL, sends requests and advances the cursors. Returns the
    /// latest monotonic time for the next call. No new records are expected before
    /// `next_record_ms`.
    pub fn poll(&mut self, wal: &mut ShardLog, next_record_ms: u64, now: Now) -> u64 {
        let mut wake_at_ms = u64::MAX;
        for loss in wal.take_losses() {
            self.record_loss(None, &loss, wal.place_of(loss.until));
        }
        for sender in &mut self.senders {
            let due_ms = sender.poll(&self.context, wal, &mut self.old_wals, next_record_ms, now);
            wake_at_ms = wake_at_ms.min(due_ms);
        }
        if self.restart_queues_past_fence(wal, now) {
            wake_at_ms = now.monotonic_ms;
        }
        self.startup_hold.take_if(|_| {
            let is_open = |sender: &EndpointSender| !sender.has_unopened_wals(&self.old_wals);
            self.old_wals.has_endpoints && self.senders.iter().all(is_open)
        });
        wake_at_ms
    }

    /// Makes the queues read their records from `storage`, with caches that suit the shard's share
    /// of the memory limit. Jobs keep using the blocking storage that was passed to `new`.
    pub(crate) fn reading_from(mut self, storage: Arc<dyn Storage>, memory_bytes: usize) -> Self {
        self.context.storage = storage;
        self.context.memory_bytes = memory_bytes;
        self
    }

    /// Ready when a response has arrived without which a queue cannot go on sending. Other
    /// responses are left for the next call of `poll`.
    pub(crate) fn poll_responses(&mut self, context: &mut Context<'_>, now: Now) -> Poll<()> {
        let mut ready = Poll::Pending;
        for sender in &mut self.senders {
            let is_awaited = |feeder: &Feeder| !feeder.is_at_end || feeder.queue.is_searching();
            let is_awaited = !sender.sealed.is_empty() || is_awaited(&sender.live);
            if is_awaited && sender.poll_responses(context, now) {
                ready = Poll::Ready(());
            }
        }
        ready
    }

    /// Sends batches without delay from now on, for shutdown.
    pub fn flush(&mut self) {
        self.context.is_flushing = true;
        for feeder in self.feeders_mut() {
            feeder.queue.flush();
        }
    }

    /// For a while, sends partly filled batches sooner than usual, because targets have moved
    /// between nodes.
    pub fn send_sooner(&mut self, now: Now) {
        for feeder in self.feeders_mut() {
            feeder.queue.send_early(now);
        }
    }

    /// Whether everything in the WALs has been acknowledged, except by tenants that keep failing.
    pub fn may_stop(&self, now: Now) -> bool {
        self.senders
            .iter()
            .flat_map(EndpointSender::feeders)
            .all(|feeder| feeder.may_stop(now))
    }

    /// See `EndpointQueue::backlog_from`. `None` if all of the endpoint's backlog counts.
    pub fn backlog_from(&self, endpoint: &str, target: &Target) -> Option<Position> {
        let mut outlets = self.senders.iter();
        let sender = outlets.find(|sender| sender.endpoint.identity.as_str() == endpoint)?;
        (sender.live.older_wals_wait != OlderWalsWait::All)
            .then(|| sender.live.queue.backlog_start(target))
    }

    /// The counters and gauges of each endpoint.
    pub fn endpoint_stats(&self, wal: &ShardLog, now_ms: i64) -> Vec<EndpointStats> {
        let stats = |sender: &EndpointSender| {
            let mut stats = sender.stats();
            if let Some((earlier, _)) = self.earlier_counters.get(&sender.endpoint.identity) {
                totals::add_counters(&mut stats, &earlier.stats);
            }
            let queue = &sender.endpoint.queue;
            EndpointStats {
                left: sender.backlog(wal, &self.old_wals),
                samples_fewer_per_s: sender.progress.samples_fewer_per_s(),
                is_drained: sender.is_drained(&self.old_wals),
                segment: wal
                    .cursors()
                    .get(&sender.endpoint.identity)
                    .map_or(0, |cursor| cursor.low_water.segment),
                inflow: Default::default(),
                requests_bound: sender.channel.in_flight_max,
                requests_bounds: (queue.requests_in_flight_min, queue.requests_in_flight_max),
                identity: sender.endpoint.identity.clone(),
                url: sender.endpoint.display_url(),
                lag_ms: stats.lag_ms(now_ms),
                answer: sender.responses().0.cloned(),
                error: sender.responses().1.cloned(),
                refused: sender
                    .feeders()
                    .flat_map(|feeder| feeder.queue.refused_series())
                    .collect(),
                stats,
            }
        };
        let inherited = self.inherited_stats().map(|(stats, _)| stats.clone());
        self.senders.iter().map(stats).chain(inherited).collect()
    }

    /// Adds the stats of the endpoints and the sealed WALs to those of the scrapes and the live
    /// WAL.
    pub fn add_stats(&self, stats: &mut ShardStats, wal: &ShardLog, now_ms: i64) {
        let missing = self.senders.iter().map(EndpointSender::segments_missing);
        stats.damaged += self.segments_skipped + missing.sum::<u64>();
        stats.endpoints = self.endpoint_stats(wal, now_ms);
        stats.former_unreadable = self.old_wals.unreadable();
        let lost = self.old_wals.orphans().map(|(_, lost)| lost);
        let lost = lost.sum::<u64>() + wal.cursors().orphaned_samples_lost();
        self.context
            .shared
            .orphans
            .set(&self.context.dir, self.orphans(wal), lost);
        stats.former_dirs = self.old_wals.dirs_left();
        stats.wal.segment_bytes += self.old_wals.bytes();
        let feeders = self.senders.iter().flat_map(EndpointSender::feeders);
        let cached_bytes = feeders
            .map(|feeder| feeder.queue.memory_bytes() as u64)
            .sum();
        stats.memory.insert("remote_write", cached_bytes);
    }

    /// The number of samples that each removed endpoint has left unsent in all WALs, if no other
    /// endpoint continues it.
    pub(crate) fn orphans(&self, wal: &ShardLog) -> BTreeMap<String, u64> {
        let old = self.old_wals.orphans().flat_map(|(orphans, _)| orphans);
        let old = old.map(|(endpoint, samples)| (endpoint.as_str(), *samples));
        let mut all = BTreeMap::new();
        for (endpoint, samples) in old.chain(wal.cursors().orphans()) {
            *all.entry(endpoint.to_owned()).or_default() += samples;
        }
        all
    }

    /// The losses, tenants and limits of each endpoint.
    pub fn routing_stats(&self, now: Now) -> Vec<routing::RoutedQueueStats> {
        let stats = |sender: &EndpointSender| {
            let stats = sender.routing_stats(now);
            let mut stats = routing::RoutedQueueStats {
                endpoint: sender.endpoint.clone(),
                books: sender.ledger.books(
                    SampleAccounts::of(&sender.stats(), &stats),
                    sender.endpoint.routing.spread.as_ref(),
                ),
                stats,
                limit_reached: sender.channel.throttle.times_limited,
            };
            if let Some((_, earlier)) = self.earlier_counters.get(&sender.endpoint.identity) {
                totals::add_routing_counters(&mut stats.stats, &earlier.stats);
                stats.books.add(&earlier.books);
                stats.limit_reached += earlier.limit_reached;
            }
            stats
        };
        let inherited = self.inherited_stats().map(|(_, stats)| stats.clone());
        self.senders.iter().map(stats).chain(inherited).collect()
    }

    /// The next piece of blocking work on a WAL of an earlier shard count, if one is due.
    pub fn take_job(&mut self, wal: &ShardLog, now: Now) -> Option<OldWalJob> {
        let endpoints = self.senders.iter().map(|sender| sender.endpoint.clone());
        self.old_wals.take_job(wal, endpoints, now)
    }

    /// Applies the result of a job. Damage and lost samples are added to the stats of the live
    /// `wal`.
    pub fn finish_job(&mut self, done: OldWalJobResult, wal: &mut ShardLog, now: Now) {
        for loss in &done.losses {
            self.record_loss(Some(done.dir_index), loss, loss.until);
        }
        self.old_wals.finish_job(done, wal, now);
    }

    /// Whether a job has been taken and not finished.
    pub fn is_working(&self) -> bool {
        self.old_wals.is_working()
    }

    /// Saves the cursors of the WALs of earlier shard counts at a stop. Blocks on the disk.
    pub fn finish(&mut self, now: Now) {
        self.old_wals.finish(now.unix_ms);
        self.context.shared.orphans.shard_stopped(&self.context.dir);
    }

    /// Whether an endpoint has finished its backlog on disk and gone back to reading from memory
    /// since the last call.
    pub(crate) fn take_caught_up(&mut self) -> bool {
        let mut any = false;
        for feeder in self.feeders_mut() {
            if feeder.reader.take_caught_up() {
                feeder.queue.sweep_caches();
                any = true;
            }
        }
        any
    }

    /// Frees the queues' cached data for `Block`s (shared series definitions) that no longer exist.
    pub fn sweep(&mut self) {
        for feeder in self.feeders_mut() {
            feeder.filter.sweep(feeder.queue.cursor().0);
            feeder.queue.sweep_caches();
        }
    }
}
