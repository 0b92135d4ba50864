//! Saves a marker for each cursor that is not moving, so that the next run knows which records
//! cannot have been sent.
//!
//! A moving cursor is saved up to a second late, so a killed process may have sent more than the
//! cursor shows. A cursor that is stuck at a failing request, or was saved at shutdown, is exact.
//! Its marker is named after a hash of its positions, and so becomes invalid when the cursor moves,
//! even if a release without markers moves it.

use ringscrape_wal::cursor::{Cursor, CursorSet, Part};
use ringscrape_wal::scrape::Position;
use std::collections::HashMap;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The markers are saved as the cursor parts of an endpoint with this identity, which no
/// configuration can have.
const MARKERS_ENDPOINT: &str = "";
/// After this many rounds of housekeeping without a new request, a cursor is stuck.
const STUCK_ROUNDS: u32 = 2;

/// The end of the records that earlier runs may have sent to `endpoint` without its cursor showing
/// it. The records of those runs end at `run_start`.
pub(crate) fn maybe_sent_until(
    cursors: &CursorSet,
    endpoint: &str,
    run_start: Position,
) -> Position {
    let name = cursors
        .get(endpoint)
        .map(|cursor| marker_name(cursors, cursor));
    let mut marks = cursors.parts(MARKERS_ENDPOINT).into_iter();
    let mark = marks.find(|mark| Some(&mark.name) == name.as_ref());
    mark.map_or(run_start, |mark| mark.highest_sent.min(run_start))
}

fn marker_name(cursors: &CursorSet, cursor: &Cursor) -> Box<str> {
    let parts = cursors.parts(&cursor.endpoint);
    let ends = parts.iter().map(|part| part.highest_sent);
    let hash = ends.chain([cursor.highest_sent]).fold(0, |hash, end| {
        let bytes = [end.segment, end.offset.into()].map(u64::to_le_bytes);
        xxh3_64_with_seed(bytes.as_flattened(), hash)
    });
    format!("{hash:016x}").into()
}

/// Tracks which cursors of this run are not moving.
#[derive(Debug, Default)]
pub(super) struct IdleCursors {
    run_start: Position,
    /// Each endpoint's `maybe_sent_until` at the start of this run. A cursor that stands still now
    /// says nothing about what an earlier run has sent.
    initial_ends: HashMap<Box<str>, Position>,
    /// The name that each endpoint's marker would have, and for how many rounds that name has been
    /// unchanged.
    unchanged_rounds: HashMap<Box<str>, (Box<str>, u32)>,
}

impl IdleCursors {
    pub(super) fn new(cursors: &CursorSet, run_start: Position) -> Self {
        let end = |cursor: &Cursor| {
            (
                cursor.endpoint.clone(),
                maybe_sent_until(cursors, &cursor.endpoint, run_start),
            )
        };
        Self {
            run_start,
            initial_ends: cursors.iter().map(end).collect(),
            unchanged_rounds: HashMap::new(),
        }
    }

    /// Replaces the markers. Call it in each round of housekeeping, and with `has_ended` once
    /// sending has stopped.
    pub(super) fn update_markers(&mut self, cursors: &mut CursorSet, has_ended: bool) {
        let before = cursors.parts(MARKERS_ENDPOINT);
        let mut seen = HashMap::new();
        let mut marks = Vec::<Part>::new();
        for cursor in cursors.iter() {
            let name = marker_name(cursors, cursor);
            let same = self
                .unchanged_rounds
                .get(&cursor.endpoint)
                .filter(|seen| seen.0 == name);
            let rounds = same.map_or(0, |(_, rounds)| rounds.saturating_add(1));
            seen.insert(cursor.endpoint.clone(), (name.clone(), rounds));
            // A cursor that is merely idle gets no marker, because its next request may start at
            // any moment.
            let is_stuck = rounds >= STUCK_ROUNDS && cursors.is_stalled(&cursor.endpoint);
            // A new run's first request may start at any moment too, so an old marker stays only
            // while the previous run's requests must be repeated.
            let stays = cursor.low_water < cursor.highest_sent
                && before.iter().any(|mark| mark.name == name);
            if !(has_ended || is_stuck || stays) {
                continue;
            }
            let mut names = cursors.former(&cursor.endpoint);
            names.push(cursor.endpoint.clone());
            let inherited = names.iter().filter_map(|name| self.initial_ends.get(name));
            let end = inherited.max().copied().unwrap_or(self.run_start);
            match marks.iter_mut().find(|mark| mark.name == name) {
                Some(mark) => mark.highest_sent = mark.highest_sent.max(end),
                None => marks.push(Part {
                    name,
                    low_water: Position::default(),
                    highest_sent: end,
                }),
            }
        }
        self.unchanged_rounds = seen;
        cursors.set_parts(MARKERS_ENDPOINT, &marks);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clean_stop_does_not_vouch_for_the_next_run() {
        let at = Position::new;
        let mut cursors = CursorSet::default();
        cursors.configure(["e"], at(1, 0), 0);
        cursors.advance("e", at(1, 10), at(1, 10));
        IdleCursors::new(&cursors, at(1, 0)).update_markers(&mut cursors, true);
        assert_eq!(maybe_sent_until(&cursors, "e", at(2, 0)), at(1, 0));
        IdleCursors::new(&cursors, at(2, 0)).update_markers(&mut cursors, false);
        assert_eq!(maybe_sent_until(&cursors, "e", at(3, 0)), at(3, 0));
    }

    #[test]
    fn a_stuck_or_stopped_cursor_is_exact_but_for_the_doubt_that_a_kill_left() {
        let at = Position::new;
        let mut cursors = CursorSet::default();
        let mut run = IdleCursors::new(&cursors, at(1, 0));
        cursors.configure(["e"], at(1, 0), 0);
        let doubt = |cursors: &CursorSet, run| maybe_sent_until(cursors, "e", at(run, 0));
        cursors.advance("e", at(1, 10), at(1, 10));
        (0..5).for_each(|_| run.update_markers(&mut cursors, false));
        assert_eq!(doubt(&cursors, 2), at(2, 0), "between two requests");
        cursors.advance("e", at(1, 10), at(1, 20));
        (0..5).for_each(|_| run.update_markers(&mut cursors, false));
        assert_eq!(doubt(&cursors, 2), at(2, 0), "a lane is behind");
        cursors.set_stalled("e", true);
        run.update_markers(&mut cursors, false);
        assert_eq!(doubt(&cursors, 2), at(1, 0), "stuck");
        cursors.advance("e", at(1, 20), at(1, 30));
        assert_eq!(doubt(&cursors, 2), at(2, 0), "moving again");

        let mut run = IdleCursors::new(&cursors, at(2, 0));
        assert!(cursors.rename("e", "f"));
        run.update_markers(&mut cursors, true);
        assert_eq!(maybe_sent_until(&cursors, "f", at(3, 0)), at(2, 0));
        assert_eq!(cursors.iter().count(), 1);
    }
}
