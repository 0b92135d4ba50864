//! The definitions that WAL records refer to rather than repeat: targets, blocks of series, layouts
//! (a scrape's list of series) and routes (sets of endpoints).
//!
//! All are immutable and shared by `Arc`. The engine builds them, the WAL writes each once per
//! segment at first use, and the sender reads them back from memory or from disk.

pub use crate::block_labels::{BlockEntry, BlockLabels, Hole, LabelTable, Prefer, StoredLabels};
use std::num::NonZeroU64;
use std::sync::Arc;

/// Identifies a `Target`, `Block`, `Layout` or `Route` within this process. An id is never reused
/// and not written to disk, but a copy with other labels may keep the id of its original.
///
/// Only `next_id` creates ids. Caches are keyed by them, so a collision would give samples the
/// labels of other series.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id(NonZeroU64);

impl Id {
    /// The id as an integer.
    pub fn get(self) -> u64 {
        self.0.get()
    }
}

/// A scraped target as the WAL stores it: its labels after relabelling, and a stable hash that
/// identifies it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// Identifies the target in caches.
    pub id: Id,
    /// Stable hash of the target, the same on every node and after every restart.
    pub key: u64,
    /// Final target labels, sorted by name, names unique, no empty values. A series refers to one
    /// of them by its index here (`Hole::target_label`).
    pub labels: Box<[(Box<str>, Box<str>)]>,
}

impl Target {
    /// A target with a new id.
    pub fn new(key: u64, labels: Box<[(Box<str>, Box<str>)]>) -> Arc<Self> {
        let id = next_id();
        Arc::new(Self { id, key, labels })
    }
}

#[doc(hidden)]
impl Target {
    /// The prefix of target labels that are OTLP resource attributes and are not added to series.
    /// It is the highest code point, so these labels sort after all others.
    pub const ATTRIBUTE_PREFIX: char = char::MAX;

    /// The labels that the target gives to its series.
    pub fn series_labels(&self) -> &[(Box<str>, Box<str>)] {
        let mut names = self.labels.iter().map(|label| &label.0);
        let last = names.rposition(|name| !name.starts_with(Self::ATTRIBUTE_PREFIX));
        &self.labels[..last.map_or(0, |last| last + 1)]
    }
}

/// Up to about 1,000 series of one scrape response, after relabelling, stored without the target's
/// labels.
///
/// Each series is stored as its sorted labels in the wire form of remote write 1.0 (`0x0a len {
/// 0x0a len name 0x12 len value }` per label, see FORMAT.md), with `Hole`s that mark where the
/// target's labels are inserted. Replicas of one program can therefore share their blocks, and a
/// sender only has to copy bytes.
#[derive(Debug, PartialEq, Eq)]
pub struct Block {
    /// Identifies the block in caches.
    pub id: Id,
    /// The labels of the block's series.
    pub labels: StoredLabels,
    /// Metadata of the metric families declared in the part of the scrape response that this block
    /// was parsed from. The engine's blocks may share theirs instead, so it reads `all_families`.
    pub families: Box<[Family]>,
}

impl Block {
    /// A block with a new id.
    pub fn new(labels: BlockLabels, families: Box<[Family]>) -> Arc<Self> {
        Arc::new(Self {
            id: next_id(),
            labels: labels.into(),
            families,
        })
    }
}

#[doc(hidden)]
impl Block {
    /// The block's metric families, whether they are its own or shared.
    pub fn all_families(&self) -> impl Iterator<Item = &Family> + Clone {
        let shared = self.labels.shared_families.iter().map(|family| &**family);
        self.families.iter().chain(shared)
    }

    /// The metric families that the block shares with other blocks. They are not in `families`.
    pub fn shared_families(&self) -> &[Arc<Family>] {
        &self.labels.shared_families
    }

    /// Replaces each of `families` with the equal one that `share` returns.
    pub fn share_families(&mut self, share: impl FnMut(Family) -> Arc<Family>) {
        assert!(
            self.labels.shared_families.is_empty(),
            "BUG: a block's families are shared twice"
        );
        let own = std::mem::take(&mut self.families).into_iter();
        self.labels.shared_families = own.map(share).collect();
    }
}

pub use crate::family::Family;
pub use ringscrape_base::series::FamilyKind;

/// A range of consecutive series in one `Block`.
#[derive(Debug, Clone)]
pub struct Run {
    /// The block that holds the series.
    pub block: Arc<Block>,
    /// The index of the first series in the block (inclusive).
    pub from: u32,
    /// The index after the last series; `from < to <= block.labels.count()`.
    pub to: u32,
}

/// The series of one scrape, in the order of its values, given as ranges of series in blocks.
#[derive(Debug, Clone)]
pub struct Layout {
    /// Identifies the layout in caches.
    pub id: Id,
    /// The ranges of series, in the order of the scrape's values. A block may occur in several
    /// ranges, but no series occurs twice.
    pub runs: Box<[Run]>,
    /// The total number of series in the ranges, which is the number of values of a scrape with
    /// this layout.
    pub len: u32,
}

impl Layout {
    /// A layout with a new id.
    pub fn new(runs: Box<[Run]>) -> Arc<Self> {
        Arc::new(Self {
            id: next_id(),
            len: runs.iter().map(|run| run.to - run.from).sum(),
            runs,
        })
    }
}

/// The set of endpoints (their identities, sorted) that a record is for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// Identifies the route in caches.
    pub id: Id,
    /// The names that identify the remote write endpoints, sorted and unique.
    pub endpoints: Box<[Box<str>]>,
}

impl Route {
    /// The pseudo-endpoint to which aggregation routes its bookkeeping records. These hold no
    /// samples for any real endpoint.
    #[doc(hidden)]
    pub const NOTES: &str = "(aggregation)";

    /// A route entry that marks a record as pushed, so that it may hold any subset of its target's
    /// series.
    #[doc(hidden)]
    pub const PUSHED: &str = "\0pushed";
    /// A route entry that marks a pushed record that an earlier run may already have written to the
    /// WAL.
    #[doc(hidden)]
    pub const MAY_REPEAT: &str = "\0may repeat";

    /// Whether the route lists this endpoint or special entry.
    #[doc(hidden)]
    #[inline]
    pub fn has(&self, entry: &str) -> bool {
        self.endpoints.iter().any(|endpoint| **endpoint == *entry)
    }

    pub(crate) fn is_aggregation_notes(&self) -> bool {
        matches!(&*self.endpoints, [only] if **only == *Self::NOTES)
    }

    /// The identities of the endpoints. Leaves out the special entries, which begin with a NUL and
    /// say what each endpoint gets of a record.
    #[doc(hidden)]
    pub fn identities(&self) -> impl Iterator<Item = &Box<str>> {
        self.endpoints
            .iter()
            .filter(|endpoint| !endpoint.starts_with('\0'))
    }

    /// A route with a new id. `endpoints` must be sorted and unique.
    pub fn new<'a>(endpoints: impl IntoIterator<Item = &'a str>) -> Arc<Self> {
        Arc::new(Self {
            id: next_id(),
            endpoints: endpoints.into_iter().map(Box::from).collect(),
        })
    }
}

/// Allocates an id for a new `Target`, `Block`, `Layout` or `Route`.
pub fn next_id() -> Id {
    use std::sync::atomic::{AtomicU64, Ordering};
    static MADE: AtomicU64 = AtomicU64::new(0);
    let before = MADE.fetch_add(1, Ordering::Relaxed);
    Id(NonZeroU64::MIN.saturating_add(before))
}
