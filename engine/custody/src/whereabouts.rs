//! Remembers where logs have gone, for the nodes that were paused or down when that was announced.

use crate::fences::GONE_MS;
use crate::protocol::{MovedLog, Notice};
use std::collections::VecDeque;

/// So many notices are kept, and so many more for each member. A rollout brings a few for each, and
/// must not push out those of the adopted logs.
const HEARD_MIN: usize = 256;
const HEARD_PER_MEMBER: usize = 4;

/// What this node has heard from stopping nodes, and what it has given away itself.
#[derive(Debug)]
pub(crate) struct Whereabouts {
    heard: VecDeque<(i64, Notice)>,
    heard_max: usize,
    /// These are saved, because after a restart the node answers that such a log is sent.
    given: Vec<MovedLog>,
}

impl Whereabouts {
    pub(crate) fn new(mut given: Vec<MovedLog>, now_ms: i64) -> Self {
        given.retain(|one| one.at_ms >= now_ms - GONE_MS);
        given.drain(..given.len().saturating_sub(HEARD_MIN));
        let heard = VecDeque::new();
        Self {
            heard,
            heard_max: HEARD_MIN,
            given,
        }
    }

    pub(crate) fn allow_for(&mut self, members: usize) {
        self.heard_max = self.heard_max.max(HEARD_MIN + HEARD_PER_MEMBER * members);
    }

    pub(crate) fn hear(&mut self, notice: Notice, at_ms: i64) {
        if self.heard.len() == self.heard_max {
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
        (self.heard).drain(..self.heard.len().saturating_sub(self.heard_max));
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::Source;

    #[test]
    fn a_rollout_of_a_large_cluster_pushes_out_no_move() {
        let mut whereabouts = Whereabouts::new(Vec::new(), 0);
        whereabouts.allow_for(300);
        let [from, to] = ["a", "b"].map(Source::own_log_of);
        whereabouts.hear(Notice::Moved { from, to }, 0);
        for at_ms in 1..=900 {
            let node = at_ms.to_string();
            whereabouts.hear(Notice::Left { node }, at_ms);
        }
        assert_eq!(whereabouts.given_by("a").len(), 1);
    }
}
