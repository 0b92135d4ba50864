//! Parses and compiles relabelling rules.

use super::section::{Fields, Problems, Section, key, one_of};
use super::yaml::{Node, Value};
use ringscrape_model::names::Validation;
use ringscrape_model::relabel::{Action, Extension, ExtraAction, RuleConfig, Rules};
use ringscrape_model::selector::Selector;

/// `relabel_configs[]`, `metric_relabel_configs[]`, `write_relabel_configs[]`.
pub(crate) const RULE: Section = Section::new(
    "relabel_configs[]",
    &[
        key("source_labels", "list of label names", "none")
            .doc("Their values, joined, are the input."),
        key("separator", "text", "`;`").doc("Placed between the joined values."),
        key("regex", "RE2 expression, or list of alternatives", "`(.*)`")
            .doc("What the whole input must match; `.` matches a newline too."),
        key("modulus", "count", "0").doc("Divisor of `hashmod`."),
        key("target_label", "label name", "none")
            .doc("Where the result goes; `replace` expands `$1`, `${1}` and `$name` in it."),
        key("replacement", "text", "`$1`")
            .doc("The result of `replace`, and the new label name for `labelmap`."),
        key(
            "action",
            "`replace`, `keep`, `drop`, `keepequal`, `dropequal`, `hashmod`, `labelmap`, \
             `labeldrop`, `labelkeep`, `lowercase`, `uppercase`, or [one of \
             vmagent](vmagent.md#rules); in any case",
            "`replace`",
        )
        .doc("What the rule does."),
        key("if", "selector, or list of them", "none").doc(
            "The rule applies only where [one matches](vmagent.md#rules); `keep` and \
             `keep_metrics` drop the rest.",
        ),
        key("dialect", "`prometheus` or `vmagent`", "`prometheus`").doc(
            "With `vmagent`, `replace` fills in `{{label}}` and `hashmod` [has vmagent's \
             hash](vmagent.md#rules).",
        ),
        key("match", "pattern", "none").doc("For `graphite`: the metric name, with `*` for parts."),
        key("labels", "mapping of texts", "none")
            .doc("For `graphite`: the labels to set, with `$1` for the first `*`."),
    ],
);

/// Reads and compiles the rules under `name`.
pub(crate) fn rules(fields: &Fields<'_>, name: &str, validation: Validation) -> Rules {
    let items = fields.list(name).unwrap_or_default();
    let configs = items
        .iter()
        .map(|item| rule(item, fields.problems))
        .collect();
    Rules::with_extensions(configs, validation).unwrap_or_else(|error| {
        let at = items.get(error.index).map_or(fields.at, |item| item.at);
        fields.refuse_at(at, format!("`{name}` {error}"));
        Rules::default()
    })
}

fn rule(node: &Node, problems: &Problems) -> (RuleConfig, Extension) {
    if matches!(node.value, Value::Null) {
        problems.add(node.at, "empty relabelling rule");
    }
    let fields = Fields::new(node, &RULE, problems);
    let text = |name: &str| fields.text(name).map(str::to_owned);
    let default = RuleConfig::default();
    let extra = fields.text("action").and_then(ExtraAction::parse);
    let action = fields.text("action").map(|name| {
        let known = Action::parse(name).or(extra.map(ExtraAction::closest_prometheus_action));
        known.unwrap_or_else(|| {
            let names = Action::ALL.iter().map(|(_, name)| *name);
            let allowed = one_of(names.chain(ExtraAction::ALL.iter().map(|(_, name)| *name)));
            fields.refuse(
                "action",
                format!("`action`: {name:?} is not allowed here; give {allowed}"),
            );
            // Treat an unknown action as `keep`, which needs no other key, so that no second
            // problem is reported.
            Action::Keep
        })
    });
    let config = RuleConfig {
        source_labels: fields.texts("source_labels"),
        separator: text("separator").unwrap_or(default.separator),
        regex: one_or_more(&fields, "regex").map(|all| all.join("|")),
        modulus: fields.count("modulus").unwrap_or(default.modulus),
        target_label: text("target_label").unwrap_or(default.target_label),
        replacement: text("replacement").unwrap_or(default.replacement),
        action: action.unwrap_or(default.action),
    };
    let dialects = [(false, "prometheus"), (true, "vmagent")];
    let extension = Extension {
        condition: condition(&fields),
        action: extra,
        is_vmagent: fields.choice("dialect", &dialects).unwrap_or(false),
        pattern: text("match").unwrap_or_default(),
        labels: graphite_labels(&fields),
    };
    (config, extension)
}

/// Reads a text or a list of texts.
fn one_or_more(fields: &Fields<'_>, name: &str) -> Option<Vec<String>> {
    match fields.node(name)?.value {
        Value::List(_) => fields.texts(name),
        _ => fields.text(name).map(|text| vec![text.to_owned()]),
    }
}

fn condition(fields: &Fields<'_>) -> Vec<Selector> {
    let parse = |text: &String| {
        let refuse = |error| fields.refuse("if", format!("`if`: {error}"));
        Selector::parse(text).map_err(refuse).ok()
    };
    let texts = one_or_more(fields, "if").unwrap_or_default();
    texts.iter().filter_map(parse).collect()
}

/// An empty template is kept, since it removes its label.
fn graphite_labels(fields: &Fields<'_>) -> Vec<(String, String)> {
    let entries = fields.map("labels").iter();
    let pairs = entries.map(|entry| {
        let template = match &entry.node.value {
            Value::Text(text) => text.as_str(),
            Value::Null => "",
            _ => {
                let message = format!("`labels`: {:?} must be a text", entry.key);
                fields.refuse_at(entry.node.at, message);
                ""
            }
        };
        (entry.key.clone(), template.to_owned())
    });
    pairs.collect()
}
