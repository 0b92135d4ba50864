//! Starts the shards of the node's own WAL, at startup and whenever their number grows.

use super::Shards;
use super::cores::usable_cores;
use crate::options::{EngineOptions, RunError, files_for_shards};
use crate::storage::WatchedFolder;
use ringscrape_metrics::nofile_limits;
use ringscrape_shard::executor::Io;
use ringscrape_shard::internal::{MAILBOX_MESSAGES_MAX, Message, ShardHandle, Shared};
use ringscrape_shard::{OldShardLog, ShardOptions};
use std::sync::Arc;
use tokio::sync::mpsc;

/// Open files that each shard needs besides its connections to targets.
const FILES_PER_SHARD: u64 = 24;

/// Starts shards. It holds the settings that do not depend on their number.
pub(crate) struct ShardLauncher {
    /// The number of file descriptors reserved for clients that push samples.
    pub(crate) push_connections: u64,
    pub(crate) io: Io,
    pub(crate) shared: Shared,
    pub(crate) folder: Arc<WatchedFolder>,
}

impl ShardLauncher {
    /// Starts `shard_count` shards, which send the `former` WALs before their own. `first` gives
    /// the first message for each shard.
    ///
    /// # Errors
    /// A thread cannot be started.
    pub(crate) fn start(
        &self,
        options: &EngineOptions,
        shard_count: usize,
        former: Arc<[OldShardLog]>,
        first: impl Fn() -> Option<Message>,
    ) -> Result<Shards, RunError> {
        let (reports, reported) = mpsc::channel(MAILBOX_MESSAGES_MAX);
        // Pin shards to cores only if there is a shard for every core. Otherwise several processes
        // might all pin their shards to the same few cores.
        let cores = usable_cores();
        let are_pinned = shard_count >= cores.len();
        // Pause scraping after a stall of half the failure detection time, the earliest at which
        // other nodes can declare this node dead.
        let detection_ms = options
            .cluster
            .as_ref()
            .map_or(0, |options| options.detection_time_ms);
        // Segments are kept open with up to a hundredth of the descriptors.
        let segments = nofile_limits().0 as usize / 100;
        self.folder.set_open_files_max(segments.clamp(4, 4_096));
        let start = |shard: usize| {
            let options = ShardOptions {
                shard,
                shard_count,
                io: self.io,
                core: are_pinned.then(|| cores[shard % cores.len()]),
                former: former.clone(),
                storage_path: options.storage_path.clone(),
                sync: options.sync,
                retention_bytes_max: options.retention_bytes_max.div_ceil(shard_count as u64),
                retention_age_ms_max: options.retention_age_ms_max,
                connections_max: connections_max(shard_count, self.push_connections),
                standstill_ms: detection_ms / 2,
            };
            let first = first()
                .into_iter()
                .chain([Message::WatchWal(self.folder.clone())]);
            let thread = ShardHandle::start(options, self.shared.clone(), reports.clone(), first);
            thread.map_err(|reason| RunError::start(&format!("shard {shard}"), &reason))
        };
        let threads = (0..shard_count).map(start).collect::<Result<_, _>>()?;
        Ok(Shards::new(threads, reported, self.shared.clone()))
    }
}

/// How many connections may be open for each shard, after reserving descriptors for the WAL, the
/// API, remote write and lookups of host names.
fn connections_max(shard_count: usize, push_connections: u64) -> usize {
    let reserved = FILES_PER_SHARD * shard_count as u64 + push_connections;
    let usable = files_for_shards(nofile_limits().0).saturating_sub(reserved) as usize;
    (usable / shard_count).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scrapes_leave_descriptors_for_lookups_and_the_log() {
        let (limit, _) = nofile_limits();
        let lookups = ringscrape_shard::internal::lookup_sockets_max(limit);
        assert!(connections_max(1, 0) as u64 + lookups + 192 <= limit);
        assert_eq!(
            [100, 1_024, 262_144].map(files_for_shards),
            [0, 768, 253_760]
        );
    }
}
