//! Counts the samples that are lost with a segment.
//!
//! One tenant, URL or held target can keep a segment whose other samples are long sent.

use ringscrape_config::Endpoint;
use ringscrape_remote_write::internal::{Share, is_unsent, may_be_held, owner_of_late};
use ringscrape_wal::cursor::{Cursor, CursorSet, Part};
use ringscrape_wal::error::ReadError;
use ringscrape_wal::recovery::samples_between;
use ringscrape_wal::scrape::Position;
use ringscrape_wal::storage::Storage;
use ringscrape_wal::tools::walk::{RecordHead, walk_decoding};
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

/// The cursors that have not passed a segment.
pub(crate) struct Lacking {
    segment: u64,
    all: Vec<Behind>,
}

struct Behind {
    cursor: Cursor,
    parts: Vec<Part>,
    /// With late targets, the position from which those of the others may be unacknowledged.
    flowing_from: Option<Position>,
    /// Set if the endpoint is one of several URLs.
    share: Option<Share>,
}

impl Behind {
    /// Takes what has been in requests for unsent, since the process may end before those succeed.
    /// Late targets keep their tenant's low water far behind, so their own parts speak for it.
    fn with_unacknowledged(mut self) -> Self {
        let late = self.parts.iter().filter(|it| owner_of_late(it).is_some());
        self.flowing_from = late.map(|part| part.highest_sent).min();
        let owners = self.parts.iter().filter_map(owner_of_late);
        let owners = BTreeSet::from_iter(owners.map(str::to_owned));
        if owners.is_empty() {
            self.cursor.highest_sent = self.cursor.low_water;
        }
        for part in &mut self.parts {
            let name = format!("{} ", part.name);
            if !owners.iter().any(|owner| name.starts_with(owner)) {
                part.highest_sent = part.low_water;
            }
        }
        self
    }

    fn lacks(&self, head: &RecordHead) -> bool {
        let Self { cursor, parts, .. } = self;
        if parts.is_empty() {
            return head.position >= cursor.low_water;
        }
        let by_cursor = head.position >= cursor.low_water.max(cursor.highest_sent);
        is_unsent(parts, &head.target, head.position, by_cursor)
            || may_be_held(parts, &head.target, head.position)
            || self.flowing_from.is_some_and(|from| from <= head.position)
    }
}

impl Lacking {
    pub(crate) fn of(cursors: &CursorSet, endpoints: &[Arc<Endpoint>], segment: u64) -> Self {
        let describe = |cursor: &Cursor| {
            let own = endpoints.iter().find(|it| *it.identity == *cursor.endpoint);
            let url = own.filter(|it| it.routing().spread.is_some());
            Behind {
                cursor: cursor.clone(),
                parts: cursors.parts(&cursor.endpoint),
                flowing_from: None,
                share: url.map(|it| Share::new(it, &cursors.inheritance(&cursor.endpoint))),
            }
        };
        let behind = cursors
            .holding()
            .filter(|it| it.low_water.segment <= segment);
        let all = behind
            .map(describe)
            .map(Behind::with_unacknowledged)
            .collect();
        Self { segment, all }
    }

    /// Also counts what has been in requests, for a log that may have no queue to repeat them.
    pub(crate) fn with_requested(mut self) -> Self {
        self.all.iter_mut().for_each(|one| one.parts.clear());
        self
    }

    /// The samples at these offsets that some endpoint will not get. Blocks on the disk.
    pub(crate) fn count(
        mut self,
        storage: &dyn Storage,
        dir: &Path,
        offsets: Range<u32>,
    ) -> Result<u64, ReadError> {
        let all = samples_between(storage, dir, self.segment, offsets.start, offsets.end)?;
        if (self.all.iter()).all(|one| one.parts.is_empty() && one.share.is_none()) {
            return Ok(all);
        }
        let mut samples = 0;
        walk_decoding(storage, dir, self.segment, &mut |head, decode| {
            let is_lost = offsets.contains(&head.position.offset);
            let lacking = self.all.iter_mut().filter(|one| is_lost && one.lacks(head));
            let shares: Option<Vec<_>> = lacking.map(|one| one.share.as_mut()).collect();
            let shared = shares.and_then(|shares| match shares.is_empty() {
                true => Some(0),
                false => Some(Share::count(shares, &*decode()?, head.position)),
            });
            samples += u64::from(shared.unwrap_or(head.samples));
        })?;
        Ok(samples.min(all))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringscrape_wal::scrape::Position;

    #[test]
    fn late_targets_hide_no_request_of_another_tenant() {
        let (low_water, highest_sent) = (Position::new(1, 0), Position::new(2, 0));
        let part = |name: &str| Part {
            name: name.into(),
            low_water,
            highest_sent,
        };
        let mut cursors = CursorSet::default();
        cursors.configure(["main"], low_water, 0);
        let behind = Behind {
            cursor: cursors.iter().next().unwrap().clone(),
            parts: ["team=a", "team=a deferred 0 1 7", "team=ab"]
                .map(part)
                .into(),
            flowing_from: None,
            share: None,
        };
        let parts = behind.with_unacknowledged().parts;
        let unsent_from = Vec::from_iter(parts.iter().map(|it| it.highest_sent));
        assert_eq!(unsent_from, [highest_sent, highest_sent, low_water]);
    }
}
