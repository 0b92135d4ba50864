//! Checks what is left of the raw records.

use super::*;
use ringscrape_wal::scrape::SideTimestamp;

fn names(record: Option<Arc<Scrape>>) -> String {
    let samples = record.iter().flat_map(|record| samples(record));
    let names = samples.map(|(labels, value)| format!("{}:{value}", &labels[..1]));
    Vec::from_iter(names).join(" ")
}

#[test]
fn inputs_and_other_series_are_sent_as_the_keys_say() {
    let mut record = scrape(1, 0, &[("a", 1.0), ("b", 2.0), ("c", 3.0)]);
    record.stale = [run(&["d", "e"])].into();
    let stamp = |index| SideTimestamp {
        index,
        timestamp_ms: index.into(),
    };
    record.sides.get_or_insert_default().timestamps = vec![stamp(1), stamp(2)];
    let record = Arc::new(record);
    let filter = |keys: &str| {
        let rule = "{match: '{__name__=~\"b|d\", instance=\"1\"}', interval: 1m, outputs: [sum]}";
        RawFilter::new(shaping(&format!(
            "aggregation: {{rules: [{rule}], {keys}}}"
        )))
    };
    for (keys, expected) in [
        ("", "a:1 c:3 u:1 e:NaN"),
        ("keep_input: true", "a:1 b:2 c:3 u:1 d:NaN e:NaN"),
        ("drop_input: true", ""),
        ("keep_input: true, drop_input: true", "b:2 d:NaN"),
    ] {
        assert_eq!(names(filter(keys).apply(&record)), expected, "{keys}");
    }
    let mut filter = filter("");
    let sides = filter.apply(&record).unwrap().sides.clone().unwrap();
    let left = sides
        .timestamps
        .iter()
        .map(|own| (own.index, own.timestamp_ms));
    assert_eq!(Vec::from_iter(left), [(1, 2)]);
    let target = scrape(2, 0, &[]).target;
    let other = Scrape {
        target,
        ..Scrape::clone(&record)
    };
    assert_eq!(names(filter.apply(&Arc::new(other))).len(), 27);
}

#[test]
fn downsampling_keeps_one_scrape_per_interval_and_all_markers() {
    let mut filter = RawFilter::new(shaping("downsampling_interval: 1m"));
    let at = |second: i64| {
        let mut record = scrape(1, second, &[("x", second as f64)]);
        if second == 85 {
            record.stale = [run(&["y"])].into();
        }
        Arc::new(record)
    };
    let mut sent = |from: i64| {
        let twice = (from..200).step_by(15).map(|second| {
            let first = names(filter.apply(&at(second)));
            assert_eq!(names(filter.apply(&at(second))), first);
            first
        });
        Vec::from_iter(twice.filter(|names| !names.is_empty())).join(", ")
    };
    let later = "x:70 u:1, y:NaN, x:130 u:1, x:190 u:1";
    assert_eq!(sent(40), format!("x:40 u:1, {later}"));
    // Records that were held back are read a second time.
    assert_eq!(sent(55), later);
}

#[test]
fn a_route_states_the_settings_under_which_it_was_made() {
    let endpoints = |keys: &str| {
        let text = format!("remote_write: [{{url: 'http://r/', {keys}}}]");
        let config = ringscrape_config::Config::parse("/r.yml".as_ref(), &text, &|_| None);
        Arc::from(config.unwrap().remote_write)
    };
    let rule = "{match: '{__name__=\"a\"}', interval: 1m, outputs: [sum]}";
    let only = "keep_input: true, drop_input: true";
    let (mut routes, mut route) = (StatedRoutes::default(), Route::new(["e", "other"]));
    for (keys, expected) in [
        (
            format!("name: e, aggregation: {{rules: [{rule}]}}"),
            "b:2 u:1, b:2 u:1",
        ),
        ("name: e, downsampling_interval: 1h".into(), "a:1 b:2 u:1, "),
        ("name: e".into(), "a:1 b:2 u:1, a:1 b:2 u:1"),
        (
            format!("name: f, former_names: [e], aggregation: {{rules: [{rule}], {only}}}"),
            "a:1, a:1",
        ),
    ] {
        routes.set_endpoints(endpoints(&keys));
        route = routes.of(&route);
        assert_eq!((route.identities().count(), route.endpoints.len()), (2, 3));
        assert_eq!(Coverage::in_route(&route, &["other".into()]), None);
        let coverage = Coverage::in_route(&route, &["f".into(), "e".into()]).unwrap();
        let mut filter = RawFilter::new(coverage.shaping().into());
        let at = |second| Arc::new(scrape(1, second, &[("a", 1.0), ("b", 2.0)]));
        let sent = [1, 2].map(|second| names(filter.apply(&at(second))));
        assert_eq!(sent.join(", "), expected, "{keys}");
    }
}
