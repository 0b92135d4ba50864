//! Drives the queues of all endpoints: builds requests from the shard's log, and advances the
//! cursors as responses arrive.

pub mod aggregating;
mod feeder;
mod fences;
mod filter;
mod notices;
mod old_logs;
pub(crate) mod receivers;
pub mod routing;
mod succession;

pub use old_logs::{Job, JobDone};

use crate::interface::figures::{EndpointFigures, ShardFigures};
use crate::interface::options::ShardOptions;
use crate::interface::{FromShard, Link, ShardIndex};
use crate::log::shard_dir;
use feeder::{Feeder, reader};
use filter::RunningRules;
use notices::{Notices, report};
use old_logs::{OldShardLogs, Stage};
use ringscrape_config::StartAt;
use ringscrape_remote_write::internal::{Cause, EndpointQueue, Outgoing};
use ringscrape_remote_write::{Now, QueueOptions};
use ringscrape_wal::caps::Cap;
use ringscrape_wal::log::{EndpointCap, ShardLog};
use ringscrape_wal::scrape::Position;
use ringscrape_wal::storage::Storage;
use routing::Quotas;
use std::collections::{BTreeMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::task::{Context, Poll};
use succession::Continued;
use tokio::sync::mpsc;
use tracing::{error, warn};

/// The limit on requests per second for splitting rejected batches to find the bad series. It
/// applies per endpoint, to all shards together.
const ISOLATION_REQUESTS_PER_S: f64 = 100.0;

/// The pause before requests that did not fit into the channel are offered again.
const UNSENT_RETRY_MS: u64 = 10;

/// What the deliveries of one process share. Clones refer to the same state.
#[derive(Clone, Default)]
pub struct Commons {
    quotas: Arc<Quotas>,
    notices: Arc<Notices>,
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
/// logs' segment numbers must begin above those of all earlier logs. Once all shards have reported
/// the same `FromShard::OldLogsSent`, call `old_logs_sent` on each.
pub struct Delivery {
    storage: Arc<dyn Storage>,
    shard: usize,
    shard_count: usize,
    run_start: Position,
    dir: PathBuf,
    quotas: Arc<Quotas>,
    notices: Arc<Notices>,
    old_logs: OldShardLogs,
    /// The number of missing segments that were skipped by log readers that have since been
    /// dropped.
    skipped: u64,
    feeders: Vec<Feeder>,
    polled: Vec<Outgoing>,
    /// For each handover id: the targets whose samples are held back, and the log position from
    /// which they are held back.
    held_back: BTreeMap<u64, (Arc<[u64]>, Position)>,
    /// The endpoints that were down when the previous run ended.
    were_down: Arc<[String]>,
    trusts_cursors: bool,
    keeps_refused: bool,
    rules: Option<RunningRules>,
    /// Configured endpoints that cannot be applied until the log's recovery has loaded their read
    /// positions.
    links: Option<Vec<Link>>,
}

impl Delivery {
    /// Creates an empty set of queues. `run_start` is the log position of this run's first record.
    pub fn new(
        options: &ShardOptions,
        storage: Arc<dyn Storage>,
        run_start: Position,
        reports: mpsc::Sender<(ShardIndex, FromShard)>,
        Commons { quotas, notices }: Commons,
    ) -> Self {
        Self {
            shard: options.shard,
            shard_count: options.shard_count,
            run_start,
            dir: shard_dir(&options.storage_path, options.shard),
            old_logs: OldShardLogs::of(options, storage.clone(), reports),
            storage,
            quotas,
            notices,
            links: None,
            skipped: 0,
            feeders: Vec::new(),
            polled: Vec::new(),
            held_back: BTreeMap::new(),
            were_down: Arc::default(),
            trusts_cursors: false,
            keeps_refused: false,
            rules: None,
        }
    }

    /// See `Message::WereDown`.
    pub fn set_were_down(&mut self, endpoints: Arc<[String]>) {
        self.were_down = endpoints;
    }

    /// See `Message::TrustCursors`.
    pub fn trust_cursors(&mut self) {
        self.trusts_cursors = true;
    }

    /// See `Message::KeepRefused`.
    pub fn keep_refused(&mut self) {
        self.keeps_refused = true;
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
        let logs = &mut self.old_logs;
        logs.set_endpoints(named.clone(), now.unix_ms);
        let mut before = std::mem::take(&mut self.feeders);
        for ((link, named), continued) in links.into_iter().zip(named).zip(continued) {
            let identity = link.endpoint.identity.as_str();
            let known = before.iter().position(|feeder| {
                let have = feeder.endpoint.identity.as_str();
                have == identity
                    || matches!(&continued, Continued::Renamed(from) if **from == *have)
            });
            let mut known = known.map(|index| before.swap_remove(index));
            known.take_if(|one| {
                continued == Continued::Merged || !one.can_change_to(&link.endpoint)
            });
            let mut feeder = match known {
                Some(mut feeder) => {
                    if continued != Continued::Unchanged {
                        let dir = match feeder.stage {
                            Stage::Reading(dir) => logs.path(dir),
                            _ => &self.dir,
                        };
                        feeder.reader = reader(identity, &self.storage, dir);
                    }
                    if *feeder.endpoint != *link.endpoint {
                        feeder.queue.reconfigure(link.endpoint.clone(), now);
                        feeder.endpoint = link.endpoint;
                    }
                    if let Some(channel) = link.channel {
                        feeder.requests = channel.requests;
                        feeder.answers.insert(0, channel.answers);
                    }
                    feeder
                }
                None => {
                    let Some(channel) = link.channel else {
                        error!(
                            endpoint = identity,
                            "BUG: a new endpoint has no request channel"
                        );
                        continue;
                    };
                    let Some(cursor) = log.cursors().get(identity) else {
                        continue;
                    };
                    let options = QueueOptions {
                        endpoint: link.endpoint.clone(),
                        low_water: cursor.low_water,
                        highest_sent: cursor.highest_sent,
                        run_start: self.run_start,
                        isolation_requests_per_s: ISOLATION_REQUESTS_PER_S
                            / self.shard_count as f64,
                    };
                    let seats = routing::seats(&self.quotas, &link.endpoint);
                    let sharing = (seats, self.shard_count);
                    let parts = log.cursors().parts(identity);
                    let mut queue = EndpointQueue::new(options, &parts, sharing, now);
                    if !queue.has_parts() {
                        log.cursors_mut().set_parts(identity, &[]);
                    }
                    if let Some(form) = link.form {
                        queue.know_form(form);
                    }
                    if self.trusts_cursors || self.were_down.contains(&link.endpoint.identity) {
                        queue.trust_cursor();
                    }
                    // Tell the queue now which targets' samples to hold back, while it is still at
                    // its cursor in this run's log and has not switched to an old log.
                    for (handover, (targets, from)) in &self.held_back {
                        queue.hold(*handover, targets, *from);
                    }
                    let stage = logs.first_stage();
                    queue.set_live(stage == Stage::Live);
                    Feeder::new(
                        link.endpoint,
                        queue,
                        stage,
                        (&self.storage, &self.dir),
                        channel,
                    )
                }
            };
            let identity = feeder.endpoint.identity.as_str();
            let mut former = named.former;
            former.extend(log.cursors().inheritance(identity));
            former.retain(|former| !configured.contains(former));
            feeder.former = former;
            feeder.backfill_until = log.cursors().backfill_until(identity);
            feeder.set_wanted(logs);
            feeder.throttle.configure(&self.quotas, &feeder.endpoint);
            self.feeders.push(feeder);
        }
        log.set_endpoint_caps(self.endpoint_caps());
        for gone in before {
            self.skipped += gone.reader.segments_missing();
            let identity = &gone.endpoint.identity;
            if log.cursors().get(identity).is_none() {
                continue;
            } else if gone.is_drained() {
                log.cursors_mut().let_go(identity);
            } else {
                warn!(
                    endpoint = identity.as_str(),
                    "the endpoint was removed from the configuration with samples still unsent; \
                     they are kept on disk for 24 h in case it is added again"
                );
            }
        }
    }

    /// This shard's share of each endpoint's size and age limits.
    fn endpoint_caps(&self) -> Vec<EndpointCap> {
        let caps = self.feeders.iter().map(|feeder| {
            let queue = &feeder.endpoint.queue;
            let bytes_max = queue.disk_usage_bytes_max.div_ceil(self.shard_count as u64);
            let age_ms_max = i64::try_from(queue.sample_age_limit_ms).ok();
            EndpointCap {
                endpoint: feeder.endpoint.identity.as_str().into(),
                former: feeder.former.clone(),
                bytes_max: Some(bytes_max).filter(|max| *max > 0),
                age_ms_max: age_ms_max.filter(|max| *max > 0),
            }
        });
        caps.filter(|cap| cap.bytes_max.is_some() || cap.age_ms_max.is_some())
            .collect()
    }

    /// Tells the queues about samples that were deleted by their size or age limits.
    fn take_losses(&mut self, log: &mut ShardLog) {
        for loss in log.take_losses() {
            let cause = match loss.cap {
                Cap::EndpointAge => Cause::TooOld,
                _ => Cause::DiskUsage,
            };
            let mut queues = self.feeders.iter_mut();
            let feeder = queues.find(|feeder| *feeder.endpoint.identity == *loss.endpoint);
            if let Some(feeder) = feeder {
                let until = match feeder.stage {
                    Stage::Live => log.place_of(loss.until),
                    // The queue is reading a log of an earlier shard count, so it has nothing to
                    // skip. The endpoint's cursor in this run's log has already moved past the
                    // deleted samples.
                    _ => Position::default(),
                };
                feeder.queue.lose_by(until, cause, loss.samples);
            }
        }
    }

    /// Handles responses, reads the log, sends requests and advances the cursors. Returns the
    /// latest monotonic time for the next call. No new records are expected before
    /// `next_record_ms`.
    pub fn poll(&mut self, log: &mut ShardLog, next_record_ms: u64, now: Now) -> u64 {
        let mut wake_at_ms = u64::MAX;
        self.take_losses(log);
        let old_logs = &mut self.old_logs;
        for feeder in &mut self.feeders {
            feeder.take_answers(now);
            feeder.send_unsent(self.shard);
            feeder.queue.expect_none_before(next_record_ms);
            let free = match feeder.unsent.is_empty() {
                true => feeder.queue.requests_free(feeder.allowance),
                false => 0,
            };
            let free = feeder.throttle.allows(free, now.monotonic_ms);
            feeder.filter.set_rules(self.rules.as_ref());
            let polled = feeder.read(log, old_logs, now, free, &mut self.polled);
            wake_at_ms = wake_at_ms.min(feeder.throttle.spend(&self.polled, now.monotonic_ms));
            feeder.unsent.append(&mut self.polled);
            feeder.send_unsent(self.shard);
            if !(self.keeps_refused && feeder.queue.routing_stats(now).has_come_too_late) {
                feeder.move_cursor(log, old_logs);
            }
            let dir = match feeder.stage {
                Stage::Reading(dir) => old_logs.path(dir),
                _ => &self.dir,
            };
            for damage in feeder.reader.take_damage() {
                log.count_damage(std::slice::from_ref(&damage));
                warn!(
                    dir = %dir.display(), segment = damage.segment, from = damage.from,
                    to = damage.to, kind = ?damage.kind, "skipped a damaged part of the log"
                );
            }
            let error = feeder.reader.take_error();
            feeder.note_read_error(error.as_ref(), old_logs, now);
            for notice in feeder.queue.take_notices() {
                report(
                    &self.notices,
                    &feeder.endpoint,
                    self.shard,
                    &notice,
                    now.monotonic_ms,
                );
            }
            for event in feeder.queue.take_events() {
                routing::report(&feeder.endpoint, self.shard, &event);
            }
            feeder.at_end = polled.at_end;
            if feeder.progress.is_due(now.monotonic_ms) {
                let left = feeder.left(log, old_logs);
                feeder.progress.read(now.monotonic_ms, left.samples);
                if feeder.stage == Stage::Live {
                    feeder.queue.review(left.samples, log.end(), now);
                }
            }
            let missing = feeder.reader.segments_missing();
            if feeder.advance_stage(log, old_logs, self.run_start, &self.dir, now) {
                self.skipped += missing;
                wake_at_ms = now.monotonic_ms;
            }
            if !feeder.unsent.is_empty() {
                wake_at_ms = wake_at_ms.min(now.monotonic_ms + UNSENT_RETRY_MS);
            } else if polled.more {
                wake_at_ms = now.monotonic_ms;
            }
            wake_at_ms = wake_at_ms.min(polled.wake_at_ms.unwrap_or(u64::MAX));
        }
        wake_at_ms
    }

    /// Ready when a response has arrived without which a queue cannot go on sending. Other
    /// responses are left for the next call of `poll`.
    pub(crate) fn poll_answers(&mut self, context: &mut Context<'_>, now: Now) -> Poll<()> {
        let mut ready = Poll::Pending;
        for feeder in &mut self.feeders {
            let is_awaited = !feeder.at_end || feeder.queue.is_searching();
            if is_awaited && feeder.poll_answers(context, now) {
                ready = Poll::Ready(());
            }
        }
        ready
    }

    /// Sends batches without delay from now on, for shutdown.
    pub fn flush(&mut self) {
        for feeder in &mut self.feeders {
            feeder.queue.flush();
        }
    }

    /// For a while, sends partly filled batches sooner than usual, because targets have moved
    /// between nodes.
    pub fn hurry(&mut self, now: Now) {
        for feeder in &mut self.feeders {
            feeder.queue.hurry(now);
        }
    }

    /// Whether everything logged has been acknowledged, except by tenants that keep failing.
    pub fn may_stop(&self, now: Now) -> bool {
        self.feeders.iter().all(|feeder| feeder.may_stop(now))
    }

    /// The counters and gauges of each endpoint.
    pub fn endpoint_figures(&self, log: &ShardLog, now_ms: i64) -> Vec<EndpointFigures> {
        let figures = |feeder: &Feeder| {
            let stats = feeder.queue.stats();
            let queue = &feeder.endpoint.queue;
            EndpointFigures {
                left: feeder.left(log, &self.old_logs),
                samples_fewer_per_s: feeder.progress.samples_fewer_per_s(),
                is_drained: feeder.is_drained(),
                segment: (log.cursors().get(&feeder.endpoint.identity))
                    .map_or(0, |cursor| cursor.low_water.segment),
                inflow: Default::default(),
                requests_bound: feeder.bound,
                requests_bounds: (queue.requests_in_flight_min, queue.requests_in_flight_max),
                identity: feeder.endpoint.identity.clone(),
                url: feeder.endpoint.display_url(),
                lag_ms: stats.lag_ms(now_ms),
                answer: feeder.queue.answers().0.cloned(),
                error: feeder.queue.answers().1.cloned(),
                refused: feeder.queue.refused_series(),
                stats,
            }
        };
        self.feeders.iter().map(figures).collect()
    }

    /// Completes the figures of the scrapes and the log.
    pub fn add_figures(&self, figures: &mut ShardFigures, log: &ShardLog, now_ms: i64) {
        let sum = |of: fn(&Feeder) -> u64| self.feeders.iter().map(of).sum::<u64>();
        figures.damaged += self.skipped + sum(|feeder| feeder.reader.segments_missing());
        figures.endpoints = self.endpoint_figures(log, now_ms);
        figures.former_unreadable = self.old_logs.unreadable();
        figures.former_dirs = self.old_logs.dirs_left();
        let cached_bytes = sum(|feeder| feeder.queue.memory_bytes() as u64);
        figures.memory.insert("remote_write", cached_bytes);
    }

    /// The losses, tenants and limits of each endpoint.
    pub fn routing_figures(&self, now: Now) -> Vec<routing::Figures> {
        let figures = |feeder: &Feeder| routing::Figures {
            endpoint: feeder.endpoint.clone(),
            stats: feeder.queue.routing_stats(now),
            limit_reached: feeder.throttle.reached,
        };
        self.feeders.iter().map(figures).collect()
    }

    /// The next piece of blocking work on a log of an earlier shard count, if one is due.
    pub fn take_job(&mut self, log: &ShardLog, now: Now) -> Option<Job> {
        self.old_logs.take_job(log, now)
    }

    /// Takes the result of a job. The live `log` counts what was damaged or deleted unsent.
    pub fn finish_job(&mut self, done: JobDone, log: &mut ShardLog, now: Now) {
        self.old_logs.finish_job(done, log, now);
    }

    /// Whether a job has been taken and not finished.
    pub fn is_working(&self) -> bool {
        self.old_logs.is_working()
    }

    /// See `Message::OldLogsSent`.
    pub fn old_logs_sent(&mut self, endpoint: String, generation: u64) {
        self.old_logs.mark_sent_by_all(endpoint, generation);
    }

    /// Saves the cursors of the logs of earlier shard counts at a stop. Blocks on the disk.
    pub fn finish(&mut self, now: Now) {
        self.old_logs.finish(now.unix_ms);
    }

    /// Whether an endpoint has finished its backlog on disk and gone back to reading from memory
    /// since the last call.
    pub(crate) fn take_caught_up(&mut self) -> bool {
        let mut any = false;
        for feeder in &mut self.feeders {
            if feeder.reader.take_caught_up() {
                feeder.queue.sweep_derived();
                any = true;
            }
        }
        any
    }

    /// Frees the queues' cached data for `Block`s (shared series definitions) that no longer exist.
    pub fn sweep(&mut self) {
        for feeder in &mut self.feeders {
            feeder.filter.sweep();
            feeder.queue.sweep_derived();
        }
    }
}
