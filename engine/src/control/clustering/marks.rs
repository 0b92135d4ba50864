//! Records the end position of this node's logs at each handover (a mark), and tells new owners
//! whether everything before it has been sent. The new owners' code is in `predecessors`.
//!
//! A mark is taken before its handover is sent, not when the new owner asks. Any held-back samples
//! before the mark then wait only for earlier handovers, so nodes cannot wait for each other in a
//! circle. A takeover after a crash has no handover, so its mark is where the logs ended when this
//! node came back. The mark for another node's restart is where this node's next run began, or
//! else the present one.

use crate::control::shards::{ask_each, collect, reply_with};
use crate::task;
use ringscrape_api::cluster::peers::Mark;
use ringscrape_runtime::clock;
use ringscrape_shard::internal::{Mailbox, Message};
use ringscrape_wal::scrape::Position;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// How many marks (log end positions at a handover) are remembered, and for how long. They are not
/// needed for long, because a new owner asks for its mark as soon as it has the handover.
const RECORDED_MAX: usize = 4_096;
const RECORDED_FOR: Duration = Duration::from_secs(600);
/// The id of a takeover has `TAKEOVER_TAG` in its high bits, and its time in the low `TIME_BITS`.
const TAKEOVER_TAG: u64 = 0xc4a54;
const TIME_BITS: u32 = 44;

/// The id under which a node asks for the mark of targets that it took over from a crashed node at
/// `at_ms`.
pub(super) fn takeover_id(at_ms: i64) -> u64 {
    (TAKEOVER_TAG << TIME_BITS) | (at_ms.unsigned_abs() % (1 << TIME_BITS))
}

/// The id under which a node that restarted at `at_ms` asks for the mark of earlier runs. It has
/// the time in seconds, so a node of `f3ba5ddf` takes it for a takeover long before its comeback.
pub(super) fn restart_id(at_ms: i64) -> u64 {
    takeover_id(at_ms / 1_000)
}

pub(super) fn is_restart(id: u64) -> bool {
    takeover_ms(id).is_some_and(|time| u32::try_from(time).is_ok())
}

/// The time of the takeover with this id; `None` for the id of a handover.
fn takeover_ms(id: u64) -> Option<i64> {
    (id >> TIME_BITS == TAKEOVER_TAG).then_some((id % (1 << TIME_BITS)) as i64)
}

/// The marks of this node's handovers: where its logs ended when each handover was sent.
#[derive(Debug, Clone)]
pub(in crate::control) struct Marks {
    shards: Arc<[Mailbox]>,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// Where the logs ended at the most recent handovers, oldest first.
    recorded: VecDeque<Recorded>,
    /// The ids of the handovers whose new owners still wait for this node to send its older
    /// samples.
    open: BTreeSet<u64>,
    /// When this node last started or learned that it was declared dead, and where the logs ended.
    comeback: Option<(i64, Vec<Position>)>,
    /// Where this run began, and the earlier ones that still wait for a peer, by `restart_id`.
    runs: BTreeMap<u64, Vec<Position>>,
    /// Whether this run began by holding back all samples for the peers' earlier runs.
    follows_peers: bool,
}

impl State {
    /// The start of the first run after the event `id`, which this run has not recorded. The mark
    /// must end there if later samples may be waiting for the node that asks.
    fn run_after(&self, id: u64) -> Option<&Vec<Position>> {
        let run = match takeover_ms(id) {
            _ if is_restart(id) => self.runs.range(id..).next().or(self.runs.last_key_value()),
            _ if !self.follows_peers => None,
            Some(at_ms) => self.runs.range(restart_id(at_ms)..).next(),
            None => self.runs.first_key_value(),
        };
        run.map(|(_, start)| start)
    }
}

/// The end of the logs at the handover with this id.
#[derive(Debug)]
struct Recorded {
    id: u64,
    ends: Vec<Position>,
    at: Instant,
}

fn mark_at(id: u64, ends: &[Position]) -> Mark {
    let ends = ends.iter().map(|end| (end.segment, end.offset)).collect();
    Mark { id, ends }
}

impl Marks {
    pub(super) fn new(shards: Vec<Mailbox>) -> Self {
        Self {
            shards: shards.into(),
            state: Arc::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn are_all_closed(&self) -> bool {
        self.lock().open.is_empty()
    }

    /// Records the current end of the logs for a handover.
    pub(super) async fn record(&self, id: u64) {
        if let Some(ends) = collect(ask_each(&self.shards, Message::LogEnd).await).await {
            let recorded = &mut self.lock().recorded;
            recorded.retain(|one| one.at.elapsed() < RECORDED_FOR);
            if recorded.len() == RECORDED_MAX {
                recorded.pop_front();
            }
            let at = Instant::now();
            recorded.push_back(Recorded { id, ends, at });
        }
    }

    /// Records the current end of the logs for all earlier takeovers. Call it when this node has
    /// started, or has learned that it was declared dead.
    pub(super) async fn record_comeback(&self) {
        let (this, at_ms) = (self.clone(), clock::now_ms());
        let asked = ask_each(&self.shards, Message::LogEnd).await;
        task::spawn(async move {
            if let Some(ends) = collect(asked).await {
                let mut state = this.lock();
                if state.comeback.replace((at_ms, ends.clone())).is_none() {
                    state.runs.insert(restart_id(at_ms), ends);
                }
            }
        });
    }

    /// Records that this run waits for the peers' earlier runs, and where the `earlier` ones began
    /// that still do.
    pub(super) fn note_restarts(&self, earlier: impl Iterator<Item = (u64, Vec<Position>)>) {
        let mut state = self.lock();
        state.runs.extend(earlier);
        state.follows_peers = true;
    }

    /// Replies to a new owner with where the logs ended at each of these handovers. An unknown id
    /// gets the current end of the logs. So does a takeover since the last comeback, because this
    /// node may have been only cut off, and have gone on scraping.
    pub(in crate::control) async fn open(&self, ids: Vec<u64>, answer: oneshot::Sender<Vec<Mark>>) {
        let asked = ask_each(&self.shards, Message::LogEnd).await;
        let this = self.clone();
        reply_with(asked, answer, move |ends| {
            let mut state = this.lock();
            state.open.extend(&ids);
            let mark = |id| {
                let recorded = state.recorded.iter().rfind(|one| one.id == id);
                let comeback = (state.comeback.as_ref())
                    .filter(|(back_ms, _)| takeover_ms(id).is_some_and(|at_ms| at_ms < *back_ms));
                let known = recorded.map(|one| &one.ends).or(state.run_after(id));
                mark_at(
                    id,
                    known.or(comeback.map(|(_, ends)| ends)).unwrap_or(&ends),
                )
            };
            ids.into_iter().map(mark).collect()
        });
    }

    /// Replies with the endpoints that have not acknowledged all data before each of these log
    /// positions.
    pub(in crate::control) async fn lacking(
        &self,
        marks: Vec<Mark>,
        answer: oneshot::Sender<Vec<Vec<String>>>,
    ) {
        let position = |(segment, offset): &(u64, u32)| Position::new(*segment, *offset);
        let ends = Arc::from_iter(
            marks
                .iter()
                .map(|mark| mark.ends.iter().map(position).collect()),
        );
        let question = |answer| Message::Lacking(ends.clone(), answer);
        let asked = ask_each(&self.shards, question).await;
        let this = self.clone();
        reply_with(asked, answer, move |answers| {
            let mut lacking = vec![BTreeSet::new(); marks.len()];
            for of_shard in answers {
                for (all, some) in lacking.iter_mut().zip(of_shard) {
                    all.extend(some);
                }
            }
            for (mark, lacking) in marks.iter().zip(&lacking) {
                if lacking.is_empty() {
                    this.lock().open.remove(&mark.id);
                }
            }
            lacking.into_iter().map(Vec::from_iter).collect()
        });
    }
}
