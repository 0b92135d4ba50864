//! Performs the I/O for `Custody`, the state machine that keeps samples in order when targets and
//! WALs move between nodes. This module gives it the time, and carries out its effects on the
//! shards, the peers and the disk.
//!
//! A *fence* holds a target's new samples back until older samples in other WALs have been sent. A
//! *ticket* identifies an operation whose reply comes later.

mod polling;
mod shards;
mod wire;

pub(super) use wire::{adopted_wal_request, encode_reply};

use super::gossip::GossipPeers;
use super::peer_lines::PeerLogBatcher;
use super::wal_files::{AdoptedDir, FENCES_FILE};
use super::wal_move::WalMover;
use crate::storage::{read_json, replace_file};
use crate::task;
use futures_util::future::join_all;
use ringscrape_cluster::Now;
use ringscrape_custody::{
    Custody, Effect, LogEvent, PeerRequest, PreviousRun, Reply, SavedFences, Ticket, WalId,
    WalManifest, WalStatus, WatchResponse,
};
use ringscrape_runtime::clock;
use ringscrape_shard::internal::{Mailbox, Message};
use serde::Serialize;
use shards::{ShardCommand, ShardQueue};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, oneshot, watch};
use tracing::{info, warn};

/// The file in the storage directory that records which peers have adopted this node's WALs.
const MOVES_FILE: &str = "moved-logs.json";

/// Whether the previous run stopped while it held samples back. Blocks on the disk.
pub(crate) fn has_saved_fences(storage_path: &Path) -> bool {
    !read_fences(storage_path).is_empty()
}

fn read_fences(storage_path: &Path) -> SavedFences {
    read_json(&storage_path.join(FENCES_FILE))
}

pub(super) fn now() -> Now {
    Now {
        unix_ms: clock::now_ms(),
        monotonic_ms: clock::monotonic_ms(),
    }
}

/// A handle to the node's `Custody`, for the control loop and its tasks.
#[derive(Clone)]
pub(in crate::control) struct Custodian(Arc<Shared>);

struct Shared {
    node_name: String,
    /// `None` without a cluster.
    peers: Option<Arc<GossipPeers>>,
    storage_path: PathBuf,
    /// The monotonic time at which `Custody` needs its next tick.
    due_ms: watch::Sender<Option<u64>>,
    jobs_needed: Notify,
    peer_log: PeerLogBatcher,
    state: Mutex<State>,
}

struct State {
    custody: Custody,
    shard_queues: BTreeMap<WalId, ShardQueue>,
    /// Where to send the reply of each operation that a caller waits for.
    reply_senders: BTreeMap<Ticket, oneshot::Sender<Reply>>,
    /// The requests to peers that are in flight. Dropping a sender cancels its request.
    pending_requests: BTreeMap<Ticket, oneshot::Sender<()>>,
    /// Moves unsent WALs to peers. It is set when the node stops after a planned leave.
    mover: Option<Arc<WalMover>>,
    is_save_failing: bool,
}

impl Custodian {
    /// Reads what the previous run has saved. Blocks on the disk. Call `start` next.
    pub(super) fn new(
        storage_path: &Path,
        shard_count: usize,
        peers: Arc<GossipPeers>,
        earlier: PreviousRun,
    ) -> Self {
        let me = peers.node_name.to_string();
        Self::load(storage_path, shard_count, me, Some(peers), earlier)
    }

    /// Like `new`, for a process without a cluster. `adopted` has the ids of its adopted WALs. The
    /// process takes the node name that the saved fences give as the holder of those WALs.
    pub(super) fn standalone(storage_path: &Path, shard_count: usize, adopted: &[&str]) -> Self {
        let paths = adopted
            .iter()
            .map(|id| AdoptedDir::new(storage_path).path_of(id));
        let mut paths = [storage_path.to_owned()].into_iter().chain(paths);
        let me = paths.find_map(|path| {
            let fences = read_fences(&path);
            adopted
                .iter()
                .find_map(|id| fences.holder_of(id).map(str::to_owned))
        });
        let me = me.unwrap_or_else(|| "localhost".to_owned());
        Self::load(storage_path, shard_count, me, None, PreviousRun::default())
    }

    fn load(
        storage_path: &Path,
        shard_count: usize,
        me: String,
        peers: Option<Arc<GossipPeers>>,
        mut earlier: PreviousRun,
    ) -> Self {
        earlier.fences = read_fences(storage_path);
        earlier.moves = read_json(&storage_path.join(MOVES_FILE));
        let state = State {
            custody: Custody::new(&me, shard_count, earlier, now()),
            shard_queues: BTreeMap::new(),
            reply_senders: BTreeMap::new(),
            pending_requests: BTreeMap::new(),
            mover: None,
            is_save_failing: false,
        };
        Self(Arc::new(Shared {
            node_name: me,
            peers,
            storage_path: storage_path.to_owned(),
            due_ms: watch::Sender::default(),
            jobs_needed: Notify::new(),
            peer_log: PeerLogBatcher::default(),
            state: Mutex::new(state),
        }))
    }

    /// Connects the shards of the node's own WAL, and makes them hold samples back at the saved
    /// fences. Call it before the shards get their endpoints.
    pub(super) async fn start(&self, shards: Vec<Mailbox>) {
        self.lock().shard_queues.insert(None, shards::start(shards));
        self.with(|_, _| {});
        self.flush_to_shards(None).await;
    }

    /// Starts the timer that drives `Custody`, which then asks peers whether fences may open. Call
    /// it once the shards have their endpoints.
    pub(in crate::control) fn start_timer(&self) {
        let this = Arc::downgrade(&self.0);
        let mut due_ms = self.0.due_ms.subscribe();
        task::spawn(async move {
            loop {
                let at_ms = due_ms.borrow_and_update().unwrap_or(u64::MAX);
                let pause = Duration::from_millis(at_ms.saturating_sub(clock::monotonic_ms()));
                let is_due = tokio::time::timeout(pause, due_ms.changed()).await.is_err();
                match this.upgrade() {
                    Some(this) if is_due => Self(this).with(Custody::tick),
                    Some(_) => {}
                    None => return,
                }
            }
        });
    }

    /// Registers an adopted WAL, and makes its shards hold samples back at its saved fences. Call
    /// it before they get their endpoints. `shards` is `None` if the WAL cannot be opened.
    pub(super) async fn adopt(&self, manifest: WalManifest, shards: Option<Vec<Mailbox>>) {
        let wal = Some(manifest.log.clone());
        let fences = read_fences(&self.path_of(&wal));
        self.lock()
            .shard_queues
            .extend(shards.map(|shards| (wal.clone(), shards::start(shards))));
        self.with(|custody, now| custody.adopt(manifest, fences, now));
        self.flush_to_shards(wal).await;
    }

    pub(super) fn remove_wal(&self, id: &str) {
        self.lock().shard_queues.remove(&Some(id.to_owned()));
        self.with(|custody, _| custody.remove_wal(id));
    }

    pub(super) fn set_mover(&self, mover: WalMover) {
        self.lock().mover = Some(Arc::new(mover));
    }

    /// Waits until all messages queued so far for a WAL's shards have reached their mailboxes.
    pub(super) async fn flush_to_shards(&self, wal: WalId) {
        let (reached, has_reached) = oneshot::channel();
        if let Some(queue) = self.lock().shard_queues.get(&wal) {
            let _ = queue.send(ShardCommand::ConfirmDelivery(reached));
        }
        let _ = has_reached.await;
    }

    /// Prepares for replacing the node's shards with `count` new shards. Messages for the shards
    /// are buffered until the new mailboxes are sent through the returned channel.
    pub(crate) async fn begin_shard_replacement(
        &self,
        count: usize,
    ) -> oneshot::Sender<Vec<Mailbox>> {
        let (reached, has_reached) = oneshot::channel();
        let (shards, next) = oneshot::channel();
        let _ = self.lock().shard_queues[&None].send(ShardCommand::ReplaceShards(reached, next));
        self.with(|custody, _| custody.set_shard_count(count));
        let _ = has_reached.await;
        shards
    }

    /// Calls a method of the `Custody`, and starts its effects.
    pub(in crate::control) fn with<T>(&self, call: impl FnOnce(&mut Custody, Now) -> T) -> T {
        let mut state = self.lock();
        let result = call(&mut state.custody, now());
        self.run_effects(&mut state);
        result
    }

    /// Like `with`, for a method that returns a ticket. The returned future gives the reply once
    /// that operation has finished.
    pub(in crate::control) fn call(
        &self,
        call: impl FnOnce(&mut Custody, Now) -> Ticket,
    ) -> ReplyFuture {
        self.call_all(|custody, now| vec![call(custody, now)])
    }

    /// Like `call`, for several tickets. Waits for all of them, and gives the reply to the last.
    pub(super) fn call_all(
        &self,
        call: impl FnOnce(&mut Custody, Now) -> Vec<Ticket>,
    ) -> ReplyFuture {
        let mut state = self.lock();
        let mut all = Vec::new();
        for ticket in call(&mut state.custody, now()) {
            let (caller, finished) = oneshot::channel();
            state.reply_senders.insert(ticket, caller);
            all.push(async { finished.await.unwrap_or(Reply::Failed) });
        }
        self.run_effects(&mut state);
        Box::pin(async { join_all(all).await.pop().unwrap_or(Reply::Done) })
    }

    /// Waits until `Custody` needs access to the jobs, which only the control loop has. Cancel
    /// safe.
    pub(super) async fn wait_until_jobs_needed(&self) {
        self.0.jobs_needed.notified().await;
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn path_of(&self, wal: &WalId) -> PathBuf {
        match wal {
            Some(id) => AdoptedDir::new(&self.0.storage_path).path_of(id),
            None => self.0.storage_path.clone(),
        }
    }

    fn run_effects(&self, state: &mut State) {
        for effect in state.custody.take_effects() {
            if let Some((ticket, work)) = self.start_effect(effect, state) {
                let this = self.clone();
                task::spawn(async move {
                    let reply = work.await;
                    this.with(|custody, now| custody.reply(ticket, reply, now));
                });
            }
        }
        let due_ms = state.custody.due_ms();
        self.0
            .due_ms
            .send_if_modified(|before| std::mem::replace(before, due_ms) != due_ms);
    }

    /// Starts an effect. If `Custody` expects a reply, returns the effect's ticket and the future
    /// that produces the reply.
    fn start_effect(&self, effect: Effect, state: &mut State) -> Option<(Ticket, ReplyFuture)> {
        let peers = self.0.peers.clone();
        let cluster = || {
            self.0
                .peers
                .clone()
                .expect("BUG: a target moves without a cluster")
        };
        let mover = || {
            state
                .mover
                .clone()
                .expect("BUG: a WAL moves before the node departs")
        };
        Some(match effect {
            Effect::AskShards(ticket, wal, request) => {
                (ticket, shards::ask(state.shard_queues.get(&wal), request))
            }
            Effect::NotifyShards(news, scrapes) => {
                let _ = state
                    .shard_queues
                    .get(&None)?
                    .send(ShardCommand::NotifyOwners(news, scrapes));
                return None;
            }
            Effect::SendHandover(ticket, node, passage, bytes) => (
                ticket,
                Box::pin(wire::send_handover(cluster(), node, passage, bytes)),
            ),
            Effect::BorrowTargets(ticket, node, targets) => (
                ticket,
                Box::pin(wire::borrow_targets(cluster(), node, targets)),
            ),
            Effect::AskOwners(ticket, nodes, targets) => (
                ticket,
                Box::pin(wire::ask_owners(cluster(), nodes, targets)),
            ),
            Effect::ResolveUnclaimed => {
                self.0.jobs_needed.notify_one();
                return None;
            }
            Effect::AskPeer(ticket, node, request) => {
                let (wanted, withdrawn) = oneshot::channel();
                state.pending_requests.insert(ticket, wanted);
                let this = self.clone();
                let asking = async move {
                    let reply = tokio::select! {
                        reply = this.ask_peer(&node, request) => reply,
                        _ = withdrawn => Reply::Failed,
                    };
                    this.lock().pending_requests.remove(&ticket);
                    reply
                };
                (ticket, Box::pin(asking))
            }
            Effect::CancelRequest(ticket) => {
                state.pending_requests.remove(&ticket);
                return None;
            }
            Effect::BroadcastNotice(ticket, nodes, notice) => {
                let told = async move { Some(peers?.notify(&nodes, &notice.into()).await) };
                let reply = async { told.await.map_or(Reply::Failed, Reply::NoticeConfirmed) };
                (ticket, Box::pin(reply))
            }
            Effect::ListMembers(ticket) => {
                let members = async move { peers?.members().await };
                let reply = async { members.await.map_or(Reply::Failed, Reply::Members) };
                (ticket, Box::pin(reply))
            }
            Effect::SaveFences(ticket, wal, fences) => (
                ticket,
                self.save(self.path_of(&wal).join(FENCES_FILE), &fences),
            ),
            Effect::SaveMoves(ticket, moves) => (
                ticket,
                self.save(self.0.storage_path.join(MOVES_FILE), &moves),
            ),
            Effect::CopyWal {
                ticket,
                wal,
                node,
                id,
                fences,
                allows_missing_endpoints: may_keep,
            } => {
                let path = self.path_of(&wal);
                let fences = serde_json::to_vec(&fences).unwrap_or_default();
                (
                    ticket,
                    Box::pin(mover().copy(path, fences, id, node, may_keep)),
                )
            }
            Effect::DeletePartialWal(id) => {
                let dir = AdoptedDir::new(&self.0.storage_path);
                task::spawn(
                    async move { drop(task::blocking(move || dir.delete_partial(&id)).await) },
                );
                return None;
            }
            Effect::DiscardWal(ticket, wal) => (ticket, Box::pin(mover().discard(wal))),
            Effect::OpenFence(wal, handover, opening) => {
                let unacknowledged = opening.unacknowledged();
                let release = move || Message::Release {
                    handover,
                    unacknowledged: unacknowledged.clone(),
                };
                let _ = state
                    .shard_queues
                    .get(&wal)?
                    .send(ShardCommand::Broadcast(Box::new(release)));
                return None;
            }
            Effect::Finished(ticket, reply) => {
                let _ = state.reply_senders.remove(&ticket)?.send(reply);
                return None;
            }
            Effect::Log(note) => {
                self.log_note(note);
                return None;
            }
        })
    }

    /// Sends a request to `node`. Without a cluster, the WALs of other nodes are reported as sent,
    /// so that no fence waits for them.
    async fn ask_peer(&self, node: &str, request: PeerRequest) -> Reply {
        match (&self.0.peers, request) {
            (Some(peers), request) => polling::ask_with_fallback(peers, node, request).await,
            (None, request) if node == self.0.node_name => {
                self.call(|custody, now| custody.respond(request, now))
                    .await
            }
            (None, PeerRequest::Watch(watch)) => Reply::Status(WatchResponse {
                logs: vec![WalStatus::Sent; watch.logs.len()],
                ..WatchResponse::default()
            }),
            (None, _) => Reply::Unsupported,
        }
    }

    fn save(&self, path: PathBuf, content: &impl Serialize) -> ReplyFuture {
        // Serialising strings and numbers cannot fail.
        let this = self.clone();
        let text = serde_json::to_vec(content).unwrap_or_default();
        Box::pin(async move {
            let result = replace_file(path.clone(), text).await;
            let was_failing = std::mem::replace(&mut this.lock().is_save_failing, result.is_err());
            if let (Err(error), false) = (&result, was_failing) {
                warn!(
                    path = %path.display(), %error,
                    "cannot save a file; samples may be sent out of order or twice after a restart"
                );
            }
            result.map_or(Reply::Failed, |()| Reply::Done)
        })
    }

    /// Logs an event that `Custody` reports.
    fn log_note(&self, note: LogEvent) {
        let lines = &self.0.peer_log;
        match note {
            LogEvent::WaitingForNode { node } => lines.add("holding", &node, |node| {
                info!(
                    node,
                    "holding back samples of moved targets until their previous owner has sent \
                     its own"
                );
            }),
            LogEvent::GaveUpWaiting { node, reason } => lines.add(reason, &node, move |node| {
                warn!(
                    node,
                    reason,
                    "no longer waiting for the previous owner of some targets; it may not have \
                     sent all of their samples"
                );
            }),
            LogEvent::BacklogExpired { node } => warn!(
                node,
                "deleting an adopted WAL with samples for an endpoint that was removed a day ago"
            ),
            LogEvent::NotHandedOver(node, reason) => lines.add("handover", &node, move |node| {
                warn!(
                    %node, reason,
                    "cannot hand targets over to their new owner; it will scrape them without \
                     knowing their previous series"
                );
            }),
            LogEvent::WalNotAdopted(wal) => warn!(
                path = %self.path_of(&wal).display(),
                "no node has adopted the unsent WAL: keep this disk, and start the node again or \
                 run `ringscrape wal send` on it"
            ),
            LogEvent::WalMoveUnconfirmed => {
                info!(
                    "not all nodes know that the WAL moved; this node sends it too if it restarts"
                )
            }
            LogEvent::SlowWalMove => {
                warn!(
                    "still copying the unsent WAL to a peer; if this node is killed, keep its disk"
                )
            }
        }
    }
}

/// An operation in progress, which ends with a reply for `Custody` or its caller.
pub(in crate::control) type ReplyFuture = futures_util::future::BoxFuture<'static, Reply>;
