//! Creates the requests for batches and metadata that are due.

use super::Sender;
use super::window::{Closed, Kind, Question, State};
use super::witness::QUIET_MS;
use crate::compress::request::{Compression, Form, Message};
use crate::compress::v2::rewrite::fit_first_version;
use crate::encode::metadata::Metadata;
use crate::queue::batch::{Payload, Series};
use crate::queue::causes::Cause;
use crate::queue::retry::SendResult;
use crate::queue::{Now, Request, replicas};
use ahash::AHashSet;
use std::collections::VecDeque;

/// A queue with deferred series is polled at least this often.
const DEFERRED_LOOK_MS: u64 = 250;
/// Up to this many suspects are sent one by one.
const FEW_SUSPECTS: usize = 8;
/// A batch that is aside is divided by target if it has more payloads.
const QUEUED_MAX: usize = 4;

/// Collects the requests of one poll.
#[derive(Debug)]
pub(crate) struct Outbox<'a> {
    requests: &'a mut Vec<Request>,
    /// How many more may be started.
    free: u32,
    /// Whether a trial may start its request, for which all others wait.
    allows_trial: bool,
    /// When the next plain batch is due.
    due_ms: Option<u64>,
}

impl<'a> Outbox<'a> {
    pub(crate) fn new(requests: &'a mut Vec<Request>, free: u32) -> Self {
        Self {
            requests,
            free,
            allows_trial: false,
            due_ms: None,
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.free == 0
    }
}

/// Whether these suspects are worth a request each. Those with their own time are never left out.
fn are_few(suspects: &Payload) -> bool {
    let all = suspects.list();
    all.len() > 1
        && !suspects.is_examined()
        && !all.iter().any(Series::has_own_time)
        && AHashSet::from_iter(all.iter().map(|one| one.hash)).len() <= FEW_SUSPECTS
}

impl Sender {
    /// Begins a poll by sending what goes before new batches: retries, some searches and metadata.
    pub(crate) fn begin_poll(&mut self, metadata: &mut Metadata, now: Now, out: &mut Outbox<'_>) {
        let flow = &mut self.flow;
        flow.budget.refill(now.monotonic_ms);
        flow.refusals.sweep(now.monotonic_ms);
        flow.trials.expire(now);
        flow.size.is_read_early = flow.window.has_aside();
        out.allows_trial = !out.is_full() && flow.paused_until_ms(now).is_none();
        if !self.takes_batches(now) {
            out.free = 0;
        }
        if !self.flow.deferred.is_empty() {
            self.queue_retries(now);
        }
        out.due_ms = self.send_some(now, out, false);
        (self.flow.budget).set_bytes_apart(self.flow.window.bytes_apart());
        // Searches for refused series may take some request slots now, and at the end of the poll
        // any that are still free.
        let withheld = out.free - self.flow.budget.reserved(out.free);
        out.free -= withheld;
        self.send_apart(now, out);
        out.free += withheld;
        self.send_metadata(metadata, now, out);
    }

    /// Ends a poll by giving the free slots to searches and trials. Returns when to poll again.
    pub(crate) fn end_poll(&mut self, now: Now, mut out: Outbox<'_>) -> Option<u64> {
        let apart_due_ms = self.send_apart(now, &mut out);
        if out.allows_trial {
            self.send_trial(out.requests);
        }
        let metadata_due_ms = self.flow.metadata_requests.due_ms();
        let paused_until_ms = self.flow.paused_until_ms(now);
        let look_ms =
            (!self.flow.deferred.is_empty()).then_some(now.monotonic_ms + DEFERRED_LOOK_MS);
        let due_ms = [
            look_ms,
            out.due_ms,
            apart_due_ms,
            metadata_due_ms,
            paused_until_ms,
        ];
        due_ms.into_iter().flatten().min()
    }

    /// Takes a new batch and sends it. `can_take` must have held, and `out` must not be full.
    pub(crate) fn take(
        &mut self,
        payload: Payload,
        mut closed: Closed,
        now: Now,
        out: &mut Outbox<'_>,
    ) {
        self.stats.bytes_raw += payload.raw_len as u64;
        self.flow.sent.extend_to(closed.end);
        if self.drop_unsent(&payload, closed.timestamps_ms.1, now) {
            return;
        }
        let replicas = std::mem::take(&mut closed.replicas);
        if replicas.is_empty() {
            return self.add_batch([payload].into(), closed, now, out);
        }
        self.flow.has_replicas = true;
        for payloads in replicas::separate(payload, &replicas, &mut self.compressor) {
            let keys = AHashSet::from_iter(payloads.iter().flat_map(Payload::targets));
            let targets = closed.targets.iter().filter(|(key, _)| keys.contains(key));
            let own = Closed {
                targets: targets.copied().collect(),
                replicas: Default::default(),
                ..closed
            };
            self.add_batch(payloads, own, now, out);
        }
    }

    fn add_batch(
        &mut self,
        mut payloads: VecDeque<Payload>,
        mut closed: Closed,
        now: Now,
        out: &mut Outbox<'_>,
    ) {
        let (backoff, now_ms) = (self.backoff(), now.monotonic_ms);
        let (flow, compressor) = (&mut self.flow, &mut self.compressor);
        if flow.window.apart() > 0 {
            let count = closed.targets.len();
            flow.window.pass_on(&mut closed, &mut payloads, compressor);
            if closed.targets.len() < count {
                flow.budget.note_added_apart();
            }
            if payloads.is_empty() {
                return;
            }
        }
        let sequence = flow.window.push(closed, payloads, backoff, now_ms);
        if !out.is_full() && self.prepare(sequence) && !self.waits_for_quiet(sequence, now) {
            self.start(sequence, now, out);
        }
    }

    /// Sends the due payloads of batches that search for or retry refused series. Returns when the
    /// next is due.
    fn send_apart(&mut self, now: Now, out: &mut Outbox<'_>) -> Option<u64> {
        match self.flow.window.apart() {
            0 => None,
            _ => self.send_some(now, out, true),
        }
    }

    /// Sends the due payloads of the batches that are apart, or else of the plain ones. Returns
    /// when the next is due.
    fn send_some(&mut self, now: Now, out: &mut Outbox<'_>, are_apart: bool) -> Option<u64> {
        let mut next_due_ms: Option<u64> = None;
        let mut later = |at_ms: u64| {
            next_due_ms = Some(next_due_ms.map_or(at_ms, |next| next.min(at_ms)));
        };
        let mut active = self.flow.window.active().to_vec();
        if are_apart {
            // They take turns, and a search within one target holds up no other target.
            let window = &self.flow.window;
            active.sort_by_key(|at| {
                (
                    window.get(*at).is_searched && window.get(*at).kind == Kind::Aside,
                    window.get(*at).state,
                )
            });
        }
        active.reverse();
        while let Some(sequence) = active.pop() {
            let batch = self.flow.window.get(sequence);
            let State::Due(due_ms) = batch.state else {
                continue;
            };
            if (batch.kind != Kind::Plain) != are_apart {
                continue;
            }
            if due_ms > now.monotonic_ms {
                later(due_ms);
            } else if self.is_too_old(sequence, now) {
                self.drop_batch(sequence, Cause::TooOld);
            } else if !out.is_full() {
                self.join_backlog(sequence);
                if !self.prepare(sequence) {
                    // It may wait for another batch, which must not wait for it.
                    self.flow.alone.take_if(|alone| *alone == sequence);
                } else if self.waits_for_quiet(sequence, now) {
                    later(now.monotonic_ms + QUIET_MS);
                } else if let Some(later_ms) = self.search_wait(sequence, now) {
                    later(later_ms);
                } else if let Some(first) = self.fork(sequence, now) {
                    self.start(first, now, out);
                    active.push(sequence);
                } else {
                    self.start(sequence, now, out);
                }
            }
        }
        next_due_ms
    }

    /// Joins the payloads that have queued up behind a search. A backlog would otherwise take a
    /// request for each scrape of each target.
    fn join_backlog(&mut self, sequence: u64) {
        let (flow, batch) = (&self.flow, self.flow.window.get(sequence));
        if batch.kind != Kind::Aside
            || batch.payloads.len() <= QUEUED_MAX
            || batch.attempt > 0
            || batch.question.is_some()
            || flow.has_replicas
        {
            return;
        }
        let (mut series, mut bytes, mut latest) = (0, 0, None);
        let fits = |one: &&Payload| {
            (series, bytes) = (series + one.series, bytes + one.raw_len);
            let last = one.slices.iter().map(|slice| slice.position).max();
            std::mem::replace(&mut latest, last) < one.first
                && flow.size.fitting(series, bytes) == series
                && one.can_join(&batch.payloads[0])
                && !flow.window.has_older(sequence, one)
        };
        if let count @ 2.. = batch.payloads.iter().take_while(fits).count() {
            let payloads = &mut self.flow.window.get_mut(sequence).payloads;
            let parts = Vec::from_iter(payloads.drain(..count));
            payloads.push_front(Payload::join(&parts, &mut self.compressor));
        }
    }

    /// See `Window::fork`. While requests fail or are searched, they go one at a time.
    fn fork(&mut self, sequence: u64, now: Now) -> Option<u64> {
        let (flow, batch) = (&self.flow, self.flow.window.get(sequence));
        let is_calm = flow.outage.is_none()
            && flow.alone.is_none()
            && flow.size.samples() >= flow.size.plain();
        let is_new = batch.attempt == 0 && batch.failure.is_none() && batch.question.is_none();
        if !is_calm || !is_new || batch.kind == Kind::Deferred || batch.payloads[0].is_examined() {
            return None;
        }
        if batch.kind == Kind::Aside && batch.payloads.len() > QUEUED_MAX {
            // Targets that share a batch would go one after the other for as long as it lasts.
            let (first, mut others) = (
                batch.payloads[0].targets(),
                batch.payloads[QUEUED_MAX].targets(),
            );
            others.retain(|key| !first.contains(key));
            if !others.is_empty() {
                self.flow.window.set_aside(
                    sequence,
                    &others,
                    &mut self.compressor,
                    now.monotonic_ms,
                );
            }
        }
        self.fit_payload(sequence);
        self.flow.window.fork(sequence, now.monotonic_ms)
    }

    /// Takes out of the batch's first payload what is not to be sent with it. Returns false if the
    /// batch has ended by that, or has to wait for another.
    fn prepare(&mut self, sequence: u64) -> bool {
        while self.drop_custom_buckets(sequence) && !self.flow.window.is_ahead(sequence) {
            let (flow, compressor) = (&mut *self.flow, &mut self.compressor);
            let (batch, refusals) = (flow.window.get_mut(sequence), &flow.refusals);
            if (flow.deferred.lets_all_pass() && refusals.is_empty()) || batch.question.is_some() {
                return true;
            }
            let mut first = batch.payloads.pop_front();
            if batch.kind != Kind::Deferred {
                first = first.and_then(|payload| flow.deferred.leave_out(payload, compressor));
            }
            let mut parts = [first, None];
            if let Some(payload) =
                parts[0].take_if(|one| batch.attempt == 0 && refusals.concern(one))
            {
                let are_clear =
                    Vec::from_iter(payload.list().iter().map(|one| !refusals.is_suspect(one)));
                batch.is_uneven |= are_clear.contains(&false) && payload.has_a_target_twice();
                let [clear, mut suspects] = payload.divide(compressor, &are_clear);
                // Their refusal is expected, and no reason to try another form.
                if let Some(payload) = &mut suspects {
                    payload.is_plain = true;
                    payload.has_tried_other_form |= clear.is_some();
                }
                let is_sent = |series: &Series| {
                    let is_left_out = refusals.is_left_out(series);
                    self.stats.drop_samples(
                        Cause::Refused,
                        u64::from(is_left_out) * u64::from(series.samples),
                    );
                    !is_left_out
                };
                parts = [
                    clear,
                    suspects.and_then(|all| all.retain(compressor, is_sent)),
                ];
                // Only a sample that goes alone at its first attempt can blame its series.
                if let [None, Some(few)] = &parts
                    && flow.budget.can_spare(FEW_SUSPECTS as u32)
                    && !flow.sent.may_be_resent(&few.slices[0])
                    && are_few(few)
                {
                    flow.budget.spend_on_suspects(0);
                    parts = few.split(compressor, |index, _| index == 0);
                }
            }
            if parts.iter().any(Option::is_some) {
                self.put_parts(sequence, parts);
                return true;
            }
        }
        false
    }

    /// Uses a free slot of `out` to put the first payload of a batch in flight. During a trial the
    /// payload stays due instead.
    fn start(&mut self, sequence: u64, now: Now, out: &mut Outbox<'_>) {
        out.free -= 1;
        if self.waits_for_trial(sequence) {
            return;
        }
        let (tries, batch) = (&mut self.flow.tries, self.flow.window.get_mut(sequence));
        if let Some(at_ms) = tries
            .canary_ms
            .filter(|_| !std::mem::take(&mut tries.needs_record))
        {
            batch.question = Some((Question::Try(at_ms), SendResult::TimedOut));
        }
        let (body, form, samples) = match batch.question {
            Some((question, _)) => self.encode_question(sequence, question, now),
            None => {
                // Each guess that fails would cost samples now.
                batch.payloads[0].is_plain |= self.flow.ages.has_edge(now);
                self.cut_at_edge(sequence, now);
                self.with_size_of(sequence, |sender| sender.fit_payload(sequence));
                let payload = &self.flow.window.get(sequence).payloads[0];
                (payload.body.clone(), payload.form, payload.samples())
            }
        };
        let batch = self.flow.window.get_mut(sequence);
        let id = self.ids.take();
        self.flow.budget.note_started(batch.kind != Kind::Plain);
        self.stats.bytes_sent += body.len() as u64;
        if batch.attempt > 0 {
            self.stats.samples_retried += u64::from(samples);
        }
        out.requests.push(Request {
            id,
            body,
            form,
            attempt: batch.attempt + batch.halvings,
            samples,
            is_form_known: form == self.negotiation.form() && self.negotiation.is_known(),
        });
        (batch.state, batch.form) = (State::InFlight(id), form);
        batch.passed_at = self.flow.trouble.passed_at;
        // If a question fails, the refusal before it is judged, of which later samples say nothing.
        if batch.question.is_none() {
            batch.taken = self.flow.evidence.taken();
        }
    }

    /// After a fallback to 1.0, drops the histograms with custom buckets, which it cannot carry.
    /// Returns whether anything is left of the batch.
    fn drop_custom_buckets(&mut self, sequence: u64) -> bool {
        let batch = self.flow.window.get_mut(sequence);
        let payloads = &mut batch.payloads;
        while batch.question.is_none()
            && self.negotiation.form().message == Message::V1
            && let Some(payload) = payloads
                .front()
                .filter(|one| one.form.message == Message::V2)
        {
            let fit = fit_first_version(&payload.raw());
            let fits = |index: u32, _: &[u8]| fit.get(index as usize) != Some(&false);
            let [rest, Some(custom)] = payload.split(&mut self.compressor, fits) else {
                break;
            };
            self.stats
                .drop_samples(Cause::CustomBuckets, custom.series.into());
            payloads.pop_front();
            if let Some(rest) = rest {
                payloads.push_front(rest);
                break;
            }
        }
        let is_empty = payloads.is_empty();
        if is_empty {
            self.flow.window.finish(sequence);
        }
        !is_empty
    }

    /// Gives the batch's first payload the form and size that hold now. A failure or a reload may
    /// have changed them since it was encoded.
    fn fit_payload(&mut self, sequence: u64) {
        self.limit_guess(sequence);
        loop {
            let payloads = &mut self.flow.window.get_mut(sequence).payloads;
            let payload = &mut payloads[0];
            if payload.is_plain || payload.form != self.negotiation.form() {
                payload.transform(self.negotiation.plain(), &mut self.compressor);
            }
            let mut fitting = self.flow.size.fitting(payload.series, payload.raw_len);
            if fitting >= payload.series {
                return;
            }
            // Points whose series are far apart can make a batch of a whole record. Its rest must
            // not be compressed again for each request.
            if payload.otlp.is_some() {
                fitting *= (payload.series / fitting).div_ceil(2);
            }
            let parts = payload.split(&mut self.compressor, |index, _| index < fitting);
            payloads.pop_front();
            self.put_parts(sequence, parts);
        }
    }

    fn is_too_old(&self, sequence: u64, now: Now) -> bool {
        self.timestamp_ms_min(now)
            .is_some_and(|min| self.flow.window.get(sequence).timestamp_ms_newest < min)
    }

    /// The timestamp below which samples are too old to be sent.
    pub(crate) fn timestamp_ms_min(&self, now: Now) -> Option<i64> {
        let limit_ms = self.endpoint.queue.sample_age_limit_ms;
        (limit_ms > 0).then(|| now.unix_ms.saturating_sub_unsigned(limit_ms))
    }

    fn send_metadata(&mut self, metadata: &mut Metadata, now: Now, out: &mut Outbox<'_>) {
        let (requests, message) = (
            &mut self.flow.metadata_requests,
            self.negotiation.form().message,
        );
        requests.prepare(metadata, message, now.monotonic_ms);
        if !out.is_full()
            && let Some((id, body)) = requests.start(|| self.ids.take())
        {
            out.free -= 1;
            self.stats.bytes_sent += body.len() as u64;
            out.requests.push(Request {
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
