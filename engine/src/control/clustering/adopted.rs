//! Stores and sends the WALs that this node has adopted, which means taken over from nodes that
//! stopped with a backlog.
//!
//! An adopted WAL is a storage directory of its own. It includes the cursors and the fences, which
//! hold samples back until earlier owners have sent theirs. Nodes that wait for this WAL to be sent
//! ask this node instead of the original node, so samples stay in order.

use super::custodian::Custodian;
use super::relay::ReceiverLinks;
use super::wal_files::{self, AdoptedDir, orphaned_endpoints, run_blocking_io};
use crate::control::endpoints::wal_sender::{WalSender, WalStats};
use crate::control::shards::Shards;
use crate::options::{EngineOptions, RunError};
use crate::task;
use bytes::Bytes;
use ringscrape_config::{Destination, EndpointConfig};
use ringscrape_custody::{REFUSAL_STOPPING, WalManifest, segment_bytes};
use ringscrape_metrics::EndpointStats;
use ringscrape_model::routing::split_backlog_number;
use ringscrape_shard::internal::{Mailbox, Shared};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{oneshot, watch};
use tracing::{error, info, warn};

/// How often the node's own WAL is measured, if it shares a size limit with adopted ones.
const MEASURE_INTERVAL: Duration = Duration::from_secs(2);

/// The WALs that this node has taken over (adopted) from stopping nodes, to send them on their
/// behalf.
#[derive(Clone)]
pub(in crate::control) struct AdoptedWals {
    pub(super) dir: AdoptedDir,
    pub(in crate::control) custodian: Custodian,
    /// `None` without a cluster.
    links: Option<ReceiverLinks>,
    shared: Shared,
    storage_path: PathBuf,
    endpoints: watch::Sender<Vec<Arc<EndpointConfig>>>,
    state: Arc<Mutex<AdoptedState>>,
}

#[derive(Default)]
struct AdoptedState {
    has_endpoints: bool,
    /// The retention limits for size and age; 0 means no limit.
    bytes_max: u64,
    age_ms_max: u64,
    /// How much of `bytes_max` the node's own WAL leaves free, and when that was measured.
    capacity: Option<(u64, Instant)>,
    wals: BTreeMap<String, AdoptedWal>,
    /// The final counters of WALs that are completely sent, kept so that the metrics do not fall.
    finished_stats: WalStats,
}

struct AdoptedWal {
    stats: WalStats,
    shards: Vec<Mailbox>,
    /// Closes when sending has stopped.
    stopped: Option<oneshot::Receiver<()>>,
}

impl AdoptedWals {
    pub(super) fn new(
        storage_path: &Path,
        custodian: Custodian,
        links: Option<ReceiverLinks>,
        shared: Shared,
    ) -> Self {
        Self {
            dir: AdoptedDir::new(storage_path),
            custodian,
            links,
            shared,
            storage_path: storage_path.to_owned(),
            endpoints: watch::Sender::default(),
            state: Arc::default(),
        }
    }

    /// For a process without a cluster: sends the WALs that earlier runs have adopted, if there are
    /// any, and makes new samples wait for them. Call it before the shards get their endpoints.
    pub(in crate::control) async fn resume_standalone(
        options: &EngineOptions,
        shards: &Shards,
    ) -> Option<Self> {
        let path = &options.storage_path;
        let found = AdoptedDir::new(path).recover();
        found.first()?;
        let ids = Vec::from_iter(found.iter().flatten().map(|manifest| manifest.log.as_str()));
        let custodian = Custodian::standalone(path, shards.len(), &ids);
        custodian.start(shards.mailboxes()).await;
        let this = Self::new(path, custodian, None, shards.shared().clone());
        this.resume(options).await;
        this.custodian
            .with(|custody, now| custody.wait_for_adopted_wals(now));
        this.custodian.flush_to_shards(None).await;
        Some(this)
    }

    fn state(&self) -> MutexGuard<'_, AdoptedState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Resumes sending the WALs that an earlier run adopted.
    pub(super) async fn resume(&self, options: &EngineOptions) {
        self.state().bytes_max = options.retention_bytes_max;
        self.state().age_ms_max = options.retention_age_ms_max;
        for manifest in self.dir.recover() {
            let started = match manifest {
                Ok(manifest) => self.start(manifest).await,
                Err(error) => Err(error.to_string()),
            };
            if let Err(error) = started {
                error!(
                    error,
                    "cannot send an adopted WAL; try `ringscrape wal send` on it"
                );
            }
        }
    }

    pub(in crate::control) fn set_endpoints(&self, endpoints: &[Arc<EndpointConfig>]) {
        self.custodian
            .with(|custody, _| custody.set_endpoints(endpoints));
        self.endpoints.send_replace(endpoints.to_vec());
        self.state().has_endpoints = true;
    }

    fn is_adopting(&self) -> bool {
        self.custodian.with(|custody, _| custody.is_adopting())
    }

    /// The bytes that retention leaves for adopted WALs. `None` if there is no limit, or if the
    /// node's own WAL cannot be measured.
    async fn capacity_bytes(&self) -> Option<u64> {
        let bytes_max = Some(self.state().bytes_max).filter(|max| *max > 0)?;
        if let Some((capacity, _)) = self
            .state()
            .capacity
            .filter(|(_, measured_at)| measured_at.elapsed() < MEASURE_INTERVAL)
        {
            return Some(capacity);
        }
        let path = self.storage_path.clone();
        let files = run_blocking_io(move || wal_files::list(&path)).await.ok()?;
        let capacity = bytes_max.saturating_sub(segment_bytes(&files));
        self.state().capacity = Some((capacity, Instant::now()));
        Some(capacity)
    }

    /// Prepares to receive a WAL that another node offers. With `may_keep`, the WAL is accepted
    /// even if this node has no matching endpoint for some of its backlogs. Returns those
    /// endpoints, whose backlogs are stored but not sent.
    pub(super) async fn accept_offer(
        &self,
        wal: WalManifest,
        may_keep: bool,
    ) -> Result<Vec<String>, String> {
        // Each WAL needs threads and queues of its own.
        if self.shared.budget.target_free_bytes() == 0 {
            return Err("it is short of memory".to_owned());
        }
        let id = wal.log.clone();
        let capacity = self.capacity_bytes().await.unwrap_or(u64::MAX);
        let kept = self
            .custodian
            .with(|custody, now| custody.accept_offer(wal, may_keep, capacity, now))?;
        let manifest = self.incoming_manifest(&id)?;
        let dir = self.dir.clone();
        let prepared = run_blocking_io(move || dir.prepare(&manifest)).await;
        prepared.inspect_err(|_| self.custodian.remove_wal(&id))?;
        Ok(kept)
    }

    fn incoming_manifest(&self, wal: &str) -> Result<Arc<WalManifest>, &'static str> {
        self.custodian
            .with(|custody, now| custody.continue_receiving(wal, now))
    }

    /// Stores a chunk of an incoming WAL. `file` is the file's index in the manifest.
    pub(super) async fn store_part(
        &self,
        wal: &str,
        file: usize,
        offset: u64,
        part: Bytes,
    ) -> Result<(), String> {
        let manifest = self.incoming_manifest(wal)?;
        let dir = self.dir.clone();
        run_blocking_io(move || dir.write_part(&manifest, file, offset, &part)).await
    }

    /// Takes over a completely received WAL. From now on the node that sent it may delete its copy.
    pub(super) async fn commit(&self, wal: &str) -> Result<(), String> {
        let manifest = self.incoming_manifest(wal)?;
        let dir = self.dir.clone();
        let complete = manifest.clone();
        run_blocking_io(move || dir.commit(&complete)).await?;
        let started = self.start(WalManifest::clone(&manifest)).await;
        // If this node has begun to stop meanwhile, it may be too late to pass the WAL on to
        // another node. Refuse it, or it would stay on a disk that is thrown away.
        if started.is_err() || !self.is_adopting() {
            self.state().wals.remove(wal);
            self.custodian.remove_wal(wal);
            started.inspect_err(|_| drop(self.dir.delete(wal)))?;
            return Err(REFUSAL_STOPPING.to_owned());
        }
        info!(
            node = manifest.origin,
            wal, "adopted the unsent WAL of a stopping node"
        );
        Ok(())
    }

    /// Registers an adopted WAL with `Custody`, even if it cannot be opened, and starts to send it.
    async fn start(&self, mut manifest: WalManifest) -> Result<(), String> {
        let path = self.dir.path_of(&manifest.log);
        // Find the orphans (backlogs of removed endpoints) again. The manifest's list is outdated
        // once another endpoint has taken over such a backlog.
        let dir = path.clone();
        let counting = run_blocking_io(move || {
            manifest.orphans = orphaned_endpoints(&dir, &manifest);
            Ok(manifest)
        });
        let manifest = counting.await?;
        let age_ms_max = self.state().age_ms_max;
        let sender = WalSender::open(&path, &self.shared, age_ms_max);
        let (stops, stopped) = oneshot::channel();
        let shards = sender.as_ref().ok().map(|sender| sender.shards.mailboxes());
        let wal = AdoptedWal {
            stats: WalStats::default(),
            shards: shards.clone().unwrap_or_default(),
            stopped: Some(stopped),
        };
        self.state().wals.insert(manifest.log.clone(), wal);
        self.custodian.adopt(manifest.clone(), shards).await;
        let mut sender = sender.map_err(|error| error.to_string())?;
        if let Some(links) = self.links.clone() {
            let own = self.endpoints.subscribe();
            sender.endpoints.set_poster_hook(move |endpoint, poster| {
                // Use the link of this node's matching endpoint, even if the WAL carries other
                // relabelling rules. Those do not affect how the receiver is reached.
                let own = own.borrow();
                let name = &endpoint.identity;
                let is_same = |other_endpoint: &&Arc<EndpointConfig>| {
                    split_backlog_number(&other_endpoint.identity).0 == split_backlog_number(name).0
                        && !Destination::is_stored_identity(name)
                        && (&other_endpoint.url, &other_endpoint.headers)
                            == (&endpoint.url, &endpoint.headers)
                        && other_endpoint.http_client == endpoint.http_client
                };
                links.attach_adopted(
                    own.iter().find(is_same).map_or(endpoint, Arc::as_ref),
                    poster,
                );
            });
        }
        let this = self.clone();
        task::spawn(async move {
            let node = &manifest.origin;
            let wal = &manifest.log;
            let is_sent = this.send(&mut sender, wal).await;
            match (is_sent, sender.stop().await) {
                // The WAL counts as sent even if a slow disk keeps its shards from stopping,
                // because they have only their cursors left to save.
                (Ok(true), stats) => this.finish(&manifest, stats.ok()).await,
                (Ok(false), Ok(_)) => {}
                (Err(error), _) | (_, Err(error)) => {
                    error!(node, wal, %error, "cannot send an adopted WAL; it stays on disk");
                }
            }
            drop::<oneshot::Sender<()>>(stops);
        });
        Ok(())
    }

    /// Returns true once the WAL is sent, and false if this node stops first.
    async fn send(&self, sender: &mut WalSender, id: &str) -> Result<bool, RunError> {
        let mut endpoints = self.endpoints.subscribe();
        endpoints.mark_changed();
        while self.is_adopting() {
            if !self.state().has_endpoints {
                sender.poll().await?;
                continue;
            } else if endpoints.has_changed().unwrap_or(false) {
                endpoints.mark_unchanged();
                let senders = self
                    .custodian
                    .with(|custody, now| custody.sending_endpoints(id, now));
                sender.connect(&senders).await?;
            }
            let Some(stats) = sender.poll().await? else {
                continue;
            };
            let has_backlog = stats.has_backlog();
            let bytes = stats.bytes;
            if let Some(wal) = self.state().wals.get_mut(id) {
                wal.stats = stats;
            }
            self.publish_size(&self.state());
            if self
                .custodian
                .with(|custody, now| custody.record_adopted_stats(id, has_backlog, bytes, now))
            {
                return Ok(true);
            } else if let Some(capacity) = self.capacity_bytes().await {
                let capacity = self
                    .custodian
                    .with(|custody, _| custody.capacity_for(id, capacity));
                sender.set_size_limit(capacity).await;
            }
        }
        Ok(false)
    }

    fn publish_size(&self, table: &AdoptedState) {
        let bytes = table.wals.values().map(|wal| wal.stats.bytes).sum();
        self.shared.adopted_bytes.store(bytes, Relaxed);
    }

    async fn finish(&self, manifest: &WalManifest, last: Option<WalStats>) {
        let node = &manifest.origin;
        let wal = &manifest.log;
        let samples: u64 = {
            let mut table = self.state();
            let polled = table.wals.remove(wal).map(|wal| wal.stats);
            self.publish_size(&table);
            let stats = last.or(polled).unwrap_or_default();
            let samples = stats
                .endpoints
                .iter()
                .map(|endpoint| endpoint.stats.samples_sent)
                .sum();
            table.finished_stats.add_finished(stats);
            samples
        };
        let dir = self.dir.clone();
        let name = wal.clone();
        if let Err(error) = run_blocking_io(move || dir.delete(&name)).await {
            return error!(
                node,
                wal, error, "cannot delete an adopted WAL after sending it"
            );
        }
        self.custodian.remove_wal(wal);
        info!(node, wal, samples, "finished sending an adopted WAL");
    }

    /// The names of the nodes that wrote the adopted WALs.
    pub(in crate::control) fn origin_nodes(&self) -> Vec<String> {
        self.custodian
            .with(|custody, _| custody.adopted_wal_origins())
    }

    /// The WALs' counters and backlogs, to be added to those of this node's own endpoints.
    pub(in crate::control) fn stats(&self) -> WalStats {
        let table = self.state();
        let endpoints = self.endpoints.borrow();
        let wals = table
            .wals
            .values()
            .map(|wal| &wal.stats)
            .chain([&table.finished_stats]);
        let is_used = |identity: &str| {
            endpoints
                .iter()
                .any(|endpoint| endpoint.identity == identity)
        };
        let mut all = WalStats::default();
        for wal in wals {
            let parts = wal
                .endpoints
                .iter()
                .filter(|endpoint| is_used(&endpoint.identity));
            all.endpoints.extend(parts.map(|stats| EndpointStats {
                // Segment numbers of different WALs cannot be combined.
                segment: 0,
                samples_fewer_per_s: stats.samples_fewer_per_s * f64::from(!stats.is_drained),
                ..stats.clone()
            }));
            let queues = wal.queues.iter().filter(|stats| is_used(stats.books().0));
            all.queues.extend(queues.cloned());
            all.caps.extend(wal.caps.iter().cloned());
            all.add_deleted(wal.samples_deleted.0, wal.samples_deleted.1);
        }
        all
    }

    /// The mailboxes of the shards that send the WALs.
    pub(in crate::control) fn mailboxes(&self) -> Vec<Mailbox> {
        Vec::from_iter(
            self.state()
                .wals
                .values()
                .flat_map(|wal| wal.shards.clone()),
        )
    }

    /// Refuses to adopt further WALs, and stops sending.
    pub(super) async fn close(&self) {
        self.custodian.with(|custody, _| custody.stop_adopting());
        let take = |wal: &mut AdoptedWal| wal.stopped.take();
        let all = Vec::from_iter(self.state().wals.values_mut().filter_map(take));
        futures_util::future::join_all(all).await;
    }

    /// Like `close`, but warns if unsent WALs stay on this disk.
    pub(in crate::control) async fn close_and_warn(&self) {
        self.close().await;
        let wals = self.state().wals.len();
        if wals > 0 {
            warn!(
                wals,
                "WALs adopted from other nodes are unsent; keep this disk"
            );
        }
    }
}
