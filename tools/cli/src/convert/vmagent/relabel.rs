//! Converts relabelling rules: those that mean something else in Prometheus get `dialect: vmagent`.

use crate::convert::tree::{Mapping, as_text, list, text};
use ringscrape_api::configs::yaml_text;
use ringscrape_config::read_rules;
use ringscrape_config::yaml::{Node, Value};
use ringscrape_model::names::Validation;

pub(super) fn convert(rules: Vec<Node>) -> Vec<Node> {
    let convert = |node: Node| match Mapping::of(&node) {
        Some(rule) => convert_rule(&rule).into_node(),
        None => node,
    };
    rules.into_iter().map(convert).collect()
}

fn convert_rule(given: &Mapping) -> Mapping {
    let mut rule = Mapping::default();
    for entry in given.entries() {
        // In vmagent a key without a value has its default, and in Prometheus it is empty.
        let is_default = match &entry.node.value {
            Value::Null => true,
            Value::Text(text) => text.is_empty() && entry.key == "action",
            _ => false,
        };
        if !is_default {
            rule.set(&entry.key, entry.node.clone());
        }
    }
    let action = rule
        .text("action")
        .unwrap_or("replace")
        .to_ascii_lowercase();
    let replacement = rule.text("replacement").unwrap_or("$1");
    let alternatives = rule.list("regex");
    // vmagent adds a capture group to an expression that matches everything.
    let lacks_group = alternatives.iter().filter_map(as_text).any(|regex| {
        regex.contains(".*") && !regex.contains("(.*)") && !regex.contains(char::is_alphanumeric)
    });
    let uses_group = replacement.contains('$') && ["replace", "labelmap"].contains(&&*action);
    let alone = yaml_text(&list(vec![rule.clone().into_node()]));
    if action == "hashmod"
        || (action == "replace" && replacement.contains("{{"))
        || (lacks_group && uses_group)
        || read_rules(&alone, Validation::Utf8).is_err()
    {
        rule.set("dialect", text("vmagent"));
    }
    rule
}

/// Like [`convert`], for rules after which vmagent removes the labels that begin with `__`.
pub(super) fn convert_for_sending(rules: Vec<Node>) -> Vec<Node> {
    let mut rules = convert(rules);
    let written = rules
        .iter()
        .filter_map(|rule| as_text(rule.child("target_label")?));
    let is_temporary = |name: &&str| {
        name.starts_with("__") && *name != "__name__" && Validation::Legacy.allows_label(name)
    };
    let temporary = Vec::from_iter(written.filter(is_temporary).map(text));
    if !temporary.is_empty() {
        let rule = Mapping::default().with("action", text("labeldrop"));
        rules.push(rule.with("regex", list(temporary)).into_node());
    }
    rules
}

/// The rules that do what `-usePromCompatibleNaming` does.
pub(super) fn compatible_naming() -> Vec<Node> {
    let rule = |action, regex| {
        Mapping::default()
            .with("action", text(action))
            .with("regex", text(regex))
            .with("replacement", text("_"))
    };
    let of_metric = rule("replace_all", "[^a-zA-Z0-9_:]")
        .with("source_labels", list(vec![text("__name__")]))
        .with("target_label", text("__name__"));
    vec![
        of_metric.into_node(),
        rule("labelmap_all", "[^a-zA-Z0-9_]").into_node(),
    ]
}
