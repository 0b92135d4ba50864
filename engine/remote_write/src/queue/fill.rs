//! Adds log records to the open batch, and closes the batch when it is full or due.

use super::open_batch::Added;
use super::positions::ReadPoint;
use super::size::BATCH_BYTES_MAX;
use super::window::{Batch, Kind, State};
use super::{Now, Request, ShardQueue};
use crate::compress::request::OpenRequest;
use crate::compress::template::Template;
use crate::encode::derive::KnownTarget;
use crate::encode::{Options, positions};
use crate::queue::batch::{Payload, RecordSlice};
use crate::queue::retry::Backoff;
use crate::queue::stats::DropCause;
use crate::read::source::{LogSource, Next};
use ringscrape_model::settings::ProtobufMessage;
use ringscrape_wal::outline::Outline;
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::tail::Entry;
use std::collections::VecDeque;
use std::ops::Range;
use xxhash_rust::xxh3::xxh3_64;

/// The approximate maximum number of samples that one poll of the queue encodes, so that scrapes on
/// the same thread are not delayed.
const POLL_SAMPLES_MAX: u32 = 10_000;
/// The maximum log reads in one `poll`, including reads of other endpoints' records.
const POLL_READS_MAX: u32 = 1_024;
/// The maximum batches in memory during an outage. Everything else waits in the log.
const BATCHES_IN_OUTAGE_MAX: usize = 4;
/// The pause before reading the log again when its next records cannot be read yet.
pub(super) const PENDING_MS: u64 = 100;

/// Why reading stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Filled {
    AtEnd,
    /// The open batch is full and cannot be sent until a response arrives or a pause ends.
    NoRoom,
    /// The limit on samples or log reads for one poll was reached.
    More,
    /// The log has more records, but they cannot be read yet.
    Pending,
}

impl ShardQueue {
    /// Reads records into the open batch, and sends each batch that becomes full.
    pub(super) fn fill<S: LogSource>(
        &mut self,
        source: &mut S,
        now: Now,
        free: &mut u32,
        out: &mut Vec<Request>,
    ) -> Filled {
        let mut samples_left = POLL_SAMPLES_MAX;
        for _ in 0..POLL_READS_MAX {
            if self.open.is_full() && !self.close(now, free, out) {
                return Filled::NoRoom;
            }
            if samples_left == 0 {
                return Filled::More;
            }
            let is_due = !self.ahead.is_empty() && (self.ahead.is_due() || !self.may_read_ahead());
            if !is_due
                && !self.ahead.is_empty()
                && let Some(outline) = source.outline(None, self.read.position())
            {
                // Its record's bytes have been read and verified, but not decoded.
                samples_left = samples_left.saturating_sub(outline.samples / 64);
                self.read_ahead(outline, None);
                continue;
            }
            let next = match is_due {
                true => Next::Pending,
                false => source.next(self.read.position()),
            };
            match next {
                Next::End | Next::Pending if !self.ahead.is_empty() => {
                    if !self.ahead.read_first(source) {
                        return Filled::Pending;
                    }
                    samples_left = samples_left.saturating_sub(self.add_ahead(now).max(10));
                }
                Next::End => {
                    self.ahead.end(source);
                    return Filled::AtEnd;
                }
                Next::Pending => return Filled::Pending,
                Next::Skip { next } => {
                    debug_assert!(next > self.read.position());
                    self.read = ReadPoint::at(next);
                }
                Next::Record(entry) if self.held.skips(&entry.scrape, entry.position) => {
                    self.read = ReadPoint::at(entry.end);
                }
                Next::Record(entry) if self.is_backlog(&entry, now) => {
                    // Reading a sample takes a fraction of the time of encoding it.
                    samples_left = samples_left.saturating_sub(entry.scrape.layout.len / 8);
                    self.read_ahead(Outline::of(&entry), Some(entry.scrape));
                }
                Next::Record(entry) => {
                    let taken = self.read.samples_taken_of(entry.position);
                    let (read, samples) = self.add(&entry, taken, now);
                    self.read = read;
                    // Count each record as at least ten samples, since even one without samples
                    // takes about that much work.
                    samples_left = samples_left.saturating_sub(samples.max(10));
                }
            }
        }
        Filled::More
    }

    /// Adds the record, of which `taken` samples are in batches already, to the open batch if it
    /// fits, or its next part if it is too large for one request. Returns where to continue, and
    /// the number of samples processed.
    pub(super) fn add(&mut self, entry: &Entry, taken: u32, now: Now) -> (ReadPoint, u32) {
        let (position, end, scrape) = (entry.position, entry.end, &*entry.scrape);
        if self.endpoint.send_metadata {
            self.metadata.observe(&scrape.layout);
        }
        let total = positions(scrape);
        let from = taken.min(total);
        let slice_len = self.endpoint.queue.samples_per_send_max.max(1);
        let to = total.min(from.saturating_add(slice_len));
        let samples_max = self.size.samples();
        let fits = |samples: u32| samples <= samples_max;
        let was_empty = self.open.is_empty();
        let target = self.deriver.target_of(scrape);
        if !was_empty && !fits(self.open.samples() + (to - from)) {
            // These samples may still fit once write relabelling has dropped some series.
            let kept = self.deriver.kept(scrape, &target, from..to);
            if kept > 0 && !fits(self.open.samples() + kept) {
                self.open.mark_full();
                return (ReadPoint::within(position, from), 0);
            }
        }
        if was_empty {
            self.open.request_mut().set_form(self.negotiation.form());
        }
        let options = Options {
            exemplars: self.endpoint.send_exemplars,
            without_histograms: self.endpoint.protobuf_message == ProtobufMessage::Version1
                && !self.endpoint.send_native_histograms,
            timestamp_ms_min: self.timestamp_ms_min(now),
            bytes_max: BATCH_BYTES_MAX,
        };
        let key = scrape.target.key;
        let is_aside = self.window.is_aside(key)
            || self.refusals.suspects.has_target(key)
            || self.open.unfiltered().contains(&key);
        let asked = match is_aside {
            // Do not start a separate batch to retry this target's refused series. Its samples will
            // go through `drop_refused_series`, which splits those series off before sending.
            true => 0,
            false => self.start_probe(position, scrape, &target, from..to, now),
        };
        let deriver = &mut self.deriver;
        let uses = self.open.request().uses();
        let known = self.endpoint.send_metadata.then_some(&self.metadata);
        let mut refused = self.refusals.of(key).filter(|_| !is_aside);
        let leaves_out = refused.is_some();
        let counts =
            self.open
                .request_mut()
                .encode(scrape, &target.labels, from..to, options, |block| {
                    let references = || deriver.references(block, &target, known);
                    let references = uses.references.then(references).flatten();
                    let own = Template {
                        references,
                        block: deriver.block(block, &target),
                        ..Template::default()
                    };
                    match &mut refused {
                        None => own,
                        Some(refused) => refused.leave_out(block, own, &target.labels, known),
                    }
                });
        let mut left_out = 0;
        if leaves_out {
            let kept = self.deriver.kept(scrape, &target, from..counts.end);
            let relabelled = (counts.end - from) - kept;
            left_out = counts.relabel_dropped.saturating_sub(relabelled);
        }
        if counts.samples > 0 {
            self.open.add(Added {
                target_key: scrape.target.key,
                position,
                end,
                samples: counts.samples,
                is_rest: from > 0,
                timestamp_ms: scrape.timestamp_ms,
                timestamp_ms_newest: counts.timestamp_ms_newest,
                now_ms: now.monotonic_ms,
            });
            if is_aside {
                self.open.mark_unfiltered(key);
            }
            self.open.check_full(&self.size);
        }
        let unsent = counts.relabel_dropped - left_out;
        let mut relabelled = (self.deriver).by_rules(scrape, &target, from..counts.end, unsent);
        relabelled -= self.drop_oversized(scrape, &target, from..counts.end, relabelled, now);
        let stats = &mut self.stats;
        stats.histograms += u64::from(counts.histograms);
        stats.exemplars += u64::from(counts.exemplars);
        stats.drop_samples(DropCause::Relabelled, relabelled.into());
        let refused = left_out.saturating_sub(asked);
        stats.drop_samples(DropCause::Refused, refused.into());
        stats.drop_samples(DropCause::TooOld, counts.too_old.into());
        stats.drop_samples(DropCause::CustomBuckets, counts.custom_buckets.into());
        stats.drop_samples(DropCause::Malformed, counts.malformed.into());
        let next = match counts.end >= total {
            true => ReadPoint::at(end),
            false => ReadPoint::within(position, counts.end),
        };
        (next, to - from)
    }

    /// Counts and reports those of the `relabelled` samples that no rule dropped, but that the
    /// rules made too large. Returns their number.
    pub(super) fn drop_oversized(
        &mut self,
        scrape: &Scrape,
        target: &KnownTarget,
        range: Range<u32>,
        relabelled: u32,
        now: Now,
    ) -> u32 {
        let oversized = &mut self.deriver.oversized;
        let Some((samples, first)) = oversized.count(scrape, target.shape, range) else {
            return 0;
        };
        let samples = samples.min(relabelled);
        if samples > 0 {
            self.report_dropped(DropCause::TooLarge, samples, now, || {
                let answer = format!("not sent: `write_relabel_configs`: {}", first.excess);
                (first.series.clone(), answer)
            });
        }
        samples
    }

    /// Queues a separate batch (a probe) with those of the record's previously refused series that
    /// are due for another try. Returns their number.
    fn start_probe(
        &mut self,
        position: Position,
        scrape: &Scrape,
        target: &KnownTarget,
        range: Range<u32>,
        now: Now,
    ) -> u32 {
        let key = scrape.target.key;
        let Some(refused) = self.refusals.of(key) else {
            return 0;
        };
        let due = refused.due(now.monotonic_ms);
        let Some(due) = due.filter(|_| !self.window.has_probe(key)) else {
            return 0;
        };
        if range.end >= positions(scrape) {
            // Postpone all series that are due for a retry, so that those the target no longer
            // exposes are not looked for in every scrape.
            refused.postpone(due.iter().copied(), now.monotonic_ms);
        }
        let options = Options {
            timestamp_ms_min: self.timestamp_ms_min(now),
            ..Options::default()
        };
        let deriver = &mut self.deriver;
        let known = self.endpoint.send_metadata.then_some(&self.metadata);
        let form = self.negotiation.form();
        let mut request = OpenRequest::new(form);
        let uses = request.uses();
        let counts = request.encode(scrape, &target.labels, range, options, |block| Template {
            references: match uses.references {
                true => deriver.references(block, target, known),
                false => None,
            },
            block: deriver.block(block, target),
            ..Template::default()
        });
        if counts.samples == 0 {
            return 0;
        }
        let body = request.finish(&mut self.compressor);
        let slice = RecordSlice {
            position,
            series: counts.samples,
            target: scrape.target.key,
        };
        let all = Payload::new(body, form, vec![slice]);
        let mut found = Vec::<u64>::new();
        let is_due = |_: u32, labels: &[u8]| {
            let hash = due.get(&xxh3_64(labels));
            found.extend(hash);
            hash.is_some()
        };
        let [Some(payload), _] = all.split(&mut self.compressor, is_due) else {
            return 0;
        };
        let asked = payload.series;
        if let Some(refused) = self.refusals.of(key) {
            refused.postpone(found, now.monotonic_ms);
        }
        let (payloads, backoff) = ([payload].into(), self.backoff());
        let times = (scrape.timestamp_ms, scrape.timestamp_ms);
        let probe = Batch::new(Kind::Probe, payloads, backoff, times, now.monotonic_ms);
        self.window.add(probe);
        asked
    }

    fn backoff(&self) -> Backoff {
        let queue = &self.endpoint.queue;
        Backoff::new(queue.backoff_min_ms, queue.backoff_max_ms)
    }

    /// Adds `samples` to the count of dropped samples, because the log's records before `until`
    /// were deleted before they were sent. Batches that begin before `until` and wait for a retry
    /// are dropped too; those in flight may still arrive.
    pub fn lose(&mut self, until: Position, cause: DropCause, samples: u64) {
        self.stats.drop_samples(cause, samples);
        for sequence in self.window.active().to_vec() {
            let is_waiting = matches!(self.window.get(sequence).state, State::Due(_));
            if is_waiting && self.window.get(sequence).first() < until {
                self.drop_batch(sequence, cause);
            }
        }
        self.held.lose(until);
        self.lose_ahead(until, cause);
        if self.open.discard_before(until) {
            // Its samples before `until` are already counted in `samples`, and the later ones are
            // read from the log again.
            self.ahead.clear();
            self.read = ReadPoint::at(until);
        } else if self.read.position() < until {
            self.read = ReadPoint::at(until);
        }
    }

    /// Frees the cached labels and encodings that were needed only while sending a backlog.
    pub fn forget_derived(&mut self) {
        self.sweep_derived();
    }

    /// Frees the cache entries of blocks and targets that no longer exist. Call it regularly.
    pub fn sweep_derived(&mut self) {
        self.deriver.sweep();
        self.open.request_mut().sweep();
    }

    /// The memory used by the label caches and the open request, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.deriver.memory_bytes() + self.open.request().memory_bytes() + self.ahead.memory_bytes()
    }

    /// Tells the queue the monotonic time of the next expected record.
    pub fn expect_none_before(&mut self, next_record_ms: u64) {
        self.timing.expect_none_before(next_record_ms);
    }

    pub(super) fn open_deadline_ms(&self, now: Now) -> u64 {
        let wait_ms = self.endpoint.queue.batch_send_deadline_ms;
        self.timing
            .deadline_ms(&self.open, wait_ms, now.monotonic_ms)
    }

    pub(super) fn close_is_due(&self, now: Now, filled: Filled) -> bool {
        let (deadline_ms, is_at_end) = (self.open_deadline_ms(now), filled == Filled::AtEnd);
        let is_due = self.timing.is_due(deadline_ms, is_at_end, now.monotonic_ms);
        !self.open.is_empty() && (self.open.is_full() || is_due)
    }

    /// Whether the number and size of the unfinished batches allow another.
    pub(super) fn has_room_for_batch(&self) -> bool {
        let mut batches_max = self.endpoint.queue.requests_in_flight_max.max(1) as usize;
        if self.reports.is_retrying() {
            batches_max = batches_max.min(BATCHES_IN_OUTAGE_MAX);
        }
        self.window.active().len() - self.window.apart() < batches_max && !self.is_apart_full()
    }

    /// Closes the open batch and sends it. Returns false if it has to wait.
    pub(super) fn close(&mut self, now: Now, free: &mut u32, out: &mut Vec<Request>) -> bool {
        if *free == 0 || !self.has_room_for_batch() || self.window.conflicts(&self.open) {
            return false;
        }
        let raw_len = self.open.request().raw_len();
        self.stats.bytes_raw += raw_len as u64;
        let (payload, mut closed) = self.open.close(&mut self.compressor);
        self.size.made(raw_len, payload.body.len());
        let mut payloads = VecDeque::from([payload]);
        self.sent.extend_to(closed.end);
        if self.window.apart() > 0 {
            (self.window).pass_on(&mut closed, &mut payloads, &mut self.compressor);
            if payloads.is_empty() {
                return true;
            }
        }
        let mut unfiltered = std::mem::take(&mut closed.unfiltered);
        let is_left = |key: &u64| closed.targets.iter().any(|(own, _)| own == key);
        unfiltered.retain(|key| !self.refusals.is_empty() && is_left(key));
        let backoff = self.backoff();
        let sequence = (self.window).push(closed, payloads, backoff, now.monotonic_ms);
        if !unfiltered.is_empty() {
            // This batch still contains series that the receiver refuses, because it was encoded
            // before they were identified. Move their targets to a separate batch, where those
            // series are filtered out.
            unfiltered.sort_unstable();
            let compressor = &mut self.compressor;
            let now_ms = now.monotonic_ms;
            self.window
                .set_aside(sequence, &unfiltered, compressor, now_ms);
            if !self.window.active().contains(&sequence) {
                return true;
            }
        }
        if self.drop_custom_buckets(sequence) {
            *free -= 1;
            self.start(sequence, out);
        }
        true
    }
}
