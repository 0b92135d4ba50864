//! Tests how the queue handles a request that the receiver refuses: it splits the request to find
//! the offending series, and drops their samples.

use super::bench::{Bench, Source, name, small, source, status};
use super::decode::{TimeSeries, decode_body};
use super::model::{block, endpoint, map};
use crate::{DropCause, Notice, SendResult};
use std::sync::Arc;

/// A receiver that accepts at most this many series in a request.
fn accepting(series_max: usize) -> impl Fn(&[TimeSeries]) -> SendResult + Copy {
    move |series| status(if series.len() <= series_max { 200 } else { 413 }, "")
}

/// A receiver that refuses every request with this metric.
fn refusing(metric: &str) -> impl Fn(&[TimeSeries]) -> SendResult + Copy {
    move |series| match series.iter().any(|series| name(series) == metric) {
        true => status(400, "label value too long"),
        false => status(200, ""),
    }
}

#[test]
fn a_413_makes_requests_smaller_until_a_single_series_is_too_large() {
    let mut bench = Bench::new(small());
    bench.scrape(&source(1, 10));
    let count = bench.run(accepting(3));
    // The requests have 10, twice 5, and then 3, 2, 3 and 2 series.
    assert_eq!(count, 7);
    let stats = bench.queue.stats();
    assert_eq!((stats.samples_sent, stats.samples_failed()), (10, 0));
    assert!(stats.samples_per_send <= 5, "{}", stats.samples_per_send);

    let labels =
        ["x".repeat(5_000), "a".into(), "b".into()].map(|name| map(&[("__name__", &name)]));
    bench.scrape(&Source {
        block: block(&["target".to_owned()], &labels, &[]),
        ..source(2, 0)
    });
    bench.queue.flush();
    bench.run(|all| {
        status(
            if all.iter().any(|series| name(series).len() > 1) {
                413
            } else {
                204
            },
            "",
        )
    });
    assert_eq!(bench.dropped(DropCause::TooLarge), 1);
    assert_eq!(bench.sent_and_failed(), (12, 1));
}

#[test]
fn requests_fit_after_one_was_too_large_and_grow_again() {
    let mut bench = Bench::new(endpoint());
    let receiver = accepting(300);
    bench.queue.flush();
    bench.scrape(&source(1, 1_000));
    // The requests have 1000, twice 500, and then four times 250 series.
    assert_eq!(bench.run(receiver), 7);
    bench.scrape(&source(2, 1_000));
    let second = bench.run(receiver);
    assert!((4..8).contains(&second), "{second}");
    // Simulate a transient fault: the receiver refuses every request, even one with a single
    // series.
    bench.scrape(&source(3, 1_000));
    bench.run_for(8_000, |_| status(413, ""));
    bench.run_for(12_000, |_| status(200, ""));
    assert!(bench.queue.is_drained());
    assert_eq!(bench.queue.stats().samples_sent, 3_000);
    bench.scrape(&source(4, 1_000));
    let last = bench.run(|_| status(200, ""));
    assert!(last < 10, "{last}");
}

#[test]
fn halving_finds_the_refused_series_and_remembers_it() {
    let mut bench = Bench::new(endpoint());
    let big = source(1, 1_000);
    let receiver = refusing("m777");
    bench.queue.flush();
    bench.scrape(&big);
    let first = bench.run(receiver);
    // Ten halvings.
    assert!(first <= 21, "{first}");
    assert_eq!(bench.queue.stats().samples_sent, 999);
    assert_eq!(bench.dropped(DropCause::Refused), 1);
    let notices = bench.queue.take_notices();
    let [Notice::Dropped { series, answer, .. }] = &notices[..] else {
        panic!("{notices:?}")
    };
    assert_eq!(series, "{__name__=\"m777\", target=\"t1\"}");
    assert_eq!(answer, "400: label value too long");

    // From now on the refused series goes in a request of its own.
    for pause_ms in [0, 1_000, 30_000, 30_000, 60_000] {
        bench.now_ms += pause_ms;
        bench.scrape(&big);
        assert_eq!(bench.run(receiver), 2, "{pause_ms}");
    }
    assert_eq!(bench.queue.stats().samples_sent, 6 * 999);
    assert_eq!(bench.dropped(DropCause::Refused), 6);
    assert_eq!(bench.queue.refused_series()[0].times, 6);

    // Once the series is accepted, it is sent with the others again.
    bench.now_ms += 15 * 60_000;
    for requests in [2, 1] {
        bench.scrape(&big);
        assert_eq!(bench.run(|_| status(200, "")), requests);
    }
    assert_eq!(bench.queue.stats().samples_sent, 6 * 999 + 2_000);
    assert_eq!(bench.queue.stats().series_refused, 0);
}

/// Returns a queue whose receiver has refused the series `refused` once, and the target of that
/// series. One scrape of the target fills three requests.
fn after_a_refusal(refused: &str) -> (Bench, Source) {
    let mut bench = Bench::new(small());
    let large = source(1, 25);
    bench.queue.flush();
    bench.scrape(&large);
    bench.run(refusing(refused));
    assert_eq!(bench.queue.stats().series_refused, 1);
    (bench, large)
}

#[test]
fn a_refused_series_is_tried_again_in_whichever_slice_it_is() {
    for refused in ["m3", "m13", "m23"] {
        let (mut bench, large) = after_a_refusal(refused);
        bench.scrape(&large);
        bench.run(|_| status(200, ""));
        let stats = bench.queue.stats();
        assert_eq!((stats.series_refused, stats.samples_sent), (0, 49));
    }
}

#[test]
fn neither_time_nor_a_reload_lets_a_sample_overtake_a_suspect() {
    let (mut bench, large) = after_a_refusal("m3");
    let mut unanswered = 0;
    for round in 0..3 {
        bench.now_ms += 20 * 60_000;
        if round == 2 {
            bench.queue.0.reconfigure(Arc::new(small()), bench.now());
        }
        bench.scrape(&large);
        for _ in 0..10 {
            for request in bench.poll() {
                let series = decode_body(&request.body).series;
                match series.iter().any(|series| name(series) == "m3") {
                    true => unanswered += 1,
                    false => bench.respond(&request, &status(200, "")),
                }
            }
        }
        assert_eq!(unanswered, 1, "round {round}");
    }
}

#[test]
fn what_the_budget_of_halving_leaves_is_dropped_and_counted() {
    let mut bench = Bench::new(endpoint());
    bench.scrape(&source(1, 10_000));
    bench.queue.flush();
    let count = bench.run(|_| status(400, "out of order sample"));
    assert_eq!(bench.dropped(DropCause::OutOfOrder), 10_000);
    // It is cut into five for free, and a search for what is out of order gets half of the credit.
    assert!(count <= 2 * 5 + 2 * 64, "{count}");
    assert_eq!(bench.queue.stats().samples_failed(), 10_000);
    assert_eq!(bench.queue.cursor().0, bench.wal.end());
}

#[test]
fn the_search_is_limited_in_requests_a_second() {
    let mut bench = Bench::new(endpoint());
    bench.scrape(&source(1, 10_000));
    bench.queue.flush();
    let request = bench.only_request();
    bench.respond(&request, &status(400, "out of order sample"));
    let mut count = 0;
    for _ in 0..20 {
        for request in bench.after_ms(100) {
            count += 1;
            bench.respond(&request, &status(400, "out of order sample"));
        }
    }
    // The cut into five is free. The limit on the rest allows a burst of 5, and then 5 a second.
    assert!((15..=22).contains(&count), "{count}");
}

#[test]
fn without_retry_on_http_429_the_request_is_dropped() {
    let mut endpoint = small();
    endpoint.queue.retry_on_http_429 = false;
    let mut bench = Bench::new(endpoint);
    bench.scrape(&source(1, 10));
    bench.run(|_| status(429, "slow down"));
    assert_eq!(bench.dropped(DropCause::RateLimited), 10);
}

#[test]
fn mimir_is_believed_that_it_stored_the_rest() {
    let mut bench = Bench::new(small());
    bench.scrape(&source(1, 10));
    let count = bench.run(|_| status(400, "too old (err-mimir-sample-timestamp-too-old)"));
    assert_eq!(count, 1);
    assert_eq!(bench.queue.stats().requests_partly_stored, 1);
    // Mimir does not say how many samples it refused, and all may be too old.
    assert_eq!(bench.dropped(DropCause::OutOfOrder), 10);
    let notices = bench.queue.take_notices();
    assert!(
        matches!(&notices[..], [Notice::NotWritten { samples: 1, .. }]),
        "{notices:?}"
    );
}
