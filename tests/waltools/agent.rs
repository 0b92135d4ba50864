//! Runs `wal import` on the backlog of Debian's Prometheus agent, and checks that all of it
//! arrives.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ringscrape_tests::command::assert_contains;
use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::net;
use ringscrape_tests::recorder::{Recorder, ScriptedResponse};
use serde_json::json;
use tempfile::TempDir;

use crate::wal_with as wal;

/// Timeout for every wait in these tests.
const LIMIT: Duration = Duration::from_secs(60);
/// The minimum number of scrapes in the Prometheus agent's WAL.
const SCRAPES: u64 = 8;
const SERIES: u64 = 40;

/// The WAL of a stopped Prometheus agent, and the number of scrapes served to it.
struct Backlog {
    dir: TempDir,
    scrapes: u64,
    instance: String,
}

impl Backlog {
    /// Runs the Prometheus agent without a receiver, so that it builds up a backlog. Returns `None`
    /// if Debian's Prometheus is not installed.
    fn make() -> Option<Self> {
        if !Engine::Agent.is_there() {
            return None;
        }
        let exporter = Exporter::start(|scrape| {
            let mut page = String::from("# TYPE x counter\n");
            for series in 0..SERIES {
                page.push_str(&format!("x{{series=\"{series}\"}} {}\n", scrape.number));
            }
            if scrape.number <= 4 {
                page.push_str("# TYPE ends gauge\nends 1\n");
            }
            Page::text(page)
        });
        let dir = temp_dir();
        let config = format!(
            "global: {{scrape_interval: 1s, scrape_timeout: 900ms}}\n\
             remote_write: [{{url: 'http://{}/dead'}}]\n\
             scrape_configs:\n- job_name: node\n  static_configs: [{{targets: ['{}']}}]\n",
            net::free_address(),
            exporter.address()
        );
        // By default the Prometheus agent would wait a minute for its receiver at shutdown.
        let flags = ["--storage.remote.flush-deadline=1s"];
        let mut agent = Running::start(Engine::Agent, dir.path(), &config, &flags).ready();
        exporter.wait_for_scrapes(SCRAPES);
        // A dry run can read the WAL while the Prometheus agent is still running.
        let to = format!("--remote-write.url=http://{}/", net::free_address());
        let dry_run = ["import", "--since=0", "--dry-run", "--output=json"];
        let output = wal(&dry_run, &dir.path().join("data"), &[&to]);
        let view: serde_json::Value = output.stdout.parse().expect("JSON");
        assert_eq!(view["in_use_by"], agent.process.id(), "{view}");
        assert!(view["series"].as_u64() >= Some(SERIES), "{view}");
        assert!(agent.process.terminate(LIMIT).success());
        Some(Self {
            scrapes: exporter.scrapes(),
            instance: exporter.address().to_string(),
            dir,
        })
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }
}

/// Runs `wal import`, checks the exit code, and returns its JSON output.
fn import(data: &Path, more: &[&str], code: i32) -> serde_json::Value {
    let output = wal(&["import", "--output=json"], data, more);
    output.expect(code).stdout.parse().expect("JSON")
}

/// The received values of metric `x` per series, in order of arrival and deduplicated. Asserts that
/// timestamps ascend.
fn arrived(recorder: &Recorder, path: &str) -> BTreeMap<String, Vec<u64>> {
    let mut found: BTreeMap<String, Vec<(i64, u64)>> = BTreeMap::new();
    for sample in recorder.samples(path) {
        if sample.name() == "x" && !sample.is_stale() {
            let series = sample.label("series").unwrap_or_default().to_owned();
            let list = found.entry(series).or_default();
            list.push((sample.timestamp_ms, sample.value() as u64));
        }
    }
    let values = |mut list: Vec<(i64, u64)>| {
        assert!(list.is_sorted(), "out of order: {list:?}");
        list.dedup();
        list.into_iter().map(|(_, value)| value).collect()
    };
    found
        .into_iter()
        .map(|(series, list)| (series, values(list)))
        .collect()
}

fn url(recorder: &Recorder, path: &str) -> String {
    format!("--remote-write.url={}", recorder.url(path))
}

#[test]
fn the_backlog_of_an_agent_arrives_whole_and_in_order() {
    let Some(backlog) = Backlog::make() else {
        return;
    };
    let recorder = Recorder::scripted(|request| match request {
        1 => ScriptedResponse::status(503),
        3 => ScriptedResponse {
            retry_after: Some(1),
            ..ScriptedResponse::status(429)
        },
        _ => ScriptedResponse::status(204),
    });
    let all = import(&backlog.data(), &[&url(&recorder, "all"), "--since=0"], 0);
    let found = arrived(&recorder, "all");
    assert_eq!(found.len() as u64, SERIES);
    let wanted: Vec<u64> = (1..=backlog.scrapes).collect();
    for (series, values) in &found {
        // The last scrape may have been served but not yet written to the WAL when the Prometheus
        // agent stopped.
        let logged = &wanted[..values.len().max(wanted.len() - 1)];
        assert_eq!(values, logged, "series {series}");
    }
    let samples = recorder.samples("all");
    assert_eq!(all["endpoints"][0]["acknowledged"], samples.len());
    assert_eq!(all["endpoints"][0]["samples"], samples.len());
    let ups = samples.iter().filter(|sample| sample.name() == "up");
    assert!(ups.count() as u64 >= backlog.scrapes - 1);
    let ends = samples.iter().filter(|sample| sample.name() == "ends");
    let ends: Vec<bool> = ends.map(|sample| sample.is_stale()).collect();
    assert_eq!(ends, [false, false, false, false, true]);
    assert_eq!(recorder.violations(), Vec::<String>::new());

    // Import with endpoints from a configuration file, starting at the fourth scrape.
    let fourth = samples.iter().find(|s| s.name() == "x" && s.value() == 4.0);
    let fourth_ms = fourth.expect("the fourth scrape").timestamp_ms;
    let config = backlog.dir.path().join("new.yml");
    let text = format!(
        "global: {{external_labels: {{cluster: c1}}}}\n\
         remote_write:\n- {{name: main, url: '{}', write_relabel_configs: [\
         {{source_labels: [series], regex: '3', action: drop}}]}}\n\
         - {{name: other, url: 'http://127.0.0.1:9/'}}\n",
        recorder.url("some")
    );
    write_file(&config, text);
    let file = format!("--config.file={}", config.display());
    let since = format!("--since={}", fourth_ms as f64 / 1e3);
    import(&backlog.data(), &[&file, "--endpoint=main", &since], 1);
    let found = arrived(&recorder, "some");
    assert_eq!(found.len() as u64, SERIES - 1);
    assert!(found.values().all(|values| values[0] == 4), "{found:?}");
    let samples = recorder.samples("some");
    assert!(
        samples
            .iter()
            .all(|sample| sample.label("cluster") == Some("c1"))
    );

    // Import with `--ask`, which queries the receiver for the time to resume from.
    let instance = backlog.instance.clone();
    let server = Exporter::start(move |scrape| {
        assert_contains(scrape.request.query(), "up");
        let seconds = format!("{:.3}", fourth_ms as f64 / 1e3);
        let up = json!({"metric": {"job": "node", "instance": instance}, "value": [0, seconds]});
        let body = json!({"status": "success", "data": {"resultType": "vector", "result": [up]}});
        Page::text(body.to_string()).typed("application/json")
    });
    let ask = format!("--ask=http://{}", server.address());
    import(
        &backlog.data(),
        &[&url(&recorder, "asked"), &ask, "--overlap=500ms"],
        0,
    );
    let found = arrived(&recorder, "asked");
    assert!(found.len() as u64 == SERIES && found.values().all(|values| values[0] == 4));
    assert_eq!(recorder.violations(), Vec::<String>::new());

    damaged(&backlog);
}

/// A corrupt byte loses only the data around it, and is reported.
fn damaged(backlog: &Backlog) {
    let segment = backlog.data().join("wal/00000000");
    let mut bytes = std::fs::read(&segment).expect("a segment");
    let middle = bytes
        .iter()
        .rposition(|byte| *byte != 0)
        .expect("not empty")
        / 2;
    bytes[middle] ^= 1;
    write_file(&segment, bytes);
    let recorder = Recorder::start();
    let view = import(&backlog.data(), &[&url(&recorder, "w"), "--since=0"], 1);
    let place = &view["damage"][0];
    assert!(
        place["file"]
            .as_str()
            .is_some_and(|file| file.ends_with("wal/00000000")),
        "{view}"
    );
    assert!(place["from"].as_u64() <= Some(middle as u64), "{view}");
    assert!(place["to"].as_u64() > Some(middle as u64), "{view}");
    let found = arrived(&recorder, "w");
    let whole = backlog.scrapes as usize - 1;
    assert!(
        found.values().all(|values| values.len() + 3 >= whole),
        "{found:?}"
    );
    assert!(found.len() as u64 == SERIES, "{}", found.len());
}

#[test]
fn an_import_needs_a_point_in_time_a_log_and_an_endpoint() {
    let dir = temp_dir();
    let to = "--remote-write.url=http://127.0.0.1:9/";
    for (more, code, said) in [
        (&[to][..], 2, "--since"),
        (&["--since=0"], 2, "--remote-write.url"),
        (&[to, "--since=0"], 3, "--storage.agent.path"),
        (&["--remote-write.url=ftp://x/", "--since=0"], 3, "ftp"),
        (&[to, "--ask=http://127.0.0.1:9"], 3, "--ask"),
    ] {
        wal(&["import"], dir.path(), more).expect_message(code, said);
    }
}
