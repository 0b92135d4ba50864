//! `ringscrape top`: prints where the series of a running cluster come from.

use crate::cluster::client::Client;
use crate::http::{AccessArguments, Failure};
use crate::terminal::print;
use crate::text::{Text, count};
use clap::Args;
use serde_json::Value;
use std::path::PathBuf;
use std::process::ExitCode;

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  ringscrape top changes
  ringscrape top metrics --job shop --sort grown
  ringscrape top labels --job shop --metric http_requests_total --rules
  ringscrape top values --label user_id

Exit codes: 0 = success; 1 = the node refused, or a node of the cluster is missing from the \
figures; 2 = invalid command line; 3 = the node did not respond.")]
pub(crate) struct TopArguments {
    /// What each row stands for. `changes` lists the metrics of each job that have grown or
    /// churned in the last hour.
    #[arg(
        default_value = "jobs",
        value_parser = ["jobs", "targets", "metrics", "labels", "values", "changes"]
    )]
    rows: String,
    /// Count only the series of this job.
    #[arg(long)]
    job: Option<String>,
    /// Count only the series of this target: a URL, an instance, a key, or labels.
    #[arg(long)]
    target: Option<String>,
    /// Count only the series with this name.
    #[arg(long)]
    metric: Option<String>,
    /// Count only the series that have this label.
    #[arg(long, required_if_eq("rows", "values"))]
    label: Option<String>,
    /// Count the series before or after `metric_relabel_configs`.
    #[arg(long, value_parser = ["before", "after"], default_value = "after")]
    stage: String,
    /// The figure to sort by. Labels are sorted by their values, changes by growth, and all else
    /// by series.
    #[arg(long, value_parser = ["series", "values", "grown", "churned"])]
    sort: Option<String>,
    /// Maximum number of rows.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    limit: u32,
    /// Also print the rule that drops each row's series.
    #[arg(long)]
    rules: bool,
    /// Output format.
    #[arg(long, value_parser = ["text", "json"], default_value = "text")]
    output: String,
    /// URL of any node of the cluster.
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:9095")]
    address: String,
    /// File with a token of the role `write`, to see the series of stored configurations.
    #[arg(long, value_name = "FILE", conflicts_with = "username")]
    token_file: Option<PathBuf>,
    #[command(flatten)]
    access: AccessArguments,
}

pub(crate) fn run(arguments: &TopArguments) -> Result<ExitCode, Failure> {
    let limit = arguments.limit.to_string();
    let parameters = [
        ("by", arguments.rows.trim_end_matches('s')),
        ("job", arguments.job.as_deref().unwrap_or_default()),
        ("target", arguments.target.as_deref().unwrap_or_default()),
        ("metric", arguments.metric.as_deref().unwrap_or_default()),
        ("label", arguments.label.as_deref().unwrap_or_default()),
        ("sort", arguments.sort.as_deref().unwrap_or_default()),
        ("stage", &arguments.stage),
        ("limit", &limit),
    ];
    let client = Client::new(
        &arguments.address,
        arguments.token_file.as_deref(),
        &arguments.access,
    )?;
    let data = client.get("/api/v1/cardinality", &parameters)?;
    match arguments.output.as_str() {
        "json" => print(&format!("{data:#}\n")),
        _ => print(&Text::of(|out| render(out, &data, arguments.rules))),
    }
    for warning in list(&data["warnings"]) {
        say!("ringscrape: {}", cell(warning));
    }
    if let Some(hidden @ 1..) = data["hiddenSeries"].as_u64() {
        say!(
            "ringscrape: {hidden} series of stored configurations are left out: ask from the \
             node's own host, or with the role `write` (--token-file) if it has a tokens file"
        );
    }
    for missing in list(&data["missing"]) {
        let [node, reason] = ["node", "reason"].map(|key| cell(&missing[key]));
        say!("ringscrape: node {node} is missing from these counts: {reason}");
    }
    Ok(ExitCode::from(u8::from(!list(&data["missing"]).is_empty())))
}

fn render(out: &mut Text, data: &Value, with_rules: bool) {
    let by = cell(&data["by"]);
    let rows = list(&data["rows"]);
    let name = if by == "change" { "metric" } else { &by }.to_uppercase();
    let columns = [
        (name.as_str(), "/name"),
        ("JOB", "/job"),
        (">VALUES", "/values"),
        (">SERIES", "/series"),
        (">AFTER RULES", "/logged"),
        (">GROWN", "/grown"),
        (">CHURNED", "/churned"),
        (">RULE SAVES", "/rule/saves"),
    ];
    let is_used = |(_, path): &(&str, &str)| rows.iter().any(|row| row.pointer(path).is_some());
    let (heads, paths): (Vec<_>, Vec<_>) = columns.into_iter().filter(is_used).unzip();
    let cells = |row: &Value| {
        let found = paths.iter().map(|path| row.pointer(path));
        Vec::from_iter(found.map(|value| cell(value.unwrap_or(&Value::Null))))
    };
    match rows.is_empty() {
        false => out.table(&heads.join(", "), rows.iter().map(cells)),
        true if by == "change" => writeln!(out, "no metric has {}", cell(&data["sort"])),
        true => {}
    }
    if let Some((series, targets)) = data["series"].as_u64().zip(data["targets"].as_u64()) {
        let all = cell(&data["rowsInAll"]);
        let stage = cell(&data["stage"]);
        let nodes = count(list(&data["nodes"]).len() as u64, "node");
        let shown = rows.len();
        let targets = count(targets, "target");
        writeln!(
            out,
            "{shown} of {all} rows; {series} series {stage} the rules, of {targets} on {nodes}"
        );
    }
    for row in rows
        .iter()
        .filter(|row| with_rules && row["rule"].is_object())
    {
        let rule = &row["rule"];
        let [saves, position, section] =
            ["saves", "position", "section"].map(|key| cell(&rule[key]));
        let job = rule["job"].as_str();
        let job = job.map_or("each job".to_owned(), |job| format!("job {job}"));
        writeln!(out);
        writeln!(
            out,
            "# {}: saves {saves} series if put {position} in the {section} of {job}",
            cell(&row["name"])
        );
        for line in cell(&rule["yaml"]).lines() {
            writeln!(out, "{line}");
        }
    }
}

/// A text, a number, or a count that may be an estimate.
fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        Value::Object(_) if value["isEstimate"] == true => format!("about {}", value["count"]),
        Value::Object(_) => value["count"].to_string(),
        other => other.to_string(),
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
