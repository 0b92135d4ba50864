//! `ringscrape cluster`: queries a running node and prints the result as a table or as JSON.

pub(crate) mod client;
mod render;

use crate::http::{AccessArguments, Failure};
use crate::text::Text;
use clap::{Args, Subcommand, ValueEnum};
use client::Client;
use ringscrape_api::cluster::fitness::FitnessView;
use ringscrape_api::cluster::{ClusterView, OwnersView, TargetsView, WhatIfView};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::process::ExitCode;

const EXIT_CODES: &str = "\
Exit codes: 0 = success; 1 = the node rejected the request (unknown target or node, or lifecycle \
API disabled), or --check found a problem; 2 = invalid command line; 3 = the node did not respond.";

#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES)]
pub(crate) struct ClusterArguments {
    #[command(subcommand)]
    command: ClusterCommand,
    /// URL of the node to query. Any node can report on the whole cluster.
    #[arg(
        long,
        global = true,
        value_name = "URL",
        default_value = "http://127.0.0.1:9095"
    )]
    address: String,
    /// Output format.
    #[arg(long, global = true, value_enum, default_value = "table")]
    output: OutputFormat,
    #[command(flatten)]
    access: AccessArguments,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OutputFormat {
    /// A human-readable table.
    Table,
    /// The `data` field of the API response.
    Json,
}

#[derive(Debug, Subcommand)]
enum ClusterCommand {
    /// Show the cluster's members, their share of the targets, recent moves and problems.
    ///
    /// SHARE is a node's part of the hash ring, and LAST SEEN the time since its last message.
    /// CLOCK is how far its clock is off. SENDS WAL OF names the stopped nodes whose unsent
    /// samples it has taken over.
    #[command(after_help = EXIT_CODES)]
    Status {
        /// Exit with 1 if the cluster has a problem.
        ///
        /// Problems are dead or unresponsive members, an isolated node, targets that are not
        /// scraped, job settings that differ between nodes, and nodes that cannot send, cannot
        /// write their WAL, keep crashing, hold samples back for long, are worse off than their
        /// peers, are a minute behind, or have lost samples within the last hour.
        #[arg(long)]
        check: bool,
        /// Do not ask the other nodes for their sample rates.
        #[arg(long)]
        no_rates: bool,
    },
    /// Show which node scrapes a target, why, since when, and any planned move.
    #[command(after_help = "\
Examples:
  ringscrape cluster owner http://10.0.0.1:9100/metrics
  ringscrape cluster owner 10.0.0.1:9100
  ringscrape cluster owner 'job=node,instance=10.0.0.1:9100' --without node-2")]
    Owner {
        /// The target: a scrape URL, an instance label value, a 16-digit hexadecimal key, or
        /// labels.
        target: String,
        /// Also show which node would scrape the target if NODE left.
        #[arg(long, value_name = "NODE")]
        without: Option<String>,
    },
    /// Show how targets would move if a node left, without changing anything.
    WhatIf {
        /// Name of the node that would leave.
        #[arg(long, value_name = "NODE")]
        leave: String,
    },
    /// Hand a node's targets over to the other nodes, for example before maintenance.
    ///
    /// This drains the node at --address, which must run with --web.enable-lifecycle. The handover
    /// happens at an agreed time, without a gap in the samples.
    Drain {
        /// Stop draining, so that the node takes targets again.
        #[arg(long)]
        undo: bool,
    },
    /// Remove unresponsive nodes from the cluster and take over their targets.
    ///
    /// This takes effect immediately, even without a majority. If the nodes are only partitioned,
    /// their targets are scraped twice until the network heals. The node at --address must run with
    /// --web.enable-forget or --web.enable-lifecycle.
    Forget {
        /// Names of the nodes to remove, as shown by `cluster status`.
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
    /// List the cluster's targets and the node that scrapes each.
    Targets {
        /// Show only targets owned by this node.
        #[arg(long)]
        node: Option<String>,
        /// Show only targets of this job.
        #[arg(long)]
        job: Option<String>,
        /// Show only targets in this state.
        #[arg(long, value_enum)]
        state: Option<TargetState>,
        /// Show only targets whose URL or label values contain this text.
        #[arg(long, value_name = "TEXT")]
        search: Option<String>,
        /// Maximum number of targets to show.
        #[arg(
            long,
            default_value_t = 100,
            value_parser = clap::value_parser!(u32).range(1..=1_000)
        )]
        limit: u32,
        /// Number of targets to skip, for paging.
        #[arg(long, default_value_t = 0)]
        offset: u64,
        /// Also fetch the health of targets that other nodes scrape. --state implies this.
        #[arg(long)]
        all: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum TargetState {
    /// The last scrape succeeded.
    Up,
    /// The last scrape failed.
    Down,
    /// The target has not been scraped yet.
    Unknown,
    /// No node scrapes the target.
    Unowned,
    /// The target is scheduled to move to another node.
    Moving,
}

/// Asks the node and prints its response.
pub(crate) fn run(arguments: &ClusterArguments) -> Result<ExitCode, Failure> {
    let client = Client::new(&arguments.address, None, &arguments.access)?;
    let print = |data: &Value, render: &dyn Fn(&mut Text)| match arguments.output {
        OutputFormat::Table => crate::terminal::print(&Text::of(render)),
        OutputFormat::Json => crate::terminal::print(&format!("{data:#}\n")),
    };
    match &arguments.command {
        ClusterCommand::Status { check, no_rates } => {
            let scope = if *no_rates { "self" } else { "all" };
            let mut data = client.get("/api/v1/cluster", &[("scope", scope)])?;
            let view: ClusterView = read(&client, &data)?;
            let fitness = match client.get("/api/v1/cluster/fitness", &[]) {
                Ok(found) => {
                    data["fitness"] = found["nodes"].clone();
                    read(&client, &found)?
                }
                // Older releases do not serve `/api/v1/cluster/fitness`.
                Err(Failure::Refused(_)) => FitnessView::default(),
                Err(failure) => return Err(failure),
            };
            let incidents = fitness.incidents(&view);
            data["incidents"] = serde_json::json!(incidents);
            print(&data, &|out| render::status(out, &view, &fitness));
            if *check && incidents.iter().any(|incident| !incident.is_warning) {
                return Ok(ExitCode::FAILURE);
            }
        }
        ClusterCommand::Owner { target, without } => {
            let mut parameters = vec![("target", target.as_str())];
            parameters.extend(without.as_deref().map(|node| ("without", node)));
            let data = client.get("/api/v1/cluster/owner", &parameters)?;
            let view: OwnersView = read(&client, &data)?;
            print(&data, &|out| render::owners(out, &view));
        }
        ClusterCommand::WhatIf { leave } => {
            let data = client.get("/api/v1/cluster/what-if", &[("leave", leave)])?;
            let view: WhatIfView = read(&client, &data)?;
            print(&data, &|out| render::what_if(out, &view));
        }
        ClusterCommand::Drain { undo } => {
            let word = if *undo { "undrain" } else { "drain" };
            let data = client.post(&format!("/api/v1/cluster/{word}"), &[])?;
            print(&data, &|out| write!(out, "{}", render::drained(*undo)));
        }
        ClusterCommand::Forget { nodes } => {
            let parameters: Vec<_> = nodes.iter().map(|node| ("node", node.as_str())).collect();
            let data = client.post("/api/v1/cluster/forget", &parameters)?;
            let text = format!(
                "forgot {}: other nodes take over the targets",
                nodes.join(", ")
            );
            print(&data, &|out| writeln!(out, "{text}"));
        }
        ClusterCommand::Targets {
            node,
            job,
            state,
            search,
            limit,
            offset,
            all,
        } => {
            let limit = limit.to_string();
            let offset = offset.to_string();
            let state = state.and_then(|state| state.to_possible_value());
            let wanted = [
                ("node", node.as_deref()),
                ("job", job.as_deref()),
                ("state", state.as_ref().map(|state| state.get_name())),
                ("search", search.as_deref()),
                ("limit", Some(limit.as_str())),
                ("offset", Some(offset.as_str())),
                ("scope", (*all || state.is_some()).then_some("all")),
            ];
            let given = wanted
                .into_iter()
                .filter_map(|(name, value)| Some((name, value?)));
            let data = client.get("/api/v1/cluster/targets", &given.collect::<Vec<_>>())?;
            let view: TargetsView = read(&client, &data)?;
            print(&data, &|out| render::targets(out, &view));
            if view.targets.is_empty() {
                client.check_job(job.as_deref())?;
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn read<T: DeserializeOwned>(client: &Client, data: &Value) -> Result<T, Failure> {
    let reason = "this release does not understand the response";
    T::deserialize(data).map_err(|error| client.refused(&format!("{reason}: {error}")))
}
