//! Collects the flags of `ringscrape run` by name from the parsed command line.

use crate::options::Cli;
use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory};
use std::collections::BTreeMap;

#[derive(Default)]
pub(crate) struct RunFlags {
    /// Each flag's value or default, for the `/flags` page. This is safe to show, because secrets
    /// are only passed as files.
    pub(crate) values: BTreeMap<String, String>,
    /// The flags that are on the command line, with their dashes.
    pub(crate) given: Vec<String>,
}

pub(crate) fn of_run(matches: &ArgMatches) -> RunFlags {
    let command = Cli::command();
    let mut flags = RunFlags::default();
    let run = command.find_subcommand("run");
    let Some((run, matches)) = run.zip(matches.subcommand_matches("run")) else {
        return flags;
    };
    for flag in run.get_arguments() {
        let id = flag.get_id().as_str();
        let name = flag.get_long().unwrap_or_default();
        if matches.value_source(id) == Some(ValueSource::CommandLine) {
            flags.given.push(format!("--{name}"));
        }
        if !flag.is_hide_set() {
            let values = matches.get_raw(id).into_iter().flatten();
            let values: Vec<_> = values.map(|value| value.to_string_lossy()).collect();
            flags.values.insert(name.to_owned(), values.join(","));
        }
    }
    flags
}
