//! Tests how the queue handles the `Written` headers of 2.0, and its fallback to 1.0.

use super::bench::{Bench, name, small, source, status, written};
use super::decode::{TimeSeries, decode_body};
use super::model::{block, layout, map, scrape, whole};
use crate::compress::request::Form;
use crate::{Compression, DropCause, Message, Notice, Request, SendResult};
use ringscrape_model::settings::{CompressionChoice, EndpointConfig, ProtobufMessage};
use ringscrape_wal::definition::Family;

fn version_2() -> EndpointConfig {
    EndpointConfig {
        protobuf_message: ProtobufMessage::Version2,
        compression: CompressionChoice::Auto,
        send_metadata: true,
        ..small()
    }
}

fn series(request: &Request) -> Vec<TimeSeries> {
    decode_body(&request.body).series
}

#[test]
fn a_changed_help_reaches_the_series_of_its_family_in_other_blocks() {
    let mut bench = Bench::new(version_2());
    let series = |n: &str| [map(&[("__name__", "a"), ("n", n)])];
    let rest = block(&[], &series("2"), &[]);
    for help in ["old", "new"] {
        let family = Family {
            name: "a".into(),
            help: help.into(),
            ..Family::default()
        };
        let layout = layout(&[whole(&block(&[], &series("1"), &[family])), whole(&rest)]);
        let mut helps = Vec::new();
        for _ in 0..3 {
            let mut scrape = scrape(1, &[], &layout);
            scrape.timestamp_ms = bench.now_ms as i64;
            bench.wal.append(scrape);
            assert!(bench.poll().is_empty());
            for request in bench.after_ms(60_000) {
                helps = Vec::from_iter(
                    decode_body(&request.body)
                        .metadata
                        .into_iter()
                        .map(|metadata| metadata.help),
                );
                bench.respond(&request, &written(204, "", 2));
            }
            bench.queue.sweep_derived();
        }
        assert_eq!(helps, [help, help]);
    }
}

#[test]
fn metadata_goes_with_the_series_and_in_no_request_of_its_own() {
    let mut bench = Bench::new(version_2());
    let source = source(0, 10);
    bench.scrape(&source);
    let request = bench.only_request();
    assert_eq!(request.form, Form::v2(Compression::Snappy));
    let metadata = decode_body(&request.body).metadata;
    let kinds: Vec<u64> = metadata.iter().map(|metadata| metadata.kind).collect();
    assert_eq!(kinds, [2, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    bench.respond(&request, &written(204, "", 10));
    for _ in 0..10 {
        assert!(bench.after_ms(60_000).is_empty());
    }
    let mut silent = Bench::new(EndpointConfig {
        send_metadata: false,
        ..version_2()
    });
    silent.scrape(&source);
    let metadata = decode_body(&silent.only_request().body).metadata;
    assert!(metadata.len() == 10 && metadata.iter().all(|metadata| metadata.kind == 0));
}

/// If the receiver supports only remote write 1.0, the batches sent as 2.0 are resent as 1.0, at
/// once and in order. Later batches use 1.0 too, with metadata in separate requests.
#[test]
fn a_receiver_of_1_0_gets_the_same_batch_as_1_0() {
    for (refusal, text) in [
        (status(415, "what?"), "415: what?"),
        (status(400, ""), "400:"),
        (status(204, ""), "204:"),
    ] {
        let mut bench = Bench::new(version_2());
        let sources = [source(0, 10), source(1, 10)];
        for source in &sources {
            bench.scrape(source);
        }
        let requests = bench.poll();
        assert_eq!(requests.len(), 2);
        assert!(
            requests
                .iter()
                .all(|request| request.form.message == Message::V2)
        );
        let sent: Vec<_> = requests.iter().map(series).collect();
        for request in &requests {
            bench.respond(request, &refusal);
        }
        bench.scrape(&sources[0]);
        let again = bench.poll();
        assert!(
            again
                .iter()
                .all(|request| request.form == Form::v1(Compression::Snappy))
        );
        assert_eq!(again.iter().map(series).collect::<Vec<_>>(), sent);
        let fell_back = Notice::FellBack {
            answer: text.to_owned(),
        };
        for request in &again {
            bench.respond(request, &status(204, ""));
        }
        assert_eq!(bench.queue.take_notices(), [fell_back], "said once");
        let next = bench.only_request();
        assert_eq!(next.form.message, Message::V1);
        bench.respond(&next, &status(204, ""));
        assert_eq!(bench.sent_and_failed(), (30, 0));
        let metadata = bench.after_ms(60_000);
        assert_eq!(metadata.len(), 1);
        assert_eq!(
            (metadata[0].samples, metadata[0].form.message),
            (0, Message::V1)
        );
    }
}

#[test]
fn new_settings_try_2_0_again() {
    let mut bench = Bench::new(version_2());
    bench.send(&source(0, 10), &status(415, ""));
    let again = bench.only_request();
    bench.respond(&again, &status(204, ""));
    bench.queue.0.reconfigure(version_2().into(), bench.now());
    bench.scrape(&source(0, 10));
    assert_eq!(bench.only_request().form.message, Message::V2);
}

#[test]
fn what_a_receiver_has_not_written_is_counted_and_said_once() {
    let mut bench = Bench::new(version_2());
    for _ in 0..3 {
        bench.send(&source(0, 10), &written(200, "", 7));
    }
    assert_eq!(bench.dropped(DropCause::NotWritten), 9);
    assert_eq!(bench.sent_and_failed(), (21, 9));
    let notice = Notice::NotWritten {
        samples: 3,
        of: 10,
        answer: "200:".to_owned(),
    };
    assert_eq!(bench.queue.take_notices(), [notice]);
    // If the `-Written` header reports more samples than were sent, only those sent are counted.
    bench.send(&source(0, 10), &written(200, "", u64::MAX));
    assert_eq!(bench.queue.stats().samples_sent, 31);
}

#[test]
fn a_refusal_that_says_the_rest_was_written_is_believed() {
    let mut bench = Bench::new(version_2());
    bench.send(&source(0, 10), &written(400, "label value too long", 9));
    assert!(bench.poll().is_empty());
    assert_eq!(bench.dropped(DropCause::Refused), 1);
    let stats = bench.queue.stats();
    assert_eq!((stats.samples_sent, stats.requests_partly_stored), (9, 1));
    let notices = bench.queue.take_notices();
    assert!(
        matches!(&notices[..], [Notice::NotWritten { samples: 1, of: 10, answer }]
            if answer.contains("too long")),
        "{notices:?}"
    );
}

#[test]
fn what_had_arrived_before_and_is_refused_for_it_counts_as_resent() {
    let mut bench = Bench::new(version_2());
    bench.send(&source(0, 10), &SendResult::TimedOut);
    let again = bench.after_ms(1_000).remove(0);
    bench.respond(&again, &written(400, "out of order sample", 4));
    let stats = bench.queue.stats();
    assert_eq!((stats.samples_sent, stats.samples_resent), (4, 6));
    assert_eq!(stats.samples_failed(), 0);
}

#[test]
fn halving_finds_what_is_refused() {
    let mut bench = Bench::new(version_2());
    for key in 0..3 {
        bench.scrape(&source(key, 3));
    }
    let receiver = |series: &[TimeSeries]| match series.iter().any(|series| name(series) == "m1") {
        true => written(400, "m1 is not welcome", 0),
        false => written(204, "", series.len() as u64),
    };
    bench.run(receiver);
    assert_eq!(bench.dropped(DropCause::Refused), 3);
    assert_eq!(bench.queue.stats().samples_sent, 6);
    let is_m1 = |notice: &Notice| matches!(notice, Notice::Dropped { series, .. } if series.contains("__name__=\"m1\""));
    assert!(bench.queue.take_notices().iter().all(is_m1));
}

#[test]
fn a_413_makes_smaller_requests_of_the_same_samples() {
    let mut bench = Bench::new(version_2());
    bench.scrape(&source(0, 10));
    let receiver = |series: &[TimeSeries]| match series.len() {
        0..=3 => written(204, "", series.len() as u64),
        _ => status(413, "too large"),
    };
    bench.run(receiver);
    let stats = bench.queue.stats();
    assert_eq!((stats.samples_sent, stats.samples_per_send), (10, 3));
}
