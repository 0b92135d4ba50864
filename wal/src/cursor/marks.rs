//! Stores an endpoint's previous identities and its unfinished backfill as extra entries among the
//! cursors.

use super::{Cursor, CursorSet};
use crate::scrape::Position;

/// The prefix of entries that are not cursors. `\0ENDPOINT` is a backfill that ends at its
/// `low_water`. `\0ENDPOINT\0OLD` records a previous identity.
const MARK: char = '\0';
impl CursorSet {
    /// Moves a cursor to an endpoint's new identity and remembers the old one. Returns false if
    /// `from` has no cursor or `to` already has one.
    pub fn rename(&mut self, from: &str, to: &str) -> bool {
        let (Ok(index), Err(_)) = (self.find(from), self.find(to)) else {
            return false;
        };
        let cursor = Cursor {
            endpoint: to.into(),
            removed_at_ms: None,
            ..self.cursors.remove(index)
        };
        self.let_go.remove(from);
        let until = self.backfill_until(from);
        let mut former = self.former(from);
        former.push(from.into());
        self.end_marks(from);
        if let Some(until) = until {
            self.begin_backfill(to, until);
        }
        for former in former {
            self.add(&format!("{MARK}{to}{MARK}{former}"), Position::default());
        }
        let index = self.find(to).unwrap_or_else(|index| index);
        self.cursors.insert(index, cursor);
        self.changes += 1;
        true
    }

    /// The previous identities that `rename` has recorded for an endpoint.
    pub fn former(&self, endpoint: &str) -> Vec<Box<str>> {
        let prefix = format!("{MARK}{endpoint}{MARK}");
        let marks = self.cursors.iter().map(|mark| &*mark.endpoint);
        let former = marks.filter_map(|mark| mark.strip_prefix(&*prefix));
        former.map(Box::from).collect()
    }

    /// Drops an endpoint's backfill and previous identities.
    pub(super) fn end_marks(&mut self, endpoint: &str) {
        self.end_backfill(endpoint);
        let prefix = format!("{MARK}{endpoint}{MARK}");
        self.cursors
            .retain(|mark| !mark.endpoint.starts_with(&*prefix));
        self.changes += 1;
    }

    /// Sends the endpoint every record before `until`, whatever its route. This lasts across
    /// restarts until `end_backfill`.
    pub fn begin_backfill(&mut self, endpoint: &str, until: Position) {
        self.add(&format!("{MARK}{endpoint}"), until);
    }

    /// The end of the endpoint's backfill, if one is running.
    pub fn backfill_until(&self, endpoint: &str) -> Option<Position> {
        let mark = self.get(&format!("{MARK}{endpoint}"));
        mark.map(|mark| mark.low_water)
    }

    /// The current position and the end of every backfill that retains segments.
    pub(crate) fn backfills(&self) -> impl Iterator<Item = (Position, Position)> {
        let marks = self.cursors.iter();
        marks.filter_map(|mark| {
            let endpoint = mark.endpoint.strip_prefix(MARK)?;
            let cursor = self.get(endpoint).filter(|cursor| self.holds(cursor))?;
            Some((cursor.low_water, mark.low_water))
        })
    }

    /// All pairs of current and previous identity.
    pub(crate) fn all_former(&self) -> impl Iterator<Item = (&str, &str)> {
        let marks = self.cursors.iter();
        marks.filter_map(|mark| mark.endpoint.strip_prefix(MARK)?.split_once(MARK))
    }

    /// Ends a backfill, because it is complete or the endpoint is gone.
    pub fn end_backfill(&mut self, endpoint: &str) {
        if let Ok(index) = self.find(&format!("{MARK}{endpoint}")) {
            self.cursors.remove(index);
            self.changes += 1;
        }
    }
}

pub(super) fn is_mark(cursor: &Cursor) -> bool {
    cursor.endpoint.starts_with(MARK)
}
