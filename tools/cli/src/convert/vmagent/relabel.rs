//! Converts relabelling rules with vmagent's extensions to Prometheus rules.
//!
//! An extension without an equivalent stays in its rule, so that the configuration parser reports
//! it by name.

use crate::convert::report::Report;
use crate::convert::tree::{Mapping, as_text, list, text};
use ringscrape_engine::config::yaml::Node;

pub(super) fn convert(rules: Vec<Node>, report: &mut Report) -> Vec<Node> {
    let convert = |node: Node| match Mapping::of(&node) {
        Some(rule) => convert_rule(rule, node.at.line, report).into_node(),
        None => node,
    };
    rules.into_iter().map(convert).collect()
}

fn convert_rule(mut rule: Mapping, line: u64, report: &mut Report) -> Mapping {
    let alternatives = rule.list("regex");
    let alternatives: Option<Vec<&str>> = alternatives.iter().map(as_text).collect();
    if let Some(alternatives) = alternatives.filter(|all| !all.is_empty()) {
        rule.set("regex", text(&alternatives.join("|")));
    }
    let action = rule.text("action").unwrap_or_default().to_ascii_lowercase();
    match (action.split_once('_'), &rule.list("source_labels")[..]) {
        (Some((verb @ ("keep" | "drop"), "metrics")), []) => {
            rule.set("action", text(verb));
            rule.set("source_labels", list(vec![text("__name__")]));
        }
        (Some((verb @ ("keep" | "drop"), "if_equal")), [first, second]) => {
            rule.set("action", text(&format!("{verb}equal")));
            rule.set("source_labels", list(vec![first.clone()]));
            rule.set("target_label", second.clone());
        }
        _ => {}
    }
    let place = format!("the relabelling rule in line {line}");
    if rule.get("if").is_some() {
        report.lost(&place, "rewrite `if` with `source_labels` and `regex`");
    }
    if let Some(template) = rule.text("replacement").filter(|text| text.contains("{{")) {
        rule.mark_unconverted("replacement", text(template));
        report.lost(&place, "rewrite `{{label}}` with `source_labels` and `$1`");
    }
    rule
}
