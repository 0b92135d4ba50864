//! Remembers from which bytes of a body the lines of a text block were written.
//!
//! Lines are written from protobuf, or from text whose histograms or start timestamps are
//! converted. A line's *key* is a keyed hash of all that its text depends on. If the bytes of the
//! next body give the key of the expected line, they need not be decoded and written again.

use crate::source_line::SourceLine;
use std::cell::{Cell, OnceCell, RefCell};
use std::num::NonZeroU64;
use std::rc::Rc;

/// The lines of a converted text body that were consumed to produce one output line.
pub(crate) type Sources = Rc<[SourceLine]>;

/// For each line of a block, the key and the source lines from which it was generated. Empty until
/// a generated line matches a line of the block, so that plain text and lines that occur only once
/// take no memory here.
#[derive(Debug, Default)]
pub(super) struct Origins {
    keys: OnceCell<Box<[Cell<Option<NonZeroU64>>]>>,
    sources: RefCell<Vec<Option<Sources>>>,
}

impl Origins {
    #[inline]
    pub(super) fn has_key(&self, entry: u32, key: u64) -> bool {
        let known = self.keys.get().and_then(|keys| keys[entry as usize].get());
        known.is_some_and(|known| known.get() == key)
    }

    /// Sets the key of line `entry` of a block of `len` lines.
    pub(super) fn set_key(&self, entry: u32, len: u32, key: u64) {
        let none = || vec![Cell::new(None); len as usize].into();
        self.keys.get_or_init(none)[entry as usize].set(NonZeroU64::new(key));
    }

    #[inline]
    pub(super) fn sources(&self, entry: u32) -> Option<Sources> {
        self.sources.borrow().get(entry as usize)?.clone()
    }

    /// Sets the sources of line `entry` of a block of `len` lines.
    pub(super) fn set_sources(&self, entry: u32, len: u32, lines: Sources) {
        let mut sources = self.sources.borrow_mut();
        sources.resize(len as usize, None);
        sources[entry as usize] = Some(lines);
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let sources = self.sources.borrow();
        let lists = sources.iter().flatten();
        self.keys.get().map_or(0, |keys| size_of_val(&**keys))
            + size_of_val(&**sources)
            + lists
                .map(|lines| super::RC_BYTES + size_of_val(&**lines))
                .sum::<usize>()
    }
}
