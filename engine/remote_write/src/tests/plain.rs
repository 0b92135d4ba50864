//! Tests how requests become plain when they keep failing, and work up again.

use super::bench::{Bench, Source, name, small, source, status, written};
use super::decode::decode_body;
use super::model::{block, endpoint, map};
use crate::compress::request::{Form, uncompress};
use crate::{Compression, Message, Notice, Request, SendResult};
use ringscrape_model::settings::{CompressionChoice, EndpointConfig, ProtobufMessage};

fn auto(endpoint: EndpointConfig) -> EndpointConfig {
    EndpointConfig {
        compression: CompressionChoice::Auto,
        ..endpoint
    }
}

fn version_2() -> EndpointConfig {
    EndpointConfig {
        protobuf_message: ProtobufMessage::Version2,
        ..auto(small())
    }
}

/// Gives these responses, in which 200 has `Written` headers. Returns a letter for the form of each
/// request and of the next: `z` for zstd, `s` for snappy and `2` for 2.0.
fn forms(bench: &mut Bench, codes: &[u16]) -> String {
    let mut letter = |code: &u16| {
        if bench.is_done() {
            bench.scrape(&source(1, 10));
        }
        bench.now_ms += 1_000;
        let request = bench.poll_with(1).remove(0);
        let result = if *code == 200 {
            written(200, "", 10)
        } else {
            status(*code, "")
        };
        bench.respond(&request, &result);
        match (request.form.message, request.form.compression) {
            (Message::V2, _) => '2',
            (_, Compression::Zstd) => 'z',
            (_, Compression::Snappy) => 's',
        }
    };
    codes.iter().chain(&[200]).map(&mut letter).collect()
}

#[test]
fn the_preferred_form_is_given_up_only_if_the_fallback_passes_where_it_fails() {
    for (codes, expected) in [
        (&[204, 503, 204][..], "zzzz"),
        (&[400, 204, 204], "zsss"),
        (&[406, 204], "zss"),
        (&[415, 204], "zss"),
        (&[500, 204, 500, 204, 204], "zszsss"),
        // The receiver is replaced.
        (&[204, 400, 204], "zzss"),
        (&[204, 415, 204], "zzss"),
        (&[204, 502, 502, 204, 502, 204, 204], "zzzszsss"),
        // It has a short or a long outage, or refuses the content.
        (&[500, 204, 204], "zszz"),
        (&[500, 500, 500, 204, 204], "zssszz"),
        (&[400, 400, 204, 204], "zsssz"),
        // It takes only zstd.
        (&[204, 503, 503, 415, 204], "zzzszz"),
        (&[200, 503, 429], "2222"),
        (&[204, 204], "2ss"),
        (&[400, 204], "2ss"),
        (&[200, 204, 204], "22ss"),
        (&[200, 415, 204], "22ss"),
        (&[200, 400, 204, 200], "22s22"),
        (&[200, 400, 204, 400, 204], "22s2ss"),
        (&[200, 400, 400], "22s2"),
        (&[500, 204, 200], "2s22"),
        (&[200, 500, 500], "2222"),
        (&[500, 204, 500, 204], "2s2ss"),
        // A receiver of 1.0 is replaced by one that takes only 2.0.
        (&[415, 204, 415, 200], "2ss22"),
    ] {
        let mut bench = Bench::new(if expected.starts_with('2') {
            version_2()
        } else {
            auto(small())
        });
        assert_eq!(forms(&mut bench, codes), expected, "{codes:?}");
        assert_eq!(bench.sent_and_failed().1, 0);
    }
}

#[test]
fn a_saved_form_is_doubted_and_one_that_has_worked_is_tried_again() {
    let mut bench = Bench::new(auto(small()));
    bench.queue.know_form(Form::v1(Compression::Zstd));
    assert_eq!(forms(&mut bench, &[400, 204]), "zss");
    bench.now_ms += 60_000;
    assert_eq!(forms(&mut bench, &[204, 204]), "szz");
}

#[test]
fn a_configured_compression_holds() {
    let mut bench = Bench::new(EndpointConfig {
        compression: CompressionChoice::Zstd,
        ..small()
    });
    assert_eq!(forms(&mut bench, &[204, 415, 500, 500]), "zzzzz");
    assert_eq!(forms(&mut Bench::new(small()), &[204, 415]), "sss");
}

#[test]
fn the_refusal_of_a_form_is_no_error() {
    let mut bench = Bench::new(auto(small()));
    forms(&mut bench, &[415]);
    assert_eq!(bench.queue.answers().1, None);
    assert_eq!(bench.queue.take_notices(), []);
}

#[test]
fn a_request_that_keeps_failing_becomes_what_prometheus_sends_and_later_ones_do_not() {
    let statuses = [400, 403, 409, 429, 500, 503].map(|code| status(code, ""));
    let others = [SendResult::TimedOut, SendResult::Unreached(String::new())];
    for failure in statuses.into_iter().chain(others) {
        let mut bench = Bench::new(auto(endpoint()));
        let target = source(1, 10_000);
        let shape = |request: &Request| (request.samples, request.form.compression);
        bench.send(&target, &failure);
        let next = |bench: &mut Bench| {
            bench.now_ms += 100;
            bench.poll_with(1).remove(0)
        };
        let second = next(&mut bench);
        bench.respond(&second, &failure);
        let mut third = next(&mut bench);
        if matches!(failure.status(), Some(403 | 500)) {
            // The second attempt has only asked about zstd.
            bench.respond(&third, &failure);
            third = next(&mut bench);
        }
        assert_eq!(shape(&third), (2_000, Compression::Snappy), "{failure:?}");
        bench.respond(&third, &status(204, ""));
        // A 403 has also divided it.
        assert!(bench.run(|_| status(204, "")) <= 2, "{failure:?}");
        bench.scrape(&target);
        assert_eq!(shape(&bench.only_request()), (10_000, Compression::Zstd));
    }
}

#[test]
fn requests_stay_below_4_mib_unless_more_samples_are_asked_for() {
    for (samples_max, label_bytes, mib) in [(10_000, 600, 4), (10_000, 9_000, 4), (20_000, 600, 8)]
    {
        let mut settings = endpoint();
        settings.queue.samples_per_send_max = samples_max;
        let mut bench = Bench::new(settings);
        let count = 3_000_000 / label_bytes;
        let series = |n| map(&[("__name__", &format!("m{n:0label_bytes$}"))]);
        let block = block(
            &["target".to_owned()],
            &Vec::from_iter((0..count).map(series)),
            &[],
        );
        // The first half is old enough to be merged.
        for round in 0..8 {
            bench.now_ms += 15_000;
            bench.scrape(&Source {
                block: block.clone(),
                ..source(round % 2, 0)
            });
        }
        let mut largest = 0;
        bench.run_for(20_000, |request| {
            largest = largest.max(uncompress(&request.body, request.form.compression).len());
            status(204, "")
        });
        assert!((mib << 19..mib << 20).contains(&largest), "{largest}");
        assert_eq!(bench.sent_and_failed(), (8 * count as u64, 0));
    }
}

#[test]
fn a_reload_applies_to_a_request_that_is_stuck() {
    let mut bench = Bench::new(auto(endpoint()));
    bench.send(&source(1, 10_000), &status(503, ""));
    bench.queue.0.reconfigure(version_2().into(), bench.now());
    let request = bench.poll_with(1).remove(0);
    assert_eq!(request.form, Form::v2(Compression::Snappy));
    assert_eq!(decode_body(&request.body).series.len(), 10);
}

#[test]
fn no_recovery_is_reported_while_a_request_is_stuck() {
    let mut bench = Bench::new(small());
    bench.send(&source(1, 10), &status(503, ""));
    bench.send(&source(2, 10), &status(204, ""));
    assert!(!bench.queue.take_notices().contains(&Notice::Recovered));
    bench.run(|_| status(204, ""));
    assert_eq!(bench.queue.take_notices(), [Notice::Recovered]);
}

#[test]
fn a_refused_series_is_sent_again_after_an_outage() {
    let mut bench = Bench::new(small());
    let target = source(1, 10);
    for _ in 0..5 {
        bench.now_ms += 600_000;
        bench.scrape(&target);
        bench.run(|all| {
            status(
                if all.iter().any(|series| name(series) == "m3") {
                    400
                } else {
                    204
                },
                "",
            )
        });
    }
    bench.scrape(&source(2, 10));
    for _ in 0..3 {
        bench.run_for(20_000, |_| status(503, ""));
        bench.scrape(&target);
    }
    bench.run(|_| status(204, ""));
    assert_eq!(bench.sent_and_failed(), (85, 5));
}
