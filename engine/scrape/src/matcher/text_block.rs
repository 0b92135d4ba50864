//! Immutable blocks of exposed text, against which bodies are matched.

mod new_lines;

pub(crate) use new_lines::NewLines;

use super::RC_BYTES;
use super::derived_block::DerivedBlock;
use super::hashed::{HashedLines, SyntaxInterners};
use super::lines::Lines;
use super::origins::Origins;
use super::usage::Usage;
use ahash::RandomState;
use ringscrape_base::prefetch::prefetch;
use ringscrape_exposition::Dialect;
use ringscrape_wal::definition::{FamilyKind, Id};
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// The maximum size in bytes of the text before a sample's value: the preceding comments, the
/// metric name and the labels.
pub(crate) const PREFIX_BYTES_MAX: usize = 64 << 20;

/// The metric types associated with a sample line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct EntryKind {
    /// The TYPE declared by the comments before this line. It also applies to the following lines.
    pub(crate) declared: Option<FamilyKind>,
    /// The TYPE under which the line's labels are parsed, if they depend on it (`le`, `quantile`).
    pub(crate) parsed_as: Option<FamilyKind>,
}

/// Consecutive sample lines with their comments, without the values.
#[derive(Debug)]
pub(crate) struct TextBlock {
    /// Unique in this process; never reused.
    pub(crate) id: Id,
    /// The grammar that the text follows.
    pub(crate) dialect: Dialect,
    /// For each sample line, a keyed hash of the text before its value.
    pub(crate) hashes: Box<[u64]>,
    /// The metric types of each sample line, parallel to `hashes`.
    pub(crate) kinds: Rc<[EntryKind]>,
    pub(super) usage: Usage,
    pub(super) origins: Origins,
    match_mode: RefCell<MatchMode>,
    /// Set once replacing the text with hashes has turned out to save too little memory.
    keeps_text: Cell<bool>,
    /// Identifies the latest pass over a layout that met this block, so that the pass does not use
    /// or count it twice.
    pub(super) last_pass: Cell<Option<Id>>,
}

/// How the lines of a block are matched.
#[derive(Debug, Clone)]
pub(crate) enum MatchMode {
    /// The lines are matched by their text.
    Text(Rc<Lines>),
    /// The lines are matched by the hash of the text before each value.
    Hashed(Rc<HashedLines>),
}

impl TextBlock {
    /// How many sample lines there are.
    pub(crate) fn len(&self) -> u32 {
        self.hashes.len() as u32
    }

    #[inline]
    pub(crate) fn match_mode(&self) -> MatchMode {
        self.match_mode.borrow().clone()
    }

    /// Starts to load what matching reads first of the sample lines from `index` on.
    #[inline]
    pub(super) fn prefetch_start(&self, index: u32) {
        let index = index as usize;
        match &*self.match_mode.borrow() {
            MatchMode::Text(lines) => prefetch(&lines.ends[index.saturating_sub(1)]),
            MatchMode::Hashed(hashed) => {
                prefetch(&hashed.prefix_lens[index]);
                prefetch(&self.hashes[index]);
            }
        }
    }

    /// Starts to load all that matching reads of these sample lines.
    #[inline]
    pub(super) fn prefetch_lines(&self, from: u32, to: u32) {
        let range = from as usize..to as usize;
        match &*self.match_mode.borrow() {
            MatchMode::Text(lines) => {
                prefetch(&lines.text[lines.start(from)..lines.start(to)]);
                prefetch(&lines.ends[range]);
            }
            MatchMode::Hashed(_) => prefetch(&self.hashes[range]),
        }
    }

    /// The text, which is restored if it was dropped.
    pub(crate) fn lines(&self) -> Rc<Lines> {
        let hashed = match &*self.match_mode.borrow() {
            MatchMode::Text(lines) => return lines.clone(),
            MatchMode::Hashed(hashed) => hashed.clone(),
        };
        let lines = Rc::new(hashed.lines());
        self.match_mode.replace(MatchMode::Text(lines.clone()));
        self.keeps_text.set(false);
        lines
    }

    /// Like `lines`, but does not keep the restored text in the block.
    pub(super) fn temporary_lines(&self) -> Rc<Lines> {
        match self.match_mode() {
            MatchMode::Text(lines) => lines,
            MatchMode::Hashed(hashed) => Rc::new(hashed.lines()),
        }
    }

    /// Whether lines are rebuilt from labels that nothing else needs, as after a change of rules.
    pub(super) fn keeps_old_labels(&self) -> bool {
        matches!(&*self.match_mode.borrow(), MatchMode::Hashed(hashed)
            if Rc::strong_count(&hashed.derived) == 1)
    }

    /// The series of a block that was sealed and is in no cache yet.
    pub(super) fn sealed(&self) -> Option<Rc<DerivedBlock>> {
        match &*self.match_mode.borrow() {
            MatchMode::Hashed(hashed) => hashed.derived.sealed_by.map(|_| hashed.derived.clone()),
            MatchMode::Text(_) => None,
        }
    }

    /// If the block was sealed, makes `derived` the source from which its lines are rebuilt.
    /// `derived` has the same series as before, possibly regrouped.
    pub(super) fn rebind_sealed(&self, derived: &Rc<DerivedBlock>) {
        if let MatchMode::Hashed(hashed) = &mut *self.match_mode.borrow_mut()
            && hashed.derived.sealed_by.is_some()
        {
            Rc::make_mut(hashed).derived = derived.clone();
        }
    }

    /// Whether the block still has its text and no attempt to drop it has failed.
    pub(super) fn may_drop_text(&self) -> bool {
        !self.keeps_text.get() && !self.is_hashed()
    }

    pub(super) fn is_hashed(&self) -> bool {
        matches!(*self.match_mode.borrow(), MatchMode::Hashed(_))
    }

    /// Drops the text if that halves it, given the labels in `derived`. Returns the bytes freed.
    pub(super) fn drop_text(
        &self,
        derived: &Rc<DerivedBlock>,
        syntaxes: &mut SyntaxInterners,
    ) -> usize {
        if !self.may_drop_text() && !self.keeps_old_labels() {
            return 0;
        }
        let lines = self.lines();
        let series = lines.series.iter().map(|(start, end)| end - start);
        let kept_max = series.sum::<u32>() as usize / 2;
        let Some(hashed) = HashedLines::new(self.dialect, &lines, derived, kept_max, syntaxes)
        else {
            self.keeps_text.set(true);
            return 0;
        };
        self.match_mode.replace(MatchMode::Hashed(Rc::new(hashed)));
        lines.text.len()
    }

    /// Drops the text that can be rebuilt from the labels, like `drop_text`, but even if most of
    /// the text cannot be rebuilt and has to be kept.
    #[cfg(test)]
    pub(super) fn drop_any_text(
        &self,
        derived: &Rc<DerivedBlock>,
        syntaxes: &mut SyntaxInterners,
    ) -> bool {
        let lines = self.lines();
        let hashed = HashedLines::new(self.dialect, &lines, derived, usize::MAX, syntaxes);
        let given = hashed.map(|hashed| {
            let again = hashed.lines();
            assert_eq!((&again.text, &again.ends), (&lines.text, &lines.ends));
            assert_eq!(again.series, lines.series);
            self.match_mode.replace(MatchMode::Hashed(Rc::new(hashed)))
        });
        given.is_some()
    }

    /// Appends the text before the value of sample line `index`. Returns the range of the name and
    /// labels within it.
    pub(crate) fn push_prefix(&self, index: u32, out: &mut Vec<u8>) -> (u32, u32) {
        match &*self.match_mode.borrow() {
            MatchMode::Text(lines) => {
                out.extend_from_slice(lines.prefix(index));
                lines.series_in_prefix(index)
            }
            MatchMode::Hashed(hashed) => hashed.push_prefix(index, out),
        }
    }

    /// The name and labels of sample line `index` as exposed. Overwrites `out`.
    pub(crate) fn series<'a>(&self, index: u32, out: &'a mut Vec<u8>) -> &'a [u8] {
        out.clear();
        let (start, end) = self.push_prefix(index, out);
        &out[start as usize..end as usize]
    }

    /// Whether `accept` holds for the comments before each of these sample lines.
    pub(super) fn all_comments(&self, indices: &[u32], accept: impl Fn(&[u8]) -> bool) -> bool {
        let form = self.match_mode.borrow();
        indices.iter().all(|&index| match &*form {
            MatchMode::Text(lines) => {
                accept(&lines.prefix(index)[..lines.series_in_prefix(index).0 as usize])
            }
            MatchMode::Hashed(hashed) => accept(hashed.comments(index)),
        })
    }

    /// Whether `prefix`, whose hash is `hash`, is everything before the value of sample line
    /// `index`.
    pub(crate) fn is_prefix(&self, index: u32, hash: u64, prefix: &[u8]) -> bool {
        hash == self.hashes[index as usize]
            && match &*self.match_mode.borrow() {
                MatchMode::Text(lines) => lines.prefix(index) == prefix,
                MatchMode::Hashed(hashed) => {
                    usize::from(hashed.prefix_lens[index as usize]) == prefix.len()
                }
            }
    }

    /// Whether `rest` starts with the text before the value of sample line `index`, and has more
    /// bytes after it.
    pub(crate) fn matches_start(&self, index: u32, rest: &[u8], hasher: &RandomState) -> bool {
        match &*self.match_mode.borrow() {
            MatchMode::Text(lines) => {
                let want = lines.prefix(index);
                // Check the last byte first, because adjacent lines tend to differ at the end.
                want.len() < rest.len()
                    && want[want.len() - 1] == rest[want.len() - 1]
                    && rest.starts_with(want)
            }
            MatchMode::Hashed(hashed) => {
                let len = usize::from(hashed.prefix_lens[index as usize]);
                len < rest.len()
                    && rest[len - 1] == b' '
                    && prefix_hash(hasher, &rest[..len]) == self.hashes[index as usize]
            }
        }
    }

    /// The length of the text before the value of sample line `index`.
    pub(super) fn prefix_len(&self, index: u32) -> usize {
        match &*self.match_mode.borrow() {
            MatchMode::Text(lines) => lines.prefix(index).len(),
            MatchMode::Hashed(hashed) => usize::from(hashed.prefix_lens[index as usize]),
        }
    }

    /// The block's memory in bytes as (text form, hashed form). One of the two is 0.
    pub(crate) fn memory_bytes(&self) -> (usize, usize) {
        let own =
            RC_BYTES + size_of::<Self>() + self.hashes.len() * 8 + self.origins.memory_bytes();
        match &*self.match_mode.borrow() {
            MatchMode::Text(lines) => {
                let lines =
                    RC_BYTES + size_of::<Lines>() + lines.text.len() + lines.ends.len() * 12;
                (own + lines, 0)
            }
            MatchMode::Hashed(hashed) => (0, own + RC_BYTES + size_of_val(&**hashed)),
        }
    }
}

/// Whether `le=` and `quantile=` occur in a series, possibly inside a value.
pub(super) fn mentions_le_or_quantile(series: &[u8]) -> (bool, bool) {
    let mut le = false;
    let mut quantile = false;
    for at in memchr::memchr_iter(b'=', series) {
        let before = series[..at].trim_ascii_end();
        let name = before.strip_suffix(b"\"").unwrap_or(before);
        match name.ends_with(b"quantile") {
            true => quantile = true,
            false => le |= name.ends_with(b"le"),
        }
    }
    (le, quantile)
}

/// The keyed hash under which a line is looked up. `prefix` is the text before its value.
pub(crate) fn prefix_hash(hasher: &RandomState, prefix: &[u8]) -> u64 {
    hasher.hash_one(prefix)
}
