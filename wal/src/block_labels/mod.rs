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
/// Labels become a table once they were decompressed before this many calls of `compress`. Each
/// such time is forgotten after `CALLS_PER_READ` calls.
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
    /// Whether the labels are made of others. `Forms` can tell too, but is seldom in the CPU's
    /// cache.
    is_changed: bool,
    forms: Arc<Forms>,
    pinned: OnceLock<Arc<BlockLabels>>,
    /// Part of the `Block`, which cannot have another field because callers build it.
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

/// Makes labels of other labels. It must be pure, and keep the number of series.
type Change = Box<dyn Fn(&BlockLabels) -> BlockLabels + Send + Sync + RefUnwindSafe + UnwindSafe>;

/// The forms in which labels are present, at least one.
#[derive(Debug)]
struct Forms {
    table: OnceLock<LabelTable>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    plain: Plain,
    /// Dropped once there is a table.
    cold: Option<Cold>,
    /// The recent reads of `cold`, times `CALLS_PER_READ`.
    reads: u8,
    has_tried_table: bool,
    /// The series without any label, once they have been asked for.
    empty: Option<Box<[u32]>>,
}

/// The smallest forms, which can only be read as a whole.
enum Cold {
    Bytes(Compressed),
    Changed(Arc<Forms>, Change),
}

impl fmt::Debug for Cold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cold").finish_non_exhaustive()
    }
}

impl Forms {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn try_table(&self, state: &mut State, labels: &BlockLabels) {
        if !std::mem::replace(&mut state.has_tried_table, true)
            && let Some(table) = LabelTable::new(labels)
            && (is_small(labels) || 3 * table.memory_bytes() < 2 * labels.memory_bytes())
        {
            self.table.get_or_init(|| table);
            state.cold = None;
        }
    }

    /// The plain labels of `count` series, which this does not keep.
    fn read(&self, state: &State, count: u32) -> Arc<BlockLabels> {
        state.plain.get().unwrap_or_else(|| {
            let labels = match &state.cold {
                Some(Cold::Bytes(compressed)) => compressed.decompress(count),
                Some(Cold::Changed(source, change)) => {
                    Some(change(&source.read(&source.lock(), count)))
                }
                None => self.table.get().map(LabelTable::expand),
            };
            Arc::new(labels.expect("BUG: cannot decompress the stored labels"))
        })
    }
}

#[derive(Debug)]
enum Plain {
    Kept(Arc<BlockLabels>),
    /// The uncompressed labels stay in memory only while a reader holds them. The `u8` counts how
    /// often they were decompressed.
    Released(Weak<BlockLabels>, u8),
}

impl Plain {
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
            Plain::Kept(Arc::new(labels)),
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
    fn new(count: u32, plain: Plain, cold: Option<Cold>) -> Self {
        static MADE: AtomicU64 = AtomicU64::new(0);
        Self {
            id: MADE.fetch_add(1, Ordering::Relaxed),
            count,
            is_changed: cold.is_some(),
            forms: Arc::new(Forms {
                table: OnceLock::new(),
                state: Mutex::new(State {
                    plain,
                    cold,
                    reads: 0,
                    has_tried_table: false,
                    empty: None,
                }),
            }),
            pinned: OnceLock::new(),
            shared_families: Box::default(),
        }
    }

    /// The labels that `change` makes of these. They count as compressed, and are made again for
    /// each reader until they become a table.
    #[doc(hidden)]
    pub fn changed(&self, change: Change) -> Self {
        let cold = Cold::Changed(self.forms.clone(), change);
        Self::new(self.count, Plain::Released(Weak::new(), 0), Some(cold))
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
        self.forms.table.get()
    }

    /// The labels, decompressed if necessary.
    pub fn get(&self) -> Arc<BlockLabels> {
        self.get_for(0)
    }

    /// Returns the uncompressed labels. `series` is the number of series that the caller will read.
    /// If that is all of them, the labels will not be needed again soon and are not cached, so the
    /// next block can reuse their memory while it is still in the CPU cache.
    pub fn get_for(&self, series: u32) -> Arc<BlockLabels> {
        let mut state = self.forms.lock();
        let decompressions = match &state.plain {
            Plain::Kept(labels) => return labels.clone(),
            Plain::Released(labels, decompressions) => match labels.upgrade() {
                Some(labels) => return labels,
                None => *decompressions,
            },
        };
        let labels = self.forms.read(&state, self.count);
        if state.reads >= READS_MAX * CALLS_PER_READ {
            self.forms.try_table(&mut state, &labels);
        }
        state.plain = if decompressions >= DECOMPRESSIONS_MAX {
            Plain::Kept(labels.clone())
        } else if series == self.count {
            Plain::Released(Weak::new(), decompressions + 1)
        } else {
            keep_recent(labels.clone());
            Plain::Released(Arc::downgrade(&labels), decompressions + 1)
        };
        labels
    }

    /// Like `get`, for a reader that passes by once: nothing stays decompressed on its account.
    #[doc(hidden)]
    pub fn peek(&self) -> Arc<BlockLabels> {
        self.forms.read(&self.forms.lock(), self.count)
    }

    /// How many of these series have any label. Only the first call reads the labels.
    #[doc(hidden)]
    pub fn count_labelled(&self, series: Range<u32>) -> u32 {
        let mut state = self.forms.lock();
        let empty = state.empty.take().unwrap_or_else(|| {
            let labels = self.forms.read(&state, self.count);
            let is_empty =
                |index: &u32| matches!(labels.entry(*index), (own, []) if own.is_empty());
            (0..self.count).filter(is_empty).collect()
        });
        let empty = state.empty.insert(empty);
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
        let (forms, state) = (&*self.forms, &mut *self.forms.lock());
        state.reads = match state.plain {
            Plain::Released(_, 0) => state.reads.saturating_sub(1),
            _ => state.reads.saturating_add(CALLS_PER_READ),
        };
        let is_new = forms.table.get().is_none() && state.cold.is_none();
        if !state.has_tried_table && (is_new || prefer == Prefer::Speed) {
            let labels = forms.read(state, self.count);
            if prefer == Prefer::Speed || is_small(&labels) {
                forms.try_table(state, &labels);
            }
        }
        if let (None, None, Plain::Kept(labels)) = (forms.table.get(), &state.cold, &state.plain) {
            let Some(compressed) = (!is_small(labels))
                .then(|| Compressed::new(labels))
                .flatten()
            else {
                return 0;
            };
            state.cold = Some(Cold::Bytes(compressed));
        }
        std::mem::replace(&mut state.plain, Plain::Released(Weak::new(), 0)).memory_bytes()
    }

    /// Empties this thread's cache of decompressed labels, which may belong to blocks that no
    /// longer exist.
    pub fn clear_cache() {
        RECENT.take();
        crate::contexts::clear();
    }

    /// Whether there is a compressed copy.
    #[inline]
    pub fn is_compressed(&self) -> bool {
        self.is_changed || self.table().is_some() || self.forms.lock().cold.is_some()
    }

    /// The labels' current heap usage, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let state = self.forms.lock();
        let compact = match &state.cold {
            Some(Cold::Bytes(compressed)) => compressed.bytes.len(),
            _ => self.table().map_or(0, LabelTable::memory_bytes),
        };
        size_of::<Forms>() + state.plain.memory_bytes() + compact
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
        let (mut bytes, mut entries, mut holes) = (Vec::new(), Vec::new(), Vec::new());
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
        let change = |own: &BlockLabels| BlockLabels {
            bytes: vec![b'a'; own.bytes.len()].into(),
            holes: own
                .holes
                .iter()
                .map(|hole| Hole {
                    target_label: 0,
                    ..*hole
                })
                .collect(),
            ..own.clone()
        };
        let changed = source.changed(Box::new(change));
        source.compress(Prefer::Size);
        drop(source);
        for (idle_calls, is_table) in [(CALLS_PER_READ, false), (5, true)] {
            for _ in 0..2 * READS_MAX {
                assert_eq!(*changed.get_for(100), change(&labels(100)));
                (0..=idle_calls).for_each(|_| _ = changed.compress(Prefer::Size));
            }
            assert_eq!(changed.table().is_some(), is_table);
            assert_eq!(changed.memory_bytes() > size_of::<Forms>(), is_table);
        }
    }

    #[test]
    fn labels_that_are_read_often_stay_decompressed_until_the_next_compress() {
        // Each of the two label sets is large enough to evict the other from the `RECENT` cache.
        let both = [3000, 3000].map(|count| StoredLabels::from(labels(count)));
        let released = both.each_ref().map(|own| own.compress(Prefer::Size));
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
