//! Asks a real Prometheus for results, and for the queries over the raw series that they replace.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::SystemTime;

use ringscrape_tests::command::{cli, run};
use ringscrape_tests::engine::Running;
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::prometheus::Prometheus;
use ringscrape_tests::recorder::Recorder;
use ringscrape_tests::{debian, wait};

use crate::{LIMIT, ringscrape};

/// Outputs, each with its query in the manual. A range of Prometheus 2 includes its start, so these
/// are a millisecond short.
const QUERIES: [(&str, &str); 7] = [
    ("sum", "sum(x)"),
    ("min", "min(min_over_time(x[1999ms]))"),
    ("max", "max(max_over_time(x[1999ms]))"),
    ("sum_samples", "sum(sum_over_time(x[1999ms]))"),
    ("count_samples", "sum(count_over_time(x[1999ms]))"),
    ("count_series", "count(count_over_time(x[1999ms]))"),
    (
        "avg",
        "sum(sum_over_time(x[1999ms])) / sum(count_over_time(x[1999ms]))",
    ),
];

fn now_s() -> u64 {
    let now = SystemTime::UNIX_EPOCH.elapsed();
    now.expect("it is after 1970").as_secs()
}

#[test]
fn each_interval_has_the_result_of_its_query_over_a_restart() {
    let Some(engine) = ringscrape() else { return };
    let Some(prometheus) = Prometheus::start(&[]) else {
        return;
    };
    let exporter = Exporter::start(|scrape| match scrape.number {
        number if number % 9 == 0 => Page::error(500),
        number => Page::text(format!(
            "x{{n=\"0\"}} {number}\nx{{n=\"{}\"}} 7\n",
            1 + number / 5 % 3
        )),
    });
    let url = format!("http://{}/api/v1/write", prometheus.address);
    let endpoint = format!("url: '{url}', queue_config: {{batch_send_deadline: 100ms}}");
    let config = format!(
        "global: {{scrape_interval: 500ms}}\n\
         scrape_configs: [{{job_name: j, static_configs: {}}}]\n\
         remote_write:\n- {{name: raw, {endpoint}}}\n\
         - {{name: results, {endpoint}, aggregation: {{drop_input: true, rules: \
            [{{match: x, interval: 2s, by: [job], outputs: [{}]}}]}}}}\n",
        exporter.static_configs(5, "pod"),
        QUERIES.map(|(output, _)| output).join(", "),
    );
    let dir = temp_dir();
    let mut running = Running::start(engine, dir.path(), &config, &["--shards=2"]).ready();
    let go_on = || {
        let count = || prometheus.samples("x:2s_by_job_sum[1h]").len();
        let wanted = count() + 4;
        wait::until_true("more results arrive", LIMIT, || count() >= wanted);
    };
    go_on();
    assert!(running.process.terminate(LIMIT).success());
    running.restart();
    go_on();
    let until_s = now_s();
    go_on();
    let values = |query: &str| {
        let samples = prometheus.samples(&format!("({query})[1h:2s] @ {until_s}"));
        Vec::from_iter(samples.into_iter().map(|(_, value)| value))
    };
    for (output, query) in QUERIES {
        let results = values(&format!("x:2s_by_job_{output}"));
        assert!(results.len() >= 6, "{output}: {results:?}");
        assert_eq!(results, values(query), "{output}");
    }

    // `diff` finds the results that the receiver has, and those that it would get.
    let diff = |config: &str| {
        let config = config.replace("500ms", "1m");
        write_file(dir.path().join("new.yml"), config);
        let words = [
            "diff",
            "new.yml",
            "--endpoint=results",
            "--ignore=x",
            "--output=json",
        ];
        let found = run(cli(&words).current_dir(&dir)).stdout;
        serde_json::from_str::<serde_json::Value>(&found).unwrap_or_default()["series"].clone()
    };
    let alone = config.replace(&format!("- {{name: raw, {endpoint}}}\n"), "");
    let state = || diff(&alone).to_string();
    wait::until("only the automatic series would go", LIMIT, state, || {
        let found = diff(&alone);
        (found["same"] == 7 && found["new"] == 0 && found["gone"] == 25).then_some(())
    });
    let other = alone.replace("interval: 2s", "interval: 1m");
    let state = || diff(&other).to_string();
    wait::until("other results are new", LIMIT, state, || {
        let found = diff(&other);
        (found["same"] == 0 && found["new"] == 7).then_some(())
    });
}

#[test]
#[ignore = "needs a build of that release"]
fn a_checkpoint_of_f3ba5ddf_is_continued_without_a_jump() {
    let (Some(engine), Some(released)) = (ringscrape(), debian::released("f3ba5ddf")) else {
        return;
    };
    let is_over = Arc::new(AtomicBool::new(false));
    let over = is_over.clone();
    let exporter = Exporter::start(move |scrape| match over.load(Relaxed) {
        false => Page::text(format!("x{{n=\"1\"}} {}\n", 1_000_000 + scrape.number)),
        true => Page::text("x{n=\"1\"} 1001000\n"),
    });
    let recorder = Recorder::start();
    let config = format!(
        "global: {{scrape_interval: 300ms}}\n\
         scrape_configs: [{{job_name: j, static_configs: {}}}]\n\
         remote_write: [{{url: '{}', queue_config: {{batch_send_deadline: 100ms}}, aggregation: \
         {{keep_input: true, rules: [{{match: x, interval: 1s, by: [job], outputs: [total]}}]}}}}]\n",
        exporter.static_configs(4, "pod"),
        recorder.url("w"),
    );
    let mut command = Command::new(released);
    command.args(["run", "--shards=2"]);
    let mut old = Running::start_command(engine, command, &config).ready();
    let totals = || recorder.values("w", "x:1s_by_job_total");
    wait::until_true("the total rises", LIMIT, || totals().last() > Some(&20));
    assert!(old.process.terminate(LIMIT).success());
    let before = totals().len();
    let _new = Running::start(engine, old.dir(), &config, &["--shards=2"]).ready();
    wait::until_true("results go on", LIMIT, || totals().len() > before + 2);
    is_over.store(true, Relaxed);
    let raw = super::by_pod(&recorder, "w", "x");
    let firsts = raw.values().filter_map(|pod| pod.values().next());
    let expected: f64 = firsts.map(|first| 1_001_000.0 - first).sum();
    let state = || format!("{expected} and {:?}", totals());
    wait::until("the total is the raw increase", LIMIT, state, || {
        (totals().last() == Some(&(expected as u64))).then_some(())
    });
    assert!(totals().is_sorted(), "{}", state());
    assert_eq!(recorder.violations(), [""; 0]);
}
