//! Checks each row of the mapping from a page to OTLP.

use super::*;
use FamilyKind::{Counter, Gauge, GaugeHistogram, Histogram, Info, Summary};
use ringscrape_exposition::protobuf::{put_bytes, put_varint, zigzag};
use ringscrape_model::relabel::{RuleConfig, Rules};
use ringscrape_wal::scrape::{Exemplar, SideBytes, SideTimestamp};

/// Each metric's name, kind of data and Prometheus type.
fn types(export: &Export) -> Vec<String> {
    Vec::from_iter(metrics(export).into_iter().map(|metric| {
        let data = match metric.data.as_ref().unwrap() {
            Data::Gauge(_) => "gauge".to_owned(),
            Data::Sum(sum) => format!("sum {} {}", sum.aggregation_temporality, sum.is_monotonic),
            Data::Histogram(data) => format!("histogram {}", data.aggregation_temporality),
            Data::ExponentialHistogram(data) => format!("native {}", data.aggregation_temporality),
            Data::Summary(_) => "summary".to_owned(),
        };
        let declared = pairs(&metric.metadata).replace(",prometheus.type=", "");
        format!("{}: {data}, {declared}", metric.name)
    }))
}

#[test]
fn a_type_is_that_of_the_own_page_also_under_a_new_name() {
    let rename = RuleConfig {
        source_labels: Some(vec!["__name__".into()]),
        target_label: "__name__".into(),
        replacement: "new_$1".into(),
        ..RuleConfig::default()
    };
    let mut renaming = EndpointConfig {
        write_relabel_configs: Rules::new(vec![rename]).unwrap(),
        send_metadata: true,
        ..endpoint()
    };
    renaming.otlp = endpoint().otlp;
    let kinds = [
        ("x", Counter),
        ("i", Info),
        ("h", Histogram),
        ("g", GaugeHistogram),
    ];
    let lines = [
        "x_total 1",
        "i_info 1",
        "g_bucket,le=1 1",
        "h_bucket,le=+Inf 1",
        "up 1",
    ];
    let pages = [
        page(1, &kinds, &lines),
        page(2, &[("x_total", Gauge)], &lines[..1]),
        page(3, &[], &lines[..1]),
    ];
    let export = sent(renaming, pages);
    let expected = [
        "new_x_total: sum 2 true, counter",
        "new_i_info: sum 2 false, info",
        "new_g_bucket: gauge, unknown",
        "new_h: histogram 2, histogram",
        "new_up: gauge, gauge",
        "new_x_total: gauge, gauge",
        "new_x_total: gauge, unknown",
    ];
    assert_eq!(types(&export), expected);
    let first = metrics(&export)[0];
    assert_eq!((&*first.description, &*first.unit), ("Help.", "s"));
}

#[test]
fn what_no_point_can_give_back_goes_as_plain_series() {
    for lines in [
        &["h_bucket,le=1 1", "h_bucket,le=1.0 1", "h_count 1"][..],
        &["h_bucket,le=many 1", "h_count 1"],
        &["h_bucket,le=1 1", "h_sum 1"],
        &["h_count -1", "s_count NaN"],
        &["s,quantile=0.5 1", "s_sum 1"],
        &["s,quantile=50 1", "s_count 1"],
    ] {
        let export = sent(
            endpoint(),
            [page(1, &[("h", Histogram), ("s", Summary)], lines)],
        );
        assert_eq!(
            points(&export),
            Vec::from_iter(lines.iter().map(|line| [*line]))
        );
    }
}

#[test]
fn labels_go_to_resources_and_scopes_and_markers_keep_theirs() {
    let lines = [
        "a,otel_scope_name=n,otel_scope_version=v,otel_scope_k=w 1",
        "b,job=other 1",
        "target_info,os=linux 1",
        "target_info,job=alone 1",
    ];
    let live = page(1, &[], &lines);
    for (record, value) in [(ended(&live), "stale"), (live, "1")] {
        let export = sent(endpoint(), [record]);
        let origins = export.resource_metrics.iter().map(|metrics| {
            let scope = metrics.scope_metrics[0].scope.as_ref().unwrap();
            let resource = pairs(&metrics.resource.as_ref().unwrap().attributes);
            format!(
                "{resource} {}/{}{}",
                scope.name,
                scope.version,
                pairs(&scope.attributes)
            )
        });
        let expected = [
            ",service.name=j,service.instance.id=1,os=linux n/v,k=w",
            ",service.name=other,service.instance.id=1 ringscrape/",
            ",service.name=alone,service.instance.id=1 ringscrape/",
        ];
        assert_eq!(Vec::from_iter(origins), expected);
        assert_eq!(
            points(&export).concat(),
            ["a", "b", "target_info"].map(|name| format!("{name} {value}"))
        );
    }
}

#[test]
fn markers_end_exactly_their_series() {
    let kinds = [("h", Histogram), ("n", Histogram)];
    let lines = [
        "h_count 2",
        "h_sum 1",
        "h_bucket,le=1 1",
        "h_bucket,le=inf 2",
        "n 0",
    ];
    let export = sent(endpoint(), [ended(&page(1, &kinds, &lines))]);
    assert_eq!(
        types(&export),
        ["h: histogram 2, histogram", "n: native 2, histogram"]
    );
    assert_eq!(
        points(&export).concat(),
        lines.map(|line| format!("{}stale", &line[..line.len() - 1]))
    );

    let stale = ended(&page(1, &[], &["h_bucket,le=7 0"])).stale;
    let export = sent(
        endpoint(),
        [Scrape {
            stale,
            ..page(1, &kinds, &lines[..4])
        }],
    );
    assert_eq!(points(&export), [&lines[..4], &["h_bucket,le=7 stale"]]);
}

#[test]
fn points_have_their_times_and_exemplars() {
    let lines = [
        "c_total 1",
        "c_created 12.5",
        "h_bucket,le=1 1",
        "h_count 1",
    ];
    let mut record = page(1, &[("c", Counter), ("h", Histogram)], &lines);
    let sides = record.sides.get_or_insert_default();
    let of_histogram = |timestamp_ms| {
        [2, 3].map(|index| SideTimestamp {
            index,
            timestamp_ms,
        })
    };
    sides.start_timestamps = of_histogram(5).into();
    sides.timestamps = of_histogram(9).into();
    let labels = [
        ("span_id".into(), "short".into()),
        ("trace_id".into(), "0a".repeat(16).into()),
    ];
    sides.exemplars.push(Exemplar {
        index: 2,
        timestamp_ms: 7,
        value: 0.5,
        labels: labels.into(),
    });
    let export = sent(
        EndpointConfig {
            send_exemplars: true,
            ..endpoint()
        },
        [record],
    );
    let data = Vec::from_iter(metrics(&export).into_iter().flat_map(|metric| &metric.data));
    let [Data::Sum(sum), Data::Histogram(histogram)] = data[..] else {
        panic!("{data:?}")
    };
    assert_eq!(sum.data_points[0].start_time_unix_nano, 12_500_000_000);
    let point = &histogram.data_points[0];
    let exemplar = &histogram.data_points[0].exemplars[0];
    let times = [
        point.start_time_unix_nano,
        exemplar.time_unix_nano,
        point.time_unix_nano,
    ];
    assert_eq!(times, [5_000_000, 7_000_000, 9_000_000]);
    assert_eq!(exemplar.trace_id, [10; 16]);
    assert_eq!(pairs(&exemplar.filtered_attributes), ",span_id=short");
}

/// A histogram with the counts 2 and 3, at the index `first` and after a `gap`.
fn native(schema: i64, (first, gap): (i64, i64), more: &[u8]) -> Scrape {
    let mut bytes = vec![0x08, 5, 0x62, 2, 4, 2, 0x20, zigzag(schema) as u8];
    for offset in [first, gap] {
        let mut span = vec![0x10, 1, 0x08];
        put_varint(&mut span, zigzag(offset));
        put_bytes(&mut bytes, 0x5a, &span);
    }
    let mut record = page(1, &[], &["n 0"]);
    let bytes = [&bytes, more].concat().into();
    record
        .sides
        .get_or_insert_default()
        .histograms
        .push(SideBytes { index: 0, bytes });
    record
}

#[test]
fn native_histograms_get_dense_buckets_of_a_bounded_number() {
    for (schema, spans, expected) in [
        (3, (-2, 2), (3, -3, 4, 5)),
        (0, (1_024, 0), (0, 1_023, 1, 2)),
        (8, (1, 199_999), (2, 0, 3_126, 5)),
    ] {
        let export = sent(endpoint(), [native(schema, spans, &[])]);
        let Some(Data::ExponentialHistogram(data)) = &metrics(&export)[0].data else {
            panic!("{export:?}")
        };
        let point = &data.data_points[0];
        let buckets = data.data_points[0].positive.as_ref().unwrap();
        let counts = &buckets.bucket_counts;
        assert_eq!(
            (point.scale, buckets.offset, counts.len(), point.count),
            expected
        );
        assert_eq!((counts[0], counts.iter().sum()), (2, point.count));
    }
    let bounds = [
        &[0x82, 1, 16][..],
        &1_f64.to_le_bytes(),
        &4_f64.to_le_bytes(),
    ]
    .concat();
    let mut bench = Bench::new(endpoint());
    bench.wal.append(native(-53, (0, 1), &bounds));
    let as_gauge = [0x70, 3];
    bench.wal.append(native(0, (0, 1), &as_gauge));
    let custom = [
        "n_count 5",
        "n_sum 0",
        "n_bucket,le=1 2",
        "n_bucket,le=4 2",
        "n_bucket,le=inf 5",
    ];
    assert_eq!(drain(&mut bench, |_| None), custom);
    assert_eq!(bench.dropped(crate::DropCause::Malformed), 1);
}

#[test]
fn a_gauge_and_a_counter_may_be_declared_under_one_name() {
    for of_x in [&[Counter][..], &[Gauge, Counter], &[Counter, Gauge]] {
        let mut kinds = vec![("c", Counter)];
        kinds.extend(of_x.iter().map(|kind| ("x", *kind)));
        let live = page(1, &kinds, &["x 1", "x_total 2", "c 3"]);
        let expected = [
            "x: gauge, gauge",
            "x_total: sum 2 true, counter",
            "c: sum 2 true, counter",
        ];
        for record in [ended(&live), live] {
            assert_eq!(types(&sent(endpoint(), [record])), expected);
        }
    }
}

#[test]
fn automatic_series_have_the_same_resource_whatever_the_page_has() {
    let live = page(1, &[], &["up 1", "a 1", "target_info,os=linux 1"]);
    let failed = Scrape {
        stale: ended(&page(1, &[], &["a 1", "target_info,os=linux 1"])).stale,
        ..page(1, &[], &["up 0"])
    };
    let resources = |record: Scrape| {
        let all = sent(endpoint(), [record]).resource_metrics;
        Vec::from_iter(all.iter().map(|metrics| {
            let resource = pairs(&metrics.resource.as_ref().unwrap().attributes);
            format!("{}{resource}", metrics.scope_metrics[0].metrics[0].name)
        }))
    };
    let bare = "up,service.name=j,service.instance.id=1";
    let joined = "a,service.name=j,service.instance.id=1,os=linux";
    for record in [ended(&live), live, failed] {
        assert_eq!(resources(record), [bare, joined]);
    }
    assert_eq!(resources(page(1, &[], &["up 1", "a 1"])), [bare]);
}

#[test]
fn an_untyped_bucket_counts_as_plain() {
    use crate::otlp::gather::{Options, gather};
    use crate::otlp::plan::SliceSize;
    let lines = [
        "h_bucket,le=1 1",
        "h_bucket,le=2 1",
        "s3_bucket 1",
        "g_bucket,le=1 1",
        "a,le=1 1",
    ];
    let record = page(1, &[("g_bucket", Gauge)], &lines);
    let labels = crate::encode::TargetLabels::new(&record.target);
    let options = Options {
        from: 0,
        conversion: &Default::default(),
        exemplars: false,
        help: false,
        timestamp_ms_min: None,
    };
    let mut plan = gather(
        &record,
        &labels,
        options,
        (
            &mut Default::default(),
            &mut Default::default(),
            &mut Default::default(),
        ),
        &mut |_| None,
    );
    let size = plan.measure(SliceSize {
        points: 10,
        bytes: 1 << 20,
    });
    let written = plan.write(size, &mut Default::default());
    assert_eq!((written.counts.samples, written.plain), (5, 2));
}

#[test]
fn a_marker_ends_a_native_histogram_as_that_went() {
    let bounds = [&[0x82, 1, 8][..], &4_f64.to_le_bytes()].concat();
    let declared = |kind, record: Scrape| Scrape {
        layout: page(1, &[("n", kind)], &["n 0"]).layout,
        ..record
    };
    let with_marker = |live: Scrape| sent(endpoint(), [live.clone(), ended(&live)]);
    for kind in [Histogram, Counter, Gauge] {
        let export = with_marker(declared(kind, native(-53, (0, 0), &bounds)));
        assert_eq!(types(&export), ["n: histogram 2, histogram"; 2]);
        let series = ["n_count", "n_sum", "n_bucket,le=4", "n_bucket,le=inf"];
        assert_eq!(
            points(&export)[1],
            series.map(|name| format!("{name} stale"))
        );
        let export = with_marker(declared(kind, native(0, (0, 0), &[])));
        assert_eq!(types(&export), ["n: native 2, histogram"; 2]);
    }
    let unsent = declared(GaugeHistogram, native(0, (0, 0), &[0x70, 3]));
    let records = [unsent.clone(), ended(&unsent), page(1, &[], &["a 1"])];
    assert_eq!(points(&sent(endpoint(), records)), [["a 1"]]);
}

#[test]
fn markers_are_gauges_if_the_last_samples_of_their_own_target_were() {
    let of = |key, count| page(key, &[("h", Histogram)], &["h_bucket,le=+Inf -1", count]);
    let odd = of(1, "h_count -1");
    let even = of(1, "h_count 1");
    let markers = |before: &[&Scrape]| {
        let records = before.iter().copied().cloned().chain([ended(&even)]);
        let mut all = points(&sent(endpoint(), records));
        all.retain(|point| point[0].ends_with("stale"));
        all
    };
    let apart = [["h_bucket,le=+Inf stale"], ["h_count stale"]];
    let whole = [["h_count stale", "h_bucket,le=inf stale"]];
    assert_eq!(markers(&[&even, &odd]), apart);
    assert_eq!(markers(&[&odd, &even]), whole);
    assert_eq!(markers(&[&even, &of(2, "h_count -1")]), whole);
}

#[test]
fn write_relabelling_may_drop_the_block_that_declares_a_family() {
    let drop = RuleConfig {
        source_labels: Some(vec!["a".into()]),
        regex: Some("[123]".into()),
        action: ringscrape_model::relabel::Action::Drop,
        ..RuleConfig::default()
    };
    let mut dropping = EndpointConfig {
        write_relabel_configs: Rules::new(vec![drop]).unwrap(),
        ..endpoint()
    };
    dropping.otlp = endpoint().otlp;
    let lines = ["c,a=1 1", "c,a=2 1", "c,a=3 1", "c,a=4 1"];
    let export = sent(dropping, [page(1, &[("c", Counter)], &lines)]);
    assert_eq!(types(&export), ["c: sum 2 true, counter"]);
    assert_eq!(points(&export), [["c,a=4 1"]]);
}
