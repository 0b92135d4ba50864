//! Checks what the compressor keeps for which targets, and what that gains.

use super::compress::Batch;
use super::model::{LabelMap, block, layout, map, scrape, target, whole};
use crate::compress::fuzz::make_common;
use crate::compress::request::{Compression, Compressor, Form, OpenRequest, uncompress};
use crate::compress::template::Template;
use crate::encode::{Options, TargetLabels};
use ringscrape_wal::definition::{Block, Prefer, Run};
use ringscrape_wal::scrape::{Scrape, SideTimestamp};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use xxhash_rust::xxh3::xxh3_64;

fn random(seed: u64) -> u64 {
    xxh3_64(&seed.to_le_bytes())
}

/// A scrape of a host with blocks of its own. It lacks a tenth of its program's handlers, and its
/// labels have lengths of their own. `own` is a label value in all of its series.
fn host(key: u64, own: &str) -> Scrape {
    let names = ["instance", "job", "pod"].map(str::to_owned);
    let family = |family: u64| {
        let name = format!("app_{:x}_seconds_bucket", random(family) >> (family * 3));
        let handlers = (0..10).filter(|handler| !random(key << 8 | handler).is_multiple_of(10));
        let series = handlers.flat_map(|handler| {
            let handler = format!("/api/{:x}", random(handler) >> (5 * handler));
            let labels = |le| {
                [
                    ("__name__", &*name),
                    ("handler", &handler),
                    ("le", le),
                    ("zone", own),
                ]
            };
            ["0.1", "0.25", "1.0", "+Inf"].map(|le| map(&labels(le)))
        });
        whole(&block(&names, &Vec::<LabelMap>::from_iter(series), &[]))
    };
    let instance = format!("10.0.{}.{}:9100", random(key) % 200, key);
    let pod = format!("app-{:x}", random(key) >> (key % 5 * 8));
    let labels = [("instance", &*instance), ("job", "app"), ("pod", &*pod)];
    let mut scrape = scrape(key, &labels, &layout(&Vec::from_iter((0..8).map(family))));
    for (value, at) in scrape.values.iter_mut().zip(0..) {
        *value = (random(key << 16 | at) % 4_000).saturating_sub(3_000) as f64;
    }
    scrape
}

/// Sends the scrapes in requests of five. Returns, for snappy and zstd, the last body's size and
/// what the library makes of it.
fn send(batch: &mut Batch, scrapes: &[Scrape]) -> [(usize, usize); 2] {
    let mut lens = [(0, 0); 2];
    for scrapes in scrapes.chunks(5) {
        for scrape in scrapes {
            batch.add_whole(scrape);
        }
        let library = |compression| Compressor::new().compress(&batch.raw, compression).len();
        let library = [Compression::Snappy, Compression::Zstd].map(library);
        let [_, snappy, zstd] = batch.finish();
        lens = [(snappy, library[0]), (zstd, library[1])];
    }
    lens
}

/// Checks that the zstd body is smaller than the library's, and the snappy body about as small.
#[track_caller]
fn assert_is_own([snappy, zstd]: [(usize, usize); 2]) {
    assert!(zstd.0 < zstd.1, "{zstd:?}");
    assert!(snappy.0 < snappy.1 + snappy.1 / 10, "{snappy:?}");
}

#[test]
fn the_dictionary_knows_series_in_any_common_block_and_goes_with_them() {
    let scrapes = Vec::from_iter((0..40).map(|key| host(key, "eu")));
    let mut batch = Batch::default();
    scrapes.iter().for_each(|scrape| batch.make_common(scrape));
    assert_is_own(send(&mut batch, &scrapes));
    let with_dictionary = batch.requests[1].memory_bytes();
    drop(scrapes);
    (0..12).for_each(|_| batch.requests[1].sweep());
    let without = batch.requests[1].memory_bytes();
    assert!(
        without + 100_000 < with_dictionary,
        "{without} of {with_dictionary}"
    );
}

#[test]
fn the_labels_of_a_host_are_not_read_after_their_second_use_with_or_without_timestamps() {
    for has_timestamps in [false, true] {
        let mut scrape = host(1, "eu");
        let reads = Arc::new(AtomicUsize::new(0));
        let counted = |run: &Run| {
            let reads = reads.clone();
            let labels = run.block.labels.transformed(Box::new(move |labels| {
                reads.fetch_add(1, Relaxed);
                labels.clone()
            }));
            let id = run.block.id;
            let families = Box::default();
            whole(&Arc::new(Block {
                id,
                labels,
                families,
            }))
        };
        scrape.layout = layout(&Vec::from_iter(scrape.layout.runs.iter().map(counted)));
        let target = TargetLabels::new(&scrape.target);
        let all = 0..scrape.layout.len;
        let mut request = OpenRequest::new(Form::v1(Compression::Zstd));
        for round in 0..9 {
            scrape.timestamp_ms += 15_000;
            scrape.values.rotate_left(1);
            let side = |index: u32| SideTimestamp {
                index,
                timestamp_ms: scrape.timestamp_ms - i64::from(index / 50),
            };
            let timestamps = Vec::from_iter(all.clone().filter(|_| has_timestamps).map(side));
            scrape.sides.get_or_insert_default().timestamps = timestamps;
            request.encode(&scrape, &target, all.clone(), Options::default(), |_| {
                Template::default()
            });
            let body = request.finish(&mut Compressor::new());
            let raw = uncompress(&body, Compression::Zstd);
            let library = Compressor::new().compress(&raw, Compression::Zstd);
            assert!(round < 2 || body.len() < library.len() * 11 / 10);
            // A batch that has no space asks for the same scrape once more.
            request.encode(&scrape, &target, all.clone(), Options::default(), |_| {
                Template::default()
            });
            request.clear();
            assert_eq!(reads.swap(0, Relaxed) > 0, round == 0);
            (0..6).for_each(|_| request.sweep());
        }
    }
}

#[test]
fn a_block_is_recorded_when_it_comes_again_and_its_recording_goes_soon_after_it() {
    let series = (0..2_000).map(|n| map(&[("__name__", "a"), ("uid", &random(n).to_string())]));
    let block = block(&["job".to_owned()], &Vec::from_iter(series), &[]);
    assert!(block.labels.compress(Prefer::Size) > 0);
    let mut scrape = scrape(1, &[("job", "a")], &layout(&[whole(&block)]));
    let mut batch = Batch::default();
    let memory = [(); 3].map(|()| {
        scrape.timestamp_ms += 10_000;
        batch.add_whole(&scrape);
        batch.finish();
        batch.requests[1].sweep();
        batch.requests[1].memory_bytes()
    });
    assert_eq!(memory[1], memory[2]);
    drop((scrape, block));
    (0..3).for_each(|_| batch.requests[1].sweep());
    assert!(batch.requests[1].memory_bytes() + 20_000 < memory[2]);
}

#[test]
fn the_recordings_of_runs_that_no_longer_come_are_dropped() {
    let series = (0..2_000).map(|n| map(&[("__name__", "a"), ("uid", &random(n).to_string())]));
    let block = block(&["job".to_owned()], &Vec::from_iter(series), &[]);
    assert!(block.labels.compress(Prefer::Size) > 0);
    let mut batch = Batch::default();
    let memory = Vec::from_iter((0..120).map(|round| {
        // Every other scrape lacks one more series.
        let from = round / 2;
        let run = Run {
            from,
            ..whole(&block)
        };
        batch.add_whole(&scrape(1, &[("job", "a")], &layout(&[run])));
        batch.finish();
        batch.requests[1].sweep();
        batch.requests[1].memory_bytes()
    }));
    assert!(memory[119] <= memory[39], "{memory:?}");
}

#[test]
fn two_endpoints_do_not_keep_each_other_s_blocks_alive() {
    let one = host(0, "eu");
    let block = Arc::downgrade(&one.layout.runs[0].block);
    let mut batches = [Batch::default(), Batch::default()];
    for batch in &mut batches {
        send(batch, &vec![one.clone(); 5]);
    }
    drop(one);
    batches
        .iter_mut()
        .for_each(|batch| batch.requests.iter_mut().for_each(OpenRequest::sweep));
    assert_eq!(block.strong_count(), 0);
}

#[test]
fn large_blocks_of_targets_with_many_labels_come_from_the_dictionary() {
    let names = Vec::from_iter((10..30).map(|n| format!("label_{n}")));
    let series = (0..1_000).map(|n| map(&[("__name__", "a"), ("uid", &random(n).to_string())]));
    let layout = layout(&[whole(&block(&names, &Vec::from_iter(series), &[]))]);
    let mut request = OpenRequest::new(Form::v1(Compression::Snappy));
    let options = Options {
        bytes_max: 8 << 20,
        ..Options::default()
    };
    for key in 1..30 {
        let value = format!("{:020}", random(key));
        let labels = Vec::from_iter(names.iter().map(|name| (&**name, &*value)));
        let scrape = scrape(key, &labels, &layout);
        let target = TargetLabels::new(&scrape.target);
        request.encode(&scrape, &target, 0..1_000, options, |_| Template::default());
        request.finish(&mut Compressor::new());
    }
    // The search would have a buffer with the whole request.
    assert!(
        request.memory_bytes() < 500_000,
        "{}",
        request.memory_bytes()
    );
}

/// The scrape of a host, for a target with these labels.
fn with_labels(mut scrape: Scrape, labels: &[(&str, &str)]) -> Scrape {
    scrape.target = target(scrape.target.key, &map(labels));
    scrape
}

#[test]
fn targets_whose_labels_are_too_long_or_missing_may_come_between_others() {
    let mut batch = Batch::default();
    let usual = host(0, "eu");
    batch.make_common(&usual);
    for key in 0..60 {
        let pod = "p".repeat([20, 12_250, 12_300, 16_384, 70_000][key as usize % 5]);
        let labels = [("instance", "a"), ("job", "app"), ("pod", &*pod)];
        let count = if key % 7 == 6 { 2 } else { 3 };
        batch.add_whole(&usual);
        let mut odd = with_labels(usual.clone(), &labels[..count]);
        odd.layout = layout(&odd.layout.runs[..1]);
        odd.values.truncate(odd.layout.len as usize);
        batch.add_whole(&odd);
        if key % 4 == 3 {
            batch.finish();
        }
    }
}

#[test]
fn a_request_may_have_more_scrapes_than_the_dictionary_can_tell_apart() {
    let names = ["instance", "job"].map(str::to_owned);
    let series = ["up", "a_long_name_total"].map(|name| map(&[("__name__", name)]));
    let layout = layout(&[whole(&block(&names, &series, &[]))]);
    let mut batch = Batch::default();
    for key in 0..25_000 {
        let instance = format!("{:x}", random(key) >> (key % 8 * 4));
        batch.add_whole(&scrape(
            key,
            &[("instance", &instance), ("job", "a")],
            &layout,
        ));
    }
    let [raw, _, zstd] = batch.finish();
    assert!(zstd < raw / 3, "{zstd} of {raw}");
}

#[test]
fn the_dictionary_serves_on_after_gigabytes() {
    let pod = "p".repeat(10_000);
    let scrapes = [0, 1].map(|key| {
        let instance = "i".repeat(5 + key as usize);
        with_labels(
            host(key, "eu"),
            &[("instance", &instance), ("job", "app"), ("pod", &pod)],
        )
    });
    let labels = scrapes
        .each_ref()
        .map(|scrape| TargetLabels::new(&scrape.target));
    let mut request = OpenRequest::new(Form::v1(Compression::Zstd));
    scrapes
        .iter()
        .for_each(|scrape| make_common(&mut request, scrape));
    let mut total = 0;
    let mut bodies = Vec::new();
    while total < 5 << 29 {
        for (scrape, labels) in scrapes.iter().zip(&labels) {
            let all = 0..scrape.layout.len;
            request.encode(scrape, labels, all, Options::default(), |_| {
                Template::default()
            });
        }
        total += request.raw_len();
        bodies.push(request.finish(&mut Compressor::new()));
    }
    let mut batch = Batch::default();
    scrapes
        .iter()
        .for_each(|scrape| _ = batch.add_whole(scrape));
    // Most bodies are the same.
    bodies.dedup();
    for body in &bodies {
        assert!(uncompress(body, Compression::Zstd) == batch.raw);
    }
    assert!(bodies.len() < 60, "{}", bodies.len());
}

#[test]
fn a_scrape_that_is_like_an_earlier_one_costs_little_more_than_its_differences() {
    let first = host(0, "eu");
    let replica = |number: u32| {
        let instance = format!("10.0.0.{number}:9100");
        let labels = [("instance", &*instance), ("job", "app"), ("pod", "app")];
        let mut scrape = with_labels(first.clone(), &labels);
        scrape.values[number as usize] += 1.0;
        scrape
    };
    let mut batch = Batch::default();
    batch.make_common(&first);
    send(&mut batch, &Vec::from_iter((10..20).map(replica)));
    let [(_, _), (one, _)] = send(&mut batch, &[replica(10)]);
    let [(_, _), (five, _)] = send(&mut batch, &Vec::from_iter((10..15).map(replica)));
    // Each series has one other digit.
    let series = 4 * first.layout.len as usize;
    assert!(five - one < 2 * series, "{five} - {one} for {series}");
}
