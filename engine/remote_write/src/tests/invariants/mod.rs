//! Runs the queues of several shards against a random receiver, with kills, tenants and fences.
//!
//! The `judge` checks the sender's invariants at each step. How soon samples arrive is not judged
//! here, but in `stores`.
//!
//! Most seeds have a tenth of the default sizes, for the sender and the receiver alike.

mod judge;
mod receiver;
mod refusal;
mod shards;

use super::bench::{Rng, Source, source};
use crate::Message;
use crate::compress::request::{Compression, Compressor};
use crate::compress::v2::rewrite::to_v2;
use crate::encode::{Options, TargetLabels, encode, positions};
use receiver::{Behaviour, Network, Outage};
use refusal::{Content, Refusal};
use ringscrape_wal::scrape::Scrape;
use shards::Shards;
use std::ops::Range;
use std::panic::UnwindSafe;

const STEP_MS: u64 = 10;
/// Once the receiver takes everything, the queues get this long to drain.
const DRAIN_MS_MAX: u64 = 3_600_000;

/// A sample's number: its round of scrapes times the number of all series, plus its series.
type Sample = u32;

fn pick<T: Clone>(rng: &mut Rng, all: &[T]) -> T {
    all[rng.below(all.len() as u64) as usize].clone()
}

/// All that is drawn from a seed.
#[derive(Debug)]
struct World {
    seed: u64,
    /// Prometheus' `max_samples_per_send`, which is a fifth of ours.
    plain_samples: u32,
    shards: usize,
    message: Message,
    is_otlp: bool,
    is_pushed: bool,
    refusal: Option<Refusal>,
    interval_ms: u64,
    tenants: Option<usize>,
    /// When a shard is killed, and which.
    kills: Vec<(u64, usize)>,
    /// The time for which a fence is closed, and one in how many targets it holds.
    fences: Vec<(Range<u64>, usize)>,
    /// When the last round of scrapes has begun. From then on the receiver takes everything.
    scraping_ms: u64,
    /// The series of each target.
    targets: Vec<Range<u32>>,
    series: u32,
    /// What snappy makes of a sample in a plain request.
    sample_bytes: f64,
    /// The receiver before and after the outage.
    behaviours: [Behaviour; 2],
    outage: Outage,
}

impl World {
    fn new(seed: u64) -> Self {
        let rng = &mut Rng(seed);
        let plain_samples = if seed % 50 == 49 { 2_000 } else { 200 };
        let count = pick(rng, &[1, 2, 5, 20]);
        let mean = u64::from(plain_samples) * pick(rng, &[1, 3, 6, 12, 30]) / 3 / count;
        let mut targets = Vec::new();
        let mut series = 0;
        for _ in 0..count {
            let len = (2 + mean / 2 + rng.below(mean)) as u32;
            targets.push(series..series + len);
            series += len;
        }
        let outage = Outage::new(rng);
        let interval_ms = pick(rng, &[5_000, 10_000, 15_000, 30_000]).max(outage.time_ms.end / 30);
        let message = pick(rng, &[Message::V1, Message::V1, Message::V1, Message::V2]);
        let sample_bytes = sample_bytes(plain_samples.min(series), message);
        let load = f64::from(series) * 1_000.0 / interval_ms as f64;
        let first = Behaviour::new(rng, plain_samples, load, sample_bytes);
        let second = match rng.chance(50) {
            true => first.clone(),
            false => Behaviour::new(rng, plain_samples, load, sample_bytes),
        };
        let mut world = Self {
            seed,
            plain_samples,
            shards: pick(rng, &[1, 2, 4]),
            is_otlp: message == Message::V1 && rng.chance(25),
            is_pushed: rng.chance(20),
            refusal: None,
            tenants: rng.chance(30).then(|| pick(rng, &[1, 2, 5])),
            kills: Vec::new(),
            fences: Vec::new(),
            scraping_ms: outage.time_ms.end + 30_000,
            message,
            interval_ms,
            targets,
            series,
            sample_bytes,
            behaviours: [first, second],
            outage,
        };
        if rng.chance(60) {
            world.add_refusal(rng);
        }
        for _ in 0..pick(rng, &[0, 0, 1, 3]) {
            let shard = rng.below(world.shards as u64) as usize;
            world.kills.push((rng.below(world.scraping_ms), shard));
        }
        for _ in 0..pick(rng, &[0, 0, 1, 3]) {
            let from_ms = rng.below(world.scraping_ms);
            let time_ms = from_ms..from_ms + rng.below(120_000);
            world.fences.push((time_ms, pick(rng, &[1, 2, 3])));
        }
        world
    }

    fn add_refusal(&mut self, rng: &mut Rng) {
        let refusal = Refusal::new(rng, self);
        if let Content::Age(age_ms) = refusal.content {
            self.outage.time_ms.end += age_ms;
        }
        if rng.chance(70) {
            self.behaviours
                .iter_mut()
                .for_each(Behaviour::remove_limits);
        }
        self.scraping_ms = self.outage.time_ms.end + 180_000;
        self.refusal = Some(refusal);
    }

    /// The tenant of a target, which is empty without tenants.
    fn tenant_of(&self, target: usize) -> String {
        let name = |count| format!("team{}", target / self.shards % count);
        self.tenants.map_or_else(String::new, name)
    }

    /// Whether the receiver only has outages and limits that ask for a repeat.
    fn refuses_nothing(&self) -> bool {
        let is_harmless = |refusal: &Refusal| !refusal.is_final() && !refusal.stores_the_rest;
        self.refusal
            .as_ref()
            .is_none_or(|refusal| is_harmless(refusal) && !matches!(refusal.status, 403 | 405))
            && self.behaviours.iter().all(Behaviour::asks_for_repeats)
    }

    fn rounds(&self) -> u32 {
        self.scraping_ms.div_ceil(self.interval_ms) as u32
    }

    fn target_of(&self, sample: Sample) -> usize {
        self.targets
            .partition_point(|target| target.end <= sample % self.series)
    }

    fn scraped_ms(&self, sample: Sample) -> u64 {
        let phase_ms = self.target_of(sample) as u64 * self.interval_ms / self.targets.len() as u64;
        u64::from(sample / self.series) * self.interval_ms + phase_ms
    }

    fn run(&self) {
        let mut network = Network::new(self);
        let mut shards = Shards::new(self);
        let count = self.targets.len() as u64;
        let mut scrapes = (0..u64::from(self.rounds()) * count).peekable();
        for now_ms in (0..self.scraping_ms + DRAIN_MS_MAX).step_by(STEP_MS as usize) {
            while let Some(n) = scrapes.next_if(|n| n * self.interval_ms <= now_ms * count) {
                let first = (n / count) as u32 * self.series;
                let target = (n % count) as usize;
                let own = &self.targets[target];
                shards.scraped(target, first + own.start..first + own.end, now_ms);
            }
            for (id, result) in network.step(now_ms) {
                shards.responded(id, &result, &network, now_ms);
            }
            shards.step(&mut network, now_ms);
            if now_ms % 1_000 == 0 && scrapes.peek().is_none() && shards.are_drained() {
                assert!(
                    network.has_all() || !self.refuses_nothing(),
                    "samples are lost"
                );
                return;
            }
        }
        panic!("the queues do not drain");
    }
}

/// A scrape whose values are the samples' numbers, with random fractions.
fn scrape_of(source: &Source, mut samples: Range<Sample>, now_ms: u64) -> Scrape {
    source.scrape(now_ms as i64, || {
        let sample = samples.next().unwrap();
        f64::from(sample) + Rng(sample.into()).below(999_983) as f64 / 999_983.0
    })
}

fn sample_bytes(samples: u32, message: Message) -> f64 {
    let scrape = scrape_of(&source(0, samples as usize), 0..samples, 100_000);
    let mut raw = Vec::new();
    let labels = TargetLabels::new(&scrape.target);
    encode(
        &mut raw,
        &scrape,
        &labels,
        0..positions(&scrape),
        Options::default(),
        |_| None,
    );
    if message == Message::V2 {
        raw = to_v2(&raw);
    }
    Compressor::new().compress(&raw, Compression::Snappy).len() as f64 / f64::from(samples)
}

/// The seeds to run, which the environment may name.
fn seeds() -> Range<u64> {
    let number = |name| Some(std::env::var(name).ok()?.parse::<u64>().unwrap());
    let first = number("RINGSCRAPE_TEST_SENDER_FIRST").unwrap_or(0);
    match number("RINGSCRAPE_TEST_SEED") {
        Some(seed) => seed..seed + 1,
        None => first..first + number("RINGSCRAPE_TEST_SENDER_SEEDS").unwrap_or(400),
    }
}

/// The message with which `run` panics, if it does.
fn complaint_of(run: impl FnOnce() + UnwindSafe) -> Option<String> {
    let panic = std::panic::catch_unwind(run).err()?;
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or(panic.downcast_ref().copied()).unwrap_or_default();
    Some(text.to_owned())
}

#[test]
fn the_invariants_hold_for_any_receiver() {
    let complaint = |seed| {
        let world = World::new(seed);
        let text = complaint_of(|| world.run())?;
        Some(format!("seed {seed}: {text}: {world:?}"))
    };
    let half = |skip| Vec::from_iter(seeds().skip(skip).step_by(2).filter_map(complaint));
    let complaints = std::thread::scope(|scope| {
        let odd = scope.spawn(|| half(1));
        [half(0), odd.join().unwrap()].concat()
    });
    let count = complaints.len();
    assert!(count == 0, "{count} failed:\n{}", complaints.join("\n"));
}

/// With these seeds, samples are refused for their age, and then get a 413 or a 403 for being tried
/// in zstd.
#[test]
fn a_refusal_of_the_other_form_leaves_the_first_refusal_standing() {
    World::new(193_741_734).run();
    World::new(90_837_182).run();
}

/// With this seed, a sample gets 500 during an outage, and then a 500 with "Permanent error".
#[test]
fn a_refusal_needs_its_own_evidence_after_an_outage_with_the_same_status() {
    World::new(195_447_674).run();
}
