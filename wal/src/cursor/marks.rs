//! Stores two things about an endpoint as extra entries in the cursor list: the identities it had
//! before a rename, and its unfinished backfill (the sending of older records that were not routed
//! to it).

use super::{Cursor, CursorSet};
use crate::scrape::Position;

/// The name prefix of entries in the cursor list that are not real cursors. An entry named
/// `\0ENDPOINT` means that the endpoint is sent all records before the entry's `low_water`
/// position, even those addressed to others (a backfill). `\0ENDPOINT\0OLD` means that the endpoint
/// was previously called `OLD`, whose samples are acknowledged up to the entry's `low_water`; after
/// a takeover it has such an entry for itself too. `\0ENDPOINT\0\0NAME` is one of its `parts`.
pub(super) const MARK_PREFIX: char = '\0';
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
        self.add(&former_mark(from, from), Position::default());
        let former = self.acknowledged(from);
        let parts = self.parts(from);
        self.remove_marks(from);
        self.set_parts(to, &parts);
        if let Some(until) = until {
            self.begin_backfill(to, until);
        }
        for (former, until) in former {
            self.set_former(to, &former, until);
        }
        let index = self.find(to).unwrap_or_else(|index| index);
        self.cursors.insert(index, cursor);
        self.changes += 1;
        true
    }

    /// The previous identities that `rename` has recorded for an endpoint.
    pub fn former(&self, endpoint: &str) -> Vec<Box<str>> {
        let all = self.acknowledged(endpoint).into_iter();
        let all = all.map(|(identity, _)| identity);
        all.filter(|identity| **identity != *endpoint).collect()
    }

    /// The identities in an endpoint's marks, each with the position up to which it is
    /// acknowledged.
    pub(crate) fn acknowledged(&self, endpoint: &str) -> Vec<(Box<str>, Position)> {
        let prefix = former_mark(endpoint, "");
        let of_mark = |mark: &Cursor| {
            let former = &mark.endpoint[prefix.len()..];
            (!former.starts_with(MARK_PREFIX)).then(|| (former.into(), mark.low_water))
        };
        let marks = &self.cursors[self.range(&prefix)];
        marks.iter().filter_map(of_mark).collect()
    }

    pub(super) fn set_former(&mut self, endpoint: &str, former: &str, until: Position) {
        let mark = former_mark(endpoint, former);
        if let Ok(index) = self.find(&mark) {
            self.cursors.remove(index);
        }
        self.add(&mark, until);
    }

    /// Forgets an endpoint's previous identities, its parts and its backfill (the sending of older
    /// records that were not addressed to it).
    pub(super) fn remove_marks(&mut self, endpoint: &str) {
        self.end_backfill(endpoint);
        let prefix = format!("{MARK_PREFIX}{endpoint}{MARK_PREFIX}");
        self.cursors
            .retain(|mark| !mark.endpoint.starts_with(&*prefix));
        self.changes += 1;
    }

    /// Starts a backfill: the endpoint is sent every record before `until`, even those addressed
    /// only to other endpoints. This lasts across restarts until `end_backfill`.
    pub fn begin_backfill(&mut self, endpoint: &str, until: Position) {
        self.add(&format!("{MARK_PREFIX}{endpoint}"), until);
    }

    /// If the endpoint is being sent older records that were not addressed to it (a backfill), the
    /// position at which those records end.
    pub fn backfill_until(&self, endpoint: &str) -> Option<Position> {
        let mark = self.get(&format!("{MARK_PREFIX}{endpoint}"));
        mark.map(|mark| mark.low_water)
    }

    /// For each endpoint that is being backfilled with older records, its acknowledged position and
    /// the end of the backfill. Endpoints whose cursors no longer retain segments are left out.
    pub(crate) fn backfills(&self) -> impl Iterator<Item = (Position, Position)> {
        let marks = self.cursors.iter();
        marks.filter_map(|mark| {
            let endpoint = mark.endpoint.strip_prefix(MARK_PREFIX)?;
            let cursor = self
                .get(endpoint)
                .filter(|cursor| self.retains_segments(cursor))?;
            Some((cursor.low_water, mark.low_water))
        })
    }

    /// A pair of current and previous identity for every recorded rename of an endpoint.
    pub(crate) fn renames(&self) -> impl Iterator<Item = (&str, &str)> {
        let marks = self.cursors.iter();
        let pairs = marks.filter_map(|mark| {
            mark.endpoint
                .strip_prefix(MARK_PREFIX)?
                .split_once(MARK_PREFIX)
        });
        pairs.filter(|(endpoint, former)| !former.starts_with(MARK_PREFIX) && former != endpoint)
    }

    /// Stops sending an endpoint older records that were not addressed to it (a backfill), because
    /// all are sent or the endpoint is gone.
    pub fn end_backfill(&mut self, endpoint: &str) {
        if let Ok(index) = self.find(&format!("{MARK_PREFIX}{endpoint}")) {
            self.cursors.remove(index);
            self.changes += 1;
        }
    }
}

pub(super) fn former_mark(endpoint: &str, former: &str) -> String {
    format!("{MARK_PREFIX}{endpoint}{MARK_PREFIX}{former}")
}

pub(super) fn is_mark(cursor: &Cursor) -> bool {
    cursor.endpoint.starts_with(MARK_PREFIX)
}
