//! Connects the real queues, concurrency limit and renewal of connections, as shards and `post` do.

use super::receiver::{CANARY, Network, Post, TIMEOUT_MS};
use super::{Sample, Sender, World, scrape_of};
use crate::compress::request::uncompress;
use crate::compress::v2::rewrite::as_first_version;
use crate::encode::wire::SeriesWalk;
use crate::post::pace::{Ended, Pace};
use crate::post::renewal::Renewal;
use crate::post::shared::{asked_pause_us, load};
use crate::tests::bench::{Source, now_of, queue_options, source};
use crate::tests::log::Log;
use crate::tests::model::endpoint;
use crate::{Message, Request, SendResult, ShardQueue};
use ringscrape_model::settings::{CompressionChoice, ProtobufMessage};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

struct Shard {
    log: Log,
    queue: ShardQueue,
    under_way: u32,
    wake_ms: u64,
}

#[derive(Default)]
struct Client {
    renewal: Renewal,
    connected_ms: Option<u64>,
    token_ms: Option<u64>,
}

pub(super) struct Real {
    sources: Vec<Source>,
    shards: Vec<Shard>,
    pace: Pace,
    client: Client,
    waiting: VecDeque<(usize, Request)>,
    permitted: VecDeque<((usize, Request), u64)>,
    /// Each request's shard, its start, and the time of its permit.
    in_flight: BTreeMap<u64, (usize, Request, u64, u64)>,
    posted: u64,
    /// A single seed prints its requests.
    is_traced: bool,
}

impl Real {
    pub(super) fn new(world: &World) -> Self {
        let mut endpoint = endpoint();
        endpoint.compression = CompressionChoice::Auto;
        endpoint.queue.samples_per_send_max = 5 * world.plain_samples;
        if world.message == Message::V2 {
            endpoint.protobuf_message = ProtobufMessage::Version2;
        }
        let shard = |_| {
            let log = Log::new();
            let mut options = queue_options(endpoint.clone(), (log.end(), log.end()), log.end());
            options.isolation_requests_per_s = 100.0 / world.shards as f64;
            let queue = ShardQueue::new(options, now_of(0));
            Shard {
                log,
                queue,
                under_way: 0,
                wake_ms: 0,
            }
        };
        let sources = (0..)
            .zip(&world.targets)
            .map(|(key, own)| source(key, own.len()));
        Self {
            sources: sources.collect(),
            shards: (0..world.shards).map(shard).collect(),
            pace: Pace::new(1, 50).with_timeout(TIMEOUT_MS),
            client: Client::default(),
            waiting: VecDeque::new(),
            in_flight: BTreeMap::new(),
            permitted: VecDeque::new(),
            posted: 0,
            is_traced: std::env::var_os("RINGSCRAPE_TEST_SEED").is_some(),
        }
    }

    pub(super) fn failed(&self) -> u64 {
        self.shards
            .iter()
            .map(|one| one.queue.stats().samples_failed())
            .sum()
    }
}

impl Sender for Real {
    fn scraped(&mut self, world: &World, target: usize, samples: Range<Sample>, now_ms: u64) {
        let shard = &mut self.shards[target % world.shards];
        shard
            .log
            .append(scrape_of(&self.sources[target], samples, now_ms));
        shard.wake_ms = 0;
    }

    fn answered(&mut self, id: u64, result: SendResult, now_ms: u64) {
        let (index, request, started_ms, started_us) = self.in_flight.remove(&id).unwrap();
        let (load, bound) = (load(&result), self.pace.bound());
        if self.is_traced {
            let Request {
                samples,
                form,
                body,
                ..
            } = &request;
            let (bytes, status) = (body.len(), result.status().unwrap_or(0));
            eprintln!(
                "{started_ms}..{now_ms} shard {index}, limit {bound}: {samples} in {bytes} B {:?} {:?}: {status} {}",
                form.message,
                form.compression,
                result.text()
            );
        }
        self.pace.ended(Ended {
            started_us,
            ended_us: now_ms * 1_000,
            bytes: request.body.len() as u64,
            load,
            retry_after_us: asked_pause_us(load, &result),
        });
        if self.pace.bound() != bound {
            self.shards.iter_mut().for_each(|shard| shard.wake_ms = 0);
        }
        if result.status() != Some(204) {
            let Client {
                renewal,
                connected_ms,
                token_ms,
            } = &mut self.client;
            connected_ms.take_if(|_| {
                renewal.takes_new_connections(request.attempt, &result, started_ms..now_ms)
            });
            token_ms.take_if(|_| renewal.takes_new_token(request.attempt, &result, now_ms));
        }
        let (shard, elapsed_us) = (&mut self.shards[index], (now_ms - started_ms) * 1_000);
        shard
            .queue
            .on_result(request.id, &result, elapsed_us, now_of(now_ms));
        (shard.under_way, shard.wake_ms) = (shard.under_way - 1, 0);
    }

    fn step(&mut self, network: &mut Network<'_>, now_ms: u64) {
        for (index, shard) in self.shards.iter_mut().enumerate() {
            if shard.wake_ms > now_ms {
                continue;
            }
            let (free, mut out) = (
                self.pace.bound().saturating_sub(shard.under_way),
                Vec::new(),
            );
            let polled = shard
                .queue
                .poll(&mut shard.log, now_of(now_ms), free, &mut out);
            shard.wake_ms = if polled.more {
                0
            } else {
                polled.wake_at_ms.unwrap_or(u64::MAX)
            };
            shard.under_way += out.len() as u32;
            self.waiting
                .extend(out.into_iter().map(|request| (index, request)));
        }
        while let start_us = self.pace.next_start_us().max(now_ms * 1_000)
            && let count = self.in_flight.len() + self.permitted.len()
            && self.pace.may_start(start_us, count)
            && let Some(next) = self.waiting.pop_front()
        {
            self.permitted.push_back((next, start_us));
            self.pace.started(start_us, count + 1);
        }
        let is_due = |(_, start_us): &mut (_, u64)| {
            self.pace.paused_until_us().max(*start_us) <= now_ms * 1_000
        };
        while let Some(((shard, request), start_us)) = self.permitted.pop_front_if(is_due) {
            self.posted += 1;
            let post = Post {
                id: self.posted,
                form: request.form,
                bytes: request.body.len() as f64,
                samples: samples_of(&request),
                connected_ms: *self.client.connected_ms.get_or_insert(now_ms),
                token_ms: *self.client.token_ms.get_or_insert(now_ms),
            };
            network.post(post, now_ms);
            self.in_flight
                .insert(self.posted, (shard, request, now_ms, start_us));
        }
    }

    fn is_idle(&self) -> bool {
        self.shards
            .iter()
            .all(|one| one.queue.cursor().0 == one.log.end())
    }
}

/// Reads only the values, which is many times faster than `decode_body`.
fn samples_of(request: &Request) -> Vec<Sample> {
    let mut raw = uncompress(&request.body, request.form.compression);
    if request.form.message == Message::V2 {
        raw = as_first_version(&raw);
    }
    let mut samples = Vec::new();
    for (whole, labels) in SeriesWalk::new(&raw) {
        let mut fields = &raw[labels.end..whole.end];
        while let [_, len, _, rest @ ..] = fields {
            let value = f64::from_le_bytes(*rest.first_chunk().unwrap());
            samples.push(if value.is_nan() {
                CANARY
            } else {
                value as Sample
            });
            fields = &fields[2 + usize::from(*len)..];
        }
    }
    assert_eq!(samples.len(), request.samples as usize);
    samples
}
