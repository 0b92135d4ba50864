//! Converts a file of Grafana Agent's static mode.
//!
//! `ringscrape run` reads that layout too, and its translation is used here. This adds jobs for
//! `integrations`, and notes.

mod instance_label;
mod integrations;

use super::report::Report;
use super::tree::{Mapping, as_text};
use super::{EXPAND_ENV, read_file};
use crate::advice::ForeignFormat;
use ringscrape_config::yaml::{Node, Value};
use ringscrape_config::{
    has_references, is_agent_file, parse_with_references, translate_agent_file,
};
use std::path::Path;

/// Stands for the name of the host on which the converted file runs.
const HOST_PLACEHOLDER: &str = "${HOSTNAME}";
/// The default port of the agent's HTTP server, which is a part of some `instance` labels.
const PORT_DEFAULT: &str = "12345";

/// Converts the file at `path`. `expands_env` says that the agent ran with `-config.expand-env`,
/// which is assumed if the file has variables.
pub(super) fn convert(
    path: &Path,
    expands_env: bool,
    report: &mut Report,
) -> Result<Mapping, String> {
    if let Some(format) = ForeignFormat::of(path).filter(|format| *format != ForeignFormat::Agent) {
        return Err(format.advice(path));
    }
    let shown = path.display();
    let mut root = parse_with_references(&read_file(path)?).map_err(|(at, message)| {
        format!("{shown}:{}:{}: not YAML: {message}", at.line, at.column)
    })?;
    if !is_agent_file(&root) {
        return Err(format!(
            "{shown} has no `metrics`, `integrations` or `server`, so it is not a file of Grafana \
             Agent's static mode; if it is a Kubernetes manifest, give the file that it holds"
        ));
    }
    let expands_env = expands_env || has_references(&root);
    if expands_env {
        halve_dollars(&mut root);
    }
    let mut file = Mapping::of(&root).unwrap_or_default();
    let others = ["logs", "loki", "traces", "tempo"].into_iter();
    let mut staying = Vec::from_iter(
        others
            .filter(|key| file.take(key).is_some())
            .map(String::from),
    );
    let port = convert_server(&file, report);
    if expands_env {
        // Even if no variable is left, only this flag turns `$${1}` into `${1}`.
        report.run_flag(EXPAND_ENV);
    }
    staying.extend(integrations::convert(&mut file, &port, report));
    if !staying.is_empty() {
        report.needs_old_agent("Grafana Agent", &staying.join(", "));
    }
    let translated = translate_agent_file(path, &file.into_node(), HOST_PLACEHOLDER);
    let translated = translated.map_err(|problems| format!("{problems:#}"))?;
    for phrase in &translated.not_done {
        report.not_converted("setting", phrase);
    }
    note_changed_meanings(&translated.root, "", &port, report);
    Ok(Mapping::of(&translated.root).unwrap_or_default())
}

/// Turns `server` into flags. Returns the port of the agent.
fn convert_server(file: &Mapping, report: &mut Report) -> String {
    let convert_server = file.get("server").and_then(Mapping::of).unwrap_or_default();
    for (key, flag, values) in [
        ("log_level", "--log.level", &["debug", "warn", "error"][..]),
        ("log_format", "--log.format", &["logfmt", "json"]),
    ] {
        if let Some(value) = convert_server
            .text(key)
            .filter(|value| values.contains(value))
        {
            report.run_flag(&format!("{flag}={value}"));
        }
    }
    convert_server
        .text("http_listen_port")
        .unwrap_or(PORT_DEFAULT)
        .to_owned()
}

/// The agent reads every `$$` as `$`. ringscrape does so only before `{`, and in external labels.
fn halve_dollars(node: &mut Node) {
    match &mut node.value {
        Value::Null => {}
        Value::Text(text) => {
            let mut parts = text.split("$$");
            let mut halved = parts.next().unwrap_or_default().to_owned();
            for part in parts {
                halved += if part.starts_with('{') { "$$" } else { "$" };
                halved += part;
            }
            *text = halved;
        }
        Value::List(items) => items.iter_mut().for_each(halve_dollars),
        Value::Map(entries) => {
            let others = entries
                .iter_mut()
                .filter(|entry| entry.key != "external_labels");
            others.for_each(|entry| halve_dollars(&mut entry.node));
        }
    }
}

/// Adds a note for each value below `node` that means something else to ringscrape: a target that
/// is the agent itself, or a relative path.
fn note_changed_meanings(node: &Node, key: &str, port: &str, report: &mut Report) {
    match &node.value {
        Value::List(items) => items
            .iter()
            .for_each(|item| note_changed_meanings(item, key, port, report)),
        Value::Map(entries) => {
            for entry in entries {
                note_changed_meanings(&entry.node, &entry.key, port, report);
            }
        }
        _ => {
            let text = as_text(node).unwrap_or_default();
            let is_local = |host| text == format!("{host}:{port}");
            if key == "targets" && ["localhost", "127.0.0.1"].into_iter().any(is_local) {
                let advice = "this is the agent itself; ringscrape's own metrics have other names, \
                              and are at --web.listen-address";
                report.note(&format!("target {text}"), advice);
            }
            let is_path = key == "files" || key.ends_with("_file");
            if is_path && !text.is_empty() && !text.starts_with(['/', '$']) {
                let advice = "a relative path now starts at the new file's directory, not at the \
                              working directory";
                report.note(key, advice);
            }
        }
    }
}
