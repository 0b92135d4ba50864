//! Checks what is left of the raw records.

use super::*;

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
        let endpoints = endpoints(&format!("aggregation: {{rules: [{rule}], {keys}}}"));
        RawFilter::new(endpoints[0].shaping.as_ref().unwrap().clone())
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
        .map(|timestamp| (timestamp.index, timestamp.timestamp_ms));
    assert_eq!(Vec::from_iter(left), [(1, 2)]);
    let target = scrape(2, 0, &[]).target;
    let other = Scrape {
        target,
        ..Scrape::clone(&record)
    };
    assert_eq!(names(filter.apply(&Arc::new(other))).len(), 27);
}

/// What a reader that has no settings sends of the first shard's WAL.
fn sent(process: &Process) -> String {
    let records = process.shards[0].batch(Position::default()).records;
    let sent = records.iter().filter_map(|entry| {
        let coverage = Coverage::in_route(&entry.scrape.route, &["a".into()])?;
        Some(names(coverage.filter().apply(&entry.scrape)))
    });
    Vec::from_iter(sent.filter(|names| !names.is_empty())).join(", ")
}

#[test]
fn downsampling_keeps_a_sample_of_each_series_in_each_interval() {
    let mut process = Process::with("downsampling_interval: 1m", 1, None);
    let old = run(&["x", "y"]);
    let new = run(&["z"]);
    let up = run(&["up"]);
    let mut log = |second: i64, runs: &[&Run], stamps: &[Option<i64>]| {
        let mut record = scrape(1, second, &[]);
        record.layout = Layout::new(runs.iter().copied().chain([&up]).cloned().collect());
        record.values = vec![second as f64; record.layout.len as usize - 1];
        record.values.push(f64::from(u8::from(!runs.is_empty())));
        process.append(stamped(record, stamps));
    };
    // `x` has timestamps of its own, and is new only in the second scrape.
    log(0, &[&old], &[None]);
    log(15, &[&old], &[Some(12)]);
    log(30, &[&old, &new], &[Some(28)]);
    log(45, &[&old, &new], &[None]);
    // A failed scrape does not empty the interval.
    log(60, &[], &[]);
    log(75, &[&old], &[]);
    log(90, &[&old], &[]);
    assert_eq!(sent(&process), "y:0 u:1, x:15, z:30, u:0, x:75 y:75 u:1");
}

#[test]
fn records_without_a_decision_are_thinned_to_one_per_interval_and_all_markers() {
    let endpoints = endpoints("downsampling_interval: 1m");
    let mut filter = RawFilter::new(endpoints[0].shaping.as_ref().unwrap().clone());
    let layout = scrape(1, 0, &[("x", 0.0)]).layout;
    let at = |second: i64| {
        let mut record = scrape(1, second, &[("x", second as f64)]);
        record.layout = layout.clone();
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
    // Records that were held back are read a second time, and none of them is left out.
    let again = sent(55);
    assert!(
        later.split(", ").all(|sample| again.contains(sample)),
        "{again}"
    );
}

#[test]
fn a_record_states_the_settings_under_which_it_was_logged() {
    let rule = "{match: '{__name__=\"a\"}', interval: 1m, outputs: [sum]}";
    let only = "keep_input: true, drop_input: true";
    for (keys, expected) in [
        (
            format!("aggregation: {{rules: [{rule}]}}"),
            "b:2 u:1, b:2 u:1",
        ),
        ("downsampling_interval: 1h".into(), "a:1 b:2 u:1"),
        (String::new(), "a:1 b:2 u:1, a:1 b:2 u:1"),
        (
            format!("aggregation: {{rules: [{rule}], {only}}}"),
            "a:1, a:1",
        ),
    ] {
        let mut process = Process::with(&keys, 1, None);
        let first = Scrape {
            route: Route::new(["a", "other"]),
            ..scrape(1, 1, &[("a", 1.0), ("b", 2.0)])
        };
        for timestamp_ms in [ms(1), ms(2)] {
            process.append(Scrape {
                timestamp_ms,
                ..first.clone()
            });
        }
        assert_eq!(sent(&process), expected, "{keys}");
        let records = process.shards[0].batch(Position::default()).records;
        for entry in records
            .iter()
            .filter(|entry| !crate::is_result_or_note(&entry.scrape))
        {
            let route = &entry.scrape.route;
            assert_eq!(route.identities().count(), 2);
            assert_eq!(Coverage::in_route(route, &["other".into()]), None);
        }
    }
}
