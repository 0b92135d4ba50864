//! Encodes WAL records into the open batch, and gives that to the sender when it is full or due.

mod drafts;
mod merge;
mod open_batch;
mod points;
mod sharing;
mod timing;

pub(super) use merge::MergeError;
pub(super) use open_batch::OpenBatch;
pub use sharing::EqualEndpoints;

use super::Now;
use super::batch::RoundSpan;
use super::causes::Cause;
use super::read_point::{ReadPoint, UnsentSamples};
use super::rounds::{Rounds, SeriesHashes};
use super::sender::{Outbox, Sender};
use crate::compress::request::StopPolicy;
use crate::compress::template::Template;
use crate::encode::derive::{Deriver, KnownTarget};
use crate::encode::metadata::Metadata;
use crate::encode::spread::Spreader;
use crate::encode::{Counts, Options, positions};
use drafts::{Chunk, lock};
use open_batch::AddedSamples;
use ringscrape_model::settings::{EndpointConfig, ProtobufMessage};
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::tail::Entry;
use sharing::{Sharing, are_equal};
use std::ops::Range;
use std::sync::Arc;
use timing::Timing;

/// A queue counts as having a backlog when its records are at least this old.
const BACKLOG_AGE_MS: i64 = 10_000;

/// The second stage of a queue (reader, batcher, sender): encodes records into batches.
#[derive(Debug)]
pub(super) struct Batcher {
    endpoint: Arc<EndpointConfig>,
    sharing: Sharing,
    metadata: Metadata,
    otlp: points::OtlpState,
    hashes: SeriesHashes,
    open: OpenBatch,
    timing: Timing,
}

impl Batcher {
    pub(super) fn new(endpoint: Arc<EndpointConfig>, shard_count: usize) -> Self {
        Self {
            sharing: Sharing::new(&endpoint),
            metadata: Metadata::default(),
            otlp: points::OtlpState::default(),
            hashes: SeriesHashes::new(),
            open: OpenBatch::default(),
            timing: Timing::new(shard_count),
            endpoint,
        }
    }

    pub(super) fn reconfigure(&mut self, endpoint: Arc<EndpointConfig>) {
        let before = &self.endpoint;
        if before.conversion != endpoint.conversion {
            self.otlp.catalogs = Default::default();
        }
        if before.external_labels != endpoint.external_labels
            || before.write_relabel_configs != endpoint.write_relabel_configs
            || before.conversion != endpoint.conversion
            || before.otlp != endpoint.otlp
            || before.routing != endpoint.routing
            || before.shaping != endpoint.shaping
        {
            self.sharing.reset(&endpoint);
        } else if !are_equal(before, &endpoint) {
            self.sharing.leave(&endpoint);
        }
        self.otlp.sweep();
        self.hashes = SeriesHashes::new();
        self.endpoint = endpoint;
    }

    pub(super) fn set_former_identities(&mut self, former: &[Box<str>]) {
        if Spreader::new(&self.endpoint, former).is_some() {
            self.sharing.leave(&self.endpoint);
        }
        lock(&self.sharing.deriver).set_former_identities(&self.endpoint, former);
        self.otlp.sweep();
    }

    pub(super) fn share_with(&mut self, others: &EqualEndpoints) {
        self.sharing.enable(others);
    }

    /// The number of samples that were skipped because they belong to the endpoint's other URLs.
    pub(super) fn samples_for_other_urls(&self) -> u64 {
        lock(&self.sharing.deriver).samples_for_other_urls()
    }

    pub(super) fn sends_exemplars(&self) -> bool {
        self.endpoint.send_exemplars
    }

    /// The metadata that is waiting to be sent.
    pub(super) fn metadata(&mut self) -> &mut Metadata {
        &mut self.metadata
    }

    pub(super) fn open(&self) -> &OpenBatch {
        &self.open
    }

    pub(super) fn open_mut(&mut self) -> &mut OpenBatch {
        &mut self.open
    }

    /// Adds the record, of which `taken` samples are in batches already, to the open batch if it
    /// fits, or its next part if it is too large for one request. Returns where to continue, and
    /// the number of samples processed.
    pub(super) fn add(
        &mut self,
        entry: &Entry,
        taken: u32,
        sender: &mut Sender,
        now: Now,
    ) -> (ReadPoint, u32) {
        let round = self.round_of(entry, &mut sender.flow_mut().rounds);
        let position = entry.position;
        let end = entry.end;
        let scrape = &*entry.scrape;
        let otlp = self.endpoint.otlp;
        if self.endpoint.send_metadata && otlp.is_none() {
            self.metadata.observe(&scrape.layout);
        }
        let total = positions(scrape);
        let from = taken.min(total);
        let samples_max = sender.size_limit().batch_samples();
        // If the batch already has this target, the next batch cannot be in flight at the same
        // time. So fill this batch up with a part of the record.
        let capacity = samples_max.saturating_sub(self.open.samples());
        let fills_up = total <= samples_max
            && total > capacity
            && capacity >= samples_max.div_ceil(4)
            && self.open.targets().contains_key(&scrape.target.key);
        let to = total.min(from.saturating_add(if fills_up { capacity } else { samples_max }));
        let fits = |samples: u32| samples <= samples_max;
        let was_empty = self.open.is_empty();
        if self.would_block_batch(entry, round, sender, now) {
            self.open.mark_full();
            return (ReadPoint::within(entry, from), 0);
        }
        self.sharing.observe_route(&self.endpoint, &scrape.route);
        if let Some(otlp) = otlp {
            return self.add_points(entry, round, from, otlp.encoding, sender, now);
        }
        let deriver = self.sharing.deriver.clone();
        let deriver = &mut *lock(&deriver);
        let target = deriver.target_of(scrape, position);
        if !was_empty && !fits(self.open.samples() + (to - from)) {
            // These samples may still fit once write relabelling has dropped some series.
            let kept = deriver.kept(scrape, &target, from..to);
            if kept > 0 && !fits(self.open.samples() + kept) {
                self.open.mark_full();
                return (ReadPoint::within(entry, from), 0);
            }
        }
        if was_empty {
            self.open.begin(sender.form());
        }
        let capacity = sender
            .size_limit()
            .batch_bytes()
            .saturating_sub(self.open.raw_len());
        let options = Options {
            exemplars: self.endpoint.send_exemplars,
            without_histograms: self.endpoint.protobuf_message == ProtobufMessage::Version1
                && !self.endpoint.send_native_histograms,
            timestamp_ms_min: sender.timestamp_ms_min(now),
            bytes_max: capacity.max(1),
        };
        let piece = Chunk::new(entry, from..to, options);
        if !self.choose_body(scrape, &piece, sender, now) {
            self.open.mark_full();
            return (ReadPoint::within(entry, from), 0);
        }
        let known = self.endpoint.send_metadata.then_some(&self.metadata);
        let counts = self.open.encode(piece, now.monotonic_ms, |request| {
            let uses = request.uses();
            request.encode_runs(
                scrape,
                &target.labels,
                from..to,
                options,
                StopPolicy::MaybeBefore,
                &mut |block| {
                    let references = || deriver.references(block, &target, known);
                    let references = uses.references.then(references).flatten();
                    Template {
                        references,
                        block: deriver.block(block, &target),
                        ..Template::default()
                    }
                },
            )
        });
        if counts.samples > 0 {
            self.open.add(AddedSamples {
                target_key: scrape.target.key,
                replica: deriver.replica(scrape, &target),
                position,
                end,
                round,
                series: counts.samples,
                samples: counts.samples,
                is_continuation: from > 0,
                route: &scrape.route,
                timestamp_ms: scrape.timestamp_ms,
                timestamp_ms_newest: counts.timestamp_ms_newest,
                now_ms: now.monotonic_ms,
            });
            self.open.check_full(sender.size_limit());
        }
        if counts.end < to && !self.open.is_empty() {
            self.open.mark_full();
        }
        self.count_samples(scrape, from, (deriver, &target), (counts, 0), sender, now);
        let next = match counts.end >= total {
            true => ReadPoint::at(end),
            false => ReadPoint::within(entry, counts.end),
        };
        (next, to - from)
    }

    fn round_of(&mut self, entry: &Entry, rounds: &mut Rounds) -> Position {
        let deriver = &self.sharing.deriver;
        rounds.round_of(entry, || self.hashes.of(&entry.scrape, &mut lock(deriver)))
    }

    /// Updates the counters for a record's samples from the position `from` on. The caller has
    /// already counted `left_out` of them as dropped.
    fn count_samples(
        &mut self,
        scrape: &Scrape,
        from: u32,
        (deriver, target): (&mut Deriver, &KnownTarget),
        (counts, left_out): (Counts, u32),
        sender: &mut Sender,
        now: Now,
    ) {
        let unsent = counts.relabel_dropped;
        let mut relabelled = deriver.dropped_by_rules(scrape, target, from..counts.end, unsent);
        let unfit = counts.too_old + counts.custom_buckets + counts.malformed;
        let counted = counts.samples + relabelled + left_out + unfit;
        let passed_over = (counts.end - from).saturating_sub(counted);
        sender.counters().accounting.skipped += u64::from(passed_over);
        relabelled -= Self::drop_oversized(
            scrape,
            deriver,
            target,
            from..counts.end,
            relabelled,
            sender,
            now,
        );
        self.open
            .note_filtered(passed_over + relabelled + counts.custom_buckets);
        let stats = sender.counters();
        stats.histograms += u64::from(counts.histograms);
        stats.exemplars += u64::from(counts.exemplars);
        stats.drop_samples(Cause::Relabelled, relabelled.into());
        stats.drop_samples(Cause::TooOld, counts.too_old.into());
        stats.drop_samples(Cause::CustomBuckets, counts.custom_buckets.into());
        stats.drop_samples(Cause::Malformed, counts.malformed.into());
    }

    /// Lets an empty batch share its body with equal endpoints. Returns false if the batch has to
    /// end before this chunk: its shared body ends there, or another endpoint's draft starts there.
    fn choose_body(
        &mut self,
        scrape: &Scrape,
        piece: &Chunk,
        sender: &mut Sender,
        now: Now,
    ) -> bool {
        let form = sender.form();
        let now_ms = now.monotonic_ms;
        let is_current = now.unix_ms.saturating_sub(scrape.timestamp_ms) < BACKLOG_AGE_MS;
        match self.open.shared() {
            Some(body) => self.sharing.owns(body) && body.accepts(piece),
            None if !is_current => true,
            None if self.open.is_empty() => {
                self.open.share(self.sharing.shared_body_for(
                    piece,
                    form,
                    sender.compressor(),
                    now_ms,
                ));
                true
            }
            None => !self.sharing.has_draft_from(piece, form, now_ms),
        }
    }

    /// Whether adding this backlog record would make the open batch wait for an earlier request,
    /// although the batch could be sent now without the record.
    fn would_block_batch(
        &self,
        entry: &Entry,
        round: Position,
        sender: &mut Sender,
        now: Now,
    ) -> bool {
        now.unix_ms.saturating_sub(entry.scrape.timestamp_ms) >= BACKLOG_AGE_MS
            && self.open.samples() >= sender.size_limit().batch_samples().div_ceil(4)
            && sender.blocks(entry.scrape.target.key, RoundSpan::of(round))
            && !sender.blocks_any(self.open.targets())
    }

    /// Counts and reports those of the `relabelled` samples that no rule dropped, but that the
    /// rules made too large. Returns their number.
    fn drop_oversized(
        scrape: &Scrape,
        deriver: &mut Deriver,
        target: &KnownTarget,
        range: Range<u32>,
        relabelled: u32,
        sender: &mut Sender,
        now: Now,
    ) -> u32 {
        let oversized = &mut deriver.oversized;
        let Some((samples, first)) = oversized.count(scrape, target.shape, range) else {
            return 0;
        };
        let samples = samples.min(relabelled);
        if samples > 0 {
            sender.report_dropped(Cause::TooLarge, samples, now, || {
                let response = format!("not sent: `write_relabel_configs`: {}", first.excess);
                (first.series.clone(), response)
            });
        }
        samples
    }

    /// Notes that the records of the open batch cannot be read again.
    pub(super) fn mark_out_of_wal_order(&mut self) {
        self.open.mark_out_of_wal_order();
    }

    /// Discards the open batch if it begins before `until` and its records can be read again.
    /// Returns the discarded samples of each record, or `None` if the batch was kept.
    pub(super) fn discard_before(
        &mut self,
        until: Position,
        sender: &mut Sender,
    ) -> Option<Vec<UnsentSamples>> {
        let (rests, filtered) = self.open.discard_before(until)?;
        sender.counters().accounting.filtered_then_discarded += u64::from(filtered);
        Some(rests)
    }

    /// Makes every batch due from now on.
    pub(super) fn flush(&mut self) {
        self.timing.flush();
    }

    pub(super) fn is_flushing(&self) -> bool {
        self.timing.is_flushing()
    }

    pub(super) fn send_early(&mut self, now: Now) {
        self.timing.send_early(now.monotonic_ms);
    }

    pub(super) fn set_clustered(&mut self, is_clustered: bool) {
        self.timing.is_clustered = is_clustered;
    }

    /// When a small batch that is started now is due. It waits `rounds` times as long as usual, but
    /// not beyond the configured deadline.
    pub(super) fn due_ms(&self, rounds: u64, now: Now) -> u64 {
        let configured_ms = self.endpoint.queue.batch_send_deadline_ms;
        let wait_ms = self.timing.wait_ms(configured_ms).saturating_mul(rounds);
        let wait_ms = wait_ms.min(configured_ms);
        self.timing.due_ms(now.monotonic_ms, wait_ms, configured_ms)
    }

    pub(super) fn is_sending_early(&self, now: Now) -> bool {
        self.timing.is_sending_early(now.monotonic_ms)
    }

    pub(super) fn set_next_record_ms(&mut self, next_record_ms: u64) {
        self.timing.set_next_record_ms(next_record_ms);
    }

    /// When the open batch has waited long enough, unless it is empty.
    pub(super) fn deadline_ms(&self, now: Now) -> Option<u64> {
        let open = &self.open;
        let wait_ms = self.endpoint.queue.batch_send_deadline_ms;
        (!open.is_empty()).then(|| self.timing.deadline_ms(open, wait_ms, now.monotonic_ms))
    }

    /// Whether the open batch should be closed. `is_at_end` says that the WAL is read to its end.
    pub(super) fn is_due(&self, is_at_end: bool, now: Now) -> bool {
        let open = &self.open;
        let wait_ms = self.endpoint.queue.batch_send_deadline_ms;
        !open.is_empty()
            && (open.is_full()
                || self
                    .timing
                    .is_due(open, wait_ms, is_at_end, now.monotonic_ms))
    }

    /// Whether the open batch is not full yet, and could be sent at once with this record in it.
    pub(super) fn could_send(&mut self, entry: &Entry, sender: &mut Sender) -> bool {
        let key = entry.scrape.target.key;
        let last = self.round_of(entry, &mut sender.flow_mut().rounds);
        let first = self
            .open
            .targets()
            .get(&key)
            .map_or(last, |span| span.first);
        !self.open.is_full()
            && sender.has_capacity()
            && !sender.blocks(key, RoundSpan { first, last })
    }

    /// Closes the open batch and sends it. Returns false if it has to wait.
    pub(super) fn close(&mut self, sender: &mut Sender, now: Now, out: &mut Outbox<'_>) -> bool {
        if out.is_full() || !sender.can_take(self.open.targets(), now) {
            return false;
        }
        if self.open.shared().is_some_and(|body| !body.covers_draft()) {
            self.sharing.pause(now.monotonic_ms);
        }
        let closed = self.open.close(sender.compressor());
        sender.take_batch(closed, now, out);
        sender.flow_mut().end_rounds();
        true
    }

    /// Frees the cache entries of blocks and targets that no longer exist, and outdated ones.
    pub(super) fn sweep(&mut self) {
        let changed = self.metadata.take_changed();
        if !changed.is_empty() {
            lock(&self.sharing.deriver).forget_references(&changed);
        }
        self.sharing.sweep();
        self.otlp.sweep();
        self.hashes.sweep();
        self.open.sweep();
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.sharing.memory_bytes()
            + self.otlp.memory_bytes()
            + self.hashes.memory_bytes()
            + self.open.memory_bytes()
    }
}
