//! Suggests the relabelling rule that drops the series of one row of a cardinality report.
//!
//! For a label it offers to drop the series that have it. Removing only the label would make
//! series collide, and all but the first of each would be lost unnoticed.

use ringscrape_shard::internal::cardinality::{GroupBy, Question, Row, Stage};
use ringscrape_target::CompactTarget;
use serde::Serialize;
use serde_json::Value;
use std::fmt::Write;

/// A rule, where to put it, and what it does.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct DropRule {
    /// The job that needs it; `None` for all that have such series.
    job: Option<String>,
    /// `relabel_configs` or `metric_relabel_configs`.
    section: &'static str,
    /// Whether the rule must be `first` or `last` in that section.
    position: &'static str,
    /// The rule, as a YAML list item.
    yaml: String,
    /// How many series would no longer be sent.
    saves: u64,
}

/// The rule for `row`, if one saves anything. `target` is the one that the request or the row
/// selects.
pub(super) fn drop_rule(
    request: &Question,
    row: &Row,
    target: Option<&CompactTarget>,
) -> Option<DropRule> {
    if row.is_shortened
        || request.by == GroupBy::Change
        || request.by == GroupBy::Target && target.is_none()
    {
        return None;
    }
    let own = |by: GroupBy| (request.by == by).then_some(row.name.as_str());
    let mut conditions = Vec::new();
    let metric = own(GroupBy::Metric).or(request.metric.as_deref());
    conditions.extend(metric.map(|metric| ("__name__", literal_regex(metric))));
    let value = own(GroupBy::Value).map_or(".+".to_owned(), literal_regex);
    conditions.extend(request.label.as_deref().map(|label| (label, value)));
    let label = own(GroupBy::Label).filter(|label| Some(*label) != request.label.as_deref());
    conditions.extend(label.map(|label| (label, ".+".to_owned())));

    let is_for_series = !conditions.is_empty();
    match target {
        Some(target) => conditions.extend(target_conditions(target, is_for_series)),
        None if is_for_series => {}
        None => conditions.push(("__address__", ".*".to_owned())),
    }
    let (names, patterns): (Vec<_>, Vec<_>) = conditions.into_iter().unzip();
    let names = Vec::from_iter(names.into_iter().map(name));
    let job = target.map(|target| target.scrape_config.job_name.as_str());
    let job = job.or(own(GroupBy::Job)).or(request.job.as_deref());
    let (section, saves) = match is_for_series {
        true => ("metric_relabel_configs", row.counts.kept),
        false => ("relabel_configs", row.counts.written()),
    };
    (saves > 0).then(|| DropRule {
        job: job.map(str::to_owned),
        section,
        position: match is_for_series && request.stage == Stage::Before {
            true => "first",
            false => "last",
        },
        yaml: format!(
            "- source_labels: [{}]\n  regex: '{}'\n  action: drop\n",
            names.join(", "),
            patterns.join(";").replace('\'', "''")
        ),
        saves,
    })
}

/// The conditions that select a target among those of its job, in rules for series or for targets.
fn target_conditions(target: &CompactTarget, is_for_series: bool) -> Vec<(&str, String)> {
    let labels = target.labels.iter().filter(|(name, _)| *name != "job");
    let mut conditions = Vec::from_iter(labels.map(|(name, value)| (name, literal_regex(value))));
    let is_default = target.labels.get("instance") == target.url_parts().authority;
    if !is_for_series {
        // The replica's label, and an `instance` that is the address, are set after the rules.
        conditions.retain(|(name, _)| *name != target.scrape_config.replica_label);
        for (name, _) in conditions.iter_mut().filter(|_| is_default) {
            if *name == "instance" {
                *name = "__address__";
            }
        }
    }
    conditions
}

/// A regular expression that matches only `text`, and has no character that is special in YAML.
fn literal_regex(text: &str) -> String {
    let mut pattern = String::new();
    for character in text.chars() {
        match character {
            _ if r"\.+*?()|[]{}^$".contains(character) => pattern.extend(['\\', character]),
            ' '..='~' => pattern.push(character),
            _ if character.is_alphanumeric() => pattern.push(character),
            _ => drop(write!(pattern, "\\x{{{:x}}}", u32::from(character))),
        }
    }
    pattern
}

/// A label's name in YAML.
fn name(text: &str) -> String {
    let is_plain = text
        .bytes()
        .all(|byte| byte.is_ascii_lowercase() || byte == b'_');
    match is_plain && !["null", "true", "false"].contains(&text) {
        true => text.to_owned(),
        false => Value::from(text).to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use ringscrape_model::labels::{Labels, LabelsBuilder};
    use ringscrape_model::relabel::Verdict;
    use ringscrape_shard::internal::cardinality::Counts;

    proptest! {
        #[test]
        fn the_rule_for_a_value_drops_that_value_alone(
            label in "[ -~é]{1,6}".prop_filter("reserved", |name| !name.starts_with("__")),
            value in "(?s).{1,12}",
        ) {
            let request = Question {
                by: GroupBy::Value,
                metric: Some("a.b".to_owned()),
                label: Some(label.clone()),
                ..Question::default()
            };
            let counts = Counts { kept: 3, automatic: 2, dropped: 1 };
            let row = Row { name: value.clone(), counts, ..Row::default() };
            let rule = drop_rule(&request, &row, None).unwrap();
            prop_assert_eq!(rule.saves, 3);
            let yaml = rule.yaml.trim_end().replace('\n', "\n  ");
            let text = format!("scrape_configs:\n- job_name: a\n  {}:\n  {yaml}", rule.section);
            let config = ringscrape_config::Config::parse("c.yml".as_ref(), &text, &|_| None);
            let job = config.unwrap().scrape_configs[0].clone();
            let verdict = |metric: &str, value: &str| {
                let labels = Labels::from_pairs([("__name__", metric), (&label, value)]);
                job.rules.metric_relabel_configs.apply(&mut LabelsBuilder::from(&labels))
            };
            prop_assert_eq!(verdict("a.b", &value), Verdict::Drop);
            prop_assert_eq!(verdict("a_b", &value), Verdict::Keep);
            prop_assert_eq!(verdict("a.b", &format!("{value}x")), Verdict::Keep);
        }
    }
}
