//! Wrappers for `ringscrape load`: a fleet of exporters that detects missed and doubled scrapes,
//! and a receiver that verifies every sample.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};

use crate::place::Place;
use crate::process::Process;
use crate::wait;

const LIMIT: Duration = Duration::from_secs(60);

/// The dimensions of a test load: targets, series and scrape interval.
#[derive(Debug, Clone, Copy)]
pub struct Size {
    /// The number of targets.
    pub targets: usize,
    /// The number of series per target.
    pub series: usize,
    /// The scrape interval.
    pub interval_s: u64,
}

/// A running subcommand of `ringscrape load`.
struct Tool {
    _process: Process,
    address: SocketAddr,
    place: Place,
}

impl Tool {
    fn start(name: &str, dir: &Path, size: Size, place: &Place, flags: &[String]) -> Self {
        let ready = dir.join(format!("{name}-ready.json"));
        let mut command = place.command();
        command.args(["load", name]).args(flags);
        command.arg(format!("--scrape-interval={}s", size.interval_s));
        command.arg(format!("--ready-file={}", ready.display()));
        command.arg(format!("--report={}/{name}.json", dir.display()));
        let _process = Process::spawn(name, &mut command);
        let address = wait::until_some("the ready file is written", LIMIT, || {
            let json: Value = std::fs::read_to_string(&ready).ok()?.parse().ok()?;
            json["addresses"][0].as_str()?.parse().ok()
        });
        Self {
            _process,
            address,
            place: place.clone(),
        }
    }

    fn get(&self, path: &str) -> Value {
        let response = self.place.get(self.address, path);
        response.expect("the load tool answers").json()
    }
}

/// A running `ringscrape load fleet`: synthetic targets that record when they are scraped.
pub struct Fleet {
    tool: Tool,
    /// The number of targets and series served, and the expected scrape interval.
    pub size: Size,
    /// The file that lists the fleet's targets, for `file_sd_configs`.
    pub targets_file: PathBuf,
}

impl Fleet {
    /// Starts serving, with its files in `dir`.
    pub fn start(dir: &Path, size: Size, place: &Place) -> Self {
        Self::start_with(dir, size, place, &[])
    }

    /// Starts serving the targets, with the fleet's files in `dir` and the additional flags
    /// `extra`.
    pub fn start_with(dir: &Path, size: Size, place: &Place, extra: &[&str]) -> Self {
        let targets_file = dir.join("targets.json");
        let mut flags = vec![
            format!("--listen-ip={}", place.ip()),
            format!("--targets={}", size.targets),
            format!("--series={}", size.series),
            format!("--file-sd={}", targets_file.display()),
        ];
        flags.extend(extra.iter().map(ToString::to_string));
        Self {
            tool: Tool::start("fleet", dir, size, place, &flags),
            size,
            targets_file,
        }
    }

    /// The fleet's scrape statistics since it started.
    pub fn report(&self) -> Value {
        self.tool.get("/report")
    }

    fn count(&self, name: &str) -> u64 {
        self.report()[name].as_u64().expect("the report has it")
    }

    /// How many scheduled scrapes were missed, and how many doubled, since the start.
    pub fn missed_and_doubled(&self) -> (u64, u64) {
        (self.count("slots_missed"), self.count("slots_doubled"))
    }

    /// The age in ms of each scrape within the last `span`, by `instance`.
    pub fn arrivals_ago_ms(&self, span: Duration) -> HashMap<String, Vec<f64>> {
        let path = format!("/arrivals?since_ms={}", span.as_millis());
        serde_json::from_value(self.tool.get(&path)).expect("arrivals are lists of numbers")
    }

    /// Waits until every target has been scraped.
    pub fn wait_all_scraped(&self) {
        self.wait_for("targets_scraped", self.size.targets as u64, LIMIT);
    }

    /// Waits until all targets have been scraped `rounds` more times, on average.
    pub fn wait_rounds(&self, rounds: u64) {
        let enough = self.count("scrapes") + rounds * self.size.targets as u64;
        let limit = Duration::from_secs(rounds * self.size.interval_s) + LIMIT;
        self.wait_for("scrapes", enough, limit);
    }

    fn wait_for(&self, name: &str, least: u64, limit: Duration) {
        let state = || format!("it is {}", self.count(name));
        wait::until(&format!("{name} is {least}"), limit, state, || {
            (self.count(name) >= least).then_some(())
        });
    }

    /// Splits the targets into `count` named configurations with one job each.
    pub fn configs(&self, count: usize, remote_write: &[Value]) -> Vec<(String, String)> {
        let text = std::fs::read_to_string(&self.targets_file).expect("the targets are written");
        let groups: Vec<Value> = serde_json::from_str(&text).expect("they are JSON");
        let mut targets = Vec::new();
        for group in &groups {
            for target in group["targets"].as_array().expect("a group has targets") {
                targets.push(json!({"targets": [target], "labels": group["labels"]}));
            }
        }
        assert_eq!(targets.len(), self.size.targets);
        let interval = format!("{}s", self.size.interval_s);
        let config = |(number, part): (usize, &[Value])| {
            let name = format!("fleet-{number:03}");
            let job = json!({
                "job_name": name,
                "scrape_interval": interval,
                "scrape_timeout": interval,
                "static_configs": part,
            });
            let config = json!({"scrape_configs": [job], "remote_write": remote_write});
            (name, config.to_string())
        };
        let parts = targets.chunks(targets.len() / count);
        parts.enumerate().map(config).collect()
    }
}

/// A running `ringscrape load sink`: a remote-write receiver that verifies the fleet's samples.
pub struct Sink(Tool);

impl Sink {
    /// Starts receiving and verifying the samples of a fleet.
    pub fn start(dir: &Path, size: Size, place: &Place, extra: &[&str]) -> Self {
        let mut flags = vec![
            format!("--listen={}:0", place.ip()),
            format!("--expect-targets={}", size.targets),
            format!("--expect-series={}", size.series),
        ];
        flags.extend(extra.iter().map(ToString::to_string));
        Self(Tool::start("sink", dir, size, place, &flags))
    }

    /// The URL for remote write.
    pub fn url(&self) -> String {
        format!("http://{}/api/v1/write", self.0.address)
    }

    /// The receiver's statistics and the defects that it has found so far.
    pub fn report(&self) -> Value {
        self.0.get("/report")
    }
}
