//! Puts a cluster of real processes through random faults and checks what the receiver got.

mod evidence;
mod exporters;
mod grpc;
mod judge;
mod node;
mod plan;
mod play;
mod receiver;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;

use crate::compare::drill::{self, DrillArgs};
use crate::error::Error;
use crate::units::parse_duration;
use crate::{output, sys};
use plan::Kind;

/// The flags of `load drill`, for both of its tests: the receiver outage and the random faults.
#[derive(Args, Clone, Debug)]
pub struct Arguments {
    #[command(flatten)]
    outage: DrillArgs,
    #[command(flatten)]
    faults: FaultArgs,
}

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Random faults")]
#[group(requires = "faults", conflicts_with = "DrillArgs")]
struct FaultArgs {
    /// Put a cluster through random, overlapping faults instead, and check what Prometheus got.
    #[arg(long)]
    faults: bool,
    /// Number that decides the schedule of faults.
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u32,
    /// Number of seeds to run, one after another, starting with --seed.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1000))]
    seeds: u32,
    /// Number of nodes at the start.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u8).range(3..=12))]
    nodes: u8,
    /// How long faults happen, from 30s to 15m. About a minute of quiet follows.
    #[arg(long, value_name = "DURATION", default_value = "3m", value_parser = parse_length)]
    duration: Duration,
    /// Use only these kinds of fault.
    #[arg(long, value_name = "KIND,…", value_delimiter = ',')]
    only: Vec<Kind>,
    /// The Prometheus program that receives the samples.
    #[arg(long, value_name = "PATH", default_value = "prometheus")]
    prometheus: PathBuf,
    /// The program that the nodes run. Defaults to this one.
    #[arg(long, value_name = "PATH")]
    program: Option<PathBuf>,
    /// Loopback address on which everything listens.
    #[arg(long, value_name = "ADDRESS", default_value = "127.78.0.1", value_parser = parse_host)]
    host: Ipv4Addr,
    /// Keep the logs and records of failing seeds in this directory.
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
}

fn parse_length(text: &str) -> Result<Duration, String> {
    let duration = parse_duration(text)?;
    if !(30..=900).contains(&duration.as_secs()) {
        return Err(format!("`{text}` is not between 30s and 15m"));
    }
    Ok(duration)
}

fn parse_host(text: &str) -> Result<Ipv4Addr, String> {
    let host = text.parse().ok().filter(Ipv4Addr::is_loopback);
    host.ok_or_else(|| format!("`{text}` is not a loopback address such as 127.78.0.1"))
}

/// Runs the test with random faults if `--faults` is given, and otherwise the receiver outage test.
///
/// # Errors
/// The test cannot be set up or is interrupted.
pub fn run(arguments: Arguments) -> Result<ExitCode, Error> {
    let args = arguments.faults;
    if !args.faults {
        return drill::run(arguments.outage);
    }
    sys::catch_signals();
    let mut passed = true;
    for seed in (u64::from(args.seed)..).take(args.seeds as usize) {
        passed &= run_seed(&args, seed)?;
    }
    Ok(ExitCode::from(u8::from(!passed)))
}

/// Runs the fault schedule generated from `seed`, prints the schedule and the result, and returns
/// whether the run passed.
fn run_seed(args: &FaultArgs, seed: u64) -> Result<bool, Error> {
    let dir = tempfile::Builder::new()
        .prefix("ringscrape-drill-")
        .tempdir();
    let dir = dir.map_err(Error::io("create a temporary directory"))?;
    let length = args.duration.as_millis() as i64;
    let mut faults = plan::plan(seed, args.nodes.into(), length, &args.only);
    let is_disk = |fault: &plan::Fault| fault.kind == Kind::FullDisk;
    if faults.iter().any(is_disk) && node::SmallDisk::mount(dir.path().join("probe")).is_err() {
        output::note("full-disk is skipped: this process may not mount a tmpfs");
        faults.retain(|fault| !is_disk(fault));
    }
    let mut schedule: String = faults.iter().map(|fault| format!("  {fault}\n")).collect();
    let otlp = plan::otlp(seed);
    schedule.extend(otlp.map(|protocol| format!("  the nodes send {protocol}\n")));
    output::print(&format!("schedule of seed {seed}:\n{schedule}"))?;
    let keep = |report: &str| match &args.keep {
        Some(to) => keep(
            dir.path(),
            &to.join(format!("seed-{seed}")),
            &(schedule.clone() + report),
        ),
        None => Ok(()),
    };
    let evidence = match play::play(args, &faults, otlp, dir.path()) {
        Ok(evidence) => evidence,
        Err(error) => return keep(&error.to_string()).and(Err(error)),
    };
    let verdict = judge::judge(&evidence);
    let report = verdict.report(seed, &evidence);
    output::print(&report)?;
    if !verdict.passed() && args.keep.is_some() {
        output::report(&evidence, Some(&dir.path().join("evidence.json")))?;
        keep(&report)?;
    }
    Ok(verdict.passed())
}

/// Copies the logs and records in `from` to `to`, without subdirectories, and writes `report` there
/// too.
fn keep(from: &Path, to: &Path, report: &str) -> Result<(), Error> {
    let copy = || {
        std::fs::create_dir_all(to)?;
        for entry in std::fs::read_dir(from)? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                std::fs::copy(entry.path(), to.join(entry.file_name()))?;
            }
        }
        std::fs::write(to.join("report.txt"), report)
    };
    copy().map_err(Error::io(format!("keep the logs in {}", to.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flags_of_the_two_drills_do_not_mix() {
        let parses = |line: &str| {
            let command = Arguments::augment_args(clap::Command::new("drill").no_binary_name(true));
            command
                .try_get_matches_from(line.split_whitespace())
                .is_ok()
        };
        for line in [
            "",
            "--samples 5",
            "--faults",
            "--faults --seed 3 --only join,leave",
        ] {
            assert!(parses(line), "{line}");
        }
        for line in [
            "--seed 3",
            "--faults --samples 5",
            "--faults --duration 1s",
            "--faults --host x",
        ] {
            assert!(!parses(line), "{line}");
        }
    }
}
