//! Turns vmagent's `%{NAME}` into `${NAME}`, which `--config.expand-env` replaces at the start.
//!
//! While the conversion runs, a reference is marked by two private-use characters. So it is plain
//! text to the YAML parser, and no escaping of `$` touches it.

use crate::convert::EXPAND_ENV;
use crate::convert::report::Report;
use crate::convert::tree::Mapping;
use ringscrape_config::has_references;
use ringscrape_config::yaml::{Node, Value};

const REFERENCE_OPEN: char = '\u{f8e0}';
const REFERENCE_CLOSE: char = '\u{f8e1}';

/// Parts of the names of flags, keys and variables that hold secrets, in lower case.
const SECRET_WORDS: [&str; 8] = [
    "pass",
    "secret",
    "token",
    "credential",
    "authorization",
    "key",
    "header",
    "license",
];

pub(super) fn reference(name: &str) -> String {
    format!("{REFERENCE_OPEN}{name}{REFERENCE_CLOSE}")
}

pub(super) fn value_of(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

pub(super) fn may_be_secret(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    SECRET_WORDS.iter().any(|word| text.contains(word))
}

/// Marks each `%{NAME}`.
pub(super) fn mark_references(mut text: &str) -> String {
    let mut marked = String::new();
    while let Some((before, after)) = text.split_once("%{") {
        marked.push_str(before);
        let name =
            after.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "_-.".contains(c));
        let (name, rest) = after.split_at(after.len() - name.len());
        match rest.strip_prefix('}').filter(|_| !name.is_empty()) {
            Some(rest) => {
                marked = marked + &reference(name);
                text = rest;
            }
            None => {
                marked += "%{";
                text = after;
            }
        }
    }
    marked + text
}

/// The names in the references of a marked text.
pub(super) fn referenced_names(text: &str) -> impl Iterator<Item = &str> {
    let parts = text.split(REFERENCE_OPEN).skip(1);
    parts.filter_map(|part| Some(part.split_once(REFERENCE_CLOSE)?.0))
}

/// Replaces the references for which `by` returns a text.
pub(super) fn replace(text: &str, mut by: impl FnMut(&str) -> Option<String>) -> String {
    let mut parts = text.split(REFERENCE_OPEN);
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_once(REFERENCE_CLOSE) {
            Some((name, rest)) => out = out + &by(name).unwrap_or_else(|| reference(name)) + rest,
            None => out = out + REFERENCE_OPEN.encode_utf8(&mut [0; 4]) + part,
        }
    }
    out
}

/// A marked text as it was written, for a message.
pub(super) fn as_written(text: &str) -> String {
    replace(text, |name| Some(format!("%{{{name}}}")))
}

/// Replaces the references in a non-secret text that the conversion has to interpret. A variable
/// that is not set is reported, and becomes `UNSET_NAME`.
pub(super) fn resolve(text: &str, report: &mut Report) -> String {
    replace(text, |name| {
        let what = format!("%{{{name}}}");
        let Some(value) = value_of(name) else {
            report.not_converted(&what, "set this environment variable, and convert again");
            return Some(format!("UNSET_{name}"));
        };
        report.note(
            &what,
            "it cannot stay a reference, so its current value is used",
        );
        Some(value)
    })
}

/// Writes the marked references of the finished configuration as `${NAME}`.
pub(super) fn finish(config: Mapping, report: &mut Report) -> Mapping {
    let mut root = config.into_node();
    // A `${NAME}` that is text to vmagent must stay text.
    let mut is_used = has_references(&root);
    for_each_text(&mut root, ("", ""), &mut |text, _| {
        is_used |= referenced_names(text).next().is_some();
    });
    if is_used {
        report.run_flag(EXPAND_ENV);
        for_each_text(&mut root, ("", ""), &mut |text, (section, regex)| {
            // The `$` of external labels are escaped already.
            if section != "external_labels" {
                *text = escape(text, regex);
            }
            *text = replace(text, |name| {
                Some(format!("${{{}}}", valid_variable_name(name, report)))
            });
        });
    }
    Mapping::of(&root).unwrap_or_default()
}

/// Visits each text with the key of its mapping, and the `regex` in that mapping.
fn for_each_text(
    node: &mut Node,
    place: (&str, &str),
    visit: &mut dyn FnMut(&mut String, (&str, &str)),
) {
    let regex = match node.child("regex").map(|regex| &regex.value) {
        Some(Value::Text(regex)) => regex.clone(),
        _ => String::new(),
    };
    match &mut node.value {
        Value::Null => {}
        Value::Text(text) => visit(text, place),
        Value::List(items) => items
            .iter_mut()
            .for_each(|item| for_each_text(item, place, visit)),
        Value::Map(entries) => {
            for entry in entries {
                let is_text = matches!(entry.node.value, Value::Text(_));
                let section = if is_text { place.0 } else { &entry.key };
                for_each_text(&mut entry.node, (section, &regex), visit);
            }
        }
    }
}

/// Escapes each `${name` that would be taken for a variable, unless it names a group of `regex`.
fn escape(text: &str, regex: &str) -> String {
    let mut parts = text.split("${");
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let is_name = part.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
        let group = format!("<{}>", part.split('}').next().unwrap_or_default());
        let is_variable = is_name && part.contains('}') && !regex.contains(&group);
        out = out + if is_variable { "$${" } else { "${" } + part;
    }
    out
}

/// Turns a variable's name into one that `${NAME}` accepts, and reports it if that differs.
fn valid_variable_name(name: &str, report: &mut Report) -> String {
    let start = if name.starts_with(|c: char| c.is_ascii_digit()) {
        "_"
    } else {
        ""
    };
    let valid_variable_name = start.to_owned() + &name.replace(['-', '.'], "_");
    if valid_variable_name != name {
        let advice = format!("this name is not allowed: set {valid_variable_name} to its value");
        report.not_converted(&format!("%{{{name}}}"), &advice);
    }
    valid_variable_name
}
