//! The batch that is being filled, and what is known of the records in it.

use super::drafts::{Chunk, SharedBody};
use crate::compress::request::{Compressor, Form, OpenRequest};
use crate::encode::Counts;
use crate::encode::replica::Replica;
use crate::otlp::request::OtlpRequest;
use crate::queue::batch::{Payload, RecordSlice, RoundSpan};
use crate::queue::read_point::UnsentSamples;
use crate::queue::sender::{ClosedBatch, SizeLimit};
use ahash::AHashMap;
use ringscrape_model::otlp::Encoding;
use ringscrape_wal::definition::Route;
use ringscrape_wal::scrape::Position;

/// The limit on a batch's uncompressed size after its merged records are expanded for a split.
pub(super) const UNMERGED_BYTES_MAX: usize = 8 << 20;
/// Pushed samples count as at most this old, to bound the age of a canary that is sent for them.
const PUSHED_AGE_MS_MAX: i64 = 24 * 3_600_000;

/// The batch that is currently being filled with samples.
#[derive(Debug, Default)]
pub(crate) struct OpenBatch {
    /// The samples so far, compressed.
    request: OpenRequest,
    /// Used instead of `request` if equal endpoints share the batch's body.
    shared: Option<SharedBody>,
    /// Used instead of `request` for OTLP.
    points: Option<(OtlpRequest, Encoding)>,
    slices: Vec<RecordSlice>,
    series: u32,
    samples: u32,
    /// The values that have been filtered out since the first sample.
    filtered: u32,
    /// The rounds of each target's first and last record in the batch, by target key.
    targets: AHashMap<u64, RoundSpan>,
    /// The replicas of those targets that have any.
    replicas: AHashMap<u64, Replica>,
    /// Whether the batch is full, so that no more samples may be added.
    is_full: bool,
    /// Whether the previous batch was full, so that this one holds its overflow.
    is_overflow: bool,
    /// Whether the batch continues a WAL record whose first samples are in an earlier batch.
    has_continuation: bool,
    /// Whether its records cannot be read again, because they came from a tenant's inbox, or were
    /// read ahead or held back so that later ones may already have been sent.
    is_out_of_wal_order: bool,
    /// At most how many uncompressed bytes the merging of records has saved; 0 if none are merged.
    merge_saved_bytes: usize,
    /// When the first sample was added, in monotonic milliseconds.
    opened_ms: u64,
    /// The position of the oldest record.
    first: Position,
    /// The WAL position after the last record.
    end: Position,
    /// Scrape time of the first record, Unix ms.
    timestamp_ms_oldest: i64,
    /// Timestamp of the newest sample, Unix ms.
    timestamp_ms_newest: i64,
}

/// The argument of `OpenBatch::add`. It describes the samples of one WAL record that have just been
/// encoded into the request.
#[derive(Debug, Clone, Copy)]
pub(super) struct AddedSamples<'a> {
    pub(super) target_key: u64,
    pub(super) replica: Replica,
    pub(super) position: Position,
    pub(super) end: Position,
    /// See `RecordSlice::round`.
    pub(super) round: Position,
    pub(super) series: u32,
    pub(super) samples: u32,
    pub(super) route: &'a Route,
    /// Whether these samples continue a WAL record whose first samples were added earlier.
    pub(super) is_continuation: bool,
    pub(super) timestamp_ms: i64,
    pub(super) timestamp_ms_newest: i64,
    pub(super) now_ms: u64,
}

impl OpenBatch {
    pub(crate) fn is_empty(&self) -> bool {
        self.samples == 0
    }

    pub(crate) fn samples(&self) -> u32 {
        self.samples
    }

    /// The number of series or points, which is what the limit counts.
    pub(super) fn series(&self) -> u32 {
        self.series
    }

    /// Uncompressed bytes so far.
    pub(super) fn raw_len(&self) -> usize {
        if let Some((points, _)) = &self.points {
            return points.raw.len();
        }
        self.shared
            .as_ref()
            .map_or_else(|| self.request.raw_len(), |body| body.raw_len)
    }

    /// Prepares an empty batch for its first samples.
    pub(super) fn begin(&mut self, form: Form) {
        self.share(None);
        self.request.set_form(form);
    }

    pub(super) fn share(&mut self, body: Option<SharedBody>) {
        assert!(
            self.is_empty(),
            "BUG: a batch with samples changes its body"
        );
        self.shared = body;
    }

    pub(super) fn shared(&self) -> Option<&SharedBody> {
        self.shared.as_ref()
    }

    /// Encodes a chunk with `encode`, unless the shared body already has it. Call `add` afterwards.
    pub(super) fn encode(
        &mut self,
        piece: Chunk,
        now_ms: u64,
        encode: impl FnOnce(&mut OpenRequest) -> Counts,
    ) -> Counts {
        match &mut self.shared {
            Some(body) => body.add(piece, now_ms, encode),
            None => encode(&mut self.request),
        }
    }

    /// The request to encode into. Call `add` for the samples afterwards.
    pub(super) fn request_mut(&mut self) -> &mut OpenRequest {
        assert!(self.shared.is_none(), "BUG: a batch has two bodies");
        &mut self.request
    }

    /// Like `request_mut`, for OTLP.
    pub(super) fn points_mut(&mut self, encoding: Encoding) -> &mut OtlpRequest {
        &mut self
            .points
            .get_or_insert((OtlpRequest::default(), encoding))
            .0
    }

    pub(crate) fn sweep(&mut self) {
        self.points.take_if(|(points, _)| points.raw.is_empty());
        self.request.sweep();
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.request.memory_bytes()
            + self
                .points
                .as_ref()
                .map_or(0, |points| points.0.raw.capacity())
    }

    /// The position of the oldest record.
    pub(crate) fn first(&self) -> Option<Position> {
        (!self.is_empty()).then_some(self.first)
    }

    /// The target and the position of each record.
    pub(crate) fn records(&self) -> impl Iterator<Item = (u64, Position)> {
        self.slices
            .iter()
            .map(|slice| (slice.target, slice.position))
    }

    /// The time of the oldest record.
    pub(crate) fn oldest_ms(&self) -> Option<i64> {
        (!self.is_empty()).then_some(self.timestamp_ms_oldest)
    }

    pub(super) fn opened_ms(&self) -> u64 {
        self.opened_ms
    }

    pub(super) fn has_continuation(&self) -> bool {
        self.has_continuation
    }

    pub(super) fn is_overflow(&self) -> bool {
        self.is_overflow
    }

    pub(super) fn targets(&self) -> &AHashMap<u64, RoundSpan> {
        &self.targets
    }

    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Notes that the next record does not fit.
    pub(super) fn mark_full(&mut self) {
        self.is_full = true;
    }

    /// Decides whether the batch is full, after samples have been added.
    pub(super) fn check_full(&mut self, size: &SizeLimit) {
        let raw_len = self.raw_len();
        self.is_full = self.series >= size.batch_samples()
            || raw_len >= size.batch_bytes()
            || (self.points.is_none() && raw_len + self.merge_saved_bytes >= UNMERGED_BYTES_MAX);
    }

    /// Notes that merging has made the request smaller by at most this many bytes.
    pub(super) fn note_merged(&mut self, saved_bytes: usize) {
        self.merge_saved_bytes += saved_bytes;
    }

    /// Notes that the records so far cannot be read again.
    pub(super) fn mark_out_of_wal_order(&mut self) {
        self.is_out_of_wal_order |= !self.is_empty();
    }

    /// Discards the batch if it begins before `until` and its records can be read again. If so,
    /// returns the discarded samples of each record, and the number of filtered values.
    pub(super) fn discard_before(&mut self, until: Position) -> Option<(Vec<UnsentSamples>, u32)> {
        let is_lost = self.first().is_some_and(|first| first < until) && !self.is_out_of_wal_order;
        let lost = is_lost.then(|| std::mem::take(self))?;
        let rests = lost.slices.iter().map(|slice| UnsentSamples {
            target: slice.target,
            position: slice.position,
            samples: slice.samples,
        });
        Some((rests.collect(), lost.filtered))
    }

    /// Counts values of the latest record that were filtered out for this endpoint.
    pub(super) fn note_filtered(&mut self, values: u32) {
        if !self.is_empty() {
            self.filtered = self.filtered.saturating_add(values);
        }
    }

    /// Updates the batch's bookkeeping after samples of one WAL record, at least one, have been
    /// encoded into the request.
    pub(super) fn add(&mut self, added: AddedSamples<'_>) {
        if self.is_empty() {
            self.opened_ms = added.now_ms;
            self.first = added.position;
            self.end = added.end;
            self.timestamp_ms_oldest = added.timestamp_ms;
            self.timestamp_ms_newest = added.timestamp_ms_newest;
        }
        // Take the minimum, because records can be added out of WAL order: some are held back until
        // their target's previous owner has finished sending.
        self.first = self.first.min(added.position);
        self.end = self.end.max(added.end);
        self.has_continuation |= added.is_continuation;
        self.series += added.series;
        self.samples += added.samples;
        self.timestamp_ms_oldest = self.timestamp_ms_oldest.min(added.timestamp_ms);
        self.timestamp_ms_newest = self.timestamp_ms_newest.max(added.timestamp_ms_newest);
        let is_pushed = added.route.has(Route::PUSHED);
        self.slices.push(RecordSlice {
            position: added.position,
            end: added.end,
            round: added.round,
            timestamp_ms: match is_pushed {
                true => added.timestamp_ms_newest.clamp(
                    added.timestamp_ms.saturating_sub(PUSHED_AGE_MS_MAX),
                    added.timestamp_ms,
                ),
                false => added.timestamp_ms,
            },
            written_ms: added.timestamp_ms,
            series: added.series,
            samples: added.samples,
            target: added.target_key,
            may_repeat: added.route.has(Route::MAY_REPEAT),
        });
        if added.replica != Replica::None || !self.replicas.is_empty() {
            let key = added.target_key;
            let before = self.replicas.get(&key).copied().unwrap_or(Replica::None);
            let has_changed = self.targets.contains_key(&key) && before != added.replica;
            let replica = if has_changed {
                Replica::Several
            } else {
                added.replica
            };
            self.replicas.insert(key, replica);
        }
        self.targets
            .entry(added.target_key)
            .and_modify(|span| span.last = added.round)
            .or_insert(RoundSpan::of(added.round));
    }

    /// Finishes the open request, and resets the batch for reuse.
    pub(super) fn close(&mut self, compressor: &mut Compressor) -> ClosedBatch {
        let slices = std::mem::take(&mut self.slices);
        let raw_len = self.raw_len();
        let shared = self.shared.take();
        let mut payload = match (&mut self.points, shared) {
            (Some((points, encoding)), _) => {
                let payload = Payload::from_points(points, *encoding, slices, compressor);
                points.raw.clear();
                points.samples.clear();
                payload
            }
            (_, Some(body)) => {
                Payload::new(body.finish(self.samples, compressor), body.form, slices)
            }
            (_, None) => Payload::new(self.request.finish(compressor), self.request.form(), slices),
        };
        self.series = 0;
        self.samples = 0;
        self.filtered = 0;
        self.is_overflow = std::mem::take(&mut self.is_full);
        self.has_continuation = false;
        self.is_out_of_wal_order = false;
        payload.is_merged = std::mem::take(&mut self.merge_saved_bytes) > 0;
        payload.raw_len = raw_len;
        self.targets.clear();
        ClosedBatch {
            payload,
            replicas: std::mem::take(&mut self.replicas),
            end: self.end,
            timestamp_ms_newest: self.timestamp_ms_newest,
        }
    }
}
