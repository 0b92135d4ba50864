//! Frees the records that no reader needs any more, applies the whole WAL's size and age limits,
//! and reports how close each endpoint's backlog is to them.

use super::ShardLog;
use crate::caps::{Cap, CapUse};
use crate::quota::{Measure, Quota};
use crate::scrape::Position;
use crate::segments::{Deletion, DeletionCause};

impl ShardLog {
    /// Drops from memory the records before `low_water`, which every endpoint has acknowledged.
    /// Returns the closed segments that may be deleted.
    pub fn release(&mut self, low_water: Position) -> Vec<Deletion> {
        self.low_water = self.low_water.max(low_water);
        let read = self.unread_from.map_or(low_water, |at| at.min(low_water));
        self.tail.drop_before(read, &self.pool);
        let low_water = self.kept_from.map_or(low_water, |kept| kept.min(low_water));
        self.cursors.forget_rewrites(low_water);
        let deletions = self.segments.release(low_water);
        self.stats.segments_released += deletions.len() as u64;
        deletions
    }

    /// How close each endpoint's backlog is to the whole WAL's size and age limits, and to the
    /// endpoint's own.
    pub fn cap_uses(&self, now_ms: i64) -> Vec<CapUse> {
        let bytes_max = self.options.retention_bytes_max;
        let age_ms_max = self.options.retention_age_ms_max;
        let mut uses = Vec::new();
        self.add_endpoint_uses(now_ms, &mut uses);
        if bytes_max.is_none() && age_ms_max.is_none() {
            return uses;
        }
        for cursor in self.cursors.holding() {
            let (bytes, oldest_ms) = self.segments.held(cursor.low_water);
            let mut add = |cap, ratio| {
                uses.push(CapUse {
                    endpoint: cursor.endpoint.clone(),
                    cap,
                    ratio,
                });
            };
            if let Some(max) = bytes_max {
                let bytes = self
                    .quota
                    .total(Measure::HeldBy(cursor.endpoint.clone()), bytes);
                add(Cap::Bytes, bytes as f64 / max.max(1) as f64);
            }
            if let Some(max) = age_ms_max {
                let age_ms = oldest_ms.map_or(0, |ms| now_ms.saturating_sub(ms).max(0));
                add(Cap::Age, age_ms as f64 / max.max(1) as f64);
            }
        }
        uses
    }

    /// Returns the closed segments to delete because they exceed the size or age limit, even if
    /// unacknowledged. Report the lost samples with `count_lost`.
    pub fn retention(&mut self, now_ms: i64) -> Vec<Deletion> {
        let oldest_ms = self
            .options
            .retention_age_ms_max
            .map(|age| now_ms.saturating_sub(age));
        let allowance = |max| self.segments.allowance(&self.quota, max);
        let bytes_max = self.options.retention_bytes_max.map(allowance);
        let deletions =
            self.segments
                .retain(bytes_max, oldest_ms, self.low_water, self.tail.start());
        for deletion in &deletions {
            match deletion.cause {
                DeletionCause::RetentionBytes => self.stats.segments_dropped_bytes += 1,
                DeletionCause::RetentionAge => self.stats.segments_dropped_age += 1,
                DeletionCause::Acknowledged => {}
            }
        }
        deletions
    }

    /// Counts samples that were deleted before every endpoint had acknowledged them.
    pub fn count_lost(&mut self, cause: DeletionCause, samples: u64) {
        match cause {
            DeletionCause::RetentionBytes => self.stats.samples_dropped_bytes += samples,
            DeletionCause::RetentionAge => self.stats.samples_dropped_age += samples,
            DeletionCause::Acknowledged => {}
        }
    }
}

#[doc(hidden)]
impl ShardLog {
    /// Makes the limits on disk space apply to all WALs of `quota` together.
    pub fn share_limits(&mut self, quota: Quota) {
        self.quota = quota;
    }

    /// Estimates `used.ratio` for a backlog that begins at `from`, assuming that every other live
    /// WAL has an equally large backlog. The result never exceeds the actual ratio.
    pub fn cap_ratio_from(&self, used: &CapUse, from: Position, now_ms: i64) -> f64 {
        let (bytes, oldest_ms) = self.segments.held(from);
        let writers = self.quota.writers as f64;
        let ratio = match used.cap {
            Cap::Bytes => self
                .options
                .retention_bytes_max
                .map(|max| writers * bytes as f64 / max.max(1) as f64),
            Cap::Age => self.options.retention_age_ms_max.map(|max| {
                oldest_ms.map_or(0, |ms| now_ms.saturating_sub(ms)) as f64 / max.max(1) as f64
            }),
            Cap::EndpointBytes => self
                .endpoint_bytes_ratio(&used.endpoint, from)
                .map(|ratio| writers * ratio),
            Cap::EndpointAge => None,
        };
        ratio.map_or(used.ratio, |ratio| ratio.min(used.ratio))
    }

    /// The size limit that applies to all WALs that share limits.
    pub fn retention_bytes(&self) -> Option<u64> {
        self.options.retention_bytes_max
    }

    /// Replaces the size limit of a WAL that gets no more records.
    #[doc(hidden)]
    pub fn set_retention_bytes(&mut self, bytes_max: u64) {
        self.options.retention_bytes_max = Some(bytes_max);
    }

    /// Keeps all records from a position on, for a reader without a cursor, even if the endpoints
    /// have acknowledged them. Only a size or age limit deletes them. A restart forgets it.
    pub fn keep_from(&mut self, from: Option<Position>) {
        self.kept_from = from.map(|from| self.place_of(from));
    }

    /// The position before which no record is needed, either by an endpoint or by the reader of
    /// `keep_from`. `None` until the endpoints are configured.
    pub fn needed_from(&self) -> Option<Position> {
        let low_water = self.cursors.low_water(self.end())?;
        Some(self.kept_from.map_or(low_water, |kept| kept.min(low_water)))
    }

    /// Keeps records in memory from `from` on, for a reader without a cursor that has not read
    /// them, because they may not be in a file yet.
    pub fn keep_unread_from(&mut self, from: Option<Position>) {
        self.unread_from = from.map(|from| self.place_of(from));
    }

    /// Whether records from `from` on may have left memory and still be on their way to a file.
    /// `tail_after` passes over such records.
    pub fn awaits_write(&self, from: Position) -> bool {
        from.max(self.written) < self.tail.start()
            && self.pending_bytes() + self.in_flight_bytes > 0
    }
}
