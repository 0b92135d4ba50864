//! Stores the labels of the series in a `Block` (a group of series), and compresses them on
//! request.
//!
//! For a series that is not shared between targets, the labels take most of the memory.

mod compressed;
mod plain;
mod table;

pub use plain::{BlockEntry, BlockLabels, Hole};
pub use table::LabelTable;

use crate::family::Family;
use compressed::Compressed;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt;
use std::ops::Range;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

/// Blocks with fewer label bytes than this are not worth a general-purpose compressor.
const COMPRESS_BYTES_MIN: usize = 2 << 10;
/// Once a block's labels have been decompressed more than this many times, they stay decompressed
/// until the next `compress`. This limits repeated decompression, whatever the order in which
/// blocks are read.
const DECOMPRESSIONS_MAX: u8 = 3;
/// The size of each thread's cache of recently decompressed labels, in bytes.
const RECENT_BYTES_MAX: usize = 512 << 10;
/// Labels are converted to a `LabelTable` once they have been decompressed in this many periods
/// between calls of `compress`. Each such period is forgotten after `CALLS_PER_READ` calls.
const READS_MAX: u8 = 6;
const CALLS_PER_READ: u8 = 30;

thread_local! {
    /// A cache of the most recently decompressed labels, and the sum of their sizes.
    static RECENT: RefCell<(VecDeque<Arc<BlockLabels>>, usize)> = RefCell::default();
}

/// The labels of a block's series, compressed or not. Their content never changes.
#[derive(Debug)]
pub struct StoredLabels {
    id: u64,
    count: u32,
    /// Whether the labels are computed from other labels by a `LabelTransform`. This duplicates
    /// information in `Representations`, which is seldom in the CPU's cache.
    is_transformed: bool,
    representations: Arc<Representations>,
    pinned: OnceLock<Arc<BlockLabels>>,
    /// The block's shared metric families. They are stored here because callers construct `Block`
    /// directly, so it cannot get another field.
    pub(crate) shared_families: Box<[Arc<Family>]>,
}

/// Whether read speed or size matters more when labels are compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Prefer {
    /// The labels are read for every remote write request. Store them as a `LabelTable`, which
    /// needs no decompression, if that saves a third of their size.
    Speed,
    /// The labels are rarely read, so make them as small as possible.
    Size,
}

/// Computes new labels from existing ones. It must be pure, and keep the number of series.
type LabelTransform =
    Box<dyn Fn(&BlockLabels) -> BlockLabels + Send + Sync + RefUnwindSafe + UnwindSafe>;

/// The representations in which the labels are currently stored. There is always at least one.
#[derive(Debug)]
struct Representations {
    table: OnceLock<LabelTable>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    plain: PlainLabels,
    /// Dropped once there is a table.
    compact: Option<CompactLabels>,
    /// How often the compact form was read recently. Each `compress` adds `CALLS_PER_READ` if the
    /// labels were decompressed since the previous call, and otherwise subtracts 1.
    read_score: u8,
    has_tried_table: bool,
    /// The indices of the series that have no label. Computed on first use.
    unlabelled_series: Option<Box<[u32]>>,
}

/// The most compact representations, which can only be decoded as a whole.
enum CompactLabels {
    Bytes(Compressed),
    Changed(Arc<Representations>, LabelTransform),
}

impl fmt::Debug for CompactLabels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cold").finish_non_exhaustive()
    }
}

impl Representations {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn try_table(&self, state: &mut State, labels: &BlockLabels) {
        if !std::mem::replace(&mut state.has_tried_table, true)
            && let Some(table) = LabelTable::new(labels)
            && (is_small(labels) || 3 * table.memory_bytes() < 2 * labels.memory_bytes())
        {
            self.table.get_or_init(|| table);
            state.compact = None;
        }
    }

    /// Returns the uncompressed labels of the `count` series, without caching them.
    fn read(&self, state: &State, count: u32) -> Arc<BlockLabels> {
        state.plain.get().unwrap_or_else(|| {
            let labels = match &state.compact {
                Some(CompactLabels::Bytes(compressed)) => compressed.decompress(count),
                Some(CompactLabels::Changed(source, change)) => {
                    Some(change(&source.read(&source.lock(), count)))
                }
                None => self.table.get().map(LabelTable::expand),
            };
            Arc::new(labels.expect("BUG: cannot decompress the stored labels"))
        })
    }
}

#[derive(Debug)]
enum PlainLabels {
    Kept(Arc<BlockLabels>),
    /// The uncompressed labels stay in memory only while a reader holds them. The `u8` counts how
    /// often they were decompressed.
    Released(Weak<BlockLabels>, u8),
}

impl PlainLabels {
    fn get(&self) -> Option<Arc<BlockLabels>> {
        match self {
            Self::Kept(labels) => Some(labels.clone()),
            Self::Released(labels, _) => labels.upgrade(),
        }
    }

    fn memory_bytes(&self) -> usize {
        match self {
            Self::Kept(labels) => labels.memory_bytes(),
            Self::Released(..) => 0,
        }
    }
}

impl From<BlockLabels> for StoredLabels {
    fn from(labels: BlockLabels) -> Self {
        Self::new(
            labels.entries.len() as u32,
            PlainLabels::Kept(Arc::new(labels)),
            None,
        )
    }
}

impl PartialEq for StoredLabels {
    fn eq(&self, other: &Self) -> bool {
        self.get() == other.get() && self.shared_families == other.shared_families
    }
}

impl Eq for StoredLabels {}

impl StoredLabels {
    fn new(count: u32, plain: PlainLabels, cold: Option<CompactLabels>) -> Self {
        static MADE: AtomicU64 = AtomicU64::new(0);
        Self {
            id: MADE.fetch_add(1, Ordering::Relaxed),
            count,
            is_transformed: cold.is_some(),
            representations: Arc::new(Representations {
                table: OnceLock::new(),
                state: Mutex::new(State {
                    plain,
                    compact: cold,
                    read_score: 0,
                    has_tried_table: false,
                    unlabelled_series: None,
                }),
            }),
            pinned: OnceLock::new(),
            shared_families: Box::default(),
        }
    }

    /// Returns these labels transformed by `change`. The result counts as compressed, and is
    /// computed again for each reader until it becomes a table.
    #[doc(hidden)]
    pub fn transformed(&self, change: LabelTransform) -> Self {
        let cold = CompactLabels::Changed(self.representations.clone(), change);
        Self::new(
            self.count,
            PlainLabels::Released(Weak::new(), 0),
            Some(cold),
        )
    }

    /// A number that no other labels of this process have, unlike the id of a relabelled block.
    #[doc(hidden)]
    #[inline]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The number of series.
    #[inline]
    pub fn count(&self) -> u32 {
        self.count
    }

    /// The labels as a `LabelTable`, in which each distinct label appears once, if they are stored
    /// that way.
    #[inline]
    pub fn table(&self) -> Option<&LabelTable> {
        self.representations.table.get()
    }

    /// The labels, decompressed if necessary.
    pub fn get(&self) -> Arc<BlockLabels> {
        self.get_for(0)
    }

    /// Returns the uncompressed labels. `series` is the number of series that the caller will read.
    /// If that is all of them, the labels will not be needed again soon and are not cached, so the
    /// next block can reuse their memory while it is still in the CPU cache.
    pub fn get_for(&self, series: u32) -> Arc<BlockLabels> {
        let mut state = self.representations.lock();
        let decompressions = match &state.plain {
            PlainLabels::Kept(labels) => return labels.clone(),
            PlainLabels::Released(labels, decompressions) => match labels.upgrade() {
                Some(labels) => return labels,
                None => *decompressions,
            },
        };
        let labels = self.representations.read(&state, self.count);
        if state.read_score >= READS_MAX * CALLS_PER_READ {
            self.representations.try_table(&mut state, &labels);
        }
        state.plain = if decompressions >= DECOMPRESSIONS_MAX {
            PlainLabels::Kept(labels.clone())
        } else if series == self.count {
            PlainLabels::Released(Weak::new(), decompressions + 1)
        } else {
            keep_recent(labels.clone());
            PlainLabels::Released(Arc::downgrade(&labels), decompressions + 1)
        };
        labels
    }

    /// Like `get`, for a one-time read: the decompressed labels are not cached.
    #[doc(hidden)]
    pub fn peek(&self) -> Arc<BlockLabels> {
        self.representations
            .read(&self.representations.lock(), self.count)
    }

    /// How many of these series have any label. Only the first call reads the labels.
    #[doc(hidden)]
    pub fn count_labelled(&self, series: Range<u32>) -> u32 {
        let mut state = self.representations.lock();
        let empty = state.unlabelled_series.take().unwrap_or_else(|| {
            let labels = self.representations.read(&state, self.count);
            let is_empty =
                |index: &u32| matches!(labels.entry(*index), (own, []) if own.is_empty());
            (0..self.count).filter(is_empty).collect()
        });
        let empty = state.unlabelled_series.insert(empty);
        let [from, to] =
            [series.start, series.end].map(|end| empty.partition_point(|at| *at < end));
        (series.len() - to.saturating_sub(from)) as u32
    }

    /// The labels, which stay decompressed for as long as the block lives.
    pub(crate) fn pin(&self) -> &BlockLabels {
        self.pinned.get_or_init(|| self.get())
    }

    /// Compresses the labels and drops the uncompressed copy. Later calls drop a copy that was
    /// decompressed for readers since. Returns the number of bytes freed.
    pub fn compress(&self, prefer: Prefer) -> usize {
        let forms = &*self.representations;
        let state = &mut *self.representations.lock();
        state.read_score = match state.plain {
            PlainLabels::Released(_, 0) => state.read_score.saturating_sub(1),
            _ => state.read_score.saturating_add(CALLS_PER_READ),
        };
        let is_new = forms.table.get().is_none() && state.compact.is_none();
        if !state.has_tried_table && (is_new || prefer == Prefer::Speed) {
            let labels = forms.read(state, self.count);
            if prefer == Prefer::Speed || is_small(&labels) {
                forms.try_table(state, &labels);
            }
        }
        if let (None, None, PlainLabels::Kept(labels)) =
            (forms.table.get(), &state.compact, &state.plain)
        {
            let Some(compressed) = (!is_small(labels))
                .then(|| Compressed::new(labels))
                .flatten()
            else {
                return 0;
            };
            state.compact = Some(CompactLabels::Bytes(compressed));
        }
        std::mem::replace(&mut state.plain, PlainLabels::Released(Weak::new(), 0)).memory_bytes()
    }

    /// Empties this thread's cache of decompressed labels, which may belong to blocks that no
    /// longer exist.
    pub fn clear_cache() {
        RECENT.take();
        crate::zstd_contexts::clear();
    }

    /// Whether there is a compressed copy.
    #[inline]
    pub fn is_compressed(&self) -> bool {
        self.is_transformed
            || self.table().is_some()
            || self.representations.lock().compact.is_some()
    }

    /// The labels' current heap usage, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let state = self.representations.lock();
        let compact = match &state.compact {
            Some(CompactLabels::Bytes(compressed)) => compressed.bytes.len(),
            _ => self.table().map_or(0, LabelTable::memory_bytes),
        };
        size_of::<Representations>() + state.plain.memory_bytes() + compact
    }
}

fn is_small(labels: &BlockLabels) -> bool {
    labels.bytes.len() < COMPRESS_BYTES_MIN
}

fn keep_recent(labels: Arc<BlockLabels>) {
    RECENT.with_borrow_mut(|(recent, bytes)| {
        *bytes += labels.memory_bytes();
        while *bytes > RECENT_BYTES_MAX
            && let Some(oldest) = recent.pop_front()
        {
            *bytes -= oldest.memory_bytes();
        }
        recent.push_back(labels);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Test labels for `count` series, some of which have no labels of their own or no target
    /// labels.
    fn labels(count: u32) -> BlockLabels {
        let mut bytes = Vec::new();
        let mut entries = Vec::new();
        let mut holes = Vec::new();
        for n in 0..count {
            for part in 0..n % 4 {
                let target_label = u16::MAX - part as u16;
                holes.push(Hole {
                    offset: bytes.len() as u32,
                    target_label,
                });
                bytes.extend(format!("{n:>100}").bytes());
            }
            entries.push(BlockEntry {
                bytes_end: bytes.len() as u32,
                holes_end: holes.len() as u32,
            });
        }
        BlockLabels {
            bytes: bytes.into(),
            entries: entries.into(),
            holes: holes.into(),
        }
    }

    #[test]
    fn compressed_labels_come_back() {
        for count in [0, 3, 100, 1000] {
            let stored = StoredLabels::from(labels(count));
            let before = stored.memory_bytes();
            stored.compress(Prefer::Speed);
            assert_eq!(*stored.get(), labels(count));
            assert_eq!(stored.memory_bytes() < before / 4, count >= 100);
        }
    }

    #[test]
    fn changed_labels_take_no_memory_until_they_are_read_often() {
        let source = StoredLabels::from(labels(100));
        let change = |labels: &BlockLabels| BlockLabels {
            bytes: vec![b'a'; labels.bytes.len()].into(),
            holes: labels
                .holes
                .iter()
                .map(|hole| Hole {
                    target_label: 0,
                    ..*hole
                })
                .collect(),
            ..labels.clone()
        };
        let changed = source.transformed(Box::new(change));
        source.compress(Prefer::Size);
        drop(source);
        for (idle_calls, is_table) in [(CALLS_PER_READ, false), (5, true)] {
            for _ in 0..2 * READS_MAX {
                assert_eq!(*changed.get_for(100), change(&labels(100)));
                (0..=idle_calls).for_each(|_| _ = changed.compress(Prefer::Size));
            }
            assert_eq!(changed.table().is_some(), is_table);
            assert_eq!(
                changed.memory_bytes() > size_of::<Representations>(),
                is_table
            );
        }
    }

    #[test]
    fn labels_that_are_read_often_stay_decompressed_until_the_next_compress() {
        // Each of the two label sets is large enough to evict the other from the `RECENT` cache.
        let both = [3000, 3000].map(|count| StoredLabels::from(labels(count)));
        let released = both.each_ref().map(|labels| labels.compress(Prefer::Size));
        let small = both[0].memory_bytes();
        for _ in 0..=DECOMPRESSIONS_MAX {
            assert_eq!(both[0].memory_bytes(), small);
            assert!(both[0] == both[1]);
        }
        assert!(both[0].memory_bytes() > released[0]);
        assert_eq!(both[0].compress(Prefer::Speed), released[0]);
        assert_eq!(both[0].memory_bytes(), small);
    }
}
