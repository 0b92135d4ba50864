//! Rewrites the collector's `${env:VAR}` and `$$` for `--config.expand-env`.

use crate::convert::EXPAND_ENV;
use crate::convert::report::Report;
use crate::convert::tree::{absolute, as_text, text};
use ringscrape_config::parse_with_references;
use ringscrape_config::yaml::{Node, Value};

/// The keys whose values determine the structure of the new file. They cannot stay variables,
/// because that file is parsed before it is expanded.
const STRUCTURAL_KEYS: &str = "config scrape_configs static_configs targets labels external_labels headers \
    receivers processors exporters detectors enabled override add_metric_suffixes min_version \
    max_version authenticator action compression balancer_name";
/// The keys that have a variant ending in `_file`.
const KEYS_WITH_FILE_VARIANT: [&str; 4] = ["username", "password", "credentials", "client_secret"];

/// Replaces the references that cannot wait until the new file is read, with values from this
/// process' environment or from files.
pub(super) fn resolve_structural(node: &mut Node, key: &str, report: &mut Report) {
    let is_structural = STRUCTURAL_KEYS.split_whitespace().any(|known| known == key);
    match &mut node.value {
        Value::Text(text) if is_structural && text.starts_with("${") => {
            match current_value(text).map(|current| parse_with_references(&current)) {
                Some(Ok(new)) => {
                    report.note(&format!("`{key}`"), "its present value is written out");
                    *node = new;
                }
                _ => {
                    report.not_converted(&format!("`{key}`"), "give `convert` its variable or file")
                }
            }
        }
        Value::Text(_) | Value::Null => {}
        Value::List(items) => {
            let key = if key == "targets" { "" } else { key };
            items
                .iter_mut()
                .for_each(|item| resolve_structural(item, key, report));
        }
        Value::Map(entries) => {
            for entry in entries {
                entry.key = current_value(&entry.key).unwrap_or_else(|| entry.key.clone());
                if entry.key.contains("${") {
                    report
                        .not_converted(&format!("a key in `{key}`"), "write the variable's value");
                }
                resolve_structural(&mut entry.node, &entry.key, report);
            }
        }
    }
}

fn current_value(text: &str) -> Option<String> {
    let inner = text.strip_prefix("${")?.strip_suffix('}')?;
    if let Some(path) = inner.strip_prefix("file:") {
        return crate::convert::read_file(path.as_ref()).ok();
    }
    let (name, default) = inner.split_once(":-").unzip();
    let value = std::env::var(name.unwrap_or(inner).trim_start_matches("env:"));
    value.ok().or(default.map(String::from))
}

/// Rewrites all texts in `node`, which is the value of `key`.
pub(super) fn rewrite(node: &mut Node, key: &str, report: &mut Report) {
    match &mut node.value {
        Value::Null => {}
        Value::Text(text) => *text = rewritten(text, key, report),
        Value::List(items) => items.iter_mut().for_each(|item| rewrite(item, key, report)),
        Value::Map(entries) => {
            for entry in entries {
                let path =
                    as_text(&entry.node).and_then(|reference| reference.strip_prefix("${file:"));
                if let Some(path) = path.and_then(|rest| rest.strip_suffix('}'))
                    && KEYS_WITH_FILE_VARIANT.contains(&&*entry.key)
                {
                    entry.node = absolute(text(path));
                    entry.key += "_file";
                }
                let key = if key == "external_labels" {
                    key
                } else {
                    &entry.key
                };
                rewrite(&mut entry.node, key, report);
            }
        }
    }
}

fn rewritten(mut rest: &str, key: &str, report: &mut Report) -> String {
    if rest.contains("{{") {
        report.not_converted(&format!("`{key}`"), "it is a template: fill it in first");
    }
    let mut text = String::new();
    while let Some((before, after)) = rest.split_once('$') {
        let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let name = after.split(|c| !is_word(c)).next().unwrap_or_default();
        let is_upper = name.starts_with(char::is_uppercase) && !name.contains(char::is_lowercase);
        if is_upper && !before.ends_with(is_word) {
            report.note(
                &format!("`{key}`"),
                "`$VAR` is expanded, as by old collectors",
            );
            text.extend([before, "${", name, "}"]);
            rest = &after[name.len()..];
            continue;
        }
        let (new, used) = match after.as_bytes() {
            [b'$', ..] if key == "external_labels" => ("$$", 1),
            [b'$', b'{', first, ..] if !first.is_ascii_digit() => {
                report.run_flag(EXPAND_ENV);
                ("$$", 1)
            }
            [b'$', ..] => ("$", 1),
            _ if after.starts_with("{env:") => ("${", 5),
            _ => ("$", 0),
        };
        let source = after
            .strip_prefix('{')
            .and_then(|inner| inner.split('}').next()?.split_once(':'));
        if source.is_some_and(|(name, rest)| name != "env" && !rest.starts_with('-')) {
            let reason = "only references to the environment are expanded: write the value";
            report.not_converted(&format!("`{key}`"), reason);
        }
        text.extend([before, new]);
        rest = &after[used..];
    }
    text + rest
}
