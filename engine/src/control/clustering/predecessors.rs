//! Holds back the samples of targets that moved here until their previous owner has sent its own.
//!
//! A target's samples must reach a receiver in order, even if it was down when the target moved. So
//! the shards hold back the samples of targets that moved here. A task per previous owner asks
//! where its logs ended at the handover (a mark), and then polls until every endpoint has
//! acknowledged everything before that mark. The wait survives a restart of either node.
//!
//! The wait ends early if the node is dead, does not know the question, or is silent for
//! `SILENCE_TIMEOUT`. It always ends after `WAIT_MAX`, when receivers would refuse the samples
//! as too old.

use crate::api::cluster::peers::{self, Answer, AskError, Mark, Peers, Question};
use crate::storage::{read_json, replace_file};
use crate::task;
use ringscrape_shard::mailbox::ToShard;
use ringscrape_wal::scrape::Position;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, mpsc, oneshot};
use tracing::{info, warn};

/// How long to wait for a silent node: about the time that a machine needs to restart.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// The longest that samples are held back.
const WAIT_MAX: Duration = Duration::from_secs(3_600);
/// The initial pause between polls; it doubles up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long one answer may take.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// A wait longer than this is logged.
const LOG_AFTER: Duration = Duration::from_secs(1);
/// The file in the storage directory in which pending waits are saved.
const FILE: &str = "handovers.json";

/// The handed-over targets of one shard, and where its log ended at the handover.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Part {
    targets: Arc<[u64]>,
    segment: u64,
    offset: u32,
}

/// The targets of one handover from a previous owner.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Group {
    /// The handover's id, shared with the previous owner.
    #[serde(default)]
    id: u64,
    /// Where the previous owner's logs ended at the handover; `None` until it has said so.
    mark: Option<Mark>,
    /// The handed-over targets, indexed by shard.
    parts: Vec<Part>,
    /// The local sequence number that identifies the handover to the shards.
    #[serde(skip)]
    handover: u64,
}

/// The saved waits, by node name.
type SavedWaits = HashMap<String, Vec<Group>>;

/// State shared by the tasks of all previous owners.
#[derive(Debug)]
struct Shared {
    shards: Vec<mpsc::Sender<ToShard>>,
    peers: Arc<dyn Peers>,
    path: PathBuf,
    /// The content of the file. Locked during a write, so that writes do not overlap.
    saved: Mutex<SavedWaits>,
}

/// A message for a previous owner's task.
#[derive(Debug)]
enum Notice {
    HandedOver(Group),
    Died,
}

/// The polling tasks, one for each node that has handed targets over to this one.
#[derive(Debug)]
pub(super) struct Predecessors {
    shared: Arc<Shared>,
    nodes: HashMap<Arc<str>, mpsc::UnboundedSender<Notice>>,
    handovers: u64,
}

impl Predecessors {
    pub(super) fn new(
        storage_path: &Path,
        shards: Vec<mpsc::Sender<ToShard>>,
        peers: Arc<dyn Peers>,
    ) -> Self {
        Self {
            shared: Arc::new(Shared {
                shards,
                peers,
                path: storage_path.join(FILE),
                saved: Mutex::default(),
            }),
            nodes: HashMap::new(),
            handovers: 0,
        }
    }

    /// Resumes the saved waits. Must be called before the shards get their endpoints.
    pub(super) async fn resume(&mut self) {
        let mut saved: SavedWaits = read_json(&self.shared.path);
        saved.retain(|_, groups| {
            // Log positions of another shard count are meaningless.
            groups.retain(|group| group.parts.len() == self.shared.shards.len());
            !groups.is_empty()
        });
        self.shared.saved.lock().await.clone_from(&saved);
        for (node, groups) in saved {
            let node: Arc<str> = node.into();
            for group in groups {
                let froms = group.parts.iter().map(position).map(Some).collect();
                let targets = group.parts.into_iter().map(|part| part.targets).collect();
                self.hold(&node, group.id, targets, froms, group.mark).await;
            }
        }
    }

    /// Holds back the samples of the targets that `node` has handed over, given by shard.
    pub(super) async fn follow(&mut self, node: &Arc<str>, id: u64, targets: Vec<Arc<[u64]>>) {
        let froms = vec![None; targets.len()];
        self.hold(node, id, targets, froms, None).await;
    }

    async fn hold(
        &mut self,
        node: &Arc<str>,
        id: u64,
        targets: Vec<Arc<[u64]>>,
        froms: Vec<Option<Position>>,
        mark: Option<Mark>,
    ) {
        self.handovers += 1;
        let handover = self.handovers;
        let mut parts = Vec::with_capacity(targets.len());
        for ((shard, targets), from) in self.shared.shards.iter().zip(targets).zip(froms) {
            let (at, channel) = oneshot::channel();
            let message = ToShard::HoldBack {
                handover,
                targets: targets.clone(),
                from,
                at,
            };
            // Ignore the error: a shard that has ended is reported elsewhere.
            let _ = shard.send(message).await;
            parts.push((targets, channel));
        }
        let followed = self.nodes.entry(node.clone()).or_insert_with(|| {
            let (channel, messages) = mpsc::unbounded_channel();
            let predecessor = Predecessor {
                node: node.clone(),
                shared: self.shared.clone(),
                groups: Vec::new(),
                answered_at: Instant::now(),
                since: Instant::now(),
                is_logged: false,
            };
            task::spawn(predecessor.run(messages));
            channel
        });
        let followed = followed.clone();
        // Wait for the shards' replies in a task, so that the control loop is not blocked.
        task::spawn(async move {
            let mut known = Vec::with_capacity(parts.len());
            for (targets, channel) in parts {
                let Position { segment, offset } = channel.await.unwrap_or_default();
                known.push(Part {
                    targets,
                    segment,
                    offset,
                });
            }
            let _ = followed.send(Notice::HandedOver(Group {
                id,
                mark,
                parts: known,
                handover,
            }));
        });
    }

    /// Stops waiting for a dead node.
    pub(super) fn died(&self, node: &str) {
        if let Some(channel) = self.nodes.get(node) {
            let _ = channel.send(Notice::Died);
        }
    }
}

fn position(part: &Part) -> Position {
    Position {
        segment: part.segment,
        offset: part.offset,
    }
}

/// The task that polls one previous owner.
struct Predecessor {
    node: Arc<str>,
    shared: Arc<Shared>,
    groups: Vec<Group>,
    /// When the node last answered.
    answered_at: Instant,
    /// When the wait began.
    since: Instant,
    /// Whether the wait has been logged.
    is_logged: bool,
}

impl Predecessor {
    async fn run(mut self, mut messages: mpsc::UnboundedReceiver<Notice>) {
        let mut pause = PAUSE_MIN;
        loop {
            let message = match self.groups.is_empty() {
                true => match messages.recv().await {
                    Some(message) => Some(message),
                    None => return,
                },
                false => match tokio::time::timeout(pause, messages.recv()).await {
                    Ok(None) => return,
                    message => message.unwrap_or(None),
                },
            };
            match message {
                Some(Notice::HandedOver(group)) => {
                    if self.groups.is_empty() {
                        (self.answered_at, self.since) = (Instant::now(), Instant::now());
                        self.is_logged = false;
                    }
                    self.groups.push(group);
                    pause = PAUSE_MIN;
                    if !messages.is_empty() {
                        // Collect all queued handovers first, so that one poll covers them.
                        continue;
                    }
                }
                Some(Notice::Died) => self.give_up("the node is dead").await,
                None => pause = (pause * 2).min(PAUSE_MAX),
            }
            // Save before polling too, since a poll may take seconds.
            self.save().await;
            if self.groups.is_empty() {
                continue;
            }
            match self.ask().await {
                _ if self.since.elapsed() > WAIT_MAX => {
                    self.give_up("still not sent after an hour").await;
                }
                Ok(()) => self.answered_at = Instant::now(),
                Err(AskError::Unsupported(_)) => self.release_all().await,
                Err(AskError::Unavailable(_)) if self.answered_at.elapsed() > SILENCE_TIMEOUT => {
                    self.give_up("the node has been silent for too long").await;
                }
                Err(AskError::Unavailable(_)) => {}
            }
            self.save().await;
            self.log_if_long();
        }
    }

    /// Gets a mark for new groups, and releases the endpoints that have all samples before a mark.
    async fn ask(&mut self) -> Result<(), AskError> {
        let unmarked = self.groups.iter().filter(|group| group.mark.is_none());
        let ids: Vec<u64> = unmarked.map(|group| group.id).collect();
        if !ids.is_empty() {
            let Answer::Marks(marks) = self.answer(Question::Marks(ids)).await? else {
                return Err(AskError::WRONG_ANSWER);
            };
            let unmarked = self.groups.iter_mut().filter(|group| group.mark.is_none());
            for (group, mark) in unmarked.zip(marks) {
                group.mark = Some(mark);
            }
        }
        let mut marks: Vec<Mark> = Vec::new();
        for mark in self.groups.iter().filter_map(|group| group.mark.as_ref()) {
            if !marks.contains(mark) {
                marks.push(mark.clone());
            }
        }
        let question = Question::Lacking(marks.clone());
        let Answer::Lacking(lacking) = self.answer(question).await? else {
            return Err(AskError::WRONG_ANSWER);
        };
        for (mark, lacking) in marks.iter().zip(lacking) {
            let lacking: Arc<[String]> = lacking.into();
            let has_mark = |group: &Group| group.mark.as_ref() == Some(mark);
            for group in self.groups.iter().filter(|group| has_mark(group)) {
                self.release(group.handover, &lacking).await;
            }
            if lacking.is_empty() {
                self.groups.retain(|group| !has_mark(group));
            }
        }
        Ok(())
    }

    async fn answer(&self, question: Question) -> Result<Answer, AskError> {
        peers::ask(&*self.shared.peers, &self.node, &question, ANSWER_TIMEOUT).await
    }

    async fn release(&self, handover: u64, lacking: &Arc<[String]>) {
        for shard in &self.shared.shards {
            let lacking = lacking.clone();
            let _ = shard.send(ToShard::Release { handover, lacking }).await;
        }
    }

    async fn give_up(&mut self, reason: &str) {
        if !self.groups.is_empty() {
            warn!(
                node = %self.node, reason,
                "no longer waiting for the previous owner of some targets; it may not have sent \
                 all of their samples"
            );
        }
        self.release_all().await;
    }

    async fn release_all(&mut self) {
        for group in std::mem::take(&mut self.groups) {
            self.release(group.handover, &Arc::from([])).await;
        }
    }

    fn log_if_long(&mut self) {
        if !self.is_logged && !self.groups.is_empty() && self.since.elapsed() > LOG_AFTER {
            self.is_logged = true;
            info!(
                node = %self.node,
                "holding back samples of moved targets until their previous owner has sent its own"
            );
        }
    }

    /// Writes the file if this node's waits differ from it.
    async fn save(&self) {
        let mut saved = self.shared.saved.lock().await;
        if saved.get(&*self.node).map_or(&[][..], Vec::as_slice) == self.groups {
            return;
        }
        match self.groups.is_empty() {
            true => saved.remove(&*self.node),
            false => saved.insert(self.node.to_string(), self.groups.clone()),
        };
        // Serialising strings and numbers cannot fail.
        let text = serde_json::to_vec(&*saved).unwrap_or_default();
        if let Err(error) = replace_file(self.shared.path.clone(), text).await {
            warn!(
                %error,
                "cannot save pending handovers; samples may be sent out of order after a restart"
            );
        }
    }
}
