//! Checks that for OTLP each block declares the types of all its series.

use super::*;
use crate::matcher::template::constant_labels;
use ringscrape_wal::definition::FamilyKind::{self, Counter, Gauge, Histogram, Unknown};
use std::ops::Range;

/// They drop the first thousand series of each family, and rename `old_c`.
fn rules(for_otlp: bool) -> ScrapeRules {
    let rules = ScrapeRules {
        metric_relabel_configs: relabel(&[
            (Action::Drop, &["pod"], "0+...", "", ""),
            (Action::Replace, &["__name__"], "old_(.*)", "__name__", "$1"),
        ]),
        ..ScrapeRules::default()
    };
    rules.with_settings(|own| own.types_each_block = for_otlp)
}

fn body(kind: &str, pods: Range<u32>) -> String {
    let lines = |name| {
        let line = |pod| format!("{name}{{pod=\"{pod:040}\"}} 1\n");
        String::from_iter(pods.clone().map(line))
    };
    let (c, h) = (lines("old_c"), lines("h_count"));
    format!("# TYPE old_c {kind}\n{c}# TYPE h histogram\n{h}")
}

/// As nginx's VTS module writes it: all TYPE lines, and then the series of each object.
fn mixed_body(kind: &str, pods: Range<u32>) -> String {
    let lines =
        |pod| format!("old_c{{pod=\"{pod:040}\"}} 1\n{{\"h_count\",pod=\"{pod:040}\"}} 1\n");
    let lines = String::from_iter(pods.map(lines));
    format!("# TYPE old_c {kind}\n# TYPE h histogram\n# TYPE g gauge\n{lines}")
}

/// Asserts the types of `c` and `h` in each block that has a sample or a marker of theirs.
#[track_caller]
fn assert_types(h: &Harness, expected: [FamilyKind; 2]) {
    let (last, mut seen) = (h.last.as_ref().unwrap(), [false; 2]);
    for run in last.layout.runs.iter().chain(&last.stale) {
        let labels = run.block.labels.get();
        for entry in run.from..run.to {
            let mut own = constant_labels(&labels.bytes[labels.entry(entry).0]);
            let (at, name) = match own.next().unwrap().1 {
                b"c" => (0, "c"),
                b"h_count" => (1, "h"),
                _ => continue,
            };
            let family = run.block.all_families().find(|one| *one.name == *name);
            assert_eq!(
                family.map_or(Unknown, |one| one.kind),
                expected[at],
                "{name}"
            );
            seen[at] = true;
        }
    }
    assert_eq!(seen, [true; 2]);
}

#[test]
fn series_keep_their_type_without_the_first_block_of_their_family() {
    assert_types_are_kept(body);
}

#[test]
fn series_keep_their_type_apart_from_their_type_line() {
    assert_types_are_kept(mixed_body);
}

#[test]
fn series_keep_their_type_after_a_long_help() {
    assert_types_are_kept(|kind, pods| {
        format!("# HELP old_c {}\n{}", "x".repeat(70_000), body(kind, pods))
    });
}

fn assert_types_are_kept(body: fn(&str, Range<u32>) -> String) {
    for (regroups, seals) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut h = Harness::new(rules(true));
        if regroups {
            regroup_everything(&mut h.tables);
        }
        for pods in [0..1_040, 0..1_041, 5..1_100, 1_090..1_110] {
            let body = body("counter", pods);
            let mut reader = BodyReader::begin(&mut h.tables, &h.state, h.dialect);
            let read = reader.feed(body.as_bytes(), false).unwrap();
            if seals {
                reader.seal(&mut h.tables, &mut h.state);
            }
            reader.feed(&body.as_bytes()[read..], true).unwrap();
            let report = h.report(body.as_bytes());
            h.last = Some(reader.finish(&mut h.tables, &mut h.state, &report));
            assert_types(&h, [Counter, Histogram]);
            h.tables.compact_all();
        }
        h.fail();
        assert_types(&h, [Counter, Histogram]);
    }
}

#[test]
fn an_inherited_type_is_that_of_the_own_page_and_only_for_otlp() {
    let mut h = Harness::new(rules(false));
    let [counter, gauge] = ["counter", "gauge"].map(|kind| body(kind, 0..1_040));
    h.scrape(&counter);
    assert_types(&h, [Unknown, Unknown]);
    h.state.set_rules(Arc::new(rules(true)));
    h.scrape(&counter);
    assert_types(&h, [Counter, Histogram]);

    let other = target(2, &[("instance", "other"), ("job", "j")]);
    let other = TargetState::new(other, Arc::new(rules(true)));
    let first = std::mem::replace(&mut h.state, other);
    h.scrape(&gauge);
    assert_types(&h, [Gauge, Histogram]);
    h.state = first;
    for (page, kind) in [(&counter, Counter), (&gauge, Gauge)] {
        h.scrape(page);
        assert_types(&h, [kind, Histogram]);
    }
}
