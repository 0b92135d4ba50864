//! Adjusts converted aggregation rules so that they produce the same series as in vmagent, and
//! reports the rules for which that is impossible.
//!
//! vmagent's rules see the external labels, and all series that relabelling has made equal.

use crate::convert::report::Report;
use crate::convert::tree::{Mapping, as_text, rule_matching, set_label};
use ringscrape_config::yaml::{Node, Value};
use ringscrape_model::relabel::shaping::{AggregationRule, Output};
use ringscrape_model::selector::Selector;

/// Adjusts the aggregation of each endpoint. Call this before the endpoints get other
/// `write_relabel_configs`.
pub(super) fn preserve_results(endpoints: &mut [Mapping], config: &Mapping, report: &mut Report) {
    let labels = config
        .get("global")
        .and_then(|node| node.child("external_labels"));
    let labels = labels.and_then(Mapping::of).unwrap_or_default();
    let mut has_rules = false;
    for endpoint in endpoints {
        let aggregation = endpoint.get("aggregation").and_then(Mapping::of);
        let aggregation = aggregation.unwrap_or_default();
        for (index, rule) in aggregation.list("rules").iter().enumerate() {
            let mut rule = Mapping::of(rule).unwrap_or_default();
            if rule.get("drop_input_labels").is_none() {
                rule.append("drop_input_labels", aggregation.list("drop_input_labels"));
            }
            let name = rule
                .text("name")
                .map_or((index + 1).to_string(), str::to_owned);
            for label in labels.entries() {
                match without_label(&rule, &label.key) {
                    Ok(more) => endpoint.append("write_relabel_configs", Vec::from_iter(more)),
                    Err(reason) => {
                        report.not_converted(&format!("aggregation rule {name}"), &reason)
                    }
                }
            }
            has_rules = true;
        }
    }
    let jobs = config.list("scrape_configs");
    for job in jobs.iter().filter_map(Mapping::of).filter(|_| has_rules) {
        let rules = job.list("metric_relabel_configs");
        if rules
            .iter()
            .filter_map(Mapping::of)
            .any(|rule| may_merge_series(&rule))
        {
            report.not_converted(
                &format!(
                    "aggregation of job {}",
                    job.text("job_name").unwrap_or_default()
                ),
                "its `metric_relabel_configs` may make series equal, of which only the first \
                 counts: move those steps to the rules' `input_relabel_configs`",
            );
        }
    }
}

/// The relabelling step that removes an external label from a rule's output, if vmagent's output
/// does not have that label.
fn without_label(rule: &Mapping, label: &str) -> Result<Option<Node>, String> {
    let selectors = sorted_texts(rule, "match");
    let is_matched =
        |text: &String| Selector::parse(text).is_ok_and(|selector| selector.reads(label));
    let relabels = |key| rule.get(key).is_some_and(|node| mentions(node, label));
    if selectors.iter().any(is_matched)
        || relabels("input_relabel_configs")
        || relabels("output_relabel_configs")
    {
        return Err(format!(
            "it reads the external label `{label}`, which is added only to its results: write the \
             rule without it"
        ));
    }
    let names = AggregationRule {
        interval_text: rule.text("interval").unwrap_or_default().to_owned(),
        by: sorted_texts(rule, "by"),
        without: sorted_texts(rule, "without"),
        ..AggregationRule::default()
    };
    let has = |names: &[String]| names.iter().any(|name| name == label);
    let is_grouped_by = (names.by.is_empty() || has(&names.by)) && !has(&names.without);
    if is_grouped_by && !has(&sorted_texts(rule, "drop_input_labels")) {
        return Ok(None);
    }
    let keeps_names = rule.text("keep_metric_names") == Some("true");
    let renames = rule.get("output_relabel_configs");
    if keeps_names || renames.is_some_and(|node| mentions(node, "__name__")) {
        return Err(format!(
            "its results gain the external label `{label}`: drop it from them in \
             `write_relabel_configs`"
        ));
    }
    let suffix = names.result_name("", Output::Sum);
    let start = regex_syntax::escape(suffix.trim_end_matches(Output::Sum.name()));
    let outputs = sorted_texts(rule, "outputs");
    let outputs = Vec::from_iter(outputs.iter().filter_map(|output| output.split('(').next()));
    let of_rule = rule_matching("__name__", &format!(".*{start}({})", outputs.join("|")));
    Ok(Some(set_label(of_rule, label, "")))
}

/// The texts of a list, sorted.
fn sorted_texts(rule: &Mapping, key: &str) -> Vec<String> {
    let mut sorted_texts =
        Vec::from_iter(rule.list(key).iter().filter_map(as_text).map(str::to_owned));
    sorted_texts.sort_unstable();
    sorted_texts.dedup();
    sorted_texts
}

fn mentions(node: &Node, label: &str) -> bool {
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
    match &node.value {
        Value::Null => false,
        Value::Text(text) => text.split(is_separator).any(|word| word == label),
        Value::List(items) => items.iter().any(|item| mentions(item, label)),
        Value::Map(entries) => entries.iter().any(|entry| mentions(&entry.node, label)),
    }
}

/// Whether a relabelling step removes or rewrites a label that may tell series apart.
fn may_merge_series(step: &Mapping) -> bool {
    let action = step.text("action").unwrap_or_default().to_lowercase();
    let is_source = |label| {
        sorted_texts(step, "source_labels")
            .iter()
            .any(|source| source == label)
    };
    let is_rewritten = |label| label != "__name__" && is_source(label);
    ["labeldrop", "labelkeep"].contains(&&*action)
        || step.text("replacement") == Some("")
        || step.text("target_label").is_some_and(is_rewritten)
}
