//! Tests that a request has the samples of only one pair of cluster and replica.

use super::bench::{Bench, Source, status, written};
use super::decode::{TimeSeries, decode_body};
use super::model::{block, endpoint, map, target};
use ringscrape_model::labels::Labels;
use ringscrape_model::settings::{EndpointConfig, ProtobufMessage};
use std::collections::BTreeSet;

/// A target with these labels, and a series for each of the `replicas` on its page.
fn source(key: u64, labels: &[(&str, &str)], replicas: &[&str]) -> Source {
    let labels = map(labels);
    let name = format!("m{key}");
    let own = replicas
        .iter()
        .map(|replica| map(&[("__name__", &name), ("__replica__", replica)]));
    let series = Vec::from_iter(own.chain([map(&[("__name__", &name)])]));
    Source {
        target: target(key, &labels),
        block: block(&Vec::from_iter(labels.into_keys()), &series, &[]),
    }
}

#[test]
fn replicas_share_no_request_and_each_needs_only_one() {
    for protobuf_message in [ProtobufMessage::Version1, ProtobufMessage::Version2] {
        for backlog_ms in [0, 120_000] {
            let external_labels = Labels::from_pairs([("cluster", "main")]);
            let mut bench = Bench::new(EndpointConfig {
                external_labels,
                protobuf_message,
                ..endpoint()
            });
            let kinds = [
                &[][..],
                &[("__replica__", "0")],
                &[("__replica__", "1")],
                &[("__replica__", "1"), ("cluster", "other")],
            ];
            let targets = (0..12).map(|key| source(key, kinds[key as usize % 4], &[]));
            let targets = Vec::from_iter(targets.chain([source(12, &[], &["a", "b"])]));
            for _ in 0..2 {
                targets.iter().for_each(|target| bench.scrape(target));
                bench.now_ms += 1_000 + backlog_ms;
            }
            let requests = bench.run_for(10_000, |request| {
                let pair = |series: TimeSeries| series.labels[1..].to_vec();
                let pairs =
                    BTreeSet::from_iter(decode_body(&request.body).series.into_iter().map(pair));
                assert_eq!(pairs.len(), 1, "{pairs:?}");
                match pairs.first().unwrap()[0].1.as_str() {
                    "1" => status(202, "replicas did not match, rejecting sample"),
                    _ => written(200, "", request.samples.into()),
                }
            });
            assert_eq!((requests, bench.sent_and_failed()), (4 + 3, (30, 0)));
            assert_eq!(bench.queue.take_notices(), []);
        }
    }
}
