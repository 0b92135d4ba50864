//! Checks what it takes to replace a collector: steady types and resources, and start times.

use super::*;
use FamilyKind::{Counter, Histogram};
use ringscrape_model::labels::Labels;
use ringscrape_model::otlp::Resource;
use ringscrape_wal::definition::Target;
use ringscrape_wal::scrape::SideTimestamp;

/// Each sample with the attributes of its resource after the first two.
fn placed(endpoint: EndpointConfig, records: &[Scrape]) -> Vec<String> {
    let all = sent(endpoint, records.to_vec()).resource_metrics;
    Vec::from_iter(all.into_iter().flat_map(|metrics| {
        let resource = pairs(&metrics.resource.as_ref().unwrap().attributes[2..]);
        let lines = points(&Export {
            resource_metrics: vec![metrics],
        })
        .concat();
        lines.into_iter().map(move |line| line + &resource)
    }))
}

#[test]
fn a_histogram_that_contradicts_itself_stays_one() {
    let lines = |[count, low, high, all]: [f64; 4]| {
        [
            format!("h_count {count}"),
            format!("h_bucket,le=1 {low}"),
            format!("h_bucket,le=2 {high}"),
            format!("h_bucket,le=inf {all}"),
        ]
    };
    for (given, expected) in [
        ([6., 1., 2., 5.], [6., 1., 2., 6.]),
        ([4., 1., 5., 5.], [4., 1., 4., 4.]),
        ([5., 3., 2., 5.], [5., 3., 3., 5.]),
        ([5.5, 0.5, 2., 5.5], [5., 0., 2., 5.]),
        ([f64::NAN, 1., f64::NAN, 5.], [5., 1., 1., 5.]),
    ] {
        let record = page(1, &[("h", Histogram)], &lines(given));
        assert_eq!(points(&sent(endpoint(), [record])), [lines(expected)]);
    }
    let alone = page(1, &[("h", Histogram)], &["h_bucket,le=1.0 1"]);
    assert_eq!(placed(endpoint(), &[alone]), ["h_bucket,le=1 1"]);
}

#[test]
fn own_timestamps_change_no_resource_and_date_no_target_info() {
    let mut first = page(1, &[], &["a 1", "late 1", "target_info,os=linux 1"]);
    let stamp = |index| SideTimestamp {
        index,
        timestamp_ms: 5,
    };
    first.sides.get_or_insert_default().timestamps = vec![stamp(1), stamp(2)];
    let mut repeated = first.clone();
    repeated.sides.get_or_insert_default().skipped.push(2);
    let all = placed(endpoint(), &[first.clone(), repeated, ended(&first)]);
    let live = ["a 1,os=linux", "late 1"];
    assert_eq!(
        all,
        [live, live, ["a stale,os=linux", "late stale"]].concat()
    );
}

#[test]
fn up_has_the_namespace_of_its_page_also_while_that_fails() {
    let lines = ["up 1", "a 1", "target_info,os=x,service.namespace=n 1"];
    let live = page(1, &[], &lines);
    let down = page(1, &[], &["up 0"]);
    let records = [
        down.clone(),
        live,
        down.clone(),
        page(1, &[], &lines[..2]),
        down,
    ];
    let expected = [
        "up 0",
        "up 1,service.namespace=n",
        "a 1,os=x,service.namespace=n",
        "up stale",
        "up 0,service.namespace=n",
        "up 1",
        "a 1",
        "up 0",
    ];
    assert_eq!(placed(endpoint(), &records), expected);
    // The added marker counts as no sample, even in a request of its own that is refused.
    let mut bench = Bench::new(endpoint());
    records
        .into_iter()
        .for_each(|scrape| bench.wal.append(scrape));
    let taken = drain(&mut bench, |request| {
        let has_marker = points(&decode(request)).contains(&vec!["up stale".to_owned()]);
        has_marker.then(|| status(400, "out of order sample"))
    });
    assert_eq!((taken.len(), bench.sent_and_failed()), (7, (7, 0)));
}

#[test]
fn the_setting_fills_the_resource_of_all_series() {
    let resource = Resource {
        labels: vec!["zone".into()],
        attributes: Labels::single("env", "prod"),
        ..Resource::default()
    };
    let mut own = endpoint();
    own.conversion.resource = Some(resource);
    let pod = format!("{}k8s.pod.name", Target::ATTRIBUTE_PREFIX);
    let labels = [("instance", "[fe::1]:80"), ("job", "j"), (&pod, "p")];
    let target = Target::new(1, labels.map(|(a, b)| (a.into(), b.into())).into());
    let lines = [
        "a,x=1,zone=b 1",
        "a,x=1,zone=c 2",
        "target_info,os=x 1",
        "up 1",
    ];
    let records = [&lines[..], &["up 0"]].map(|lines| Scrape {
        target: target.clone(),
        ..page(1, &[], lines)
    });
    let common = "env=prod,k8s.pod.name=p,os=x,server.address=fe::1,server.port=80";
    let expected = ["a,x=1 1,zone=b", "a,x=1 2,zone=c", "up 1", "up 0"];
    assert_eq!(
        placed(own.clone(), &records),
        expected.map(|line| format!("{line},{common}"))
    );
    assert_eq!(placed(endpoint(), &records[1..]), ["up 0"]);

    // A search for refused series tells apart those that differ only in their resource.
    let mut bench = Bench::new(own);
    bench.wal.append(records[0].clone());
    bench.queue.flush();
    let raw = raw(&bench.only_request());
    let mut cut = crate::otlp::request::PointSplitter::new(&raw);
    let text = crate::encode::wire::labels_text(cut.next().unwrap(), 500);
    assert!(text.contains("zone") && !text.contains("env"), "{text}");
}

/// Prometheus writes `target_info` at the times of each resource that has an identity.
#[test]
fn timestamped_series_keep_their_labels_under_a_resource_without_identity() {
    let resource = Resource {
        separates_timestamped: true,
        ..Resource::default()
    };
    let mut own = endpoint();
    own.conversion.resource = Some(resource);
    let labels = [("instance", "h"), ("job", "j")];
    let target = Target::new(1, labels.map(|(a, b)| (a.into(), b.into())).into());
    for (last, more, job) in [
        ("b 1", "", "j"),
        (
            "target_info,service.namespace=n 1",
            ",service.namespace=n",
            "n/j",
        ),
    ] {
        let mut live = page(1, &[], &["a 1", "late 1", last]);
        live.target = target.clone();
        live.sides.get_or_insert_default().timestamps = vec![SideTimestamp {
            index: 1,
            timestamp_ms: 5,
        }];
        let mut export = sent(own.clone(), [live.clone(), ended(&live)]);
        export.resource_metrics.retain(|metrics| {
            pairs(&metrics.resource.as_ref().unwrap().attributes)
                == format!(",server.address=h{more}")
        });
        let expected = ["1", "stale"].map(|value| format!("late,job={job},instance=h {value}"));
        assert_eq!(points(&export).concat(), expected);
    }
}

#[test]
fn a_start_time_depends_on_the_page_alone() {
    let names = vec!["boot".to_owned(), "start".to_owned()];
    let mut own = endpoint();
    own.conversion.start_time_metrics = names;
    for (more, seconds) in [
        (&["start 7"][..], 7),
        (&["start 7", "g 1", "boot 3"], 3),
        (&["start 7", "c_created 9"], 9),
        (&["start,a=1 7", "start,a=2 8"], 0),
        (&["start 1e10"], 0),
        (&["start NaN"], 0),
    ] {
        let record = page(1, &[("c", Counter)], &[&["c_total 1"], more].concat());
        let export = sent(own.clone(), [record]);
        let data = Vec::from_iter(metrics(&export).into_iter().flat_map(|metric| &metric.data));
        let [Data::Sum(sum), Data::Gauge(gauge), ..] = data[..] else {
            panic!("{data:?}")
        };
        let starts =
            [&sum.data_points, &gauge.data_points].map(|points| points[0].start_time_unix_nano);
        assert_eq!(starts, [seconds * 1_000_000_000, 0], "{more:?}");
    }
}
