//! Profiles a scraping agent under load and prints how many nanoseconds per sample it spends on
//! each kind of work, such as parsing or sending.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;

use super::agents;
use super::classes::{Class, classify, stacks};
use super::machine::Machine;
use super::measure::{Bench, Load};
use super::perf::{self, Unwinding};
use crate::error::Error;
use crate::fleet::{self, FleetArgs};
use crate::profile::Profile;
use crate::replay::Recording;
use crate::units::parse_duration;
use crate::{output, sys};

const BEGIN: &str = "<!-- breakdown: written by `ringscrape load breakdown` -->";
const END: &str = "<!-- /breakdown -->";

/// Profile an agent and show its CPU time per sample for each stage. Requires `perf`.
#[derive(Args, Clone, Debug)]
pub struct BreakdownArgs {
    /// Agent to profile, in the syntax of `load compare --agent`.
    ///
    /// The stages are recognised by ringscrape's function names.
    #[arg(long, value_name = "AGENT", default_value = "ringscrape")]
    pub agent: String,
    /// Number of targets to simulate.
    #[arg(long, default_value_t = 1000)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub targets: u32,
    /// Number of series per target.
    #[arg(long, default_value_t = 1000)]
    #[arg(value_parser = clap::value_parser!(u32).range(3..=1_000_000))]
    pub series: u32,
    /// How often each target is scraped.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    pub scrape_interval: Duration,
    /// Kind of exporter to simulate.
    #[arg(long, value_enum, default_value_t = Profile::Node)]
    pub profile: Profile,
    /// Give each target its own label values, so that no two share a series.
    #[arg(long)]
    pub unlike: bool,
    /// Time to wait before measuring, once every target has been delivered.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    pub warmup: Duration,
    /// Length of each of the two measurement windows.
    ///
    /// CPU time per sample is measured in the first window, and `perf` runs in the second.
    #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = parse_duration)]
    pub window: Duration,
    /// Also write the table into this Markdown file, between its breakdown markers.
    #[arg(long, value_name = "PATH")]
    pub into: Option<PathBuf>,
}

/// All flags of `ringscrape load breakdown`.
#[doc(hidden)]
#[derive(Args, Clone, Debug)]
pub struct Arguments {
    #[command(flatten)]
    args: BreakdownArgs,
    /// Replay the responses that `load record` put into this directory. May be repeated.
    #[arg(long, value_name = "PATH", conflicts_with_all = ["series", "profile", "unlike"])]
    pages: Vec<PathBuf>,
}

/// Runs `ringscrape load breakdown`, which prints a Markdown table.
///
/// # Errors
/// perf is missing or not permitted, the agent exits, or the `--into` file has no markers.
pub fn run(args: BreakdownArgs) -> Result<ExitCode, Error> {
    let pages = Vec::new();
    command(Arguments { args, pages })
}

/// Like [`run`], with all flags.
#[doc(hidden)]
pub fn command(Arguments { args, pages }: Arguments) -> Result<ExitCode, Error> {
    sys::catch_signals();
    perf::require()?;
    let mut agent = agents::select(std::slice::from_ref(&args.agent))?.remove(0);
    agent.identify(&[])?;
    let temporary = tempfile::tempdir().map_err(Error::io("create a temporary directory"))?;
    let dir = temporary.path();
    let mut load = Load {
        fleet: FleetArgs {
            targets: args.targets,
            series: args.series,
            scrape_interval: args.scrape_interval,
            profile: args.profile,
            unlike: args.unlike,
            ..FleetArgs::default()
        },
        ..Load::default()
    };
    if !pages.is_empty() {
        let recording = Recording::read(&pages, false)?;
        load.bodies = Some(load.fleet.replay(recording.into(), false));
    }
    let mut bench = Bench::start(&agent, &load, dir)?;
    bench.cold_start()?;
    bench.pause(args.warmup)?;
    let window = bench.window(args.window)?;
    let cpu_ns = (window.user_seconds + window.system_seconds) * 1e9 / window.samples.max(1) as f64;
    let text = perf::profile(
        bench.process.id(),
        args.window,
        Unwinding::FramePointers,
        dir,
    )?;
    bench.process.check()?;
    let classes: Vec<Class> = stacks(&text).iter().map(classify).collect();
    let mut counts = [0u64; Class::ALL.len()];
    for class in classes {
        counts[class as usize] += 1;
    }
    let table = format!(
        "{} {}, {} targets x {} series every {:?}{}: {cpu_ns:.0} ns of CPU per sample, {} stacks \
         ({}).\n\n{}",
        agent.name,
        agent.version,
        args.targets,
        load.fleet.series,
        args.scrape_interval,
        match (args.unlike, pages.is_empty()) {
            (true, _) => ", unlike",
            (false, false) => ", recorded pages",
            (false, true) => "",
        },
        counts.iter().sum::<u64>(),
        Machine::here().cpu,
        markdown(&counts, cpu_ns)
    );
    output::print(&table)?;
    if let Some(path) = &args.into {
        replace(path, &table)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Formats a table that divides the CPU time among the kinds of work (`Class`), in proportion to
/// the number of stacks sampled in each.
fn markdown(counts: &[u64; Class::ALL.len()], cpu_ns: f64) -> String {
    let total = counts.iter().sum::<u64>().max(1) as f64;
    let mut out = String::from("| Where | ns per sample | share |\n|---|---:|---:|\n");
    for ((_, name), count) in Class::ALL.iter().zip(counts) {
        let share = *count as f64 / total;
        let ns = share * cpu_ns;
        let percent = share * 100.0;
        let _infallible = writeln!(out, "| {name} | {ns:.1} | {percent:.1} % |");
    }
    out
}

fn replace(path: &Path, new: &str) -> Result<(), Error> {
    let read = std::fs::read_to_string(path);
    let text = read.map_err(Error::io(format!("read {}", path.display())))?;
    let replaced = between(&text, new).ok_or_else(|| {
        Error::Invalid(format!(
            "{} must contain `{BEGIN}` followed by `{END}`",
            path.display()
        ))
    })?;
    fleet::write(path, &replaced)
}

/// Returns `text` with `new` between the two marker lines that enclose the table, or `None` if a
/// marker is missing.
fn between(text: &str, new: &str) -> Option<String> {
    let start = text.find(BEGIN)? + BEGIN.len();
    let stop = start + text[start..].find(END)?;
    Some(format!(
        "{}\n\n{}\n\n{}",
        &text[..start],
        new.trim(),
        &text[stop..]
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_add_up_to_the_cpu_time() {
        let mut counts = [0; Class::ALL.len()];
        counts[0] = 30;
        counts[11] = 10;
        let text = markdown(&counts, 200.0);
        assert!(
            text.contains("| kernel: network | 150.0 | 75.0 % |"),
            "{text}"
        );
        assert!(text.contains("| other | 50.0 | 25.0 % |"), "{text}");
        assert_eq!(markdown(&[0; Class::ALL.len()], 1.0).lines().count(), 14);
    }

    #[test]
    fn markers() {
        let text = format!("a\n{BEGIN}\nold\n{END}\nb");
        let replaced = between(&text, "new\n").unwrap();
        assert_eq!(replaced, format!("a\n{BEGIN}\n\nnew\n\n{END}\nb"));
        assert_eq!(between(&replaced, "new\n").unwrap(), replaced);
        assert_eq!(between("a", "new"), None);
    }
}
