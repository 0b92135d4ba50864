//! Shows a job's rules as YAML, and tries other `relabel_configs` on its discovered targets.

use super::trace::steps;
use crate::DiscoveredJob;
use crate::configs::yaml_text;
use crate::json::labels_object;
use ringscrape_config::ScrapeConfig;
use ringscrape_config::yaml::{self, At, Entry, Node};
use ringscrape_model::relabel::{Extension, RuleConfig, Rules};
use ringscrape_target::{Discovered, Target};
use serde_json::{Value, json};
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

pub(crate) const RULES_BYTES_MAX: u64 = 64 << 10;
/// The maximum number of changed targets that are explained, and the approximate maximum size of
/// their JSON.
const SHOWN_MAX: usize = 20;
const SHOWN_BYTES_MAX: usize = 1 << 20;

/// Reads the YAML list of rules that is to be tried in `job`.
pub(crate) fn parse_rules(text: &str, job: &ScrapeConfig) -> Result<Rules, String> {
    if text.len() as u64 > RULES_BYTES_MAX {
        return Err(format!("the rules have more than {RULES_BYTES_MAX} bytes"));
    }
    ringscrape_config::read_rules(text, job.rules.validation).map_err(|problems| {
        let shown = problems.iter().take(SHOWN_MAX).map(ToString::to_string);
        Vec::from_iter(shown).join("\n")
    })
}

/// The rules as a YAML list, without the keys that have their defaults.
pub(crate) fn as_yaml(rules: &Rules) -> String {
    let at = At::default();
    let node = |value| Node { at, value };
    let text = |text: &str| node(yaml::Value::Text(text.to_owned()));
    let default = RuleConfig::default();
    let rule = |(rule, extension): (&RuleConfig, &Extension)| {
        let unless = |value: &str, default: &str| (value != default).then(|| text(value));
        let names = |names: &Vec<String>| names.iter().map(|name| text(name)).collect();
        let sources = rule.source_labels.as_ref().map(names);
        let entry = |(key, node): (&str, Option<Node>)| {
            let key = key.to_owned();
            let key_at = at;
            let node = node?;
            Some(Entry { key, key_at, node })
        };
        let condition = Vec::from_iter(
            extension
                .condition
                .iter()
                .map(|selector| text(selector.as_str())),
        );
        let labels = extension.labels.iter();
        let labels = Vec::from_iter(labels.filter_map(|(name, to)| entry((name, Some(text(to))))));
        let keys = [
            (
                "if",
                (!condition.is_empty()).then(|| node(yaml::Value::List(condition))),
            ),
            ("action", Some(text(extension.action_name(rule)))),
            ("dialect", extension.is_vmagent.then(|| text("vmagent"))),
            ("match", unless(&extension.pattern, "")),
            (
                "labels",
                (!labels.is_empty()).then(|| node(yaml::Value::Map(labels))),
            ),
            ("source_labels", sources.map(yaml::Value::List).map(node)),
            ("separator", unless(&rule.separator, &default.separator)),
            ("regex", rule.regex.as_deref().map(text)),
            ("modulus", unless(&rule.modulus.to_string(), "0")),
            ("target_label", unless(&rule.target_label, "")),
            (
                "replacement",
                unless(&rule.replacement, &default.replacement),
            ),
        ];
        node(yaml::Value::Map(
            keys.into_iter().filter_map(entry).collect(),
        ))
    };
    match rules.is_empty() {
        true => String::new(),
        false => yaml_text(&node(yaml::Value::List(
            rules.configs().zip(rules.extensions()).map(rule).collect(),
        ))),
    }
}

/// The results of one list of relabelling rules for the targets seen so far: their keys, and their
/// number by state.
struct RelabelCounts {
    config: Arc<ScrapeConfig>,
    keys: HashSet<u64>,
    by_state: BTreeMap<&'static str, u64>,
}

/// A target's state, and either the target or the reason why it is invalid.
type RelabelledTarget = (&'static str, Option<Arc<Target>>, String);

impl RelabelCounts {
    fn new(config: Arc<ScrapeConfig>) -> Self {
        let by_state = ["active", "dropped", "invalid", "duplicate"].map(|state| (state, 0));
        Self {
            config,
            keys: HashSet::new(),
            by_state: by_state.into(),
        }
    }

    fn add(&mut self, discovered: &Discovered) -> RelabelledTarget {
        let result = match discovered.relabelled(&self.config) {
            Ok(Some(target)) => match self.keys.insert(target.common_key.0) {
                true => ("active", Some(target), String::new()),
                false => ("duplicate", Some(target), String::new()),
            },
            Ok(None) => ("dropped", None, String::new()),
            Err(reason) => ("invalid", None, reason),
        };
        *self.by_state.entry(result.0).or_default() += 1;
        result
    }
}

/// Relabels the job's discovered targets with its own rules and with `rules`, for as long as there
/// is time, and explains some of those whose result differs.
pub(crate) fn try_on_targets(
    job: &DiscoveredJob,
    rules: Rules,
    has_time: &dyn Fn() -> bool,
) -> Value {
    let tried = Arc::new(ScrapeConfig {
        relabel_configs: rules,
        ..ScrapeConfig::clone(&job.config)
    });
    let mut before = RelabelCounts::new(job.config.clone());
    let mut after = RelabelCounts::new(tried.clone());
    let mut checked = 0;
    let mut changed = 0;
    let mut shown = Vec::new();
    let mut shown_bytes = 0;
    let all = job.groups.iter().flat_map(|group| group.discovered());
    for discovered in all.take_while(|_| has_time()) {
        checked += 1;
        let was = before.add(&discovered);
        let is = after.add(&discovered);
        let effect = |(state, target, _): &RelabelledTarget| {
            let settings = |target: &Arc<Target>| {
                (
                    target.common_key,
                    target.interval_ms,
                    target.timeout_ms,
                    target.histograms,
                )
            };
            (*state, target.as_ref().map(settings))
        };
        if effect(&was) == effect(&is) {
            continue;
        }
        changed += 1;
        if shown.len() < SHOWN_MAX && shown_bytes < SHOWN_BYTES_MAX {
            let labels = discovered.labels(&tried);
            let one = json!({
                "address": labels.get("__address__"),
                "discoveredLabels": labels_object(labels.iter()),
                "steps": steps(&tried.relabel_configs, &labels),
                "before": describe(&was),
                "after": describe(&is),
            });
            shown_bytes += one.to_string().len();
            shown.push(one);
        }
    }
    json!({
        "discovered": job.groups.iter().map(|group| group.target_count()).sum::<usize>(),
        "checked": checked,
        "changed": changed,
        "before": before.by_state,
        "after": after.by_state,
        "targets": shown,
    })
}

fn describe((state, target, reason): &RelabelledTarget) -> Value {
    json!({
        "state": state,
        "reason": reason,
        "url": target.as_ref().map(|target| &target.scrape_url),
        "labels": target.as_ref().map(|target| labels_object(target.labels.iter())),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringscrape_config::read_rules;
    use ringscrape_model::names::Validation;

    #[test]
    fn rules_are_read_back_from_their_yaml() {
        let some = r#"[
            {source_labels: [a, "b c"], separator: "", regex: "x: \\d\n#", target_label: t},
            {action: hashmod, source_labels: [a], modulus: 3, target_label: "null"},
            {action: labeldrop, regex: ""},
            {if: [a, '{b="c"}'], dialect: vmagent, target_label: a, replacement: "{{b}}"},
            {action: graphite, match: "a.*", labels: {b: $1, c: ""}},
            {source_labels: [], target_label: a, replacement: ""}]"#;
        for text in [some, ""] {
            let rules = read_rules(text, Validation::Utf8).unwrap();
            assert_eq!(read_rules(&as_yaml(&rules), Validation::Utf8), Ok(rules));
        }
    }
}
