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
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

/// Blocks with fewer label bytes than this are not worth a general-purpose compressor.
const COMPRESS_BYTES_MIN: usize = 2 << 10;
/// Once a block's labels have been decompressed more than this many times, they stay decompressed
/// until the next `compress`. This limits repeated decompression, whatever the order in which
/// blocks are read.
const DECOMPRESSIONS_MAX: u8 = 3;
/// The size of each thread's cache of recently decompressed labels, in bytes.
const RECENT_BYTES_MAX: usize = 512 << 10;

thread_local! {
    /// A cache of the most recently decompressed labels, and the sum of their sizes.
    static RECENT: RefCell<(VecDeque<Arc<BlockLabels>>, usize)> = RefCell::default();
}

/// The labels of a block's series, compressed or not. Their content never changes.
#[derive(Debug)]
pub struct StoredLabels {
    count: u32,
    compressed: OnceLock<Compact>,
    plain: Mutex<Plain>,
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

/// The two ways to store labels compactly: as a table of distinct labels, or compressed with snappy
/// or zstd.
#[derive(Debug)]
enum Compact {
    Table(LabelTable),
    Bytes(Compressed),
}

impl Compact {
    fn new(labels: &BlockLabels, prefer: Prefer) -> Option<Self> {
        let is_small = labels.bytes.len() < COMPRESS_BYTES_MIN;
        if (is_small || prefer == Prefer::Speed)
            && let Some(table) = LabelTable::new(labels)
            && (is_small || 3 * table.memory_bytes() < 2 * labels.memory_bytes())
        {
            return Some(Self::Table(table));
        }
        (!is_small)
            .then(|| Compressed::new(labels))?
            .map(Self::Bytes)
    }

    fn decompress(&self, count: u32) -> Option<BlockLabels> {
        match self {
            Self::Table(table) => Some(table.expand()),
            Self::Bytes(compressed) => compressed.decompress(count),
        }
    }

    fn memory_bytes(&self) -> usize {
        match self {
            Self::Table(table) => table.memory_bytes(),
            Self::Bytes(compressed) => compressed.bytes.len(),
        }
    }
}

#[derive(Debug)]
enum Plain {
    Kept(Arc<BlockLabels>),
    /// The uncompressed labels stay in memory only while a reader holds them. The `u8` counts how
    /// often they were decompressed.
    Released(Weak<BlockLabels>, u8),
}

impl From<BlockLabels> for StoredLabels {
    fn from(labels: BlockLabels) -> Self {
        Self {
            count: labels.entries.len() as u32,
            compressed: OnceLock::new(),
            plain: Mutex::new(Plain::Kept(Arc::new(labels))),
            pinned: OnceLock::new(),
            shared_families: Box::default(),
        }
    }
}

impl PartialEq for StoredLabels {
    fn eq(&self, other: &Self) -> bool {
        self.get() == other.get() && self.shared_families == other.shared_families
    }
}

impl Eq for StoredLabels {}

impl StoredLabels {
    /// The number of series.
    #[inline]
    pub fn count(&self) -> u32 {
        self.count
    }

    /// The labels as a `LabelTable`, in which each distinct label appears once, if they are stored
    /// that way.
    #[inline]
    pub fn table(&self) -> Option<&LabelTable> {
        match self.compressed.get()? {
            Compact::Table(table) => Some(table),
            Compact::Bytes(_) => None,
        }
    }

    /// The labels, decompressed if necessary.
    pub fn get(&self) -> Arc<BlockLabels> {
        self.get_for(0)
    }

    /// Returns the uncompressed labels. `series` is the number of series that the caller will read.
    /// If that is all of them, the labels will not be needed again soon and are not cached, so the
    /// next block can reuse their memory while it is still in the CPU cache.
    pub fn get_for(&self, series: u32) -> Arc<BlockLabels> {
        let mut plain = self.lock();
        let decompressions = match &*plain {
            Plain::Kept(labels) => return labels.clone(),
            Plain::Released(labels, decompressions) => match labels.upgrade() {
                Some(labels) => return labels,
                None => *decompressions,
            },
        };
        let labels = self
            .compressed
            .get()
            .and_then(|own| own.decompress(self.count));
        let labels = Arc::new(labels.expect("BUG: cannot decompress the stored labels"));
        *plain = if decompressions >= DECOMPRESSIONS_MAX {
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
        let known = match &*self.lock() {
            Plain::Kept(labels) => Some(labels.clone()),
            Plain::Released(labels, _) => labels.upgrade(),
        };
        let decompressed = || self.compressed.get()?.decompress(self.count).map(Arc::new);
        let labels = known.or_else(decompressed);
        labels.expect("BUG: cannot decompress the stored labels")
    }

    /// The labels, which stay decompressed for as long as the block lives.
    pub(crate) fn pin(&self) -> &BlockLabels {
        self.pinned.get_or_init(|| self.get())
    }

    /// Compresses the labels and drops the uncompressed copy. Later calls are cheap: they only drop
    /// a copy that was decompressed for readers since. Returns the number of bytes freed.
    pub fn compress(&self, prefer: Prefer) -> usize {
        let mut plain = self.lock();
        let labels = match &mut *plain {
            Plain::Kept(labels) => labels,
            Plain::Released(_, decompressions) => {
                *decompressions = 0;
                return 0;
            }
        };
        if !self.is_compressed() {
            let Some(compressed) = Compact::new(labels, prefer) else {
                return 0;
            };
            self.compressed.get_or_init(|| compressed);
        }
        let released = labels.memory_bytes();
        *plain = Plain::Released(Weak::new(), 0);
        released
    }

    /// Empties this thread's cache of decompressed labels, which may belong to blocks that no
    /// longer exist.
    pub fn clear_cache() {
        RECENT.take();
    }

    /// Whether there is a compressed copy.
    #[inline]
    pub fn is_compressed(&self) -> bool {
        self.compressed.get().is_some()
    }

    /// The labels' current heap usage, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let plain = match &*self.lock() {
            Plain::Kept(labels) => labels.memory_bytes(),
            Plain::Released(..) => 0,
        };
        plain + self.compressed.get().map_or(0, Compact::memory_bytes)
    }

    fn lock(&self) -> MutexGuard<'_, Plain> {
        self.plain.lock().unwrap_or_else(PoisonError::into_inner)
    }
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
