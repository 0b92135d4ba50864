//! The `ringscrape` command line: parses the arguments and runs the command.

#![forbid(unsafe_code)]
// Output goes through `terminal`, which escapes control characters.
#![deny(clippy::print_stderr)]

#[macro_use]
mod terminal;

mod advice;
mod check;
mod cluster;
mod cluster_flags;
mod config_flags;
mod config_sync;
mod convert;
mod diff;
mod explain;
#[cfg(test)]
mod flag_page;
mod flag_parsers;
mod flag_values;
mod flags;
mod generate;
mod http;
mod logfmt;
mod logging;
mod options;
mod panics;
mod prometheus_mode;
#[cfg(test)]
mod released;
mod text;
mod top;
mod trust;
mod wal;
mod zone;

use clap::error::{ContextKind, ErrorKind};
use clap::{ArgMatches, CommandFactory, FromArgMatches};
use http::Failure;
use options::{Cli, Command, LoadCommand};
use ringscrape_engine::RunError;
use std::ffi::OsString;
use std::process::ExitCode;

/// Parses the process's arguments and runs the chosen subcommand.
pub fn main() -> ExitCode {
    panics::print_backtraces();
    ringscrape_runtime::revision::set(env!("RINGSCRAPE_COMMIT"));
    ringscrape_engine::internal::register_kinds();
    let filtered = flags::filter(std::env::args_os())
        .unwrap_or_else(|text| usage_error(ErrorKind::UnknownArgument, text));
    let program = match filtered.emulates_prometheus {
        true => prometheus_mode::with_defaults(Cli::command()),
        false => Cli::command(),
    };
    let matches = parse(program, &filtered.arguments);
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let warning = trust::apply(&matches);
    if let Some(warning) = warning.filter(|_| !matches!(cli.command, Command::Run(_))) {
        say!("ringscrape: {warning}");
    }
    match cli.command {
        Command::Run(arguments) => {
            panics::exit_on_panic();
            logging::start(
                arguments.log_level,
                arguments.log_format,
                filtered.emulates_prometheus,
            );
            for note in filtered.notes.iter().map(String::as_str).chain(warning) {
                tracing::warn!("{note}");
            }
            if filtered.emulates_prometheus {
                prometheus_mode::adopt_name_and_directory();
            }
            if let Some(bytes) = arguments.memory_limit_bytes {
                ringscrape_engine::internal::set_memory_limit(bytes);
            }
            let flags = flag_values::of_run(&matches);
            let options = arguments
                .into_options(&filtered, flags.values, flags.given)
                .unwrap_or_else(|text| usage_error(ErrorKind::ArgumentConflict, text));
            ringscrape_engine::internal::run_engine(options)
                .map_or_else(fail_to_run, |()| ExitCode::SUCCESS)
        }
        Command::Check { what } => check::check(&what),
        Command::Cluster(arguments) => cluster::run(&arguments).unwrap_or_else(Failure::report),
        Command::ConfigSync(arguments) => config_sync::run(&arguments),
        Command::Explain(arguments) => explain::run(&arguments).unwrap_or_else(Failure::report),
        Command::Top(arguments) => top::run(&arguments).unwrap_or_else(Failure::report),
        Command::Convert { from } => convert::run(&from),
        Command::Diff(arguments) => diff::run(&arguments),
        Command::Wal(arguments) => wal::run(&arguments),
        Command::Generate(what) => generate::run(&what, Cli::command()),
        Command::Load { what } => load(what).unwrap_or_else(fail),
        Command::Demo(arguments) => ringscrape_load::demo::run(arguments).unwrap_or_else(fail),
    }
}

/// Exits if the arguments are wrong, or ask for help or the version.
fn parse(program: clap::Command, arguments: &[OsString]) -> ArgMatches {
    let parsed = with_own_name(program).try_get_matches_from(arguments);
    parsed.unwrap_or_else(|error| {
        let unknown = match error.kind() {
            ErrorKind::UnknownArgument => error.get(ContextKind::InvalidArg),
            ErrorKind::InvalidSubcommand => error.get(ContextKind::InvalidSubcommand),
            _ => None,
        };
        match unknown.and_then(|word| advice::advice_for_arguments(arguments, &word.to_string())) {
            Some(advice) => usage_error(error.kind(), advice),
            None => error.exit(),
        }
    })
}

/// Makes `--version` of each subcommand name the program.
fn with_own_name(command: clap::Command) -> clap::Command {
    command
        .display_name("ringscrape")
        .mut_subcommands(with_own_name)
}

fn load(command: LoadCommand) -> Result<ExitCode, ringscrape_load::Error> {
    use ringscrape_load::{compare, fleet, portrait, record, sink};
    match command {
        LoadCommand::Record(arguments) => record::run(arguments),
        LoadCommand::Fleet(arguments) => fleet::command(arguments),
        LoadCommand::Sink(arguments) => sink::command(arguments),
        LoadCommand::Compare(arguments) => compare::command(arguments),
        LoadCommand::Saturate(arguments) => compare::saturate::run(arguments),
        LoadCommand::Drill(arguments) => ringscrape_load::faults::run(arguments),
        LoadCommand::CatchUp(arguments) => compare::catch_up::run(arguments),
        LoadCommand::Listed(arguments) => ringscrape_load::listed::run(arguments),
        LoadCommand::Breakdown(arguments) => compare::breakdown::command(arguments),
        LoadCommand::Profile(arguments) => portrait::run(arguments),
    }
}

fn usage_error(kind: ErrorKind, text: String) -> ! {
    Cli::command()
        .error(kind, ringscrape_model::shown::lines(&text))
        .exit()
}

/// Prints why `run` has failed. A configuration's problems have a line each.
fn fail_to_run(error: RunError) -> ExitCode {
    if !matches!(error, RunError::Config(_) | RunError::WebConfig { .. }) {
        return fail(error);
    }
    terminal::say_lines(&format!("ringscrape: {error}"));
    ExitCode::FAILURE
}

/// Prints an error and its causes in one line.
fn fail(error: impl std::error::Error) -> ExitCode {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |cause| cause.source()) {
        // Skip a cause that the message already contains, because many errors include their cause
        // in their own text.
        if !text.contains(&cause.to_string()) {
            text = format!("{text}: {cause}");
        }
    }
    say!("ringscrape: {text}");
    ExitCode::FAILURE
}
