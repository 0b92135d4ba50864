//! Data structures for finding a line that has moved since the previous scrape: the set of lines
//! already matched, and a hash index of the expected lines.

use super::layout::Layout;

/// The maximum number of hash table probes. A line that is not found within them counts as new.
const PROBES_MAX: usize = 64;

/// A bit set of the expected sample lines that were already matched. It stays empty while the body
/// has its lines in the expected order.
#[derive(Debug, Default)]
pub(crate) struct MatchedLines {
    words: Vec<u64>,
}

impl MatchedLines {
    /// Empties the set and keeps its allocation.
    pub(crate) fn clear(&mut self) {
        self.words.clear();
    }

    /// Bytes of memory that this holds.
    pub(super) fn memory_bytes(&self) -> usize {
        self.words.capacity() * size_of::<u64>()
    }

    /// Adds `from..to`.
    pub(crate) fn insert(&mut self, from: u32, to: u32) {
        let words = (to as usize).div_ceil(64);
        if self.words.len() < words {
            self.words.resize(words, 0);
        }
        let mut at = from as usize;
        let to = to as usize;
        while at < to {
            let end = (at | 63).min(to - 1);
            let count = end - at + 1;
            let ones = if count == 64 {
                u64::MAX
            } else {
                (1 << count) - 1
            };
            self.words[at / 64] |= ones << (at % 64);
            at = end + 1;
        }
    }

    /// Whether `index` is in the set.
    pub(crate) fn contains(&self, index: u32) -> bool {
        let word = self.words.get(index as usize / 64).copied().unwrap_or(0);
        word >> (index % 64) & 1 == 1
    }

    /// A lower bound, at most 64, on the number of consecutive indices from `index` that are not in
    /// the set.
    pub(crate) fn free_from(&self, index: u32) -> u32 {
        let word = self.words.get(index as usize / 64).copied().unwrap_or(0);
        (word >> (index % 64)).trailing_zeros().min(64 - index % 64)
    }

    /// The first index at or after `index` that is not in the set. Gives up after scanning 64 `u64`
    /// words of the set.
    pub(crate) fn next_free(&self, index: u32) -> Option<u32> {
        let first = index as usize / 64;
        for at in first..first + 64 {
            let mut word = self.words.get(at).copied().unwrap_or(0);
            if at == first {
                word |= (1 << (index % 64)) - 1;
            }
            if word != u64::MAX {
                return Some(at as u32 * 64 + word.trailing_ones());
            }
        }
        None
    }
}

/// A hash table that finds an expected sample line by the text before its value. It is built when a
/// line of the body is neither the next expected one nor one of the few after that.
#[derive(Debug, Default)]
pub(crate) struct LineIndex {
    /// For each bucket, its first line's index plus one, or zero. The length is a power of two.
    heads: Vec<u32>,
    /// For each line, its hash and the next line of its bucket, encoded as in `heads`. Chains can
    /// be built without branching, which matters because a single new line causes all lines to be
    /// indexed.
    links: Vec<(u32, u32)>,
}

impl LineIndex {
    /// Empties the index and keeps its allocation.
    pub(crate) fn clear(&mut self) {
        self.heads.clear();
    }

    /// Bytes of memory that this holds.
    pub(super) fn memory_bytes(&self) -> usize {
        4 * self.heads.capacity() + 8 * self.links.capacity()
    }

    /// Whether `build` was called since the last `clear`.
    pub(crate) fn is_built(&self) -> bool {
        !self.heads.is_empty()
    }

    /// Indexes all sample lines of `layout`.
    pub(crate) fn build(&mut self, layout: &Layout) {
        let mut line_index = layout.len();
        self.heads.clear();
        self.heads
            .resize((line_index as usize).next_power_of_two(), 0);
        self.links.resize(line_index as usize, (0, 0));
        let heads = &mut self.heads[..];
        let links = &mut self.links[..];
        for run in layout.runs.iter().rev() {
            let hashes = &run.block.hashes[run.from as usize..run.to as usize];
            for &hash in hashes.iter().rev() {
                let next =
                    std::mem::replace(&mut heads[hash as usize & (heads.len() - 1)], line_index);
                line_index -= 1;
                links[line_index as usize] = (hash as u32, next);
            }
        }
    }

    /// The index of the first sample line with this hash for which `accept` returns true.
    pub(crate) fn find(&self, hash: u32, mut accept: impl FnMut(u32) -> bool) -> Option<u32> {
        let mut next = self.heads[hash as usize & (self.heads.len() - 1)];
        for _ in 0..PROBES_MAX {
            let line_index = next.checked_sub(1)?;
            let (have, after) = self.links[line_index as usize];
            if have == hash && accept(line_index) {
                return Some(line_index);
            }
            next = after;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    proptest! {
        #[test]
        fn used_is_a_set(
            ranges in prop::collection::vec((0u32..500, 0u32..200), 0..8),
            probes in prop::collection::vec(0u32..700, 0..40),
        ) {
            let mut used = MatchedLines::default();
            let mut model = BTreeSet::new();
            for (from, len) in ranges {
                if len > 0 {
                    used.insert(from, from + len);
                }
                model.extend(from..from + len);
            }
            for index in probes {
                prop_assert_eq!(used.contains(index), model.contains(&index));
                let free = used.free_from(index);
                prop_assert!(free <= 64);
                prop_assert!((index..index + free).all(|at| !model.contains(&at)));
                prop_assert_eq!(free == 0, model.contains(&index));
                let next = (index..).find(|at| !model.contains(at));
                prop_assert_eq!(used.next_free(index), next);
            }
        }
    }
}
