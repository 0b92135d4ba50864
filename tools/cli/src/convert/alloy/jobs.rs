//! Converts an Alloy `prometheus.scrape` block and its target sources to `scrape_configs`.
//!
//! A job has one list of rules, so sources that are relabelled differently become separate jobs
//! with the same `job` label.

use super::built_in;
use super::pipeline::{self, Chain};
use super::settings::Components;
use super::value::{Component, Value};
use crate::convert::tree::{Mapping, as_text, list, rule_matching, set_label, text};
use ringscrape_config::yaml::Node;
use std::collections::BTreeSet;

/// Target labels that come from a job's settings: the label, its key, and the default.
const JOB_LABELS: [(&str, &str, &str); 4] = [
    ("__scheme__", "scheme", "http"),
    ("__metrics_path__", "metrics_path", "/metrics"),
    ("__scrape_interval__", "scrape_interval", "1m"),
    ("__scrape_timeout__", "scrape_timeout", "10s"),
];
/// Kinds of discovery that Prometheus does not have.
const ALLOY_ONLY: [&str; 2] = ["consulagent", "process"];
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
    scrape: &'a Component,
    names: &mut BTreeSet<String>,
) -> Result<Vec<Mapping>, String> {
    let mut template = Mapping::default().with("job_name", text(&scrape.id));
    for entry in components.settings(scrape).entries() {
        template.set(&entry.key, entry.node.clone());
    }
    template.set_default("fallback_scrape_protocol", "PrometheusText0.0.4");
    template.set_default("metric_name_validation_scheme", "legacy");
    let mut groups: Vec<(Chain, Mapping)> = Vec::new();
    let sources = pipeline::sources(components, scrape)?;
    if sources.is_empty() {
        components
            .report
            .not_needed(&format!("{}, which has no targets", scrape.place));
    }
    for (value, chain) in sources {
        match source(components, value, &chain) {
            Ok((key, node)) => match groups.iter_mut().find(|(known, _)| *known == chain) {
                Some((_, job)) => job.append(&key, vec![node]),
                None => groups.push((chain, template.clone().with(&key, list(vec![node])))),
            },
            Err(reason) => components
                .report
                .not_converted(&format!("{}: `targets`", scrape.place), &reason),
        }
    }
    let label = template.text("job_name").unwrap_or(&scrape.id);
    let mut jobs = Vec::new();
    for (chain, mut job) in groups {
        let mut name = label.to_owned();
        let mut number = 1;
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
fn source<'a>(
    components: &mut Components<'a>,
    value: &Value,
    chain: &Chain<'a>,
) -> Result<(String, Node), String> {
    let mut labels = match (value, components.referenced(value)) {
        (_, Some(exporter)) if built_in::is_exporter(exporter) => {
            built_in::target(components, exporter, chain.sets_label("instance"))?
        }
        (_, Some(other)) => return discovery(components, other),
        (Value::Object(_), _) => Mapping::of(&value.to_node()?).unwrap_or_default(),
        (Value::Unknown(reason), _) => return Err(reason.clone()),
        _ => return Err("they are read at run time: list them in `file_sd_configs`".to_owned()),
    };
    let address = labels.take("__address__");
    // Targets of a probe may have `address` instead.
    let address = address.or_else(|| {
        labels
            .get("address")
            .filter(|_| chain.has_prober())
            .cloned()
    });
    let address = address.ok_or("a target has no `__address__`")?;
    let mut group = Mapping::default().with("targets", list(vec![address]));
    if !labels.entries().is_empty() {
        group.set("labels", labels.into_node());
    }
    Ok(("static_configs".to_owned(), group.into_node()))
}

fn discovery<'a>(
    components: &mut Components<'a>,
    block: &'a Component,
) -> Result<(String, Node), String> {
    let kind = block.name.strip_prefix("discovery.");
    let kind = kind.filter(|kind| !ALLOY_ONLY.contains(kind));
    let kind = kind.ok_or_else(|| format!("only Alloy has the targets of {}", block.id))?;
    let mut settings = components.settings(block);
    if kind == "kubelet" {
        let note = "the node's pods are read from the API server: set NODE_NAME, and allow the \
                    service account to list and watch pods";
        components.report.note(&block.place, note);
        let mut pods = Mapping::default().with("role", text("pod"));
        pods.set("own_node", text("true"));
        if let Some(names) = settings.take("namespaces") {
            pods.set_path(&["namespaces", "names"], names);
        }
        return Ok(("kubernetes_sd_configs".to_owned(), pods.into_node()));
    }
    for (name, method) in AZURE_METHODS.iter().filter(|_| kind == "azure") {
        if let Some(inner) = settings.take(name).as_ref().and_then(Mapping::of) {
            settings.set("authentication_method", text(method));
            for entry in inner.entries() {
                settings.set(&entry.key, entry.node.clone());
            }
        }
    }
    Ok((format!("{kind}_sd_configs"), settings.into_node()))
}

/// Prometheus sets `label` to `preset` before relabelling, whereas Alloy sets it to `wanted` after
/// relabelling if it is still empty. Where the results can differ, this adds relabelling rules that
/// reproduce Alloy's.
fn defer_default(rules: &mut Vec<Node>, label: &str, preset: &str, wanted: &str) {
    let mut must_clear = preset != wanted;
    let mut may_be_empty = false;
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
            set_label(
                rule_matching(label, &regex_syntax::escape(preset)),
                label,
                "",
            ),
        );
    }
    if must_clear || may_be_empty {
        rules.push(set_label(rule_matching(label, ""), label, wanted));
    }
}
