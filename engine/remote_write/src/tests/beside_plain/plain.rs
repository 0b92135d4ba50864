//! A sender that behaves as Prometheus does with `retry_on_http_429`. That keeps its connection and
//! token until a reload, which comes 20 s after the outage. Source:
//! storage/remote/queue_manager.go.

use super::receiver::{Network, Post};
use super::{Sample, Sender, World};
use crate::compress::request::Form;
use crate::{Compression, SendResult};
use std::collections::VecDeque;
use std::ops::Range;

#[derive(Debug, Default, Clone)]
struct Shard {
    queue: Vec<Sample>,
    /// The samples at the front of the queue that are being sent, and since when.
    sending: Option<(usize, u64)>,
    due_ms: u64,
    backoff_ms: u64,
}

pub(super) struct Plain<'a> {
    world: &'a World,
    repeats_4xx: bool,
    log: VecDeque<Sample>,
    shards: Vec<Shard>,
    wanted: usize,
    /// Fading sums of the samples sent, and of the seconds that this took.
    sent: (f64, f64),
    /// Resharding needs a recent success, and no recent retry.
    may_reshard_ms: Range<u64>,
}

impl<'a> Plain<'a> {
    pub(super) fn new(world: &'a World, repeats_4xx: bool) -> Self {
        let (log, shards, sent, may_reshard_ms) = Default::default();
        Self {
            world,
            repeats_4xx,
            log,
            shards,
            wanted: 1,
            sent,
            may_reshard_ms,
        }
    }
}

impl Sender for Plain<'_> {
    fn scraped(&mut self, _: &World, _: usize, samples: Range<Sample>, _: u64) {
        self.log.extend(samples);
    }

    fn answered(&mut self, id: u64, result: SendResult, now_ms: u64) {
        let shard = &mut self.shards[id as usize];
        let (code, asked_ms) = (result.status().unwrap_or(500), result.retry_after_ms());
        let refusal = self.world.refusal.as_ref();
        let is_refusal = refusal.is_some_and(|one| (one.status, one.text) == (code, result.text()));
        let is_repeated =
            self.repeats_4xx && code >= 400 && !is_refusal && !result.text().contains("order");
        // OTLP does not repeat a 500.
        let is_final = self.world.is_otlp && code == 500 && is_refusal;
        if (code >= 500 && !is_final) || code == 429 || is_repeated {
            let pause_ms = asked_ms.unwrap_or(shard.backoff_ms.max(30));
            (shard.due_ms, shard.backoff_ms) = (now_ms + pause_ms, (2 * pause_ms).min(5_000));
            self.may_reshard_ms.start = self.may_reshard_ms.start.max(now_ms + 2 * pause_ms);
        } else if let Some((count, since_ms)) = shard.sending.take() {
            shard.queue.drain(..count);
            (shard.due_ms, shard.backoff_ms) = (now_ms + 5_000, 0);
            self.sent = (
                self.sent.0 + count as f64,
                self.sent.1 + (now_ms - since_ms) as f64 / 1e3,
            );
            self.may_reshard_ms.end = now_ms + 10_000;
        }
    }

    fn step(&mut self, network: &mut Network<'_>, now_ms: u64) {
        let (world, full, count) = (
            self.world,
            self.world.plain_samples as usize,
            self.shards.len(),
        );
        if now_ms.is_multiple_of(10_000) && self.may_reshard_ms.contains(&now_ms) {
            let load = f64::from(world.series) * 1e3 / world.interval_ms as f64;
            let pending =
                (self.shards.iter()).fold(self.log.len(), |sum, it| sum + it.queue.len()) as f64;
            let wanted = (self.sent.1 / self.sent.0 * (load + 0.05 * pending)).ceil();
            if wanted > 1.3 * count as f64 || (wanted < 0.7 * count as f64 && pending < 10.0 * load)
            {
                self.wanted = (wanted as usize).clamp(1, 50);
            }
            self.sent = (0.8 * self.sent.0, 0.8 * self.sent.1);
        }
        let is_resharding = self.wanted != count;
        if is_resharding && self.shards.iter().all(|shard| shard.queue.is_empty()) {
            self.shards = vec![Shard::default(); self.wanted];
        }
        while let Some(sample) = self.log.front().filter(|_| !is_resharding)
            && let queue = &mut self.shards[(sample % world.series) as usize % count].queue
            && queue.len() < 6 * full
        {
            queue.extend(self.log.pop_front());
        }
        for (id, shard) in (0..).zip(&mut self.shards) {
            let is_ready = shard.sending.is_none() && (is_resharding || shard.queue.len() >= full);
            if !shard.queue.is_empty() && (is_ready || shard.due_ms <= now_ms) {
                let (count, _) = *shard
                    .sending
                    .get_or_insert((shard.queue.len().min(full), now_ms));
                let form = Form {
                    message: world.message,
                    compression: Compression::Snappy,
                };
                let (bytes, samples) = (
                    count as f64 * world.sample_bytes,
                    shard.queue[..count].to_vec(),
                );
                let token_ms = now_ms.saturating_sub(20_000);
                network.post(
                    Post {
                        id,
                        form,
                        bytes,
                        samples,
                        canary_ms: None,
                        connected_ms: token_ms,
                        token_ms,
                    },
                    now_ms,
                );
                shard.due_ms = u64::MAX;
            }
        }
    }

    fn is_idle(&self) -> bool {
        self.log.is_empty() && self.shards.iter().all(|shard| shard.queue.is_empty())
    }
}
