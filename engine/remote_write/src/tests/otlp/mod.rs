//! Tests OTLP with OpenTelemetry's own decoder. Pages and received samples are lines of the form
//! `name,label=value VALUE`.

mod collector;
mod mapping;
mod responses;
mod round_trip;

use super::bench::{Bench, START_MS, status};
use super::model::{self, LabelMap, block, layout, whole};
use crate::{Request, SendResult};
use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest as Export;
use opentelemetry_proto::tonic::common::v1::{KeyValue, any_value};
use opentelemetry_proto::tonic::metrics::v1::{Metric, metric::Data, number_data_point};
use prost::Message as _;
use ringscrape_model::otlp::{Encoding, Otlp, Transport};
use ringscrape_model::settings::EndpointConfig;
use ringscrape_wal::definition::{Family, FamilyKind};
use ringscrape_wal::scrape::Scrape;

fn endpoint_with(encoding: Encoding, bytes_per_send_max: usize) -> EndpointConfig {
    let otlp = Otlp {
        spreads_targets: false,
        transport: Transport::Http,
        encoding,
        bytes_per_send_max,
    };
    let mut endpoint = model::endpoint();
    endpoint.otlp = Some(otlp);
    endpoint
}

fn endpoint() -> EndpointConfig {
    endpoint_with(Encoding::Gzip, 1 << 20)
}

/// A scrape of the target `key` in blocks of three series. The first declares all families.
fn page(key: u64, kinds: &[(&str, FamilyKind)], lines: &[impl AsRef<str>]) -> Scrape {
    let read = |line: &str| {
        let (series, value) = line.split_once(' ').unwrap();
        let labels = series
            .split(',')
            .map(|pair| pair.split_once('=').unwrap_or(("__name__", pair)));
        (
            model::map(&Vec::from_iter(labels)),
            value.parse::<f64>().unwrap(),
        )
    };
    let (series, values): (Vec<LabelMap>, _) = lines.iter().map(|line| read(line.as_ref())).unzip();
    let mut families = Vec::from_iter(kinds.iter().map(|&(name, kind)| Family {
        name: name.into(),
        help: "Help.".into(),
        unit: "seconds".into(),
        kind,
    }));
    let names = ["instance", "job"].map(String::from);
    let runs = series
        .chunks(3)
        .map(|chunk| whole(&block(&names, chunk, &std::mem::take(&mut families))));
    let labels = [("instance", &*key.to_string()), ("job", "j")];
    Scrape {
        values,
        timestamp_ms: START_MS as i64,
        ..model::scrape(key, &labels, &layout(&Vec::from_iter(runs)))
    }
}

/// The record that ends all series of a page.
fn ended(page: &Scrape) -> Scrape {
    Scrape {
        layout: layout(&[]),
        values: Vec::new(),
        stale: page.layout.runs.clone(),
        sides: None,
        ..page.clone()
    }
}

fn raw(request: &Request) -> Vec<u8> {
    match request.body[..] {
        [0x1f, 0x8b, ..] => {
            crate::otlp::body::uncompress(&request.body, Encoding::Gzip, 1 << 30).unwrap()
        }
        [0x28, ..] => zstd::decode_all(&request.body[..]).unwrap(),
        _ => request.body.to_vec(),
    }
}

fn decode(request: &Request) -> Export {
    Export::decode(&raw(request)[..]).unwrap()
}

/// The request for these records.
fn sent(endpoint: EndpointConfig, records: impl IntoIterator<Item = Scrape>) -> Export {
    let mut bench = Bench::new(endpoint);
    records
        .into_iter()
        .for_each(|record| bench.wal.append(record));
    bench.queue.flush();
    decode(&bench.only_request())
}

/// Responds to requests until all is sent. Returns the lines that were accepted.
fn drain(bench: &mut Bench, mut refuse: impl FnMut(&Request) -> Option<SendResult>) -> Vec<String> {
    let mut accepted = Vec::new();
    bench.queue.flush();
    for _ in 0..10_000 {
        bench.run_for(100, |request| {
            refuse(request).unwrap_or_else(|| {
                accepted.extend(points(&decode(request)).concat());
                status(200, "")
            })
        });
        if bench.is_done() {
            return accepted;
        }
    }
    panic!("not drained: {:?}", bench.queue.stats());
}

fn pairs(attributes: &[KeyValue]) -> String {
    let pair = |value: &KeyValue| match &value.value.as_ref().unwrap().value {
        Some(any_value::Value::StringValue(text)) => format!(",{}={text}", value.key),
        other => panic!("{other:?}"),
    };
    attributes.iter().map(pair).collect()
}

fn metrics(export: &Export) -> Vec<&Metric> {
    let scopes = export
        .resource_metrics
        .iter()
        .flat_map(|metrics| &metrics.scope_metrics);
    scopes.flat_map(|scope| &scope.metrics).collect()
}

/// The lines that a receiver makes of each point.
fn points(export: &Export) -> Vec<Vec<String>> {
    let mut all = Vec::new();
    for metric in metrics(export) {
        let mut add = |attributes: &[KeyValue], flags: u32, lines: Vec<(&str, String, f64)>| {
            all.push(Vec::from_iter(lines.into_iter().map(
                |(ending, bound, value)| {
                    let value = if flags == 1 {
                        "stale".to_owned()
                    } else {
                        value.to_string()
                    };
                    format!(
                        "{}{ending}{}{bound} {value}",
                        metric.name,
                        pairs(attributes)
                    )
                },
            )));
        };
        let line = |ending, value| (ending, String::new(), value);
        let mut numbers = &[][..];
        match metric.data.as_ref().unwrap() {
            Data::Gauge(data) => numbers = &data.data_points,
            Data::Sum(data) => numbers = &data.data_points,
            Data::Histogram(data) => {
                for point in &data.data_points {
                    assert_eq!(point.bucket_counts.len(), point.explicit_bounds.len() + 1);
                    let mut lines = vec![line("_count", point.count as f64)];
                    let mut below = 0;
                    lines.extend(point.sum.map(|sum| line("_sum", sum)));
                    let bounds = point.explicit_bounds.iter().chain(&[f64::INFINITY]);
                    for (bound, count) in bounds.zip(&point.bucket_counts) {
                        below += count;
                        lines.push(("_bucket", format!(",le={bound}"), below as f64));
                    }
                    add(&point.attributes, point.flags, lines);
                }
            }
            Data::Summary(data) => {
                for point in &data.data_points {
                    let mut lines =
                        vec![line("_count", point.count as f64), line("_sum", point.sum)];
                    let quantiles = point.quantile_values.iter();
                    lines.extend(quantiles.map(|quantile| {
                        (
                            "",
                            format!(",quantile={}", quantile.quantile),
                            quantile.value,
                        )
                    }));
                    add(&point.attributes, point.flags, lines);
                }
            }
            Data::ExponentialHistogram(data) => {
                for point in &data.data_points {
                    add(
                        &point.attributes,
                        point.flags,
                        vec![line("", point.count as f64)],
                    );
                }
            }
        }
        for point in numbers {
            let Some(number_data_point::Value::AsDouble(value)) = point.value else {
                panic!("{point:?}")
            };
            add(&point.attributes, point.flags, vec![line("", value)]);
        }
    }
    all
}
