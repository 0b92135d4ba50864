//! Connects the real queues, concurrency limit and renewal of connections, as shards and `post` do.

use super::judge::Judge;
use super::receiver::{CANARY, Network, Post, TIMEOUT_MS};
use super::refusal::{Content, is_counter};
use super::{STEP_MS, Sample, World, scrape_of};
use crate::compress::request::{Compression, Form, uncompress};
use crate::compress::v2::rewrite::to_v1;
use crate::encode::wire::SeriesWalk;
use crate::internal::{
    EndpointQueue, OutgoingRequest, SampleAccounts, TenantPermits, Waiter, Watermarks,
};
use crate::post::pace::{Ended, Pace};
use crate::post::renewal::Renewal;
use crate::post::shared::{classify_load, requested_pause_us};
use crate::queue::cut::Splitter;
use crate::tests::bench::{Source, queue_options};
use crate::tests::model::{block, endpoint, map, target};
use crate::tests::wal::Wal;
use crate::{Message, Now, Request, SendResult};
use ringscrape_exposition::protobuf::Fields;
use ringscrape_model::otlp::{Encoding, Otlp, Transport};
use ringscrape_model::routing::Tenants;
use ringscrape_model::settings::{CompressionChoice, EndpointConfig, ProtobufMessage};
use ringscrape_wal::cursor::Part;
use ringscrape_wal::definition::{Family, FamilyKind};
use ringscrape_wal::scrape::{OptionalColumns, Position, SideTimestamp};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

/// The wall clock at the start, which leaves room for old timestamps.
const EPOCH_MS: u64 = 10 * 3_600_000;
/// How often the cursor is saved.
const SAVE_MS: u64 = 1_000;

/// A cursor and its parts.
type Saved = ((Position, Position), Vec<Part>);

struct Shard<'a> {
    wal: Wal,
    queue: EndpointQueue,
    judge: Judge<'a>,
    parts: Vec<Part>,
    saved: Saved,
    /// The closed fences by their ids, each with its targets and its position.
    fences: BTreeMap<u64, (Vec<u64>, Position)>,
    wake_ms: u64,
}

#[derive(Default)]
struct Client {
    renewal: Renewal,
    connected_ms: Option<u64>,
    token_ms: Option<u64>,
}

/// A request between its queue and its response.
struct UnderWay {
    shard: usize,
    outgoing: OutgoingRequest,
    samples: Vec<Sample>,
    first_ms: u64,
    /// The time of its permit, and that at which it was posted.
    permitted_us: u64,
    posted_ms: u64,
}

pub(super) struct Shards<'a> {
    world: &'a World,
    endpoint: EndpointConfig,
    tenant_permits: Arc<TenantPermits>,
    watermarks: Watermarks,
    sources: Vec<Source>,
    shards: Vec<Shard<'a>>,
    pace: Pace,
    client: Client,
    waiting: VecDeque<UnderWay>,
    permitted: VecDeque<UnderWay>,
    in_flight: BTreeMap<u64, UnderWay>,
    posted: u64,
    /// A single seed prints its requests.
    is_traced: bool,
}

fn endpoint_of(world: &World) -> EndpointConfig {
    let mut endpoint = endpoint();
    endpoint.compression = CompressionChoice::Auto;
    endpoint.queue.samples_per_send_max = 5 * world.plain_samples;
    if world.message == Message::V2 {
        endpoint.protobuf_message = ProtobufMessage::Version2;
    }
    endpoint.otlp = world.is_otlp.then_some(Otlp {
        spreads_targets: false,
        transport: Transport::Http,
        encoding: Encoding::None,
        bytes_per_send_max: 4 << 20,
    });
    endpoint.routing.tenants = world.tenants.map(|_| Tenants {
        label: "team".into(),
        header: "X-Scope-OrgID".into(),
        default: None,
        count_max: 9,
    });
    endpoint
}

impl<'a> Shards<'a> {
    pub(super) fn new(world: &'a World) -> Self {
        let mut all = Self {
            world,
            endpoint: endpoint_of(world),
            tenant_permits: Arc::default(),
            watermarks: Watermarks::default(),
            sources: Vec::from_iter((0..world.targets.len()).map(|key| source_of(world, key))),
            shards: Vec::new(),
            pace: Pace::new(1, 50).with_timeout(TIMEOUT_MS),
            client: Client::default(),
            waiting: VecDeque::new(),
            permitted: VecDeque::new(),
            in_flight: BTreeMap::new(),
            posted: 0,
            is_traced: std::env::var_os("RINGSCRAPE_TEST_SEED").is_some(),
        };
        for _ in 0..world.shards {
            let mut wal = Wal::new();
            wal.is_pushed = world.is_pushed;
            let saved = ((wal.end(), wal.end()), Vec::new());
            all.shards.push(Shard {
                queue: all.start(&saved, wal.end(), 0),
                wal,
                judge: Judge::new(world),
                parts: Vec::new(),
                saved,
                fences: BTreeMap::new(),
                wake_ms: 0,
            });
        }
        all
    }

    fn start(&self, (cursor, parts): &Saved, run_start: Position, now_ms: u64) -> EndpointQueue {
        let mut options = queue_options(self.endpoint.clone(), *cursor, run_start);
        options.isolation_requests_per_s = 100.0 / self.world.shards as f64;
        let sharing = (self.tenant_permits.clone(), self.world.shards);
        let mut queue = EndpointQueue::new(options, parts, sharing, now_of(now_ms));
        queue.join_watermarks(&self.watermarks, EPOCH_MS as i64, now_of(now_ms));
        queue
    }

    pub(super) fn scraped(&mut self, target: usize, samples: Range<Sample>, now_ms: u64) {
        let shard = &mut self.shards[target % self.world.shards];
        let mut scrape = scrape_of(&self.sources[target], samples, EPOCH_MS + now_ms);
        let refusal = self.world.refusal.as_ref();
        if refusal.is_some_and(|refusal| refusal.content == Content::OldTimestamps) {
            let old = SideTimestamp {
                index: 0,
                timestamp_ms: scrape.timestamp_ms - 2 * 3_600_000,
            };
            scrape.sides = Some(Box::new(OptionalColumns {
                timestamps: [old].into(),
                ..OptionalColumns::default()
            }));
        }
        let before = shard.wal.entries.len();
        shard.wal.append(scrape);
        for entry in &shard.wal.entries[before..] {
            let samples = entry.scrape.values.iter().map(|value| sample_of(*value));
            shard.judge.logged(samples, entry.position);
        }
        shard.wake_ms = 0;
    }

    pub(super) fn responded(
        &mut self,
        id: u64,
        result: &SendResult,
        network: &Network<'_>,
        now_ms: u64,
    ) {
        let ended = self.in_flight.remove(&id).unwrap();
        let request = &ended.outgoing.request;
        if self.is_traced {
            trace(&ended, result, now_ms);
        }
        let load = classify_load(result, ended.outgoing.is_isolated_failure);
        let bound = self.pace.bound();
        if self.world.tenants.is_none() {
            self.pace.ended(Ended {
                started_us: ended.permitted_us,
                ended_us: now_ms * 1_000,
                bytes: request.body.len() as u64,
                load,
                retry_after_us: requested_pause_us(load, result),
            });
        }
        if self.pace.bound() != bound {
            self.shards.iter_mut().for_each(|shard| shard.wake_ms = 0);
        }
        if result.status() != Some(204) {
            let Client {
                renewal,
                connected_ms,
                token_ms,
            } = &mut self.client;
            let time_ms = ended.posted_ms..now_ms;
            connected_ms.take_if(|_| renewal.should_reconnect(request.attempt, result, time_ms));
            token_ms.take_if(|_| renewal.should_renew_token(request.attempt, result, now_ms));
        }
        let shard = &mut self.shards[ended.shard];
        let elapsed_us = (now_ms - ended.posted_ms) * 1_000;
        let queue = &mut shard.queue;
        queue.on_result(request.id, result, elapsed_us, now_of(now_ms));
        let books = books_of(queue, now_ms);
        let judge = &mut shard.judge;
        judge.responded(request.id, result, books, network, now_ms);
        let tenant = ended.outgoing.tenant.as_deref().unwrap_or_default();
        judge.check_divisions(tenant, queue.paid_divisions(tenant));
        shard.wake_ms = 0;
    }

    pub(super) fn step(&mut self, network: &mut Network<'_>, now_ms: u64) {
        let is_now = |at_ms: u64| at_ms / STEP_MS == now_ms / STEP_MS;
        for (_, shard) in self.world.kills.iter().filter(|(at_ms, _)| is_now(*at_ms)) {
            self.kill(*shard, network, now_ms);
        }
        for (id, (time_ms, every)) in (0..).zip(&self.world.fences) {
            for shard in &mut self.shards {
                if is_now(time_ms.start) {
                    let targets = Vec::from_iter((0..self.sources.len() as u64).step_by(*every));
                    shard.queue.close_fence(id, &targets, shard.wal.end());
                    shard.fences.insert(id, (targets, shard.wal.end()));
                }
                if is_now(time_ms.end) {
                    shard.queue.open_fence(id, &[]);
                    shard.fences.remove(&id);
                    shard.wake_ms = 0;
                }
            }
        }
        for index in 0..self.shards.len() {
            if self.shards[index].wake_ms <= now_ms {
                self.poll(index, now_ms);
            }
            let shard = &mut self.shards[index];
            if now_ms.is_multiple_of(SAVE_MS) {
                shard.saved = (shard.queue.cursor(), shard.parts.clone());
                // A real shard is polled for its other work too.
                shard.wake_ms = shard.wake_ms.min(now_ms + 10 * SAVE_MS);
            }
        }
        self.post(network, now_ms);
    }

    fn kill(&mut self, index: usize, network: &mut Network<'_>, now_ms: u64) {
        if self.is_traced {
            eprintln!(
                "{now_ms} shard {index} is killed: {:?}",
                self.shards[index].saved
            );
        }
        self.waiting.retain(|way| way.shard != index);
        self.permitted.retain(|way| way.shard != index);
        for (id, _) in self.in_flight.extract_if(.., |_, way| way.shard == index) {
            network.abandon(id);
        }
        self.pace = Pace::new(1, 50).with_timeout(TIMEOUT_MS);
        self.shards[index].wal.segment += 1;
        let queue = self.start(
            &self.shards[index].saved,
            self.shards[index].wal.end(),
            now_ms,
        );
        let shard = &mut self.shards[index];
        shard.queue = queue;
        shard.parts = shard.saved.1.clone();
        shard.judge.killed();
        for (id, (targets, from)) in &shard.fences {
            shard.queue.close_fence(*id, targets, *from);
        }
        self.shards.iter_mut().for_each(|shard| shard.wake_ms = 0);
    }

    fn poll(&mut self, index: usize, now_ms: u64) {
        let shard = &mut self.shards[index];
        let free = shard.queue.requests_free(self.pace.bound());
        let mut out = Vec::new();
        let queue = &mut shard.queue;
        let polled = queue.poll(&mut shard.wal, now_of(now_ms), free, &mut out);
        shard.wake_ms = match polled.more {
            true => 0,
            false => polled.wake_at_ms.unwrap_or(u64::MAX),
        };
        if let Some(parts) = queue.take_parts() {
            shard.parts = parts;
        }
        let has_read_all = polled.at_end && queue.has_read_all();
        shard
            .judge
            .check_books(books_of(queue, now_ms), has_read_all);
        shard.judge.check_cursor(queue.cursor().0);
        for outgoing in out {
            let (samples, first_ms) = match self.world.is_otlp {
                true => points_of(&outgoing.request),
                false => samples_of(&outgoing.request),
            };
            assert_eq!(samples.len(), outgoing.request.samples as usize);
            shard.judge.check_fences(&samples, shard.fences.values());
            shard.judge.sent(&outgoing, &samples, now_ms);
            self.waiting.push_back(UnderWay {
                shard: index,
                outgoing,
                samples,
                first_ms,
                permitted_us: 0,
                posted_ms: 0,
            });
        }
    }

    /// Posts the requests that the limit allows. With tenants, the queues have their own limits.
    fn post(&mut self, network: &mut Network<'_>, now_ms: u64) {
        while let start_us = self.pace.next_start_us().max(now_ms * 1_000)
            && let count = self.in_flight.len() + self.permitted.len()
            && (self.world.tenants.is_some() || self.pace.may_start(start_us, count))
            && let Some(mut next) = self.waiting.pop_front()
        {
            next.permitted_us = start_us;
            self.permitted.push_back(next);
            self.pace.started(start_us, count + 1);
        }
        let paused_until_us = self.pace.paused_until_us();
        let is_due = |next: &mut UnderWay| paused_until_us.max(next.permitted_us) <= now_ms * 1_000;
        while let Some(mut next) = self.permitted.pop_front_if(is_due) {
            let request = &next.outgoing.request;
            let (form, bytes) = match self.world.is_otlp {
                // The limits are drawn for remote write.
                true => (
                    Form::v1(Compression::Snappy),
                    self.world.sample_bytes * next.samples.len() as f64,
                ),
                false => (request.form, request.body.len() as f64),
            };
            self.posted += 1;
            let post = Post {
                id: self.posted,
                form,
                bytes,
                canary_ms: (next.samples == [CANARY])
                    .then(|| next.first_ms as i64 - EPOCH_MS as i64),
                samples: next.samples.clone(),
                connected_ms: *self.client.connected_ms.get_or_insert(now_ms),
                token_ms: *self.client.token_ms.get_or_insert(now_ms),
            };
            network.post(post, now_ms);
            next.posted_ms = now_ms;
            self.in_flight.insert(self.posted, next);
        }
    }

    /// Whether all is sent, and no target is late any more.
    pub(super) fn are_drained(&self) -> bool {
        self.shards.iter().all(|shard| {
            let unacknowledged = shard
                .queue
                .unacknowledged(shard.wal.end(), true, Waiter::FOR_ALL);
            shard.queue.cursor().0 >= shard.wal.records_end()
                && shard.parts.is_empty()
                && unacknowledged == Some(Vec::new())
        })
    }
}

fn books_of(queue: &EndpointQueue, now_ms: u64) -> SampleAccounts {
    SampleAccounts::of(&queue.stats(), &queue.routing_stats(now_of(now_ms)))
}

fn trace(ended: &UnderWay, result: &SendResult, now_ms: u64) {
    let request = &ended.outgoing.request;
    let what = match ended.samples[..] {
        [CANARY] => "canary".to_owned(),
        ref all => format!("{} from {}", all.len(), all[0]),
    };
    eprintln!(
        "{}..{now_ms} shard {}: {what}, {} s old, attempt {}, {:?} {:?}: {} {}",
        ended.posted_ms,
        ended.shard,
        (EPOCH_MS + ended.posted_ms).saturating_sub(ended.first_ms) / 1_000,
        request.attempt,
        request.form.message,
        request.form.compression,
        result.status().unwrap_or(0),
        result.text(),
    );
}

fn now_of(now_ms: u64) -> Now {
    Now {
        monotonic_ms: now_ms,
        unix_ms: (EPOCH_MS + now_ms) as i64,
    }
}

/// With OTLP, some of a target's metrics are counters.
fn source_of(world: &World, key: usize) -> Source {
    let name = |index| format!("m{index}");
    let indexes = 0..world.targets[key].len();
    let series = indexes
        .clone()
        .map(|index| map(&[("__name__", &name(index))]));
    let counters = indexes.filter(|index| world.is_otlp && is_counter(*index));
    let counters = Vec::from_iter(counters.map(|index| Family {
        name: name(index).into(),
        kind: FamilyKind::Counter,
        ..Family::default()
    }));
    let mut labels = map(&[
        ("target", &format!("t{key}")),
        ("team", &world.tenant_of(key)),
    ]);
    labels.retain(|_, value| !value.is_empty());
    let names = Vec::from_iter(labels.keys().cloned());
    Source {
        target: target(key as u64, &labels),
        block: block(&names, &Vec::from_iter(series), &counters),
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
            .filter(|(number, _)| numbers.contains(number))
            .map(|(_, value)| value.bytes().unwrap())
    }
    let scopes = parts(&request.body, &[1]).flat_map(|message| parts(message, &[2]));
    let data = scopes
        .flat_map(|scope| parts(scope, &[2]))
        .flat_map(|message| parts(message, &[5, 7]));
    let samples = data.flat_map(|message| parts(message, &[1])).map(|point| {
        let mut fields = Fields::new(point).map(Result::unwrap);
        sample_of(
            fields
                .find(|(number, _)| *number == 4)
                .unwrap()
                .1
                .double()
                .unwrap(),
        )
    });
    let cut = Splitter::Points(Box::new(crate::otlp::request::PointSplitter::new(
        &request.body,
    )));
    (samples.collect(), first_ms(cut))
}

fn first_ms(mut cut: Splitter<'_>) -> u64 {
    cut.next();
    cut.kind_and_time().1 as u64
}

/// Reads only the values and the first timestamp, which is many times faster than `decode_body`.
fn samples_of(request: &Request) -> (Vec<Sample>, u64) {
    let mut raw = uncompress(&request.body, request.form.compression);
    if request.form.message == Message::V2 {
        raw = to_v1(&raw);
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
    (samples, first_ms(Splitter::new(&raw, Message::V1)))
}
