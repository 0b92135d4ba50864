//! Remembers how a series was encoded if its values or timestamps decided that, so that its
//! staleness marker is encoded in the same way. Also remembers the resource attributes that `up`
//! needs when a scrape fails.

use super::wire::DataType;
use ahash::AHashMap;
use ringscrape_model::labels::Labels;
use std::sync::Arc;

/// How long an encoding is remembered after its last sample. A marker does not remove it, as its
/// record may be read again.
const RETENTION_MS: i64 = 2 * 3_600_000;

/// How a series' last sample was encoded, which its staleness marker has to match.
#[derive(Debug)]
pub(super) enum LastEncoding {
    /// A Gauge for each series.
    Plain,
    /// One point, with these encoded bounds.
    Native(DataType, Arc<[u8]>),
    Unsent,
    /// The sample had a timestamp of its own, which decided its resource.
    OwnTimestamp,
}

/// A target's encodings by the hash of a point's name and labels, each with the time of its last
/// record.
pub(super) type TargetEncodings = AHashMap<u64, (LastEncoding, i64)>;

/// The remembered encodings of one queue.
#[derive(Debug, Default)]
pub(crate) struct LastEncodings {
    targets: AHashMap<u64, TargetEncodings>,
    /// The labels that `up` inherits from `target_info`, by the hash of its target and resource,
    /// with the time of the last record. They are empty while all scrapes of a target have failed.
    pub(super) inherited: AHashMap<u64, (Labels, i64)>,
    /// The time of the oldest record since the last sweep. A backlog is read alongside new records.
    oldest_ms: Option<i64>,
}

impl LastEncodings {
    pub(super) fn take(&mut self, target: u64, at_ms: i64) -> TargetEncodings {
        self.oldest_ms = Some(self.oldest_ms.unwrap_or(at_ms).min(at_ms));
        self.targets.remove(&target).unwrap_or_default()
    }

    pub(super) fn put_back(&mut self, target: u64, own: TargetEncodings) {
        if !own.is_empty() {
            self.targets.insert(target, own);
        }
    }

    pub(crate) fn sweep(&mut self) {
        if let Some(oldest_ms) = self.oldest_ms.take() {
            self.inherited
                .retain(|_, (_, at_ms)| at_ms.saturating_add(RETENTION_MS) >= oldest_ms);
            self.targets.retain(|_, target| {
                target.retain(|_, (_, at_ms)| at_ms.saturating_add(RETENTION_MS) >= oldest_ms);
                !target.is_empty()
            });
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let places: usize = self.targets.values().map(|target| target.capacity()).sum();
        (places + self.inherited.capacity()) * size_of::<(u64, LastEncoding, i64)>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ending_is_freed_once_all_records_are_much_newer() {
        let mut all = LastEncodings::default();
        all.put_back(
            1,
            TargetEncodings::from_iter([(7, (LastEncoding::Plain, 0))]),
        );
        for (backlog_ms, is_kept) in [(RETENTION_MS, true), (RETENTION_MS + 1, false)] {
            all.take(2, backlog_ms);
            all.take(2, 9 * RETENTION_MS);
            all.sweep();
            assert_eq!(all.memory_bytes() > 0, is_kept);
        }
    }
}
