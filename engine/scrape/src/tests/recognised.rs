//! Tests that protobuf and converted text give the same records whether their bytes are recognised
//! or decoded, and that an unchanged body is not decoded.

use super::families::*;
use super::*;
use crate::fuzz::Twins;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use ringscrape_model::settings::StartTimestamps;
use std::fmt::Write as _;

/// One metric. Neighbours with equal `family` and `help` are written as one family.
#[derive(Debug, Clone)]
struct Metric {
    family: usize,
    help: u8,
    label: usize,
    bounds: usize,
    count: u64,
    start_s: Option<u64>,
    /// Chooses a rarer form: see the two functions that write it.
    style: u8,
}

const FAMILIES: [(&str, u64, &str); 7] = [
    ("c", COUNTER, "counter"),
    ("g", GAUGE, "gauge"),
    ("s", SUMMARY, "summary"),
    ("h", HISTOGRAM, "histogram"),
    ("h", GAUGE, "gauge"),
    ("h_count", GAUGE, "gauge"),
    ("k", HISTOGRAM, "histogram"),
];
const BOUNDS: [&[f64]; 4] = [&[], &[0.5], &[0.5, 1.0], &[0.25, 1.0, f64::INFINITY]];

fn label(index: usize) -> String {
    ["", "a", "b", "c"]
        .get(index)
        .map_or("x".repeat(130), |value| (*value).to_owned())
}

fn metric() -> impl Strategy<Value = Metric> {
    let style = prop_oneof![5 => Just(0), 3 => 1..7_u8];
    let start_s = prop::option::of(1..3_u64);
    let parts = (
        0..7_usize,
        0..9_u8,
        0..5_usize,
        0..4_usize,
        0..300_u64,
        start_s,
        style,
    );
    parts.prop_map(
        |(family, help, label, bounds, count, start_s, style)| Metric {
            family,
            help: help / 8,
            label,
            bounds,
            count,
            start_s,
            style,
        },
    )
}

fn in_families(metrics: &[Metric]) -> impl Iterator<Item = &[Metric]> {
    metrics.chunk_by(|a, b| (a.family, a.help) == (b.family, b.help))
}

fn as_protobuf(metrics: &[Metric], now_ms: i64) -> Vec<u8> {
    let write = |metric: &Metric| {
        let value = metric.count as f64;
        let started = |message: Message, field| match metric.start_s {
            Some(seconds) => message.inner(field, new().number(1, seconds)),
            None => message,
        };
        let shown = |message: Message, field| match metric.style {
            1 => message.inner(field, exemplar("e", value, Some(metric.count))),
            _ => message,
        };
        let bounds = BOUNDS[metric.bounds].iter();
        let totals = new().number(1, metric.count).double(2, value / 4.0);
        let (field, values) = match FAMILIES[metric.family].1 {
            COUNTER => (3, started(shown(new().double(1, value), 2), 3)),
            GAUGE => (2, new().double(1, value)),
            SUMMARY => {
                let add =
                    |all: Message, at: &f64| all.inner(3, new().double(1, *at).double(2, value));
                (4, started(bounds.fold(totals, add), 4))
            }
            _ if metric.style == 2 => (7, started(super::protobuf::both(), 15)),
            _ => {
                let add =
                    |all: Message, at: &f64| all.inner(3, shown(bucket(*at, metric.count), 3));
                (7, started(bounds.fold(totals, add), 15))
            }
        };
        let labels = [("l", &*label(metric.label))];
        match metric.style {
            3 => new().inner(field, values).labels(&labels),
            4 => new()
                .labels(&labels)
                .inner(field, values)
                .number(6, now_ms as u64),
            5 if metric.count.is_multiple_of(8) => new().labels(&[("", "invalid")]),
            _ => new().labels(&labels).inner(field, values),
        }
    };
    let whole = |metrics: &[Metric]| {
        let (name, kind, _) = FAMILIES[metrics[0].family];
        let head = new().bytes(1, name).bytes(2, metrics[0].help.to_string());
        let add = |family: Message, metric| family.inner(4, write(metric));
        delimited(metrics.iter().fold(head.number(3, kind), add))
    };
    in_families(metrics).flat_map(whole).collect()
}

fn as_text(metrics: &[Metric], dialect: Dialect, now_ms: i64) -> Vec<u8> {
    let mut out = String::new();
    let is_open = dialect == Dialect::OpenMetrics;
    for metrics in in_families(metrics) {
        let (name, kind, word) = FAMILIES[metrics[0].family];
        // Without a TYPE line, the lines belong to the family before.
        match metrics[0].help {
            0 => writeln!(out, "# TYPE {name} {word}").unwrap(),
            _ => writeln!(out, "# HELP {name} Help.").unwrap(),
        }
        for metric in metrics {
            let mut line = |suffix: &str, bound: String, value: u64| {
                let label = format!("l=\"{}\"", label(metric.label));
                let mut labels = vec![label, bound];
                labels.retain(|label| !label.is_empty());
                if metric.style == 3 && suffix == "_bucket" {
                    labels.reverse();
                }
                write!(out, "{name}{suffix}{{{}}} {value}", labels.join(",")).unwrap();
                match (metric.style, is_open) {
                    (1, true) => write!(out, " # {{id=\"e\"}} 1 {value}").unwrap(),
                    (4, true) => write!(out, " {}", now_ms / 1000).unwrap(),
                    (4, false) => write!(out, " {now_ms}").unwrap(),
                    (5, _) if value.is_multiple_of(8) => out.push('!'),
                    _ => {}
                }
                out.push('\n');
            };
            let bounds = BOUNDS[metric.bounds].iter();
            match kind {
                COUNTER => line("_total", String::new(), metric.count),
                GAUGE => line("", String::new(), metric.count),
                SUMMARY => bounds.for_each(|at| line("", format!("quantile=\"{at}\""), 1)),
                _ => bounds.for_each(|at| line("_bucket", format!("le=\"{at}\""), metric.count)),
            }
            if matches!(kind, SUMMARY | HISTOGRAM) {
                line("_sum", String::new(), 3);
                // A count below that of the buckets makes the histogram invalid.
                line(
                    "_count",
                    String::new(),
                    if metric.style == 6 { 0 } else { metric.count },
                );
            }
            if let Some(seconds) = metric.start_s.filter(|_| kind != GAUGE) {
                line("_created", String::new(), seconds);
            }
        }
    }
    out += if is_open { "# EOF\n" } else { "" };
    out.into_bytes()
}

fn write(metrics: &[Metric], dialect: Dialect, now_ms: i64) -> Vec<u8> {
    match dialect {
        Dialect::Protobuf => as_protobuf(metrics, now_ms),
        _ => as_text(metrics, dialect, now_ms),
    }
}

fn rules(choice: u8) -> Arc<ScrapeRules> {
    Arc::new(ScrapeRules {
        convert_classic_histograms_to_nhcb: choice & 1 != 0,
        start_timestamps: StartTimestamps {
            as_zero_samples: false,
            stored: choice & 2 != 0,
        },
        always_scrape_classic_histograms: choice & 4 != 0,
        scrape_native_histograms: choice & 8 != 0,
        ..ScrapeRules::default()
    })
}

#[derive(Debug, Clone)]
enum Step {
    Values,
    Insert(Index, Metric),
    Remove(Index),
    Move(Index, Index),
    Relabel(Index, usize),
    Bounds(Index, usize),
    Family(Index, usize),
    Rules(u8),
    Compact,
}

fn step() -> impl Strategy<Value = Step> {
    let at = any::<Index>;
    prop_oneof![
        6 => Just(Step::Values),
        2 => (at(), metric()).prop_map(|(at, metric)| Step::Insert(at, metric)),
        1 => at().prop_map(Step::Remove),
        2 => (at(), at()).prop_map(|(from, to)| Step::Move(from, to)),
        1 => (at(), 0..5_usize).prop_map(|(at, label)| Step::Relabel(at, label)),
        1 => (at(), 0..4_usize).prop_map(|(at, bounds)| Step::Bounds(at, bounds)),
        1 => (at(), 0..7_usize).prop_map(|(at, family)| Step::Family(at, family)),
        1 => (0..16_u8).prop_map(Step::Rules),
        1 => Just(Step::Compact),
    ]
}

const DIALECTS: [Dialect; 3] = [Dialect::Protobuf, Dialect::Text, Dialect::OpenMetrics];

proptest! {
    #[test]
    fn recognised_bytes_give_what_decoded_ones_give(
        dialect in select(&DIALECTS[..]),
        choices in [0..16_u8, 0..16_u8],
        mut first in prop::collection::vec(metric(), 1..16),
        steps in prop::collection::vec((0..2_usize, step(), 1..400_usize), 1..24),
    ) {
        first.sort_by_key(|other_metric| other_metric.family);
        // Two targets with settings of their own share the blocks, and so what these remember.
        let mut tables = Tables::new();
        let mut targets = choices.map(|choice| (Twins::new(rules(choice)), first.clone()));
        let warm_up = [0, 0, 1, 1].map(|which| (which, Step::Values, usize::MAX));
        for (which, step, window) in warm_up.into_iter().chain(steps) {
            let (twins, metrics) = &mut targets[which];
            match step {
                Step::Values => {
                    metrics.iter_mut().for_each(|other_metric| other_metric.count += 61)
                }
                Step::Insert(at, metric) => metrics.insert(at.index(metrics.len()), metric),
                Step::Remove(_) if metrics.len() == 1 => {}
                Step::Remove(at) => drop(metrics.remove(at.index(metrics.len()))),
                Step::Move(from, to) => {
                    let moved = metrics.remove(from.index(metrics.len()));
                    metrics.insert(to.index(metrics.len() + 1), moved);
                }
                Step::Relabel(at, label) => at.get_mut(metrics).label = label,
                Step::Bounds(at, bounds) => at.get_mut(metrics).bounds = bounds,
                Step::Family(at, family) => at.get_mut(metrics).family = family,
                Step::Rules(choice) => twins.set_rules(&rules(choice)),
                Step::Compact => tables.compact_all(),
            }
            let body = write(metrics, dialect, twins.next_ms());
            twins.scrape(&mut tables, dialect, &body, window);
        }
    }

    #[test]
    fn damaged_text_breaks_no_promise(
        choice: u8,
        metrics in prop::collection::vec(metric(), 1..6),
        damage in prop::collection::vec((any::<Index>(), select(&b"# \n{}\",=ah_1"[..])), 0..3),
    ) {
        let mut body = as_text(&metrics, Dialect::OpenMetrics, 15_000);
        for (at, byte) in damage {
            *at.get_mut(&mut body) = byte;
        }
        crate::fuzz::converted(&[&[choice][..], &body].concat());
    }
}

#[test]
fn only_new_bytes_are_decoded() {
    let page = |count: u64, labels: &[usize]| {
        let family = |family| {
            labels.iter().map(move |&label| Metric {
                family,
                help: 0,
                label,
                bounds: 3,
                count,
                start_s: Some(count + 1),
                style: 0,
            })
        };
        Vec::from_iter([0, 2, 3, 1].into_iter().flat_map(family))
    };
    for (dialect, choice) in DIALECTS.into_iter().flat_map(|d| [1, 3, 7].map(|c| (d, c))) {
        let mut tables = Tables::new();
        let mut decoded = |state: &mut TargetState, count: u64, labels: &[usize]| {
            let now_ms = count as i64 * STEP_MS;
            let body = write(&page(count, labels), dialect, now_ms);
            let mut reader = BodyReader::begin(&mut tables, state, dialect);
            reader.feed(&body, true).unwrap();
            let decoded = reader.decoded_lines();
            let outcome = reader.finish(&mut tables, state, &report_at(now_ms, &body));
            assert_eq!(outcome.error, None);
            decoded
        };
        let [mut one, mut two] =
            [1, 2].map(|key| TargetState::new(target(key, &[]), rules(choice)));
        let all = [0, 1, 2, 3, 4];
        let first = decoded(&mut one, 1, &all);
        decoded(&mut one, 2, &all);
        // The counts have grown by a byte.
        assert_eq!(decoded(&mut one, 200, &all), 0, "{dialect:?} {choice}");
        // A new target needs its first line to find the other's.
        assert!(decoded(&mut two, 1, &all) <= 2, "{dialect:?} {choice}");
        let changed = decoded(&mut one, 201, &[0, 1, 3, 4]);
        assert!(
            0 < changed && changed < first / 2,
            "{dialect:?} {choice}: {changed} of {first}"
        );
    }
}
