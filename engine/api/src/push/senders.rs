//! Counts pushes by their result, and remembers the latest push of each sender.

use ringscrape_metrics::Exposition;
use ringscrape_metrics::table::{PUSH_INVALID_SAMPLES, PUSH_REQUESTS, PUSH_SAMPLES};
use ringscrape_push::{Counts, Form, Refusal};
use ringscrape_runtime::clock;
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::IpAddr;

/// The maximum number of senders tracked individually. Further senders only count in the totals.
const SENDERS_MAX: usize = 10_000;
const SHOWN_MAX: usize = 20;
/// A silent sender and an old error are forgotten after this long.
const RETENTION_MS: u64 = 15 * 60_000;
/// How often expired senders and errors are removed, and how often each kind of refusal is logged.
const SWEEP_INTERVAL_MS: u64 = 60_000;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Sender {
    pub(super) address: Option<IpAddr>,
    pub(super) agent: String,
    pub(super) tenant: String,
}

#[derive(Debug, Default)]
struct SenderStats {
    samples: u64,
    form: Option<Form>,
    at_ms: i64,
    status: u16,
    error: Option<(i64, Refusal)>,
}

#[derive(Debug, Default)]
pub(super) struct Senders {
    recent: HashMap<Sender, SenderStats>,
    swept_ms: i64,
    /// For each result, the number of requests and the time of its last warning.
    results: [(u64, i64); Refusal::RESULTS.len()],
    totals: Counts,
}

impl Senders {
    pub(super) fn record(
        &mut self,
        sender: Sender,
        form: Option<Form>,
        counts: &Counts,
        refusal: Option<&Refusal>,
    ) {
        let now_ms = self.sweep();
        let (requests, warned_ms) = &mut self.results[refusal.map_or(0, Refusal::index)];
        *requests += 1;
        if let Some(reason) = refusal.filter(|refusal| **refusal != Refusal::NotReady)
            && now_ms.abs_diff(*warned_ms) >= SWEEP_INTERVAL_MS
        {
            *warned_ms = now_ms;
            let from = sender.address.map(tracing::field::display);
            tracing::warn!(from, %reason, "refusing a push");
        }
        self.totals.floats += counts.floats;
        self.totals.histograms += counts.histograms;
        self.totals.invalid += counts.invalid;
        if self.recent.len() < SENDERS_MAX || self.recent.contains_key(&sender) {
            let seen = self.recent.entry(sender).or_default();
            seen.samples += counts.floats + counts.histograms;
            seen.form = form;
            seen.at_ms = now_ms;
            seen.status = refusal.map_or(204, Refusal::status);
            seen.error = refusal
                .map(|refusal| (now_ms, refusal.clone()))
                .or(seen.error.take());
        }
    }

    /// Removes expired senders and errors if a sweep is due, and returns the current time.
    fn sweep(&mut self) -> i64 {
        let now_ms = clock::now_ms();
        if now_ms.abs_diff(self.swept_ms) >= SWEEP_INTERVAL_MS {
            self.swept_ms = now_ms;
            self.recent.retain(|_, seen| {
                seen.error
                    .take_if(|(at_ms, _)| now_ms.abs_diff(*at_ms) > RETENTION_MS);
                now_ms.abs_diff(seen.at_ms) <= RETENTION_MS
            });
        }
        now_ms
    }

    pub(super) fn write_metrics(&self, out: &mut Exposition) {
        for (result, (requests, _)) in Refusal::RESULTS.into_iter().zip(self.results) {
            out.sample(&PUSH_REQUESTS, &[("result", result)], requests as f64);
        }
        let totals = &self.totals;
        out.sample(&PUSH_SAMPLES, &[("type", "float")], totals.floats as f64);
        out.sample(
            &PUSH_SAMPLES,
            &[("type", "histogram")],
            totals.histograms as f64,
        );
        out.sample(&PUSH_INVALID_SAMPLES, &[], totals.invalid as f64);
    }

    /// The totals and a list of senders in JSON: first those that fail, then those with the most
    /// samples.
    pub(super) fn view(&mut self) -> Value {
        let now_ms = self.sweep();
        let mut all = Vec::from_iter(&self.recent);
        all.sort_unstable_by_key(|(sender, seen)| {
            (
                seen.status == 204,
                seen.error.is_none(),
                Reverse(seen.samples),
                *sender,
            )
        });
        let rows = all.iter().take(SHOWN_MAX).map(|(sender, seen)| {
            let error =
                |(at_ms, refusal): &(i64, Refusal)| json!({"atMs": at_ms, "text": refusal.to_string()});
            json!({
                "address": sender.address,
                "agent": sender.agent,
                "tenant": sender.tenant,
                "protocol": seen.form.map(Form::name),
                "samples": seen.samples,
                "atMs": seen.at_ms,
                "status": seen.status,
                "lastError": seen.error.as_ref().map(error),
            })
        });
        json!({
            "nowMs": now_ms,
            "samples": self.totals.floats + self.totals.histograms,
            "senderCount": all.len(),
            "senders": Vec::from_iter(rows),
        })
    }
}
