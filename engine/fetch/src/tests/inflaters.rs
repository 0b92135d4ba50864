//! Tests that inflating whole and inflating in pieces agree, also for damaged and oversized bodies.

use super::scripted::{Act, Client, in_parts};
use super::{BodyFraming, GZIP, exposition, framed, gzip};
use crate::*;
use proptest::prelude::*;

/// How a gzip stream is corrupted before it is sent.
#[derive(Debug, Clone)]
enum Damage {
    None,
    Flip(prop::sample::Index, u8),
    Cut(prop::sample::Index),
    Append(Vec<u8>),
    Again,
    ClaimedLength(u32),
}

fn damage() -> impl Strategy<Value = Damage> {
    let index = any::<prop::sample::Index>;
    prop_oneof![
        Just(Damage::None),
        (index(), 1_u8..=255).prop_map(|(at, bits)| Damage::Flip(at, bits)),
        index().prop_map(Damage::Cut),
        prop::collection::vec(any::<u8>(), 1..30).prop_map(Damage::Append),
        Just(Damage::Again),
        prop_oneof![0_u32..200_000, any::<u32>()].prop_map(Damage::ClaimedLength),
    ]
}

fn damaged(mut stream: Vec<u8>, damage: &Damage) -> Vec<u8> {
    match damage {
        Damage::None => {}
        Damage::Flip(at, bits) => {
            let at = at.index(stream.len());
            stream[at] ^= bits;
        }
        Damage::Cut(at) => stream.truncate(at.index(stream.len())),
        Damage::Append(bytes) => stream.extend_from_slice(bytes),
        Damage::Again => stream.extend_from_within(..),
        Damage::ClaimedLength(bytes) => {
            let at = stream.len() - 4;
            stream[at..].copy_from_slice(&bytes.to_le_bytes());
        }
    }
    stream
}

proptest! {
    #[test]
    fn the_outcome_is_the_same(
        body_bytes in prop_oneof![Just(0_usize), 1_usize..500, 1_usize..60_000],
        damage in damage(),
        form in prop_oneof![
            Just(BodyFraming::Length),
            prop::collection::vec(1_usize..3000, 1..5).prop_map(BodyFraming::Chunks),
            Just(BodyFraming::Close),
        ],
        cuts in prop::collection::vec(prop_oneof![1_usize..50, 1_usize..9000], 1..5),
        pauses in any::<u64>(),
        capacity in prop_oneof![1_usize..300, Just(65_536)],
        headroom in prop_oneof![Just(0_usize), Just(8192)],
        poll_bytes_max in prop_oneof![1_usize..3000, Just(1 << 18)],
        content_type in prop_oneof![3 => Just("text/plain"), 1 => Just("image/png")],
        limits in (
            prop_oneof![100_usize..50_000, Just(1 << 20)],
            prop_oneof![0_usize..20_000, Just(16 << 20)],
        ),
    ) {
        let body = match body_bytes {
            0 => Vec::new(),
            bytes => exposition(bytes),
        };
        let content = damaged(gzip(&body), &damage);
        let data = framed(GZIP, &content, &form);
        let data = String::from_utf8_lossy(&data[..50]).replace("text/plain", content_type)
            .into_bytes().into_iter().chain(data[50..].iter().copied()).collect::<Vec<_>>();
        let outcome = |whole_body_bytes_max, collected_bytes_max| {
            let limits = FetcherLimits {
                poll_bytes_max,
                whole_body_bytes_max,
                collected_bytes_max,
                ..FetcherLimits::default()
            };
            let mut client = Client::new(limits, headroom, capacity);
            client.script(in_parts(&data, &cuts, pauses, &form));
            client.fetch(0);
            assert!(client.fetcher.has_released_all());
            let connections = client.fetcher.connections();
            let (given, result) = client.sink.take(0);
            let body = result.is_ok().then_some(given.body);
            // Wire bytes are not compared, because an early error ends the fetch before all bytes
            // are received.
            (body, result, connections)
        };
        let in_pieces = outcome(0, 0);
        let whole = outcome(limits.0, limits.1);
        prop_assert_eq!(&whole.1, &in_pieces.1);
        prop_assert_eq!(&whole, &in_pieces);
        if matches!(damage, Damage::None) && content_type == "text/plain" {
            prop_assert_eq!(whole.0, Some(body));
        }
    }

    #[test]
    fn the_size_limit_is_the_same(
        body_bytes in 100_usize..60_000,
        limit in 1_u64..60_000,
        again in any::<bool>(),
        capacity in prop_oneof![1_usize..300, Just(65_536)],
    ) {
        let body = exposition(body_bytes);
        let mut content = gzip(&body);
        if again {
            content.extend_from_within(..);
        }
        let bytes = body.len() as u64 * if again { 2 } else { 1 };
        for whole_body_bytes_max in [0, 1 << 20] {
            let limits = FetcherLimits { whole_body_bytes_max, ..FetcherLimits::default() };
            let mut client = Client::new(limits, 0, capacity);
            client.rules.body_size_limit_bytes = limit;
            client.script(vec![Act::Bytes(framed(GZIP, &content, &BodyFraming::Length))]);
            client.fetch(0);
            let (_, result) = client.sink.take(0);
            if bytes < limit {
                prop_assert_eq!(result.unwrap().body_bytes, bytes);
            } else {
                prop_assert_eq!(result, Err(FetchError::BodySizeLimit));
            }
        }
    }
}

#[test]
fn a_bomb_is_worked_on_in_steps() {
    // The compressed body is small enough to be buffered whole, but inflates to more than its
    // trailer claims.
    const BOMB_BYTES: usize = 20 << 20;
    let member = gzip(&b"a_bomb 17\n".repeat(BOMB_BYTES / 10));
    assert!(member.len() < 256 << 10);
    let limits = FetcherLimits::default();
    for form in [
        BodyFraming::Length,
        BodyFraming::Chunks(vec![1000]),
        BodyFraming::Close,
    ] {
        let mut stream = member.clone();
        let at = stream.len() - 4;
        stream[at..].copy_from_slice(&[0, 16, 0, 0]);
        let mut client = Client::new(limits, 8192, 65_536);
        let data = framed(GZIP, &stream, &form);
        client.script(in_parts(&data, &[usize::MAX], 0, &form));
        client.start(0, &["10.0.0.1:1"]);
        let mut polls = 0;
        let mut given = 0;
        while client.fetcher.in_flight() > 0 {
            client.poll();
            let delivered = client.sink.given.get(&0);
            let now_given = delivered.map_or(0, |given| given.body.len());
            assert!(now_given - given <= limits.poll_bytes_max + (128 << 10));
            given = now_given;
            polls += 1;
        }
        assert!(polls > BOMB_BYTES / 2 / limits.poll_bytes_max, "{polls}");
        let error = client.sink.error(0);
        assert_eq!(error, FetchError::Gzip(inflate::GzipError::Length));
        assert!(client.fetcher.has_released_all());
    }
}

#[test]
fn a_body_that_arrives_at_once_is_one_window() {
    let body = exposition(60_000);
    for form in [
        BodyFraming::Length,
        BodyFraming::Chunks(vec![2048]),
        BodyFraming::Close,
    ] {
        let mut client = Client::new(FetcherLimits::default(), 8192, 65_536);
        let data = framed(GZIP, &gzip(&body), &form);
        client.script(vec![Act::Bytes(data), Act::Close]);
        client.fetch(0);
        let (given, result) = client.sink.take(0);
        result.unwrap();
        assert_eq!((given.windows, given.body), (1, body.clone()));
        // The pool allocated only its 128 KiB scratch buffer. The exception is a body that ends by
        // closing the connection, which has to be buffered until then.
        let pooled_bytes = client.fetcher.memory_use().pooled_bytes;
        assert!(pooled_bytes == 128 << 10 || matches!(form, BodyFraming::Close));
    }
}
