//! Converts vmagent's flags for aggregation, and runs the result.

use ringscrape_tests::command::{assert_contains, cli, run};
use ringscrape_tests::engine::Running;
use ringscrape_tests::exporter::Exporter;
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::recorder::Recorder;

use crate::ringscrape;

#[test]
fn vmagents_rules_and_flags_are_carried_over() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::counting();
    let recorder = Recorder::start();
    let dir = temp_dir();
    let jobs = format!(
        "scrape_configs: [{{job_name: j, scrape_interval: 200ms, \
         static_configs: [{{targets: ['{}']}}]}}]",
        exporter.address()
    );
    write_file(dir.path().join("jobs.yml"), jobs);
    write_file(dir.path().join("empty.yml"), "");
    let rules = "- {match: x, interval: 1s, outputs: [max]}";
    write_file(dir.path().join("rules.yml"), rules);
    let line = format!(
        "convert vmagent -promscrape.config=jobs.yml -remoteWrite.flushInterval=100ms \
         -remoteWrite.url={},{} -streamAggr.config=empty.yml \
         -remoteWrite.streamAggr.config=rules.yml,empty.yml \
         -remoteWrite.streamAggr.dropInput=true,false \
         -remoteWrite.streamAggr.dropInputLabels=job^^instance, \
         -remoteWrite.streamAggr.dedupInterval=0s,1m",
        recorder.url("a"),
        recorder.url("b")
    );
    let convert = |line: &str| run(cli(&Vec::from_iter(line.split(' '))).current_dir(&dir));
    let converted = convert(&line).expect(0).stdout;
    assert_contains(&converted, "downsampling_interval: 1m");
    let _running = Running::start(engine, dir.path(), &converted, &[]).ready();
    recorder.wait_for("b", 1, |sample| sample.name() == "up");
    recorder.wait_for("a", 1, |_| true);
    for sample in recorder.samples("a") {
        assert_eq!((sample.name(), sample.labels.len()), ("x:1s_max", 1));
    }

    let line = line + " -remoteWrite.relabelConfig=empty.yml";
    let notes = convert(&line).stderr;
    assert_contains(&notes, "`write_relabel_configs` apply after aggregation");
}

#[test]
fn converted_rules_give_vmagents_results_or_are_named() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::counting();
    let recorder = Recorder::start();
    let dir = temp_dir();
    let convert = |rule: &str, of_job: &str| {
        let jobs = format!(
            "global: {{external_labels: {{env: prod}}}}\n\
             scrape_configs: [{{job_name: j, scrape_interval: 200ms, \
             static_configs: [{{targets: ['{}']}}], {of_job}}}]",
            exporter.address()
        );
        write_file(dir.path().join("jobs.yml"), jobs);
        let rules = format!(
            "- {{match: x, interval: 1s, without: [instance], outputs: [min]}}\n\
             - {{interval: 1s, by: [job], outputs: [max], {rule}}}"
        );
        write_file(dir.path().join("rules.yml"), rules);
        let line = format!(
            "convert vmagent -promscrape.config=jobs.yml -remoteWrite.flushInterval=100ms \
             -remoteWrite.url={} -streamAggr.config=rules.yml -streamAggr.dedupInterval=1s",
            recorder.url("w"),
        );
        run(cli(&Vec::from_iter(line.split(' '))).current_dir(&dir))
    };
    let labeldrop = "metric_relabel_configs: [{action: labeldrop, regex: ip}]";
    for (rule, of_job, expected) in [
        (
            "match: 'x{env=\"prod\"}'",
            "",
            "rule 2: it reads the external label `env`",
        ),
        (
            "keep_metric_names: true",
            "",
            "rule 2: its results gain the external label",
        ),
        (
            "match: x",
            labeldrop,
            "job j: its `metric_relabel_configs` may make",
        ),
    ] {
        assert_contains(&convert(rule, of_job).expect(3).stderr, expected);
    }

    let converted = convert("match: x", "").expect(0).stdout;
    assert_contains(&converted, "downsampling_interval: 1s");
    let _running = Running::start(engine, dir.path(), &converted, &[]).ready();
    for (name, env) in [
        ("x:1s_by_job_max", None),
        ("x:1s_without_instance_min", Some("prod")),
        ("up", Some("prod")),
    ] {
        recorder.wait_for("w", 1, |sample| {
            sample.name() == name && sample.label("env") == env
        });
    }
}
