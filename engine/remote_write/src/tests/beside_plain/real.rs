//! Connects the real queues, concurrency limit and renewal of connections, as shards and `post` do.

use super::receiver::{CANARY, Network, Post, TIMEOUT_MS};
use super::refusal::{Content, is_counter};
use super::{Sample, Sender, World, scrape_of};
use crate::compress::request::{Compression, Form, uncompress};
use crate::compress::v2::rewrite::as_first_version;
use crate::encode::wire::SeriesWalk;
use crate::post::pace::{Ended, Pace};
use crate::post::renewal::Renewal;
use crate::post::shared::{asked_pause_us, load};
use crate::queue::cut::Cut;
use crate::tests::bench::{Source, queue_options, source};
use crate::tests::log::Log;
use crate::tests::model::{block, endpoint, map};
use crate::{Message, Now, Request, SendResult, ShardQueue};
use ringscrape_exposition::protobuf::Fields;
use ringscrape_model::otlp::{Encoding, Otlp, Transport};
use ringscrape_model::settings::{CompressionChoice, ProtobufMessage};
use ringscrape_wal::definition::{Family, FamilyKind};
use ringscrape_wal::scrape::{OptionalColumns, SideTimestamp};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

/// The wall clock at the start, which leaves room for old timestamps.
const EPOCH_MS: u64 = 10 * 3_600_000;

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
    epoch_ms: u64,
    /// With OTLP, the size that a sample counts as, since the limits are drawn for remote write.
    point_bytes: Option<f64>,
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
        let otlp = Otlp {
            spreads_targets: false,
            transport: Transport::Http,
            encoding: Encoding::None,
            bytes_per_send_max: 4 << 20,
        };
        let endpoint = endpoint.with_settings(|own| own.otlp = world.is_otlp.then_some(otlp));
        let epoch_ms = u64::from(world.is_otlp || world.refusal.is_some()) * EPOCH_MS;
        let shard = |_| {
            let mut log = Log::new();
            log.is_pushed = world.is_pushed;
            let mut options = queue_options(endpoint.clone(), (log.end(), log.end()), log.end());
            options.isolation_requests_per_s = 100.0 / world.shards as f64;
            let queue = ShardQueue::new(options, now_of(epoch_ms, 0)).deferring();
            Shard {
                log,
                queue,
                under_way: 0,
                wake_ms: 0,
            }
        };
        let sources = (0..)
            .zip(&world.targets)
            .map(|(key, own)| match world.is_otlp {
                true => with_counters(key, own.len()),
                false => source(key, own.len()),
            });
        Self {
            sources: sources.collect(),
            shards: (0..world.shards).map(shard).collect(),
            pace: Pace::new(1, 50).with_timeout(TIMEOUT_MS),
            client: Client::default(),
            waiting: VecDeque::new(),
            in_flight: BTreeMap::new(),
            permitted: VecDeque::new(),
            posted: 0,
            epoch_ms,
            point_bytes: world.is_otlp.then_some(world.sample_bytes),
            is_traced: std::env::var_os("RINGSCRAPE_TEST_SEED").is_some(),
        }
    }

    /// The request's samples, and the timestamp of the first.
    fn contents(&self, request: &Request) -> (Vec<Sample>, u64) {
        match self.point_bytes {
            Some(_) => points_of(request),
            None => samples_of(request),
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
        let mut scrape = scrape_of(&self.sources[target], samples, self.epoch_ms + now_ms);
        if world
            .refusal
            .as_ref()
            .is_some_and(|one| one.content == Content::OldTimestamps)
        {
            let timestamp_ms = scrape.timestamp_ms - 2 * 3_600_000;
            scrape.sides = Some(Box::new(OptionalColumns {
                timestamps: [SideTimestamp {
                    index: 0,
                    timestamp_ms,
                }]
                .into(),
                ..OptionalColumns::default()
            }));
        }
        shard.log.append(scrape);
        shard.wake_ms = 0;
    }

    fn answered(&mut self, id: u64, result: SendResult, now_ms: u64) {
        let (index, request, started_ms, started_us) = self.in_flight.remove(&id).unwrap();
        let (load, bound) = (
            load(&result, self.shards[index].queue.is_deferred(request.id)),
            self.pace.bound(),
        );
        if self.is_traced {
            let Request {
                samples,
                form,
                body,
                ..
            } = &request;
            let (bytes, status) = (body.len(), result.status().unwrap_or(0));
            let (all, first_ms) = self.contents(&request);
            let canary = if all == [CANARY] { "canary " } else { "" };
            let age_s = (self.epoch_ms + started_ms).saturating_sub(first_ms) / 1_000;
            eprintln!(
                "{started_ms}..{now_ms} shard {index}, limit {bound}: {samples} in {bytes} B {:?} {:?}: {status} {} @{canary}{age_s}",
                form.message,
                form.compression,
                result.text(),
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
        shard.queue.on_result(
            request.id,
            &result,
            elapsed_us,
            now_of(self.epoch_ms, now_ms),
        );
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
            let polled = shard.queue.poll(
                &mut shard.log,
                now_of(self.epoch_ms, now_ms),
                free,
                &mut out,
            );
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
            let (samples, first_ms) = self.contents(&request);
            assert_eq!(samples.len(), request.samples as usize);
            let post = Post {
                id: self.posted,
                form: self
                    .point_bytes
                    .map_or(request.form, |_| Form::v1(Compression::Snappy)),
                bytes: self.point_bytes.map_or(request.body.len() as f64, |bytes| {
                    bytes * samples.len() as f64
                }),
                canary_ms: (samples == [CANARY]).then(|| first_ms as i64 - self.epoch_ms as i64),
                samples,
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

fn now_of(epoch_ms: u64, now_ms: u64) -> Now {
    Now {
        monotonic_ms: now_ms,
        unix_ms: (epoch_ms + now_ms) as i64,
    }
}

fn with_counters(key: u64, series: usize) -> Source {
    let name = |index| format!("m{index}");
    let labels = Vec::from_iter((0..series).map(|index| map(&[("__name__", &name(index))])));
    let counters =
        Vec::from_iter(
            (0..series)
                .filter(|index| is_counter(*index))
                .map(|index| Family {
                    name: name(index).into(),
                    kind: FamilyKind::Counter,
                    ..Family::default()
                }),
        );
    Source {
        block: block(&["target".to_owned()], &labels, &counters),
        ..source(key, 0)
    }
}

fn sample_of(value: f64) -> Sample {
    if value.is_nan() {
        CANARY
    } else {
        value as Sample
    }
}

/// Like `samples_of`, for OTLP.
fn points_of(request: &Request) -> (Vec<Sample>, u64) {
    fn parts<'a>(message: &'a [u8], numbers: &[u64]) -> impl Iterator<Item = &'a [u8]> {
        let fields = Fields::new(message).map(Result::unwrap);
        fields
            .filter(|(own, _)| numbers.contains(own))
            .map(|(_, value)| value.bytes().unwrap())
    }
    let scopes = parts(&request.body, &[1]).flat_map(|one| parts(one, &[2]));
    let data = scopes
        .flat_map(|one| parts(one, &[2]))
        .flat_map(|one| parts(one, &[5, 7]));
    let samples = data.flat_map(|one| parts(one, &[1])).map(|point| {
        let mut fields = Fields::new(point).map(Result::unwrap);
        sample_of(
            fields
                .find(|(own, _)| *own == 4)
                .unwrap()
                .1
                .double()
                .unwrap(),
        )
    });
    let cut = Cut::Points(Box::new(crate::otlp::request::Cut::new(&request.body)));
    (samples.collect(), first_ms(cut))
}

fn first_ms(mut cut: Cut<'_>) -> u64 {
    cut.next();
    cut.kind_and_time().1 as u64
}

/// Reads only the values and the first timestamp, which is many times faster than `decode_body`.
fn samples_of(request: &Request) -> (Vec<Sample>, u64) {
    let mut raw = uncompress(&request.body, request.form.compression);
    if request.form.message == Message::V2 {
        raw = as_first_version(&raw);
    }
    let mut samples = Vec::new();
    for (whole, labels) in SeriesWalk::new(&raw) {
        let mut fields = &raw[labels.end..whole.end];
        while let [_, len, _, rest @ ..] = fields {
            let value = f64::from_le_bytes(*rest.first_chunk().unwrap());
            samples.push(sample_of(value));
            fields = &fields[2 + usize::from(*len)..];
        }
    }
    (samples, first_ms(Cut::new(&raw, Message::V1)))
}
