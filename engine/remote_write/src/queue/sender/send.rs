//! Creates the requests for the pieces and the metadata that are due.

use super::Sender;
use super::division::Division;
use super::piece::{Piece, PieceState, RetryState, Substitute};
use super::window::Readiness;
use crate::compress::request::{Compression, Form};
use crate::encode::metadata::Metadata;
use crate::encode::replica::Replica;
use crate::queue::batch::Payload;
use crate::queue::causes::Cause;
use crate::queue::{Now, Request, replicas};
use ahash::AHashMap;
use ringscrape_wal::scrape::Position;

/// Collects the requests of one poll.
#[derive(Debug)]
pub(crate) struct Outbox<'a> {
    requests: &'a mut Vec<Request>,
    /// How many more may be started.
    free: u32,
}

impl<'a> Outbox<'a> {
    pub(crate) fn new(requests: &'a mut Vec<Request>, free: u32) -> Self {
        Self { requests, free }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.free == 0
    }

    fn push(&mut self, request: Request) {
        self.free -= 1;
        self.requests.push(request);
    }
}

/// A batch that has just been closed.
#[derive(Debug)]
pub(crate) struct ClosedBatch {
    pub(crate) payload: Payload,
    /// The replicas of those targets that have any.
    pub(crate) replicas: AHashMap<u64, Replica>,
    /// The WAL position after the last record.
    pub(crate) end: Position,
    pub(crate) timestamp_ms_newest: i64,
}

impl Sender {
    /// Begins a poll by sending what goes before new batches: older pieces, and metadata.
    pub(crate) fn begin_poll(&mut self, metadata: &mut Metadata, now: Now, out: &mut Outbox<'_>) {
        self.flow.suspects.sweep(now.monotonic_ms);
        if let Some(min_ms) = self.timestamp_ms_min(now) {
            let is_too_old = |piece: &Piece| piece.history.timestamp_ms_newest < min_ms;
            for piece in self.flow.window.expire(is_too_old) {
                let samples = piece.payload.samples();
                self.stats.drop_samples(Cause::TooOld, samples.into());
            }
        }
        self.flow.window.hold_failing(now.monotonic_ms);
        self.send_due(false, now, out);
        self.send_metadata(metadata, now, out);
    }

    /// Ends a poll by giving the free slots to held pieces. Returns when to poll again.
    pub(crate) fn end_poll(&mut self, now: Now, mut out: Outbox<'_>) -> Option<u64> {
        self.send_due(true, now, &mut out);
        let pieces = self.flow.window.pieces().iter();
        let of_piece = |piece: &Piece| {
            let due_ms = match piece.state {
                PieceState::Due(due_ms) if piece.history.is_search_request => {
                    Some(due_ms.max(self.search_limiter.next_allowed_ms()))
                }
                PieceState::Due(due_ms) => Some(due_ms),
                _ => None,
            };
            [due_ms, piece.pending_hold().map(|(from_ms, _)| from_ms)]
        };
        let pieces_ms = pieces.flat_map(of_piece).flatten();
        let future_ms = pieces_ms.filter(|at_ms| *at_ms > now.monotonic_ms);
        future_ms
            .chain(self.flow.pacing.next_ms(now.monotonic_ms))
            .chain(self.flow.metadata_requests.due_ms())
            .min()
    }

    /// Takes a new batch and sends it. `can_take` must be true.
    pub(crate) fn take_batch(&mut self, closed: ClosedBatch, now: Now, out: &mut Outbox<'_>) {
        self.stats.bytes_raw += closed.payload.raw_len as u64;
        self.flow.sent_range.extend_to(closed.end);
        let history = RetryState::new(self.backoff(), closed.timestamp_ms_newest);
        for payload in
            replicas::split_by_replica(closed.payload, &closed.replicas, &mut self.compressor)
        {
            let piece = Piece::new(payload, history, PieceState::Due(now.monotonic_ms));
            self.flow.window.push(piece);
        }
        self.send_due(false, now, out);
    }

    fn send_due(&mut self, are_slots_left: bool, now: Now, out: &mut Outbox<'_>) {
        while !out.is_full()
            && let Some(index) = self.next_piece(are_slots_left, now)
        {
            if self.prepare(index, now) {
                self.start_request(index, now, out);
            }
        }
    }

    /// The next piece to send, which is usually the oldest that is due. Held pieces may never
    /// succeed, so their retries take turns with each other, and get at most every second request
    /// unless request slots are left.
    fn next_piece(&self, are_slots_left: bool, now: Now) -> Option<usize> {
        let now_ms = now.monotonic_ms;
        let mut oldest = None;
        let mut held = Vec::new();
        for (index, piece) in self.flow.window.pieces().iter().enumerate() {
            if piece.has_canary_due(now_ms) {
                return Some(index);
            }
            if let PieceState::Due(due_ms) = piece.state
                && due_ms <= now_ms
                && self.flow.pacing.allows(piece.is_retry(), now_ms)
                && (!piece.history.is_search_request
                    || self.search_limiter.next_allowed_ms() <= now_ms)
            {
                match piece.is_held() && piece.is_retry() {
                    true => held.push((piece.target_status, due_ms, index)),
                    false => oldest = oldest.or(Some(index)),
                }
            }
            if piece.blocks_younger() {
                break;
            }
        }
        let held = held.into_iter().min().map(|(.., index)| index);
        match self.flow.has_retried_held {
            true => oldest.or(held.filter(|_| are_slots_left)),
            false => held.or(oldest),
        }
    }

    /// Returns whether a piece can be sent as it is. If not, it is split or has to wait.
    fn prepare(&mut self, index: usize, now: Now) -> bool {
        let piece = self.flow.window.get_mut(index);
        if !piece.has_canary_due(now.monotonic_ms) {
            let is_canary = |stand_in: &mut Substitute| matches!(stand_in, Substitute::Canary(_));
            piece.substitute.take_if(is_canary);
        }
        if piece.substitute.is_some() {
            return true;
        }
        match self.flow.window.readiness(index) {
            Readiness::Ready => {
                return !(self.drop_custom_buckets(index)
                    || self.separate_suspects(index)
                    || self.cut_to_size(index));
            }
            Readiness::Waits => self.flow.window.get_mut(index).state = PieceState::Waiting,
            Readiness::NeedsSplit(first) => {
                let payload = &self.flow.window.get(index).payload;
                let parts = payload.split_slices(&mut self.compressor, |slice| {
                    first.contains(&slice.position)
                });
                self.flow.window.split(index, parts);
            }
        }
        false
    }

    /// Splits a piece whose series differ in their level of suspicion. Returns whether it did.
    fn separate_suspects(&mut self, index: usize) -> bool {
        let piece = self.flow.window.get_mut(index);
        let suspects = &self.flow.suspects;
        if std::mem::replace(&mut piece.history.has_uniform_suspicion, true)
            || !suspects.has_any_of(&piece.targets)
        {
            return false;
        }
        let all = piece.payload.list_series();
        let division = Division::by_suspicion(&all, suspects);
        // A refusal of suspects is expected, and no reason to try another form.
        piece.history.uses_safe_form |= division.is_none() && suspects.has(&all[0]);
        let Some(division) = division else {
            return false;
        };
        self.divide(index, &division);
        let rest = self.flow.window.get_mut(index + 1);
        rest.history.has_uniform_suspicion = false;
        rest.has_tried_other_form = true;
        true
    }

    pub(super) fn divide(&mut self, index: usize, division: &Division) {
        let payload = &self.flow.window.get(index).payload;
        let is_first = |series: u32, _: &[u8]| division.in_first_part[series as usize];
        let parts = payload.split(&mut self.compressor, is_first);
        self.flow.window.split(index, parts);
    }

    /// Converts a piece to the current form, and cuts it if it is then too large. A failure or a
    /// reload may have changed form and size limit since it was encoded. Returns whether it was
    /// cut.
    pub(super) fn cut_to_size(&mut self, index: usize) -> bool {
        let Piece {
            payload, history, ..
        } = self.flow.window.get_mut(index);
        if history.uses_safe_form || payload.form != self.negotiation.form() {
            payload.transform(self.negotiation.safe_form(), &mut self.compressor);
        }
        let mut fitting = self
            .flow
            .size
            .samples_fitting(payload.series, payload.raw_len);
        if fitting >= payload.series {
            return false;
        }
        // An OTLP batch can hold a whole record, if the series of its points are far apart. Cut it
        // near the middle, so that the large remainder is not compressed again for each request.
        if payload.otlp.is_some() {
            fitting *= (payload.series / fitting).div_ceil(2);
        }
        let parts = payload.split(&mut self.compressor, |series, _| series < fitting);
        self.flow.window.split(index, parts);
        true
    }

    /// Uses a free slot of `out` to put a piece, or its substitute, in flight.
    fn start_request(&mut self, index: usize, now: Now, out: &mut Outbox<'_>) {
        let flow = &mut *self.flow;
        let piece = flow.window.get_mut(index);
        if let Some(at_ms) = flow.probes.canary_ms
            && !std::mem::take(&mut flow.probes.needs_record)
        {
            piece.substitute = Some(Substitute::Probe(at_ms));
        }
        let (body, form, samples) = match piece.substitute {
            None => {
                piece.last_attempt.accepted_before = flow.last_accepted;
                let payload = &piece.payload;
                (payload.body.clone(), payload.form, payload.samples())
            }
            Some(Substitute::OtherForm(form, _)) => {
                // The payload itself keeps what only 2.0 can carry.
                let mut copy = piece.payload.clone();
                copy.transform(form, &mut self.compressor);
                (copy.body, form, copy.series)
            }
            Some(Substitute::Canary(at_ms) | Substitute::Probe(at_ms)) => {
                let form = self.negotiation.safe_form();
                (self.canary_body(index, form, at_ms, now), form, 1)
            }
        };
        let flow = &mut *self.flow;
        if std::mem::take(&mut flow.window.get_mut(index).history.is_search_request) {
            self.search_limiter
                .spend_request(self.searches_per_s, now.monotonic_ms);
            flow.window.restart_searches_behind(index, now.monotonic_ms);
        }
        let piece = flow.window.get_mut(index);
        let id = self.ids.take();
        piece.state = PieceState::InFlight(id);
        piece.last_attempt.form = form;
        flow.has_retried_held = piece.is_held() && piece.is_retry();
        let backoff_max_ms = self.endpoint.queue.backoff_max_ms;
        let pacing = &mut flow.pacing;
        pacing.note_start(piece.is_retry(), backoff_max_ms, now.monotonic_ms);
        self.stats.bytes_sent += body.len() as u64;
        if piece.is_retry() {
            self.stats.samples_retried += u64::from(samples);
        }
        out.push(Request {
            id,
            body,
            form,
            attempt: piece.history.attempt + piece.history.halvings,
            samples,
            is_form_known: form == self.negotiation.form() && self.negotiation.is_known(),
        });
    }

    /// The timestamp below which samples are too old to be sent.
    pub(crate) fn timestamp_ms_min(&self, now: Now) -> Option<i64> {
        let limit_ms = self.endpoint.queue.sample_age_limit_ms;
        (limit_ms > 0).then(|| now.unix_ms.saturating_sub_unsigned(limit_ms))
    }

    fn send_metadata(&mut self, metadata: &mut Metadata, now: Now, out: &mut Outbox<'_>) {
        let flow = &mut *self.flow;
        let now_ms = now.monotonic_ms;
        let requests = &mut flow.metadata_requests;
        requests.prepare(metadata, self.negotiation.form().message, now_ms);
        if !out.is_full()
            && flow.pacing.allows(false, now_ms)
            && !flow.pacing.is_slow(now_ms)
            && let Some((id, body)) = requests.start(|| self.ids.take())
        {
            self.stats.bytes_sent += body.len() as u64;
            out.push(Request {
                id,
                body,
                form: Form::v1(Compression::Snappy),
                attempt: 0,
                samples: 0,
                is_form_known: false,
            });
        }
    }
}
