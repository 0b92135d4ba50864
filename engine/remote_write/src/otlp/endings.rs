//! Remembers the series whose counts or timestamps decided how they went, so that their staleness
//! markers go the same way, and what `up` needs of a page that has failed.

use super::wire::Shape;
use ahash::AHashMap;
use ringscrape_model::labels::Labels;
use std::sync::Arc;

/// An ending is kept this long after its last sample. A marker leaves it, as it may be read again.
const KEPT_MS: i64 = 2 * 3_600_000;

#[derive(Debug)]
pub(super) enum Ending {
    /// A Gauge for each series.
    Plain,
    /// One point, with these encoded bounds.
    Native(Shape, Arc<[u8]>),
    Unsent,
    /// With a timestamp of its own, which has decided its resource.
    Timed,
}

/// By the hash of a point's name and labels, each with the time of its last record.
pub(super) type OfTarget = AHashMap<u64, (Ending, i64)>;

/// One queue's endings.
#[derive(Debug, Default)]
pub(crate) struct Endings {
    targets: AHashMap<u64, OfTarget>,
    /// What `up` has of `target_info`, by the hash of its target and resource, with the time of the
    /// last record. It is empty while a target has only failed.
    pub(super) inherited: AHashMap<u64, (Labels, i64)>,
    /// The time of the oldest record since the last sweep. A backlog is read beside new records.
    oldest_ms: Option<i64>,
}

impl Endings {
    pub(super) fn take(&mut self, target: u64, at_ms: i64) -> OfTarget {
        self.oldest_ms = Some(self.oldest_ms.unwrap_or(at_ms).min(at_ms));
        self.targets.remove(&target).unwrap_or_default()
    }

    pub(super) fn put_back(&mut self, target: u64, own: OfTarget) {
        if !own.is_empty() {
            self.targets.insert(target, own);
        }
    }

    pub(crate) fn sweep(&mut self) {
        if let Some(oldest_ms) = self.oldest_ms.take() {
            (self.inherited).retain(|_, (_, at_ms)| at_ms.saturating_add(KEPT_MS) >= oldest_ms);
            self.targets.retain(|_, own| {
                own.retain(|_, (_, at_ms)| at_ms.saturating_add(KEPT_MS) >= oldest_ms);
                !own.is_empty()
            });
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let places: usize = self.targets.values().map(|own| own.capacity()).sum();
        (places + self.inherited.capacity()) * size_of::<(u64, Ending, i64)>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ending_is_freed_once_all_records_are_much_newer() {
        let mut all = Endings::default();
        all.put_back(1, OfTarget::from_iter([(7, (Ending::Plain, 0))]));
        for (backlog_ms, is_kept) in [(KEPT_MS, true), (KEPT_MS + 1, false)] {
            all.take(2, backlog_ms);
            all.take(2, 9 * KEPT_MS);
            all.sweep();
            assert_eq!(all.memory_bytes() > 0, is_kept);
        }
    }
}
