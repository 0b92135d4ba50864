//! Sends the WAL in a storage directory that no running node uses. It starts shards without targets
//! to do so.

use super::Endpoints;
use crate::control::shards::{Shards, collect};
use crate::options::RunError;
use crate::storage::{Storage, former_wals};
use ringscrape_config::EndpointConfig;
use ringscrape_metrics::{EndpointStats, ShardStats};
use ringscrape_runtime::clock;
use ringscrape_shard::executor::Io;
use ringscrape_shard::internal::routing::RoutedQueueStats;
use ringscrape_shard::internal::{MAILBOX_MESSAGES_MAX, Message, ShardHandle, Shared, aggregating};
use ringscrape_shard::log::SyncPolicy;
use ringscrape_shard::{OldShardLog, ShardOptions};
use ringscrape_wal::caps::CapUse;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The stats of one or more WALs, with an entry for each shard and endpoint.
#[derive(Debug, Clone, Default)]
pub(crate) struct WalStats {
    pub(crate) endpoints: Vec<EndpointStats>,
    pub(crate) queues: Vec<RoutedQueueStats>,
    pub(crate) caps: Vec<CapUse>,
    /// The WAL's size. It is only set in the stats of a single WAL.
    pub(crate) bytes: u64,
    /// The samples that retention has deleted, by size and by age.
    pub(crate) samples_deleted: (u64, u64),
}

impl WalStats {
    fn from_shards(shards: Vec<(ShardStats, Vec<RoutedQueueStats>)>) -> Self {
        let mut all = Self::default();
        for (shard, queues) in shards {
            all.endpoints.extend(shard.endpoints);
            all.queues.extend(queues);
            all.caps.extend(shard.caps);
            all.bytes += shard.wal.segment_bytes;
            all.add_deleted(
                shard.wal.samples_dropped_bytes,
                shard.wal.samples_dropped_age,
            );
        }
        all
    }

    pub(crate) fn add_deleted(&mut self, by_size: u64, by_age: u64) {
        self.samples_deleted = (
            self.samples_deleted.0 + by_size,
            self.samples_deleted.1 + by_age,
        );
    }

    /// Adds the counters of a WAL that has nothing left to send.
    pub(crate) fn add_finished(&mut self, mut wal: Self) {
        wal.queues.iter_mut().for_each(RoutedQueueStats::close);
        for endpoint in &mut wal.endpoints {
            endpoint.is_drained = true;
            endpoint.lag_ms = 0;
            endpoint.answer = None;
            let stats = &mut endpoint.stats;
            stats.samples_pending = 0;
            stats.batches_pending = 0;
            stats.requests_in_flight = 0;
            stats.timestamp_ms_oldest_pending = None;
        }
        self.add_deleted(wal.samples_deleted.0, wal.samples_deleted.1);
        self.endpoints.extend(wal.endpoints);
        self.queues.extend(wal.queues);
    }

    /// Merges these stats into `own`, the responses of the node's own shards to `Message::Metrics`.
    pub(in crate::control) fn merge_with_own(
        self,
        own: Vec<(ShardStats, Vec<RoutedQueueStats>)>,
    ) -> (Vec<ShardStats>, Vec<Vec<RoutedQueueStats>>) {
        let (mut shards, mut queues): (Vec<_>, Vec<_>) = own.into_iter().unzip();
        if let Some(last) = shards.last_mut() {
            last.endpoints.extend(self.endpoints);
            last.caps.extend(self.caps);
            last.wal.samples_dropped_bytes += self.samples_deleted.0;
            last.wal.samples_dropped_age += self.samples_deleted.1;
        }
        queues.push(self.queues);
        (shards, queues)
    }

    /// Whether samples are unsent. Once retention has deleted all of a WAL and counted it as lost,
    /// the requests that a dead endpoint's queues keep repeating do not count.
    pub(crate) fn has_backlog(&self) -> bool {
        let is_deleted = self.samples_deleted != (0, 0)
            && self
                .endpoints
                .iter()
                .all(|endpoint| endpoint.left.bytes == 0);
        !is_deleted && !self.endpoints_with_backlog().is_empty()
    }

    /// The identities of the endpoints that have unsent or held-back samples.
    pub(crate) fn endpoints_with_backlog(&self) -> BTreeSet<&str> {
        let unacknowledged = self
            .endpoints
            .iter()
            .filter(|endpoint| endpoint.has_backlog());
        unacknowledged
            .map(|stats| stats.identity.as_str())
            .collect()
    }
}

/// The shards that read and send one WAL.
pub(crate) struct WalSender {
    pub(in crate::control) shards: Shards,
    pub(in crate::control) endpoints: Endpoints,
    _lock: Storage,
}

impl WalSender {
    /// The error message for a WAL that takes too long to open.
    pub(crate) const UNREADABLE: &str =
        "the WAL cannot be read; `ringscrape wal verify` names the files";

    /// Locks the directory and opens its WAL. Samples older than `age_ms_max` are deleted, unless
    /// that is 0.
    ///
    /// # Errors
    /// The directory holds no WAL or is in use, or a thread cannot be started.
    pub(crate) fn open(path: &Path, shared: &Shared, age_ms_max: u64) -> Result<Self, RunError> {
        let shard_count = Storage::shard_count(path)?;
        let storage = Storage::lock(path)?;
        let former: Arc<[OldShardLog]> = former_wals(path, shard_count, true)?.into();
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

    /// Runs the aggregation rules of the directory's last process over the rest of its WAL, which
    /// is about to be sent or set aside. With `flushes`, unfinished intervals get results too.
    ///
    /// # Errors
    /// As `open`, or the WAL has not been read within `timeout`.
    pub(crate) async fn catch_up_rules(
        path: &Path,
        flushes: bool,
        timeout: Duration,
    ) -> Result<(), RunError> {
        let earlier = aggregating::load_previous_rules(path);
        if earlier.is_empty() {
            return Ok(());
        }
        let mut this = Self::open(path, &Shared::default(), 0)?;
        let shards = this.shards.aggregation_recipients();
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

    /// Makes the shards keep samples in the WAL that a receiver refuses as out of order or too old.
    pub(crate) async fn keep_refused(&self) {
        self.shards.broadcast(|| Message::KeepRefused).await;
    }

    /// Makes the shards delete the WAL's oldest segments while it exceeds `bytes_max`.
    pub(crate) async fn set_size_limit(&mut self, bytes_max: u64) {
        self.shards
            .broadcast(|| Message::RetentionBytes(bytes_max))
            .await;
    }

    /// Sends to these endpoints from now on.
    ///
    /// # Errors
    /// An endpoint cannot be used.
    pub(crate) async fn connect(
        &mut self,
        endpoints: &[Arc<EndpointConfig>],
    ) -> Result<(), RunError> {
        let links = self
            .endpoints
            .apply(endpoints, &[], self.shards.len(), clock::now_ms());
        let links = links.map_err(|error| RunError::start("remote write", &error))?;
        self.shards.send_endpoints(links).await;
        Ok(())
    }

    /// Handles the shards' requests for a moment. Returns the endpoints' counters and backlogs once
    /// all shards are sending.
    ///
    /// # Errors
    /// A shard has ended.
    pub(crate) async fn poll(&mut self) -> Result<Option<WalStats>, RunError> {
        let until = tokio::time::Instant::now() + POLL_INTERVAL;
        while let Ok(Some(event)) = tokio::time::timeout_at(until, self.shards.next()).await {
            self.shards.handle(event).await?;
        }
        let count = self.endpoints.in_force().len();
        let shards = collect(self.shards.ask(Message::Metrics).await).await;
        let shards = shards.filter(|all| all.iter().all(|(_, queues)| queues.len() == count));
        Ok(shards.map(WalStats::from_shards))
    }

    /// Saves the cursors and ends the shards. Returns the endpoints' final counters and backlogs.
    ///
    /// # Errors
    /// A shard did not stop cleanly.
    pub(crate) async fn stop(self) -> Result<WalStats, RunError> {
        stop_with_stats(self.shards, 0, false).await
    }
}

/// Like [`Shards::stop`], and returns each endpoint's final counters and backlog.
pub(in crate::control) async fn stop_with_stats(
    shards: Shards,
    flush_ms: u64,
    stops_early: bool,
) -> Result<WalStats, RunError> {
    let asked = shards.ask(Message::LastStats).await;
    shards.stop(flush_ms, stops_early).await?;
    Ok(collect(asked)
        .await
        .map(WalStats::from_shards)
        .unwrap_or_default())
}
