//! Sends the log in a storage directory that no running node uses. It starts shards without targets
//! to do so.

use super::Endpoints;
use crate::control::shards::{Shards, collect};
use crate::options::RunError;
use crate::storage::{Storage, former_logs};
use ringscrape_config::Endpoint;
use ringscrape_metrics::{EndpointFigures, ShardFigures};
use ringscrape_runtime::clock;
use ringscrape_shard::executor::Io;
use ringscrape_shard::internal::routing::Figures;
use ringscrape_shard::internal::{MAILBOX_MESSAGES_MAX, Message, ShardHandle, Shared, aggregating};
use ringscrape_shard::log::SyncPolicy;
use ringscrape_shard::{OldShardLog, ShardOptions};
use ringscrape_wal::caps::CapUse;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

const POLL: Duration = Duration::from_millis(250);

/// The figures of each shard's queue for each endpoint, in some logs.
#[derive(Debug, Clone, Default)]
pub(crate) struct LogFigures {
    pub(crate) endpoints: Vec<EndpointFigures>,
    pub(crate) queues: Vec<Figures>,
    pub(crate) caps: Vec<CapUse>,
    /// The size of a single log.
    pub(crate) bytes: u64,
    /// The samples that retention has deleted, by size and by age.
    pub(crate) deleted: (u64, u64),
}

impl LogFigures {
    fn of(shards: Vec<(ShardFigures, Vec<Figures>)>) -> Self {
        let mut all = Self::default();
        for (shard, queues) in shards {
            all.endpoints.extend(shard.endpoints);
            all.queues.extend(queues);
            all.caps.extend(shard.caps);
            all.bytes += shard.log.segment_bytes;
            all.add_deleted((
                shard.log.samples_dropped_bytes,
                shard.log.samples_dropped_age,
            ));
        }
        all
    }

    pub(crate) fn add_deleted(&mut self, (by_size, by_age): (u64, u64)) {
        self.deleted = (self.deleted.0 + by_size, self.deleted.1 + by_age);
    }

    /// Adds the counters of a log that has nothing left to send.
    pub(crate) fn add_closed(&mut self, mut log: Self) {
        log.queues.iter_mut().for_each(Figures::close);
        for one in &mut log.endpoints {
            (one.is_drained, one.lag_ms, one.answer) = (true, 0, None);
            let stats = &mut one.stats;
            (stats.samples_pending, stats.batches_pending) = (0, 0);
            (stats.requests_in_flight, stats.timestamp_ms_oldest_pending) = (0, None);
        }
        self.add_deleted(log.deleted);
        self.endpoints.extend(log.endpoints);
        self.queues.extend(log.queues);
    }

    /// Adds them to the answers of the node's own shards to `Message::Metrics`.
    pub(in crate::control) fn and(
        self,
        own: Vec<(ShardFigures, Vec<Figures>)>,
    ) -> (Vec<ShardFigures>, Vec<Vec<Figures>>) {
        let (mut shards, mut queues): (Vec<_>, Vec<_>) = own.into_iter().unzip();
        if let Some(last) = shards.last_mut() {
            last.endpoints.extend(self.endpoints);
            last.caps.extend(self.caps);
            last.log.samples_dropped_bytes += self.deleted.0;
            last.log.samples_dropped_age += self.deleted.1;
        }
        queues.push(self.queues);
        (shards, queues)
    }

    /// Whether samples are unsent. Once retention has deleted all of a log and counted it as lost,
    /// the requests that a dead endpoint's queues keep repeating do not count.
    pub(crate) fn has_backlog(&self) -> bool {
        let is_deleted =
            self.deleted != (0, 0) && self.endpoints.iter().all(|one| one.left.bytes == 0);
        !is_deleted && !self.lacking().is_empty()
    }

    /// The identities of the endpoints that have unsent or held-back samples.
    pub(crate) fn lacking(&self) -> BTreeSet<&str> {
        let lacking = (self.endpoints.iter()).filter(|one| !one.is_drained || one.lag_ms > 0);
        lacking.map(|one| one.identity.as_str()).collect()
    }
}

/// The shards that read and send one log.
pub(crate) struct LogSender {
    pub(in crate::control) shards: Shards,
    pub(in crate::control) endpoints: Endpoints,
    _lock: Storage,
}

impl LogSender {
    /// Why opening a log takes too long.
    pub(crate) const UNREADABLE: &str =
        "the WAL cannot be read; `ringscrape wal verify` names the files";

    /// Locks the directory and opens its log. Samples above `age_ms_max` are deleted, unless it
    /// is 0.
    ///
    /// # Errors
    /// It holds no log or is in use, or a thread cannot be started.
    pub(crate) fn open(path: &Path, shared: &Shared, age_ms_max: u64) -> Result<Self, RunError> {
        let shard_count = Storage::shard_count(path)?;
        let storage = Storage::lock(path)?;
        let former: Arc<[OldShardLog]> = former_logs(path, shard_count, true)?.into();
        let (reports, reported) = mpsc::channel(MAILBOX_MESSAGES_MAX);
        let start = |shard| {
            let options = ShardOptions {
                shard,
                shard_count,
                // io_uring would need locked memory, which the node's own shards may have used up.
                io: Io::Epoll,
                core: None,
                former: former.clone(),
                storage_path: path.to_owned(),
                sync: SyncPolicy::Never,
                retention_bytes_max: 0,
                retention_age_ms_max: age_ms_max,
                connections_max: 1,
                standstill_ms: 0,
            };
            let thread = ShardHandle::start(options, shared.clone(), reports.clone(), []);
            thread.map_err(|reason| RunError::start("a sender", &reason))
        };
        let threads = (0..shard_count).map(start).collect::<Result<_, _>>()?;
        Ok(Self {
            shards: Shards::new(threads, reported, shared.clone()),
            endpoints: Endpoints::new(path),
            _lock: storage,
        })
    }

    /// Lets the aggregation rules of the directory's last process read the rest of its log, which
    /// is about to be sent or set aside. If it `flushes`, their open intervals get results too.
    ///
    /// # Errors
    /// As `open`, or the log has not been read within `timeout`.
    pub(crate) async fn catch_up_rules(
        path: &Path,
        flushes: bool,
        timeout: Duration,
    ) -> Result<(), RunError> {
        let earlier = aggregating::earlier_rules(path);
        if earlier.is_empty() {
            return Ok(());
        }
        let mut this = Self::open(path, &Shared::default(), 0)?;
        let shards = this.shards.for_aggregation();
        let serving = async {
            while let Some(event) = this.shards.next().await {
                this.shards.handle(event).await?;
            }
            Ok(())
        };
        let failure = |reason: &str| Err(RunError::start("aggregation", &reason));
        let result = tokio::select! {
            is_done = aggregating::catch_up(path, earlier, flushes, &shards) => match is_done {
                true => Ok(()),
                false => failure("its thread has failed"),
            },
            result = serving => result,
            () = tokio::time::sleep(timeout) => failure(Self::UNREADABLE),
        };
        result.and(this.stop().await.map(drop))
    }

    /// Keeps samples in the log that a receiver refuses as out of order or too old.
    pub(crate) async fn keep_refused(&self) {
        self.shards.broadcast(|| Message::KeepRefused).await;
    }

    /// Has the log's oldest segments deleted while it exceeds `bytes_max`.
    pub(crate) async fn limit(&mut self, bytes_max: u64) {
        self.shards
            .broadcast(|| Message::RetentionBytes(bytes_max))
            .await;
    }

    /// Sends to these endpoints from now on.
    ///
    /// # Errors
    /// An endpoint cannot be used.
    pub(crate) async fn connect(&mut self, endpoints: &[Arc<Endpoint>]) -> Result<(), RunError> {
        let links = (self.endpoints).apply(endpoints, &[], self.shards.len(), clock::now_ms());
        let links = links.map_err(|error| RunError::start("remote write", &error))?;
        self.shards.link(links).await;
        Ok(())
    }

    /// Handles the shards' requests for a moment. Returns the endpoints' counters and backlogs once
    /// all shards are sending.
    ///
    /// # Errors
    /// A shard has ended.
    pub(crate) async fn poll(&mut self) -> Result<Option<LogFigures>, RunError> {
        let until = tokio::time::Instant::now() + POLL;
        while let Ok(Some(event)) = tokio::time::timeout_at(until, self.shards.next()).await {
            self.shards.handle(event).await?;
        }
        let count = self.endpoints.in_force().len();
        let shards = collect(self.shards.ask(Message::Metrics).await).await;
        let shards = shards.filter(|all| all.iter().all(|(_, queues)| queues.len() == count));
        Ok(shards.map(LogFigures::of))
    }

    /// Saves the cursors and ends the shards. Returns the endpoints' final counters and backlogs.
    ///
    /// # Errors
    /// A shard did not stop cleanly.
    pub(crate) async fn stop(self) -> Result<LogFigures, RunError> {
        stop_with_figures(self.shards, 0, false).await
    }
}

/// Like [`Shards::stop`], and returns each endpoint's final counters and backlog.
pub(in crate::control) async fn stop_with_figures(
    shards: Shards,
    flush_ms: u64,
    stops_early: bool,
) -> Result<LogFigures, RunError> {
    let asked = shards.ask(Message::LastFigures).await;
    shards.stop(flush_ms, stops_early).await?;
    Ok(collect(asked).await.map(LogFigures::of).unwrap_or_default())
}
