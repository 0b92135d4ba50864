//! Reads vmagent's YAML files, expanding `%{VARIABLE}` placeholders.

use crate::convert::read_file;
use crate::convert::report::Report;
use ringscrape_engine::config::yaml::{self, Node};
use std::path::Path;

pub(super) fn read(path: &Path, report: &mut Report) -> Result<Node, String> {
    if path.starts_with("http:") || path.starts_with("https:") {
        return Err("cannot read a file from a URL: download it and pass its path".to_owned());
    }
    let text = expand(&read_file(path)?, report);
    yaml::parse(&text).map_err(|(at, message)| {
        format!(
            "{}:{}:{}: not YAML: {message}",
            path.display(),
            at.line,
            at.column
        )
    })
}

/// Replaces `%{NAME}`. A variable that is not set is reported, and becomes `UNSET_NAME`.
pub(super) fn expand(mut text: &str, report: &mut Report) -> String {
    let mut expanded = String::new();
    while let Some((before, after)) = text.split_once("%{") {
        expanded.push_str(before);
        let is_name = |name: &str| {
            name.chars()
                .all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c))
        };
        let Some((name, rest)) = after.split_once('}').filter(|(name, _)| is_name(name)) else {
            expanded.push_str("%{");
            text = after;
            continue;
        };
        expanded.push_str(&report.variable(name).unwrap_or_else(|| {
            report.lost(
                &format!("%{{{name}}}"),
                "set this environment variable, and convert again",
            );
            format!("UNSET_{name}")
        }));
        text = rest;
    }
    expanded + text
}
