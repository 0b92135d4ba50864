//! Runs simulated targets, ringscrape and a verifying receiver together with a live display, and
//! reports whether every sample arrived.

mod display;
mod engines;
mod stats;

use std::io::IsTerminal as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;

use crate::error::Error;
use crate::fleet::{self, Fleet, FleetArgs, FleetReport};
use crate::profile::Profile;
use crate::sink::{Sink, SinkArgs, SinkReport};
use crate::units::{parse_duration, parse_percent};
use crate::{output, sys};
use display::Display;
use engines::Engines;
use stats::DemoStats;

/// Run a self-contained demo with simulated targets and a verifying receiver.
///
/// Shows live throughput, CPU and memory use. The exit code is 0 only if every sample was verified.
#[derive(Args, Clone, Debug)]
pub struct DemoArgs {
    /// Number of targets to simulate.
    #[arg(long, default_value_t = 1000)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub targets: u32,
    /// Number of series per target.
    #[arg(long, default_value_t = 500)]
    #[arg(value_parser = clap::value_parser!(u32).range(3..=1_000_000))]
    pub series: u32,
    /// How often each target is scraped.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_duration)]
    pub scrape_interval: Duration,
    /// How long to run the demo.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_duration)]
    pub duration: Duration,
    /// Kind of exporter to simulate.
    #[arg(long, value_enum, default_value_t = Profile::Node)]
    pub profile: Profile,
    /// Percentage of series replaced per scrape with `--profile churn`.
    #[arg(long, value_name = "PERCENT", default_value = "5", value_parser = parse_percent)]
    pub churn_percent: f64,
    /// Give each target its own label values, so that no two share a series.
    #[arg(long)]
    pub unlike: bool,
    /// Number of ringscrape processes to run. Two or more form a cluster.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=16))]
    pub nodes: u16,
    /// Port of the first node's HTTP API.
    ///
    /// Further nodes use the following ports. If a port is in use, a free one is chosen.
    #[arg(long, default_value_t = 9095)]
    pub web_port: u16,
    /// Keep the generated configuration, logs and data in this directory.
    #[arg(long, value_name = "PATH")]
    pub keep: Option<PathBuf>,
    /// Program to start with `run` instead of this executable.
    #[arg(long, value_name = "PATH", hide = true)]
    pub engine: Option<PathBuf>,
}

impl Default for DemoArgs {
    fn default() -> DemoArgs {
        crate::units::default_args()
    }
}

/// Runs `ringscrape demo`. The exit code is 0 only if every sample was verified. Ctrl-C ends the
/// demo early and cleanly.
///
/// # Errors
/// A ringscrape process failed to start or exited early (the error includes the end of its log), or
/// a port or file cannot be opened.
pub fn run(args: DemoArgs) -> Result<ExitCode, Error> {
    sys::catch_signals();
    let temporary = tempfile::tempdir().map_err(Error::io("create a temporary directory"))?;
    let dir = args
        .keep
        .clone()
        .unwrap_or_else(|| temporary.path().to_owned());
    std::fs::create_dir_all(&dir).map_err(Error::io(format!("create {}", dir.display())))?;
    let file_sd = dir.join("targets.json");
    let fleet_args = FleetArgs {
        targets: args.targets,
        series: args.series,
        profile: args.profile,
        churn_percent: args.churn_percent,
        unlike: args.unlike,
        scrape_interval: args.scrape_interval,
        file_sd: Some(file_sd.clone()),
        ..FleetArgs::default()
    };
    let fleet = Fleet::start(&fleet_args)?;
    let sink = Sink::start(&SinkArgs {
        listen: SocketAddr::from(([127, 0, 0, 1], 0)),
        expect_targets: u64::from(args.targets),
        expect_series: u64::from(args.series),
        scrape_interval: args.scrape_interval,
        ..SinkArgs::default()
    })?;
    let config = dir.join("ringscrape.yml");
    fleet::write(
        &config,
        &fleet::config(&fleet_args, None, &file_sd, Some(&sink.url())),
    )?;
    let program = engines::program(args.engine.as_ref())?;
    let engines = Engines::start(args.nodes, &program, &config, &dir, args.web_port)?;
    watch(&args, fleet, sink, engines)
}

/// Shows live statistics until the time is over, then stops everything and prints whether all
/// samples were verified.
fn watch(
    args: &DemoArgs,
    fleet: Fleet,
    sink: Sink,
    mut engines: Engines,
) -> Result<ExitCode, Error> {
    engines.wait_ready()?;
    let live = std::io::stdout().is_terminal();
    output::print(&format!(
        "{} targets x {} series every {:?}, verified at the receiver\n\
             {}: {} (try /targets and /metrics)\n",
        stats::thousands(u64::from(args.targets)),
        stats::thousands(u64::from(args.series)),
        args.scrape_interval,
        if args.nodes == 1 { "engine" } else { "nodes" },
        engines.urls().join(" ")
    ))?;
    let mut display = Display::new(live);
    let start = Instant::now();
    let mut stats = DemoStats::since(start);
    let pause = Duration::from_secs(if live { 1 } else { 5 });
    let mut next = start + Duration::from_secs(1);
    while start.elapsed() < args.duration && !sys::signalled() {
        engines.check()?;
        std::thread::sleep(Duration::from_millis(50));
        if Instant::now() >= next {
            next += pause;
            stats.update(sink.stats()?, fleet.report(None)?, engines.usage());
            stats.matched = engines.matched();
            display.show(&stats, start.elapsed(), args.duration)?;
        }
    }
    let early = sys::signalled();
    stats.matched = engines.matched().or(stats.matched);
    let usage = engines.usage();
    let ended = engines.stop();
    // The ringscrape processes have stopped, so no more samples can arrive.
    stats.update(sink.stop()?, fleet.stop()?, usage);
    let mut reasons = reasons(&stats.sink, &stats.fleet);
    reasons.extend(ended.err().map(|error| error.to_string()));
    display.show(&stats, start.elapsed(), args.duration)?;
    verdict(&stats, &reasons, early)?;
    Ok(if reasons.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// The reasons why a run failed verification; empty if it passed.
fn reasons(sink: &SinkReport, fleet: &FleetReport) -> Vec<String> {
    let mut reasons = Vec::new();
    if !sink.verified {
        reasons.push(sink.reason.clone());
    }
    for (count, what) in [
        (sink.inexact_values, "values off in the last bits"),
        (fleet.slots_missed, "missed scrapes"),
        (fleet.slots_doubled, "duplicate scrapes"),
    ] {
        reasons.extend((count > 0).then(|| format!("{count} {what}")));
    }
    reasons
}

fn verdict(stats: &DemoStats, reasons: &[String], early: bool) -> Result<(), Error> {
    let DemoStats { sink, fleet, .. } = stats;
    let undelivered = fleet.completed.saturating_sub(sink.completeness.slots_seen);
    let samples = stats::thousands(sink.samples);
    let mut text = if reasons.is_empty() {
        format!(
            "verified: {samples} samples, 0 gaps, 0 duplicates, 0 wrong values{}\n",
            if early { " (ended early)" } else { "" }
        )
    } else {
        let mut text = format!("NOT verified after {samples} samples:\n");
        for reason in reasons {
            text += &format!("  {reason}\n");
        }
        for defect in sink.defects.iter().take(5) {
            text += &format!("  {}: {} {}\n", defect.kind, defect.series, defect.detail);
        }
        text
    };
    if undelivered > 0 {
        text += &format!("{undelivered} scrapes were under way when ringscrape was stopped\n");
    }
    output::print(&text)
}
