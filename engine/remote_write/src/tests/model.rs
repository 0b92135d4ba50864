//! Test model: builds WAL records from plain targets and series, with the samples expected for
//! them.

use super::decode::TimeSeries;
use proptest::prelude::*;
use ringscrape_model::labels::Labels;
use ringscrape_model::relabel::Rules;
use ringscrape_model::settings::{
    CompressionChoice, EndpointConfig, ProtobufMessage, QueueConfig, StartAt,
};
use ringscrape_wal::definition::{
    Block, BlockEntry, BlockLabels, Family, Hole, Layout, Route, Run, Target,
};
use ringscrape_wal::scrape::{OptionalColumns, STALE_NAN_BITS, Scrape};
use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) type LabelMap = BTreeMap<String, String>;

pub(crate) fn map(pairs: &[(&str, &str)]) -> LabelMap {
    pairs
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect()
}

pub(crate) fn endpoint() -> EndpointConfig {
    EndpointConfig {
        routing: Default::default(),
        shaping: None,
        otlp: None,
        conversion: Default::default(),
        former_names: Vec::new(),
        failed_request_logging: false,
        http_client: Default::default(),
        identity: "test".to_owned(),
        former_identities: Vec::new(),
        start_at: StartAt::Now,
        url: "http://127.0.0.1:9/".to_owned(),
        headers: Vec::new(),
        remote_timeout_ms: 30_000,
        write_relabel_configs: Rules::default(),
        external_labels: Labels::default(),
        protobuf_message: ProtobufMessage::Version1,
        compression: CompressionChoice::Snappy,
        send_exemplars: false,
        send_native_histograms: true,
        send_metadata: false,
        metadata_interval_ms: 60_000,
        queue: QueueConfig {
            requests_in_flight_min: 1,
            requests_in_flight_max: 50,
            samples_per_send_max: 10_000,
            batch_send_deadline_ms: 5_000,
            backoff_min_ms: 30,
            backoff_max_ms: 5_000,
            retry_on_http_429: true,
            sample_age_limit_ms: 0,
            disk_usage_bytes_max: 0,
        },
        networks: None,
    }
}

pub(super) fn target(key: u64, labels: &LabelMap) -> Arc<Target> {
    let pairs = labels.iter();
    let pairs = pairs.map(|(name, value)| (name.as_str().into(), value.as_str().into()));
    Target::new(key, pairs.collect())
}

pub(super) fn route(endpoint: &str) -> Arc<Route> {
    Route::new([endpoint])
}

/// A scrape of a new target in which every value is 1.5.
pub(super) fn scrape(key: u64, labels: &[(&str, &str)], layout: &Arc<Layout>) -> Scrape {
    Scrape {
        target: target(key, &map(labels)),
        route: route("test"),
        timestamp_ms: 1_700_000_000_000,
        values: vec![1.5; layout.len as usize],
        layout: layout.clone(),
        stale: Box::default(),
        sides: None,
    }
}

fn field(tag: u8, content: &[u8]) -> Vec<u8> {
    let mut bytes = vec![tag];
    let mut len = content.len();
    while len >= 128 {
        bytes.push((len % 128) as u8 + 128);
        len /= 128;
    }
    bytes.push(len as u8);
    bytes.extend_from_slice(content);
    bytes
}

/// Builds a WAL block (`Block`) from the labels of `series`. Each of `target_names` becomes a
/// placeholder for that target label, unless the series has its own label of that name.
pub(crate) fn block(
    target_names: &[String],
    series: &[LabelMap],
    families: &[Family],
) -> Arc<Block> {
    let mut bytes = Vec::new();
    let mut holes = Vec::new();
    let mut entries = Vec::new();
    for own in series {
        let mut parts: BTreeMap<&str, Result<&str, usize>> = BTreeMap::new();
        for (index, name) in target_names.iter().enumerate() {
            parts.insert(name, Err(index));
        }
        for (name, value) in own {
            parts.insert(name, Ok(value));
        }
        for (name, part) in parts {
            match part {
                Ok(value) => {
                    let label = [field(0x0a, name.as_bytes()), field(0x12, value.as_bytes())];
                    bytes.extend(field(0x0a, &label.concat()));
                }
                Err(index) => holes.push(Hole {
                    offset: bytes.len() as u32,
                    target_label: index as u16,
                }),
            }
        }
        entries.push(BlockEntry {
            bytes_end: bytes.len() as u32,
            holes_end: holes.len() as u32,
        });
    }
    let labels = BlockLabels {
        bytes: bytes.into(),
        entries: entries.into(),
        holes: holes.into(),
    };
    Block::new(labels, families.into())
}

pub(super) fn layout(runs: &[Run]) -> Arc<Layout> {
    Layout::new(runs.into())
}

pub(super) fn whole(block: &Arc<Block>) -> Run {
    Run {
        block: block.clone(),
        from: 0,
        to: block.labels.count(),
    }
}

/// A scrape together with the plain label sets from which it was built.
#[derive(Debug, Clone)]
pub(super) struct Plain {
    pub(super) scrape: Scrape,
    /// The labels of each sample in the scrape: first those of the values, then those of the
    /// staleness markers.
    pub(super) labels: Vec<LabelMap>,
}

impl Plain {
    /// The series that a receiver must get for this scrape, in order, if there is no write
    /// relabelling.
    pub(super) fn expected(&self, exemplars: bool) -> Vec<TimeSeries> {
        let scrape = &self.scrape;
        let none = OptionalColumns::default();
        let sides = scrape.sides.as_deref().unwrap_or(&none);
        let mut series = Vec::new();
        for (position, labels) in self.labels.iter().enumerate() {
            let index = position as u32;
            if sides.skipped.contains(&index) {
                continue;
            }
            let explicit = sides.timestamps.iter().find(|side| side.index == index);
            let timestamp_ms = explicit.map_or(scrape.timestamp_ms, |side| side.timestamp_ms);
            let mut time_series = TimeSeries {
                labels: labels.clone().into_iter().collect(),
                ..TimeSeries::default()
            };
            let histogram = sides.histograms.iter().find(|side| side.index == index);
            match (histogram, scrape.values.get(position)) {
                (Some(side), _) => time_series
                    .histograms
                    .push((side.bytes.to_vec(), timestamp_ms)),
                (None, Some(value)) => time_series.samples.push((value.to_bits(), timestamp_ms)),
                (None, None) => time_series
                    .samples
                    .push((STALE_NAN_BITS, scrape.timestamp_ms)),
            }
            let own = sides.exemplars.iter().filter(|side| side.index == index);
            time_series.exemplars = own
                .filter(|side| exemplars && !side.labels.is_empty())
                .map(|side| super::decode::Exemplar {
                    labels: side
                        .labels
                        .iter()
                        .map(|(name, value)| (name.to_string(), value.to_string()))
                        .collect(),
                    value: side.value,
                    timestamp_ms: side.timestamp_ms,
                })
                .collect();
            series.push(time_series);
        }
        series
    }
}

/// Generates labels from a small alphabet, so that series and target labels often collide. Some
/// values are long.
pub(super) fn label_map(
    len: impl Into<prop::collection::SizeRange>,
) -> impl Strategy<Value = LabelMap> {
    let name = prop::sample::select(vec![
        "__name__", "a", "b", "code", "instance", "job", "le", "zone", "ü",
    ]);
    let value = prop_oneof![
        4 => "[a-c]{1,2}",
        1 => "[a-zé]{100,300}",
    ];
    prop::collection::btree_map(name.prop_map(str::to_owned), value, len)
}

fn value() -> impl Strategy<Value = f64> {
    prop_oneof![
        any::<f64>(),
        Just(0.0),
        Just(-0.0),
        Just(f64::from_bits(0x7ff8_0000_0000_0001)),
    ]
}

fn timestamp() -> impl Strategy<Value = i64> {
    prop_oneof![Just(1_700_000_000_000_i64), any::<i64>(), -10_i64..10]
}

fn sides(values: u32) -> impl Strategy<Value = OptionalColumns> {
    use ringscrape_wal::scrape::{Exemplar, SideBytes, SideTimestamp};
    let exemplar = (0..values.max(1), timestamp(), value(), label_map(0..3));
    (
        prop::collection::btree_map(0..values.max(1), timestamp(), 0..4),
        prop::collection::vec(exemplar, 0..4),
        // The content of a histogram does not matter to these tests, so use a single varint in
        // protobuf field 1.
        prop::collection::btree_map(0..values.max(1), 0_u8..128, 0..2),
        prop::collection::btree_set(0..values.max(1), 0..3),
    )
        .prop_map(move |(timestamps, mut exemplars, histograms, skipped)| {
            exemplars.sort_by_key(|exemplar| exemplar.0);
            let mut sides = OptionalColumns {
                timestamps: timestamps
                    .into_iter()
                    .map(|(index, timestamp_ms)| SideTimestamp {
                        index,
                        timestamp_ms,
                    })
                    .collect(),
                exemplars: exemplars
                    .into_iter()
                    .map(|(index, timestamp_ms, value, labels)| Exemplar {
                        index,
                        timestamp_ms,
                        value,
                        labels: labels
                            .into_iter()
                            .map(|(name, value)| (name.into(), value.into()))
                            .collect(),
                    })
                    .collect(),
                histograms: histograms
                    .into_iter()
                    .map(|(index, byte)| SideBytes {
                        index,
                        bytes: [0x08, byte].into(),
                    })
                    .collect(),
                skipped: skipped.into_iter().collect(),
                ..OptionalColumns::default()
            };
            if values == 0 {
                sides = OptionalColumns::default();
            }
            sides
        })
}

/// Generates a scrape of one target from ranges of series in random blocks. Some ranges are
/// staleness markers.
pub(super) fn plain() -> impl Strategy<Value = Plain> {
    let blocks = prop::collection::vec(prop::collection::vec(label_map(1..5), 1..8), 1..4);
    let cuts = prop::collection::vec((any::<prop::sample::Index>(), any::<bool>()), 4);
    (label_map(0..4), blocks, cuts, timestamp()).prop_flat_map(
        |(target_labels, blocks, cuts, timestamp_ms)| {
            let names: Vec<String> = target_labels.keys().cloned().collect();
            let mut runs = Vec::new();
            let mut stale = Vec::new();
            let mut labels = Vec::new();
            let mut stale_labels = Vec::new();
            for (series, (cut, is_stale)) in blocks.iter().zip(&cuts) {
                let shared = block(&names, series, &[]);
                let cut = cut.index(series.len() + 1);
                for (from, to, is_stale) in [(0, cut, *is_stale), (cut, series.len(), false)] {
                    if from == to {
                        continue;
                    }
                    let filled = series[from..to].iter().map(|labels| {
                        let mut all = target_labels.clone();
                        all.extend(labels.clone());
                        all
                    });
                    let run = Run {
                        block: shared.clone(),
                        from: from as u32,
                        to: to as u32,
                    };
                    if is_stale {
                        stale_labels.extend(filled);
                        stale.push(run);
                    } else {
                        labels.extend(filled);
                        runs.push(run);
                    }
                }
            }
            let values = prop::collection::vec(value(), labels.len());
            let sides = prop::option::of(sides(labels.len() as u32));
            labels.extend(stale_labels);
            let target = target(1, &target_labels);
            (values, sides).prop_map(move |(values, sides)| Plain {
                scrape: Scrape {
                    target: target.clone(),
                    route: route("test"),
                    timestamp_ms,
                    layout: layout(&runs),
                    values,
                    stale: stale.clone().into(),
                    sides: sides.map(Box::new),
                },
                labels: labels.clone(),
            })
        },
    )
}

/// Generates an inconsistent scrape, which may lack values or have staleness markers for series
/// beyond the end of their block.
pub(super) fn contradictory() -> impl Strategy<Value = Scrape> {
    (plain(), 0_usize..4, any::<bool>()).prop_map(|(Plain { mut scrape, .. }, cut, beyond)| {
        let len = scrape.values.len().saturating_sub(cut);
        scrape.values.truncate(len);
        scrape.sides = None;
        if beyond && let Some(run) = scrape.stale.first_mut() {
            run.from += 100;
            run.to += 100;
        }
        scrape
    })
}
