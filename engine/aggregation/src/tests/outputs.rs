//! Checks the values and names of results, and when they end.

use super::*;
use crate::histogram::Histogram;
use crate::histogram::tests::histogram;
use ringscrape_wal::scrape::SideBytes;

#[test]
fn each_output_is_the_same_on_any_number_of_shards() {
    let outputs = "avg, count_samples, count_series, increase, increase_prometheus, last, max, \
                   min, 'quantiles(0, 0.5)', rate_avg, rate_sum, stddev, stdvar, sum, \
                   sum_samples, sum_samples_total, total, total_prometheus, unique_samples, \
                   histogram_bucket";
    let rule =
        format!("match: x, by: [job], ignore_first_sample_interval: 0s, outputs: [{outputs}]");
    for shards in 1..=3 {
        let mut process = Process::new(&rule, shards, None);
        for (target, second, value) in [(1, 2, 2.0), (2, 4, 4.0), (1, 6, 10.0), (2, 8, 4.0)] {
            process.scrape(target, second, &[("x", value), ("y", 1.0)]);
        }
        process.scrape(3, 9, &[("x", f64::NAN)]);
        process.run_until(10);
        for (output, expected) in [
            ("avg job=j", "10:5"),
            ("count_samples job=j", "10:4"),
            ("count_series job=j", "10:2"),
            ("increase job=j", "10:14"),
            ("increase_prometheus job=j", "10:8"),
            ("last job=j", "10:4"),
            ("max job=j", "10:10"),
            ("min job=j", "10:2"),
            ("quantiles job=j quantile=0", "10:2"),
            ("quantiles job=j quantile=0.5", "10:4"),
            ("rate_avg job=j", "10:1"),
            ("rate_sum job=j", "10:2"),
            ("stddev job=j", "10:3"),
            ("stdvar job=j", "10:9"),
            ("sum job=j", "10:14"),
            ("sum_samples job=j", "10:20"),
            ("sum_samples_total job=j", "0.001:0 10:20"),
            ("total job=j", "0.001:0 10:14"),
            ("total_prometheus job=j", "0.001:0 10:8"),
            ("unique_samples job=j", "10:3"),
            (
                "histogram_bucket job=j vmrange=3.594e+00...4.084e+00",
                "0.001:0 10:2",
            ),
        ] {
            let found = process.series(&format!("x:10s_by_job_{output}"));
            assert_eq!(found, expected, "{output} on {shards} shards");
        }
    }
}

#[test]
fn a_scrape_counts_in_the_interval_of_its_timestamp_wherever_it_is_in_the_wal() {
    let mut process = Process::new("match: x, by: [job], outputs: [sum_samples]", 1, None);
    process.scrape(1, 12, &[("x", 1.0)]);
    process.scrape(2, 10, &[("x", 10.0)]);
    process.scrape(1, 21, &[("x", 100.0)]);
    process.scrape(2, 19, &[("x", 1000.0)]);
    process.run_until(30);
    assert_eq!(process.series("job=j"), "10:10 20:1001 30:100");
}

#[test]
fn a_sum_holds_an_input_until_it_ends_and_then_ends_itself() {
    let rule = "match: x, without: [instance], outputs: [sum, max]";
    let mut process = Process::new(rule, 2, None);
    process.scrape(1, 5, &[("x", 1.0)]);
    process.scrape(2, 5, &[("x", 10.0)]);
    process.scrape(2, 25, &[]);
    process.scrape(1, 35, &[("y", 1.0)]);
    process.run_until(60);
    let sum = process.series("x:10s_without_instance_sum job=j");
    assert_eq!(sum, "10:11 20:11 30:1 40:end");
    assert_eq!(process.series("_max job=j"), "10:10 20:end");
    assert_eq!(process.rules.settings().rules[0].stats().series, 0);
}

#[test]
fn a_target_without_markers_counts_for_the_staleness_interval() {
    let rule = "match: x, by: [job], outputs: [sum], staleness_interval: 20s";
    let mut process = Process::new(rule, 1, None);
    process.scrape(1, 5, &[("x", 1.0)]);
    process.run_until(60);
    assert_eq!(process.series("job=j"), "10:1 20:1 30:end");
}

#[test]
fn rules_relabel_and_deduplicate_and_skip_first_intervals() {
    let rule = "outputs: [sum_samples], dedup_interval: 5s, keep_metric_names: true, \
                drop_input_labels: [a], without: [instance], ignore_first_intervals: 1, \
                input_relabel_configs: [{source_labels: [instance], target_label: was}], \
                output_relabel_configs: [{source_labels: [__name__], regex: up, action: drop}]";
    let mut process = Process::new(rule, 1, None);
    for (second, value) in [(9, 5.0), (11, 1.0), (15, 10.0), (16, 100.0), (18, 1000.0)] {
        process.scrape(1, second, &[("x a=1", value), ("x a=2", value)]);
    }
    // An input that pauses or ends within a period counts once, with its last sample.
    process.scrape(1, 19, &[("x a=1", f64::NAN)]);
    process.scrape(1, 20, &[("x a=1", 1000.0)]);
    process.run_until(20);
    assert_eq!(process.series(""), "20:2020");
    assert_eq!(process.series("x job=j was=1"), "20:2020");
}

#[test]
fn a_repeated_timestamp_keeps_its_value_and_rates_use_own_timestamps() {
    let rule = "match: x, by: [job], outputs: [rate_sum, count_samples, sum]";
    let mut process = Process::new(rule, 1, None);
    for (second, own, value) in [(3, Some(1), 0.0), (6, Some(5), 8.0), (9, None, 99.0)] {
        process.append(stamped(scrape(1, second, &[("x", value)]), &[own]));
    }
    process.append(stamped(scrape(1, 15, &[("x", 8.0)]), &[None]));
    process.run_until(20);
    assert_eq!(process.series("rate_sum job=j"), "10:2 20:2");
    assert_eq!(process.series("samples job=j"), "10:3 20:1");
    assert_eq!(process.series("job_sum job=j"), "10:8 20:8");
}

#[test]
fn only_the_running_scrapes_of_its_own_targets_hold_a_rule_up() {
    let mut process = Process::new("match: x, by: [job], outputs: [sum]", 1, None);
    process.scrape(1, 4, &[("x", 1.0)]);
    process.job.timeout_ms = 864_000;
    process.scrape(2, 4, &[("y", 1.0)]);
    process.job.timeout_ms = 5_000;
    process.running = vec![(1, ms(9)), (2, ms(9))];
    process.run_until(11);
    assert_eq!(process.series(""), "");
    process.scrape(1, 9, &[("x", 2.0)]);
    process.running.remove(0);
    process.run_until(12);
    assert_eq!(process.series(""), "10:2");
}

#[test]
fn a_group_lies_within_one_tenant_and_node_label_needs_no_cluster() {
    let keys = "tenant: {label: instance}, aggregation: {node_label: agent, rules: \
                [{match: x, interval: 10s, by: [job], outputs: [sum]}]}";
    let mut process = Process::with(keys, 1, None);
    (1..=2).for_each(|target| process.scrape(target, 5, &[("x", target as f64)]));
    process.run_until(10);
    let of_tenant = |record: &Scrape| {
        let (_, tenant) = record.target.labels.last().unwrap();
        (tenant.to_string(), samples(record))
    };
    let name = "x:10s_by_job_sum agent=host job=j";
    let expected = [1.0, 2.0].map(|value| (value.to_string(), vec![(name.to_owned(), value)]));
    let found = BTreeMap::from_iter(process.results.iter().map(of_tenant));
    assert_eq!(found, expected.into());
}

#[test]
fn native_histograms_are_merged() {
    let rule = "match: h, by: [job], outputs: [sum, total_prometheus]";
    let mut process = Process::new(rule, 2, None);
    for (target, second, schema, buckets) in [
        (1, 2, 1, &[(1, 1.0)][..]),
        (2, 3, 0, &[(3, 5.0)]),
        (1, 7, 1, &[(1, 2.0), (2, 2.0)]),
        (2, 8, 0, &[(3, 1.0)]),
    ] {
        let mut record = scrape(target, second, &[("h", 0.0)]);
        let bytes = histogram(schema, buckets).encode();
        record.sides.get_or_insert_default().histograms = vec![SideBytes { index: 0, bytes }];
        process.append(record);
    }
    process.run_until(10);
    let sides = process
        .results
        .iter()
        .filter_map(|scrape| scrape.sides.as_ref());
    let found = sides.flat_map(|sides| &sides.histograms);
    let found = Vec::from_iter(found.map(|side| Histogram::decode(&side.bytes).unwrap()));
    let expected = [&[][..], &[(1, 4.0), (3, 1.0)], &[(1, 3.0), (3, 1.0)]];
    assert_eq!(found, expected.map(|buckets| histogram(0, buckets)));
}

#[test]
fn ended_series_leave_no_state_behind() {
    let mut process = Process::new("outputs: [total]", 1, None);
    let mut sizes = Vec::new();
    for round in 1..=400 {
        let name = format!("x n={round:03}");
        process.scrape(1, round * 10, &[(&name, 1.0)]);
        process.run_until(round * 10);
        // The WAL no longer keeps the series alive.
        let wal = &mut process.shard(1).wal;
        *wal = ShardLog::new(LogOptions::default(), round as u64 + 1);
        sizes.push(process.checkpoint().len());
    }
    assert!(sizes[399] < sizes[249] * 21 / 20, "{sizes:?}");
}

#[test]
fn results_and_their_markers_declare_a_type_once_the_endpoint_takes_otlp() {
    let renamed = "output_relabel_configs: [{target_label: __name__, replacement: 'y:z_total'}]";
    for (output, keys, expected) in [
        ("total", "keep_metric_names: true", "x counter"),
        ("total_prometheus", renamed, "y:z_total counter"),
        ("sum_samples_total", "keep_metric_names: true", "x counter"),
        ("histogram_bucket", "", "x:10s_histogram_bucket counter"),
        ("increase", renamed, "y:z_total gauge"),
    ] {
        let rule = format!("{{interval: 10s, match: x, outputs: [{output}], {keys}}}");
        let keys = format!("aggregation: {{rules: [{rule}]}}");
        let mut process = Process::with(&keys, 1, None);
        let declared = |process: &mut Process, second: i64, samples: &[(&str, f64)]| {
            process.scrape(1, second - 5, samples);
            process.run_until(second);
            let records = std::mem::take(&mut process.results);
            let runs = records
                .iter()
                .flat_map(|scrape| scrape.layout.runs.iter().chain(&scrape.stale));
            let mut all = Vec::from_iter(runs.map(|run| {
                let own = run.block.families.iter();
                String::from_iter(
                    own.map(|family| format!("{} {}", family.name, family.kind.name())),
                )
            }));
            all.dedup();
            all
        };
        assert_eq!(declared(&mut process, 10, &[("x", 1.0)]), [""]);
        let otlp = endpoints(&format!("protocol: otlp/http, {keys}"));
        assert!(process.rules.apply(&otlp, JOBS, process.now_ms));
        process.tell(AggregatorMessage::Settings(
            process.rules.settings().clone(),
        ));
        assert_eq!(declared(&mut process, 20, &[("x", 1.0)]), [expected]);
        assert_eq!(declared(&mut process, 60, &[("y", 1.0)]), [expected]);
    }
}
