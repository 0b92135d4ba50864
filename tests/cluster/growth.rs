//! Makes running processes start more shards, and checks that no slot, sample or result is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::exporter::{Exporter, Fault, Page};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::recorder::{Recorder, Sample};
use ringscrape_tests::{node, wait};

const LIMIT: Duration = Duration::from_secs(120);
const TARGETS: usize = 40;
const INTERVAL_MS: i64 = 5_000;
const GROWN: &str = "started more shards";

/// Targets that replace a series in each scrape. Half are slow, so some scrapes are always running.
struct Bed {
    dir: tempfile::TempDir,
    exporter: Exporter,
    idle: Exporter,
    recorder: Recorder,
}

impl Bed {
    fn new() -> Self {
        let exporter = Exporter::start(|scrape| {
            let pod: u64 = scrape.request.target[1..].parse().expect("it is a number");
            let page = Page::text(format!("x 1\nbrief{{n=\"{}\"}} 1\n", scrape.number));
            page.with(Fault::Delay(Duration::from_secs(pod % 2 * 2)))
        });
        let bed = Self {
            dir: temp_dir(),
            exporter,
            idle: Exporter::counting(),
            recorder: Recorder::start(),
        };
        bed.set_idle_targets(0);
        bed
    }

    /// Their number asks for shards on any machine, which CPU time would not.
    fn set_idle_targets(&self, count: u64) {
        let targets = self.idle.static_configs(count, "idle").to_string();
        write_file(self.dir.path().join("idle.json"), targets);
    }

    fn config(&self) -> String {
        let queue = "queue_config: {batch_send_deadline: 100ms, max_backoff: 500ms}";
        format!(
            "scrape_configs:\n\
             - {{job_name: j, scrape_interval: {INTERVAL_MS}ms, static_configs: {}}}\n\
             - {{job_name: idle, scrape_interval: 300d, clustering: {{enabled: false}}, \
             file_sd_configs: [{{files: ['{}/idle.json']}}]}}\n\
             remote_write:\n- {{name: raw, url: '{}', {queue}}}\n\
             - {{name: results, url: '{}', {queue}, aggregation: {{drop_input: true, rules: \
             [{{match: 'x{{job=\"j\"}}', interval: 2s, by: [job], outputs: [count_samples]}}]}}}}",
            self.exporter.static_configs(TARGETS as u64, "pod"),
            self.dir.path().display(),
            self.recorder.url("raw"),
            self.recorder.url("results"),
        )
    }

    fn go_on(&self, rounds: usize) {
        let wanted = self.exporter.served().len() + rounds * TARGETS;
        wait::until_true("all are scraped", LIMIT, || {
            self.exporter.served().len() >= wanted
        });
    }

    /// Each target's samples of a metric in the order of their arrival, without repetitions.
    fn by_target(&self, name: &str) -> BTreeMap<String, Vec<Sample>> {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        let mut seen = BTreeSet::new();
        for sample in self.recorder.samples("raw") {
            if let Some(pod) = sample.label("pod").filter(|_| sample.name() == name)
                && seen.insert((sample.labels.clone(), sample.timestamp_ms))
            {
                all.entry(pod.to_owned()).or_default().push(sample);
            }
        }
        all
    }

    /// Ends an outage, waits for a new scrape of each target, and checks all that came before.
    /// A handover that `late_handovers` counts may cost one staleness marker.
    fn assert_whole(&self, late_handovers: impl Fn() -> f64) {
        self.recorder.set_unavailable(false);
        let now = std::time::UNIX_EPOCH.elapsed().expect("the clock is set");
        let now_ms = now.as_millis() as i64;
        let is_new = |sample: &Sample| sample.timestamp_ms > now_ms;
        wait::until_true("all targets are current", LIMIT, || {
            let all = self.by_target("x");
            all.values()
                .filter(|samples| samples.iter().any(is_new))
                .count()
                == TARGETS
        });
        let all = self.by_target("x");
        let brief = self.by_target("brief");
        let mut unmarked = Vec::new();
        for (pod, samples) in &all {
            let times = Vec::from_iter(samples.iter().map(|sample| sample.timestamp_ms));
            // A late scrape has a time within its slot, so any that was on time shows the grid.
            let is_grid = |on_time: &i64| {
                let slot = |at_ms: i64| (at_ms - on_time).div_euclid(INTERVAL_MS);
                times.windows(2).all(|two| slot(two[0]) + 1 == slot(two[1]))
            };
            assert!(times.iter().any(is_grid), "{pod}: {times:?}");
            assert!(!samples.iter().any(Sample::is_stale), "{pod}");
            let earlier = brief[pod].iter().filter(|sample| !is_new(sample));
            let (ended, begun): (Vec<_>, Vec<_>) = earlier.partition(|sample| sample.is_stale());
            assert!(ended.len() < begun.len(), "{pod}");
            unmarked.extend(std::iter::repeat_n(pod, begun.len() - ended.len() - 1));
        }
        assert!(unmarked.len() as f64 <= late_handovers(), "{unmarked:?}");

        let until_ms = now_ms / 2_000 * 2_000;
        // A rule does not wait for the first scrape of a slow target.
        let first_ms = all
            .values()
            .map(|samples| samples[1].timestamp_ms)
            .fold(0, i64::max);
        let times = first_ms / 2_000 * 2_000 + 1..=until_ms;
        let inputs = all
            .values()
            .flatten()
            .filter(|sample| times.contains(&sample.timestamp_ms))
            .count();
        let counted = || {
            let results = self.recorder.samples("results").into_iter();
            let results =
                results.filter(|sample| !sample.is_stale() && times.contains(&sample.timestamp_ms));
            let once = results
                .map(|sample| ((sample.labels.clone(), sample.timestamp_ms), sample.value()));
            BTreeMap::from_iter(once).values().sum::<f64>() as usize
        };
        let state = || format!("{} of {inputs}", counted());
        wait::until("the rule has counted each sample", LIMIT, state, || {
            (counted() == inputs).then_some(())
        });
        assert_eq!(self.recorder.violations(), [""; 0]);
    }
}

fn grow_alone(is_outage: bool) {
    let bed = Bed::new();
    let mut running = Running::start_temp(Engine::Ringscrape, &bed.config(), &["--shards.max=3"]);
    let counters = [
        "ringscrape_scrapes_total",
        "prometheus_remote_storage_samples_total",
        "ringscrape_wal_bytes_total",
    ];
    bed.go_on(2);
    bed.recorder.set_unavailable(is_outage);
    let before = counters.map(|name| running.wait_for_metric(name, &[], 1.0));
    assert_eq!(running.metric("ringscrape_shards", &[]), 2.0);
    bed.set_idle_targets(50_000);
    running.wait_for_metric("ringscrape_shards", &[], 3.0);
    for (name, before) in counters.into_iter().zip(before) {
        assert!(running.metric(name, &[]) >= before, "{name}");
    }
    bed.set_idle_targets(0);
    bed.go_on(1);
    bed.assert_whole(|| 0.0);
    assert_eq!(running.metric("ringscrape_wal_damage_total", &[]), 0.0);
    assert_eq!(
        running.metric("ringscrape_remote_storage_books", &["lost"]),
        0.0
    );

    assert!(running.process.terminate(LIMIT).success());
    running.restart();
    assert_eq!(running.metric("ringscrape_shards", &[]), 3.0);
}

#[test]
fn more_shards_in_an_outage_lose_nothing() {
    grow_alone(true);
}

#[test]
#[ignore = "takes half a minute"]
fn more_shards_with_a_working_receiver_lose_nothing() {
    grow_alone(false);
}

#[test]
#[ignore = "takes a minute, with 200,000 targets"]
fn more_shards_keep_the_order_between_nodes_that_wait_for_each_other() {
    let bed = Bed::new();
    let mut nodes = node::on_loopback(
        bed.dir.path(),
        &["a", "b"],
        &bed.config(),
        &["--shards.max=5"],
    );
    let peers = node::addresses(&nodes);
    nodes[0].start(&peers);
    bed.go_on(1);
    bed.recorder.set_unavailable(true);
    bed.go_on(1);
    nodes[1].start(&peers);
    node::wait_shared(&nodes, TARGETS);
    bed.go_on(1);
    bed.set_idle_targets(100_000);
    for node in &nodes {
        node.process().wait_for_log(GROWN);
    }
    bed.set_idle_targets(0);
    bed.go_on(2);
    let late =
        |node: &node::Node| node.metric("ringscrape_handover_targets_total", &[r#"result="late""#]);
    bed.assert_whole(|| nodes.iter().map(late).sum());
    let late_of_first = late(&nodes[0]);

    // The new shards hand their targets and their WAL over like any others.
    bed.recorder.set_unavailable(true);
    bed.go_on(1);
    nodes[0].stop();
    bed.go_on(2);
    bed.assert_whole(|| late_of_first + late(&nodes[1]));
}
