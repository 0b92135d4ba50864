//! Defines and validates the keys of `kubernetes_monitors`.

use super::{classes, files, limits};
use crate::keys::{COMMON, check_common};
use crate::objects::resource::Resource;
use crate::selector::{LABEL_EXAMPLE, is_label_selector, is_name};
use ringscrape_discovery::prelude::*;
use std::collections::BTreeSet;

const MONITOR_KEYS: &[Key] = &[
    key("enabled", Type::Flag, "true").doc("Whether objects are read."),
    key("kinds", Type::Texts, "")
        .doc("Only some of `ServiceMonitor`, `PodMonitor`, `Probe` and `ScrapeConfig`."),
    key("label_selector", Type::Text, "").doc("Only objects that this label selector matches."),
    key("namespace_selector", Type::Text, "")
        .doc("Only objects in the namespaces that this label selector matches."),
    key("kind_selectors", Type::List(PER_KIND_KEYS), "")
        .doc("Other values of `label_selector` and `namespaces` for single kinds."),
    key(
        "service_discovery_role",
        Type::Choice(&["endpoints", "endpointslice"]),
        "endpoints",
    )
    .doc("The role of a ServiceMonitor that sets none."),
    key("refresh_interval", Type::Duration, "1m").doc(
        "How often Secrets and ConfigMaps are read again if they may not be watched, and how long \
         a deleted one stays in use.",
    ),
    key("allowed_files", Type::List(files::KEYS), "").doc(
        "The files that objects may name, and so can have sent anywhere. An item may be just the \
         path.",
    ),
    key("scrape_classes", Type::List(classes::KEYS), "")
        .doc("Settings that an object takes by naming them in `scrapeClass`."),
    key("yielding_jobs", Type::List(YIELDING_JOB_KEYS), "")
        .doc("Jobs that leave out a target while an object's job has the same one."),
];

const PER_KIND_KEYS: &[Key] = &[
    key(
        "kind",
        Type::Choice(&["ServiceMonitor", "PodMonitor", "Probe", "ScrapeConfig"]),
        REQUIRED,
    )
    .doc("The kind of object."),
    key("label_selector", Type::Text, "").doc("If set, used for this kind."),
    key("namespaces", Type::Texts, "").doc("If set, where to look for this kind."),
];

const YIELDING_JOB_KEYS: &[Key] = &[
    key("job", Type::Text, REQUIRED).doc("The name of the job."),
    key("namespaces", Type::Texts, "").doc("It yields only to the objects of these namespaces."),
];

pub(crate) const SCHEMA: Schema = Schema {
    name: ringscrape_config::sd::MONITORS,
    about: "A key at the top of the file: jobs from the Prometheus Operator's objects; see \
            [Kubernetes](kubernetes.md).",
    keys: &[MONITOR_KEYS, limits::KEYS, COMMON],
    http: Http::All,
    check,
};

/// The kinds of objects that are read.
pub(super) fn kinds(settings: &Settings) -> Vec<Resource> {
    let names = settings.texts("kinds");
    let mut kinds = Resource::MONITORS.to_vec();
    kinds.retain(|kind| {
        names.is_empty()
            || names
                .iter()
                .any(|name| name.eq_ignore_ascii_case(kind.name()))
    });
    if settings.flag("own_node") {
        // Targets of Probes and ScrapeConfigs are not tied to a node, so every node would scrape
        // them.
        kinds.retain(|kind| matches!(kind, Resource::ServiceMonitor | Resource::PodMonitor));
    }
    kinds
}

/// The label selector for `kind`, and the namespaces in which to look, given those for all kinds.
pub(super) fn selection<'a>(
    settings: &'a Settings,
    kind: Resource,
    namespaces: &'a [String],
) -> (&'a str, BTreeSet<&'a String>) {
    let mut all = settings.list("kind_selectors").iter();
    let own = all.find(|settings| settings.text("kind").eq_ignore_ascii_case(kind.name()));
    let labels = own
        .filter(|settings| settings.has("label_selector"))
        .unwrap_or(settings);
    let names = own.map(|settings| settings.texts("namespaces"));
    let names = names
        .filter(|names| !names.is_empty())
        .unwrap_or(namespaces);
    (labels.text("label_selector"), names.iter().collect())
}

fn check(entry: &Check<'_>) {
    check_common(entry);
    if kinds(entry).len() < entry.texts("kinds").len() {
        let message = "`kinds` may name ServiceMonitor and PodMonitor, and without `own_node` \
                       also Probe and ScrapeConfig, each once";
        entry.refuse("kinds", message);
    }
    for key in ["label_selector", "namespace_selector"] {
        if !is_label_selector(entry.text(key)) {
            entry.refuse(key, &format!("`{key}` {LABEL_EXAMPLE}"));
        }
    }
    let mut kinds = BTreeSet::new();
    for (index, own) in entry.list("kind_selectors").iter().enumerate() {
        let path = format!("kind_selectors.{index}");
        if !kinds.insert(own.text("kind")) {
            entry.refuse(&path, "`kind_selectors` has this kind twice");
        }
        if !is_label_selector(own.text("label_selector")) {
            entry.refuse(&path, &format!("`label_selector` {LABEL_EXAMPLE}"));
        }
    }
    for key in ["allowed_files", "scrape_classes", "kind_selectors"] {
        for (index, item) in entry.list(key).iter().enumerate() {
            let path = format!("{key}.{index}.namespaces");
            let names = item.texts("namespaces");
            // Otherwise a template that finds no namespace would allow all of them.
            if names.is_empty() && entry.is_present(&path) {
                let message = "`namespaces` is empty: name some, or leave it out to allow all";
                entry.refuse(&path, message);
            }
            for name in names.iter().filter(|name| !is_name(name)) {
                let message = format!("`namespaces`: {name:?} is not the name of a namespace");
                entry.refuse(&path, &message);
            }
        }
    }
    files::check(entry);
    classes::check(entry);
    limits::check(entry);
}
