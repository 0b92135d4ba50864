//! Reads vmagent's YAML files, with their `%{VARIABLE}` references marked.

use super::variables::{self, may_be_secret, referenced_names, value_of};
use crate::convert::read_file;
use crate::convert::report::Report;
use ringscrape_config::yaml::{self, Node, Value};
use std::collections::BTreeSet;
use std::path::Path;

/// The keys whose values the conversion has to interpret, so that variables in them are resolved.
const INTERPRETED_KEYS: [&str; 6] = [
    "action",
    "disable_compression",
    "max_scrape_size",
    "role",
    "scrape_config_files",
    "scheme",
];

pub(super) fn read(path: &Path, report: &mut Report) -> Result<Node, String> {
    if path.starts_with("http:") || path.starts_with("https:") {
        return Err("cannot read a file from a URL: download it and pass its path".to_owned());
    }
    let text = insert_structure(variables::mark_references(&read_file(path)?), report);
    let mut root = yaml::parse(&text).map_err(|(at, message)| {
        let path = path.display();
        let message = variables::as_written(&message);
        format!("{path}:{}:{}: not YAML: {message}", at.line, at.column)
    })?;
    resolve_below(&mut root, false, report);
    Ok(root)
}

/// Inserts the variables whose values are lists or mappings. vmagent replaces references before it
/// parses a file, whereas `${NAME}` always stands for one text.
fn insert_structure(mut text: String, report: &mut Report) -> String {
    let used: BTreeSet<String> = referenced_names(&text).map(str::to_owned).collect();
    for name in used {
        let is_suspect = |value: &String| value.contains(['[', '{', ',', ':', '\n']);
        let Some(value) = value_of(&name).filter(is_suspect) else {
            continue;
        };
        let with = |value: &str| {
            variables::replace(&text, |variable| (variable == name).then(|| value.into()))
        };
        let inserted = with(&value);
        let count = |text: &str| yaml::parse(text).map(|root| node_count(&root));
        match (count(&text), count(&inserted)) {
            (Ok(before), Ok(after)) if before != after => {}
            (Err(_), Ok(_)) => {}
            _ => continue,
        }
        let reference = variables::reference(&name);
        let mut lines = text.lines().filter(|line| line.contains(&reference));
        if lines.any(may_be_secret) || may_be_secret(&value) || value.contains('@') {
            let advice = "its value is YAML and may hold a secret: give each text its own variable";
            report.not_converted(&variables::as_written(&reference), advice);
            // Use plain text, because the reference may be in a key, where it would be resolved and
            // reveal the secret.
            text = with(&format!("unconverted_{name}"));
        } else {
            variables::resolve(&reference, report);
            text = inserted;
        }
    }
    text
}

fn node_count(node: &Node) -> usize {
    1 + match &node.value {
        Value::List(items) => items.iter().map(node_count).sum(),
        Value::Map(entries) => entries.iter().map(|entry| node_count(&entry.node)).sum(),
        Value::Null | Value::Text(_) => 0,
    }
}

/// Resolves the references in keys, and in the values of `INTERPRETED_KEYS`.
fn resolve_below(node: &mut Node, is_read: bool, report: &mut Report) {
    match &mut node.value {
        Value::Text(text) if is_read => *text = variables::resolve(text, report),
        Value::Null | Value::Text(_) => {}
        Value::List(items) => {
            items
                .iter_mut()
                .for_each(|item| resolve_below(item, is_read, report));
        }
        Value::Map(entries) => {
            for entry in entries {
                entry.key = variables::resolve(&entry.key, report);
                resolve_below(
                    &mut entry.node,
                    INTERPRETED_KEYS.contains(&&*entry.key),
                    report,
                );
            }
        }
    }
}
