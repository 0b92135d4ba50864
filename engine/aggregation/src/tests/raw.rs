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
fn an_input_is_sent_unless_a_rule_covers_its_scrape() {
    let first = scrape(1, 0, &[("a", 1.0), ("b", 2.0)]);
    let at = |second| {
        let mut record = first.clone();
        record.timestamp_ms = ms(second);
        Arc::new(record)
    };
    for (second_match, keys, expected) in [
        ("match: b", "", ["a:1 b:2 u:1", "b:2 u:1", "u:1"]),
        ("match: b", "drop_input: true", ["a:1 b:2", "b:2", ""]),
        ("name: all", "", ["a:1 b:2 u:1", "b:2 u:1", ""]),
    ] {
        let rule = |own| format!("{{{own}, interval: 1m, outputs: [sum]}}");
        let rules = [rule("match: a"), rule(second_match)].join(", ");
        let keys = format!("aggregation: {{rules: [{rules}], {keys}}}");
        let mut filter = RawFilter::new(shaping(&keys));
        assert_eq!(names(filter.apply(&at(10))), expected[2], "{keys}");
        filter.set_covered(vec![ms(10), ms(20)]);
        let sent = [10, 20, 30].map(|second| names(filter.apply(&at(second))));
        assert_eq!(sent, expected, "{keys}");
    }
}
