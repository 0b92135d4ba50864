//! Iterates over the keys of a snapshot of targets. It owns the snapshot and reads it part by part,
//! so the caller can stop at any time and go on later.

use crate::TargetList;
use crate::outcome::Outcome;

/// The keys of all targets of a [`TargetList`], most of them in the order in which the targets lie
/// in memory. A key may come twice, or belong to a duplicate or a target that is left out.
#[derive(Debug, Default)]
pub struct Keys {
    list: TargetList,
    /// The number of parts of the listing that have been read. The targets that are in no part
    /// count as one more.
    parts_read: usize,
    /// The next keys, in reverse order. Empty only when the iteration has ended.
    next: Vec<u64>,
}

impl Keys {
    /// Starts at the first target of `list`.
    pub fn new(list: TargetList) -> Self {
        let mut keys = Self {
            list,
            ..Self::default()
        };
        keys.refill();
        keys
    }

    /// Whether no key is left.
    pub fn is_empty(&self) -> bool {
        self.next.is_empty()
    }

    /// The number of targets that this keeps in memory.
    pub fn targets_held(&self) -> usize {
        self.list.len()
    }

    fn refill(&mut self) {
        let list = &self.list;
        let parts = self.list.listing.parts();
        while self.next.is_empty() && self.parts_read <= parts.len() {
            if let Some(part) = parts.get(self.parts_read) {
                let targets = part.outcomes.iter().flat_map(Outcome::targets);
                self.next.extend(targets.map(|target| target.key.0));
            } else {
                let others = list.listing.large_targets().chain(list.conflicts.winners());
                self.next.extend(
                    others
                        .chain(&list.explicit_targets)
                        .map(|target| target.key.0),
                );
            }
            self.next.reverse();
            self.parts_read += 1;
        }
    }
}

impl Iterator for Keys {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        let key = self.next.pop();
        self.refill();
        key
    }
}
