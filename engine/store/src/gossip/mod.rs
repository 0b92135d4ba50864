//! Gossip backend: replicates batches of changes among the nodes of a cluster, without a server.
//!
//! Before a write, the node syncs with a majority, so that the write's preconditions are checked
//! against all confirmed writes. The write is then saved on this node and sent to all others. It is
//! confirmed when a majority has it on disk. An unconfirmed write may still spread.
//! [`ringscrape_cluster::store`] states the guarantees.

mod disk;
mod links;
mod packing;
mod rounds;
mod saved;

pub use links::GossipLinks;

use super::driver::{Backend, Publisher};
use super::plan::changes_nothing;
use super::{Applied, Change, Configs, StoreError};
use disk::DiskReplica;
use links::PeerTransport;
use ringscrape_cluster::store::{
    Answer, BATCH_BYTES_MAX, Entry, Held, Lost, Meeting, Members, Question, REMOVAL_LIFETIME_MS,
};
use ringscrape_gossip::StoreQuestion;
use ringscrape_runtime::clock;
use ringscrape_runtime::task;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::{Notify, Semaphore, mpsc};
use tracing::warn;

/// The maximum number of requests from other members that are handled concurrently.
const CONCURRENT_REQUESTS_MAX: usize = 8;
/// The maximum size of a response before compression. The largest batch fits.
const RESPONSE_BYTES_MAX: usize = BATCH_BYTES_MAX + (1 << 20);
/// Batches up to this size fit into a message even if they do not compress.
const ALWAYS_FITS_BYTES: usize = packing::COMPRESSED_BYTES_MAX / 2;

pub(super) struct Gossip(Arc<Shared>);

/// The state shared by the gossip store's tasks.
struct Shared {
    links: Box<dyn PeerTransport>,
    publisher: Publisher,
    /// The replica and its file. The lock is held during disk I/O, so only blocking threads take
    /// it.
    disk: Arc<Mutex<DiskReplica>>,
    /// Notified when a peer's replica differs, to start the next sync round early.
    is_behind: Notify,
}

impl Gossip {
    /// Loads the replica's file, publishes its content as the last known configurations, and starts
    /// serving the peers' requests that arrive over the gossip thread's channel.
    pub(super) fn start(
        path: PathBuf,
        links: impl PeerTransport,
        requests: mpsc::Receiver<StoreQuestion>,
        publisher: Publisher,
    ) -> Self {
        let mut disk = DiskReplica::new(path, links.node_name().clone());
        if let Err(reason) = disk.open() {
            publisher.mark_disconnected(reason);
        }
        publisher.publish_cached(disk.configs.clone());
        let shared = Arc::new(Shared {
            links: Box::new(links),
            publisher,
            disk: Arc::new(Mutex::new(disk)),
            is_behind: Notify::new(),
        });
        task::spawn(respond_to_all(shared.clone(), requests));
        Self(shared)
    }
}

impl Backend for Gossip {
    fn kind(&self) -> &'static str {
        "gossip"
    }

    async fn read(&self) -> Result<Arc<Configs>, StoreError> {
        let members = self.0.members().await?;
        self.0.catch_up(&members).await?;
        self.0.with_disk(|disk, _| Ok(disk.configs.clone())).await
    }

    async fn apply(&self, changes: Vec<Change>) -> Result<Applied, StoreError> {
        self.0.apply(changes).await
    }

    async fn watch(&self) {
        self.0.run_rounds().await;
    }
}

impl Shared {
    /// The current members, plus the nodes that counted towards a quorum within the last hour.
    async fn members(&self) -> Result<Members, StoreError> {
        let members = self.links.members().await;
        let mut members = members.map_err(StoreError::NotConnected)?;
        self.with_disk(|disk, _| {
            disk.add_recent_members(&mut members, clock::now_ms());
            Ok(members)
        })
        .await
    }

    /// Runs `work` on a blocking thread, and publishes its changes.
    async fn with_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut DiskReplica, &Publisher) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let disk = self.disk.clone();
        let publisher = self.publisher.clone();
        let working = ringscrape_runtime::task::blocking(move || {
            let mut disk = disk.lock().unwrap_or_else(PoisonError::into_inner);
            let before = disk.configs.clone();
            disk.open().map_err(StoreError::NotConnected)?;
            let done = work(&mut disk, &publisher);
            if disk.is_complete && !Arc::ptr_eq(&before, &disk.configs) {
                publisher.content_changed(disk.configs.clone());
            }
            done
        });
        let stopping = |_| StoreError::Unconfirmed("the process is stopping".to_owned());
        working.await.map_err(stopping)?
    }

    async fn apply(self: &Arc<Self>, changes: Vec<Change>) -> Result<Applied, StoreError> {
        let members = self.members().await?;
        let generation = self.catch_up(&members).await?;
        let planned = self.with_disk(move |disk, _| {
            disk.check_generation(generation)?;
            write(disk, &changes)
        });
        let (applied, entries) = planned.await?;
        if entries.is_empty() {
            return Ok(applied);
        }
        self.replicate(&members, entries, applied.revision).await?;
        Ok(applied)
    }

    /// Merges entries received from a peer into the local replica.
    async fn merge_entries(&self, entries: Vec<Held>) -> Result<(), StoreError> {
        let taken = self.with_disk(move |disk, _| {
            let verdict = disk.replica.judge(entries);
            Ok(disk.store(&verdict)?)
        });
        log_lost_writes(&taken.await?);
        Ok(())
    }

    /// Discards the stale replica, unless that was already done since `generation` (the count of
    /// such resets) was read. Several peers may find it stale at the same time.
    async fn reset_replica(&self, generation: u64) -> Result<(), StoreError> {
        self.with_disk(move |disk, _| {
            if disk.generation != generation {
                return Ok(());
            }
            warn!(
                file = %disk.path().display(),
                days = REMOVAL_LIFETIME_MS / 86_400_000,
                "this node was offline for longer than deletions are remembered; discarding its \
                 configurations and fetching them from the other nodes"
            );
            disk.reset().map_err(StoreError::NotConnected)
        })
        .await
    }

    /// Handles a request from another member.
    async fn respond(&self, request: Question) -> Answer {
        let responded = self.with_disk(|disk, _| match request {
            Question::Compare(theirs) => {
                let response = match disk.replica.meet(&theirs) {
                    Meeting::TheyAreStale => Answer::Stale,
                    Meeting::WeAreStale => Answer::Failed(
                        "this node was offline too long and must reset its replica".to_owned(),
                    ),
                    Meeting::Good => match disk.replica.differences(&theirs) {
                        None => {
                            disk.has_matched_peer = true;
                            Answer::Equal
                        }
                        Some(known) => Answer::Different {
                            digest: disk.replica.digest(),
                            known,
                        },
                    },
                };
                Ok((response, Vec::new()))
            }
            Question::Exchange {
                mark,
                entries,
                wanted,
            } => {
                if disk.replica.finds_stale(mark, &entries) {
                    return Ok((Answer::Stale, Vec::new()));
                }
                if mark.is_none() && !disk.has_matched_peer {
                    // Storing the entries would count towards the write's quorum, but this replica
                    // may still turn out to be stale and be discarded.
                    let reason = "this node has not synced with a peer yet";
                    return Ok((Answer::Failed(reason.to_owned()), Vec::new()));
                }
                let verdict = disk.replica.judge(entries);
                let lost = disk.store(&verdict)?;
                let mut bytes = 0;
                let entries = wanted.iter().filter_map(|name| disk.replica.held(name));
                // The requested entries may have grown since the two replicas were compared.
                // Entries that do not fit into this response are sent in a later exchange.
                let entries = entries.take_while(|held| {
                    bytes += held.entry.bytes();
                    bytes <= RESPONSE_BYTES_MAX
                });
                let response = Answer::Stored {
                    entries: entries.collect(),
                    beaten: verdict.beaten,
                };
                Ok((response, lost))
            }
        });
        match responded.await {
            Ok((response, lost)) => {
                log_lost_writes(&lost);
                if matches!(response, Answer::Different { .. }) {
                    self.is_behind.notify_one();
                }
                response
            }
            Err(error) => Answer::Failed(error.to_string()),
        }
    }
}

/// Checks the changes' preconditions and saves the changes on this node. Returns the entries to
/// replicate.
fn write(
    disk: &mut DiskReplica,
    changes: &[Change],
) -> Result<(Applied, Vec<Arc<Entry>>), StoreError> {
    let outcomes = disk.configs.plan(changes)?;
    if changes_nothing(&outcomes) {
        let revision = disk.configs.revision;
        return Ok((Applied { revision, outcomes }, Vec::new()));
    }
    let entries = disk.entries(changes, &outcomes, clock::now_ms());
    let bytes: usize = entries.iter().map(|entry| entry.bytes()).sum();
    if bytes > BATCH_BYTES_MAX {
        let reason = format!(
            "{bytes} bytes exceed the gossip limit of {BATCH_BYTES_MAX}: use smaller batches"
        );
        return Err(StoreError::Refused(reason));
    }
    if let Some(unsound) = entries.iter().find(|entry| !entry.is_sound()) {
        let reason = format!("{}: the name is too long", unsound.name);
        return Err(StoreError::Refused(reason));
    }
    if bytes > ALWAYS_FITS_BYTES {
        let packed = packing::compress_inline(&Question::push(entries.clone()).write());
        let packed = packed.map_err(StoreError::Refused)?.len();
        if packed > packing::COMPRESSED_BYTES_MAX {
            let reason = format!(
                "{packed} compressed bytes exceed the gossip store's limit of {}: use smaller \
                 batches",
                packing::COMPRESSED_BYTES_MAX
            );
            return Err(StoreError::Refused(reason));
        }
    }
    let written = entries.iter().cloned().map(Held::from);
    let verdict = disk.replica.judge(written.collect());
    disk.store(&verdict)?;
    let revision = disk.replica.revision();
    Ok((Applied { revision, outcomes }, entries))
}

async fn respond_to_all(shared: Arc<Shared>, mut requests: mpsc::Receiver<StoreQuestion>) {
    let permits = Arc::new(Semaphore::new(CONCURRENT_REQUESTS_MAX));
    while let Ok(permit) = permits.clone().acquire_owned().await {
        let Some(request) = requests.recv().await else {
            return;
        };
        let shared = shared.clone();
        task::spawn(async move {
            let asked = packing::decompress(request.bytes).await;
            let response = match asked.and_then(|asked| Question::read(&asked)) {
                Some(asked) => shared.respond(asked).await,
                None => Answer::Failed("unknown request: releases differ".to_owned()),
            };
            // The peer may have stopped waiting.
            let _ = request.answer.send(packing::pack(response.write()).await);
            drop(permit);
        });
    }
}

/// Writes an audit log line for each write that lost a conflict with a concurrent one.
fn log_lost_writes(lost: &[Lost]) {
    for Lost { loser, winner } in lost {
        let by = |entry: &Entry| match &entry.content {
            Some(content) => content.changed_by.clone(),
            None => "a removal".to_owned(),
        };
        warn!(
            target: "audit",
            action = "lost",
            config = %loser.name,
            lost_revision = loser.version.revision,
            lost_node = %loser.version.node,
            lost_by = by(loser),
            revision = winner.version.revision,
            node = %winner.version.node,
            by = by(winner),
            "audit: two concurrent changes conflicted; the higher revision wins"
        );
    }
}

#[cfg(test)]
mod tests;
