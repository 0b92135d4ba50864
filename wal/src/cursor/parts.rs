//! Stores the positions of an endpoint whose records are not all sent in one sequence, as extra
//! entries in the cursor list.
//!
//! The endpoint's own cursor stays before all unsent records, and it alone keeps segments. Parts
//! only tell the sender which later records it need not send again, so ignoring them loses nothing.

use super::marks::MARK_PREFIX;
use super::{Cursor, CursorSet};
use crate::scrape::Position;

/// The progress of some of an endpoint's records. The sender chooses the name, and knows which
/// records it stands for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    /// Unique among the endpoint's parts.
    pub name: Box<str>,
    /// As in a [`Cursor`].
    pub low_water: Position,
    /// As in a [`Cursor`].
    pub highest_sent: Position,
}

#[doc(hidden)]
impl CursorSet {
    /// The endpoint's parts, sorted by name.
    pub fn parts(&self, endpoint: &str) -> Vec<Part> {
        let prefix = prefix(endpoint);
        let part = |entry: &Cursor| Part {
            name: entry.endpoint[prefix.len()..].into(),
            low_water: entry.low_water,
            highest_sent: entry.highest_sent,
        };
        self.cursors[self.range(&prefix)].iter().map(part).collect()
    }

    /// Replaces the endpoint's parts. They are saved together with its cursor.
    pub fn set_parts(&mut self, endpoint: &str, parts: &[Part]) {
        let prefix = prefix(endpoint);
        let mut entries = Vec::from_iter(parts.iter().map(|part| Cursor {
            endpoint: format!("{prefix}{}", part.name).into(),
            low_water: self.rewrites.apply(part.low_water),
            highest_sent: self.rewrites.apply(part.highest_sent),
            removed_at_ms: None,
        }));
        entries.sort_unstable_by(|a, b| a.endpoint.cmp(&b.endpoint));
        let range = self.range(&prefix);
        if self.cursors[range.clone()] != entries {
            self.cursors.splice(range, entries);
            self.changes += 1;
        }
    }

    /// Records whether all of an endpoint's requests fail.
    #[doc(hidden)]
    pub fn set_stalled(&mut self, endpoint: &str, is_stalled: bool) {
        match is_stalled {
            true => self.stalled.insert(endpoint.into()),
            false => self.stalled.remove(endpoint),
        };
    }

    /// Whether all of the endpoint's requests fail, as recorded by `set_stalled`.
    #[doc(hidden)]
    pub fn is_stalled(&self, endpoint: &str) -> bool {
        self.stalled.contains(endpoint)
    }

    pub(super) fn range(&self, prefix: &str) -> std::ops::Range<usize> {
        let start = self.find(prefix).unwrap_or_else(|index| index);
        let is_part = |entry: &Cursor| entry.endpoint.starts_with(prefix);
        start..start + self.cursors[start..].partition_point(is_part)
    }
}

fn prefix(endpoint: &str) -> String {
    format!("{MARK_PREFIX}{endpoint}{MARK_PREFIX}{MARK_PREFIX}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cursor::decode;
    use crate::format::CURSOR_SLOT_BYTES;

    #[test]
    fn parts_are_saved_follow_a_rename_and_keep_no_segments() {
        let part = |name: &str, segment| Part {
            name: name.into(),
            low_water: Position::new(segment, 0),
            highest_sent: Position::new(segment, 16),
        };
        let mut set = CursorSet::default();
        set.configure(["a", "ab"], Position::new(5, 0), 0);
        set.set_parts("a", &[part("gone", 1)]);
        set.set_parts("ab", &[part("other", 7)]);
        set.set_parts("a", &[part("y", 2), part("x", 9)]);
        assert_eq!(
            set.low_water(Position::new(9, 0)),
            Some(Position::new(5, 0))
        );
        let slot = set.encode().unwrap();
        let mut bytes = vec![0; 2 * CURSOR_SLOT_BYTES];
        bytes[slot.offset as usize..][..slot.bytes.len()].copy_from_slice(&slot.bytes);
        let mut read = decode(&bytes).cursors;
        assert!(read.rename("a", "c"));
        assert_eq!(read.parts("c"), [part("x", 9), part("y", 2)]);
        assert_eq!((read.parts("a"), read.parts("ab").len()), (vec![], 1));
        assert_eq!(read.former("c"), ["a".into()]);
        read.remove("c", 0);
        read.expire(10, 5);
        assert_eq!(read.parts("c"), []);
    }
}
