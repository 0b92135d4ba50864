//! Measures writes, listings and membership changes with 10,000 stored configurations.
//!
//! Each must stay below 100 ms on one core.
//!
//! - `put` is a whole request without HTTP and the store's I/O. `first put` follows a bulk load.
//! - `reshard` reassigns the targets when a tenth of the nodes joins or leaves: once when all nodes
//!   have confirmed the change, and once when it takes effect.
//! - `read` parses all configurations, and `arrive` applies the parsed configurations.

use std::hint::black_box;

use criterion::{BatchSize, Criterion, criterion_group, criterion_main};
use ringscrape_engine::ConfigTrial;

const CONFIGS: usize = 10_000;
const TARGETS_OF_EACH: usize = 5;

fn configs(c: &mut Criterion) {
    let mut group = c.benchmark_group("configs");
    group.sample_size(10);
    let fresh = || ConfigTrial::new(CONFIGS, TARGETS_OF_EACH, 1);
    group.bench_function("first put", |b| {
        b.iter_batched_ref(
            fresh,
            |trial| black_box(trial.put(0)),
            BatchSize::PerIteration,
        );
    });
    group.bench_function("arrive", |b| {
        b.iter_batched_ref(
            || ConfigTrial::stored(CONFIGS),
            |trial| black_box(trial.rebuild()),
            BatchSize::PerIteration,
        );
    });
    let mut trial = fresh();
    group.bench_function("read", |b| b.iter(|| black_box(trial.read())));
    let mut index = 0;
    group.bench_function("put", |b| {
        b.iter(|| {
            index = (index + 7_919) % CONFIGS;
            black_box(trial.put(index))
        });
    });
    group.bench_function("rebuild", |b| b.iter(|| black_box(trial.rebuild())));
    group.bench_function("list: names", |b| b.iter(|| black_box(trial.list())));
    for (name, limit, has_contents) in [
        ("list: page of 1,000", 1_000, false),
        ("list: details", CONFIGS, false),
        ("list: as many contents as a page has", CONFIGS, true),
    ] {
        group.bench_function(name, |b| {
            b.iter(|| black_box(trial.page(limit, has_contents)));
        });
    }
    let mut nodes = 10;
    trial.reshard(nodes);
    for (nth, name) in ["reshard: agreed", "reshard: in effect"].iter().enumerate() {
        group.bench_function(*name, |b| {
            b.iter_custom(|rounds| {
                let round = |_| {
                    nodes = 21 - nodes;
                    trial.reshard(nodes)[nth]
                };
                (0..rounds).map(round).sum()
            });
        });
    }
    group.finish();
}

criterion_group!(benches, configs);
criterion_main!(benches);
