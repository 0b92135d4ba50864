//! Lets an endpoint that has a cursor take over the backlog of another, and give it back.
//!
//! The successor's cursor moves back to the earlier of the two positions. For each of its
//! identities, a mark (see `marks`) keeps the position up to which that identity's samples are
//! acknowledged, so that none is sent twice.

use super::marks::former_mark;
use super::{Cursor, CursorSet};
use crate::scrape::Position;

/// Starts an entry that holds an acknowledged position. No identity begins with a NUL, so the two
/// cannot be confused.
const PREFIX: &str = "\0acknowledged ";

/// Reads an entry of [`CursorSet::inherited_entries`] that says how far an identity is
/// acknowledged.
pub fn parse_acknowledged(entry: &str) -> Option<(&str, Position)> {
    let (position, identity) = entry.strip_prefix(PREFIX)?.split_once(' ')?;
    let (segment, offset) = position.split_once(':')?;
    let position = Position::new(segment.parse().ok()?, offset.parse().ok()?);
    Some((identity, position))
}

#[doc(hidden)]
impl CursorSet {
    /// Merges the cursor of `from` into that of `heir`. Returns false unless both have one.
    pub fn take_over(&mut self, from: &str, successor: &str) -> bool {
        let (Some(gone), Some(own)) = (self.get(from).cloned(), self.get(successor).cloned())
        else {
            return false;
        };
        assert_ne!(from, successor, "an endpoint is not its own heir");
        let is_behind = self.retains_segments(&gone) && gone.low_water < own.low_water;
        for cursor in [&own, &gone] {
            self.add(
                &former_mark(&cursor.endpoint, &cursor.endpoint),
                cursor.low_water,
            );
            for (identity, until) in self.acknowledged(&cursor.endpoint) {
                self.set_former(successor, &identity, until.max(cursor.low_water));
            }
        }
        self.remove_marks(from);
        self.let_go.remove(from);
        // Drop the successor's parts, which would make it skip the records that it takes over.
        self.set_parts(successor, &[]);
        self.cursors.retain(|cursor| *cursor.endpoint != *from);
        if let (true, Ok(index)) = (is_behind, self.find(successor)) {
            self.cursors[index] = Cursor {
                endpoint: own.endpoint,
                removed_at_ms: own.removed_at_ms,
                ..gone
            };
        }
        true
    }

    /// Undoes a takeover: if `identity` has no cursor because another endpoint took it over, gives
    /// it a cursor at the position up to which that endpoint has sent its samples.
    pub fn give_back(&mut self, identity: &str) {
        let heirs = self.renames().filter(|(_, former)| *former == identity);
        let successor = heirs
            .filter_map(|(successor, _)| self.get(successor))
            .last()
            .cloned();
        let Some(successor) = successor.filter(|_| self.get(identity).is_none()) else {
            return;
        };
        if let Ok(index) = self.find(&former_mark(&successor.endpoint, identity)) {
            let until = self.cursors.remove(index).low_water;
            self.add(identity, until.max(successor.low_water));
        }
    }

    /// The endpoint's former identities, plus an entry for each identity that is acknowledged
    /// beyond the endpoint's cursor. [`parse_acknowledged`] parses these entries.
    pub fn inherited_entries(&self, endpoint: &str) -> Vec<Box<str>> {
        let cursor = self.get(endpoint).map(|cursor| cursor.low_water);
        let mut ahead = self.acknowledged(endpoint);
        ahead.retain(|(_, until)| Some(*until) > cursor);
        let entry = |(identity, until): (Box<str>, Position)| {
            format!("{PREFIX}{}:{} {identity}", until.segment, until.offset).into()
        };
        let former = self.former(endpoint).into_iter();
        former.chain(ahead.into_iter().map(entry)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(segment: u64) -> Position {
        Position::new(segment, 0)
    }

    fn ahead(set: &CursorSet, endpoint: &str) -> Vec<(String, u64)> {
        let entries = set.inherited_entries(endpoint);
        let ahead = entries.iter().filter_map(|entry| parse_acknowledged(entry));
        Vec::from_iter(ahead.map(|(identity, until)| (identity.to_owned(), until.segment)))
    }

    #[test]
    fn each_identity_keeps_its_position_over_takeovers_a_rename_and_a_return() {
        let mut set = CursorSet::default();
        for (endpoint, segment) in [("a", 9), ("b", 3), ("c", 1)] {
            set.add(endpoint, at(segment));
        }
        assert!(set.take_over("b", "a") && !set.take_over("b", "a"));
        assert_eq!(ahead(&set, "a"), [("a".into(), 9)]);
        set.advance("a", at(5), at(5));
        assert!(set.take_over("a", "c") && set.rename("c", "d"));
        assert_eq!(set.low_water_of_all(), [at(1)]);
        assert_eq!(ahead(&set, "d"), [("a".into(), 9), ("b".into(), 5)]);
        set.give_back("b");
        assert_eq!(set.low_water_of_all(), [at(5), at(1)]);
        assert_eq!(set.former("d"), ["a".into(), "c".into()]);
        set.advance("d", at(9), at(9));
        assert_eq!(ahead(&set, "d"), []);
    }

    impl CursorSet {
        fn low_water_of_all(&self) -> Vec<Position> {
            self.iter().map(|cursor| cursor.low_water).collect()
        }
    }
}
