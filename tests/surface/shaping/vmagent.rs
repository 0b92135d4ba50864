//! Gives ringscrape and a real vmagent the same rules and samples, and compares their results.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Write;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use ringscrape_tests::engine::Running;
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::process::Process;
use ringscrape_tests::recorder::Recorder;
use ringscrape_tests::{http, net, wait};

use crate::ringscrape;

const INTERVAL_MS: i64 = 10_000;
const INTERVALS: i64 = 2;
const TARGETS: i64 = 5;
/// How many scrapes of each interval have samples.
const PAGES: i64 = 4;

const OUTPUTS: &str = "avg, count_samples, count_series, histogram_bucket, increase, \
    increase_prometheus, last, max, min, 'quantiles(0, 0.25, 0.5, 0.99, 1)', rate_avg, rate_sum, \
    stddev, stdvar, sum_samples, total, total_prometheus, unique_samples";

fn rules() -> String {
    let rules = [
        format!("match: '{{__name__=~\"m_.*\"}}', without: [pod, instance], outputs: [{OUTPUTS}]"),
        format!("match: [m_gauge, 'm_total{{pod=\"1\"}}'], by: [job, code], outputs: [{OUTPUTS}]"),
        "match: m_total, outputs: [total, rate_sum, last]".to_owned(),
        "match: 'm_total{code=\"0\" or pod=\"2\"}', without: [__name__, pod], outputs: [max]"
            .into(),
        "match: m_gauge, by: [__name__], dedup_interval: 10s, outputs: [sum_samples]".into(),
        "match: m_gauge, by: [half], drop_input_labels: [job], keep_metric_names: true, \
         outputs: [avg], input_relabel_configs: [{source_labels: [code], regex: 2, action: drop}, \
         {source_labels: [pod], regex: '[01]', target_label: half, replacement: low}], \
         output_relabel_configs: [{source_labels: [__name__], target_label: was}]"
            .into(),
    ];
    let common = "interval: 10s, staleness_interval: 1h, ignore_first_sample_interval: 1s";
    rules
        .map(|rule| format!("- {{{common}, {rule}}}\n"))
        .concat()
}

/// Page `number` of a target. Samples have timestamps of their own, so that rates do not depend on
/// when an agent scrapes, and no two are equal, so that `last` does not either.
fn page(start_ms: i64, target: i64, number: i64) -> String {
    let mut text = String::new();
    for code in 0..3 {
        let at_ms = start_ms + number / PAGES * INTERVAL_MS + number % PAGES * 200;
        let at_ms = at_ms + 10 * target + code;
        // Counters begin late, pause and are reset, each at its own time.
        if (number + target + code) % 5 != 0 {
            let value = ((number + code) % (3 + target) * (7 + code) + 10 * target) as f64 / 4.0;
            writeln!(text, "m_total{{code=\"{code}\"}} {value} {at_ms}").expect("it is text");
        }
        let value = match (number * 31 + target * 17 + code * 7) % 23 {
            0 => f64::NAN,
            other => (other - 5) as f64 * 10_f64.powi(code as i32 - 1),
        };
        writeln!(text, "m_gauge{{code=\"{code}\"}} {value} {at_ms}").expect("it is text");
    }
    text
}

fn now_ms() -> i64 {
    let now = SystemTime::UNIX_EPOCH.elapsed();
    now.expect("it is after 1970").as_millis() as i64
}

/// Serves each agent the same pages, well within the intervals from `start_ms` on.
fn exporter(start_ms: Arc<AtomicI64>) -> Exporter {
    let served = Mutex::new(HashMap::<(String, i64), i64>::new());
    Exporter::start(move |scrape| {
        let path = &scrape.request.target;
        let start_ms = start_ms.load(Relaxed);
        let since_ms = now_ms() - start_ms;
        let interval = since_ms.div_euclid(INTERVAL_MS);
        if !(0..INTERVALS).contains(&interval) || since_ms % INTERVAL_MS < 1_000 {
            return Page::text("");
        }
        let mut served = served.lock().expect("no thread has panicked");
        let count = served.entry((path.clone(), interval)).or_default();
        *count += 1;
        let target = path[1..2].parse().expect("the path begins with a number");
        match *count {
            ..=PAGES => Page::text(page(start_ms, target, interval * PAGES + *count - 1)),
            _ => Page::text(""),
        }
    })
}

/// The vmagent of `RINGSCRAPE_TEST_VMAGENT` or of `PATH`, if it can aggregate. Debian 12's cannot.
fn vmagent() -> Option<PathBuf> {
    let program = std::env::var_os("RINGSCRAPE_TEST_VMAGENT").unwrap_or("vmagent".into());
    let help = Command::new(&program).arg("-help").output().ok()?;
    let help = String::from_utf8_lossy(&[help.stdout, help.stderr].concat()).into_owned();
    help.contains("streamAggr.enableWindows")
        .then(|| program.into())
}

#[test]
#[ignore = "takes 40 s, and needs a recent vmagent"]
fn each_output_equals_that_of_vmagent() {
    let Some(engine) = ringscrape() else { return };
    let Some(program) = vmagent() else {
        return eprintln!("skipped: RINGSCRAPE_TEST_VMAGENT names no vmagent that aggregates");
    };
    let start_ms = Arc::new(AtomicI64::new(i64::MAX / 2));
    let exporter = exporter(start_ms.clone());
    let recorder = Recorder::start();
    let dir = temp_dir();
    let jobs = |agent: &str| {
        format!(
            "scrape_configs: [{{job_name: j, scrape_interval: 500ms, honor_timestamps: true, \
             params: {{agent: [{agent}]}}, static_configs: {}}}]\n",
            exporter.static_configs(TARGETS as u64, "pod")
        )
    };
    write_file(dir.path().join("rules.yml"), rules());
    write_file(dir.path().join("jobs.yml"), jobs("theirs"));
    let address = net::free_address();
    let mut command = Command::new(program);
    command.current_dir(dir.path()).args([
        "-promscrape.config=jobs.yml",
        "-remoteWrite.streamAggr.config=rules.yml",
        "-remoteWrite.streamAggr.dropInput",
        "-remoteWrite.forcePromProto",
        &format!("-remoteWrite.url={}", recorder.url("theirs")),
        &format!("-httpListenAddr={address}"),
    ]);
    let mut theirs = Process::spawn("vmagent", &mut command);
    theirs.wait_serving(|| http::get(address, "/health"));
    let endpoint = format!(
        "remote_write: [{{url: '{}', aggregation: {{rule_files: [rules.yml], drop_input: true}}}}]",
        recorder.url("ours")
    );
    let _ours = Running::start(engine, dir.path(), &(jobs("ours") + &endpoint), &[]).ready();
    let first_ms = (now_ms() + 3_000 + INTERVAL_MS) / INTERVAL_MS * INTERVAL_MS;
    start_ms.store(first_ms, Relaxed);

    let last_ms = first_ms + INTERVALS * INTERVAL_MS;
    let results = |path: &str| {
        let samples = recorder.samples(path).into_iter();
        let samples = samples.filter(|sample| sample.timestamp_ms % INTERVAL_MS == 0);
        let samples = samples.filter(|sample| sample.timestamp_ms <= last_ms && !sample.is_stale());
        let entry = |sample: ringscrape_tests::recorder::Sample| {
            let mut labels = sample.labels.to_vec();
            labels.sort();
            ((labels, sample.timestamp_ms - first_ms), sample.value())
        };
        BTreeMap::from_iter(samples.map(entry))
    };
    let differences = || {
        let ours = results("ours");
        let theirs = results("theirs");
        let differs = |key: &&_| match (ours.get(key), theirs.get(key)) {
            (Some(a), Some(b)) => (a - b).abs() > 1e-9 * b.abs().max(1.0),
            _ => true,
        };
        let keys = ours.keys().chain(theirs.keys()).filter(differs);
        let shown = |key| {
            format!(
                "{key:?}: {:?}, vmagent {:?}\n",
                ours.get(key),
                theirs.get(key)
            )
        };
        String::from_iter(keys.take(30).map(shown))
    };
    let limit = Duration::from_secs(60);
    wait::until(
        "both have sent the same results",
        limit,
        differences,
        || {
            let is_over = results("theirs")
                .keys()
                .any(|key| key.1 == last_ms - first_ms);
            (is_over && differences().is_empty()).then_some(())
        },
    );
    assert!(results("ours").len() > 500, "{}", results("ours").len());
}
