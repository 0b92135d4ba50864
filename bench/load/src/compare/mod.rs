//! Runs several agents under the same load and prints a table of their resource use.

mod agents;
mod args;
pub mod breakdown;
#[doc(hidden)]
pub mod catch_up;
mod classes;
pub mod drill;
mod generated;
mod log_cpu;
mod machine;
mod measure;
mod perf;
mod real;
pub mod saturate;
mod scenario;
mod search;
mod setup;
mod stats;
mod table;

use std::process::ExitCode;
use std::sync::{Arc, Barrier};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::error::Error;
use crate::fleet::{self, FleetArgs};
use crate::replay::Bodies;
use crate::sink::Protocol;
use crate::{output, sys};
#[doc(hidden)]
pub use args::Arguments;
pub use args::CompareArgs;
pub use machine::Machine;
pub use scenario::Scenario;
use stats::AgentStats;
pub use stats::{ColdStart, Measured, Window};

use agents::Agent;
use scenario::Choice;
use setup::WorkDir;
use stats::Run;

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
    /// The bodies that the targets replay, unless they generate theirs.
    bodies: Option<Arc<Bodies>>,
    /// The protocols that the receiver takes.
    accept: Vec<Protocol>,
    /// The aggregation rule that all agents get.
    rule: Option<String>,
}

/// Runs `ringscrape load compare`, which prints a Markdown table after each scenario.
///
/// The exit code is 0 if every agent ran and delivered all values correctly, apart from their last
/// bits. An agent that exits or delivers nothing is reported in the table.
///
/// # Errors
/// An agent is not installed, or a port or file cannot be opened.
pub fn run(args: CompareArgs) -> Result<ExitCode, Error> {
    command(args.into())
}

/// Like [`run`], with all flags.
#[doc(hidden)]
pub fn command(arguments: Arguments) -> Result<ExitCode, Error> {
    let args = &arguments.common;
    sys::catch_signals();
    if args.log_cpu {
        perf::require()?;
    }
    let agents = setup::agents(&args.agents, &args.agent_versions, false)?;
    let is_repeated = |at: usize| agents[..at].iter().any(|a| a.name == agents[at].name);
    if arguments.side_by_side && (0..agents.len()).any(is_repeated) {
        let text = "with --side-by-side each agent needs a name of its own: write NAME=PROGRAM";
        return Err(Error::Invalid(text.into()));
    }
    let work_dir = WorkDir::new(args.dir.as_deref())?;
    let pages = real::Pages::of(&arguments, &work_dir)?;
    let mut loads = Vec::new();
    for &choice in &arguments.choices.0 {
        let named = match choice {
            Choice::Replayed(replay) => pages.loads(replay)?,
            _ => vec![(choice.name(), Vec::new())],
        };
        loads.extend(named.into_iter().map(|load| (choice, load)));
    }
    let machine = Machine::here();
    let mut scenarios = Vec::new();
    let mut tables = String::new();
    let mut is_verified = true;
    for (choice, (name, folders)) in loads {
        let planned = match choice {
            Choice::Generated(scenario) => scenario.plan(args),
            Choice::Replayed(replay) => real::plan(replay, name, &folders, &arguments)?,
            Choice::Aggregated(aggregation) => aggregation.plan(args),
            Choice::Company | Choice::Settings => real::company(name, args),
            Choice::Push => Planned {
                name,
                ..Scenario::Wide.plan(args)
            },
        };
        let mut agents = match choice {
            Choice::Settings => agents[0].with_each_setting(),
            Choice::Push => agents.iter().map(Agent::as_relay).collect(),
            _ => agents.clone(),
        };
        agents.retain(|agent| planned.rule.is_none() || !agent.program().ends_with("prometheus"));
        let results = compare(&planned, &agents, &arguments, &work_dir)?;
        let table = table::markdown(&planned.name, &planned.fleet, args.rounds, &results);
        output::print(&table)?;
        tables.push_str(&table);
        is_verified &= results.iter().all(|agent| agent.measured.verified);
        scenarios.push(reported(&planned, &arguments, &results));
        // Write after each scenario, so that a later failure loses no results.
        if let Some(path) = &args.markdown {
            fleet::write(path, tables.trim_start())?;
        }
        if let Some(path) = &args.report {
            output::report(
                &json!({"machine": machine, "scenarios": scenarios}),
                Some(path),
            )?;
        }
    }
    Ok(if is_verified {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// The [`Measurements`] of one load as JSON, with the keys that this type has no field for.
fn reported(planned: &Planned, arguments: &Arguments, results: &[AgentStats]) -> Value {
    let fleet = &planned.fleet;
    let args = &arguments.common;
    let mut load = json!(Measurements {
        scenario: planned.name.clone(),
        targets: fleet.targets,
        series: fleet.series,
        interval_seconds: fleet.scrape_interval.as_secs_f64(),
        unlike: fleet.unlike,
        rounds: args.rounds,
        windows: args.windows,
        window_seconds: args.window_seconds,
        agents: Vec::new(),
    });
    let programs = planned
        .bodies
        .iter()
        .flat_map(|all| &all.recording.programs);
    load["programs"] = programs.map(|program| program.name.clone()).collect();
    load["side_by_side"] = arguments.side_by_side.into();
    load["agents"] = json!(results);
    load
}

/// Runs all agents under one load, each once per round. Returns what `table::markdown` takes.
fn compare(
    planned: &Planned,
    agents: &[Agent],
    arguments: &Arguments,
    work_dir: &WorkDir,
) -> Result<Vec<AgentStats>, Error> {
    let fleet = &planned.fleet;
    let args = &arguments.common;
    let mut runs: Vec<Vec<Run>> = agents.iter().map(|_| Vec::new()).collect();
    let at_once = if arguments.side_by_side {
        agents.len()
    } else {
        1
    };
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
    let series = u64::from(fleet.targets) * u64::from(fleet.series);
    let results = agents.iter().zip(&runs).map(|(agent, runs)| {
        let measured = Measured {
            version: agent.version.clone(),
            command: agent.command(),
            ..Measured::of(&agent.name, runs, series)
        };
        AgentStats::of(measured, runs, series)
    });
    Ok(results.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_has_more_keys_than_its_public_type_and_is_read_as_that() {
        let arguments = Arguments::from(CompareArgs::default());
        let planned = Scenario::Churn.plan(&arguments.common);
        let results = [Some(0.5), None].map(|outside_shards| AgentStats {
            outside_shards,
            anonymous_mib: 2.0,
            ..AgentStats::default()
        });
        let load = reported(&planned, &arguments, &results);
        assert_eq!(load["agents"][0]["outside_shards"], 0.5);
        assert_eq!(load["agents"][1]["anonymous_mib"], 2.0);
        assert_eq!(
            (&load["programs"], &load["side_by_side"]),
            (&json!([]), &json!(false))
        );
        let read: Measurements = serde_json::from_value(load).unwrap();
        assert_eq!(
            (&*read.scenario, read.targets, read.agents.len()),
            ("churn", 200, 2)
        );
    }
}
