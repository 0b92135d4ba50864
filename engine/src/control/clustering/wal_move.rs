//! Copies the unsent WALs of a stopping node to a peer, and discards them locally once they have
//! moved.

use super::gossip::GossipPeers;
use super::requests::{self, Request};
use super::upgrade;
use super::wal_files::{self, AdoptedDir, FENCES_FILE, run_blocking_io};
use crate::storage::Storage;
use ringscrape_custody::{REFUSAL_MISSING_ENDPOINT, Reply, WalId, WalManifest};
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

/// Moves unsent WALs to peers once the shards have stopped.
pub(super) struct WalMover {
    pub(super) peers: Arc<GossipPeers>,
    pub(super) storage_path: PathBuf,
    /// The manifests of all unsent WALs, by the ids under which the WALs are offered.
    pub(super) manifests: BTreeMap<String, WalManifest>,
    /// The endpoints whose backlogs the peer took over with the most recently moved WAL. The node's
    /// own WAL moves last, so in the end these are the endpoints to mark as sent in it.
    pub(super) moved_endpoints: Mutex<Vec<String>>,
    /// Caches for each WAL's path whether its records share timestamps; see `check_release`.
    pub(super) shares_timestamps: Mutex<BTreeMap<PathBuf, bool>>,
}

impl WalMover {
    /// Copies the WAL in `path` and its serialised `fences` to `node`, which adopts it under the id
    /// `wal`.
    pub(super) async fn copy(
        self: Arc<Self>,
        path: PathBuf,
        fences: Vec<u8>,
        wal: String,
        node: String,
        may_keep: bool,
    ) -> Reply {
        let copying = async {
            let listed = self.manifests.get(&wal).ok_or("the WAL has just arrived")?;
            self.check_release(&path, &node).await?;
            let mut manifest = listed.clone();
            let listed = path.clone();
            manifest.files = run_blocking_io(move || wal_files::list(&listed)).await?;
            manifest.files.retain(|(name, _)| name != FENCES_FILE);
            manifest
                .files
                .push((FENCES_FILE.to_owned(), fences.len() as u64));
            let moved = self.offer(&manifest, &node, may_keep).await?;
            self.send_files(&path, &fences, &manifest, &node).await?;
            for endpoint in manifest
                .orphans
                .iter()
                .filter(|orphan| !moved.contains(orphan))
            {
                error!(
                    node,
                    endpoint, "the adopter's release will delete a backlog without an endpoint"
                );
            }
            *self.moved_endpoints.lock().await = moved;
            Ok::<(), String>(())
        };
        match copying.await {
            Ok(()) => {
                info!(node, wal, "another node has adopted the unsent WAL");
                Reply::Done
            }
            Err(reason) => {
                info!(node, reason, "a node did not adopt the unsent WAL");
                match reason == REFUSAL_MISSING_ENDPOINT {
                    true => Reply::Unsupported,
                    false => Reply::Failed,
                }
            }
        }
    }

    /// Gives up a WAL that has moved: deletes it if it was adopted, or marks it as sent if it is
    /// the node's own.
    pub(super) async fn discard(self: Arc<Self>, wal: WalId) -> Reply {
        let moved = self.moved_endpoints.lock().await.clone();
        let discarding = run_blocking_io(move || match wal {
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

    /// Fails if the release of `node` would skip records of the WAL in `path`, as can happen after
    /// a rollback. Call it before offering the WAL: it may read the whole WAL, and an offer would
    /// expire meanwhile.
    async fn check_release(&self, path: &Path, node: &str) -> Result<(), String> {
        if upgrade::is_upgraded(&self.peers, node).await? {
            return Ok(());
        }
        let mut known = self.shares_timestamps.lock().await;
        if !known.contains_key(path) {
            let own = path.to_owned();
            let shares = run_blocking_io(move || wal_files::shares_timestamps(&own)).await?;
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
        let reply = requests::ask(&*self.peers, node, &request, payload, timeout).await;
        reply.map_err(|error| error.to_string())?
    }

    /// Offers a WAL to `node`, and returns the endpoints whose backlogs it takes over. Endpoints
    /// that `node` does not have are left out, because this node may come back with its disk and
    /// send their backlogs itself.
    async fn offer(
        &self,
        wal: &WalManifest,
        node: &str,
        may_keep: bool,
    ) -> Result<Vec<String>, String> {
        let mut moved = Vec::from_iter(wal.endpoints.keys().chain(&wal.orphans).cloned());
        if may_keep {
            let request = Request::OfferLogToKeep(wal.clone());
            let kept: BTreeSet<String> = self.ask(node, request, &[]).await?;
            moved.retain(|name| !kept.contains(name));
        } else if Some(true)
            != self
                .ask::<Option<bool>>(node, Request::OfferLog(wal.clone()), &[])
                .await?
        {
            moved.truncate(wal.endpoints.len());
            if moved.is_empty() && !wal.orphans.is_empty() {
                return Err("its release keeps no backlog without an endpoint".to_owned());
            }
        }
        Ok(moved)
    }

    async fn send_files(
        &self,
        path: &Path,
        fences: &[u8],
        manifest: &WalManifest,
        node: &str,
    ) -> Result<(), String> {
        let send = async |request, payload: &[u8]| self.ask::<()>(node, request, payload).await;
        let wal_id = || manifest.log.clone();
        for (file, (name, len)) in manifest.files.iter().enumerate() {
            for offset in (0..*len).step_by(PART_BYTES as usize) {
                let path = path.join(name);
                let part_len = PART_BYTES.min(len - offset) as usize;
                let part = match name == FENCES_FILE {
                    true => fences[offset as usize..][..part_len].to_vec(),
                    false => {
                        run_blocking_io(move || wal_files::read_part(&path, offset, part_len))
                            .await?
                    }
                };
                let wal = wal_id();
                send(
                    Request::LogPart {
                        log: wal,
                        file,
                        offset,
                    },
                    &part,
                )
                .await?;
            }
        }
        send(Request::CommitLog { log: wal_id() }, &[]).await
    }
}

/// Moves the cursors of these endpoints to the end of every shard's WAL. Returns where the
/// next run's records will begin. Blocking.
fn mark_sent(storage_path: &Path, endpoints: &[&str]) -> std::io::Result<Vec<Position>> {
    for dir in wal_files::shard_dirs(storage_path)? {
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
