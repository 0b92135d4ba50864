//! Tests what the remote write specifications require of a sender after a response.
//!
//! Source: <https://prometheus.io/docs/specs/prw/remote_write_spec/> and
//! <https://prometheus.io/docs/specs/prw/remote_write_spec_2_0/>.

use super::bench::{Bench, name, small, source, status, written};
use super::decode::decode_body;
use crate::{DropCause, SendResult};
use ringscrape_model::settings::{EndpointConfig, ProtobufMessage};
use std::collections::HashSet;

fn version_2() -> EndpointConfig {
    EndpointConfig {
        protobuf_message: ProtobufMessage::Version2,
        ..small()
    }
}

/// Gives every request the same response for a minute. Returns how many bodies were resent.
fn repeated(endpoint: EndpointConfig, response: &SendResult) -> usize {
    let mut bench = Bench::new(endpoint);
    bench.scrape(&source(1, 10));
    let mut seen = HashSet::new();
    let mut repeated = 0;
    for _ in 0..600 {
        for request in bench.after_ms(100) {
            repeated += usize::from(!seen.insert(request.body.clone()));
            bench.respond(&request, response);
        }
    }
    repeated
}

/// Refuses one series in each of three targets. Returns the samples in bodies that were resent.
fn repeated_samples(endpoint: EndpointConfig, refusal: &SendResult) -> u32 {
    let mut bench = Bench::new(endpoint);
    let mut seen = HashSet::new();
    let mut repeated = 0;
    for key in 0..3 {
        bench.scrape(&source(key, 10));
        bench.run_for(20_000, |request| {
            repeated += request.samples * u32::from(!seen.insert(request.body.clone()));
            match decode_body(&request.body)
                .series
                .iter()
                .any(|series| name(series) == "m6")
            {
                true => refusal.clone(),
                false => written(204, "", request.samples.into()),
            }
        });
    }
    assert_eq!(bench.sent_and_failed(), (27, 3));
    repeated
}

/// "Remote Write Senders MUST NOT retry write requests on HTTP 4xx responses other than 429."
#[test]
fn no_request_is_repeated_after_a_4xx_that_is_about_its_samples() {
    for code in [400, 409, 422] {
        assert_eq!(repeated_samples(small(), &status(code, "no")), 0, "{code}");
        let refusal = written(code, "", 0);
        assert_eq!(repeated_samples(version_2(), &refusal), 0, "{code}");
    }
}

/// These 4xx responses are retried, which is a documented deviation from the specification: the
/// samples are not at fault, and an operator can fix the cause.
#[test]
fn errors_of_address_credentials_and_timing_are_retried() {
    for code in [401, 402, 403, 404, 405, 406, 407, 408, 410, 425, 451] {
        assert!(repeated(small(), &status(code, "no")) > 0, "{code}");
    }
}

/// "MUST retry write requests on HTTP 5xx responses … SHOULD use a backoff algorithm."
#[test]
fn requests_are_repeated_after_a_5xx_with_growing_pauses() {
    for code in [500, 502, 503, 504] {
        let repeated = repeated(small(), &status(code, ""));
        // The pause starts at 30 ms and doubles up to 5 s.
        assert!((10..25).contains(&repeated), "{code}: {repeated}");
    }
}

/// Sending should resume within seconds of the receiver's return.
#[test]
fn a_receiver_that_is_not_reached_is_tried_every_two_seconds() {
    let away = SendResult::Unreached("connection refused".to_owned());
    // The pause starts at 30 ms and doubles up to 2 s.
    let repeated = repeated(small(), &away);
    assert!((30..40).contains(&repeated), "{repeated}");
}

/// "MAY retry on HTTP 429 responses": `retry_on_http_429` decides.
#[test]
fn a_429_is_waited_for_if_that_is_configured() {
    assert!(repeated(small(), &status(429, "")) > 0);
    let mut not_waiting = small();
    not_waiting.queue.retry_on_http_429 = false;
    assert_eq!(repeated(not_waiting, &status(429, "")), 0);
}

/// "MUST send samples for any given series in timestamp order … MAY send multiple requests for
/// different series in parallel."
#[test]
fn samples_of_a_series_are_in_flight_one_after_the_other() {
    let mut bench = Bench::new(small());
    let one = source(1, 10);
    let other = source(2, 10);
    for source in [&one, &other, &one] {
        bench.scrape(source);
        bench.now_ms += 1;
    }
    let requests = bench.poll();
    assert_eq!(requests.len(), 2, "of two targets");
    bench.respond(&requests[0], &status(503, ""));
    assert!(bench.poll().is_empty(), "the next must not overtake it");
    let again = bench.after_ms(30).remove(0);
    assert_eq!(again.body, requests[0].body);
    bench.respond(&again, &status(204, ""));
    let next = decode_body(&bench.only_request().body);
    assert!(next.series[0].samples[0].1 > decode_body(&again.body).series[0].samples[0].1);
}

/// Without the `-Written` response headers, "Senders … can assume that no samples were written". A
/// 2xx without them comes from a receiver that does not support 2.0, so the request is resent as
/// 1.0.
#[test]
fn in_2_0_a_missing_header_means_that_nothing_is_written() {
    let mut bench = Bench::new(version_2());
    bench.send(&source(1, 10), &status(204, ""));
    assert_eq!(bench.queue.stats().samples_sent, 0);
    let again = bench.only_request();
    bench.respond(&again, &status(204, ""));
    assert_eq!(bench.queue.stats().samples_sent, 10);
}

/// The `-Written` response headers give "the number of successfully written" samples, in error
/// responses too.
#[test]
fn in_2_0_the_headers_say_what_is_written() {
    for code in [200, 400] {
        let mut bench = Bench::new(version_2());
        bench.send(&source(1, 10), &written(code, "", 7));
        assert!(bench.queue.is_drained(), "{code}: not sent again");
        assert_eq!(bench.sent_and_failed(), (7, 3));
    }
    // Some receivers count samples as written before validating them.
    let mut bench = Bench::new(version_2());
    bench.send(&source(1, 10), &written(400, "", 10));
    assert_eq!(bench.queue.stats().samples_failed(), 1);
    assert_eq!(bench.dropped(DropCause::Refused), 1);
}

/// Senders "MUST NOT interpret the error message". Unless the message is recognised as that of a
/// known receiver, only the status code decides what is sent next.
#[test]
fn texts_do_not_decide() {
    for reason in ["", "try again", "please retry later", "503"] {
        assert_eq!(
            repeated_samples(small(), &status(400, reason)),
            0,
            "{reason}"
        );
    }
}
