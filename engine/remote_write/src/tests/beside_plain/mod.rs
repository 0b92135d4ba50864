//! Runs the real sender and a plain one against the same random receiver, and checks that the real
//! one is never worse.
//!
//! The real sender must deliver every sample, at most 30 s later than the plain one. Prometheus
//! drops what gets a 4xx, and so seems to catch up. Where it would, the time to meet is that of the
//! same plain sender repeating these requests.
//!
//! Most seeds have a tenth of the default sizes, for both senders and the receiver alike.

mod plain;
mod real;
mod receiver;
mod refusal;
mod refusing;

use super::bench::{Rng, Source, source};
use crate::compress::request::{Compression, Compressor};
use crate::compress::v2::rewrite::as_second_version;
use crate::encode::{Options, TargetLabels, encode, positions};
use crate::{Message, SendResult};
use plain::Plain;
use real::Real;
use receiver::{Behaviour, Network, Outage};
use refusal::Refusal;
use ringscrape_wal::scrape::Scrape;
use std::ops::Range;

const STEP_MS: u64 = 10;
const LATER_MS_MAX: u64 = 30_000;
const RUN_MS_MAX: u64 = 3_600_000;
/// A run with a refusal ends when no sample has arrived for this long after the last scrape.
const SILENCE_MS_MAX: u64 = 120_000;

/// A sample's number: its round of scrapes times the number of all series, plus its series.
type Sample = u32;

trait Sender {
    fn scraped(&mut self, world: &World, target: usize, samples: Range<Sample>, now_ms: u64);
    fn answered(&mut self, id: u64, result: SendResult, now_ms: u64);
    fn step(&mut self, network: &mut Network<'_>, now_ms: u64);
    fn is_idle(&self) -> bool;
}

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
    /// When the last round of scrapes has begun.
    scraping_ms: u64,
    /// The series of each target.
    targets: Vec<Range<u32>>,
    series: u32,
    invalid: Option<u32>,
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
        let (mut targets, mut series) = (Vec::new(), 0);
        for _ in 0..count {
            let len = (2 + mean / 2 + rng.below(mean)) as u32;
            targets.push(series..series + len);
            series += len;
        }
        let interval_ms = pick(rng, &[5_000, 10_000, 15_000, 30_000]);
        let message = pick(rng, &[Message::V1, Message::V1, Message::V1, Message::V2]);
        let sample_bytes = sample_bytes(plain_samples.min(series), message);
        let load = f64::from(series) * 1_000.0 / interval_ms as f64;
        let first = Behaviour::new(rng, plain_samples, load, sample_bytes);
        let second = match rng.chance(50) {
            true => first.clone(),
            false => Behaviour::new(rng, plain_samples, load, sample_bytes),
        };
        let (shards, outage) = (pick(rng, &[1, 2, 4]), Outage::new(rng));
        Self {
            seed,
            plain_samples,
            shards,
            is_otlp: false,
            is_pushed: false,
            refusal: None,
            scraping_ms: outage.time_ms.end + 30_000,
            message,
            interval_ms,
            targets,
            series,
            invalid: None,
            sample_bytes,
            behaviours: [first, second],
            outage,
        }
    }

    fn rounds(&self) -> u32 {
        self.scraping_ms.div_ceil(self.interval_ms) as u32
    }

    fn target_of(&self, sample: Sample) -> usize {
        self.targets
            .partition_point(|own| own.end <= sample % self.series)
    }

    fn scraped_ms(&self, sample: Sample) -> u64 {
        let phase_ms = self.target_of(sample) as u64 * self.interval_ms / self.targets.len() as u64;
        u64::from(sample / self.series) * self.interval_ms + phase_ms
    }

    /// Returns the time at which the receiver has all valid samples, if it ever does.
    fn run(&self, sender: &mut impl Sender) -> Option<u64> {
        let network = self.play(sender);
        network.has_all().then_some(network.latest_ms)
    }

    fn play(&self, sender: &mut impl Sender) -> Network<'_> {
        let (mut network, count) = (Network::new(self), self.targets.len() as u64);
        let mut scrapes = (0..u64::from(self.rounds()) * count).peekable();
        for now_ms in (0..RUN_MS_MAX).step_by(STEP_MS as usize) {
            while let Some(n) = scrapes.next_if(|n| n * self.interval_ms <= now_ms * count) {
                let (first, target) = ((n / count) as u32 * self.series, (n % count) as usize);
                let own = &self.targets[target];
                sender.scraped(self, target, first + own.start..first + own.end, now_ms);
            }
            for (id, result) in network.step(now_ms) {
                sender.answered(id, result, now_ms);
            }
            sender.step(&mut network, now_ms);
            let is_silent = self.refusal.is_some() && now_ms > network.latest_ms + SILENCE_MS_MAX;
            let may_end = now_ms % 10_000 == 0 && scrapes.peek().is_none();
            if network.has_all() || (may_end && (is_silent || sender.is_idle())) {
                break;
            }
        }
        network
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
    let (mut raw, labels) = (Vec::new(), TargetLabels::new(&scrape.target));
    encode(
        &mut raw,
        &scrape,
        &labels,
        0..positions(&scrape),
        Options::default(),
        |_| None,
    );
    if message == Message::V2 {
        raw = as_second_version(&raw);
    }
    Compressor::new().compress(&raw, Compression::Snappy).len() as f64 / f64::from(samples)
}

/// Runs `check` for one in `every` of `count` seeds, and fails with those that it complains of.
fn for_seeds(every: usize, count: u64, check: impl Fn(World) -> Result<(), String> + Sync) {
    let number = |name| {
        std::env::var(name)
            .ok()
            .map(|text| text.parse::<u64>().unwrap())
    };
    let seeds = match number("RINGSCRAPE_TEST_SEED") {
        Some(seed) => seed..seed + 1,
        None => {
            let first = number("RINGSCRAPE_TEST_SENDER_FIRST").unwrap_or(0);
            first..first + number("RINGSCRAPE_TEST_SENDER_SEEDS").unwrap_or(count)
        }
    };
    let complaint = |seed| {
        check(World::new(seed))
            .err()
            .map(|text| format!("seed {seed}: {text}"))
    };
    let half = |skip| {
        Vec::from_iter(
            seeds
                .clone()
                .step_by(every)
                .skip(skip)
                .step_by(2)
                .filter_map(complaint),
        )
    };
    let complaints = std::thread::scope(|scope| {
        let odd = scope.spawn(|| half(1));
        [half(0), odd.join().unwrap()].concat()
    });
    assert!(
        complaints.is_empty(),
        "{} failed:\n{}",
        complaints.len(),
        complaints.join("\n")
    );
}

fn compare(world: World) -> Result<(), String> {
    let mut real = Real::new(&world);
    let real_ms = world.run(&mut real);
    let plain_ms = (world.run(&mut Plain::new(&world, false)))
        .or_else(|| world.run(&mut Plain::new(&world, true)));
    let is_in_time = |real_ms| plain_ms.is_none_or(|plain_ms| real_ms <= plain_ms + LATER_MS_MAX);
    match (real_ms.is_some_and(is_in_time), real.failed()) {
        (true, 0) => Ok(()),
        (_, failed) => Err(format!(
            "{real_ms:?} ms against {plain_ms:?}, {failed} dropped: {world:?}"
        )),
    }
}

#[test]
fn the_real_sender_is_never_worse_than_a_plain_one() {
    for_seeds(1, 500, compare);
}

#[test]
fn it_is_no_worse_with_pushed_samples() {
    for_seeds(5, 500, |world| {
        compare(World {
            is_pushed: true,
            ..world
        })
    });
}

#[test]
fn rare_receivers_make_it_no_worse_either() {
    for (seed, what) in [
        (5_000_482, "zstd gets 413 on a thin link"),
        (5_000_522, "a backlog in zstd would fill a thin link"),
        (5_004_346, "a scrape is a little larger than the burst"),
        (5_004_610, "all targets are deferred at a rate limit"),
        (5_004_766, "a rate limit answers 413"),
        (5_009_696, "a short outage answers 413"),
        (9_000_127, "batches in zstd are left after the fallback"),
        (83_118_842, "a canary passes in 1.0, and 2.0 is gone"),
    ] {
        assert_eq!(compare(World::new(seed)), Ok(()), "{what}");
    }
}

#[test]
fn an_invalid_series_costs_no_other_sample_whatever_else_is_wrong() {
    for_seeds(5, 500, |mut world| {
        world.invalid = Some(Rng(world.seed).below(world.series.into()) as u32);
        let mut real = Real::new(&world);
        let done = world.run(&mut real).map(drop);
        done.ok_or_else(|| {
            format!(
                "{} dropped in {} rounds: {world:?}",
                real.failed(),
                world.rounds()
            )
        })
    });
}
