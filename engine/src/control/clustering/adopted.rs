//! Stores and sends the logs that `Custody` has adopted from nodes that stop with a backlog.
//!
//! An adopted log is a storage directory of its own. It includes the cursors, and the list of
//! samples held back until earlier owners have sent theirs. Nodes that hold back newer samples
//! until this log is sent ask this node instead of the original one, so samples stay in order.

use super::custodian::Custodian;
use super::log_files::{self, AdoptedDir, on_disk, orphans};
use super::relay::Links;
use crate::control::endpoints::log_sender::{LogFigures, LogSender};
use crate::control::shards::Shards;
use crate::options::{Options, RunError};
use crate::task;
use bytes::Bytes;
use ringscrape_config::{Destination, Endpoint};
use ringscrape_custody::{Manifest, STOPPING, segment_bytes};
use ringscrape_metrics::EndpointFigures;
use ringscrape_model::routing::split_backlog;
use ringscrape_shard::internal::{Mailbox, Shared};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{oneshot, watch};
use tracing::{error, info, warn};

/// How often the node's own log is measured, if it shares a size limit with adopted ones.
const MEASURE_PAUSE: Duration = Duration::from_secs(2);

/// The logs that this node has taken over (adopted) from stopping nodes, to send them on their
/// behalf.
#[derive(Clone)]
pub(in crate::control) struct Adopted {
    pub(super) dir: AdoptedDir,
    pub(in crate::control) custodian: Custodian,
    /// `None` without a cluster.
    links: Option<Links>,
    shared: Shared,
    storage_path: PathBuf,
    endpoints: watch::Sender<Vec<Arc<Endpoint>>>,
    table: Arc<Mutex<Table>>,
}

#[derive(Default)]
struct Table {
    has_endpoints: bool,
    /// The limits of retention; 0 is none.
    bytes_max: u64,
    age_ms_max: u64,
    /// What the node's own log has left of `bytes_max`, and when.
    room: Option<(u64, Instant)>,
    logs: BTreeMap<String, Log>,
    /// The final counters of logs that are completely sent, kept so that the metrics do not fall.
    finished: LogFigures,
}

struct Log {
    figures: LogFigures,
    shards: Vec<Mailbox>,
    /// Closes when sending has stopped.
    stopped: Option<oneshot::Receiver<()>>,
}

impl Adopted {
    pub(super) fn new(
        storage_path: &Path,
        custodian: Custodian,
        links: Option<Links>,
        shared: Shared,
    ) -> Self {
        Self {
            dir: AdoptedDir::new(storage_path),
            custodian,
            links,
            shared,
            storage_path: storage_path.to_owned(),
            endpoints: watch::Sender::default(),
            table: Arc::default(),
        }
    }

    /// For a process without a cluster: sends the logs that earlier runs have adopted, if there are
    /// any, and makes new samples wait for them. Call it before the shards get their endpoints.
    pub(in crate::control) async fn resume_alone(
        options: &Options,
        shards: &Shards,
    ) -> Option<Self> {
        let path = &options.storage_path;
        let found = AdoptedDir::new(path).recover();
        found.first()?;
        let ids = Vec::from_iter(found.iter().flatten().map(|one| one.log.as_str()));
        let custodian = Custodian::alone(path, shards.len(), &ids);
        custodian.start(shards.mailboxes()).await;
        let this = Self::new(path, custodian, None, shards.shared().clone());
        this.resume(options).await;
        (this.custodian).with(|custody, now| custody.follow_adopted(now));
        this.custodian.reach_shards(None).await;
        Some(this)
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Goes on sending the logs that an earlier run adopted.
    pub(super) async fn resume(&self, options: &Options) {
        self.table().bytes_max = options.retention_bytes_max;
        self.table().age_ms_max = options.retention_age_ms_max;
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

    pub(in crate::control) fn set_endpoints(&self, endpoints: &[Arc<Endpoint>]) {
        (self.custodian).with(|custody, _| custody.set_endpoints(endpoints));
        self.endpoints.send_replace(endpoints.to_vec());
        self.table().has_endpoints = true;
    }

    fn is_adopting(&self) -> bool {
        self.custodian.with(|custody, _| custody.is_adopting())
    }

    /// The bytes that retention leaves for adopted logs. `None` if there is no limit, or if the
    /// node's own log cannot be measured.
    async fn room(&self) -> Option<u64> {
        let bytes_max = Some(self.table().bytes_max).filter(|max| *max > 0)?;
        if let Some((room, _)) = (self.table().room).filter(|it| it.1.elapsed() < MEASURE_PAUSE) {
            return Some(room);
        }
        let path = self.storage_path.clone();
        let files = on_disk(move || log_files::list(&path)).await.ok()?;
        let room = bytes_max.saturating_sub(segment_bytes(&files));
        self.table().room = Some((room, Instant::now()));
        Some(room)
    }

    /// Prepares to receive a log that another node offers. See `Custody::consider`.
    pub(super) async fn offer(&self, log: Manifest, may_keep: bool) -> Result<Vec<String>, String> {
        // Each log needs threads and queues of its own.
        if self.shared.budget.target_room_bytes() == 0 {
            return Err("it is short of memory".to_owned());
        }
        let (id, room) = (log.log.clone(), self.room().await.unwrap_or(u64::MAX));
        let kept = (self.custodian).with(|it, now| it.consider(log, may_keep, room, now))?;
        let (manifest, dir) = (self.incoming(&id)?, self.dir.clone());
        let prepared = on_disk(move || dir.prepare(&manifest)).await;
        prepared.inspect_err(|_| self.custodian.remove_log(&id))?;
        Ok(kept)
    }

    fn incoming(&self, log: &str) -> Result<Arc<Manifest>, &'static str> {
        self.custodian.with(|it, now| it.receiving(log, now))
    }

    /// Stores a chunk of an incoming log. `at` is the file's index in the manifest and the offset
    /// in that file.
    pub(super) async fn store(
        &self,
        log: &str,
        at: (usize, u64),
        part: Bytes,
    ) -> Result<(), String> {
        let (manifest, dir) = (self.incoming(log)?, self.dir.clone());
        on_disk(move || dir.write_part(&manifest, at, &part)).await
    }

    /// Takes over a completely received log. From now on the node that sent it may delete its copy.
    pub(super) async fn commit(&self, log: &str) -> Result<(), String> {
        let (manifest, dir) = (self.incoming(log)?, self.dir.clone());
        let complete = manifest.clone();
        on_disk(move || dir.commit(&complete)).await?;
        let started = self.start(Manifest::clone(&manifest)).await;
        // If this node began to stop meanwhile, nobody may pass the log on. Refuse it, or it would
        // stay on a disk that is thrown away.
        if started.is_err() || !self.is_adopting() {
            self.table().logs.remove(log);
            self.custodian.remove_log(log);
            started.inspect_err(|_| drop(self.dir.delete(log)))?;
            return Err(STOPPING.to_owned());
        }
        info!(
            node = manifest.origin,
            log, "adopted the unsent WAL of a stopping node"
        );
        Ok(())
    }

    /// Takes a log into custody, even if it cannot be opened, and starts to send it.
    async fn start(&self, mut manifest: Manifest) -> Result<(), String> {
        let path = self.dir.path_of(&manifest.log);
        // The manifest's list is outdated once an endpoint has taken one over.
        let dir = path.clone();
        let counting = on_disk(move || {
            manifest.orphans = orphans(&dir, &manifest);
            Ok(manifest)
        });
        let manifest = counting.await?;
        let age_ms_max = self.table().age_ms_max;
        let sender = LogSender::open(&path, &self.shared, age_ms_max);
        let (stops, stopped) = oneshot::channel();
        let shards = sender.as_ref().ok().map(|one| one.shards.mailboxes());
        let log = Log {
            figures: LogFigures::default(),
            shards: shards.clone().unwrap_or_default(),
            stopped: Some(stopped),
        };
        self.table().logs.insert(manifest.log.clone(), log);
        self.custodian.adopt(manifest.clone(), shards).await;
        let mut sender = sender.map_err(|error| error.to_string())?;
        if let Some(links) = self.links.clone() {
            let own = self.endpoints.subscribe();
            sender.endpoints.prepare_with(move |endpoint, poster| {
                // The rules that a log carries do not change the way to the receiver.
                let (own, name) = (own.borrow(), &endpoint.identity);
                let is_same = |it: &&Arc<Endpoint>| {
                    split_backlog(&it.identity).0 == split_backlog(name).0
                        && !Destination::is_stored_identity(name)
                        && (&it.url, &it.headers) == (&endpoint.url, &endpoint.headers)
                        && it.http_client == endpoint.http_client
                };
                links.share(
                    own.iter().find(is_same).map_or(endpoint, Arc::as_ref),
                    poster,
                );
            });
        }
        let this = self.clone();
        task::spawn(async move {
            let (node, log) = (&manifest.origin, &manifest.log);
            let is_sent = this.send(&mut sender, log).await;
            match (is_sent, sender.stop().await) {
                // Shards that a slow disk keeps from stopping have only their cursors left to save.
                (Ok(true), figures) => this.finish(&manifest, figures.ok()).await,
                (Ok(false), Ok(_)) => {}
                (Err(error), _) | (_, Err(error)) => {
                    error!(node, log, %error, "cannot send an adopted WAL; it stays on disk");
                }
            }
            drop::<oneshot::Sender<()>>(stops);
        });
        Ok(())
    }

    /// Returns true once the log is sent, and false if this node stops first.
    async fn send(&self, sender: &mut LogSender, id: &str) -> Result<bool, RunError> {
        let mut endpoints = self.endpoints.subscribe();
        endpoints.mark_changed();
        while self.is_adopting() {
            if !self.table().has_endpoints {
                sender.poll().await?;
                continue;
            } else if endpoints.has_changed().unwrap_or(false) {
                endpoints.mark_unchanged();
                let senders = self.custodian.with(|it, now| it.senders(id, now));
                sender.connect(&senders).await?;
            }
            let Some(figures) = sender.poll().await? else {
                continue;
            };
            let (has_backlog, bytes) = (figures.has_backlog(), figures.bytes);
            if let Some(log) = self.table().logs.get_mut(id) {
                log.figures = figures;
            }
            self.share_size(&self.table());
            if (self.custodian).with(|it, now| it.note_sending(id, has_backlog, bytes, now)) {
                return Ok(true);
            } else if let Some(room) = self.room().await {
                let room = self.custodian.with(|it, _| it.room_for(id, room));
                sender.limit(room).await;
            }
        }
        Ok(false)
    }

    fn share_size(&self, table: &Table) {
        let bytes = table.logs.values().map(|log| log.figures.bytes).sum();
        self.shared.adopted_bytes.store(bytes, Relaxed);
    }

    async fn finish(&self, manifest: &Manifest, last: Option<LogFigures>) {
        let (node, log) = (&manifest.origin, &manifest.log);
        let samples: u64 = {
            let mut table = self.table();
            let polled = table.logs.remove(log).map(|log| log.figures);
            self.share_size(&table);
            let figures = last.or(polled).unwrap_or_default();
            let samples = (figures.endpoints.iter().map(|one| one.stats.samples_sent)).sum();
            table.finished.add_closed(figures);
            samples
        };
        let (dir, name) = (self.dir.clone(), log.clone());
        if let Err(error) = on_disk(move || dir.delete(&name)).await {
            return error!(
                node,
                log, error, "cannot delete an adopted WAL after sending it"
            );
        }
        self.custodian.remove_log(log);
        info!(node, log, samples, "finished sending an adopted WAL");
    }

    /// The names of the nodes that wrote the adopted logs.
    pub(in crate::control) fn origins(&self) -> Vec<String> {
        self.custodian.with(|custody, _| custody.origins())
    }

    /// The logs' counters and backlogs, to be added to those of this node's own endpoints.
    pub(in crate::control) fn figures(&self) -> LogFigures {
        let (table, endpoints) = (self.table(), self.endpoints.borrow());
        let logs = (table.logs.values().map(|log| &log.figures)).chain([&table.finished]);
        let is_used = |identity: &str| endpoints.iter().any(|one| one.identity == identity);
        let mut all = LogFigures::default();
        for log in logs {
            let parts = log.endpoints.iter().filter(|one| is_used(&one.identity));
            all.endpoints.extend(parts.map(|one| EndpointFigures {
                // Positions in different logs do not add up.
                segment: 0,
                samples_fewer_per_s: one.samples_fewer_per_s * f64::from(!one.is_drained),
                ..one.clone()
            }));
            let queues = log.queues.iter().filter(|one| is_used(one.books().0));
            all.queues.extend(queues.cloned());
            all.caps.extend(log.caps.iter().cloned());
            all.add_deleted(log.deleted);
        }
        all
    }

    /// The mailboxes of the shards that send the logs.
    pub(in crate::control) fn mailboxes(&self) -> Vec<Mailbox> {
        Vec::from_iter(
            self.table()
                .logs
                .values()
                .flat_map(|log| log.shards.clone()),
        )
    }

    /// Refuses further logs, and stops sending.
    pub(super) async fn close(&self) {
        self.custodian.with(|custody, _| custody.stop_adopting());
        let take = |log: &mut Log| log.stopped.take();
        let all = Vec::from_iter(self.table().logs.values_mut().filter_map(take));
        futures_util::future::join_all(all).await;
    }

    /// Like `close`, for logs that stay on this disk.
    pub(in crate::control) async fn leave_behind(&self) {
        self.close().await;
        let logs = self.table().logs.len();
        if logs > 0 {
            warn!(
                logs,
                "WALs adopted from other nodes are unsent; keep this disk"
            );
        }
    }
}
