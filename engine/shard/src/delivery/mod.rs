//! Drives the queues of all endpoints: builds requests from the shard's logs, and advances the
//! cursors as responses arrive.

pub mod aggregating;
mod feeder;
mod fence;
mod filter;
mod line;
mod notices;
mod old_logs;
mod order;
mod orphans;
mod outlet;
pub(crate) mod receivers;
pub(crate) mod retired;
pub mod routing;
mod succession;
#[cfg(test)]
mod tests;
mod totals;

pub use old_logs::{Job, JobDone};
pub use orphans::Orphans;

use crate::interface::figures::{EndpointFigures, ShardFigures};
use crate::interface::options::ShardOptions;
use crate::interface::{FromShard, Link, ShardIndex};
use crate::log::{ledger::Ledger, resting::doubt_end, shard_dir};
use feeder::{Feeder, Waiting};
use fence::Fence;
use line::Line;
use notices::Notices;
use old_logs::OldShardLogs;
use outlet::Outlet;
use ringscrape_config::{Endpoint, StartAt};
use ringscrape_remote_write::internal::{
    Books, EndpointQueue, EndpointReader, EqualEndpoints, Form, Fronts, Member,
};
use ringscrape_remote_write::{Now, QueueOptions};
use ringscrape_wal::cursor::CursorSet;
use ringscrape_wal::definition::Target;
use ringscrape_wal::log::{EndpointCap, Loss, ShardLog};
use ringscrape_wal::scrape::Position;
use ringscrape_wal::storage::Storage;
use routing::Quotas;
use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::task::{Context, Poll};
use succession::Continued;
use tokio::sync::mpsc;
use tracing::error;

/// The limit on requests per second for splitting rejected batches to find the bad series. It
/// applies per endpoint, to all shards together.
const ISOLATION_REQUESTS_PER_S: f64 = 100.0;

/// What the deliveries of one process share. Clones refer to the same state.
#[derive(Clone, Default)]
pub struct Commons {
    quotas: Arc<Quotas>,
    notices: Arc<Notices>,
    pub(crate) fronts: Fronts,
    pub(crate) orphans: Arc<Orphans>,
    /// By storage path.
    boards: Arc<routing::Registry<PathBuf, old_logs::Board>>,
}

/// Sends one shard's logs to all endpoints. It has no clock, thread or runtime of its own.
///
/// To drive it over a `ShardLog` that has adopted what its recovery found:
///
/// 1. Call `queue_endpoints`, and then `apply_endpoints`. Requests go to each link's `Requests`,
///    and answers are read from its channel, which needs no runtime.
/// 2. Call `poll` after each record, answer or other call, and at the time that it returns.
/// 3. After each poll, run every `take_job` with `Job::run`, at once or on another thread, and pass
///    the result to `finish_job`.
/// 4. Keep the order between nodes with `hold_back`, `release`, `log_end`, `lacking` and `behind`.
/// 5. To stop, call `flush`, poll until `may_stop`, and call `finish`.
///
/// All shards of a process get clones of one `Commons`. After a change of the shard count, the new
/// logs' segment numbers must begin above those of all earlier logs.
pub struct Delivery {
    site: Site,
    old_logs: OldShardLogs,
    /// The number of missing segments that were skipped for endpoints that are gone.
    skipped: u64,
    outlets: Vec<Outlet>,
    /// Those of the shard that this one has replaced.
    earlier: retired::Counters,
    equal_endpoints: EqualEndpoints,
    /// Configured endpoints that cannot be applied until the log's recovery has loaded their read
    /// positions.
    links: Option<Vec<Link>>,
    /// Keeps other backlogs waiting until all logs of this shard have queues.
    opening: Option<Member>,
}

/// What applies to all queues of a shard.
struct Site {
    shard: usize,
    shard_count: usize,
    storage: Arc<dyn Storage>,
    /// The shard's share of the memory limit, which its endpoints divide among them.
    memory_bytes: usize,
    endpoint_count: usize,
    /// The live log's directory.
    dir: PathBuf,
    /// Where this run began in the live log.
    run_start: Position,
    commons: Commons,
    /// By the id of their handover.
    fences: BTreeMap<u64, Fence>,
    keeps_refused: bool,
    is_flushing: bool,
    is_clustered: bool,
}

impl Site {
    fn reader(&self, identity: &str, dir: &Path) -> EndpointReader {
        let bytes = self.memory_bytes / self.endpoint_count.max(1);
        EndpointReader::within(bytes, identity, self.storage.clone(), dir.to_owned())
    }

    /// Makes a feeder that begins at the endpoint's cursor in the log in `dir`. No earlier run can
    /// have sent what follows `run_start`.
    fn feeder(
        &self,
        endpoint: &Arc<Endpoint>,
        form: Option<Form>,
        (dir, cursors, run_start): (&Path, &mut CursorSet, Position),
        now: Now,
    ) -> Option<Feeder> {
        let identity = &endpoint.identity;
        let cursor = cursors.get(identity)?;
        let options = QueueOptions {
            endpoint: endpoint.clone(),
            low_water: cursor.low_water,
            highest_sent: cursor.highest_sent,
            run_start: doubt_end(cursors, identity, run_start),
            isolation_requests_per_s: ISOLATION_REQUESTS_PER_S / self.shard_count as f64,
        };
        let sharing = (
            routing::seats(&self.commons.quotas, endpoint),
            self.shard_count,
        );
        let mut queue = EndpointQueue::new(options, &cursors.parts(identity), sharing, now);
        if !queue.has_parts() {
            cursors.set_parts(identity, &[]);
        }
        queue.set_clustered(self.is_clustered);
        let searches = routing::shared(&self.commons.quotas.searches, identity.clone());
        queue.share_searches(searches, ISOLATION_REQUESTS_PER_S);
        if let Some(form) = form {
            queue.know_form(form);
        }
        Some(Feeder::new(queue, self.reader(identity, dir)))
    }
}

impl Delivery {
    /// Creates an empty set of queues. `run_start` is the log position of this run's first record.
    pub fn new(
        options: &ShardOptions,
        storage: Arc<dyn Storage>,
        run_start: Position,
        reports: mpsc::Sender<(ShardIndex, FromShard)>,
        commons: Commons,
    ) -> Self {
        let board = routing::shared(&commons.boards, options.storage_path.clone());
        Self {
            opening: Some(commons.fronts.expect_more()),
            old_logs: OldShardLogs::new(options, storage.clone(), board, reports),
            site: Site {
                shard: options.shard,
                shard_count: options.shard_count,
                storage,
                memory_bytes: usize::MAX,
                endpoint_count: 0,
                dir: shard_dir(&options.storage_path, options.shard),
                run_start,
                commons,
                fences: BTreeMap::new(),
                keeps_refused: false,
                is_flushing: false,
                is_clustered: options.standstill_ms > 0,
            },
            links: None,
            skipped: 0,
            outlets: Vec::new(),
            earlier: BTreeMap::new(),
            equal_endpoints: EqualEndpoints::default(),
        }
    }

    /// See `Message::KeepRefused`.
    pub fn keep_refused(&mut self) {
        self.site.keeps_refused = true;
    }

    /// Stores a new list of endpoints until the log is recovered. The control loop sends an
    /// endpoint's channels only once, so the channels in a list that is replaced before it was
    /// applied are carried over.
    pub fn queue_endpoints(&mut self, mut links: Vec<Link>) {
        for before in self.links.take().into_iter().flatten() {
            let same = |link: &&mut Link| link.endpoint.identity == before.endpoint.identity;
            if let Some(link) = links.iter_mut().find(same)
                && link.channel.is_none()
            {
                link.channel = before.channel;
            }
        }
        self.links = Some(links);
    }

    pub(crate) fn has_queued_endpoints(&self) -> bool {
        self.links.is_some()
    }

    /// Applies the queued endpoints once the log has loaded the cursors of previous runs.
    pub fn apply_endpoints(&mut self, log: &mut ShardLog, now: Now) {
        if let Some(links) = self.links.take_if(|_| log.adopted()) {
            self.set_endpoints(links, log, now);
        }
    }

    /// Applies the configured endpoints. The log must be recovered.
    ///
    /// An endpoint continues at its cursor, or at the cursor of a previous identity. A new one
    /// starts at the beginning of the log and gets the records routed to it, or all records with
    /// `start_at: oldest`. The cursor of a removed endpoint is kept for a day.
    fn set_endpoints(&mut self, links: Vec<Link>, log: &mut ShardLog, now: Now) {
        for outlet in &mut self.outlets {
            outlet.update_cursor(&self.site, log, now);
        }
        self.site.endpoint_count = links.len();
        let start = log.begin();
        let identities: Vec<&str> = links
            .iter()
            .map(|link| link.endpoint.identity.as_str())
            .collect();
        let named = succession::identities(links.iter().map(|link| &*link.endpoint));
        let configured: HashSet<Box<str>> = identities.iter().map(|one| Box::from(*one)).collect();
        let continued = succession::continue_cursors(&named, log.cursors_mut());
        for link in &links {
            let identity = link.endpoint.identity.as_str();
            let is_new = log.cursors().get(identity).is_none();
            if is_new && link.endpoint.start_at == StartAt::Oldest && start < log.end() {
                let end = log.end();
                log.cursors_mut().begin_backfill(identity, end);
            }
        }
        log.cursors_mut().configure(identities, start, now.unix_ms);
        self.old_logs.set_endpoints(named.clone(), now.unix_ms);
        (self.site.fences.values_mut()).for_each(|one| one.is_applied = false);
        let mut before = std::mem::take(&mut self.outlets);
        for ((link, named), continued) in links.into_iter().zip(named).zip(continued) {
            let identity = link.endpoint.identity.as_str();
            let known = before.iter().position(|outlet| {
                let have = outlet.endpoint.identity.as_str();
                have == identity
                    || matches!(&continued, Continued::Renamed(from) if **from == *have)
            });
            let mut known = known.map(|index| before.swap_remove(index));
            known.take_if(|one| {
                continued == Continued::Merged || !one.can_change_to(&link.endpoint)
            });
            let mut outlet = match (known, link.channel) {
                (Some(mut outlet), channel) => {
                    channel
                        .into_iter()
                        .for_each(|one| outlet.line.switch_to(one));
                    outlet
                }
                (None, Some(channel)) => {
                    let line = Line::new(channel, link.endpoint.queue.requests_in_flight_min);
                    match self.open_outlet(&link.endpoint, (line, link.form), log, now) {
                        Some(outlet) => outlet,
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
            former.extend(log.cursors().inheritance(identity));
            former.retain(|former| !configured.contains(former));
            outlet.configure(
                (link.endpoint, former),
                &self.site,
                (log, &self.old_logs),
                now,
            );
            self.outlets.push(outlet);
        }
        self.earlier
            .retain(|identity, _| configured.contains(&**identity));

        log.set_endpoint_caps(self.endpoint_caps());
        self.old_logs.set_endpoint_caps(self.endpoint_caps());
        for gone in before {
            self.skipped += gone.segments_missing();
            let identity = &gone.endpoint.identity;
            if gone.is_drained(&self.old_logs) && log.cursors().get(identity).is_some() {
                log.cursors_mut().let_go(identity);
            }
        }
    }

    /// Makes queues that begin at the endpoint's cursor.
    fn open_outlet(
        &self,
        endpoint: &Arc<Endpoint>,
        (line, form): (Line, Option<Form>),
        log: &mut ShardLog,
        now: Now,
    ) -> Option<Outlet> {
        let place = (&*self.site.dir, log.cursors_mut(), self.site.run_start);
        let mut live = self.site.feeder(endpoint, form, place, now)?;
        live.join(&self.site.commons.fronts, log.segments(), now);
        live.queue.share_with(&self.equal_endpoints);
        let mut outlet = Outlet::new(endpoint.clone(), live, line, form);
        (self.site.fences.iter()).for_each(|(id, fence)| outlet.hold(*id, fence));
        outlet.ledger = Ledger::new(outlet.left(log, &self.old_logs).samples, log.end());
        (outlet.ledger).add_recovered(log.cursors_mut().take_backlog(&endpoint.identity));
        Some(outlet)
    }

    /// Each endpoint's size and age limits.
    fn endpoint_caps(&self) -> Vec<EndpointCap> {
        let caps = self.outlets.iter().map(|outlet| {
            let queue = &outlet.endpoint.queue;
            let age_ms_max = i64::try_from(queue.sample_age_limit_ms).ok();
            EndpointCap {
                endpoint: outlet.endpoint.identity.as_str().into(),
                former: outlet.former.clone(),
                bytes_max: Some(queue.disk_usage_bytes_max).filter(|max| *max > 0),
                age_ms_max: age_ms_max.filter(|max| *max > 0),
            }
        });
        caps.filter(|cap| cap.bytes_max.is_some() || cap.age_ms_max.is_some())
            .collect()
    }

    /// Tells a queue about samples that were deleted by its size or age limit.
    fn lose(&mut self, log: line::LogIndex, loss: &Loss, until: Position) {
        let mut outlets = self.outlets.iter_mut();
        if let Some(outlet) = outlets.find(|one| *one.endpoint.identity == *loss.endpoint) {
            outlet.lose(log, loss, until);
        }
    }

    fn feeders_mut(&mut self) -> impl Iterator<Item = &mut Feeder> {
        self.outlets.iter_mut().flat_map(Outlet::feeders_mut)
    }

    /// Handles responses, reads the log, sends requests and advances the cursors. Returns the
    /// latest monotonic time for the next call. No new records are expected before
    /// `next_record_ms`.
    pub fn poll(&mut self, log: &mut ShardLog, next_record_ms: u64, now: Now) -> u64 {
        let mut wake_at_ms = u64::MAX;
        for loss in log.take_losses() {
            self.lose(None, &loss, log.place_of(loss.until));
        }
        for outlet in &mut self.outlets {
            let logs = (&mut *log, &mut self.old_logs);
            wake_at_ms = wake_at_ms.min(outlet.poll(&self.site, logs, next_record_ms, now));
        }
        if self.take_back_unfenced(log, now) {
            wake_at_ms = now.monotonic_ms;
        }
        self.opening.take_if(|_| {
            let is_open = |outlet: &Outlet| !outlet.awaits_opening(&self.old_logs);
            self.old_logs.has_endpoints && self.outlets.iter().all(is_open)
        });
        wake_at_ms
    }

    /// Makes the queues read their records from `storage`, with caches that suit the shard's share
    /// of the memory limit. Jobs keep the storage that may block.
    pub(crate) fn reading_from(mut self, storage: Arc<dyn Storage>, memory_bytes: usize) -> Self {
        (self.site.storage, self.site.memory_bytes) = (storage, memory_bytes);
        self
    }

    /// Ready when a response has arrived without which a queue cannot go on sending. Other
    /// responses are left for the next call of `poll`.
    pub(crate) fn poll_answers(&mut self, context: &mut Context<'_>, now: Now) -> Poll<()> {
        let mut ready = Poll::Pending;
        for outlet in &mut self.outlets {
            let is_awaited = |one: &Feeder| !one.at_end || one.queue.is_searching();
            let is_awaited = !outlet.sealed.is_empty() || is_awaited(&outlet.live);
            if is_awaited && outlet.poll_answers(context, now) {
                ready = Poll::Ready(());
            }
        }
        ready
    }

    /// Sends batches without delay from now on, for shutdown.
    pub fn flush(&mut self) {
        self.site.is_flushing = true;
        for feeder in self.feeders_mut() {
            feeder.queue.flush();
        }
    }

    /// For a while, sends partly filled batches sooner than usual, because targets have moved
    /// between nodes.
    pub fn hurry(&mut self, now: Now) {
        for feeder in self.feeders_mut() {
            feeder.queue.hurry(now);
        }
    }

    /// Whether everything logged has been acknowledged, except by tenants that keep failing.
    pub fn may_stop(&self, now: Now) -> bool {
        self.outlets
            .iter()
            .flat_map(Outlet::feeders)
            .all(|feeder| feeder.may_stop(now))
    }

    /// See `EndpointQueue::backlog_from`. `None` if all of the endpoint's backlog counts.
    pub fn backlog_from(&self, endpoint: &str, target: &Target) -> Option<Position> {
        let mut outlets = self.outlets.iter();
        let outlet = outlets.find(|one| one.endpoint.identity.as_str() == endpoint)?;
        (outlet.live.waiting != Waiting::All).then(|| outlet.live.queue.backlog_from(target))
    }

    /// The counters and gauges of each endpoint.
    pub fn endpoint_figures(&self, log: &ShardLog, now_ms: i64) -> Vec<EndpointFigures> {
        let figures = |outlet: &Outlet| {
            let mut stats = outlet.stats();
            if let Some((earlier, _)) = self.earlier.get(&outlet.endpoint.identity) {
                totals::add_counters(&mut stats, &earlier.stats);
            }
            let queue = &outlet.endpoint.queue;
            EndpointFigures {
                left: outlet.left(log, &self.old_logs),
                samples_fewer_per_s: outlet.progress.samples_fewer_per_s(),
                is_drained: outlet.is_drained(&self.old_logs),
                segment: (log.cursors().get(&outlet.endpoint.identity))
                    .map_or(0, |cursor| cursor.low_water.segment),
                inflow: Default::default(),
                requests_bound: outlet.line.bound,
                requests_bounds: (queue.requests_in_flight_min, queue.requests_in_flight_max),
                identity: outlet.endpoint.identity.clone(),
                url: outlet.endpoint.display_url(),
                lag_ms: stats.lag_ms(now_ms),
                answer: outlet.answers().0.cloned(),
                error: outlet.answers().1.cloned(),
                refused: outlet
                    .feeders()
                    .flat_map(|one| one.queue.refused_series())
                    .collect(),
                stats,
            }
        };
        let inherited = self.inherited_figures().map(|(figures, _)| figures.clone());
        self.outlets.iter().map(figures).chain(inherited).collect()
    }

    /// Completes the figures of the scrapes and the log.
    pub fn add_figures(&self, figures: &mut ShardFigures, log: &ShardLog, now_ms: i64) {
        let missing = self.outlets.iter().map(Outlet::segments_missing);
        figures.damaged += self.skipped + missing.sum::<u64>();
        figures.endpoints = self.endpoint_figures(log, now_ms);
        figures.former_unreadable = self.old_logs.unreadable();
        let lost = self.old_logs.orphans().map(|(_, lost)| lost);
        let lost = lost.sum::<u64>() + log.cursors().orphaned_samples_lost();
        (self.site.commons.orphans).set(&self.site.dir, self.orphans(log), lost);
        figures.former_dirs = self.old_logs.dirs_left();
        figures.log.segment_bytes += self.old_logs.bytes();
        let feeders = self.outlets.iter().flat_map(Outlet::feeders);
        let cached_bytes = feeders.map(|one| one.queue.memory_bytes() as u64).sum();
        figures.memory.insert("remote_write", cached_bytes);
    }

    /// The samples of each backlog without a successor, in all logs.
    pub(crate) fn orphans(&self, log: &ShardLog) -> BTreeMap<String, u64> {
        let old = self.old_logs.orphans().flat_map(|(orphans, _)| orphans);
        let old = old.map(|(endpoint, samples)| (endpoint.as_str(), *samples));
        let mut all = BTreeMap::new();
        for (endpoint, samples) in old.chain(log.cursors().orphans()) {
            *all.entry(endpoint.to_owned()).or_default() += samples;
        }
        all
    }

    /// The losses, tenants and limits of each endpoint.
    pub fn routing_figures(&self, now: Now) -> Vec<routing::Figures> {
        let figures = |outlet: &Outlet| {
            let stats = outlet.routing_stats(now);
            let mut figures = routing::Figures {
                endpoint: outlet.endpoint.clone(),
                books: outlet.ledger.books(
                    Books::of(&outlet.stats(), &stats),
                    outlet.endpoint.routing().spread.as_ref(),
                ),
                stats,
                limit_reached: outlet.line.throttle.reached,
            };
            if let Some((_, earlier)) = self.earlier.get(&outlet.endpoint.identity) {
                totals::add_routing_counters(&mut figures.stats, &earlier.stats);
                figures.books.add(&earlier.books);
                figures.limit_reached += earlier.limit_reached;
            }
            figures
        };
        let inherited = self.inherited_figures().map(|(_, figures)| figures.clone());
        self.outlets.iter().map(figures).chain(inherited).collect()
    }

    /// The next piece of blocking work on a log of an earlier shard count, if one is due.
    pub fn take_job(&mut self, log: &ShardLog, now: Now) -> Option<Job> {
        let endpoints = self.outlets.iter().map(|one| one.endpoint.clone());
        self.old_logs.take_job(log, endpoints, now)
    }

    /// Takes the result of a job. The live `log` counts what was damaged or deleted unsent.
    pub fn finish_job(&mut self, done: JobDone, log: &mut ShardLog, now: Now) {
        for loss in &done.losses {
            self.lose(Some(done.dir), loss, loss.until);
        }
        self.old_logs.finish_job(done, log, now);
    }

    /// Whether a job has been taken and not finished.
    pub fn is_working(&self) -> bool {
        self.old_logs.is_working()
    }

    /// Saves the cursors of the logs of earlier shard counts at a stop. Blocks on the disk.
    pub fn finish(&mut self, now: Now) {
        self.old_logs.finish(now.unix_ms);
        self.site.commons.orphans.end(&self.site.dir);
    }

    /// Whether an endpoint has finished its backlog on disk and gone back to reading from memory
    /// since the last call.
    pub(crate) fn take_caught_up(&mut self) -> bool {
        let mut any = false;
        for feeder in self.feeders_mut() {
            if feeder.reader.take_caught_up() {
                feeder.queue.sweep_derived();
                any = true;
            }
        }
        any
    }

    /// Frees the queues' cached data for `Block`s (shared series definitions) that no longer exist.
    pub fn sweep(&mut self) {
        for feeder in self.feeders_mut() {
            feeder.filter.sweep(feeder.queue.cursor().0);
            feeder.queue.sweep_derived();
        }
    }
}
