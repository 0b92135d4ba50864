//! Tests the memory of idle connections, and which one is closed when descriptors run out.

use super::scripted::{Act, Client};
use super::{GZIP, exposition, gzip, ok};
use crate::*;

#[test]
fn a_hundred_thousand_idle_connections() {
    const TARGETS: u32 = 100_000;
    let mut client = Client::new(FetcherLimits::default(), 0, 1000);
    for id in 0..TARGETS {
        client.fetch_ok(id);
    }
    assert_eq!(client.fetcher.connections(), TARGETS as usize);
    let held = client.fetcher.memory_use();
    let each = held.connections_bytes / TARGETS as usize;
    // The bound of 300 bytes per connection allows for the table of targets having twice the
    // capacity that it needs.
    assert!(each <= 300, "{each} bytes");
    assert_eq!(held.bodies_bytes, 0);
    assert!(held.pooled_bytes <= 256 << 10, "{held:?}");
}

#[test]
fn scraped_in_turn_most_connections_are_kept() {
    const TARGETS: u32 = 30;
    const CONNECTIONS: u32 = 20;
    let limits = FetcherLimits {
        connections_max: CONNECTIONS as usize,
        ..FetcherLimits::default()
    };
    let mut client = Client::new(limits, 0, 1000);
    let mut reused = 0;
    for round in 0..10 {
        for id in 0..TARGETS {
            // Script enough responses for every scrape that this connection could serve.
            let response = || [Act::Bytes(ok("", b"a 1\n")), Act::Pause, Act::Pause];
            client.script((0..10).flat_map(|_| response()).collect());
            client.fetch(id);
            let stats = client.sink.take(id).1.unwrap();
            reused += u32::from(stats.connection_reused && round > 0);
            client.unscript();
            assert!(client.fetcher.connections() <= CONNECTIONS as usize);
        }
    }
    // In the best case, each round reuses all but one of the `CONNECTIONS` connections that stay
    // open.
    assert!(reused >= 9 * (CONNECTIONS - 1), "{reused}");
}

#[test]
fn what_bodies_hold_is_counted() {
    let content = gzip(&exposition(20_000));
    let response = ok(GZIP, &content);
    let head_bytes = response.len() - content.len();
    let (part, rest) = response.split_at(head_bytes + 1000);
    for (whole_body_bytes_max, expected) in [(1 << 20, 1000..=1000), (0, 40_000..=100_000)] {
        let limits = FetcherLimits {
            whole_body_bytes_max,
            ..FetcherLimits::default()
        };
        let mut client = Client::new(limits, 0, 64 * 1024);
        let acts = [part, rest].map(|part| Act::Bytes(part.to_vec()));
        let [first, second] = acts;
        client.script(vec![first, Act::Pause, Act::Pause, second]);
        client.start(0, &["10.0.0.1:1"]);
        // Poll until the first part of the body has been received.
        while !matches!(client.fetcher.phase(0), Some(Phase::Body { .. })) {
            client.poll();
        }
        let held = client.fetcher.memory_use();
        assert!(expected.contains(&held.bodies_bytes), "{held:?}");
        client.settle();
        client.sink.take(0).1.unwrap();
        assert_eq!(client.fetcher.memory_use().bodies_bytes, 0);
    }
}

#[test]
fn a_very_long_body_goes_on_without_keeping_the_fetcher_behind() {
    let mut client = Client::new(FetcherLimits::default(), 0, 64 << 10);
    let response = ok("", &b"a 1\n".repeat(6 << 20));
    let parts = response.chunks(64 << 10);
    client.script(parts.map(|part| Act::Bytes(part.to_vec())).collect());
    client.start(0, &["10.0.0.1:1"]);
    let read = |client: &Client| {
        client
            .sink
            .given
            .get(&0)
            .map_or(0, |delivered| delivered.body.len())
    };
    while read(&client) < 1 << 20 {
        client.poll();
    }
    assert!(client.fetcher.is_behind());
    while client.fetcher.is_behind() {
        client.poll();
    }
    assert!((15 << 20..17 << 20).contains(&read(&client)));

    client.script(vec![Act::Bytes(ok("", b"a 1\n"))]);
    client.start(1, &["10.0.0.1:1"]);
    while client.sink.ended == 0 {
        client.poll();
        assert!(!client.fetcher.is_behind());
    }
    client.sink.take(1).1.unwrap();
    client.settle();
    assert_eq!(client.sink.take(0).1.unwrap().body_bytes, 24 << 20);
}

#[test]
fn a_fetch_knows_how_long_it_has_waited_for_others() {
    let mut client = Client::new(FetcherLimits::default(), 0, 64 << 10);
    for id in 0..2 {
        client.script(vec![Act::Bytes(ok("", &exposition(2 << 20)))]);
        client.start(id, &["10.0.0.1:1"]);
    }
    for second in 0..3 {
        let now = Now {
            monotonic_ns: second * 1_000_000_000,
            unix_ns: 0,
        };
        client.fetcher.poll(now, &mut client.sink).unwrap();
    }
    assert!(client.fetcher.waited_ns(1) >= 1_000_000_000);
    assert_eq!(client.fetcher.waited_ns(2), 0);
}
