//! Creates the requests for the pieces and the metadata that are due.

use super::Sender;
use super::division::Division;
use super::piece::{History, Piece, StandIn, State};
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
pub(crate) struct Closed {
    pub(crate) payload: Payload,
    /// The replicas of those targets that have any.
    pub(crate) replicas: AHashMap<u64, Replica>,
    /// The log position after the last record.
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
        self.flow.window.hold_troubled(now.monotonic_ms);
        self.send_due(false, now, out);
        self.send_metadata(metadata, now, out);
    }

    /// Ends a poll by giving the free slots to held pieces. Returns when to poll again.
    pub(crate) fn end_poll(&mut self, now: Now, mut out: Outbox<'_>) -> Option<u64> {
        self.send_due(true, now, &mut out);
        let pieces = self.flow.window.pieces().iter();
        let of_piece = |piece: &Piece| {
            let due_ms = match piece.state {
                State::Due(due_ms) if piece.history.is_searched => {
                    Some(due_ms.max(self.searches.free_ms()))
                }
                State::Due(due_ms) => Some(due_ms),
                _ => None,
            };
            [due_ms, piece.hold().map(|(from_ms, _)| from_ms)]
        };
        let pieces_ms = pieces.flat_map(of_piece).flatten();
        let future_ms = pieces_ms.filter(|at_ms| *at_ms > now.monotonic_ms);
        future_ms
            .chain(self.flow.pacing.next_ms(now.monotonic_ms))
            .chain(self.flow.metadata_requests.due_ms())
            .min()
    }

    /// Takes a new batch and sends it. `can_take` must have held.
    pub(crate) fn take(&mut self, closed: Closed, now: Now, out: &mut Outbox<'_>) {
        self.stats.bytes_raw += closed.payload.raw_len as u64;
        self.flow.sent.extend_to(closed.end);
        let history = History::new(self.backoff(), closed.timestamp_ms_newest);
        for payload in replicas::separate(closed.payload, &closed.replicas, &mut self.compressor) {
            let piece = Piece::new(payload, history, State::Due(now.monotonic_ms));
            self.flow.window.push(piece);
        }
        self.send_due(false, now, out);
    }

    fn send_due(&mut self, are_slots_left: bool, now: Now, out: &mut Outbox<'_>) {
        while !out.is_full()
            && let Some(index) = self.next_piece(are_slots_left, now)
        {
            if self.prepare(index, now) {
                self.start(index, now, out);
            }
        }
    }

    /// The piece whose turn it is, which is usually the oldest that is due. Held pieces may never
    /// pass, so their repeats take turns with each other, and get at most every second request
    /// unless slots are left.
    fn next_piece(&self, are_slots_left: bool, now: Now) -> Option<usize> {
        let now_ms = now.monotonic_ms;
        let mut oldest = None;
        let mut held = Vec::new();
        for (index, piece) in self.flow.window.pieces().iter().enumerate() {
            if piece.has_canary_due(now_ms) {
                return Some(index);
            }
            if let State::Due(due_ms) = piece.state
                && due_ms <= now_ms
                && self.flow.pacing.allows(piece.is_repeat(), now_ms)
                && (!piece.history.is_searched || self.searches.free_ms() <= now_ms)
            {
                match piece.is_held() && piece.is_repeat() {
                    true => held.push((piece.standing, due_ms, index)),
                    false => oldest = oldest.or(Some(index)),
                }
            }
            if piece.keeps_its_turn() {
                break;
            }
        }
        let held = held.into_iter().min().map(|(.., index)| index);
        match self.flow.has_repeated_held {
            true => oldest.or(held.filter(|_| are_slots_left)),
            false => held.or(oldest),
        }
    }

    /// Returns whether a piece can be sent as it is. If not, it is split or has to wait.
    fn prepare(&mut self, index: usize, now: Now) -> bool {
        let piece = self.flow.window.get_mut(index);
        if !piece.has_canary_due(now.monotonic_ms) {
            let is_canary = |stand_in: &mut StandIn| matches!(stand_in, StandIn::Canary(_));
            piece.stand_in.take_if(is_canary);
        }
        if piece.stand_in.is_some() {
            return true;
        }
        match self.flow.window.readiness(index) {
            Readiness::Ready => {
                return !(self.drop_custom_buckets(index)
                    || self.separate_suspects(index)
                    || self.cut_to_size(index));
            }
            Readiness::Waits => self.flow.window.get_mut(index).state = State::Waiting,
            Readiness::Mixed(first) => {
                let payload = &self.flow.window.get(index).payload;
                let parts = payload.split_slices(&mut self.compressor, |slice| {
                    first.contains(&slice.position)
                });
                self.flow.window.split(index, parts);
            }
        }
        false
    }

    /// Splits a piece whose series are not suspected alike. Returns whether it did.
    fn separate_suspects(&mut self, index: usize) -> bool {
        let piece = self.flow.window.get_mut(index);
        let suspects = &self.flow.suspects;
        if std::mem::replace(&mut piece.history.is_sorted, true)
            || !suspects.concern(&piece.targets)
        {
            return false;
        }
        let all = piece.payload.list();
        let division = Division::by_suspicion(&all, suspects);
        // A refusal of suspects is expected, and no reason to try another form.
        piece.history.is_plain |= division.is_none() && suspects.has(&all[0]);
        let Some(division) = division else {
            return false;
        };
        self.divide(index, &division);
        let rest = self.flow.window.get_mut(index + 1);
        rest.history.is_sorted = false;
        rest.has_tried_other_form = true;
        true
    }

    pub(super) fn divide(&mut self, index: usize, division: &Division) {
        let payload = &self.flow.window.get(index).payload;
        let is_first = |series: u32, _: &[u8]| division.are_first[series as usize];
        let parts = payload.split(&mut self.compressor, is_first);
        self.flow.window.split(index, parts);
    }

    /// Gives a piece the form that holds now, and cuts it if it is then too large. A failure or a
    /// reload may have changed both since it was encoded. Returns whether it was cut.
    pub(super) fn cut_to_size(&mut self, index: usize) -> bool {
        let Piece {
            payload, history, ..
        } = self.flow.window.get_mut(index);
        if history.is_plain || payload.form != self.negotiation.form() {
            payload.transform(self.negotiation.plain(), &mut self.compressor);
        }
        let mut fitting = self.flow.size.fitting(payload.series, payload.raw_len);
        if fitting >= payload.series {
            return false;
        }
        // Points whose series are far apart can make a batch of a whole record. Its rest must not
        // be compressed again for each request.
        if payload.otlp.is_some() {
            fitting *= (payload.series / fitting).div_ceil(2);
        }
        let parts = payload.split(&mut self.compressor, |series, _| series < fitting);
        self.flow.window.split(index, parts);
        true
    }

    /// Uses a free slot of `out` to put a piece, or its stand-in, in flight.
    fn start(&mut self, index: usize, now: Now, out: &mut Outbox<'_>) {
        let flow = &mut *self.flow;
        let piece = flow.window.get_mut(index);
        if let Some(at_ms) = flow.tries.canary_ms
            && !std::mem::take(&mut flow.tries.needs_record)
        {
            piece.stand_in = Some(StandIn::Try(at_ms));
        }
        let (body, form, samples) = match piece.stand_in {
            None => {
                piece.latest.accepted_before = flow.accepted;
                let payload = &piece.payload;
                (payload.body.clone(), payload.form, payload.samples())
            }
            Some(StandIn::OtherForm(form, _)) => {
                // The payload itself keeps what only 2.0 can carry.
                let mut copy = piece.payload.clone();
                copy.transform(form, &mut self.compressor);
                (copy.body, form, copy.series)
            }
            Some(StandIn::Canary(at_ms) | StandIn::Try(at_ms)) => {
                let form = self.negotiation.plain();
                (self.canary(index, form, at_ms, now), form, 1)
            }
        };
        let flow = &mut *self.flow;
        let piece = flow.window.get_mut(index);
        let id = self.ids.take();
        piece.state = State::InFlight(id);
        piece.latest.form = form;
        flow.has_repeated_held = piece.is_held() && piece.is_repeat();
        let backoff_max_ms = self.endpoint.queue.backoff_max_ms;
        let pacing = &mut flow.pacing;
        pacing.note_start(piece.is_repeat(), backoff_max_ms, now.monotonic_ms);
        if std::mem::take(&mut piece.history.is_searched) {
            self.searches
                .spend_request(self.searches_per_s, now.monotonic_ms);
        }
        self.stats.bytes_sent += body.len() as u64;
        if piece.is_repeat() {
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
