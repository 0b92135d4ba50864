//! Turns the scenarios that replay real programs into loads, and records those programs if needed.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::setup::WorkDir;
use super::{CompareArgs, Planned, Scenario};
use crate::error::Error;
use crate::fleet::FleetArgs;
use crate::output;
use crate::record::programs::{TUNED, record_installed};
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
    pub(super) fn of(args: &CompareArgs, work_dir: &WorkDir) -> Result<Pages, Error> {
        if !args.scenarios.iter().any(|scenario| scenario.is_real()) {
            return Ok(Pages::default());
        }
        let mut paths = args.pages.clone();
        if paths.is_empty() {
            let others = args.scenarios.contains(&Scenario::RealOthers);
            let (interval, dir) = (args.record_interval, work_dir.of("recorded-pages"));
            paths.push(record_installed(&args.programs, others, interval, &dir)?);
        }
        let all = replay::program_folders(&paths)?;
        let is_tuned = |folder: &PathBuf| TUNED.contains(&&*replay::program_name(folder));
        let (tuned, others) = all.iter().cloned().partition(is_tuned);
        let together = if args.pages.is_empty() { tuned } else { all };
        Ok(Pages { together, others })
    }

    /// The loads of a scenario, each as its name and the folders of its programs.
    pub(super) fn loads(&self, scenario: Scenario) -> Result<Vec<(String, Vec<PathBuf>)>, Error> {
        let alone = |folder: &PathBuf| {
            let name = format!("real-{}", replay::program_name(folder));
            (name, vec![folder.clone()])
        };
        let loads: Vec<_> = match scenario {
            Scenario::RealOthers => self.others.iter().map(alone).collect(),
            _ => vec![(scenario.name(), self.together.clone())],
        };
        if loads.iter().all(|(_, folders)| folders.is_empty()) {
            return Err(Error::Invalid(format!(
                "no program of the scenario {} was found: give --programs or --pages",
                scenario.name()
            )));
        }
        Ok(loads)
    }
}

/// Reads the programs in `folders` and prepares the bodies of their targets.
pub(super) fn plan(
    scenario: Scenario,
    name: String,
    folders: &[PathBuf],
    args: &CompareArgs,
) -> Result<Planned, Error> {
    output::note(&format!("{name}: preparing the targets' answers …"));
    let recording = Arc::new(Recording::read(folders, args.alike)?);
    let usual = match scenario {
        Scenario::RealOthers => (SERIES_MAX / recording.series_per_target(1)).clamp(1, TARGETS),
        _ => TARGETS,
    };
    let mut fleet = FleetArgs {
        targets: args.targets.unwrap_or(usual),
        scrape_interval: args.scrape_interval.unwrap_or(Duration::from_secs(10)),
        protobuf: scenario == Scenario::RealProtobuf,
        unlike: !args.alike,
        cache_mib: CACHE_MIB,
        ..FleetArgs::default()
    };
    fleet.replay(recording);
    let accept = match scenario {
        Scenario::RealSnappy => vec![Protocol::Snappy1],
        _ => args.accept.clone(),
    };
    Ok(Planned {
        name,
        fleet,
        accept,
        rule: None,
    })
}
