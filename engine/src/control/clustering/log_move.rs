//! Gives the unsent logs of a stopping node to its peers, so that its disk can be thrown away.
//!
//! A log is copied, and counts as sent here only once a peer has it on disk. If anything fails, it
//! stays here. At worst both nodes send it, which receivers accept.

use super::adopted::{Adopted, Unsent, on_disk};
use super::gossip::GossipPeers;
use super::handover::by_shard;
use super::log_files;
use super::moved_logs::{self, MovedLog};
use super::predecessors::Predecessors;
use super::requests::{self, Manifest, Request, Source};
use crate::control::endpoints::log_sender::lacking;
use crate::storage::Storage;
use ringscrape_metrics::EndpointFigures;
use ringscrape_runtime::clock;
use ringscrape_wal::recovery;
use ringscrape_wal::scrape::Position;
use ringscrape_wal::storage::FsStorage;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tracing::{error, info, warn};

const PART_BYTES: u64 = 4 << 20;
const OFFER_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a peer may take to receive and sync one part.
const PART_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of peers that are asked to take over a log.
const OFFERS_MAX: usize = 5;

/// What is needed to move logs once the shards have stopped.
pub(super) struct LogMover {
    pub(super) peers: Arc<GossipPeers>,
    pub(super) adopted: Adopted,
    pub(super) storage_path: PathBuf,
    pub(super) shard_count: usize,
    /// Tracks the samples in this node's own log that are held back until their targets' previous
    /// owners have sent older ones.
    pub(super) predecessors: Predecessors,
    /// The targets that stay with this node, such as those of jobs without clustering.
    pub(super) kept_keys: Vec<u64>,
}

impl LogMover {
    /// Passes a log that this node had adopted on to another node. Returns whether it has moved.
    pub(super) async fn move_adopted(&self, unsent: Unsent) -> bool {
        let path = self.adopted.dir.path_of(&unsent.manifest.log);
        let from = Source {
            node: self.peers.me.to_string(),
            log: Some(unsent.manifest.log.clone()),
        };
        let manifest = self.adopted.describe(Manifest::clone(&unsent.manifest));
        if let Some((to, manifest)) = self.give(&path, manifest, &unsent.predecessors).await
            && self.announce(from, to).await
        {
            let dir = self.adopted.dir.clone();
            if let Err(error) = on_disk(move || dir.delete(&manifest.log)).await {
                error!(error, "cannot delete a log that another node has adopted");
            }
            return true;
        }
        false
    }

    /// The endpoints for which this node's own log has unsent samples, with the hashes of their
    /// settings. `figures` has the final state of each endpoint.
    pub(super) fn unsent_for(&self, figures: &[EndpointFigures]) -> BTreeMap<String, u64> {
        // Offer the log for each endpoint that has unsent samples, or that some shard did not
        // report. A shard that was still recovering its log reports nothing, and may have unsent
        // samples for any endpoint.
        let mut endpoints = self.adopted.all_hashes();
        let lacking = lacking(figures);
        endpoints.retain(|name, _| {
            let shards = figures.iter().filter(|one| one.identity == *name).count();
            lacking.contains(name.as_str()) || shards < self.shard_count
        });
        endpoints
    }

    /// Tells all nodes that this node stops with nothing left to send.
    pub(super) async fn announce_end(&self) {
        let node = self.peers.me.to_string();
        self.peers.tell_all(&Request::Left { node }).await;
    }

    /// Moves this node's own log to a peer, which is to send it to these endpoints. Returns
    /// whether it has moved.
    pub(super) async fn move_own(&self, endpoints: BTreeMap<String, u64>) -> bool {
        let id = ahash::RandomState::new().hash_one(clock::now_us());
        let manifest = self.adopted.describe(Manifest {
            log: format!("{id:016x}"),
            origin: self.peers.me.to_string(),
            endpoints,
            destinations: Vec::new(),
            files: Vec::new(),
        });
        let given = self.give(&self.storage_path, manifest, &self.predecessors);
        let Some((to, manifest)) = given.await else {
            return false;
        };
        let from = Source::own_log_of(&self.peers.me);
        if !self.announce(from, to.clone()).await {
            return false;
        }
        let path = self.storage_path.clone();
        match on_disk(move || mark_sent(&path, &manifest)).await {
            Ok(ends) => {
                let targets = by_shard(self.kept_keys.iter().copied(), ends.len());
                self.predecessors.start_anew(to, targets, &ends).await;
            }
            Err(error) => error!(error, "cannot mark the log as sent; it will be sent again"),
        }
        true
    }

    /// Tells all nodes that a log has moved, and returns whether all active ones got the message. A
    /// node that misses it keeps asking this node whether the log is sent, so the log must then
    /// stay here too. The move is saved for the other nodes, which ask after a restart of this one.
    async fn announce(&self, from: Source, to: Source) -> bool {
        let notice = Request::LogMoved {
            from: from.clone(),
            to: to.clone(),
        };
        let at_ms = clock::now_ms();
        // The adopter has just answered, even if it stalled meanwhile and was declared dead.
        if !self.peers.tell_all_and(&to.node, &notice).await {
            info!("not all nodes know that the log moved; this node sends it too if it restarts");
            return false;
        }
        let saved = moved_logs::add(&self.storage_path, MovedLog { from, to, at_ms }).await;
        if let Err(error) = &saved {
            warn!(%error, "cannot save where the log moved; this node sends it too if it restarts");
        }
        saved.is_ok()
    }

    /// Copies a log to the first peer that accepts it. Returns its new location and the manifest of
    /// what was copied.
    async fn give(
        &self,
        path: &Path,
        mut manifest: Manifest,
        predecessors: &Predecessors,
    ) -> Option<(Source, Manifest)> {
        let _frozen = predecessors.freeze_file().await;
        let listed = path.to_owned();
        manifest.files = match on_disk(move || log_files::list(&listed)).await {
            Ok(files) => files,
            Err(error) => {
                error!(
                    error,
                    "cannot list the files of the unsent log; it stays on this disk"
                );
                return None;
            }
        };
        let active = self
            .peers
            .running()
            .await
            .into_iter()
            .filter(|(_, is_active)| *is_active);
        for (node, _) in active.take(OFFERS_MAX) {
            match self.copy(path, &manifest, &node).await {
                Ok(()) => {
                    info!(%node, log = manifest.log, "another node has adopted the unsent log");
                    let (node, log) = (node.to_string(), Some(manifest.log.clone()));
                    return Some((Source { node, log }, manifest));
                }
                Err(reason) => info!(%node, reason, "a node did not adopt the unsent log"),
            }
        }
        warn!(
            path = %path.display(),
            "no node has adopted the unsent log: keep this disk, and start the node again or run \
             `ringscrape wal send` on it"
        );
        None
    }

    async fn copy(&self, path: &Path, manifest: &Manifest, node: &str) -> Result<(), String> {
        let send = async |request: Request, payload: &[u8]| -> Result<(), String> {
            let timeout = match request {
                Request::OfferLog(_) => OFFER_TIMEOUT,
                _ => PART_TIMEOUT,
            };
            let reply = requests::ask(&*self.peers, node, (&request, payload), timeout).await;
            reply.map_err(|error| error.to_string())?
        };
        let log = || manifest.log.clone();
        send(Request::OfferLog(manifest.clone()), &[]).await?;
        for (file, (name, len)) in manifest.files.iter().enumerate() {
            for offset in (0..*len).step_by(PART_BYTES as usize) {
                let (path, part_len) = (path.join(name), PART_BYTES.min(len - offset) as usize);
                let part = on_disk(move || log_files::read_part(&path, offset, part_len)).await?;
                let log = log();
                send(Request::LogPart { log, file, offset }, &part).await?;
            }
        }
        send(Request::CommitLog { log: log() }, &[]).await
    }
}

/// Moves the cursors of the manifest's endpoints to the end of every shard's log. Returns where the
/// next run's records will begin. Blocking.
fn mark_sent(storage_path: &Path, manifest: &Manifest) -> std::io::Result<Vec<Position>> {
    let endpoints = Vec::from_iter(manifest.endpoints.keys().map(String::as_str));
    let is_shard = |dir: &&Path| {
        let name = dir.file_name().and_then(|name| name.to_str());
        name.is_some_and(|name| name.starts_with("shard-"))
    };
    // The directories include the logs written with an earlier shard count.
    let dirs = (manifest.files.iter()).filter_map(|(name, _)| Path::new(name).parent());
    for dir in std::collections::BTreeSet::from_iter(dirs.filter(is_shard)) {
        let marked = recovery::mark_sent(&FsStorage, &storage_path.join(dir), &endpoints);
        marked.map_err(std::io::Error::other)?;
    }
    let shard_count = Storage::shard_count(storage_path).map_err(std::io::Error::other)?;
    let start = |shard| {
        let dir = ringscrape_shard::log::shard_dir(storage_path, shard);
        let segment = recovery::next_segment(&FsStorage, &dir).map_err(std::io::Error::other)?;
        Ok(Position::new(segment, 0))
    };
    (0..shard_count).map(start).collect()
}
