//! Prints what the rules, limits and receivers did to the series that match a selector.

use super::{ExplainArguments, list, steps, text};
use crate::cluster::client::Client;
use crate::http::Failure;
use crate::terminal::print;
use crate::text::Text;
use serde_json::Value;
use std::process::ExitCode;

/// Whether `text` can only be a selector of series.
pub(super) fn is_selector(text: &str) -> bool {
    text.contains('{')
}

/// Whether `text` may be a metric name, and is not a host with a port.
pub(super) fn may_be_metric_name(text: &str) -> bool {
    let is_allowed =
        |character: char| character.is_ascii_alphanumeric() || "_:".contains(character);
    let has_port = text
        .rsplit_once(':')
        .is_some_and(|(_, end)| end.parse::<u16>().is_ok());
    text.starts_with(|first: char| !first.is_ascii_digit())
        && text.chars().all(is_allowed)
        && !has_port
}

pub(super) fn run(client: &Client, arguments: &ExplainArguments) -> Result<ExitCode, Failure> {
    let limit = arguments.limit.to_string();
    let parameters = [
        ("match", arguments.text.as_deref().unwrap_or_default()),
        ("job", arguments.job.as_deref().unwrap_or_default()),
        ("limit", &limit),
    ];
    let data = client.get("/api/v1/explain/series", &parameters)?;
    let targets = list(&data["targets"]);
    let explanation = |target| Text::of(|out| explain(out, target));
    match arguments.output.as_str() {
        "json" => print(&format!("{data:#}\n")),
        _ => print(&Vec::from_iter(targets.iter().map(explanation)).join("\n")),
    }
    for note in [&data["summary"]].into_iter().chain(list(&data["notes"])) {
        say!("ringscrape: {}", text(note));
    }
    let is_found = targets
        .iter()
        .any(|target| !list(&target["series"]).is_empty());
    Ok(ExitCode::from(u8::from(!is_found)))
}

fn explain(out: &mut Text, target: &Value) {
    let [url, job, owner] = ["url", "job", "owner"].map(|key| text(&target[key]));
    writeln!(out, "{url} (job {job}), scraped by {owner}");
    for note in list(&target["notes"]) {
        writeln!(out, "  {}", text(note));
    }
    for series in list(&target["series"]) {
        writeln!(out, "  {}", line(&series["input"]));
        steps(out, "    ", "series", &series["steps"]);
        writeln!(out, "    {}", text(&series["reason"]));
        for endpoint in list(&series["endpoints"]) {
            writeln!(out, "    to {}", text(&endpoint["url"]));
            for rule in list(&endpoint["aggregation"]) {
                writeln!(out, "      {}", text(&rule["text"]));
                for result in list(&rule["results"]) {
                    let fate = match result["isSent"] == true {
                        true => "",
                        false => ", which `write_relabel_configs` drop",
                    };
                    writeln!(out, "        into {}{fate}", line(&result["labels"]));
                }
            }
            steps(out, "      ", "series", &endpoint["steps"]);
            if !endpoint["labels"].is_null() {
                writeln!(out, "      as {}", line(&endpoint["labels"]));
            }
            writeln!(out, "      {}", text(&endpoint["reason"]));
        }
    }
}

/// Formats labels as a selector that matches them.
fn line(labels: &Value) -> String {
    let name = text(&labels["__name__"]);
    let name = if may_be_metric_name(name) { name } else { "" };
    let all = labels.as_object().into_iter().flatten();
    let others = all.filter(|(label, _)| *label != "__name__" || name.is_empty());
    let others = others.map(|(label, value)| format!("{label}={value}"));
    format!("{name}{{{}}}", Vec::from_iter(others).join(", "))
}
