//! Holds back the samples of targets that moved here until their previous owner has sent its own.
//!
//! A target's samples must reach a receiver in order, even if the receiver was down when the target
//! moved. So the shards hold back the samples of targets that moved here. A task for each previous
//! owner's log asks where that log ended at the move (a mark), and then polls until every endpoint
//! has acknowledged everything before that mark. The wait survives a restart of either node, and
//! continues if the log is passed on to another node.
//!
//! A node that restarts during an outage may get targets without a handover, if the others have
//! restarted too. So all its targets wait for the earlier runs of its peers, as for crashed nodes.
//!
//! A crashed node is waited for only while this node is behind with the receiver too, since
//! waiting then delays nothing. Any wait ends if the cluster forgets the previous owner, if that
//! node is silent for `SILENCE_TIMEOUT`, or after `WAIT_MAX`, when receivers would refuse the
//! samples as too old.

mod waits;

use super::marks::{is_restart, restart_id};
use super::moved_logs::MovedLog;
use super::requests::{self, Request, Source};
use crate::control::shards::outage::endpoints_behind;
use crate::task;
use ringscrape_api::cluster::peers::{self, Answer, AskError, Mark, Peers, Question};
use ringscrape_config::{Destination, Endpoint};
use ringscrape_remote_write::internal::EVERY_TARGET;
use ringscrape_runtime::clock;
use ringscrape_shard::internal::routing::split_lacking;
use ringscrape_shard::internal::{Mailbox, Message};
use ringscrape_wal::scrape::Position;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, oneshot, watch};
use tracing::{info, warn};
use waits::{Part, Wait, Waits};

/// How long to wait for a silent node: about the time that a machine needs to restart.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// The longest that samples are held back.
const WAIT_MAX: Duration = Duration::from_secs(3_600);
/// After a start, how long this node needs to find its peers and to try its receivers.
const START_GRACE: Duration = Duration::from_secs(10);
/// The initial pause between polls; it doubles up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long one answer may take.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// A wait longer than this is logged.
const LOG_AFTER: Duration = Duration::from_secs(3);

/// Whether the previous run stopped while it held samples back. Blocks on the disk.
pub(crate) fn has_saved_waits(storage_path: &Path) -> bool {
    !Waits::new(storage_path).read().is_empty()
}

/// How targets came to this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// The targets' previous owner handed them over.
    Handover,
    /// The targets' previous owner crashed.
    Crash,
    /// This node has restarted, and any peer may have had its targets before.
    Restart,
}

/// Holds back samples in one log until the previous owners' logs, which have older samples of the
/// same targets, are sent.
#[derive(Debug, Clone)]
pub(super) struct Predecessors {
    shards: Arc<[Mailbox]>,
    peers: Arc<dyn Peers>,
    endpoints: watch::Receiver<Vec<Arc<Endpoint>>>,
    waits: Arc<Waits>,
}

impl Predecessors {
    pub(super) fn new(
        storage_path: &Path,
        shards: Vec<Mailbox>,
        peers: Arc<dyn Peers>,
        endpoints: watch::Receiver<Vec<Arc<Endpoint>>>,
    ) -> Self {
        Self {
            shards: shards.into(),
            peers,
            endpoints,
            waits: Arc::new(Waits::new(storage_path)),
        }
    }

    /// Goes on holding back the samples that were held back before the restart. Must be called
    /// before the shards get their endpoints.
    pub(super) async fn resume(&self) {
        let saved = self.waits.read();
        let mut held = Vec::new();
        for mut wait in saved {
            wait.patient_until = Instant::now() + START_GRACE;
            let _known = self.hold(&mut wait, true).await;
            held.push(wait);
        }
        // Add the waits all at once, or a polling task could save the file without the later ones.
        held.into_iter().for_each(|wait| self.add(wait));
    }

    /// Holds back all new samples until these nodes have sent what their earlier runs logged.
    pub(super) async fn follow_earlier_runs(&self, nodes: &[String]) {
        let id = restart_id(clock::now_ms());
        for node in nodes {
            let targets = vec![Arc::from([EVERY_TARGET]); self.shards.len()];
            (self.follow(Source::own_log_of(node), id, targets, Cause::Restart)).await;
        }
    }

    /// The id and the log positions of each restart that a peer has not heard of.
    pub(super) fn unheard_restarts(&self) -> impl Iterator<Item = (u64, Vec<Position>)> {
        let waits = self
            .waits
            .select(|wait| is_restart(wait.id) && wait.mark.is_none())
            .into_iter();
        waits.map(|wait| (wait.id, wait.parts.iter().map(Part::position).collect()))
    }

    /// Holds back the samples of targets that moved here, until their older ones in the log
    /// `source` have been sent. `targets` has the target keys of each shard.
    pub(super) async fn follow(
        &self,
        source: Source,
        id: u64,
        targets: Vec<Arc<[u64]>>,
        cause: Cause,
    ) {
        let mut wait = Wait::new(source, id, targets);
        wait.is_after_crash = cause != Cause::Handover;
        if cause == Cause::Restart {
            wait.patient_until += START_GRACE;
        }
        let positions = self.hold(&mut wait, false).await;
        // Wait for the shards' replies in a task, so that the control loop is not blocked.
        let this = self.clone();
        task::spawn(async move {
            for (part, position) in wait.parts.iter_mut().zip(positions) {
                part.set_position(position.await.unwrap_or_default());
            }
            this.add(wait);
            if cause == Cause::Crash {
                this.release_working().await;
            }
            this.waits.save().await;
        });
    }

    /// Tells the shards to hold the targets back: from the saved positions, or else from now on.
    async fn hold(&self, wait: &mut Wait, is_saved: bool) -> Vec<oneshot::Receiver<Position>> {
        wait.number = self.waits.next_number();
        let mut positions = Vec::with_capacity(wait.parts.len());
        let targets = Arc::from_iter(wait.parts.iter().map(|part| part.targets.clone()));
        let from = is_saved.then(|| Arc::from_iter(wait.parts.iter().map(Part::position)));
        for shard in self.shards.iter() {
            let (at, position) = oneshot::channel();
            let message = Message::HoldBack {
                handover: wait.number,
                targets: targets.clone(),
                from: from.clone(),
                at,
            };
            // Ignore the error: a shard that has ended is reported elsewhere.
            let _ = shard.send(message).await;
            positions.push(position);
        }
        positions
    }

    fn add(&self, wait: Wait) {
        let source = wait.source.clone();
        self.waits.add(wait);
        self.poll(source);
    }

    /// Starts the task that keeps asking whether the previous owner's log `source` has been sent,
    /// or wakes the task if it exists.
    fn poll(&self, source: Source) {
        if let Some(wake) = self.waits.begin_polling(&source) {
            task::spawn(self.clone().keep_polling(source, wake));
        }
    }

    /// Records that a previous owner has crashed. From now on, samples are held back for it only
    /// while this node is behind with their receiver anyway.
    pub(super) fn died(&self, node: &str) {
        let is_its = |wait: &Wait| wait.source.node == node;
        if self.waits.change(is_its, |wait| wait.is_after_crash = true) {
            let this = self.clone();
            task::spawn(async move { this.release_working().await });
        }
    }

    /// Stops holding back samples for the previous owner `node`.
    pub(super) async fn forget(&self, node: &str) {
        let is_its = |wait: &Wait| wait.source.node == node;
        self.give_up(is_its, "the cluster has stopped waiting for the node")
            .await;
    }

    /// Records that a previous owner's log moved at `at_ms`, so that the node that now has it is
    /// asked whether it has been sent. Later waits are for the log of the owner's next run.
    pub(super) async fn moved(&self, from: &Source, to: &Source, at_ms: i64) {
        let is_its = |wait: &Wait| wait.source == *from && wait.source_since_ms < at_ms;
        let redirect = |wait: &mut Wait| {
            (wait.source, wait.answered_at) = (to.clone(), Instant::now());
            wait.is_expected_back = false;
            wait.source_since_ms = at_ms.min(clock::now_ms());
        };
        if self.waits.change(is_its, redirect) {
            self.poll(to.clone());
            self.waits.save().await;
        }
    }

    /// Records that a previous owner stopped at `at_ms` with nothing left to send.
    pub(super) async fn left(&self, node: &str, at_ms: i64) {
        let is_its = |wait: &Wait| wait.source.node == node && wait.source_since_ms < at_ms;
        self.release(is_its, &[]).await;
    }

    /// Records that a previous owner stopped at `at_ms` with unsent samples on its disk.
    pub(super) fn expect_back(&self, node: &str, at_ms: i64) {
        let is_its = |wait: &Wait| wait.source.node == node && wait.source_since_ms < at_ms;
        (self.waits).change(is_its, |wait| wait.is_expected_back = true);
    }

    /// The previous owners that have not answered for this long, and are neither expected back nor
    /// known to have crashed.
    pub(super) fn vanished(&self, least: Duration) -> BTreeSet<String> {
        let is_silent = |wait: &Wait| !wait.is_after_crash && wait.answered_at.elapsed() >= least;
        let silent = self.waits.select(is_silent).into_iter();
        let mut nodes = BTreeSet::from_iter(silent.map(|wait| wait.source.node));
        for wait in self.waits.select(|wait| wait.is_expected_back) {
            nodes.remove(&wait.source.node);
        }
        nodes
    }

    /// Whether samples are held back for a node that has not answered for this long.
    pub(super) fn has_silent(&self, least: Duration) -> bool {
        let is_silent = |wait: &Wait| wait.answered_at.elapsed() >= least;
        !self.waits.select(is_silent).is_empty()
    }

    /// Saves `handovers.json`, and keeps it unchanged for as long as the returned guard lives.
    pub(super) async fn freeze_file(&self) -> impl Send {
        self.waits.save().await;
        self.waits.lock_file().await
    }

    /// Call this after the node's own log has moved to `adopter`. Drops all waits for previous
    /// owners, which the adopter continues. Saves one new wait: the next run, whose records begin
    /// at `starts`, holds back the samples of `targets` until the moved log is sent.
    pub(super) async fn start_anew(
        &self,
        adopter: Source,
        targets: Vec<Arc<[u64]>>,
        starts: &[Position],
    ) {
        for wait in self.waits.select(|_| true) {
            self.waits.remove(wait.number);
        }
        if targets.iter().any(|keys| !keys.is_empty()) {
            let mut wait = Wait::new(adopter, 0, targets);
            for (part, start) in wait.parts.iter_mut().zip(starts) {
                part.set_position(*start);
            }
            // The adopting node may be long gone when the next run starts, so treat it like a
            // crashed node.
            wait.is_after_crash = true;
            self.waits.add(wait);
        }
        self.waits.save().await;
    }

    /// The log that still has unsent samples from before handover `id`, if any.
    pub(super) fn source_of(&self, id: u64) -> Option<Source> {
        let wait = self.waits.select(|wait| wait.id == id).pop();
        wait.map(|wait| wait.source)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waits.select(|_| true).is_empty()
    }

    /// The nodes for which samples have been held back for at least this long.
    pub(super) fn waited_for(&self, least: Duration) -> Vec<String> {
        let long = self.waits.select(|wait| wait.since.elapsed() >= least);
        let mut nodes = Vec::from_iter(long.into_iter().map(|wait| wait.source.node));
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    }

    async fn keep_polling(self, source: Source, wake: Arc<Notify>) {
        let (mut pause, mut is_logged, since) = (PAUSE_MIN, false, Instant::now());
        let is_its = |wait: &Wait| wait.source == source;
        loop {
            match self.ask(&source).await {
                Ok(()) => {}
                Err(AskError::Unsupported(_)) => match self.follow_moves(&source).await {
                    Ok(()) => self.release(is_its, &[]).await,
                    Err(_) => self.release_working().await,
                },
                Err(AskError::Unavailable(_)) => self.release_working().await,
            }
            let is_old = |wait: &Wait| is_its(wait) && wait.since.elapsed() > WAIT_MAX;
            self.give_up(is_old, "the node has not sent its samples after an hour")
                .await;
            let is_silent = |wait: &Wait| {
                let is_silent = wait.answered_at.elapsed() > SILENCE_TIMEOUT;
                is_its(wait) && is_silent && !wait.is_after_crash
            };
            let reason = "the node has been silent for too long";
            self.give_up(is_silent, reason).await;
            self.waits.save().await;
            if self.waits.end_polling_if_done(&source) {
                return;
            }
            if since.elapsed() > LOG_AFTER && !std::mem::replace(&mut is_logged, true) {
                info!(
                    node = source.node,
                    "holding back samples of moved targets until their previous owner has sent its own"
                );
            }
            pause = match tokio::time::timeout(pause, wake.notified()).await {
                Ok(()) => PAUSE_MIN,
                Err(_) => (pause * 2).min(PAUSE_MAX),
            };
        }
    }

    /// Asks the previous owner where its logs ended at each new handover. Then releases the held
    /// samples for the endpoints that have acknowledged everything before that position.
    async fn ask(&self, source: &Source) -> Result<(), AskError> {
        let is_its = |wait: &Wait| wait.source == *source;
        let unmarked = self
            .waits
            .select(|wait| is_its(wait) && wait.mark.is_none());
        if !unmarked.is_empty() {
            let ids = unmarked.iter().map(|wait| wait.id).collect();
            let Answer::Marks(marks) = self.answer(source, Question::Marks(ids)).await? else {
                return Err(AskError::WRONG_ANSWER);
            };
            for (asked, mark) in unmarked.iter().zip(marks) {
                let set_mark = |wait: &mut Wait| wait.mark = Some(mark.clone());
                self.waits
                    .change(|wait| wait.number == asked.number, set_mark);
            }
        }
        let mut marks: Vec<Mark> = Vec::new();
        for mark in self
            .waits
            .select(is_its)
            .into_iter()
            .flat_map(|wait| wait.mark)
        {
            if !marks.contains(&mark) {
                marks.push(mark);
            }
        }
        if marks.is_empty() {
            return Ok(());
        }
        let question = Question::Lacking(marks.clone());
        let Answer::Lacking(lacking) = self.answer(source, question).await? else {
            return Err(AskError::WRONG_ANSWER);
        };
        self.follow_moves(source).await?;
        let lacking = self.with_own_identities(source, lacking).await?;
        self.waits.change(is_its, |wait| {
            (wait.answered_at, wait.is_after_crash) = (Instant::now(), false);
            wait.is_expected_back = false;
        });
        for (mark, lacking) in marks.iter().zip(lacking) {
            let has_mark = |wait: &Wait| is_its(wait) && wait.mark.as_ref() == Some(mark);
            self.release(has_mark, &lacking).await;
        }
        Ok(())
    }

    /// Adds this node's identities for the lacking endpoints that the previous owner knows under
    /// others, as it does during the rollout of a new name or URL.
    async fn with_own_identities(
        &self,
        source: &Source,
        mut lacking: Vec<Vec<String>>,
    ) -> Result<Vec<Vec<String>>, AskError> {
        let is_known = {
            let own = self.endpoints.borrow();
            let own: HashSet<&str> = own.iter().map(|one| one.identity.as_str()).collect();
            (lacking.iter().flatten()).all(|entry| own.contains(split_lacking(entry).0))
        };
        if is_known {
            return Ok(lacking);
        }
        let request = (&Request::Destinations, &[][..]);
        let asked = requests::ask(&*self.peers, &source.node, request, ANSWER_TIMEOUT);
        let theirs: Vec<Destination> = match asked.await {
            Err(AskError::Unsupported(_)) => Vec::new(),
            answer => answer?,
        };
        let own = Destination::of_all(&self.endpoints.borrow());
        let pairs = theirs.iter().zip(Destination::successors(&theirs, &own));
        let pairs = pairs.filter_map(|(their, at)| Some((their.identity(), own[at?].identity())));
        let identities: HashMap<&str, &str> = pairs.collect();
        for entries in &mut lacking {
            let renamed = Vec::from_iter(entries.iter().filter_map(|entry| {
                let (identity, tenant) = split_lacking(entry);
                Some([*identities.get(identity)?, tenant].concat())
            }));
            entries.extend(renamed);
        }
        Ok(lacking)
    }

    /// Redirects the waits for `source` if its node gave that log away and restarted, because the
    /// node then answers that the log is sent. Call it after such an answer, and before acting on
    /// it: the node may restart between any two questions.
    async fn follow_moves(&self, source: &Source) -> Result<(), AskError> {
        let request = (&Request::MovedLogs, &[][..]);
        let asked = requests::ask(&*self.peers, &source.node, request, ANSWER_TIMEOUT);
        let moves: Vec<MovedLog> = match asked.await {
            // Nodes of a release without this request give no logs away.
            Err(AskError::Unsupported(_)) => Vec::new(),
            answer => answer?,
        };
        for one in moves.iter().filter(|one| one.from == *source) {
            self.moved(source, &one.to, one.at_ms).await;
        }
        Ok(())
    }

    async fn answer(&self, source: &Source, question: Question) -> Result<Answer, AskError> {
        let (peers, node) = (&*self.peers, &source.node);
        let Some(log) = source.log.clone() else {
            return peers::ask(peers, node, &question, ANSWER_TIMEOUT).await;
        };
        let request = Request::AboutLog { log, question };
        let answer: Option<_> = requests::ask(peers, node, (&request, &[]), ANSWER_TIMEOUT).await?;
        match answer {
            Some(Answer::Refused(reason)) => Err(AskError::Unavailable(reason)),
            Some(answer) => Ok(answer),
            None => Err(AskError::Unsupported("the log has been sent")),
        }
    }

    /// Releases the samples held back for crashed nodes, except for the endpoints that are behind.
    async fn release_working(&self) {
        let now = Instant::now();
        for are_all_held in [false, true] {
            let is_due = |wait: &Wait| {
                wait.is_after_crash
                    && wait.patient_until <= now
                    && is_restart(wait.id) == are_all_held
            };
            let due = self.waits.select(is_due);
            if let Some(since_ms) = due.iter().map(|wait| wait.source_since_ms).max()
                && let Some(behind) = endpoints_behind(&self.shards, since_ms, are_all_held).await
            {
                self.release(is_due, &behind).await;
            }
        }
    }

    async fn give_up(&self, is_chosen: impl Fn(&Wait) -> bool, reason: &str) {
        if let Some(wait) = self.waits.select(&is_chosen).first() {
            warn!(
                node = wait.source.node,
                reason,
                "no longer waiting for the previous owner of some targets; it may not have sent \
                 all of their samples"
            );
            self.release(is_chosen, &[]).await;
        }
    }

    /// Releases the samples held back by the waits that match `is_chosen`, for all endpoints except
    /// `lacking`, which still lack the previous owner's samples. The waits end if `lacking` is
    /// empty.
    async fn release(&self, is_chosen: impl Fn(&Wait) -> bool, lacking: &[String]) {
        let lacking: Arc<[String]> = lacking.into();
        for handover in self.waits.select(is_chosen).iter().map(|wait| wait.number) {
            for shard in &*self.shards {
                let lacking = lacking.clone();
                let _ = shard.send(Message::Release { handover, lacking }).await;
            }
            if lacking.is_empty() {
                self.waits.remove(handover);
            }
        }
    }
}
