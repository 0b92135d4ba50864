//! Measures matching a body against the cached text of its target.
//!
//! - `steady`: all lines are known.
//! - `churn_5_percent`: 5 % of the lines are new in each scrape.
//! - `first`, `first_replica`: a new target, without and with a known replica.
//! - `cold_like`, `cold_unlike`: too many targets for the CPU caches, with equal or distinct text.
//! - `floor`: the baseline, which only compares text and parses numbers.

use std::hint::black_box;

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use ringscrape_engine::parse::{Dialect, Next, next_piece, plain_value};
use ringscrape_micro::{Scraper, churned, kube_like, node_like, unknown_target};

const SAMPLES: usize = 1_000;
const LIKE_TARGETS: usize = 1_000;
const UNLIKE_TARGETS: usize = 200;
/// The number of warm-up scrapes of each target, after which text that no other target shares has
/// been evicted from the shared text cache.
const WARM_ROUNDS: usize = 12;

/// Returns the text between the sample values of `body`, concatenated, and the offset at which each
/// piece of that text ends.
fn prefixes(body: &[u8]) -> (Vec<u8>, Vec<usize>) {
    let mut text = Vec::new();
    let mut ends = Vec::new();
    let mut rest = body;
    while let Ok(Next::Sample(piece)) = next_piece(Dialect::Text, rest, true) {
        text.extend_from_slice(piece.prefix);
        ends.push(text.len());
        rest = &rest[piece.len..];
    }
    (text, ends)
}

/// Compares `body` with `text`, the cached text between its sample values, and parses the values.
/// Returns their sum, or `None` on a mismatch.
fn walk(text: &[u8], ends: &[usize], body: &[u8]) -> Option<f64> {
    let mut start = 0;
    let mut at = 0;
    let mut sum = 0.0;
    for &end in ends {
        let prefix = &text[start..end];
        if !body.get(at..)?.starts_with(prefix) {
            return None;
        }
        at += prefix.len();
        let (value, used) = plain_value(body, at)?;
        at += used;
        sum += value;
        start = end;
    }
    Some(sum)
}

fn match_benches(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("match");
    for (name, first, second) in [
        ("node", node_like(SAMPLES, 1), node_like(SAMPLES, 99)),
        ("kube", kube_like(SAMPLES, 1), kube_like(SAMPLES, 99)),
    ] {
        let (text, ends) = prefixes(first.as_bytes());
        group.throughput(Throughput::Elements(ends.len() as u64));
        group.bench_function(format!("{name}/steady"), |bench| {
            let mut scraper = Scraper::default();
            scraper.scrape(&first);
            let matched = scraper.scrape(&second);
            assert_eq!(matched as usize, ends.len(), "all lines match");
            let mut bodies = [&first, &second].into_iter().cycle();
            bench.iter(|| bodies.next().map(|body| scraper.scrape(black_box(body))));
        });
        group.bench_function(format!("{name}/churn_5_percent"), |bench| {
            let mut scraper = Scraper::default();
            let bodies = [churned(&first, 3), churned(&second, 11)];
            let mut bodies = bodies.iter().cycle();
            bench.iter(|| bodies.next().map(|body| scraper.scrape(black_box(body))));
        });
        group.bench_function(format!("{name}/first"), |bench| {
            bench.iter(|| Scraper::default().scrape(black_box(&first)));
        });
        group.bench_function(format!("{name}/first_replica"), |bench| {
            let mut scraper = Scraper::default();
            scraper.scrape(&first);
            bench.iter(|| {
                scraper.state = unknown_target();
                scraper.scrape(black_box(&first))
            });
        });
        let own = |number: usize, body: &str| body.replace("=\"", &format!("=\"{number}-"));
        for (kind, count) in [("like", LIKE_TARGETS), ("unlike", UNLIKE_TARGETS)] {
            let mut scraper = Scraper::default();
            let bodies: Vec<_> = match kind {
                "like" => vec![first.clone(); 8],
                _ => (0..count).map(|number| own(number, &first)).collect(),
            };
            let mut states: Vec<_> = (0..count).map(|_| unknown_target()).collect();
            let mut next = 0;
            let mut scrape = |sweep: bool| {
                std::mem::swap(&mut scraper.state, &mut states[next]);
                let matched = scraper.scrape(&bodies[next % bodies.len()]);
                std::mem::swap(&mut scraper.state, &mut states[next]);
                next = (next + 1) % count;
                if sweep && next == 0 {
                    scraper.tables.sweep();
                }
                matched
            };
            (0..WARM_ROUNDS * count).for_each(|_| {
                scrape(true);
            });
            group.bench_function(format!("{name}/cold_{kind}"), |bench| {
                bench.iter(|| scrape(false));
            });
        }
        group.bench_function(format!("{name}/floor"), |bench| {
            bench.iter(|| {
                walk(&text, &ends, black_box(second.as_bytes())).expect("BUG: other text")
            });
        });
    }
    group.finish();
}

criterion_group!(benches, match_benches);
criterion_main!(benches);
