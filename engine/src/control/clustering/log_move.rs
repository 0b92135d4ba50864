//! Copies the unsent logs of a stopping node to a peer, and gives up those that have moved.

use super::gossip::GossipPeers;
use super::log_files::{self, AdoptedDir, FENCES_FILE, on_disk};
use super::requests::{self, Request};
use super::upgrade;
use crate::storage::Storage;
use ringscrape_custody::{LACKS_ENDPOINT, LogId, Manifest, Reply};
use ringscrape_wal::recovery;
use ringscrape_wal::scrape::Position;
use ringscrape_wal::storage::FsStorage;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tracing::{error, info};

const PART_BYTES: u64 = 4 << 20;
const OFFER_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a peer may take to receive and sync one part.
const PART_TIMEOUT: Duration = Duration::from_secs(30);

/// What is needed to move logs once the shards have stopped.
pub(super) struct LogMover {
    pub(super) peers: Arc<GossipPeers>,
    pub(super) storage_path: PathBuf,
    /// All unsent logs, by the ids under which they are offered.
    pub(super) manifests: BTreeMap<String, Manifest>,
    /// The endpoints whose backlogs the latest adopter answers for. The node's own log moves last.
    pub(super) moved: Mutex<Vec<String>>,
    /// What `check_release` has found in the log at each path.
    pub(super) shares_timestamps: Mutex<BTreeMap<PathBuf, bool>>,
}

impl LogMover {
    /// Has `node` adopt the log in `path` with these `fences` under the id `log`.
    pub(super) async fn copy(
        self: Arc<Self>,
        (path, fences): (PathBuf, Vec<u8>),
        log: String,
        node: String,
        may_keep: bool,
    ) -> Reply {
        let copying = async {
            let listed = self.manifests.get(&log).ok_or("the WAL has just arrived")?;
            self.check_release(&path, &node).await?;
            let (mut manifest, listed) = (listed.clone(), path.clone());
            manifest.files = on_disk(move || log_files::list(&listed)).await?;
            manifest.files.retain(|(name, _)| name != FENCES_FILE);
            (manifest.files).push((FENCES_FILE.to_owned(), fences.len() as u64));
            let moved = self.offer(&manifest, &node, may_keep).await?;
            self.send_files((&path, &fences), &manifest, &node).await?;
            for endpoint in manifest.orphans.iter().filter(|it| !moved.contains(it)) {
                error!(
                    node,
                    endpoint, "the adopter's release will delete a backlog without an endpoint"
                );
            }
            *self.moved.lock().await = moved;
            Ok::<(), String>(())
        };
        match copying.await {
            Ok(()) => {
                info!(node, log, "another node has adopted the unsent WAL");
                Reply::Done
            }
            Err(reason) => {
                info!(node, reason, "a node did not adopt the unsent WAL");
                match reason == LACKS_ENDPOINT {
                    true => Reply::Unsupported,
                    false => Reply::Failed,
                }
            }
        }
    }

    /// Deletes an adopted log, or marks the node's own as sent.
    pub(super) async fn discard(self: Arc<Self>, log: LogId) -> Reply {
        let moved = self.moved.lock().await.clone();
        let discarding = on_disk(move || match log {
            Some(id) => AdoptedDir::new(&self.storage_path)
                .delete(&id)
                .map(|()| Reply::Done),
            None => {
                let endpoints = moved.iter().map(String::as_str);
                mark_sent(&self.storage_path, &Vec::from_iter(endpoints)).map(Reply::Positions)
            }
        });
        discarding.await.unwrap_or_else(|error| {
            error!(
                error,
                "cannot give up a WAL that has moved; it will be sent again"
            );
            Reply::Failed
        })
    }

    /// Fails if `node` would skip records of the log in `path`, as after a rollback. This may read
    /// the whole log, during which an offer would expire.
    async fn check_release(&self, path: &Path, node: &str) -> Result<(), String> {
        if upgrade::is_upgraded(&self.peers, node).await? {
            return Ok(());
        }
        let mut known = self.shares_timestamps.lock().await;
        if !known.contains_key(path) {
            let own = path.to_owned();
            let shares = on_disk(move || log_files::shares_timestamps(&own)).await?;
            known.insert(path.to_owned(), shares);
        }
        match known[path] {
            true => Err("its release cannot read the explicit timestamps in this WAL".to_owned()),
            false => Ok(()),
        }
    }

    async fn ask<T: DeserializeOwned>(
        &self,
        node: &str,
        request: Request,
        payload: &[u8],
    ) -> Result<T, String> {
        let timeout = match request {
            Request::OfferLog(_) | Request::OfferLogToKeep(_) => OFFER_TIMEOUT,
            _ => PART_TIMEOUT,
        };
        let reply = requests::ask(&*self.peers, node, (&request, payload), timeout).await;
        reply.map_err(|error| error.to_string())?
    }

    /// Returns the endpoints whose backlogs `node` will answer for. Those that it lacks are not
    /// among them, because this node may come back with its disk and with those endpoints.
    async fn offer(
        &self,
        log: &Manifest,
        node: &str,
        may_keep: bool,
    ) -> Result<Vec<String>, String> {
        let mut moved = Vec::from_iter(log.endpoints.keys().chain(&log.orphans).cloned());
        if may_keep {
            let request = Request::OfferLogToKeep(log.clone());
            let kept: BTreeSet<String> = self.ask(node, request, &[]).await?;
            moved.retain(|name| !kept.contains(name));
        } else if Some(true)
            != self
                .ask::<Option<bool>>(node, Request::OfferLog(log.clone()), &[])
                .await?
        {
            moved.truncate(log.endpoints.len());
            if moved.is_empty() && !log.orphans.is_empty() {
                return Err("its release keeps no backlog without an endpoint".to_owned());
            }
        }
        Ok(moved)
    }

    async fn send_files(
        &self,
        (path, fences): (&Path, &[u8]),
        manifest: &Manifest,
        node: &str,
    ) -> Result<(), String> {
        let send = async |request, payload: &[u8]| self.ask::<()>(node, request, payload).await;
        let log = || manifest.log.clone();
        for (file, (name, len)) in manifest.files.iter().enumerate() {
            for offset in (0..*len).step_by(PART_BYTES as usize) {
                let (path, part_len) = (path.join(name), PART_BYTES.min(len - offset) as usize);
                let part = match name == FENCES_FILE {
                    true => fences[offset as usize..][..part_len].to_vec(),
                    false => on_disk(move || log_files::read_part(&path, offset, part_len)).await?,
                };
                let log = log();
                send(Request::LogPart { log, file, offset }, &part).await?;
            }
        }
        send(Request::CommitLog { log: log() }, &[]).await
    }
}

/// Moves the cursors of these endpoints to the end of every shard's log. Returns where the
/// next run's records will begin. Blocking.
fn mark_sent(storage_path: &Path, endpoints: &[&str]) -> std::io::Result<Vec<Position>> {
    for dir in log_files::shard_dirs(storage_path)? {
        let marked = recovery::mark_sent(&FsStorage, &dir, endpoints);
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
