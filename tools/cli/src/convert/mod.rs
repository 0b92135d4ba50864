//! `ringscrape convert`: converts the settings of vmagent, Alloy, Grafana Agent or the
//! OpenTelemetry Collector to a configuration file, and lists what was not carried over.
//!
//! Unknown keys are copied unchanged. The normal configuration parser then validates the result, so
//! there is no second list of supported keys.

mod agent;
mod alloy;
mod exporters;
mod otel_parts;
mod otelcol;
mod report;
mod tree;
mod vmagent;

use crate::advice::ForeignFormat;
use clap::Subcommand;
use report::Report;
use ringscrape_api::configs::yaml_text;
use ringscrape_config::{Config, has_references, text};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use tree::Mapping;

/// The exit code when the printed configuration lacks features of the input, or must be edited
/// before use.
const EXIT_INCOMPLETE: u8 = 3;
const EXPAND_ENV: &str = "--config.expand-env";

#[derive(Debug, Subcommand)]
pub(crate) enum ConvertCommand {
    /// Convert a vmagent command line and the files that it refers to.
    Vmagent {
        /// vmagent's command-line flags, such as -promscrape.config=scrape.yml.
        #[arg(required = true, allow_hyphen_values = true, value_name = "FLAG")]
        flags: Vec<String>,
    },
    /// Convert the prometheus.* and discovery.* blocks of Alloy or Grafana Agent Flow.
    Alloy {
        /// Configuration files, or folders of *.alloy files. They are treated as one configuration.
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
        /// A clone of a repository that an import.git names. May be repeated.
        #[arg(long, value_name = "FOLDER")]
        repository: Vec<PathBuf>,
    },
    /// Convert a file of Grafana Agent's static mode, with its integrations.
    Agent {
        /// The agent's configuration file.
        file: PathBuf,
        /// Read `$$` as `$`, as the agent does with this flag. A `${VAR}` in the file implies it.
        #[arg(long = "config.expand-env")]
        expands_env: bool,
    },
    /// Convert the prometheus receivers of an OpenTelemetry Collector, and their exporters.
    Otelcol {
        /// The collector's configuration file, or manifests or Helm values that contain it.
        file: PathBuf,
    },
}

/// Writes the file to standard output, and the notes to standard error.
pub(crate) fn run(command: &ConvertCommand) -> ExitCode {
    let mut report = Report::default();
    let printed = convert(command, &mut report).and_then(|config| {
        let config = config.into_node();
        if has_references(&config) {
            report.run_flag(EXPAND_ENV);
        }
        let text = report.header() + &yaml_text(&config);
        let written = crate::terminal::write(&text);
        written.map_err(|error| format!("cannot write: {error}"))?;
        Ok(text)
    });
    let text = match printed {
        Ok(text) => text,
        Err(error) => {
            say!("ringscrape: {error}");
            return ExitCode::FAILURE;
        }
    };
    for note in report.notes() {
        say!("{note}");
    }
    let output = Path::new("output");
    let checked = match report.has_run_flag(EXPAND_ENV) {
        true => Config::check_without_variables(output, &text),
        false => Config::parse(output, &text, &|_| None).map(drop),
    };
    if let Err(problems) = checked {
        say!("edit these lines, or the file will be refused:");
        crate::terminal::say_lines(&format!("{problems:#}"));
        return ExitCode::from(EXIT_INCOMPLETE);
    }
    match report.is_complete() {
        true => ExitCode::SUCCESS,
        false => ExitCode::from(EXIT_INCOMPLETE),
    }
}

fn convert(command: &ConvertCommand, report: &mut Report) -> Result<Mapping, String> {
    match command {
        ConvertCommand::Vmagent { flags } => vmagent::convert(flags, report),
        ConvertCommand::Alloy { files, repository } => {
            let other = |file: &PathBuf| {
                let format =
                    ForeignFormat::of(file).filter(|format| *format != ForeignFormat::Alloy)?;
                Some(format.advice(file))
            };
            files
                .iter()
                .find_map(other)
                .map_or_else(|| alloy::convert(files, repository, report), Err)
        }
        ConvertCommand::Agent { file, expands_env } => agent::convert(file, *expands_env, report),
        ConvertCommand::Otelcol { file } => otelcol::convert(file, report),
    }
}

fn read_file(path: &Path) -> Result<String, String> {
    text::read(path).map_err(|reason| format!("cannot read {}: {reason}", path.display()))
}
