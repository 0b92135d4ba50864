//! Keeps the HELP, TYPE and UNIT of removed lines for the remaining series of their families.
//!
//! They are kept by name, because a page may mix the lines of several families.

use super::inherit::stem_of;
use ahash::{AHashMap, AHashSet};
use ringscrape_exposition::{self as exposition, Dialect};
use ringscrape_wal::definition::FamilyKind::{self, Counter, Gauge, Unknown};

/// Once the stored comments exceed this size, only the type is kept for families that have no
/// remaining series so far.
const TEXT_BYTES_MAX: usize = if cfg!(test) { 1 << 10 } else { 1 << 20 };

/// One family's comments.
#[derive(Debug, Default)]
struct OrphanedComments {
    text: Vec<u8>,
    kind: Option<FamilyKind>,
    /// The index in the body of the line that had them.
    line_index: u32,
}

/// The comments of families whose first line was removed, keyed by a hash of the family name.
/// Counters have separate keys, because in OpenMetrics the family of `x_total` has the same name as
/// a gauge `x`.
#[derive(Debug, Default)]
pub(super) struct OrphanedFamilies {
    comments: AHashMap<u64, OrphanedComments>,
    text_bytes: usize,
    kinds: AHashMap<u64, FamilyKind>,
    /// The families whose TYPE comment is on a line that was not removed. Their series belong to no
    /// other family.
    declared: AHashSet<Box<str>>,
    last_name: String,
}

impl OrphanedFamilies {
    pub(super) fn is_empty(&self) -> bool {
        self.comments.is_empty() && self.kinds.is_empty()
    }

    fn key(&self, name: &str, is_counter: bool) -> u64 {
        self.comments.hasher().hash_one((name, is_counter))
    }

    /// Takes the comments in the `prefix` of the removed line `raw`.
    pub(super) fn add(&mut self, dialect: Dialect, prefix: &[u8], line_index: u32) {
        let mut families = AHashMap::<[u64; 2], OrphanedComments>::new();
        exposition::comment_lines(dialect, prefix, |name, kind, text| {
            let keys = [false, true].map(|is_counter| self.key(name, is_counter));
            let own = families.entry(keys).or_default();
            own.text.extend_from_slice(text);
            own.kind = kind.or(own.kind);
        });
        for (keys, new) in families {
            let key = keys[usize::from(new.kind == Some(Counter))];
            let own = self.comments.entry(key).or_default();
            // Some pages repeat a family's comments before each of its lines.
            if own.text.is_empty() || new.kind.is_some() && own.kind.is_none() {
                self.text_bytes += new.text.len();
                own.text.extend(new.text);
                own.kind = new.kind;
                own.line_index = line_index;
            }
        }
    }

    pub(super) fn is_too_large(&self) -> bool {
        self.text_bytes > TEXT_BYTES_MAX
    }

    /// Drops all texts but those for series with these `names`, and those of the last line, whose
    /// family may still go on.
    pub(super) fn shrink(&mut self, names: impl Iterator<Item = String>) {
        let mut wanted = AHashSet::new();
        for name in names {
            for family in stem_of(&name).into_iter().chain([&*name]) {
                wanted.extend([false, true].map(|is_counter| self.key(family, is_counter)));
            }
        }
        let last = self.comments.values().map(|orphan| orphan.line_index).max();
        let is_spare = |key: &u64, orphan: &mut OrphanedComments| {
            !wanted.contains(key) && Some(orphan.line_index) != last
        };
        for (key, own) in self.comments.extract_if(is_spare) {
            self.text_bytes -= own.text.len();
            let kind = own.kind.filter(|kind| *kind != Unknown);
            self.kinds.extend(kind.map(|kind| (key, kind)));
        }
    }

    /// Notes the families that a remaining line with this `prefix` declares by itself.
    pub(super) fn note_declared(&mut self, dialect: Dialect, prefix: &[u8]) {
        exposition::comment_lines(dialect, prefix, |name, kind, _| {
            if let Some(kind) = kind {
                self.remove(name, kind == Counter);
                self.declared.insert(name.into());
            }
        });
    }

    /// Removes and returns the orphaned comments that belong before a remaining series of this
    /// `name`.
    pub(super) fn take(&mut self, name: &str) -> Vec<u8> {
        if self.last_name == name {
            return Vec::new();
        }
        name.clone_into(&mut self.last_name);
        let mut text = self.remove(name, false);
        if !self.declared.contains(name) {
            text.extend(self.remove(name, true));
        }
        if let Some(stem) = stem_of(name).filter(|_| !self.declared.contains(name)) {
            let ending = &name[stem.len()..];
            if matches!(ending, "_total" | "_created") {
                text.extend(self.remove(stem, true));
            }
            if ending != "_total" && self.kind(self.key(stem, false)) != Some(Gauge) {
                text.extend(self.remove(stem, false));
            }
        }
        text
    }

    fn kind(&self, key: u64) -> Option<FamilyKind> {
        let kind = self.comments.get(&key).and_then(|orphan| orphan.kind);
        kind.or_else(|| self.kinds.get(&key).copied())
    }

    /// Removes the family `name`, and returns its comments.
    fn remove(&mut self, name: &str, is_counter: bool) -> Vec<u8> {
        let key = self.key(name, is_counter);
        if self.kind(key).is_some() {
            self.declared.insert(name.into());
        }
        let OrphanedComments { mut text, kind, .. } =
            self.comments.remove(&key).unwrap_or_default();
        self.text_bytes -= text.len();
        if let Some(kind) = self.kinds.remove(&key).filter(|_| kind.is_none()) {
            let name = name.replace('\\', r"\\").replace('"', "\\\"");
            let name = name.replace('\n', r"\n");
            text.extend(format!("# TYPE \"{name}\" {}\n", kind.name()).bytes());
        }
        text
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.text_bytes
            + self.comments.capacity() * (size_of::<(u64, OrphanedComments)>() + 1)
            + self.kinds.capacity() * (size_of::<(u64, FamilyKind)>() + 1)
    }
}
