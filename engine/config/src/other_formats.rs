//! Recognises files that are meant for another program, and says what to do with them.

use super::error::Problem;
use super::variables::parse_with_references;
use super::yaml::{self, At};
use std::path::Path;

/// Whether a line opens a component of Alloy, such as `prometheus.scrape "pods" {`.
fn is_alloy_block(line: &str) -> bool {
    let Some((head, _)) = line.split_once('{') else {
        return false;
    };
    let (name, label) = head.split_once(' ').unwrap_or((head, ""));
    let is_name = |c: char| c.is_ascii_alphanumeric() || "._".contains(c);
    let is_known = name.contains('.') || ["declare", "logging"].contains(&name);
    let label = label.trim();
    is_known && name.chars().all(is_name) && (label.is_empty() || label.starts_with('"'))
}

/// Whether `text` is in the syntax of Alloy or of Grafana Agent's Flow mode.
pub fn is_alloy_file(text: &str) -> bool {
    text.lines().any(is_alloy_block)
}

/// Improves the `problems` of a file that was refused, if the cause is its format.
pub(crate) fn explain(path: &Path, text: &str, mut problems: Vec<Problem>) -> Vec<Problem> {
    let is_manifest = |start: &str| text.lines().any(|line| line.starts_with(start));
    let message = if is_alloy_file(text) {
        let path = path.display();
        format!("this is a file of Alloy: convert it with `ringscrape convert alloy {path}`")
    } else if is_manifest("apiVersion:") && is_manifest("kind:") {
        "this is a Kubernetes manifest: give the configuration file that it holds".to_owned()
    } else {
        for Problem { at, message } in &mut problems {
            if message.starts_with("not YAML") {
                message.push_str(advice_on_variables(text, *at));
            }
        }
        return problems;
    };
    let at = At::default();
    vec![Problem { at, message }]
}

fn advice_on_variables(text: &str, at: At) -> &'static str {
    let line = text.lines().nth((at.line as usize).saturating_sub(1));
    if line.is_some_and(|line| line.contains("%{")) {
        "; `%{VAR}` is vmagent's way to name a variable: run `ringscrape convert vmagent`"
    } else if yaml::parse(text).is_err() && parse_with_references(text).is_ok() {
        "; `${VAR}` needs --config.expand-env"
    } else {
        ""
    }
}

#[cfg(test)]
mod tests {
    use crate::Config;

    #[test]
    fn the_right_command_is_named() {
        for (text, expected) in [
            (
                "// a\nprometheus.scrape \"a\" {\n}\n",
                "`ringscrape convert alloy c`",
            ),
            (
                "logging{\n  level = \"info\"\n}",
                "`ringscrape convert alloy c`",
            ),
            ("apiVersion: v1\nkind: ConfigMap\n", "Kubernetes manifest"),
            (
                "global:\n  scrape_interval: %{EVERY}\n",
                "`ringscrape convert vmagent`",
            ),
            ("a.b: {c: d}\n", "unknown key"),
        ] {
            let error = Config::parse("c".as_ref(), text, &|_| None).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
