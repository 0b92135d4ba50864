//! Marks the cursors that are at rest, so that the next run knows what cannot have been sent.
//!
//! A moving cursor is saved up to a second late, so a killed process may have sent more than it
//! says. One that is stuck at a failing request, or was saved by a stop, is exact. Its mark is
//! named after its positions, and so lapses when it moves, whichever release moves it.

use ringscrape_wal::cursor::{Cursor, CursorSet, Part};
use ringscrape_wal::scrape::Position;
use std::collections::HashMap;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The marks are saved as the parts of this endpoint, which no configuration can have.
const MARKS: &str = "";
/// After this many rounds of housekeeping without a new request, a cursor is stuck.
const STUCK_ROUNDS: u32 = 2;

/// The position from which no earlier run has sent anything to `endpoint` that its cursor does not
/// show. The records of these runs end at `run_start`.
pub(crate) fn doubt_end(cursors: &CursorSet, endpoint: &str, run_start: Position) -> Position {
    let name = cursors.get(endpoint).map(|cursor| name_of(cursors, cursor));
    let mut marks = cursors.parts(MARKS).into_iter();
    let mark = marks.find(|mark| Some(&mark.name) == name.as_ref());
    mark.map_or(run_start, |mark| mark.highest_sent.min(run_start))
}

fn name_of(cursors: &CursorSet, cursor: &Cursor) -> Box<str> {
    let parts = cursors.parts(&cursor.endpoint);
    let ends = parts.iter().map(|part| part.highest_sent);
    let hash = ends.chain([cursor.highest_sent]).fold(0, |hash, end| {
        let bytes = [end.segment, end.offset.into()].map(u64::to_le_bytes);
        xxh3_64_with_seed(bytes.as_flattened(), hash)
    });
    format!("{hash:016x}").into()
}

/// Watches the cursors of one run.
#[derive(Debug, Default)]
pub(super) struct Resting {
    run_start: Position,
    /// Each endpoint's `doubt_end` at the start. Rest does not clear up what an earlier run did.
    inherited: HashMap<Box<str>, Position>,
    /// The name that each endpoint's mark would have, and for how many rounds it has had it.
    seen: HashMap<Box<str>, (Box<str>, u32)>,
}

impl Resting {
    pub(super) fn new(cursors: &CursorSet, run_start: Position) -> Self {
        let end = |one: &Cursor| {
            (
                one.endpoint.clone(),
                doubt_end(cursors, &one.endpoint, run_start),
            )
        };
        Self {
            run_start,
            inherited: cursors.iter().map(end).collect(),
            seen: HashMap::new(),
        }
    }

    /// Replaces the marks. Call it in each round of housekeeping, and when sending `has_ended`.
    pub(super) fn mark(&mut self, cursors: &mut CursorSet, has_ended: bool) {
        let (before, mut seen) = (cursors.parts(MARKS), HashMap::new());
        let mut marks = Vec::<Part>::new();
        for cursor in cursors.iter() {
            let name = name_of(cursors, cursor);
            let same = self.seen.get(&cursor.endpoint).filter(|one| one.0 == name);
            let rounds = same.map_or(0, |(_, rounds)| rounds.saturating_add(1));
            seen.insert(cursor.endpoint.clone(), (name.clone(), rounds));
            // After a healthy pause the next request may come at any moment.
            let is_stuck = rounds >= STUCK_ROUNDS && cursors.is_stalled(&cursor.endpoint);
            // So may a new run's first one, unless it has to repeat those of the last.
            let stays = cursor.low_water < cursor.highest_sent
                && before.iter().any(|mark| mark.name == name);
            if !(has_ended || is_stuck || stays) {
                continue;
            }
            let mut names = cursors.former(&cursor.endpoint);
            names.push(cursor.endpoint.clone());
            let inherited = names.iter().filter_map(|name| self.inherited.get(name));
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
        self.seen = seen;
        cursors.set_parts(MARKS, &marks);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clean_stop_does_not_vouch_for_the_next_run() {
        let (at, mut cursors) = (Position::new, CursorSet::default());
        cursors.configure(["e"], at(1, 0), 0);
        cursors.advance("e", at(1, 10), at(1, 10));
        Resting::new(&cursors, at(1, 0)).mark(&mut cursors, true);
        assert_eq!(doubt_end(&cursors, "e", at(2, 0)), at(1, 0));
        Resting::new(&cursors, at(2, 0)).mark(&mut cursors, false);
        assert_eq!(doubt_end(&cursors, "e", at(3, 0)), at(3, 0));
    }

    #[test]
    fn a_stuck_or_stopped_cursor_is_exact_but_for_the_doubt_that_a_kill_left() {
        let (at, mut cursors) = (Position::new, CursorSet::default());
        let mut run = Resting::new(&cursors, at(1, 0));
        cursors.configure(["e"], at(1, 0), 0);
        let doubt = |cursors: &CursorSet, run| doubt_end(cursors, "e", at(run, 0));
        cursors.advance("e", at(1, 10), at(1, 10));
        (0..5).for_each(|_| run.mark(&mut cursors, false));
        assert_eq!(doubt(&cursors, 2), at(2, 0), "between two requests");
        cursors.advance("e", at(1, 10), at(1, 20));
        (0..5).for_each(|_| run.mark(&mut cursors, false));
        assert_eq!(doubt(&cursors, 2), at(2, 0), "a lane is behind");
        cursors.set_stalled("e", true);
        run.mark(&mut cursors, false);
        assert_eq!(doubt(&cursors, 2), at(1, 0), "stuck");
        cursors.advance("e", at(1, 20), at(1, 30));
        assert_eq!(doubt(&cursors, 2), at(2, 0), "moving again");

        let mut run = Resting::new(&cursors, at(2, 0));
        assert!(cursors.rename("e", "f"));
        run.mark(&mut cursors, true);
        assert_eq!(doubt_end(&cursors, "f", at(3, 0)), at(2, 0));
        assert_eq!(cursors.iter().count(), 1);
    }
}
