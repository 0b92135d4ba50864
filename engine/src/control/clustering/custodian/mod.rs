//! Runs the node's `Custody`: gives it the time, and carries out its effects on the shards, the
//! peers and the disk.

mod polling;
mod shards;
mod wire;

pub(super) use wire::{about_log, encoded};

use super::gossip::GossipPeers;
use super::log_files::{AdoptedDir, FENCES_FILE};
use super::log_move::LogMover;
use super::peer_lines::PeerLines;
use crate::storage::{read_json, replace_file};
use crate::task;
use futures_util::future::join_all;
use ringscrape_cluster::Now;
use ringscrape_custody::{
    Custody, Earlier, Effect, LogId, LogStatus, Manifest, Note, Question, Reply, SavedFences,
    Status, Ticket,
};
use ringscrape_runtime::clock;
use ringscrape_shard::internal::{Mailbox, Message};
use serde::Serialize;
use shards::{Job, Queue};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, oneshot, watch};
use tracing::{info, warn};

/// The names of the files in a storage directory.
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
    me: String,
    /// `None` without a cluster.
    peers: Option<Arc<GossipPeers>>,
    storage_path: PathBuf,
    due_ms: watch::Sender<Option<u64>>,
    needs_jobs: Notify,
    lines: PeerLines,
    state: Mutex<State>,
}

struct State {
    custody: Custody,
    queues: BTreeMap<LogId, Queue>,
    callers: BTreeMap<Ticket, oneshot::Sender<Reply>>,
    /// Dropping one withdraws the question with this ticket.
    asked: BTreeMap<Ticket, oneshot::Sender<()>>,
    /// Set when the node departs.
    mover: Option<Arc<LogMover>>,
    is_save_failing: bool,
}

impl Custodian {
    /// Reads what the previous run has saved. Blocks on the disk. Call `start` next.
    pub(super) fn new(
        storage_path: &Path,
        shard_count: usize,
        peers: Arc<GossipPeers>,
        earlier: Earlier,
    ) -> Self {
        let node = (peers.me.to_string(), Some(peers));
        Self::of(storage_path, shard_count, node, earlier)
    }

    /// Like `new`, for a process without a cluster that has these `adopted` logs. It goes by the
    /// name under which the fences know their holder.
    pub(super) fn alone(storage_path: &Path, shard_count: usize, adopted: &[&str]) -> Self {
        let paths = (adopted.iter()).map(|id| AdoptedDir::new(storage_path).path_of(id));
        let mut paths = [storage_path.to_owned()].into_iter().chain(paths);
        let me = paths.find_map(|path| {
            let fences = read_fences(&path);
            (adopted.iter()).find_map(|id| fences.holder_of(id).map(str::to_owned))
        });
        let node = (me.unwrap_or_else(|| "localhost".to_owned()), None);
        Self::of(storage_path, shard_count, node, Earlier::default())
    }

    fn of(
        storage_path: &Path,
        shard_count: usize,
        (me, peers): (String, Option<Arc<GossipPeers>>),
        mut earlier: Earlier,
    ) -> Self {
        earlier.fences = read_fences(storage_path);
        earlier.moves = read_json(&storage_path.join(MOVES_FILE));
        let state = State {
            custody: Custody::new(&me, shard_count, earlier, now()),
            queues: BTreeMap::new(),
            callers: BTreeMap::new(),
            asked: BTreeMap::new(),
            mover: None,
            is_save_failing: false,
        };
        Self(Arc::new(Shared {
            me,
            peers,
            storage_path: storage_path.to_owned(),
            due_ms: watch::Sender::default(),
            needs_jobs: Notify::new(),
            lines: PeerLines::default(),
            state: Mutex::new(state),
        }))
    }

    /// Closes the fences of the node's own log. Call it before the shards get their endpoints.
    pub(super) async fn start(&self, shards: Vec<Mailbox>) {
        self.lock().queues.insert(None, shards::start(shards));
        self.with(|_, _| {});
        self.reach_shards(None).await;
    }

    /// Begins to ask whether fences may open. Call it once the shards have their endpoints.
    pub(in crate::control) fn start_asking(&self) {
        let (this, mut due_ms) = (Arc::downgrade(&self.0), self.0.due_ms.subscribe());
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

    /// Closes the fences of an adopted log. Call it before its shards get their endpoints. A log
    /// that cannot be opened has no `shards`.
    pub(super) async fn adopt(&self, manifest: Manifest, shards: Option<Vec<Mailbox>>) {
        let log = Some(manifest.log.clone());
        let fences = read_fences(&self.path_of(&log));
        (self.lock().queues).extend(shards.map(|shards| (log.clone(), shards::start(shards))));
        self.with(|custody, now| custody.adopt(manifest, fences, now));
        self.reach_shards(log).await;
    }

    pub(super) fn remove_log(&self, id: &str) {
        self.lock().queues.remove(&Some(id.to_owned()));
        self.with(|custody, _| custody.remove_log(id));
    }

    pub(super) fn set_mover(&self, mover: LogMover) {
        self.lock().mover = Some(Arc::new(mover));
    }

    /// Waits until the effects so far are in the mailboxes of a log's shards.
    pub(super) async fn reach_shards(&self, log: LogId) {
        let (reached, has_reached) = oneshot::channel();
        if let Some(queue) = self.lock().queues.get(&log) {
            let _ = queue.send(Job::Confirm(reached));
        }
        let _ = has_reached.await;
    }

    /// Keeps all effects from the node's own shards, until the result is given `count` new ones.
    pub(crate) async fn expect_new_shards(&self, count: usize) -> oneshot::Sender<Vec<Mailbox>> {
        let ((reached, has_reached), (shards, next)) = (oneshot::channel(), oneshot::channel());
        let _ = self.lock().queues[&None].send(Job::Replace(reached, next));
        self.with(|custody, _| custody.set_shard_count(count));
        let _ = has_reached.await;
        shards
    }

    /// Calls a method of the `Custody`, and starts its effects.
    pub(in crate::control) fn with<T>(&self, call: impl FnOnce(&mut Custody, Now) -> T) -> T {
        let mut state = self.lock();
        let result = call(&mut state.custody, now());
        self.carry_out(&mut state);
        result
    }

    /// Like `with`, for a method that returns a ticket. The result is ready once that is finished.
    pub(in crate::control) fn call(
        &self,
        call: impl FnOnce(&mut Custody, Now) -> Ticket,
    ) -> Finishing {
        self.call_all(|custody, now| vec![call(custody, now)])
    }

    /// Like `call`, for several tickets. The result is that of the last.
    pub(super) fn call_all(
        &self,
        call: impl FnOnce(&mut Custody, Now) -> Vec<Ticket>,
    ) -> Finishing {
        let (mut state, mut all) = (self.lock(), Vec::new());
        for ticket in call(&mut state.custody, now()) {
            let (caller, finished) = oneshot::channel();
            state.callers.insert(ticket, caller);
            all.push(async { finished.await.unwrap_or(Reply::Failed) });
        }
        self.carry_out(&mut state);
        Box::pin(async { join_all(all).await.pop().unwrap_or(Reply::Done) })
    }

    /// Waits for `Effect::Settle`. Cancel safe.
    pub(super) async fn needs_jobs(&self) {
        self.0.needs_jobs.notified().await;
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn path_of(&self, log: &LogId) -> PathBuf {
        match log {
            Some(id) => AdoptedDir::new(&self.0.storage_path).path_of(id),
            None => self.0.storage_path.clone(),
        }
    }

    fn carry_out(&self, state: &mut State) {
        for effect in state.custody.take_effects() {
            if let Some((ticket, work)) = self.begin(effect, state) {
                let this = self.clone();
                task::spawn(async move {
                    let reply = work.await;
                    this.with(|custody, now| custody.reply(ticket, reply, now));
                });
            }
        }
        let due_ms = state.custody.due_ms();
        (self.0.due_ms).send_if_modified(|before| std::mem::replace(before, due_ms) != due_ms);
    }

    /// Begins an effect. Returns the rest of the work, if it needs a reply.
    fn begin(&self, effect: Effect, state: &mut State) -> Option<(Ticket, Finishing)> {
        let peers = self.0.peers.clone();
        let cluster = || (self.0.peers.clone()).expect("BUG: a target moves without a cluster");
        let mover = || (state.mover.clone()).expect("BUG: a log moves before the node departs");
        Some(match effect {
            Effect::AskShards(ticket, log, question) => {
                (ticket, shards::ask(state.queues.get(&log), question))
            }
            Effect::TellShards(news, scrapes) => {
                let _ = state.queues.get(&None)?.send(Job::News(news, scrapes));
                return None;
            }
            Effect::Deliver(ticket, node, passage, bytes) => (
                ticket,
                Box::pin(wire::deliver(cluster(), node, passage, bytes)),
            ),
            Effect::Borrow(ticket, node, targets) => {
                (ticket, Box::pin(wire::borrow(cluster(), node, targets)))
            }
            Effect::AskOwners(ticket, nodes, targets) => {
                (ticket, Box::pin(wire::owners(cluster(), nodes, targets)))
            }
            Effect::Settle => {
                self.0.needs_jobs.notify_one();
                return None;
            }
            Effect::AskPeer(ticket, node, question) => {
                let (wanted, withdrawn) = oneshot::channel();
                state.asked.insert(ticket, wanted);
                let this = self.clone();
                let asking = async move {
                    let reply = tokio::select! {
                        reply = this.ask(&node, question) => reply,
                        _ = withdrawn => Reply::Failed,
                    };
                    this.lock().asked.remove(&ticket);
                    reply
                };
                (ticket, Box::pin(asking))
            }
            Effect::Withdraw(ticket) => {
                state.asked.remove(&ticket);
                return None;
            }
            Effect::Tell(ticket, nodes, notice) => {
                let told = async move { Some(peers?.tell(&nodes, &notice.into()).await) };
                let reply = async { told.await.map_or(Reply::Failed, Reply::Told) };
                (ticket, Box::pin(reply))
            }
            Effect::ListMembers(ticket) => {
                let members = async move { peers?.members().await };
                let reply = async { members.await.map_or(Reply::Failed, Reply::Members) };
                (ticket, Box::pin(reply))
            }
            Effect::SaveFences(ticket, log, fences) => (
                ticket,
                self.save(self.path_of(&log).join(FENCES_FILE), &fences),
            ),
            Effect::SaveMoves(ticket, moves) => (
                ticket,
                self.save(self.0.storage_path.join(MOVES_FILE), &moves),
            ),
            Effect::Copy {
                ticket,
                log,
                node,
                id,
                fences,
                may_keep,
            } => {
                let files = (
                    self.path_of(&log),
                    serde_json::to_vec(&fences).unwrap_or_default(),
                );
                (ticket, Box::pin(mover().copy(files, id, node, may_keep)))
            }
            Effect::Abandon(id) => {
                let dir = AdoptedDir::new(&self.0.storage_path);
                task::spawn(async move { drop(task::blocking(move || dir.abandon(&id)).await) });
                return None;
            }
            Effect::Discard(ticket, log) => (ticket, Box::pin(mover().discard(log))),
            Effect::Release(log, handover, opening) => {
                let lacking = opening.lacking();
                let release = move || Message::Release {
                    handover,
                    lacking: lacking.clone(),
                };
                let _ = state.queues.get(&log)?.send(Job::Tell(Box::new(release)));
                return None;
            }
            Effect::Finished(ticket, reply) => {
                let _ = state.callers.remove(&ticket)?.send(reply);
                return None;
            }
            Effect::Note(note) => {
                self.log(note);
                return None;
            }
        })
    }

    /// Without a cluster, no other node can answer, so none is waited for.
    async fn ask(&self, node: &str, question: Question) -> Reply {
        match (&self.0.peers, question) {
            (Some(peers), question) => polling::ask_any_release(peers, node, question).await,
            (None, question) if node == self.0.me => {
                self.call(|custody, now| custody.answer(question, now))
                    .await
            }
            (None, Question::Watch(watch)) => Reply::Status(Status {
                logs: vec![LogStatus::Sent; watch.logs.len()],
                ..Status::default()
            }),
            (None, _) => Reply::Unsupported,
        }
    }

    fn save(&self, path: PathBuf, content: &impl Serialize) -> Finishing {
        // Serialising strings and numbers cannot fail.
        let (this, text) = (
            self.clone(),
            serde_json::to_vec(content).unwrap_or_default(),
        );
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

    fn log(&self, note: Note) {
        let lines = &self.0.lines;
        match note {
            Note::Holding { node } => lines.add("holding", &node, |node| {
                info!(
                    node,
                    "holding back samples of moved targets until their previous owner has sent \
                     its own"
                );
            }),
            Note::GaveUp { node, reason } => lines.add(reason, &node, move |node| {
                warn!(
                    node,
                    reason,
                    "no longer waiting for the previous owner of some targets; it may not have \
                     sent all of their samples"
                );
            }),
            Note::Expired { node } => warn!(
                node,
                "deleting an adopted WAL with samples for an endpoint that was removed a day ago"
            ),
            Note::NotHandedOver(node, reason) => lines.add("handover", &node, move |node| {
                warn!(
                    %node, reason,
                    "cannot hand targets over to their new owner; it will scrape them without \
                     knowing their previous series"
                );
            }),
            Note::NotAdopted(log) => warn!(
                path = %self.path_of(&log).display(),
                "no node has adopted the unsent WAL: keep this disk, and start the node again or \
                 run `ringscrape wal send` on it"
            ),
            Note::KeptToo => {
                info!(
                    "not all nodes know that the WAL moved; this node sends it too if it restarts"
                )
            }
            Note::SlowMove => {
                warn!(
                    "still copying the unsent WAL to a peer; if this node is killed, keep its disk"
                )
            }
        }
    }
}

/// Work that ends with a reply.
pub(in crate::control) type Finishing = futures_util::future::BoxFuture<'static, Reply>;
