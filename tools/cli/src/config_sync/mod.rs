//! `ringscrape config-sync`: makes the store match a directory of configurations.
//!
//! The server first checks the changes in a dry run. They are then applied as one batch, unless
//! somebody has changed the same configurations meanwhile.

mod client;
mod files;
mod plan;
mod report;

use crate::http::{AccessArguments, Failure};
use clap::{Args, ValueEnum};
use client::Client;
use plan::{Overrides, Plan};
use report::Report;
use ringscrape_api::configs::BatchView;
use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::ExitCode;

const AFTER_HELP: &str = "\
Each top-level *.yml or *.yaml file is one configuration, named after the file without its \
extension.

Exit codes: 0 = the store matches the files (or would, with --dry-run); 1 = refused by a \
safeguard, by the server or because of a conflict, or --check found a difference; 2 = invalid \
command line; 3 = no response. After exit code 1 nothing was changed, unless the message says that \
the change may still appear. In that case, and after exit code 3, run the command again.

Examples:
  ringscrape config-sync configs/ --address http://10.0.0.1:9095 --dry-run
  ringscrape config-sync configs/ --token-file /run/secrets/token
  ringscrape config-sync configs/ --address https://10.0.0.1:9095 --ca-file ca.pem \
--cert-file ci.pem --key-file ci.key
  ringscrape config-sync configs/ --check --output json";

#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct ConfigSyncArguments {
    /// Directory with one YAML file per configuration.
    directory: PathBuf,
    /// URL of a node. Any node of the cluster can change the store.
    #[arg(
        short = 'a',
        long,
        visible_alias = "addr",
        value_name = "URL",
        default_value = "http://127.0.0.1:9095"
    )]
    address: String,
    /// Show the changes without applying them.
    #[arg(short = 'd', long)]
    dry_run: bool,
    /// Like --dry-run, but exit with 1 if there are changes.
    #[arg(long)]
    check: bool,
    /// Owner label for the synced configurations.
    ///
    /// Configurations with another owner are never replaced, and only --delete-others deletes them.
    #[arg(
        long,
        value_name = "LABEL",
        default_value = "config-sync",
        value_parser = clap::builder::NonEmptyStringValueParser::new()
    )]
    managed_by: String,
    /// Replace and adopt configurations without an owner, such as those stored through the API.
    #[arg(long)]
    take_over: bool,
    /// Delete every configuration that has no file, whoever owns it, as agentctl does.
    ///
    /// All configurations then count as managed for --allow-empty and --allow-mass-delete.
    #[arg(long)]
    delete_others: bool,
    /// Allow an empty directory, which deletes all managed configurations.
    #[arg(long)]
    allow_empty: bool,
    /// Allow deleting more than half, or more than 20, of the managed configurations.
    #[arg(long)]
    allow_mass_delete: bool,
    /// File containing the bearer token for the configuration API.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    #[command(flatten)]
    access: AccessArguments,
    /// Output format.
    #[arg(long, value_enum, default_value = "text")]
    output: OutputFormat,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OutputFormat {
    /// A human-readable list of changes with diffs.
    Text,
    /// A single JSON object.
    Json,
}

/// Synchronises, and prints what was done.
pub(crate) fn run(arguments: &ConfigSyncArguments) -> ExitCode {
    let mut report = Report::new(arguments.directory.display(), &arguments.address);
    report.managed_by.clone_from(&arguments.managed_by);
    let code = synchronise(arguments, &mut report).unwrap_or_else(|failure| {
        report.error = Some(failure.to_string());
        failure.exit_code()
    });
    let is_coloured = std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    match arguments.output {
        OutputFormat::Text => crate::terminal::print_coloured(&report.text(is_coloured)),
        OutputFormat::Json => crate::terminal::print(&report.json()),
    }
    if let (Some(error), OutputFormat::Text) = (&report.error, arguments.output) {
        say!("ringscrape: {error}");
    }
    code
}

fn synchronise(arguments: &ConfigSyncArguments, report: &mut Report) -> Result<ExitCode, Failure> {
    let files = files::read(&arguments.directory).map_err(Failure::Refused)?;
    let token_file = arguments.token_file.as_deref();
    let client = Client::new(&arguments.address, token_file, &arguments.access)?;
    progress(&format!(
        "listing the configurations at {}",
        arguments.address
    ));
    let (stored, revision) = client.list()?;
    let allowed = Overrides {
        take_over: arguments.take_over,
        delete_others: arguments.delete_others,
        empty: arguments.allow_empty,
        mass_delete: arguments.allow_mass_delete,
    };
    let plan = Plan::new(files, &stored, &arguments.managed_by, allowed);
    report.revision = Some(revision);
    progress(&format!(
        "comparing {} configurations",
        plan.batch.changes.len()
    ));
    let preview: BatchView = client.batch(&plan.batch, true)?;
    report.take_plan(&plan, &preview);
    let batch = plan.effective_changes(&preview);
    let changes = batch.changes.len();
    if !report.refusals.is_empty() {
        return Err(Failure::Refused(format!(
            "nothing was changed: {}",
            report.refusals.join("; ")
        )));
    }
    if arguments.check && changes > 0 {
        return Ok(ExitCode::FAILURE);
    }
    if arguments.dry_run || changes == 0 {
        return Ok(ExitCode::SUCCESS);
    }
    progress(&format!("making {changes} changes"));
    let applied = client.batch(&batch, false)?;
    report.revision = Some(applied.revision);
    report.is_applied = true;
    Ok(ExitCode::SUCCESS)
}

/// Shows progress on a terminal.
fn progress(text: &str) {
    if std::io::stderr().is_terminal() {
        say!("{text} ...");
    }
}
