//! Tests the settings with which a job reads and labels series as vmagent does.

use super::*;
use proptest::prelude::*;
use ringscrape_model::job_options::{JobOptions, SeriesOptions};

fn harness(change: impl FnOnce(&mut SeriesOptions)) -> Harness {
    let mut options = JobOptions::default();
    change(&mut options.series);
    Harness::new(ScrapeRules::default().with_settings(|settings| settings.options = options))
}

fn series(record: &Record) -> Vec<String> {
    exposed(record).into_iter().map(|(name, _)| name).collect()
}

/// Feeds `body` in windows that grow by `step` bytes. Also returns the number of skipped lines.
fn scrape_in_steps(harness: &mut Harness, body: &[u8], step: usize) -> (Record, u64) {
    let report = harness.report(body);
    let mut reader = BodyReader::begin(&mut harness.tables, &harness.state, harness.dialect);
    let mut from = 0;
    for to in (step..body.len()).step_by(step) {
        from += reader.feed(&body[from..to], false).expect("no error");
    }
    reader.feed(&body[from..], true).expect("no error");
    let skipped = reader.malformed().map_or(0, |lines| lines.count);
    let outcome = reader.finish(&mut harness.tables, &mut harness.state, &report);
    (harness.record(outcome), skipped)
}

#[test]
fn bounds_keep_their_spelling() {
    let body = "# TYPE h histogram\nh_bucket{le=\"1\"} 1\n# TYPE s summary\ns{quantile=\"0\"} 1\n";
    let record = harness(|options| options.bounds_as_exposed = true).scrape(body);
    assert_eq!(series(&record), ["h_bucket{le=1}", "s{quantile=0}"]);
}

#[test]
fn reserved_labels_go_and_conflicting_ones_are_renamed() {
    let mut harness = harness(|options| {
        options.drop_reserved_labels = true;
        options.rename_conflicts = true;
        options.external_names = vec!["dc".to_owned()];
    });
    let body = "a{__x=\"1\"} 1\nb{dc=\"1\"} 1\nc{job=\"1\",exported_job=\"2\"} 1\nup 0\nd 1\n";
    let expected = [
        "a",
        "b{exported_dc=1}",
        "c{exported_exported_job=2,exported_job=1}",
        "exported_up",
        "d",
    ];
    assert_eq!(series(&harness.scrape(body)), expected);
}

#[test]
fn a_target_label_yields_to_an_external_one_in_all_series() {
    let mut harness = harness(|options| options.external_names = vec!["job".to_owned()]);
    for (labels, ..) in harness.scrape("a 1\n").samples {
        assert_eq!((labels.get("job"), labels.get("exported_job")), ("", "j"));
    }
}

#[test]
fn malformed_lines_are_skipped_and_the_others_are_matched_next_time() {
    let mut harness = harness(|options| options.lenient_parsing = true);
    harness.dialect = Dialect::OpenMetrics;
    let body = b"a 1\n# TYPE b Gauge\nb.c 2\r\nwhat\nd{x=\"1\",x=\"2\"} 3\n\xff 1\ne 4 1000001";
    for parsed in [4, 0] {
        let (record, skipped) = scrape_in_steps(&mut harness, body, body.len());
        assert_eq!(series(&record)[..3], ["a", "b.c", "d{x=1}"]);
        assert_eq!((skipped, automatic(&record)[1]), (2, 4.0));
        assert_eq!(harness.stats().parsed, parsed);
        assert!(parsed == 0 || record.samples[3].2 == 1_000_001_000);
    }
    let (record, skipped) = scrape_in_steps(&mut harness, b"<html>\n</html>\n", 3);
    assert_eq!((skipped, automatic(&record)[0]), (2, 1.0));
    assert_eq!(stale(&record), ["a", "b.c", "d{x=1}"]);
}

#[test]
fn a_long_repaired_body_loses_no_line() {
    let body: String = (0..20_000)
        .map(|n| format!("m{{n=\"{n}\"}} {n}\r\n"))
        .collect();
    let mut harness = harness(|options| options.lenient_parsing = true);
    for step in [body.len(), 100_000, 1_000] {
        let (record, _) = scrape_in_steps(&mut harness, body.as_bytes(), step);
        let values = exposed(&record).into_iter().map(|(_, value)| value);
        assert_eq!(values.sum::<f64>(), 19_999.0 * 10_000.0);
    }
}

const LINES: [&str; 10] = [
    "a 1\n",
    "b{x=\"1\"} 2\n",
    "c 3\r\n",
    "d.e 4\n",
    "f 5 # {g=\"h\"} 6\n",
    "a one\n",
    "i{x=1} 7\n",
    "# HELP a b\n",
    "# TYPE a odd\n",
    "\n",
];

proptest! {
    #[test]
    fn windows_and_earlier_bodies_do_not_change_what_is_read(
        bodies in prop::collection::vec(prop::collection::vec(0..LINES.len(), 0..12), 1..5),
        step in 1..40usize,
        converts in any::<bool>(),
    ) {
        let lenient = || harness(|options| options.lenient_parsing = true);
        let mut harness = lenient();
        harness.state.set_rules(Arc::new(ScrapeRules {
            convert_classic_histograms_to_nhcb: converts,
            ..ScrapeRules::clone(&harness.state.rules)
        }));
        for lines in bodies {
            let body: String = lines.iter().map(|index| LINES[*index]).collect();
            let (record, skipped) = scrape_in_steps(&mut harness, body.as_bytes(), step);
            let count = |range: std::ops::Range<usize>| {
                lines.iter().filter(|index| range.contains(index)).count()
            };
            prop_assert_eq!(skipped, count(5..7) as u64);
            prop_assert_eq!(&automatic(&record)[..2], [1.0, count(0..5) as f64]);
            let sorted = |record: &Record| BTreeSet::from_iter(series(record));
            prop_assert_eq!(sorted(&record), sorted(&lenient().scrape(&body)));
        }
    }
}

#[test]
fn a_long_target_label_yields_to_an_external_one_under_rules_too() {
    let mut options = JobOptions::default();
    options.series.external_names = vec!["job".to_owned()];
    let rules = ScrapeRules {
        metric_relabel_configs: relabel(&[(Action::Drop, &["job"], "x", "", "$1")]),
        ..ScrapeRules::default()
    };
    let mut h = Harness::new(rules.with_settings(|settings| settings.options = options));
    let long = "j".repeat(1_500);
    h.state = TargetState::new(target(1, &[("job", &long)]), h.state.rules.clone());
    let labels = &h.scrape("a 1\n").samples[0].0;
    assert_eq!(
        (labels.get("job"), labels.get("exported_job")),
        ("", &*long)
    );
}
