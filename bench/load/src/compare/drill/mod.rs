//! Runs each agent through an outage of one of its two receivers and prints how it coped.

mod phases;
mod table;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use serde::{Deserialize, Serialize};

use super::machine::Machine;
use super::setup::{self, WorkDir};
use crate::error::Error;
use crate::fleet::{self, FleetArgs};
use crate::units::parse_duration;
use crate::{output, sys};

/// The highest acceptable memory use, as a multiple of the memory use before the outage.
const MEMORY_MAX: f64 = 1.2;
/// The lowest acceptable sample rate while catching up, as a multiple of the rate before the
/// outage.
const CATCH_UP_MIN: f64 = 5.0;
/// The highest acceptable delay from scrape to receipt at the receiver that has no outage.
const OTHER_LAG_MS_MAX: f64 = 1_000.0;

/// Simulate a receiver outage and measure how each agent recovers.
///
/// Each agent writes to two receivers. One is taken down and later restored, while the other stays
/// healthy. The report shows lost samples, memory use and catch-up speed.
#[derive(Args, Clone, Debug)]
pub struct DrillArgs {
    /// Agent to run, in the syntax of `load compare --agent`. May be repeated.
    ///
    /// By default, runs ringscrape, and also prometheus and vmagent if they are installed.
    #[arg(long = "agent", value_name = "AGENT")]
    pub agents: Vec<String>,
    /// Version to report for an agent that does not print its own. May be repeated.
    #[arg(long = "agent-version", value_name = "NAME=VERSION")]
    pub agent_versions: Vec<String>,
    /// Number of samples to scrape while the receiver is down.
    #[arg(long, default_value_t = 20_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub samples: u64,
    /// Number of targets to simulate.
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub targets: u32,
    /// Number of series per target.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(3..=100_000))]
    pub series: u32,
    /// How often each target is scraped.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    pub scrape_interval: Duration,
    /// How long the agent runs before the outage.
    ///
    /// The second half of this time is measured as the steady state.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_duration)]
    pub steady: Duration,
    /// Maximum length of the outage, in case --samples is not reached.
    #[arg(long, value_name = "DURATION", default_value = "20m", value_parser = parse_duration)]
    pub outage_max: Duration,
    /// Maximum time to wait for the agent to catch up after the outage.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = parse_duration)]
    pub catch_up_max: Duration,
    /// Directory for the agents' data. Defaults to a temporary directory.
    ///
    /// Use a real disk: on tmpfs, the WAL takes up memory.
    #[arg(long, value_name = "PATH")]
    pub dir: Option<PathBuf>,
    /// Write all results to this file as JSON.
    #[arg(long, value_name = "PATH")]
    pub report: Option<PathBuf>,
    /// Also write the Markdown table to this file.
    #[arg(long, value_name = "PATH")]
    pub markdown: Option<PathBuf>,
}

/// The results of the outage test for all agents.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DrillRecord {
    /// The machine that the test ran on.
    pub machine: Machine,
    /// Number of targets.
    pub targets: u32,
    /// Series per target.
    pub series: u32,
    /// Interval of the scrapes.
    pub interval_seconds: f64,
    /// The results of each agent, in command-line order.
    pub agents: Vec<Drilled>,
}

/// The results of one agent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Drilled {
    /// The agent's name.
    pub name: String,
    /// The agent's version.
    pub version: String,
    /// Why the agent failed, or empty.
    pub complaint: String,
    /// Samples per second before the outage.
    pub live_samples_per_second: f64,
    /// Length of the outage.
    pub outage_seconds: f64,
    /// Samples that the healthy receiver got during the outage.
    pub outage_samples: u64,
    /// The total number of samples from the simulated targets that reached the receiver with the
    /// outage.
    pub delivered: u64,
    /// The number of samples from the simulated targets that reached the healthy receiver but never
    /// the one with the outage.
    pub lost: u64,
    /// Samples that arrived after newer samples of their series. Prometheus would reject these.
    pub out_of_order: u64,
    /// Samples that were delivered twice with the same value.
    pub again: u64,
    /// A summary of the receiver's verification failures, or `none`.
    pub findings: String,
    /// Peak resident memory before the outage.
    pub memory_steady_bytes: u64,
    /// Peak resident memory during the outage.
    pub memory_outage_bytes: u64,
    /// Peak resident memory after the outage.
    pub memory_catch_up_bytes: u64,
    /// The time from the end of the outage until the backlog was sent, or `None` on timeout.
    pub catch_up_seconds: Option<f64>,
    /// The sample rate while catching up.
    pub catch_up_samples_per_second: f64,
    /// The median lag in seconds for each 10 s period after the outage.
    pub lag_seconds: Vec<f64>,
    /// The worst one-second p99 lag at the healthy receiver since the outage began.
    pub other_lag_ms: f64,
    /// The worst one-second p99 lag at the healthy receiver before the outage.
    pub other_lag_steady_ms: f64,
    /// Scheduled scrapes that were missed since the outage began.
    pub slots_missed: u64,
    /// The p99 of the scrape jitter since the outage began.
    pub jitter_ms: f64,
    /// The agent's CPU seconds per million samples while catching up.
    pub catch_up_cpu_seconds_per_million: f64,
}

impl Drilled {
    /// Peak memory during and after the outage, as a multiple of the peak before it.
    pub fn memory_ratio(&self) -> f64 {
        let most = self.memory_outage_bytes.max(self.memory_catch_up_bytes);
        most as f64 / self.memory_steady_bytes.max(1) as f64
    }

    /// The sample rate while catching up, as a multiple of the rate before the outage.
    pub fn catch_up_ratio(&self) -> f64 {
        self.catch_up_samples_per_second / self.live_samples_per_second.max(1e-9)
    }

    /// Whether the lag never rose from one 10 s period to the next.
    pub fn lag_falls(&self) -> bool {
        self.lag_seconds.windows(2).all(|pair| pair[1] <= pair[0])
    }

    /// The criteria that the agent failed.
    pub fn shortcomings(&self) -> Vec<&'static str> {
        let checks = [
            (self.complaint.is_empty(), "it ended early"),
            (self.lost == 0, "samples were lost"),
            (self.findings == "none", "the receiver has findings"),
            (self.memory_ratio() <= MEMORY_MAX, "memory grew"),
            (self.slots_missed == 0, "scrapes were missed"),
            (
                self.catch_up_seconds.is_some(),
                "it did not catch up in time",
            ),
            (
                self.catch_up_ratio() >= CATCH_UP_MIN,
                "catching up was slow",
            ),
            (self.lag_falls(), "the lag did not fall steadily"),
            (
                self.other_lag_ms <= OTHER_LAG_MS_MAX.max(self.other_lag_steady_ms),
                "the other receiver's lag grew",
            ),
        ];
        let failed = checks.into_iter().filter(|(fine, _)| !fine);
        failed.map(|(_, text)| text).collect()
    }
}

impl DrillArgs {
    fn fleet(&self) -> FleetArgs {
        FleetArgs {
            targets: self.targets,
            series: self.series,
            scrape_interval: self.scrape_interval,
            ..FleetArgs::default()
        }
    }
}

/// Runs `ringscrape load drill`, which prints a Markdown table. The exit code is 0 if the first
/// agent met all criteria, and 1 otherwise.
///
/// # Errors
/// A requested agent is not installed, or a port or file cannot be opened.
pub fn run(args: DrillArgs) -> Result<ExitCode, Error> {
    sys::catch_signals();
    let chosen = setup::agents(&args.agents, &args.agent_versions, true)?;
    let work_dir = WorkDir::new(args.dir.as_deref())?;
    let mut record = DrillRecord {
        machine: Machine::here(),
        targets: args.targets,
        series: args.series,
        interval_seconds: args.scrape_interval.as_secs_f64(),
        agents: Vec::new(),
    };
    for agent in &chosen {
        output::note(&format!(
            "{} {}: {} x {} every {:?}, a receiver down for {} samples …",
            agent.name,
            agent.version,
            args.targets,
            args.series,
            args.scrape_interval,
            args.samples
        ));
        let found = phases::run(agent, &args, &work_dir.of(&agent.name));
        let drilled = setup::outcome(found, |complaint| Drilled {
            complaint,
            ..Drilled::default()
        })?;
        record.agents.push(Drilled {
            name: agent.name.clone(),
            version: agent.version.clone(),
            ..drilled
        });
        if args.report.is_some() {
            output::report(&record, args.report.as_deref())?;
        }
    }
    let table = table::markdown(&record);
    output::print(&table)?;
    if let Some(path) = &args.markdown {
        fleet::write(path, table.trim_start())?;
    }
    let first = record.agents.first().map(Drilled::shortcomings);
    Ok(match first.is_some_and(|found| found.is_empty()) {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fine() -> Drilled {
        Drilled {
            live_samples_per_second: 100.0,
            findings: "none".into(),
            memory_steady_bytes: 100,
            memory_outage_bytes: 110,
            memory_catch_up_bytes: 120,
            catch_up_seconds: Some(9.0),
            catch_up_samples_per_second: 500.0,
            lag_seconds: vec![30.0, 20.0, 20.0, 1.0],
            other_lag_ms: 999.0,
            ..Drilled::default()
        }
    }

    /// Asserts that a passing result, once altered by `change`, fails exactly the criterion
    /// `shortcoming`.
    #[track_caller]
    fn causes(shortcoming: &str, change: fn(&mut Drilled)) {
        let mut result = fine();
        change(&mut result);
        assert_eq!(result.shortcomings(), [shortcoming]);
    }

    #[test]
    fn each_shortcoming_is_named() {
        assert_eq!(fine().shortcomings(), Vec::<&str>::new());
        causes("it ended early", |run| run.complaint = "x".into());
        causes("samples were lost", |run| run.lost = 1);
        causes("the receiver has findings", |run| {
            run.findings = "1 gaps".into()
        });
        causes("memory grew", |run| run.memory_outage_bytes = 121);
        causes("scrapes were missed", |run| run.slots_missed = 1);
        causes("it did not catch up in time", |run| {
            run.catch_up_seconds = None
        });
        causes("catching up was slow", |run| {
            run.catch_up_samples_per_second = 499.0
        });
        causes("the lag did not fall steadily", |run| {
            run.lag_seconds.push(1.1)
        });
        causes("the other receiver's lag grew", |run| {
            run.other_lag_ms = 1_001.0
        });
    }

    #[test]
    fn a_lag_that_was_there_before_is_no_shortcoming() {
        let slow = Drilled {
            other_lag_steady_ms: 5_100.0,
            other_lag_ms: 5_000.0,
            ..fine()
        };
        assert_eq!(slow.shortcomings(), Vec::<&str>::new());
    }
}
