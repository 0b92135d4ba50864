//! `ringscrape explain`: prints what each relabelling rule of a running node did to a target, and
//! which node scrapes it. Also prints what became of the objects of `kubernetes_monitors`, and
//! of series.

mod series;

use crate::cluster::client::Client;
use crate::http::{AccessArguments, Failure};
use crate::terminal::print;
use crate::text::Text;
use clap::Args;
use serde_json::Value;
use std::path::PathBuf;
use std::process::ExitCode;

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  ringscrape explain 10.0.0.1:9100
  ringscrape explain --job pods --state dropped checkout
  ringscrape explain 'http_requests_total{job=\"shop\",code=\"500\"}'

Exit codes: 0 = found; 1 = not found; 2 = invalid command line; 3 = the node did not respond.")]
pub(crate) struct ExplainArguments {
    /// Text to search for in the target's URL or label values, before or after relabelling; or a
    /// selector of series.
    ///
    /// A selector has braces. A metric's name alone is taken as one if no target has that text.
    /// The names of the objects of `kubernetes_monitors` are searched too.
    text: Option<String>,
    /// Show only targets of this job.
    #[arg(long)]
    job: Option<String>,
    /// Show only targets in this state.
    #[arg(long, value_parser = ["active", "dropped", "invalid", "duplicate"])]
    state: Option<String>,
    /// Maximum number of targets or series to show.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    limit: u32,
    /// Output format.
    ///
    /// JSON lists all labels after each rule. Text lists only the labels that changed.
    #[arg(long, value_parser = ["text", "json"], default_value = "text")]
    output: String,
    /// URL of the node to query.
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:9095")]
    address: String,
    /// File with a token of the role `write`, to see the series of stored configurations.
    #[arg(long, value_name = "FILE", conflicts_with = "username")]
    token_file: Option<PathBuf>,
    #[command(flatten)]
    access: AccessArguments,
}

pub(crate) fn run(arguments: &ExplainArguments) -> Result<ExitCode, Failure> {
    let limit = arguments.limit.to_string();
    let parameters = [
        ("search", arguments.text.as_deref().unwrap_or_default()),
        ("job", arguments.job.as_deref().unwrap_or_default()),
        ("state", arguments.state.as_deref().unwrap_or_default()),
        ("limit", &limit),
    ];
    let client = Client::new(
        &arguments.address,
        arguments.token_file.as_deref(),
        &arguments.access,
    )?;
    let given = arguments.text.as_deref().unwrap_or_default();
    if series::is_selector(given) && arguments.state.is_none() {
        return series::run(&client, arguments);
    }
    let mut data = client.get("/api/v1/discovery/targets", &parameters)?;
    let mut monitors = monitors(&client, arguments)?;
    let may_be_metric =
        series::may_be_metric_name(given) && arguments.state.is_none() && monitors.is_empty();
    if may_be_metric && list(&data["targets"]).is_empty() {
        client.check_job(arguments.job.as_deref())?;
        say!("ringscrape: discovery has found no such target; looking for a metric of that name");
        return series::run(&client, arguments);
    }
    for target in data["targets"].as_array_mut().into_iter().flatten() {
        target["scrapes"] = scrapes(&client, target)?.into();
    }
    let has_more = monitors.len() > arguments.limit as usize || data["hasMore"] == true;
    monitors.truncate(arguments.limit as usize);
    data["monitors"] = monitors.into();
    let monitors = list(&data["monitors"]);
    let targets = list(&data["targets"]);
    let of_monitors = monitors
        .iter()
        .map(|monitor| Text::of(|out| explain_monitor(out, monitor)));
    let of_targets = targets
        .iter()
        .map(|target| Text::of(|out| explain(out, target)));
    match arguments.output.as_str() {
        "json" => print(&format!("{data:#}\n")),
        _ => print(&Vec::from_iter(of_monitors.chain(of_targets)).join("\n")),
    }
    if targets.is_empty() && monitors.is_empty() {
        client.check_job(arguments.job.as_deref())?;
        say!(
            "ringscrape: discovery has found no such target; the page /service-discovery shows \
             the state of each source"
        );
        return Ok(ExitCode::FAILURE);
    }
    if has_more {
        say!("ringscrape: more targets match; narrow the search or raise --limit");
    }
    Ok(ExitCode::SUCCESS)
}

/// The objects of `kubernetes_monitors` whose names contain the search text and that define the
/// given job. If neither is given, the objects that were not accepted.
fn monitors(client: &Client, arguments: &ExplainArguments) -> Result<Vec<Value>, Failure> {
    if arguments.state.is_some() {
        return Ok(Vec::new());
    }
    let matches = |value: &&Value| {
        let name = text(&value["name"]);
        let has_job = |job: &str| job.split('/').take(3).eq(name.split('/'));
        match (arguments.text.as_deref(), arguments.job.as_deref()) {
            (None, None) => value["state"] != "accepted",
            (part, job) => {
                part.is_none_or(|part| name.contains(part) || has_job(part))
                    && job.is_none_or(has_job)
            }
        }
    };
    let data = client.get("/api/v1/discovery", &[])?;
    Ok(list(&data["monitors"])
        .iter()
        .filter(matches)
        .cloned()
        .collect())
}

fn explain_monitor(out: &mut Text, monitor: &Value) {
    let [name, state, reason] = ["name", "state", "reason"].map(|key| text(&monitor[key]));
    match reason {
        "" => writeln!(out, "{name} is {state}"),
        _ => writeln!(out, "{name} is {state}: {reason}"),
    }
    for job in list(&monitor["jobs"]) {
        writeln!(out, "  job {}", text(job));
    }
}

/// Returns the owning node and the scrape health of each replica of a target that relabelling kept.
/// The query covers the whole cluster.
fn scrapes(client: &Client, target: &Value) -> Result<Vec<Value>, Failure> {
    let Some(url) = target["url"].as_str() else {
        return Ok(Vec::new());
    };
    let parameters = [
        ("job", text(&target["job"])),
        ("search", url),
        ("scope", "all"),
    ];
    let found = client.get("/api/v1/cluster/targets", &parameters)?;
    let is_same = |value: &&Value| {
        value["url"] == url && value["labels"]["instance"] == target["labels"]["instance"]
    };
    let scrape =
        |value: &Value| serde_json::json!({"owner": value["owner"], "health": value["health"]});
    Ok(list(&found["targets"])
        .iter()
        .filter(is_same)
        .map(scrape)
        .collect())
}

fn explain(out: &mut Text, target: &Value) {
    let [address, job, reason] = ["address", "job", "reason"].map(|key| text(&target[key]));
    writeln!(out, "{address} (job {job}): {reason}");
    labels(out, "  discovered", &target["discoveredLabels"]);
    if target["steps"].is_null() {
        writeln!(
            out,
            "  showing stored rules requires --config.enable-read-api and the `read` role"
        );
    }
    steps(out, "  ", "target", &target["steps"]);
    if let Some(url) = target["url"].as_str() {
        labels(out, &format!("  result: {url}"), &target["labels"]);
    }
    for scrape in list(&target["scrapes"]) {
        let health = scrape["health"]["health"].as_str().unwrap_or("unknown");
        let owner = scrape["owner"].as_str().unwrap_or("no node");
        match text(&scrape["health"]["lastError"]) {
            "" => writeln!(out, "  health on {owner}: {health}"),
            error => writeln!(out, "  health on {owner}: {health}: {error}"),
        }
    }
}

/// Prints what each rule has done to a target or series, which `what` names.
fn steps(out: &mut Text, indent: &str, what: &str, steps: &Value) {
    for (number, step) in (1..).zip(list(steps)) {
        writeln!(out, "{indent}rule {number}: {}", text(&step["rule"]));
        if step["keep"] == false {
            let read = step["read"].as_object();
            let has = read.map_or("", |_| ", which has");
            writeln!(out, "{indent}  drops the {what}{has}");
            for (name, value) in read.into_iter().flatten() {
                writeln!(out, "{indent}  {name}={value}");
            }
        }
        for change in list(&step["changes"]) {
            for (sign, value) in [('-', &change["before"]), ('+', &change["after"])] {
                if value != "" {
                    writeln!(out, "{indent}  {sign} {}={value}", text(&change["name"]));
                }
            }
        }
        if let Some(more @ 1..) = step["changesLeftOut"].as_u64() {
            writeln!(out, "{indent}  and {more} more");
        }
    }
}

fn labels(out: &mut Text, heading: &str, labels: &Value) {
    writeln!(out, "{heading}");
    for (name, value) in labels.as_object().into_iter().flatten() {
        writeln!(out, "    {name}={value}");
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
