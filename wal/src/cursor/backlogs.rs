//! Counts during recovery how many samples each endpoint has certainly not acknowledged.

use super::{Cursor, CursorSet};
use crate::scrape::Position;
use crate::segment::file::SegmentFile;
use crate::segment::index::Index;
use crate::segment::load::Loader;
use std::collections::BTreeMap;

/// For each endpoint, the position at which counting starts and the number of samples from there
/// on.
#[derive(Debug, Clone, Default)]
pub(crate) struct RecoveredBacklogs(BTreeMap<Box<str>, (Position, u64)>);

impl RecoveredBacklogs {
    pub(crate) fn new(cursors: &CursorSet) -> Self {
        let empty = |cursor: &Cursor| {
            (
                cursor.endpoint.clone(),
                (cursors.all_unsent_from(cursor), 0),
            )
        };
        Self(cursors.iter().map(empty).collect())
    }

    /// Counts the samples of one segment. Records with an unreadable route are skipped; the damage
    /// is reported when they are read for sending.
    pub(crate) fn add(&mut self, file: &SegmentFile, index: &Index, limit: u32) {
        let mut loader = Loader::new(0);
        let segment = file.header.segment;
        for records in &index.routes {
            let route = loader.route(file, records.route, limit);
            for endpoint in route.iter().flat_map(|route| &route.endpoints) {
                if let Some((from, samples)) = self.0.get_mut(endpoint)
                    && from.segment <= segment
                {
                    *samples += records.samples_from(Position::new(segment, 0).max(*from).offset);
                }
            }
        }
    }
}

impl CursorSet {
    /// The position from which the endpoint has certainly acknowledged nothing: the highest of its
    /// cursor's `low_water` and the positions in its parts and marks.
    fn all_unsent_from(&self, cursor: &Cursor) -> Position {
        let parts = self.parts(&cursor.endpoint).into_iter();
        let parts = parts.flat_map(|part| [part.low_water, part.highest_sent]);
        let marks = self.acknowledged(&cursor.endpoint).into_iter();
        parts
            .chain(marks.map(|(_, until)| until))
            .fold(cursor.low_water, Position::max)
    }

    /// The samples that recovery has counted for an endpoint, or 0 if its cursor has moved since.
    #[doc(hidden)]
    pub fn take_backlog(&mut self, endpoint: &str) -> u64 {
        match (self.backlogs.0.remove(endpoint), self.get(endpoint)) {
            (Some((from, samples)), Some(own)) if self.all_unsent_from(own) <= from => samples,
            _ => 0,
        }
    }
}
