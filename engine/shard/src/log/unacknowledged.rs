//! Counts the samples that are lost when a segment is deleted.
//!
//! This may be far fewer than the segment has: a single tenant, URL or held-back target can keep a
//! segment whose other samples were sent long ago.

use ringscrape_config::EndpointConfig;
use ringscrape_remote_write::internal::{UrlShare, is_unsent, late_part_prefix, may_be_held};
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
pub(crate) struct UnacknowledgedCursors {
    segment: u64,
    all: Vec<LaggingCursor>,
}

struct LaggingCursor {
    cursor: Cursor,
    parts: Vec<Part>,
    /// If some targets lag behind the rest, the position from which the records of the other
    /// targets may be unacknowledged.
    others_from: Option<Position>,
    /// Which series the endpoint gets, if it is one of several `urls`.
    share: Option<UrlShare>,
}

impl LaggingCursor {
    /// Treats records that were sent but not acknowledged as unsent, since the process may end
    /// before their requests succeed. Tenants with lagging targets are left unchanged: those
    /// targets keep the tenant's low water far behind, so their own parts are used instead.
    fn with_unacknowledged(mut self) -> Self {
        let late = self
            .parts
            .iter()
            .filter(|part| late_part_prefix(part).is_some());
        self.others_from = late.map(|part| part.highest_sent).min();
        let owners = self.parts.iter().filter_map(late_part_prefix);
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

    fn is_unacknowledged(&self, head: &RecordHead) -> bool {
        let Self { cursor, parts, .. } = self;
        if parts.is_empty() {
            return head.position >= cursor.low_water;
        }
        let by_cursor = head.position >= cursor.low_water.max(cursor.highest_sent);
        is_unsent(parts, &head.target, head.position, by_cursor)
            || may_be_held(parts, &head.target, head.position)
            || self.others_from.is_some_and(|from| from <= head.position)
    }
}

impl UnacknowledgedCursors {
    pub(crate) fn of(cursors: &CursorSet, endpoints: &[Arc<EndpointConfig>], segment: u64) -> Self {
        let describe = |cursor: &Cursor| {
            let own = endpoints
                .iter()
                .find(|endpoint| *endpoint.identity == *cursor.endpoint);
            let url = own.filter(|endpoint| endpoint.routing.spread.is_some());
            LaggingCursor {
                cursor: cursor.clone(),
                parts: cursors.parts(&cursor.endpoint),
                others_from: None,
                share: url.map(|endpoint| {
                    UrlShare::new(endpoint, &cursors.inherited_entries(&cursor.endpoint))
                }),
            }
        };
        let behind = cursors
            .holding()
            .filter(|cursor| cursor.low_water.segment <= segment);
        let all = behind
            .map(describe)
            .map(LaggingCursor::with_unacknowledged)
            .collect();
        Self { segment, all }
    }

    /// Counts everything after each cursor's low water, including records that were already in
    /// requests. Use it for a WAL that may have no queue to repeat them.
    pub(crate) fn including_sent(mut self) -> Self {
        self.all.iter_mut().for_each(|behind| behind.parts.clear());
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
        if self
            .all
            .iter()
            .all(|behind| behind.parts.is_empty() && behind.share.is_none())
        {
            return Ok(all);
        }
        let mut samples = 0;
        walk_decoding(storage, dir, self.segment, &mut |head, decode| {
            let is_lost = offsets.contains(&head.position.offset);
            let unacknowledged = self
                .all
                .iter_mut()
                .filter(|behind| is_lost && behind.is_unacknowledged(head));
            let shares: Option<Vec<_>> =
                unacknowledged.map(|behind| behind.share.as_mut()).collect();
            let shared = shares.and_then(|shares| match shares.is_empty() {
                true => Some(0),
                false => Some(UrlShare::count(shares, &*decode()?, head.position)),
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
        let low_water = Position::new(1, 0);
        let highest_sent = Position::new(2, 0);
        let part = |name: &str| Part {
            name: name.into(),
            low_water,
            highest_sent,
        };
        let mut cursors = CursorSet::default();
        cursors.configure(["main"], low_water, 0);
        let behind = LaggingCursor {
            cursor: cursors.iter().next().unwrap().clone(),
            parts: ["team=a", "team=a deferred 0 1 7", "team=ab"]
                .map(part)
                .into(),
            others_from: None,
            share: None,
        };
        let parts = behind.with_unacknowledged().parts;
        let unsent_from = Vec::from_iter(parts.iter().map(|part| part.highest_sent));
        assert_eq!(unsent_from, [highest_sent, highest_sent, low_water]);
    }
}
