//! Checks `tenant`, `urls`, `rate_limit` and `fresh_first` from the receivers' side.

mod catching_up;
mod spread;
mod tenants;

use std::collections::BTreeSet;
use std::time::Duration;

use ringscrape_tests::command;
use ringscrape_tests::exporter::Exporter;
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::prometheus::Prometheus;
use ringscrape_tests::wait;

const LIMIT: Duration = Duration::from_secs(120);
const TWO_SHARDS: &[&str] = &["--shards=2"];

/// Pairs of a target's number and a scrape's.
type Scrapes = BTreeSet<(u64, u64)>;

/// Scrapes `count` paths of `exporter` every second. The label `i` has the path's number.
fn configuration(exporter: &Exporter, count: u64, endpoint: &str) -> String {
    let targets = exporter.static_configs(count, "i");
    format!(
        "global: {{scrape_interval: 1s}}\nremote_write: [{endpoint}]\n\
         scrape_configs:\n- job_name: x\n  static_configs: {targets}\n"
    )
}

fn write_url(receiver: &Prometheus) -> String {
    format!("http://{}/api/v1/write", receiver.address)
}

/// The scrapes of `x` that a receiver has stored.
fn stored(receiver: &Prometheus) -> Scrapes {
    let scrape = |(labels, number): (serde_json::Value, f64)| {
        let target = labels["i"].as_str().and_then(|i| i.parse().ok());
        (target.unwrap_or(u64::MAX), number as u64)
    };
    receiver.samples("x[30m]").into_iter().map(scrape).collect()
}

fn served(exporter: &Exporter) -> Scrapes {
    let target = |path: &str| path[1..].parse().unwrap_or(u64::MAX);
    let served = exporter.served().into_iter();
    served.map(|s| (target(&s.target.1), s.number)).collect()
}

/// Waits until there have been `rounds` more scrapes for each of `targets`.
fn scrape_for(exporter: &Exporter, targets: u64, rounds: u64) {
    let wanted = exporter.served().len() + (targets * rounds) as usize;
    wait::until_true("scraping goes on", LIMIT, || {
        exporter.served().len() >= wanted
    });
}

/// Waits until `arrived` has all of `wanted`.
#[track_caller]
fn wait_for_all(wanted: &Scrapes, arrived: impl Fn() -> Scrapes) {
    let missing = || Vec::from_iter(wanted.difference(&arrived()).copied().take(50));
    let state = || format!("missing: {:?}", missing());
    wait::until("all scrapes arrive", LIMIT, state, || {
        missing().is_empty().then_some(())
    });
}

#[test]
fn all_keys_of_an_endpoint_go_together() {
    let keys = [
        ("fresh_first", "{out_of_order_time_window: 2h}"),
        ("tenant", "{label: team}"),
        ("urls", "['http://127.0.0.1:1/a', 'http://127.0.0.1:1/b']"),
        ("rate_limit", "{samples_per_second: 100}"),
        ("downsampling_interval", "2m"),
        (
            "aggregation",
            "{rules: [{match: x, interval: 1m, outputs: [sum]}]}",
        ),
    ];
    let dir = temp_dir();
    for (index, (a, of_a)) in keys.into_iter().enumerate() {
        for (b, of_b) in keys.into_iter().skip(index + 1) {
            let mut text = format!("remote_write:\n- name: n\n  {a}: {of_a}\n  {b}: {of_b}\n");
            if ![a, b].contains(&"urls") {
                text += "  url: http://127.0.0.1:1/a\n";
            }
            write_file(dir.path().join("c.yml"), &text);
            let mut check = command::cli(&["check", "config", "c.yml"]);
            command::run(check.current_dir(dir.path())).expect(0);
        }
    }
}
