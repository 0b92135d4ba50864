//! Remembers where logs have gone, for the nodes that were paused or down when that was announced.

use crate::fences::GONE_MS;
use crate::protocol::{MovedLog, Notice};
use std::collections::VecDeque;

const HEARD_MAX: usize = 256;

/// What this node has heard from stopping nodes, and what it has given away itself.
#[derive(Debug)]
pub(crate) struct Whereabouts {
    heard: VecDeque<(i64, Notice)>,
    /// These are saved, because after a restart the node answers that such a log is sent.
    given: Vec<MovedLog>,
}

impl Whereabouts {
    pub(crate) fn new(mut given: Vec<MovedLog>, now_ms: i64) -> Self {
        given.retain(|one| one.at_ms >= now_ms - GONE_MS);
        given.drain(..given.len().saturating_sub(HEARD_MAX));
        let heard = VecDeque::new();
        Self { heard, given }
    }

    pub(crate) fn hear(&mut self, notice: Notice, at_ms: i64) {
        if self.heard.len() == HEARD_MAX {
            self.heard.pop_front();
        }
        self.heard.push_back((at_ms, notice));
    }

    /// Adds the moves that a peer has heard of, so that they are known through any rollout.
    pub(crate) fn inherit(&mut self, notices: Vec<(i64, Notice)>) {
        for (at_ms, notice) in notices {
            let is_new = self.heard.iter().all(|(_, known)| *known != notice);
            if is_new && matches!(notice, Notice::Moved { .. }) {
                self.heard.push_back((at_ms, notice));
            }
        }
        (self.heard.make_contiguous()).sort_by_key(|(at_ms, _)| *at_ms);
        (self.heard).drain(..self.heard.len().saturating_sub(HEARD_MAX));
    }

    /// The logs that `node` has given away, also in runs whose disks are gone.
    pub(crate) fn given_by(&self, node: &str) -> Vec<MovedLog> {
        let mut all = self.given();
        for (at_ms, notice) in &self.heard {
            if let Notice::Moved { from, to } = notice.clone()
                && from.node == node
                && all
                    .iter()
                    .all(|known| (&known.from, &known.to) != (&from, &to))
            {
                let at_ms = *at_ms;
                all.push(MovedLog { from, to, at_ms });
            }
        }
        all.sort_by_key(|one| one.at_ms);
        all
    }

    /// The latest notices with their times, oldest first.
    pub(crate) fn heard(&self) -> impl DoubleEndedIterator<Item = &(i64, Notice)> {
        self.heard.iter()
    }

    pub(crate) fn give(&mut self, moved: MovedLog) {
        self.given.push(moved);
    }

    pub(crate) fn given(&self) -> Vec<MovedLog> {
        self.given.clone()
    }
}
