//! Receives (adopts) the logs of nodes that stop with a backlog, and sends them on their behalf.
//!
//! An adopted log is a storage directory of its own. It includes the cursors, and the list of
//! samples held back until earlier owners have sent theirs. Nodes that hold back newer samples
//! until this log is sent ask this node instead of the original one, so samples stay in order.

use super::custodian::Custodian;
use super::log_files::{AdoptedDir, STOPPING, on_disk, orphans};
use super::relay::Links;
use super::requests::Manifest;
use crate::control::desired::senders_of;
use crate::control::endpoints::log_sender::{LogFigures, LogSender};
use crate::control::shards::Shards;
use crate::options::RunError;
use crate::task;
use bytes::Bytes;
use ringscrape_config::{Destination, Endpoint, endpoint_hash};
use ringscrape_metrics::EndpointFigures;
use ringscrape_shard::internal::routing::Figures;
use ringscrape_shard::internal::{Mailbox, Shared};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{oneshot, watch};
use tracing::{error, info, warn};

/// The maximum number of logs that a node adopts from stopping nodes. Each log needs one thread for
/// each shard of the node that wrote it.
const LOGS_MAX: usize = 8;
/// An incompletely received log is deleted if no data has arrived for this long.
const INCOMING_TIMEOUT: Duration = Duration::from_secs(60);
/// How long an adopted log is kept for an endpoint that is not configured. Its shards have counted
/// the backlog as lost after a day, as in any log.
const MISSING_KEPT_FOR: Duration = Duration::from_mins(24 * 60 + 1);

/// The logs that this node has taken over (adopted) from stopping nodes, to send them on their
/// behalf.
#[derive(Clone)]
pub(in crate::control) struct Adopted {
    pub(super) dir: AdoptedDir,
    pub(in crate::control) custodian: Custodian,
    /// `None` without a cluster.
    links: Option<Links>,
    shared: Shared,
    endpoints: watch::Sender<Vec<Arc<Endpoint>>>,
    table: Arc<Mutex<Table>>,
}

#[derive(Default)]
struct Table {
    has_endpoints: bool,
    is_closed: bool,
    incoming: BTreeMap<String, Incoming>,
    logs: BTreeMap<String, Log>,
    /// The final counters of logs that are completely sent, kept so that the metrics do not fall.
    finished: LogFigures,
}

struct Incoming {
    manifest: Arc<Manifest>,
    heard_at: Instant,
}

struct Log {
    manifest: Arc<Manifest>,
    figures: LogFigures,
    shards: Vec<Mailbox>,
    /// Closes when sending has stopped.
    stopped: Option<oneshot::Receiver<()>>,
}

/// The endpoints `own`, with the identities under which a log knows them.
fn continuing(manifest: &Manifest, own: &[Arc<Endpoint>]) -> Vec<Arc<Endpoint>> {
    let mut own = own.to_vec();
    Destination::pass_on(&manifest.destinations, &mut own);
    own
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
            endpoints: watch::Sender::default(),
            table: Arc::default(),
        }
    }

    /// For a process without a cluster: sends the logs that earlier runs have adopted, if there are
    /// any, and makes new samples wait for them. Call it before the shards get their endpoints.
    pub(in crate::control) async fn resume_alone(path: &Path, shards: &Shards) -> Option<Self> {
        let found = AdoptedDir::new(path).recover();
        found.first()?;
        let ids = Vec::from_iter(found.iter().flatten().map(|one| one.log.as_str()));
        let custodian = Custodian::alone(path, shards.len(), &ids);
        custodian.start(shards.mailboxes()).await;
        let this = Self::new(path, custodian, None, shards.shared().clone());
        this.resume().await;
        (this.custodian).with(|custody, now| custody.follow_adopted(now));
        this.custodian.reach_shards(None).await;
        Some(this)
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Goes on sending the logs that an earlier run adopted.
    pub(super) async fn resume(&self) {
        for manifest in self.dir.recover() {
            let started = match manifest {
                Ok(manifest) => self.start(Arc::new(manifest)).await,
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
        self.endpoints.send_replace(endpoints.to_vec());
        self.table().has_endpoints = true;
        (self.custodian).with(|custody, _| custody.set_endpoints(endpoints));
    }

    /// Describes a log by the endpoints with which this node sends it, for the next adopter.
    pub(super) fn describe(&self, mut manifest: Manifest) -> Manifest {
        let own = continuing(&manifest, &self.endpoints.borrow());
        // A backlog that this node has no endpoint for moves on as an orphan.
        let senders = senders_of(&manifest.endpoints, &own).into_values();
        let hashed = senders.map(|sender| (sender.identity.clone(), endpoint_hash(&sender)));
        manifest.endpoints = hashed.collect();
        manifest.destinations = Destination::of_all(&own);
        manifest.destinations.retain(|one| !one.is_stored());
        manifest
    }

    /// Whether this node would send all of a log as the same series, to the same tenants.
    fn can_send(&self, manifest: &Manifest) -> bool {
        let own = continuing(manifest, &self.endpoints.borrow());
        let senders = senders_of(&manifest.endpoints, &own);
        manifest.endpoints.iter().all(|(name, hash)| {
            let mut described = (manifest.destinations.iter()).filter(|one| one.identity() == name);
            senders.get(name.as_str()).is_some_and(|sender| {
                endpoint_hash(sender) == *hash || described.any(|one| one.is_sent_alike_by(sender))
            })
        })
    }

    /// The hash of each configured endpoint's settings, by endpoint identity.
    pub(super) fn all_hashes(&self) -> BTreeMap<String, u64> {
        let hashed = |one: &Arc<Endpoint>| (one.identity.clone(), endpoint_hash(one));
        self.endpoints.borrow().iter().map(hashed).collect()
    }

    /// Prepares to receive a log that another node offers. See `Request::OfferLog` for the result.
    ///
    /// # Errors
    /// The reason why this node does not take the log.
    pub(super) async fn offer(&self, manifest: Manifest) -> Result<Option<bool>, String> {
        if self.table().is_closed {
            return Err(STOPPING.to_owned());
        }
        if !self.can_send(&manifest) {
            return Err("its remote_write settings differ".to_owned());
        }
        let (manifest, log) = (Arc::new(manifest.clone()), manifest.log);
        {
            let mut table = self.table();
            if table.logs.contains_key(&log) || table.incoming.contains_key(&log) {
                return Err("the node has this WAL already".to_owned());
            } else if table.logs.len() + table.incoming.len() >= LOGS_MAX {
                return Err(format!(
                    "the node already holds {LOGS_MAX} WALs of other nodes"
                ));
            }
            let incoming = Incoming {
                manifest: manifest.clone(),
                heard_at: Instant::now(),
            };
            table.incoming.insert(log.clone(), incoming);
        }
        let (dir, has_orphans) = (self.dir.clone(), !manifest.orphans.is_empty());
        let prepared = on_disk(move || dir.prepare(&manifest)).await;
        match &prepared {
            Ok(()) => drop(task::spawn(self.clone().expire(log))),
            Err(_) => drop(self.table().incoming.remove(&log)),
        }
        prepared.map(|()| has_orphans.then_some(true))
    }

    /// Deletes an incompletely received log once its data has stopped arriving.
    async fn expire(self, log: String) {
        let heard_at = || self.table().incoming.get(&log).map(|one| one.heard_at);
        while let Some(at) = heard_at() {
            if at.elapsed() >= INCOMING_TIMEOUT {
                self.table().incoming.remove(&log);
                let (dir, log) = (self.dir.clone(), log.clone());
                let _cancelled = task::blocking(move || dir.abandon(&log)).await;
            }
            tokio::time::sleep_until((at + INCOMING_TIMEOUT).into()).await;
        }
    }

    fn incoming(&self, log: &str) -> Result<Arc<Manifest>, String> {
        let mut table = self.table();
        let incoming = table
            .incoming
            .get_mut(log)
            .ok_or("the node is not receiving a WAL with this id")?;
        incoming.heard_at = Instant::now();
        Ok(incoming.manifest.clone())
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
        if self.table().is_closed {
            return Err(STOPPING.to_owned());
        }
        let (manifest, dir) = (self.incoming(log)?, self.dir.clone());
        let complete = manifest.clone();
        on_disk(move || dir.commit(&complete)).await?;
        let started = self.start(manifest.clone()).await;
        self.table().incoming.remove(log);
        // If this node began to stop meanwhile, nobody may pass the log on. Refuse it, or it would
        // stay on a disk that is thrown away.
        if started.is_err() || self.table().is_closed {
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
    async fn start(&self, manifest: Arc<Manifest>) -> Result<(), String> {
        let path = self.dir.path_of(&manifest.log);
        // The manifest's list is outdated once an endpoint has taken one over.
        let (dir, mut manifest) = (path.clone(), Manifest::clone(&manifest));
        let counting = on_disk(move || {
            manifest.orphans = orphans(&dir, &manifest);
            Ok(Arc::new(manifest))
        });
        let manifest = counting.await?;
        let sender = LogSender::open(&path, &self.shared);
        let (stops, stopped) = oneshot::channel();
        let shards = sender.as_ref().ok().map(|one| one.shards.mailboxes());
        let log = Log {
            manifest: manifest.clone(),
            figures: LogFigures::default(),
            shards: shards.clone().unwrap_or_default(),
            stopped: Some(stopped),
        };
        self.table().logs.insert(manifest.log.clone(), log);
        self.custodian.adopt(&manifest.log, shards).await;
        let mut sender = sender.map_err(|error| error.to_string())?;
        if let Some(links) = self.links.clone() {
            (sender.endpoints).prepare_with(move |endpoint, poster| links.share(endpoint, poster));
        }
        let this = self.clone();
        task::spawn(async move {
            let (node, log) = (&manifest.origin, &manifest.log);
            let is_sent = this.send(&mut sender, &manifest).await;
            match (is_sent, sender.stop().await) {
                (Ok(true), Ok(figures)) => this.finish(&manifest, figures).await,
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
    async fn send(&self, sender: &mut LogSender, manifest: &Manifest) -> Result<bool, RunError> {
        let mut endpoints = self.endpoints.subscribe();
        endpoints.mark_changed();
        // Set while an endpoint for which the log has unsent samples is not configured on this
        // node: the time when that began.
        let mut missing_since = None;
        while !self.table().is_closed {
            if !self.table().has_endpoints {
                sender.poll().await?;
                continue;
            } else if endpoints.has_changed().unwrap_or(false) {
                let own = continuing(manifest, &endpoints.borrow_and_update());
                let mut senders = senders_of(&manifest.endpoints, &own);
                senders.extend(manifest.orphans.iter().filter_map(|name| {
                    let named = own.iter().find(|one| one.identity == *name);
                    let heir = || own.iter().find(|one| one.former_identities.contains(name));
                    Some((name.as_str(), named.or_else(heir)?.clone()))
                }));
                let has_all = senders.len() == manifest.endpoints.len() + manifest.orphans.len();
                let mut wanted = Vec::from_iter(senders.into_values());
                wanted.sort_by(|a, b| a.identity.cmp(&b.identity));
                wanted.dedup();
                missing_since = (!has_all).then(|| missing_since.unwrap_or_else(Instant::now));
                sender.connect(&wanted).await?;
            }
            if missing_since.is_some_and(|since| since.elapsed() > MISSING_KEPT_FOR) {
                warn!(
                    node = manifest.origin,
                    "deleting an adopted WAL with samples for an endpoint that was removed a day ago"
                );
                return Ok(true);
            }
            let Some(figures) = sender.poll().await? else {
                continue;
            };
            let is_fenced = self.custodian.with(|custody, _| {
                custody.set_sending(&manifest.log);
                custody.is_fenced(&manifest.log)
            });
            if figures.lacking().is_empty() && !is_fenced && missing_since.is_none() {
                return Ok(true);
            }
            if let Some(log) = self.table().logs.get_mut(&manifest.log) {
                log.figures = figures;
            }
        }
        Ok(false)
    }

    async fn finish(&self, manifest: &Manifest, mut figures: LogFigures) {
        let (node, log) = (&manifest.origin, &manifest.log);
        let samples: u64 = (figures.endpoints.iter().map(|one| one.stats.samples_sent)).sum();
        figures.queues.iter_mut().for_each(Figures::close);
        self.custodian.remove_log(log);
        {
            let mut table = self.table();
            table.logs.remove(log);
            table.finished.endpoints.extend(figures.endpoints);
            table.finished.queues.extend(figures.queues);
        }
        let (dir, name) = (self.dir.clone(), log.clone());
        match on_disk(move || dir.delete(&name)).await {
            Ok(()) => info!(node, log, samples, "finished sending an adopted WAL"),
            Err(error) => error!(
                node,
                log, error, "cannot delete an adopted WAL after sending it"
            ),
        }
    }

    /// Describes the unsent logs for their next adopter, by id.
    pub(super) fn manifests(&self) -> BTreeMap<String, Manifest> {
        let table = self.table();
        let described = |log: &Log| self.describe(Manifest::clone(&log.manifest));
        BTreeMap::from_iter((table.logs.iter()).map(|(id, log)| (id.clone(), described(log))))
    }

    /// The names of the nodes that wrote the adopted logs.
    pub(in crate::control) fn origins(&self) -> Vec<String> {
        let table = self.table();
        Vec::from_iter(table.logs.values().map(|log| log.manifest.origin.clone()))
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
        self.table().is_closed = true;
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
