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
    let (exporter, recorder, dir) = (Exporter::counting(), Recorder::start(), temp_dir());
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
