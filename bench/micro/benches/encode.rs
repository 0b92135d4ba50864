//! Measures encoding scrapes as compressed remote write requests, with a memory copy as baseline.
//!
//! The request sizes are printed once, in bytes per sample.

use std::hint::black_box;
use std::sync::Arc;

use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, Criterion, Throughput, criterion_group, criterion_main};
use ringscrape_engine::remote_write::construct::Template;
use ringscrape_engine::remote_write::encode::{Options, TargetLabels, encode, positions};
use ringscrape_engine::remote_write::metadata::Metadata;
use ringscrape_engine::remote_write::references::References;
use ringscrape_engine::remote_write::request::{Compression, Compressor, Form, OpenRequest};
use ringscrape_micro::{Logged, START_MS, kube_like, node_like};
use ringscrape_wal::definition::{Block, Id};
use ringscrape_wal::scrape::Scrape;

const SAMPLES: usize = 1_000;
/// The number of scrapes in a request, each from a different target.
const SCRAPES: u32 = 10;

/// The scrapes of one request, all from targets with the same series.
struct Batch {
    scrapes: Vec<(Arc<Scrape>, TargetLabels)>,
    references: Vec<(Id, Arc<References>)>,
    samples: u32,
}

impl Batch {
    fn new(body: &str, of_target: fn(&Logged, &Scrape, u32) -> Arc<Scrape>) -> Self {
        let logged = Logged::new(body);
        let first = logged.scrape(body, START_MS);
        let scrapes: Vec<_> = (0..SCRAPES)
            .map(|number| {
                let scrape = of_target(&logged, &first, number);
                let labels = TargetLabels::new(&scrape.target);
                (scrape, labels)
            })
            .collect();
        let mut metadata = Metadata::default();
        metadata.observe(&first.layout);
        let runs = first.layout.runs.iter();
        let references = runs.map(|run| {
            let family = |name: &str| metadata.family(&run.block.families, name);
            let references = References::new(&run.block, family).expect("BUG: malformed labels");
            (run.block.id, Arc::new(references))
        });
        Self {
            references: references.collect(),
            samples: SCRAPES * positions(&first),
            scrapes,
        }
    }

    fn plain(&self, request: &mut Vec<u8>) {
        request.clear();
        for (scrape, labels) in &self.scrapes {
            let range = 0..positions(scrape);
            encode(request, scrape, labels, range, Options::default(), |_| None);
        }
    }

    fn encode(&self, request: &mut OpenRequest, template: impl Fn(&Block) -> Template) {
        for (scrape, labels) in &self.scrapes {
            let range = 0..positions(scrape);
            request.encode(scrape, labels, range, Options::default(), |block| {
                template(block)
            });
        }
    }

    fn encode_v2(&self, request: &mut OpenRequest) {
        self.encode(request, |block| {
            let found = self.references.iter().find(|(id, _)| *id == block.id);
            Template {
                references: found.map(|(_, references)| references.clone()),
                ..Template::default()
            }
        });
    }
}

/// Benchmarks 2.0 requests, with and without reusing the previous request's symbols.
fn v2_benches(
    group: &mut BenchmarkGroup<'_, WallTime>,
    name: &str,
    batch: &Batch,
    compression: Compression,
    compressor: &mut Compressor,
) {
    let form = compression.name();
    let mut request = OpenRequest::new(Form::v2(compression));
    group.bench_function(format!("{name}/2.0 {form}"), |bench| {
        bench.iter(|| {
            batch.encode_v2(&mut request);
            request.finish(compressor)
        });
    });
    group.bench_function(format!("{name}/2.0 new symbols {form}"), |bench| {
        bench.iter(|| {
            request.clear();
            batch.encode_v2(&mut request);
            request.finish(compressor)
        });
    });
    request.clear();
    batch.encode_v2(&mut request);
    let each = |len: usize| len as f64 / f64::from(batch.samples);
    let raw_len = each(request.raw_len());
    eprintln!("encode/{name}/2.0 write: {raw_len:.2} bytes a sample");
    let len = each(request.finish(compressor).len());
    eprintln!("encode/{name}/2.0 {form}: {len:.2} bytes a sample");
}

fn encode_benches(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("encode");
    let mut compressor = Compressor::new();
    let node = node_like(SAMPLES, 1);
    let kube = kube_like(SAMPLES, 1);
    for (name, batch) in [
        ("node replicas", Batch::new(&node, Logged::of_another)),
        ("node pods", Batch::new(&node, Logged::of_a_pod)),
        ("kube pods", Batch::new(&kube, Logged::of_a_pod)),
    ] {
        group.throughput(Throughput::Elements(u64::from(batch.samples)));
        let mut plain = Vec::new();
        group.bench_function(format!("{name}/write"), |bench| {
            bench.iter(|| batch.plain(black_box(&mut plain)));
        });
        batch.plain(&mut plain);
        let size = |form: &str, len: usize| {
            let each = len as f64 / f64::from(batch.samples);
            eprintln!("encode/{name}/{form}: {each:.2} bytes a sample");
        };
        size("write", plain.len());
        for compression in [Compression::Snappy, Compression::Zstd] {
            let form = compression.name();
            let mut request = OpenRequest::new(Form::v1(compression));
            let mut write = || {
                batch.encode(&mut request, |_| Template::default());
                request.finish(&mut compressor)
            };
            // The first request fills the dictionary.
            write();
            group.bench_function(format!("{name}/{form}"), |bench| bench.iter(&mut write));
            size(form, write().len());
        }
        for compression in [Compression::Snappy, Compression::Zstd] {
            v2_benches(&mut group, name, &batch, compression, &mut compressor);
        }
        group.bench_function(format!("{name}/library snappy"), |bench| {
            bench.iter(|| compressor.compress(black_box(&plain), Compression::Snappy));
        });
        let len = compressor.compress(&plain, Compression::Snappy).len();
        size("library snappy", len);
        for level in [-1, 1] {
            let mut context = zstd::bulk::Compressor::new(level).expect("BUG: invalid zstd level");
            let label = format!("library zstd {level}");
            group.bench_function(format!("{name}/{label}"), |bench| {
                bench.iter(|| context.compress(black_box(&plain)));
            });
            let len = context.compress(&plain).map_or(0, |body| body.len());
            size(&label, len);
        }
        let mut copy = vec![0; plain.len()];
        group.bench_function(format!("{name}/copy"), |bench| {
            bench.iter(|| {
                copy.copy_from_slice(black_box(&plain));
                black_box(copy[0])
            });
        });
    }
    group.finish();
}

criterion_group!(benches, encode_benches);
criterion_main!(benches);
