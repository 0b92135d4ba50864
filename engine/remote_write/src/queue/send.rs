//! Creates the requests for batches and metadata that are due.

use super::window::{Kind, State};
use super::{Now, Request, ShardQueue};
use crate::compress::request::{Compression, Form, Message};
use crate::compress::v2::rewrite::fit_first_version;
use crate::queue::stats::DropCause;

impl ShardQueue {
    /// Sends the retries and remaining request bodies of ordinary batches that are due. Returns the
    /// time at which the next one is due.
    pub(super) fn send_due(
        &mut self,
        now: Now,
        free: &mut u32,
        out: &mut Vec<Request>,
    ) -> Option<u64> {
        self.send_some(now, free, out, false)
    }

    /// Sends the due payloads of batches that search for or retry refused series. Returns when the
    /// next is due.
    pub(super) fn send_apart(
        &mut self,
        now: Now,
        free: &mut u32,
        out: &mut Vec<Request>,
    ) -> Option<u64> {
        match self.window.apart() {
            0 => None,
            _ => self.send_some(now, free, out, true),
        }
    }

    fn send_some(
        &mut self,
        now: Now,
        free: &mut u32,
        out: &mut Vec<Request>,
        are_apart: bool,
    ) -> Option<u64> {
        let mut next_due_ms: Option<u64> = None;
        let mut later = |at_ms: u64| {
            next_due_ms = Some(next_due_ms.map_or(at_ms, |next| next.min(at_ms)));
        };
        for sequence in self.window.active().to_vec() {
            let batch = self.window.get(sequence);
            let State::Due(due_ms) = batch.state else {
                continue;
            };
            if (batch.kind != Kind::Plain) != are_apart {
                continue;
            }
            if due_ms > now.monotonic_ms {
                later(due_ms);
            } else if self.is_too_old(sequence, now) {
                self.drop_batch(sequence, DropCause::TooOld);
            } else if *free > 0 && self.drop_custom_buckets(sequence) {
                if are_apart {
                    if !self.prepare_apart(sequence, now) {
                        continue;
                    }
                    if let Some(later_ms) = self.search_wait(sequence, now) {
                        later(later_ms);
                        continue;
                    }
                }
                *free -= 1;
                self.start(sequence, out);
            }
        }
        next_due_ms
    }

    /// Puts the first payload of a batch in flight. During a trial it stays due instead.
    pub(super) fn start(&mut self, sequence: u64, out: &mut Vec<Request>) {
        if self.waits_for_trial(sequence) {
            return;
        }
        let id = self.ids.take();
        self.cut_to_size(sequence);
        let batch = self.window.get_mut(sequence);
        let payload = batch
            .payloads
            .front_mut()
            .expect("BUG: an unfinished batch has no payload");
        // The payload may have been encoded before a fallback to another protocol version or
        // compression.
        let form = self.negotiation.form();
        if form.compression == Compression::Snappy || form.message == Message::V1 {
            payload.transform(form, &mut self.compressor);
        }
        self.budget.note_started(batch.kind != Kind::Plain);
        self.stats.bytes_sent += payload.body.len() as u64;
        if batch.attempt > 0 {
            self.stats.samples_retried += u64::from(payload.series);
        }
        out.push(Request {
            id,
            body: payload.body.clone(),
            form: payload.form,
            attempt: batch.attempt,
            samples: payload.series,
            is_form_known: payload.form == form && self.negotiation.is_known(),
        });
        batch.state = State::InFlight(id);
    }

    /// After a fallback to 1.0, drops the histograms with custom buckets, which it cannot carry.
    /// Returns whether anything is left of the batch.
    pub(super) fn drop_custom_buckets(&mut self, sequence: u64) -> bool {
        let payloads = &mut self.window.get_mut(sequence).payloads;
        while self.negotiation.form().message == Message::V1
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
                .drop_samples(DropCause::CustomBuckets, custom.series.into());
            payloads.pop_front();
            if let Some(rest) = rest {
                payloads.push_front(rest);
                break;
            }
        }
        let is_empty = payloads.is_empty();
        if is_empty {
            self.window.finish(sequence);
        }
        !is_empty
    }

    /// Splits the batch's first request body if it exceeds a size limit that a 413 response
    /// revealed after the body was encoded.
    fn cut_to_size(&mut self, sequence: u64) {
        let batch = self.window.get_mut(sequence);
        let payload = &batch.payloads[0];
        let fitting = self.size.fitting(payload.series, payload.body.len());
        if batch.attempt == 0 && fitting < payload.series {
            let parts = payload.split(&mut self.compressor, |index, _| index < fitting);
            batch.payloads.pop_front();
            self.put_parts(sequence, parts);
        }
    }

    fn is_too_old(&self, sequence: u64, now: Now) -> bool {
        self.timestamp_ms_min(now)
            .is_some_and(|min| self.window.get(sequence).timestamp_ms_newest < min)
    }

    pub(super) fn timestamp_ms_min(&self, now: Now) -> Option<i64> {
        let limit_ms = self.endpoint.queue.sample_age_limit_ms;
        (limit_ms > 0).then(|| now.unix_ms.saturating_sub_unsigned(limit_ms))
    }

    pub(super) fn send_metadata(&mut self, now: Now, free: &mut u32, out: &mut Vec<Request>) {
        let (requests, message) = (&mut self.metadata_requests, self.negotiation.form().message);
        requests.prepare(
            &mut self.metadata,
            message,
            &mut self.compressor,
            now.monotonic_ms,
        );
        if *free > 0
            && let Some((id, body)) = requests.start(|| self.ids.take())
        {
            *free -= 1;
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
