//! Tests text scrapes with conversion to custom-bucket histograms and with start timestamps.

use super::differential::{place, run};
use super::generate::{Ending, lines, render};
use super::*;
use proptest::prelude::*;
use ringscrape_model::settings::StartTimestamps;
use ringscrape_wal::scrape::OptionalColumns;

fn converting(keeps_classic: bool) -> Harness {
    let rules = ScrapeRules {
        convert_classic_histograms_to_nhcb: true,
        always_scrape_classic_histograms: keeps_classic,
        start_timestamps: StartTimestamps {
            as_zero_samples: true,
            stored: true,
        },
        ..ScrapeRules::default()
    };
    Harness {
        dialect: Dialect::OpenMetrics,
        ..Harness::new(rules)
    }
}

fn in_windows(
    h: &mut Harness,
    body: &[u8],
    windows: &[u16],
) -> (Record, OptionalColumns, Option<ScrapeError>) {
    let report = h.report(body);
    let reader = BodyReader::begin(&mut h.tables, &h.state, h.dialect);
    let outcome = run(reader, &mut h.tables, &mut h.state, body, &report, windows);
    let sides = outcome.sides.clone().unwrap_or_default();
    let error = place(&outcome);
    (h.record(outcome), *sides, error)
}

const BODY: &str = r#"# TYPE h histogram
h_bucket{a="1",le="1"} 1 # {id="late"} 1 20
h_bucket{le="2",a="1"} 1 # {id="timeless"} 2
h_bucket{a="1",le="+Inf"} 3 # {id="early"} 3 10
h_created{a="1"} 5
h_count{a="2"} 0.5 900
h_bucket{a="3",le="none"} 1
# TYPE "x.y" histogram
{"x.y_sum","a.b"="\"\n"} 1
# TYPE s summary
s_created 6.5
s{quantile="1"} 1
# TYPE g_created gauge
g_created 7
# EOF
"#;

#[test]
fn lines_become_histograms_and_start_timestamps_in_any_windows() {
    let whole = in_windows(&mut converting(false), BODY.as_bytes(), &[]);
    let (record, sides, _) = &whole;
    let series: Vec<_> = exposed(record).into_iter().map(|(name, _)| name).collect();
    assert_eq!(
        series,
        [
            "h{a=1}",
            "h{a=2}",
            "h_bucket{a=3,le=none}",
            "x.y{a.b=\"\n}",
            "s{quantile=1.0}",
            "g_created"
        ]
    );
    assert_eq!(record.samples[1].2, 900_000);
    assert!(
        sides
            .histograms
            .iter()
            .map(|bytes| bytes.index)
            .eq([0, 1, 3])
    );
    let exemplars = sides.exemplars.iter().map(|exemplar| exemplar.timestamp_ms);
    assert!(exemplars.eq([10_000, 20_000]));
    let starts = sides.start_timestamps.iter();
    let starts = starts.map(|timestamp| (timestamp.index, timestamp.timestamp_ms));
    assert!(starts.eq([(0, 5_000), (4, 6_500)]));
    for size in 1..60 {
        let mut h = converting(false);
        assert_eq!(in_windows(&mut h, BODY.as_bytes(), &[size; 500]), whole);
        let (again, ..) = in_windows(&mut h, BODY.as_bytes(), &[size; 500]);
        assert_eq!((h.stats().parsed, again.exemplars.len()), (0, 0));
    }
}

#[test]
fn buckets_are_sorted_and_completed_or_found_wrong() {
    let form = |buckets: &[(f64, f64)], count| {
        let classic = crate::protobuf::nhcb::ClassicHistogram {
            buckets: buckets.to_vec(),
            count,
            sum: 1.0,
        };
        classic.encode_for_wal(false, 4).ok()
    };
    let plain = form(&[(1.0, 1.0), (2.0, 3.0), (f64::INFINITY, 3.0)], Some(3.0));
    assert!(plain.is_some());
    assert_eq!(form(&[(2.0, 3.0), (1.0, 1.0), (2.0, 9.0)], None), plain);
    assert_eq!(form(&[(1.0, 2.0), (2.0, 1.0)], None), None);
    for wrong in [
        (1.0, -1.0),
        (1.0, 4.0),
        (1.0, f64::NAN),
        (f64::NAN, 1.0),
        (f64::INFINITY, 2.0),
    ] {
        assert_eq!(form(&[wrong], Some(3.0)), None, "{wrong:?}");
    }
    // Long runs of empty buckets do not count towards the limit.
    let sparse: Vec<_> = (0..20).map(|bound| (f64::from(bound), 1.0)).collect();
    assert!(form(&sparse, Some(2.0)).is_some());
}

#[test]
fn a_zero_lies_between_the_last_sample_and_the_next() {
    let zeros = |h: &mut Harness| h.state.zero_samples(h.last.as_mut().unwrap()).is_some();
    let scrape = |h: &mut Harness, start_ms: i64| {
        h.scrape(&format!(
            "# TYPE c counter\nc_total 1\nc_created {}\n# EOF\n",
            start_ms / 1000
        ));
        zeros(h)
    };
    let mut h = converting(false);
    assert!(scrape(&mut h, 5_000) && !scrape(&mut h, 5_000));
    for (after_ms, wanted) in [(0, false), (1_000, true), (STEP_MS, false)] {
        let start_ms = h.now_ms + after_ms;
        assert_eq!(scrape(&mut h, start_ms), wanted, "{after_ms}");
    }
    let before_marker_ms = h.now_ms + 1_000;
    h.fail();
    assert!(!zeros(&mut h) && !scrape(&mut h, before_marker_ms));

    let mut restarted = Harness {
        now_ms: h.now_ms,
        ..converting(false)
    };
    restarted.state.restore(&h.take_scrape());
    assert!(!scrape(&mut restarted, before_marker_ms));
}

proptest! {
    #[test]
    fn other_lines_and_errors_pass_as_they_are(
        lines in lines(),
        dialect in prop::sample::select(&[Dialect::Text, Dialect::OpenMetrics][..]),
        broken in prop::option::of(0..8_usize),
        windows in prop::collection::vec(1u16..40, 0..100),
    ) {
        let mut plain = Harness { dialect, ..Harness::new(ScrapeRules::default()) };
        let mut converting = Harness { dialect, ..converting(true) };
        let body = render(&lines, dialect, plain.now_ms, Ending::Whole, broken);
        // Rename the buckets, so that no line belongs to a histogram and nothing is converted.
        let body = String::from_utf8_lossy(&body).replace("_bucket", "_b").into_bytes();
        let (wanted, _, error) = in_windows(&mut plain, &body, &[]);
        let (found, _, same) = in_windows(&mut converting, &body, &windows);
        prop_assert_eq!((found, same), (wanted, error));
    }
}
