//! Counts the samples that are lost with a segment.
//!
//! One tenant or deferred series can keep a cursor in a segment whose other samples are long sent.

use ringscrape_remote_write::internal::{deferred_in, is_unsent, may_be_held};
use ringscrape_wal::cursor::{Cursor, CursorSet, Part};
use ringscrape_wal::error::ReadError;
use ringscrape_wal::recovery::samples_between;
use ringscrape_wal::storage::Storage;
use ringscrape_wal::tools::walk::{RecordHead, walk};
use std::ops::Range;
use std::path::Path;

/// The cursors that have not passed a segment.
pub(super) struct Lacking {
    segment: u64,
    cursors: Vec<(Cursor, Vec<Part>)>,
}

impl Lacking {
    pub(super) fn of(all: &CursorSet, segment: u64) -> Self {
        let behind = all.holding().filter(|it| it.low_water.segment <= segment);
        let cursors = Vec::from_iter(behind.map(|it| (it.clone(), all.parts(&it.endpoint))));
        Self { segment, cursors }
    }

    /// The samples at these offsets that some endpoint will not get. Blocks on the disk.
    pub(super) fn count(
        &self,
        storage: &dyn Storage,
        dir: &Path,
        offsets: Range<u32>,
    ) -> Result<u64, ReadError> {
        let all = samples_between(storage, dir, self.segment, offsets.start, offsets.end)?;
        if self.cursors.iter().all(|(_, parts)| parts.is_empty()) {
            return Ok(all);
        }
        let deferred = (self.cursors.iter()).map(|(_, parts)| deferred_in(parts, self.segment));
        let mut samples = deferred.max().unwrap_or(0);
        // Those counts are up to a second old. What was read since may have been deferred too.
        let parts = self.cursors.iter().flat_map(|(_, parts)| parts);
        let counts = parts.filter(|part| part.name.contains("deferred "));
        let counted_until = counts.map(|part| part.highest_sent).min();
        walk(storage, dir, self.segment, &mut |head: &RecordHead| {
            let lacks = |(cursor, parts): &(Cursor, Vec<Part>)| {
                let by_cursor = head.position >= cursor.low_water.max(cursor.highest_sent);
                is_unsent(parts, &head.target, head.position, by_cursor)
                    || may_be_held(parts, &head.target, head.position)
                    || counted_until.is_some_and(|until| head.position >= until)
            };
            if offsets.contains(&head.position.offset) && self.cursors.iter().any(lacks) {
                samples += u64::from(head.samples);
            }
        })?;
        Ok(samples.min(all))
    }
}
