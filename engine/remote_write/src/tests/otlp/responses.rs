//! Checks what the queue does with each kind of response to OTLP.

use super::*;
use crate::otlp::response::OtlpResponse;
use crate::{DropCause, Notice};
use opentelemetry_proto::tonic::collector::metrics::v1::{
    ExportMetricsPartialSuccess, ExportMetricsServiceResponse,
};

const LINES: [&str; 6] = [
    "a 1",
    "h_count 1",
    "h_sum 1",
    "h_bucket,le=inf 1",
    "b 1",
    "up 1",
];

fn scrape(bench: &mut Bench) {
    let record = page(1, &[("h", FamilyKind::Histogram)], &LINES);
    bench.wal.append(Scrape {
        timestamp_ms: bench.now_ms as i64,
        ..record
    });
}

#[test]
fn a_partial_success_is_counted_and_shown_and_not_repeated() {
    for (rejected, sent, not_written) in [(0, 6, 0), (-1, 6, 0), (1, 3, 1), (99, 0, 6)] {
        let partial_success = Some(ExportMetricsPartialSuccess {
            rejected_data_points: rejected,
            error_message: "not nice".into(),
        });
        let body = ExportMetricsServiceResponse { partial_success }.encode_to_vec();
        let mut response = Some(status(
            200,
            &OtlpResponse::from_http(200, &body).into_text(),
        ));
        let mut bench = Bench::new(endpoint());
        scrape(&mut bench);
        assert!(drain(&mut bench, |_| response.take()).is_empty());
        assert_eq!(bench.sent_and_failed(), (sent, 6 - sent));
        assert_eq!(bench.dropped(DropCause::NotWritten), not_written);
        let notices = bench.queue.take_notices();
        assert!(
            matches!(&notices[..], [Notice::NotWritten { answer, .. }] if answer.ends_with("not nice"))
        );
    }
}

#[test]
fn a_refused_point_is_found_and_sent_apart_until_it_is_taken() {
    for code in [400, 422] {
        let mut bench = Bench::new(endpoint());
        let mut refusals = Vec::new();
        for round in 1..=6 {
            scrape(&mut bench);
            let mut received = drain(&mut bench, |request| {
                let is_bad = metrics(&decode(request))
                    .iter()
                    .any(|metric| metric.name == "h");
                refusals.extend(is_bad.then_some(round));
                is_bad.then(|| status(code, "no histograms"))
            });
            received.retain(|line| !line.starts_with("ringscrape_canary"));
            received.sort();
            assert_eq!(received, ["a 1", "b 1", "up 1"], "{code}");
            assert_eq!(bench.sent_and_failed(), (3 * round, 3 * round));
        }
        assert!(refusals.ends_with(&[2, 3, 4, 5, 6]), "{code}: {refusals:?}");
        bench.now_ms += 3_600_000;
        for _ in 0..2 {
            scrape(&mut bench);
            assert_eq!(drain(&mut bench, |_| None).len(), LINES.len());
        }
        assert_eq!(bench.queue.stats().series_refused, 0);
    }
}

#[test]
fn a_receiver_that_fails_everything_costs_no_sample() {
    for code in [400, 401, 404, 413, 415, 429, 500, 503] {
        let mut bench = Bench::new(endpoint());
        for _ in 0..10 {
            scrape(&mut bench);
            bench.run_for(30_000, |request| {
                assert_eq!(
                    points(&decode(request)).concat().len(),
                    request.samples as usize
                );
                status(code, "not now")
            });
        }
        drain(&mut bench, |_| None);
        assert_eq!(bench.sent_and_failed(), (60, 0), "{code}");
    }
}

#[test]
fn errors_have_their_statuses_and_texts() {
    let retry_info = b"\x1a\x1d\x0a\x15/google.rpc.RetryInfo\x12\x04\x0a\x02\x08\x07";
    for (code, message, details, expected) in [
        (3, "bad", &[][..], (400, None)),
        (8, "Received message larger than max", &[], (413, None)),
        (8, "quota", &[], (429, None)),
        (8, "too large a rate", retry_info, (429, Some(7_000))),
        (14, "", &[0xff], (503, None)),
        (16, "", &[], (401, None)),
        (99, "", &[], (500, None)),
    ] {
        let response = OtlpResponse::from_grpc(code, message, details);
        assert_eq!((response.code, response.retry_after_ms), expected);
        assert!(response.into_text().starts_with(message));
    }
    for (code, body, text) in [
        (400, "\x08\x03\x12\x03bad", "bad"),
        (400, "bad\n", "bad"),
        (200, "{}", ""),
        (200, "\n\0", ""),
    ] {
        assert_eq!(
            OtlpResponse::from_http(code, body.as_bytes()).into_text(),
            text
        );
    }
}

#[test]
fn a_partial_success_that_names_a_known_refusal_counts_as_one() {
    for (rejected, message, sent, unknown) in [
        (0, "bad; very (err-mimir-label-invalid)", 0, 6),
        (0, "sample missing metric name", 0, 6),
        (1, "sample missing metric name", 3, 3),
        (0, "bad (err-mimir-exemplar-labels-missing)", 6, 0),
    ] {
        let partial_success = Some(ExportMetricsPartialSuccess {
            rejected_data_points: rejected,
            error_message: message.into(),
        });
        let body = ExportMetricsServiceResponse { partial_success }.encode_to_vec();
        let mut response = Some(status(
            200,
            &OtlpResponse::from_http(200, &body).into_text(),
        ));
        let mut bench = Bench::new(endpoint());
        scrape(&mut bench);
        assert!(drain(&mut bench, |_| response.take()).is_empty());
        assert_eq!(bench.sent_and_failed(), (sent, 6 - sent), "{message}");
        assert_eq!(bench.dropped(DropCause::BudgetSpent), unknown, "{message}");
    }
}

#[test]
fn the_discard_of_an_ha_tracker_is_recognised() {
    let words = "replicas did not match";
    for head in ["", "\x08\x06\x12\x16"] {
        let text = OtlpResponse::from_http(202, [head, words].concat().as_bytes()).into_text();
        assert_eq!(text, words);
        assert!(status(202, &text).is_deduplicated());
    }
}
