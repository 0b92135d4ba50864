//! Runs several agents under the same load and prints a table of their resource use.

mod agents;
pub mod breakdown;
#[doc(hidden)]
pub mod catch_up;
mod classes;
pub mod drill;
mod figures;
mod log_cpu;
mod machine;
mod measure;
mod perf;
mod real;
pub mod saturate;
mod search;
mod setup;
mod table;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Barrier;
use std::time::Duration;

use clap::{Args, ValueEnum};

use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::fleet::{self, FleetArgs};
use crate::profile::Profile;
use crate::scheme::{CYCLE, RESPONSES};
use crate::sink::Protocol;
use crate::units::parse_duration;
use crate::{output, sys};
pub use figures::{ColdStart, Measured, Window};
pub use machine::Machine;

use agents::Agent;
use figures::Run;
use setup::WorkDir;

/// The size of the simulated targets' cache of response bodies when no two targets share a body.
const CACHE_UNLIKE_MIB: u32 = 768;
/// The size of the response body cache for the kube-state-metrics scenario. Its bodies are large,
/// and a small cache can be filled at startup within seconds.
const CACHE_KSM_MIB: u32 = 128;

/// A load whose size, shape and interval are fixed, so that runs can be compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Scenario {
    /// 1,000 targets with 1,000 series each, scraped every 10s.
    #[value(name = "1000x1000")]
    Wide,
    /// 5,000 targets with 100 series each, scraped every 10s.
    #[value(name = "5000x100")]
    Many,
    /// 10 kube-state-metrics targets with 100,000 series each, scraped every 15s.
    #[value(name = "ksm")]
    Ksm,
    /// 200 targets with 1,000 series each, scraped every 10s; 5% of the series are replaced per
    /// scrape.
    #[value(name = "churn")]
    Churn,
    /// Like `1000x1000`, but no two targets share a label set.
    #[value(name = "unlike")]
    Unlike,
    /// Like `unlike`, with long labels and full-precision values, 95% of which change per scrape.
    #[value(name = "busy")]
    Busy,
    /// Like `1000x1000`, but scraped over HTTPS.
    #[value(name = "1000x1000-https")]
    WideHttps,
    /// 100,000 targets with 10 series each, scraped every 30s; for agents limited to 16,000 open
    /// files.
    #[value(name = "100000x10")]
    Small,
    /// 700 targets that replay the node exporter, Prometheus, etcd and VictoriaMetrics, or the
    /// programs of --pages, scraped every 10s.
    #[value(name = "real")]
    Real,
    /// Like `real`, with a receiver that takes only snappy.
    #[value(name = "real-snappy")]
    RealSnappy,
    /// Like `real`, scraped as protobuf where program and agent can.
    #[value(name = "real-protobuf")]
    RealProtobuf,
    /// One load for each program that ringscrape was not tuned on: kube-apiserver and the
    /// Python client, or those of --pages.
    #[value(name = "real-others")]
    RealOthers,
    /// Like `1000x1000`, sent as `sum without (instance, pod)` of every second scrape. The rule is
    /// vmagent's way to say that. Prometheus is left out.
    #[value(name = "aggregate")]
    Aggregate,
    /// Like `aggregate`, with the output `total`, which remembers each series.
    #[value(name = "aggregate-total")]
    AggregateTotal,
}

/// Run several agents under the same load and compare their resource use.
#[derive(Args, Clone, Debug)]
pub struct CompareArgs {
    /// Load scenario to run. May be repeated.
    #[arg(long = "scenario", value_enum, default_values_t = [Scenario::Wide])]
    pub scenarios: Vec<Scenario>,
    /// Agent to run. May be repeated; agents run in the given order.
    ///
    /// AGENT is `ringscrape`, `prometheus` or `vmagent`; or NAME=PROGRAM, with the path to another
    /// build of one of these; or NAME=COMMAND, with a full command line. By default, all three
    /// built-in agents run.
    ///
    /// COMMAND may use the placeholders {config}, {scrape_config}, {remote_write_url}, {data_dir}
    /// and {listen}. {scrape_config} is {config} without its remote_write section.
    #[arg(long = "agent", value_name = "AGENT")]
    pub agents: Vec<String>,
    /// Version to report for an agent that does not print its own. May be repeated.
    #[arg(long = "agent-version", value_name = "NAME=VERSION")]
    pub agent_versions: Vec<String>,
    /// Run the agents at the same time, each with its own targets and receiver.
    ///
    /// This is quicker and gives all the same conditions, but the machine must have room for all.
    #[arg(long)]
    pub side_by_side: bool,
    /// Let the `real` scenarios replay what `load record` put into this directory. May be repeated.
    ///
    /// Without it, they first record the programs that are installed.
    #[arg(long, value_name = "PATH")]
    pub pages: Vec<PathBuf>,
    /// Directory in which to look for the programs to record, before PATH. May be repeated.
    #[arg(long, value_name = "PATH", conflicts_with = "pages")]
    pub programs: Vec<PathBuf>,
    /// Time between the 12 answers that are recorded of each program.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_duration)]
    pub record_interval: Duration,
    /// In the `real` scenarios, let all targets of a program give its answers unchanged.
    #[arg(long)]
    pub alike: bool,
    /// Number of times to run each agent.
    ///
    /// The agents take turns, so that changing conditions on the machine affect them equally.
    /// Results are medians over the windows of all rounds.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub rounds: u32,
    /// Override the scenario's number of targets.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub targets: Option<u32>,
    /// Override the scenario's number of series per target.
    #[arg(long, value_parser = clap::value_parser!(u32).range(3..=1_000_000))]
    pub series: Option<u32>,
    /// Override the scenario's scrape interval.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub scrape_interval: Option<Duration>,
    /// Give each target its own label values, so that no two share a series.
    #[arg(long)]
    pub unlike: bool,
    /// Comma-separated protocols that the receiver accepts.
    ///
    /// An agent that prefers another protocol has to fall back to one of these.
    #[arg(long, value_name = "PROTOCOL", value_enum, value_delimiter = ',')]
    #[arg(default_values_t = Protocol::ALL)]
    pub accept: Vec<Protocol>,
    /// Configure the agents to use remote write 2.0.
    ///
    /// This sets `protobuf_message`, which vmagent does not support.
    #[arg(long = "remote-write-2.0")]
    pub remote_write_v2: bool,
    /// Time to wait before measuring, once every target has been delivered.
    #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = parse_duration)]
    pub warmup: Duration,
    /// Number of measurement windows per round.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub windows: u32,
    /// Length of each measurement window, in seconds.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub window_seconds: u32,
    /// Also measure the CPU time of ringscrape's write-ahead log. Requires `perf`.
    ///
    /// This adds one window per round, which is not used for any other result.
    #[arg(long)]
    pub log_cpu: bool,
    /// Directory for the agents' data. Defaults to a temporary directory.
    ///
    /// Use a real disk: writes to tmpfs are not counted.
    #[arg(long, value_name = "PATH")]
    pub dir: Option<PathBuf>,
    /// Write all results to this file as JSON.
    #[arg(long, value_name = "PATH")]
    pub report: Option<PathBuf>,
    /// Also write the Markdown tables to this file.
    #[arg(long, value_name = "PATH")]
    pub markdown: Option<PathBuf>,
}

/// The results of a comparison, as written by `--report`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// The machine that the comparison ran on.
    pub machine: Machine,
    /// One entry per load.
    pub scenarios: Vec<Measurements>,
}

/// The benchmark results of all agents under one load.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Measurements {
    /// Name of the load.
    pub scenario: String,
    /// Number of targets.
    pub targets: u32,
    /// Series per target.
    pub series: u32,
    /// Interval of the scrapes.
    pub interval_seconds: f64,
    /// Whether each target has label values of its own.
    pub unlike: bool,
    /// The recorded programs that the targets replayed; none for a generated load.
    #[serde(default)]
    pub programs: Vec<String>,
    /// Whether the agents ran at the same time.
    #[serde(default)]
    pub side_by_side: bool,
    /// How often each agent ran.
    pub rounds: u32,
    /// The number of measurement windows per run.
    pub windows: u32,
    /// The length of a measurement window.
    pub window_seconds: u32,
    /// The results of each agent, in command-line order.
    pub agents: Vec<Measured>,
}

/// A load that is ready to run.
struct Planned {
    name: String,
    fleet: FleetArgs,
    /// The protocols that the receiver takes.
    accept: Vec<Protocol>,
    /// The aggregation rule that all agents get.
    rule: Option<String>,
}

impl Default for CompareArgs {
    fn default() -> CompareArgs {
        crate::units::default_args()
    }
}

impl Scenario {
    /// The name on the command line.
    fn name(self) -> String {
        self.to_possible_value()
            .expect("BUG: a scenario has no command-line name")
            .get_name()
            .to_owned()
    }

    fn is_real(self) -> bool {
        self.name().starts_with("real")
    }

    /// The aggregation rule, if the load has one. It leaves out the series by which the receiver
    /// tells that no scrape is missing.
    fn rule(self, args: &CompareArgs) -> Option<String> {
        let interval = || format!("{}ms", 2 * self.fleet(args).scrape_interval.as_millis());
        let outputs = match self {
            Scenario::Aggregate => format!("[sum_samples], dedup_interval: {}", interval()),
            Scenario::AggregateTotal => "[total]".to_owned(),
            _ => return None,
        };
        Some(format!(
            "{{match: '{{__name__!~\"up|scrape_.*|{RESPONSES}|{CYCLE}\"}}', interval: {}, \
             without: [instance, pod], outputs: {outputs}}}",
            interval()
        ))
    }

    /// The targets of a generated load.
    fn fleet(self, args: &CompareArgs) -> FleetArgs {
        let (targets, series, seconds, profile) = match self {
            Scenario::Wide
            | Scenario::WideHttps
            | Scenario::Unlike
            | Scenario::Aggregate
            | Scenario::AggregateTotal => (1000, 1000, 10, Profile::Node),
            Scenario::Busy => (1000, 1000, 10, Profile::Busy),
            Scenario::Many => (5000, 100, 10, Profile::Node),
            Scenario::Small => (100_000, 10, 30, Profile::Node),
            Scenario::Ksm => (10, 100_000, 15, Profile::Ksm),
            Scenario::Churn => (200, 1000, 10, Profile::Churn),
            Scenario::Real
            | Scenario::RealSnappy
            | Scenario::RealProtobuf
            | Scenario::RealOthers => {
                unreachable!("BUG: a replayed load is not generated")
            }
        };
        let unlike = args.unlike || matches!(self, Scenario::Unlike | Scenario::Busy);
        let defaults = FleetArgs::default();
        FleetArgs {
            targets: args.targets.unwrap_or(targets),
            series: args.series.unwrap_or(series),
            scrape_interval: args.scrape_interval.unwrap_or(Duration::from_secs(seconds)),
            profile,
            unlike,
            https: self == Scenario::WideHttps,
            connections: (self == Scenario::Small).then_some(16_000),
            ports: match self {
                // Use several target ports, or the agent runs out of local ports: a closed
                // connection keeps its local port for a minute.
                Scenario::Small => 24,
                _ => defaults.ports,
            },
            // Responses repeat in a cycle. Unless the cache holds every target's whole cycle, each
            // body is rendered again for each request.
            cache_mib: match self {
                _ if unlike => CACHE_UNLIKE_MIB,
                Scenario::Ksm => CACHE_KSM_MIB,
                _ => defaults.cache_mib,
            },
            // Render the bodies at startup, since rendering them on request would add to the lag
            // measured for the agent.
            prerender: !unlike,
            ..defaults
        }
    }
}

/// Runs `ringscrape load compare`, which prints a Markdown table after each scenario.
///
/// The exit code is 0 if every agent ran and delivered all values correctly, apart from their last
/// bits. An agent that exits or delivers nothing is reported in the table.
///
/// # Errors
/// An agent is not installed, or a port or file cannot be opened.
pub fn run(args: CompareArgs) -> Result<ExitCode, Error> {
    sys::catch_signals();
    if args.log_cpu {
        perf::require()?;
    }
    let agents = setup::agents(&args.agents, &args.agent_versions, false)?;
    let is_repeated = |at: usize| agents[..at].iter().any(|a| a.name == agents[at].name);
    if args.side_by_side && (0..agents.len()).any(is_repeated) {
        let text = "with --side-by-side each agent needs a name of its own: write NAME=PROGRAM";
        return Err(Error::Invalid(text.into()));
    }
    let work_dir = WorkDir::new(args.dir.as_deref())?;
    let mut record = Record {
        machine: Machine::here(),
        scenarios: Vec::new(),
    };
    let mut tables = String::new();
    let pages = real::Pages::of(&args, &work_dir)?;
    let mut loads = Vec::new();
    for &scenario in &args.scenarios {
        let named = match scenario.is_real() {
            true => pages.loads(scenario)?,
            false => vec![(scenario.name(), Vec::new())],
        };
        loads.extend(named.into_iter().map(|load| (scenario, load)));
    }
    for (scenario, (name, folders)) in loads {
        let planned = match scenario.is_real() {
            true => real::plan(scenario, name, &folders, &args)?,
            false => Planned {
                name,
                fleet: scenario.fleet(&args),
                accept: args.accept.clone(),
                rule: scenario.rule(&args),
            },
        };
        let mut agents = agents.clone();
        agents.retain(|agent| planned.rule.is_none() || !agent.program().ends_with("prometheus"));
        let measurements = compare(&planned, &agents, &args, &work_dir)?;
        let table = table::markdown(
            &planned.name,
            &planned.fleet,
            args.rounds,
            &measurements.agents,
        );
        output::print(&table)?;
        tables.push_str(&table);
        record.scenarios.push(measurements);
        // Write after each scenario, so that a later failure loses no results.
        if let Some(path) = &args.markdown {
            fleet::write(path, tables.trim_start())?;
        }
        if args.report.is_some() {
            output::report(&record, args.report.as_deref())?;
        }
    }
    let mut all = record.scenarios.iter().flat_map(|load| &load.agents);
    Ok(if all.all(|agent| agent.verified) {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Runs all agents under one load, each once per round.
fn compare(
    planned: &Planned,
    agents: &[Agent],
    args: &CompareArgs,
    work_dir: &WorkDir,
) -> Result<Measurements, Error> {
    let fleet = &planned.fleet;
    let mut runs: Vec<Vec<Run>> = agents.iter().map(|_| Vec::new()).collect();
    let at_once = if args.side_by_side { agents.len() } else { 1 };
    for round in 1..=args.rounds {
        for (group, runs) in agents.chunks(at_once).zip(runs.chunks_mut(at_once)) {
            let names = group.iter().map(|a| format!("{} {}", a.name, a.version));
            output::note(&format!(
                "{}, round {round} of {}: {} x {} every {:?}, about {} s …",
                Vec::from_iter(names).join(", "),
                args.rounds,
                fleet.targets,
                fleet.series,
                fleet.scrape_interval,
                args.warmup.as_secs()
                    + u64::from((args.windows + u32::from(args.log_cpu)) * args.window_seconds)
                    + fleet.scrape_interval.as_secs()
            ));
            let started = &Barrier::new(group.len());
            let results = std::thread::scope(|scope| {
                let threads = group.iter().map(|agent| {
                    let dir = work_dir.of(&format!("{}-{}", planned.name, agent.name));
                    scope.spawn(move || measure::run(agent, planned, args, &dir, started))
                });
                let ended = Vec::from_iter(threads)
                    .into_iter()
                    .map(|thread| thread.join());
                Vec::from_iter(ended.map(|run| run.expect("BUG: an agent's thread panicked")))
            });
            for (run, runs) in results.into_iter().zip(runs) {
                runs.push(setup::outcome(run, |complaint| Run::failed(&complaint))?);
            }
        }
    }
    let programs = fleet.recording().into_iter().flat_map(|all| &all.programs);
    let series = u64::from(fleet.targets) * u64::from(fleet.series);
    let measured = agents.iter().zip(&runs).map(|(agent, runs)| Measured {
        version: agent.version.clone(),
        command: agent.command(),
        ..Measured::of(&agent.name, runs, series)
    });
    Ok(Measurements {
        scenario: planned.name.clone(),
        programs: programs.map(|program| program.name.clone()).collect(),
        side_by_side: args.side_by_side,
        targets: fleet.targets,
        series: fleet.series,
        interval_seconds: fleet.scrape_interval.as_secs_f64(),
        unlike: fleet.unlike,
        rounds: args.rounds,
        windows: args.windows,
        window_seconds: args.window_seconds,
        agents: measured.collect(),
    })
}
