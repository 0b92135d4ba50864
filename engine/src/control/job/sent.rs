//! Remembers the last assignment of each target that was sent to its shard.

use ahash::{AHashMap, AHashSet};
use ringscrape_shard::mailbox::{OwnSlots, Until};
use ringscrape_target::CompactTarget;
use std::borrow::Borrow;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// The assignment that follows when another ends.
pub(super) type Next = (Arc<CompactTarget>, OwnSlots);

/// The assignments that the shards have of one job, by target key.
#[derive(Default)]
pub(in crate::control) struct Sent {
    current: AHashSet<Current>,
    /// Kept apart, because most assignments have no end.
    ends: AHashMap<u64, End>,
}

/// A target, and the start of the period in which this node scrapes it.
pub(in crate::control) struct Current {
    /// That of `target`. With it, listing a million keys takes milliseconds.
    key: u64,
    pub(in crate::control) target: Arc<CompactTarget>,
    pub(in crate::control) from_ms: i64,
}

struct End {
    until: Until,
    next: Option<Box<Next>>,
}

impl Borrow<u64> for Current {
    fn borrow(&self) -> &u64 {
        &self.key
    }
}

impl Hash for Current {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.key.hash(state);
    }
}

impl PartialEq for Current {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}

impl Eq for Current {}

impl Sent {
    pub(in crate::control) fn len(&self) -> usize {
        self.current.len()
    }

    pub(in crate::control) fn is_empty(&self) -> bool {
        self.current.is_empty()
    }

    pub(in crate::control) fn iter(&self) -> impl ExactSizeIterator<Item = &Current> {
        self.current.iter()
    }

    pub(in crate::control) fn keys(&self) -> impl ExactSizeIterator<Item = u64> {
        self.iter().map(|one| one.key)
    }

    pub(in crate::control) fn get(&self, key: u64) -> Option<&Current> {
        self.current.get(&key)
    }

    /// The period of an assignment, and the assignment that is queued behind it.
    pub(super) fn plan(&self, current: &Current) -> (OwnSlots, Option<&Next>) {
        let end = self.ends.get(&current.key);
        let slots = OwnSlots {
            from_ms: current.from_ms,
            after_crash: false,
            until: end.map(|end| end.until.clone()),
        };
        (slots, end.and_then(|end| end.next.as_deref()))
    }

    /// Records an assignment. `next` counts only if that has an end.
    pub(super) fn insert(
        &mut self,
        target: Arc<CompactTarget>,
        slots: OwnSlots,
        next: Option<Next>,
    ) {
        let (key, from_ms, next) = (target.key.0, slots.from_ms, next.map(Box::new));
        match slots.until {
            Some(until) => self.ends.insert(key, End { until, next }),
            None => self.ends.remove(&key),
        };
        self.current.replace(Current {
            key,
            target,
            from_ms,
        });
    }

    pub(super) fn remove(&mut self, key: u64) -> Option<Arc<CompactTarget>> {
        self.ends.remove(&key);
        self.current.take(&key).map(|current| current.target)
    }

    /// Once the current assignment has ended, switches to the queued one or forgets the target.
    pub(super) fn settle(&mut self, key: u64, now_ms: i64) {
        while let Some(end) = self.ends.get_mut(&key)
            && end.until.at_ms <= now_ms
        {
            match end.next.take() {
                Some(next) => self.insert(next.0, next.1, None),
                None => drop(self.remove(key)),
            }
        }
    }

    /// Makes room for `count` targets in all, so that the table need not grow step by step.
    pub(super) fn reserve(&mut self, count: usize) {
        let missing = count.saturating_sub(self.len());
        self.current.reserve(missing);
    }

    /// Frees the memory of tables that are mostly empty.
    pub(super) fn shrink_if_sparse(&mut self) {
        if self.current.len() < self.current.capacity() / 4 {
            self.current.shrink_to_fit();
        }
        if self.ends.len() < self.ends.capacity() / 4 {
            self.ends.shrink_to_fit();
        }
    }
}
