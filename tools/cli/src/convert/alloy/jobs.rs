//! Converts an Alloy `prometheus.scrape` block and its target sources to `scrape_configs`.
//!
//! A job has one list of rules, so sources that are relabelled differently become separate jobs
//! with the same `job` label.

use super::pipeline::{self, Chain};
use super::settings::Components;
use super::syntax::{Block, Expression};
use crate::convert::tree::{Mapping, as_text, list, matching, set_label, text};
use ringscrape_engine::config::yaml::Node;
use std::collections::BTreeSet;

/// Target labels that come from a job's settings: the label, its key, and the default.
const JOB_LABELS: [(&str, &str, &str); 4] = [
    ("__scheme__", "scheme", "http"),
    ("__metrics_path__", "metrics_path", "/metrics"),
    ("__scrape_interval__", "scrape_interval", "1m"),
    ("__scrape_timeout__", "scrape_timeout", "10s"),
];
/// Kinds of discovery that Prometheus does not have.
const ALLOY_ONLY: [&str; 3] = ["consulagent", "kubelet", "process"];
/// The blocks of `discovery.azure`, each with its `authentication_method`.
const AZURE_METHODS: [(&str, &str); 4] = [
    ("oauth", "OAuth"),
    ("managed_identity", "ManagedIdentity"),
    ("sdk_auth", "SDK"),
    ("workload_identity", "WorkloadIdentity"),
];

/// Converts one scrape block to jobs. `names` holds the job names in use, and the new ones are
/// added to it.
pub(super) fn convert<'a>(
    components: &mut Components<'a>,
    scrape: &'a Block,
    names: &mut BTreeSet<String>,
) -> Result<Vec<Mapping>, String> {
    let mut template = Mapping::default().with("job_name", text(&scrape.id));
    for entry in components.settings(scrape).entries() {
        if as_text(&entry.node) != Some("") {
            template.set(&entry.key, entry.node.clone());
        }
    }
    template.set_default("fallback_scrape_protocol", "PrometheusText0.0.4");
    template.set_default("metric_name_validation_scheme", "legacy");
    let mut groups: Vec<(Chain, Mapping)> = Vec::new();
    for (expression, chain) in pipeline::sources(components, scrape)? {
        match source(components, expression) {
            Ok((key, node)) => match groups.iter_mut().find(|(known, _)| *known == chain) {
                Some((_, job)) => job.append(&key, vec![node]),
                None => groups.push((chain, template.clone().with(&key, list(vec![node])))),
            },
            Err(reason) => components
                .report
                .lost(&format!("{}: `targets`", scrape.place), &reason),
        }
    }
    if groups.is_empty() {
        components
            .report
            .lost(&scrape.place, "it is left without targets");
    }
    let label = template.text("job_name").unwrap_or(&scrape.id);
    let mut jobs = Vec::new();
    for (chain, mut job) in groups {
        let (mut name, mut number) = (label.to_owned(), 1);
        while !names.insert(name.clone()) {
            number += 1;
            name = format!("{label}/{number}");
        }
        let mut rules = chain.rules(components);
        defer_default(&mut rules, "job", &name, label);
        for (label, key, default) in JOB_LABELS {
            let value = job.text(key).unwrap_or(default);
            defer_default(&mut rules, label, value, value);
        }
        job.set("job_name", text(&name));
        job.append("relabel_configs", rules);
        jobs.push(job);
    }
    Ok(jobs)
}

/// Converts one target source. Returns the job key that it belongs under, such as `static_configs`,
/// and its entry.
fn source(
    components: &mut Components<'_>,
    expression: &Expression,
) -> Result<(String, Node), String> {
    if let Some(block) = components.referenced(expression)
        && let Some(kind) = block.name.strip_prefix("discovery.")
        && !ALLOY_ONLY.contains(&kind)
    {
        let mut settings = components.settings(block);
        for (name, method) in AZURE_METHODS.iter().filter(|_| kind == "azure") {
            if let Some(inner) = settings.take(name).as_ref().and_then(Mapping::of) {
                settings.set("authentication_method", text(method));
                for entry in inner.entries() {
                    settings.set(&entry.key, entry.node.clone());
                }
            }
        }
        return Ok((format!("{kind}_sd_configs"), settings.into_node()));
    }
    let mut labels = Mapping::of(&components.evaluate(expression)?).unwrap_or_default();
    let address = labels
        .take("__address__")
        .ok_or("a target has no `__address__`")?;
    let mut group = Mapping::default().with("targets", list(vec![address]));
    if !labels.entries().is_empty() {
        group.set("labels", labels.into_node());
    }
    Ok(("static_configs".to_owned(), group.into_node()))
}

/// Prometheus sets `label` to `preset` before relabelling, whereas Alloy sets it to `wanted` after
/// relabelling if it is still empty. Where the results can differ, this adds relabelling rules that
/// reproduce Alloy's.
fn defer_default(rules: &mut Vec<Node>, label: &str, preset: &str, wanted: &str) {
    let (mut must_clear, mut may_be_empty) = (preset != wanted, false);
    for rule in rules.iter().filter_map(Mapping::of) {
        must_clear |= rule
            .list("source_labels")
            .iter()
            .any(|source| as_text(source) == Some(label));
        may_be_empty |= rule.text("target_label") == Some(label)
            || matches!(rule.text("action"), Some("labelkeep" | "labeldrop"));
    }
    if must_clear {
        rules.insert(
            0,
            set_label(matching(label, &regex_syntax::escape(preset)), label, ""),
        );
    }
    if must_clear || may_be_empty {
        rules.push(set_label(matching(label, ""), label, wanted));
    }
}
