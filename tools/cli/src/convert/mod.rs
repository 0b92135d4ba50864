//! `ringscrape convert`: converts the settings of vmagent or Alloy to a configuration file, and
//! lists everything that was not carried over.
//!
//! Unknown keys are copied unchanged. The normal configuration parser then validates the result, so
//! there is no second list of supported keys.

mod alloy;
#[allow(dead_code)]
mod exporters;
mod report;
mod tree;
mod vmagent;

use clap::Subcommand;
use report::Report;
use ringscrape_config::text;
use ringscrape_engine::api::configs::yaml_text;
use ringscrape_engine::config::Config;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use tree::Mapping;

/// The exit code when the printed configuration lacks features of the input, or must be edited
/// before use.
const INCOMPLETE: u8 = 3;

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
        /// Configuration files to convert. They are treated as one configuration.
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
    },
}

/// Writes the file to standard output, and the notes to standard error.
pub(crate) fn run(command: &ConvertCommand) -> ExitCode {
    let mut report = Report::default();
    let printed = convert(command, &mut report).and_then(|config| {
        let text = report.header() + &yaml_text(&config.into_node());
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
    if let Err(problems) = Config::parse(Path::new("output"), &text, &|_| None) {
        say!("edit these lines, or the file will be refused:");
        crate::terminal::say_lines(&format!("{problems:#}"));
        return ExitCode::from(INCOMPLETE);
    }
    match report.is_complete() {
        true => ExitCode::SUCCESS,
        false => ExitCode::from(INCOMPLETE),
    }
}

fn convert(command: &ConvertCommand, report: &mut Report) -> Result<Mapping, String> {
    match command {
        ConvertCommand::Vmagent { flags } => vmagent::convert(flags, report),
        ConvertCommand::Alloy { files } => alloy::convert(files, report),
    }
}

fn read_file(path: &Path) -> Result<String, String> {
    text::read(path).map_err(|reason| format!("cannot read {}: {reason}", path.display()))
}
