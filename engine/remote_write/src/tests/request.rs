//! Checks which compression method is chosen for each of several consecutive requests, and that
//! every body is correct.

use super::model::{self, LabelMap, block, endpoint, layout, map, whole};
use crate::compress::derive::Deriver;
use crate::compress::request::{Compression, Compressor, Form, OpenRequest, uncompress};
use crate::encode::{Options, encode, positions};
use ringscrape_wal::definition::Prefer;
use ringscrape_wal::scrape::Scrape;
use std::cell::RefCell;

/// How many requests go through the compression library before the sender tries again to write a
/// request directly in compressed form.
const SEARCHED: usize = 64;

/// How many requests are built from series compressed in advance (`Pack`), and compared in size
/// with the compression library's output, before one of the two methods is chosen.
const COMPARED: usize = 8;

/// A scrape of several families that share the same random-looking object names. Each family is a
/// separate block, so only the library compressor can match the names across families.
fn scrape(families: usize, objects: usize) -> Scrape {
    let name = |object: usize| {
        let word = |n: usize| (object + n).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 7;
        format!("{:x}{:x}{:x}", word(1), word(100_000), word(200_000))
    };
    let family = |family: usize| {
        let family = format!("family_{family}");
        let series: Vec<LabelMap> = (0..objects)
            .map(|object| map(&[("__name__", &family), ("object", &name(object))]))
            .collect();
        whole(&block(&["job".to_owned()], &series, &[]))
    };
    let runs: Vec<_> = (0..families).map(family).collect();
    let mut scrape = model::scrape(1, &[("job", "a")], &layout(&runs));
    scrape.values.fill(1.0);
    scrape
}

/// How a request was compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    Constructed,
    Packed,
    Searched,
}
use Way::{Constructed, Packed, Searched};

/// Encodes `scrape` as a request `requests` times, with rising timestamps, and returns how each
/// request was compressed.
fn ways(request: &mut OpenRequest, scrape: &mut Scrape, requests: usize) -> Vec<Way> {
    // Share one compressor across calls, just as a queue keeps its compressor when the protocol
    // version or compression changes.
    thread_local!(static COMPRESSOR: RefCell<Compressor> = RefCell::default());
    let mut deriver = Deriver::new(&endpoint());
    let target = deriver.target(&scrape.target);
    let (range, options) = (0..positions(scrape), Options::default());
    let mut ways = Vec::new();
    for _ in 0..requests {
        scrape.timestamp_ms += 15_000;
        let mut raw = Vec::new();
        let labels = &target.labels;
        let counts = encode(&mut raw, scrape, labels, range.clone(), options, |_| None);
        let uses = request.uses();
        ways.push(match (uses.edits, uses.packs) {
            (true, false) => Constructed,
            (true, true) => Packed,
            (false, _) => Searched,
        });
        let timestamp_ms = scrape.timestamp_ms;
        let template = |block: &_| deriver.template(block, &target, uses, timestamp_ms);
        let own = request.encode(scrape, labels, range.clone(), options, template);
        assert_eq!(own, counts);
        assert_eq!(request.raw_len(), raw.len());
        let compression = request.form().compression;
        let body = COMPRESSOR.with_borrow_mut(|compressor| request.finish(compressor));
        assert!(uncompress(&body, compression) == raw, "{compression:?}");
        assert_eq!(request.raw_len(), 0);
    }
    ways
}

/// Returns `others` followed by `searched` times `Searched`.
fn and_searched(others: &[Way], searched: usize) -> Vec<Way> {
    [others, &vec![Searched; searched]].concat()
}

#[test]
fn what_repeats_far_away_is_searched_and_now_and_then_compared() {
    // With zstd, a block of series that was seen twice is compressed in advance (`Packed`), until
    // that proves worse than using the compression library.
    let packed = [vec![Constructed, Searched], vec![Packed; COMPARED]].concat();
    for (compression, first) in [(Compression::Snappy, vec![]), (Compression::Zstd, packed)] {
        let mut scrape = scrape(10, 100);
        let mut request = OpenRequest::new(Form::v1(compression));
        let round = and_searched(&[Constructed], SEARCHED);
        let first = match first.is_empty() {
            true => round.clone(),
            false => and_searched(&first, SEARCHED),
        };
        let expected = [&first, &round, &round, &round[..2]].concat();
        let ways = ways(&mut request, &mut scrape, expected.len());
        assert_eq!(ways, expected, "{compression:?}");
    }
}

/// Pod names repeat their container names. The compressor finds these repeats, and they are kept
/// when the block of series is compressed in advance (`Pack`).
#[test]
fn what_repeats_within_a_block_is_packed() {
    // The splitmix64 finaliser (Steele, Lea, Flood 2014) makes consecutive names unrelated.
    let word = |n: usize| {
        let x = (n as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb) >> 7
    };
    let series: Vec<LabelMap> = (0..800)
        .map(|n| {
            let app = format!("app-{:x}", word(n % 97));
            map(&[
                ("__name__", "kube_pod_container_info"),
                ("container", &app),
                ("image", &format!("registry.example/{app}")),
                ("pod", &format!("{app}-{:x}", word(n) % 100_000)),
                (
                    "uid",
                    &format!("{:x}-{:x}", word(n + 1_000), word(n + 2_000)),
                ),
            ])
        })
        .collect();
    let mut scrape = scrape(1, 800);
    scrape.layout = layout(&[whole(&block(&["job".to_owned()], &series, &[]))]);
    let mut request = OpenRequest::new(Form::v1(Compression::Zstd));
    let ways = ways(&mut request, &mut scrape, 3 * SEARCHED);
    let packed = vec![Packed; 3 * SEARCHED - 2];
    assert_eq!(ways, [vec![Constructed, Searched], packed].concat());
}

#[test]
fn what_repeats_close_by_is_constructed() {
    for compression in [Compression::Snappy, Compression::Zstd] {
        let mut scrape = scrape(1_000, 1);
        let mut request = OpenRequest::new(Form::v1(compression));
        let requests = SEARCHED + 2;
        let ways = ways(&mut request, &mut scrape, requests);
        assert_eq!(ways, vec![Constructed; requests], "{compression:?}");
    }
}

/// After the compression format changes, as when a receiver refuses zstd, the compression methods
/// are compared by output size again at once.
#[test]
fn another_form_is_compared_at_once() {
    let mut far = scrape(10, 100);
    let mut close = scrape(1_000, 1);
    for (first, searched) in [(&mut close, SEARCHED), (&mut scrape(10, 100), 3)] {
        let mut request = OpenRequest::new(Form::v1(Compression::Zstd));
        ways(&mut request, first, 3);
        request.set_form(Form::v1(Compression::Zstd));
        request.set_form(Form::v1(Compression::Snappy));
        assert_eq!(request.form(), Form::v1(Compression::Snappy));
        let ways = ways(&mut request, &mut far, 1 + searched);
        assert_eq!(ways, and_searched(&[Constructed], searched));
    }
}

#[test]
fn a_compressed_block_is_packed_when_it_comes_again_and_its_pack_goes_with_it() {
    let scrape = scrape(1, 2_000);
    assert!(scrape.layout.runs[0].block.labels.compress(Prefer::Size) > 0);
    let mut endpoint = endpoint();
    endpoint.external_labels = ringscrape_model::labels::Labels::from_pairs([("cluster", "eu")]);
    let mut deriver = Deriver::new(&endpoint);
    let target = deriver.target(&scrape.target);
    let empty = deriver.memory_bytes();
    {
        let mut request = OpenRequest::new(Form::v1(Compression::Zstd));
        let block = &scrape.layout.runs[0].block;
        let first = deriver.template(block, &target, request.uses(), scrape.timestamp_ms);
        assert!(first.pack.is_none());
        let own = deriver.template(block, &target, request.uses(), scrape.timestamp_ms);
        assert!(own.pack.is_some() && own.block.as_ref().unwrap().labels.is_compressed());
        let (mut raw, options) = (Vec::new(), Options::default());
        encode(&mut raw, &scrape, &target.labels, 0..2_000, options, |_| {
            own.block.clone()
        });
        request.encode(&scrape, &target.labels, 0..2_000, options, |_| own.clone());
        assert!(uncompress(&request.finish(&mut Compressor::new()), Compression::Zstd) == raw);
    }
    deriver.sweep();
    deriver.target(&scrape.target);
    assert!(deriver.memory_bytes() > empty);
    drop(scrape);
    deriver.sweep();
    assert_eq!(deriver.memory_bytes(), empty);
}
