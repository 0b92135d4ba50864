//! Turns the scenarios that replay real programs into loads, and records those programs if needed.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::scenario::{Choice, Replay};
use super::setup::WorkDir;
use super::{Arguments, CompareArgs, Planned};
use crate::error::Error;
use crate::fleet::FleetArgs;
use crate::output;
use crate::record::programs::{TUNED, record_installed};
use crate::replay::company::{self, Company};
use crate::replay::{self, Recording};
use crate::sink::Protocol;

const TARGETS: u32 = 700;
/// A program that is replayed alone gets fewer targets, if they would have more series than this.
const SERIES_MAX: u32 = 750_000;
pub(super) const CACHE_MIB: u32 = 1024;

/// The folders of the recorded programs, as two lists.
#[derive(Default)]
pub(super) struct Pages {
    /// The programs that `real` and its variants replay together.
    together: Vec<PathBuf>,
    /// The programs that `real-others` replays one by one.
    others: Vec<PathBuf>,
}

impl Pages {
    /// The programs of `--pages`, or else the installed ones, which are recorded now.
    pub(super) fn of(args: &Arguments, work_dir: &WorkDir) -> Result<Pages, Error> {
        if !(args.choices.0.iter()).any(|choice| matches!(choice, Choice::Replayed(_))) {
            return Ok(Pages::default());
        }
        let mut paths = args.pages.clone();
        if paths.is_empty() {
            let others = args.choices.0.contains(&Choice::Replayed(Replay::Others));
            let interval = args.record_interval;
            let dir = work_dir.of("recorded-pages");
            paths.push(record_installed(&args.programs, others, interval, &dir)?);
        }
        let all = replay::program_folders(&paths)?;
        let is_tuned = |folder: &PathBuf| TUNED.contains(&&*replay::program_name(folder));
        let (tuned, others) = all.iter().cloned().partition(is_tuned);
        let together = if args.pages.is_empty() { tuned } else { all };
        Ok(Pages { together, others })
    }

    /// The loads of a scenario, each as its name and the folders of its programs.
    pub(super) fn loads(&self, scenario: Replay) -> Result<Vec<(String, Vec<PathBuf>)>, Error> {
        let name = Choice::Replayed(scenario).name();
        let alone = |folder: &PathBuf| {
            let name = format!("real-{}", replay::program_name(folder));
            (name, vec![folder.clone()])
        };
        let loads: Vec<_> = match scenario {
            Replay::Others => self.others.iter().map(alone).collect(),
            _ => vec![(name.clone(), self.together.clone())],
        };
        if loads.iter().all(|(_, folders)| folders.is_empty()) {
            return Err(Error::Invalid(format!(
                "no program of the scenario {name} was found: give --programs or --pages"
            )));
        }
        Ok(loads)
    }
}

/// Reads the programs in `folders` and prepares the bodies of their targets.
pub(super) fn plan(
    scenario: Replay,
    name: String,
    folders: &[PathBuf],
    args: &Arguments,
) -> Result<Planned, Error> {
    output::note(&format!("{name}: preparing the targets' responses …"));
    let recording = Arc::new(Recording::read(folders, args.alike)?);
    let usual = match scenario {
        Replay::Others => (SERIES_MAX / recording.series_per_target(1)).clamp(1, TARGETS),
        _ => TARGETS,
    };
    let mut fleet = FleetArgs {
        targets: args.common.targets.unwrap_or(usual),
        scrape_interval: args
            .common
            .scrape_interval
            .unwrap_or(Duration::from_secs(10)),
        unlike: !args.alike,
        cache_mib: CACHE_MIB,
        ..FleetArgs::default()
    };
    let bodies = Some(fleet.replay(recording, scenario == Replay::Protobuf));
    let accept = match scenario {
        Replay::Snappy => vec![Protocol::Snappy1],
        _ => args.common.accept.clone(),
    };
    Ok(Planned {
        name,
        fleet,
        bodies,
        accept,
        rule: None,
    })
}

/// Makes up a company, and prepares the bodies of its targets.
pub(super) fn company(name: String, args: &CompareArgs) -> Planned {
    output::note(&format!("{name}: preparing the targets' responses …"));
    let company = Company::new(args.targets.unwrap_or(company::TARGETS));
    let mut fleet = FleetArgs {
        targets: company.positions(),
        scrape_interval: args.scrape_interval.unwrap_or(Duration::from_secs(15)),
        cache_mib: CACHE_MIB,
        ..FleetArgs::default()
    };
    let bodies = Some(fleet.replay(Recording::of_company(company).into(), false));
    Planned {
        name,
        fleet,
        bodies,
        accept: args.accept.clone(),
        rule: None,
    }
}
