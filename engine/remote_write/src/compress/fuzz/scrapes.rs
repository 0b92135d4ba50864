//! Compresses scrapes of arbitrary series and targets, and checks that snap and libzstd decode the
//! bodies to the uncompressed request.

use crate::compress::request::{Compression, Compressor, Form, OpenRequest, uncompress};
use crate::compress::template::Template;
use crate::encode::{Options, TargetLabels, encode};
use ringscrape_wal::definition::{
    Block, BlockEntry, BlockLabels, Hole, Layout, Route, Run, Target,
};
use ringscrape_wal::scrape::Scrape;
use std::sync::Arc;

/// Bounds the uncompressed bytes of one input, as a few bytes stand for a whole scrape.
const PLAIN_BYTES_MAX: usize = 1 << 20;
/// In a series, a byte of at least this value stands for one of four target labels. The target does
/// not have the fourth.
const HOLE: u8 = 0xf0;
/// The value that means that the target does not have the series.
const MISSING: u8 = 0xff;

/// `data` is steps: a kind, a length and that many bytes. They add a series to a program, choose a
/// target and the series that it has, scrape it, and end a request. The series are the
/// dictionary's if their step has an even length, and otherwise come often enough to be recorded.
pub fn compressor(mut data: &[u8]) {
    let request = |compression| OpenRequest::new(Form::v1(compression));
    let mut requests = [Compression::Snappy, Compression::Zstd].map(request);
    let mut program = Vec::new();
    let mut plain = Vec::new();
    let mut ended_bytes = 0;
    let mut scrape = Scrape {
        target: target(&[]),
        route: Route::new([]),
        timestamp_ms: 1_700_000_000_000,
        layout: Layout::new(Box::default()),
        values: Vec::new(),
        stale: Box::default(),
        sides: None,
    };
    while let [kind, len, rest @ ..] = data
        && ended_bytes + plain.len() < PLAIN_BYTES_MAX
    {
        let (bytes, rest) = rest.split_at(rest.len().min(usize::from(*len)));
        data = rest;
        match kind % 5 {
            0 => program.push(bytes),
            1 => scrape.target = target(bytes),
            2 => {
                let own = program
                    .iter()
                    .zip(bytes)
                    .filter(|(_, value)| **value != MISSING);
                let (series, values): (Vec<&[u8]>, Vec<u8>) = own.map(|(a, b)| (*a, *b)).unzip();
                let times = if len % 2 == 0 {
                    1
                } else {
                    128_usize.div_ceil(series.len().max(1))
                };
                scrape.layout = layout(&series, times);
                scrape.values = values
                    .repeat(times)
                    .iter()
                    .map(|value| f64::from(*value).sqrt())
                    .collect();
                if len % 2 == 0 {
                    ended_bytes += finish(&mut requests, &mut plain);
                    requests
                        .iter_mut()
                        .for_each(|request| make_common(request, &scrape));
                }
            }
            3 => {
                scrape.values.reverse();
                scrape.timestamp_ms += bytes.iter().map(|step| 1_i64 << (step % 40)).sum::<i64>();
                let labels = TargetLabels::new(&scrape.target);
                let all = 0..scrape.layout.len;
                let options = Options::default();
                let counts = encode(&mut plain, &scrape, &labels, all.clone(), options, |_| None);
                for request in &mut requests {
                    let template = |_: &Arc<Block>| Template::default();
                    let own = request.encode(&scrape, &labels, all.clone(), options, template);
                    assert_eq!(own, counts);
                }
            }
            _ => ended_bytes += finish(&mut requests, &mut plain),
        }
    }
    finish(&mut requests, &mut plain);
}

/// Shows an empty request the scrape's blocks for so many targets that they go into the dictionary.
pub(crate) fn make_common(request: &mut OpenRequest, scrape: &Scrape) {
    let (mut scrape, labels) = (scrape.clone(), TargetLabels::new(&scrape.target));
    // A limit of one byte avoids writing most of the scrape.
    let options = Options {
        bytes_max: 1,
        ..Options::default()
    };
    for key in 0..12 {
        scrape.target = Target::new(key, Box::default());
        let all = 0..scrape.layout.len;
        request.encode(&scrape, &labels, all, options, |_| Template::default());
        request.clear();
    }
}

/// Checks the bodies, and returns their uncompressed size.
fn finish(requests: &mut [OpenRequest], plain: &mut Vec<u8>) -> usize {
    for request in requests {
        let body = request.finish(&mut Compressor::new());
        let decoded = uncompress(&body, request.form().compression);
        assert!(decoded == *plain, "a body decodes to other bytes");
    }
    std::mem::take(plain).len()
}

fn target(instance: &[u8]) -> Arc<Target> {
    let text = String::from_utf8_lossy(instance);
    let labels = [("instance", &*text), ("job", "a"), ("pod", &*text)];
    let labels = labels.map(|(name, value)| (name.into(), value.into()));
    Target::new(xxhash_rust::xxh3::xxh3_64(instance), labels.into())
}

fn layout(series: &[&[u8]], times: usize) -> Arc<Layout> {
    let mut bytes = Vec::new();
    let mut entries = Vec::new();
    let mut holes = Vec::new();
    for own in series {
        for byte in *own {
            match byte.checked_sub(HOLE) {
                Some(label) => holes.push(Hole {
                    offset: bytes.len() as u32,
                    target_label: (label % 4).into(),
                }),
                None => bytes.push(*byte),
            }
        }
        entries.push(BlockEntry {
            bytes_end: bytes.len() as u32,
            holes_end: holes.len() as u32,
        });
    }
    let labels = BlockLabels {
        bytes: bytes.into(),
        entries: entries.into(),
        holes: holes.into(),
    };
    let run = Run {
        block: Block::new(labels, Box::default()),
        from: 0,
        to: series.len() as u32,
    };
    Layout::new(
        std::iter::repeat_n(run, times)
            .filter(|run| run.to > 0)
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const SEED: &[u8] = include_bytes!("../../../../../tests/fuzz/seeds/compressor/hosts");

    proptest! {
        #[test]
        fn the_seed_passes_with_any_changes(
            changes in prop::collection::vec((0..SEED.len(), any::<u8>()), 0..6),
        ) {
            let mut data = SEED.to_vec();
            for (at, byte) in changes {
                data[at] = byte;
            }
            compressor(&data);
        }
    }
}
