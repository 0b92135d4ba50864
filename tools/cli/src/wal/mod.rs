//! `ringscrape wal`: the subcommands that inspect, trim, send and import WALs.

mod catch_up;
mod cut;
mod directory;
mod dump;
mod import;
mod progress;
mod report;
mod send;
mod stats;
mod timestamps;
mod verify;

use crate::text::Text;
use clap::{Args, Subcommand, ValueEnum};
use ringscrape_wal::error::ReadError;
use serde::Serialize;
use std::path::PathBuf;
use std::process::ExitCode;

/// The exit code when damage was found, or when `wal cut` did not carry out the removal.
const EXIT_DAMAGE: u8 = 1;
/// The exit code when the WAL cannot be read. clap uses 2 for an invalid command line.
const EXIT_UNREADABLE: u8 = 3;

const EXIT_CODES: &str = "\
Exit codes: 0 = success; 1 = verify found damage, or cut changed nothing; 2 = invalid command \
line; 3 = the WAL cannot be read or changed.";

const STATS_HELP: &str = "\
Columns of the endpoint table:
  UNSENT         WAL bytes that the endpoint has not acknowledged; SAMPLES counts their samples
  ON THE WAY     unsent samples that were awaiting a response when the cursor was last saved
  BEHIND         time from the oldest unsent sample to the newest sample in the WAL
  DONE IN        estimated time to catch up at the current rate; never = not catching up

Exit codes: 0 = success; 3 = the WAL cannot be read.";

#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES)]
pub(crate) struct WalArguments {
    #[command(subcommand)]
    command: WalCommand,
    /// Output format.
    #[arg(long, global = true, value_enum, default_value = "table")]
    output: OutputFormat,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OutputFormat {
    /// Human-readable text and tables.
    Table,
    /// A single JSON object, or one per line for `dump`.
    Json,
}

#[derive(Debug, Subcommand)]
enum WalCommand {
    /// Summarise a WAL: samples by time and target, each endpoint's backlog, and damage.
    ///
    /// This is safe while a process uses the WAL. If an endpoint is behind, the command then takes
    /// a few seconds to measure how fast it is catching up.
    #[command(after_help = STATS_HELP)]
    Stats {
        /// Storage directory, as given to --storage.path.
        #[arg(value_name = "DIR", default_value = "data-ringscrape")]
        dir: PathBuf,
        /// Maximum number of targets to list, starting with those with the most samples.
        #[arg(long, value_name = "N", default_value_t = 50)]
        targets: usize,
    },
    /// Verify every checksum and value in a WAL. Exits with 1 if anything is damaged.
    ///
    /// This is safe while a process uses the WAL.
    #[command(after_help = EXIT_CODES)]
    Verify {
        /// Storage directory, as given to --storage.path.
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
    /// Print samples in the order in which they were written.
    ///
    /// This is safe while a process uses the WAL.
    #[command(after_help = "\
Examples:
  ringscrape wal dump data --job=node --name=up --since=2h
  ringscrape wal dump data --label=device=sda --limit=0 --output=json | jq .")]
    Dump(dump::DumpArguments),
    /// Remove old samples, one segment or damaged parts from a WAL.
    ///
    /// Data is removed even if it has not been sent. No process may be using the WAL. Without
    /// --yes, the command only reports what it would remove.
    #[command(after_help = EXIT_CODES)]
    Cut(cut::CutArguments),
    /// Send what the disk of a dead or removed node still holds.
    ///
    /// No process may be using the WAL. Other nodes have sent newer samples of its targets by now,
    /// so a receiver without an out-of-order window refuses these. An interrupted run continues
    /// where it stopped.
    #[command(after_help = "\
Example:
  ringscrape wal send /mnt/node-3/data --config.file=ringscrape.yml

Exit codes: 0 = everything was acknowledged; 1 = samples were refused or are still unsent; 2 = \
invalid command line; 3 = the WAL cannot be read or an endpoint cannot be used.")]
    Send(send::SendArguments),
    /// Send undelivered samples from the WAL of a Prometheus agent or of Alloy.
    ///
    /// Stop the agent first. Unless the receiver accepts out-of-order samples, run the import
    /// before ringscrape sends it newer samples of the same series. An interrupted import can be
    /// run again.
    #[command(after_help = "\
Examples:
  ringscrape wal import /var/lib/prometheus-agent --config.file=ringscrape.yml --since=3h
  ringscrape wal import data-alloy/prometheus.remote_write.default \\
    --remote-write.url=http://receiver:9090/api/v1/write --ask=http://receiver:9090

Exit codes: 0 = everything was acknowledged; 1 = some data was damaged or refused, as listed in \
the output; 2 = invalid command line; 3 = the WAL cannot be read or the endpoint cannot be used.")]
    Import(import::ImportArguments),
}

/// Why a command did not do what it was asked.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("{0}")]
    Read(#[from] ReadError),
    #[error("{0}")]
    Storage(#[from] ringscrape_engine::StorageError),
    #[error("{0}")]
    Config(#[from] ringscrape_config::ConfigError),
    #[error("{0}")]
    Other(String),
}

/// Runs a `wal` subcommand and returns its exit code.
pub(crate) fn run(arguments: &WalArguments) -> ExitCode {
    let format = arguments.output;
    let done = match &arguments.command {
        WalCommand::Stats { dir, targets } => stats::run(dir, *targets, format),
        WalCommand::Verify { dir } => verify::run(dir, format),
        WalCommand::Dump(arguments) => dump::run(arguments, format),
        WalCommand::Cut(arguments) => cut::run(arguments, format),
        WalCommand::Send(arguments) => send::run(arguments, format),
        WalCommand::Import(arguments) => import::run(arguments, format),
    };
    match done {
        Ok(code) => ExitCode::from(code),
        Err(failure) => {
            match failure {
                Failure::Config(_) => crate::terminal::say_lines(&format!("ringscrape: {failure}")),
                _ => say!("ringscrape: {failure}"),
            }
            ExitCode::from(EXIT_UNREADABLE)
        }
    }
}

fn print<T: Serialize>(format: OutputFormat, view: &T, render: impl FnOnce(&mut Text, &T)) {
    crate::terminal::print(&match format {
        OutputFormat::Table => Text::of(|out| render(out, view)),
        OutputFormat::Json => {
            serde_json::to_string_pretty(view).expect("BUG: the output is not valid JSON") + "\n"
        }
    });
}
