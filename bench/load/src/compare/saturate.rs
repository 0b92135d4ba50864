//! Finds the highest sample rate that an agent sustains on one core, while the simulated targets
//! and the receiver run on another.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use serde::{Deserialize, Serialize};

use super::agents::Agent;
use super::machine::{CoreTimes, Machine};
use super::measure::{Bench, Load};
use super::search::Search;
use super::setup::{self, WorkDir};
use crate::error::Error;
use crate::fleet::FleetArgs;
use crate::sink::SinkReport;
use crate::units::parse_duration;
use crate::{output, process, sys};

/// A rate is sustained only if at least this share of the samples arrives.
const COMPLETENESS_MIN: f64 = 0.99;
/// A rate is sustained only if at most this share of the scheduled scrapes is missed.
const MISSED_MAX: f64 = 0.01;
/// A core that is busy for this share of the time counts as saturated.
const FULL: f64 = 0.95;
/// A result is unreliable if other programs use more than this share of a core.
const OTHERS_MAX: f64 = 0.15;

/// Find the highest sample rate that each agent sustains on one core.
///
/// The rate is doubled until the agent falls behind, and then narrowed down by bisection.
#[derive(Args, Clone, Debug)]
pub struct SaturateArgs {
    /// Agent to run, in the syntax of `load compare --agent`. May be repeated.
    #[arg(long = "agent", value_name = "AGENT")]
    pub agents: Vec<String>,
    /// Version to report for an agent that does not print its own. May be repeated.
    #[arg(long = "agent-version", value_name = "NAME=VERSION")]
    pub agent_versions: Vec<String>,
    /// Number of targets to simulate.
    ///
    /// This stays fixed. The rate is varied by changing the scrape interval.
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub targets: u32,
    /// Number of series per target.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(3..=100_000))]
    pub series: u32,
    /// First rate to try, in samples per second.
    #[arg(long, default_value_t = 250_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub start_rate: u64,
    /// How long to measure at each rate.
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = parse_duration)]
    pub step: Duration,
    /// Time to wait before measuring, once every target has been delivered or that has timed out.
    #[arg(long, value_name = "DURATION", default_value = "3s", value_parser = parse_duration)]
    pub warmup: Duration,
    /// Maximum number of rates to try per agent.
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u32).range(1..=30))]
    pub steps_max: u32,
    /// CPU core to pin the agent to.
    #[arg(long, default_value_t = 0)]
    pub agent_core: usize,
    /// CPU core to pin the simulated targets and the receiver to.
    #[arg(long, default_value_t = 1)]
    pub load_core: usize,
    /// Directory for the agents' data. Defaults to a temporary directory.
    #[arg(long, value_name = "PATH")]
    pub dir: Option<PathBuf>,
    /// Write all results to this file as JSON.
    #[arg(long, value_name = "PATH")]
    pub report: Option<PathBuf>,
}

impl Default for SaturateArgs {
    fn default() -> SaturateArgs {
        crate::units::default_args()
    }
}

/// The result for one agent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Saturation {
    /// Name of the agent.
    pub name: String,
    /// The agent's version.
    pub version: String,
    /// The highest sustained rate in samples per second, or 0 if no rate was sustained.
    pub held_per_second: f64,
    /// What prevented a higher rate.
    pub limit: String,
    /// Each rate tried, in order.
    pub steps: Vec<Step>,
}

/// The measurements at one sample rate.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Step {
    /// The offered load in samples per second: the number of series divided by the interval.
    pub offered_per_second: f64,
    /// The scrape interval.
    pub interval_ms: u64,
    /// Whether the agent kept up.
    pub held: bool,
    /// The share of expected samples that were scraped and delivered. It is reduced if the delivery
    /// lag grew, which means that the agent was falling behind.
    pub completeness: f64,
    /// The share of the scheduled scrapes that did not happen.
    pub missed: f64,
    /// Median delay from scrape to receipt at the end of the window.
    pub lag_p50_ms: f64,
    /// How busy the agent's core was, 0 to 1.
    pub agent_core_busy: f64,
    /// How busy the core that runs the simulated targets and the receiver was.
    pub load_core_busy: f64,
    /// The CPU use of other programs on the agent's core and the load's core together, in cores.
    pub others_busy: f64,
    /// The error that ended the measurement at this rate early, or empty.
    pub failure: String,
}

/// Runs `ringscrape load saturate`, which prints a Markdown table after each agent. The exit code
/// is 0.
///
/// # Errors
/// The two cores are the same or do not exist, an agent is not installed, or a port or file cannot
/// be opened.
pub fn run(args: SaturateArgs) -> Result<ExitCode, Error> {
    sys::catch_signals();
    if args.agent_core == args.load_core {
        let text = "--agent-core and --load-core must differ: saturation needs two cores";
        return Err(Error::Invalid(text.into()));
    }
    let agents = setup::agents(&args.agents, &args.agent_versions, false)?;
    // Once it is pinned, this thread would count one core.
    let machine = Machine::here();
    let pin = format!("run on core {}", args.load_core);
    sys::pin_thread(args.load_core).map_err(Error::io(pin))?;
    let work_dir = WorkDir::new(args.dir.as_deref())?;
    let mut all = Vec::new();
    for agent in &agents {
        let saturation = saturate(agent, &args, &work_dir.of(&agent.name))?;
        output::print(&markdown(&saturation, &args))?;
        all.push(saturation);
    }
    if args.report.is_some() {
        let record = serde_json::json!({
            "machine": machine,
            "targets": args.targets,
            "series": args.series,
            "saturation": all,
        });
        output::report(&record, args.report.as_deref())?;
    }
    Ok(ExitCode::SUCCESS)
}

fn saturate(agent: &Agent, args: &SaturateArgs, dir: &Path) -> Result<Saturation, Error> {
    let series = u64::from(args.targets) * u64::from(args.series);
    let mut search = Search::new(args.start_rate as f64, args.steps_max);
    let mut steps = Vec::new();
    while let Some(rate) = search.next() {
        let interval_ms = ((series * 1000) as f64 / rate).round().max(1.0) as u64;
        output::note(&format!("{}: {rate:.0} samples/s …", agent.name));
        let interval = Duration::from_millis(interval_ms);
        let bench = Bench::start(agent, &load(args, interval), dir)?;
        // An overloaded agent may exit, or open so many connections that the fleet fails.
        let step = match step(bench, args, interval) {
            Ok(step) => step,
            Err(error) if sys::signalled() => return Err(error),
            Err(error) => Step {
                failure: error.to_string().lines().take(1).collect(),
                ..Step::default()
            },
        };
        let step = Step {
            offered_per_second: (series * 1000) as f64 / interval_ms as f64,
            interval_ms,
            ..step
        };
        search.record(step.held);
        steps.push(step);
    }
    let held = steps.iter().filter(|step| step.held);
    let rate = held.map(|step| step.offered_per_second).fold(0.0, f64::max);
    Ok(Saturation {
        name: agent.name.clone(),
        version: agent.version.clone(),
        held_per_second: rate,
        limit: limit(&steps, rate),
        steps,
    })
}

fn load(args: &SaturateArgs, interval: Duration) -> Load {
    Load {
        fleet: FleetArgs {
            targets: args.targets,
            series: args.series,
            scrape_interval: interval,
            prerender: true,
            ..FleetArgs::default()
        },
        core: Some(args.agent_core),
        ..Load::default()
    }
}

fn step(mut bench: Bench, args: &SaturateArgs, interval: Duration) -> Result<Step, Error> {
    // Only the steady state is judged, however slow the start is. An exit shows in the pause.
    let _ = bench.cold_start();
    bench.pause(args.warmup)?;
    let third = args.step / 3;
    let served = bench.fleet.report(None)?;
    let before = bench.sink.stats()?;
    let used = |bench: &Bench| {
        bench.process.usage().cpu_seconds() + process::usage_of("self").cpu_seconds()
    };
    let used_before = used(&bench);
    let [agent_core, load_core] = [args.agent_core, args.load_core].map(CoreTimes::of);
    let first = bench.window(third)?;
    let middle = bench.window(third)?;
    let last = bench.window(third)?;
    let seconds = first.seconds + middle.seconds + last.seconds;
    let after = bench.sink.stats()?;
    let slots = bench.fleet.report(Some(Duration::from_secs_f64(seconds)))?;
    let due = f64::from(args.targets) * seconds / interval.as_secs_f64();
    let scraped = (slots.completed - served.completed) as f64 / due;
    // The time between the midpoints of the first and the last window.
    let span_ms = (middle.seconds + (first.seconds + last.seconds) / 2.0) * 1e3;
    let growth = ((last.lag.p50_ms - first.lag.p50_ms) / span_ms).clamp(0.0, 1.0);
    let lost = (missing(&after, args.series) - missing(&before, args.series)) as f64;
    let completeness =
        (scraped.min(1.0) * (1.0 - growth) - lost / (due * f64::from(args.series))).clamp(0.0, 1.0);
    let missed = slots.slots_missed as f64 / due;
    let agent_core_busy = agent_core.busy_since(CoreTimes::of(args.agent_core));
    let load_core_busy = load_core.busy_since(CoreTimes::of(args.load_core));
    let ours = (used(&bench) - used_before) / seconds;
    Ok(Step {
        held: completeness >= COMPLETENESS_MIN && missed <= MISSED_MAX,
        completeness,
        missed,
        lag_p50_ms: last.lag.p50_ms,
        agent_core_busy,
        load_core_busy,
        others_busy: (agent_core_busy + load_core_busy - ours).max(0.0),
        ..Step::default()
    })
}

/// The number of samples known to be missing because later samples have arrived.
fn missing(report: &SinkReport, series: u32) -> u64 {
    report.findings.gaps + report.findings.lost_scrapes * u64::from(series)
}

/// Names the bottleneck at the lowest tried rate above `rate`, the highest that the agent
/// sustained.
fn limit(steps: &[Step], rate: f64) -> String {
    let above = steps.iter().filter(|step| step.offered_per_second > rate);
    let lowest = above.min_by(|a, b| a.offered_per_second.total_cmp(&b.offered_per_second));
    let text = match lowest {
        None => "at least: no higher rate was tried",
        Some(step) if step.others_busy > OTHERS_MAX => {
            "at least: other programs used the two cores"
        }
        Some(step) if step.load_core_busy >= FULL => {
            "at least: the core of fleet and sink was full"
        }
        Some(step) if step.agent_core_busy >= FULL => "the agent's core was full",
        Some(step) if !step.failure.is_empty() => return step.failure.clone(),
        Some(_) => "the agent fell behind although neither core was full",
    };
    text.to_owned()
}

fn markdown(saturation: &Saturation, args: &SaturateArgs) -> String {
    let mut out = format!(
        "\n{} {} sustains {:.0} samples/s on one core ({} targets x {} series); limit: {}\n\n\
         | offered samples/s | interval, ms | held | complete | slots missed | lag p50, ms \
         | agent's core | fleet's and sink's core | others |\n\
         |---:|---:|---|---:|---:|---:|---:|---:|---:|\n",
        saturation.name,
        saturation.version,
        saturation.held_per_second,
        args.targets,
        args.series,
        saturation.limit
    );
    for step in &saturation.steps {
        let held = if step.held { "yes" } else { "no" };
        let _ = writeln!(
            out,
            "| {:.0} | {} | {held}{}{} | {:.2} % | {:.2} % | {:.0} | {:.0} % | {:.0} % | {:.0} % |",
            step.offered_per_second,
            step.interval_ms,
            if step.failure.is_empty() { "" } else { ": " },
            step.failure.replace('|', "/"),
            step.completeness * 100.0,
            step.missed * 100.0,
            step.lag_p50_ms,
            step.agent_core_busy * 100.0,
            step.load_core_busy * 100.0,
            step.others_busy * 100.0
        );
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tried(rate: f64, held: bool, agent: f64, load: f64) -> Step {
        Step {
            offered_per_second: rate,
            held,
            agent_core_busy: agent,
            load_core_busy: load,
            ..Step::default()
        }
    }

    #[test]
    fn the_limit_is_that_of_the_lowest_rate_not_held() {
        let mut steps = vec![tried(1.0, true, 0.5, 0.5)];
        assert!(limit(&steps, 1.0).starts_with("at least"));
        steps.push(tried(4.0, false, 0.5, 1.0));
        assert!(limit(&steps, 1.0).starts_with("at least"));
        steps.push(tried(2.0, false, 1.0, 0.5));
        assert_eq!(limit(&steps, 1.0), "the agent's core was full");
        steps[2].others_busy = 0.5;
        assert!(limit(&steps, 1.0).starts_with("at least"));
        steps[2].others_busy = 0.0;
        steps[2].agent_core_busy = 0.5;
        steps[2].failure = "it died".into();
        assert_eq!(limit(&steps, 1.0), "it died");
        let saturation = Saturation {
            steps,
            ..Saturation::default()
        };
        let args = SaturateArgs::default();
        assert_eq!(markdown(&saturation, &args).matches("\n| ").count(), 4);
    }
}
