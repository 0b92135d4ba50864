//! Tests every Kubernetes discovery role: its labels match Prometheus' and follow object changes.

use std::collections::{BTreeMap, BTreeSet};

use ringscrape_tests::files::write_file;
use ringscrape_tests::kubernetes::usual_jobs;
use serde_json::json;

use super::*;

const ROLES: [&str; 6] = [
    "node",
    "pod",
    "service",
    "endpoints",
    "endpointslice",
    "ingress",
];
/// Substrings of the label names added after Prometheus 3.5, which the comparison ignores.
const NEWER: [&str; 2] = ["_node_condition_", "_histograms"];
/// The file that lists the targets that Prometheus 3.5 discovered for the jobs in `compared_jobs`.
/// Run with `RINGSCRAPE_TEST_SUBJECT=agent` to regenerate it.
const RECORDED: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/surface/kubernetes/prometheus.txt"
);

/// The typical Kubernetes jobs, plus jobs that drop all targets. The targets API omits duplicates
/// among active targets but not among dropped ones.
pub(super) fn compared_jobs(access: &str, proxy: &ApiServer) -> String {
    let mut jobs = usual_jobs(access, &proxy.url());
    let variants = [
        // Prometheus 3.5 keeps a pod whose node is unknown; newer versions and ringscrape do not.
        "pod, attach_metadata: {node: true}, selectors: [{role: pod, label: app=web}]",
        "endpoints, attach_metadata: {node: true}",
        "endpointslice, attach_metadata: {node: true}",
        "pod, namespaces: {names: [batch, default]}",
        "pod, selectors: [{role: pod, label: app=web, field: spec.nodeName=n2}]",
        "endpoints, selectors: [{role: pod, label: app=none}, {role: service, label: app=web}]",
    ];
    for (index, entry) in ROLES.iter().chain(&variants).enumerate() {
        jobs += &format!(
            "- job_name: j{index}\n  relabel_configs: [action: drop]\n  \
             kubernetes_sd_configs: [{{role: {entry}, {access}}}]\n"
        );
    }
    jobs
}

/// Formats one line per active target, and one per dropped target of the jobs `j0`, `j1` and so on.
/// A dropped target's line has only the labels that differ from the previous line.
pub(super) fn summary(agent: &Agent) -> String {
    let active = agent.list("/api/v1/targets?state=active", "activeTargets");
    let mut lines: Vec<_> = active
        .iter()
        .map(|value| format!("{} {}\n", value["scrapeUrl"], value["labels"]))
        .collect();
    lines.sort();
    let mut dropped = BTreeSet::new();
    for target in agent.list("/api/v1/targets?state=dropped", "droppedTargets") {
        let mut labels: BTreeMap<String, String> =
            serde_json::from_value(target["discoveredLabels"].clone()).expect("labels");
        labels.retain(|name, value| {
            !value.is_empty() && !NEWER.iter().any(|part| name.contains(part))
        });
        if labels["job"].starts_with('j') {
            dropped.insert(labels);
        }
    }
    let mut before = BTreeMap::new();
    for labels in dropped {
        let mut changes: Vec<_> = before
            .keys()
            .filter(|name| !labels.contains_key(*name))
            .map(|name| format!("-{name}"))
            .collect();
        let set = labels
            .iter()
            .filter(|(name, value)| before.get(*name) != Some(*value));
        changes.extend(set.map(|(name, value)| format!("{name}={value}")));
        lines.push(changes.join(" ").replace(META, ".") + "\n");
        before = labels;
    }
    lines.concat()
}

/// Waits until the typical Kubernetes jobs have their targets, and the formatted list of all
/// targets equals `expected`.
pub(super) fn expect_summary(ours: &Agent, expected: &dyn Fn() -> String) {
    let difference = || {
        std::thread::sleep(Duration::from_secs(1));
        let [ours, theirs] = [summary(ours), expected()].map(|text| text + "the end");
        let first = ours
            .lines()
            .zip(theirs.lines())
            .find(|(ours, theirs)| ours != theirs);
        first.map_or_else(String::new, |(ours, theirs)| {
            format!("{ours}\nand not: {theirs}")
        })
    };
    for (job, count) in [
        ("apiservers", 1),
        ("nodes", 2),
        ("cadvisor", 2),
        ("annotated-pods", 2),
        ("annotated-services", 3),
    ] {
        ours.until(job, &|| ours.targets(job).len().to_string(), &|found| {
            found == count.to_string()
        });
    }
    ours.until(
        "the targets are those of Prometheus",
        &difference,
        &str::is_empty,
    );
}

#[test]
fn all_roles_and_the_usual_jobs_give_the_targets_that_prometheus_finds() {
    let api = ApiServer::start(&cluster());
    api.state().page_max = Some(2);
    let jobs = compared_jobs(&format!("api_server: '{}'", api.url()), &api);
    let ours = Agent::start(&jobs);
    if Engine::subject() == Engine::Agent
        && let Some(program) = Prometheus::find()
    {
        let theirs = Agent::prometheus(&program, &jobs);
        expect_summary(&ours, &|| summary(&theirs));
        write_file(RECORDED, summary(&theirs));
    }
    expect_summary(&ours, &|| std::fs::read_to_string(RECORDED).unwrap());
}

pub(super) const ATTACH_ALL: &str =
    "attach_metadata: {node: true, namespace: true, deployment: true, job: true, cronjob: true}";

fn all_roles(api: &ApiServer) -> String {
    ROLES
        .map(|role| job_at(api, role, &format!("role: {role}, {ATTACH_ALL}")))
        .concat()
}

#[test]
fn owners_namespaces_and_conditions_become_labels() {
    let api = ApiServer::start(&cluster());
    let balancer = json!({"loadBalancer": {"ingress": [{"ip": "::1"}, {}, {"ip": "::2"}]}});
    let agent = Agent::start(&all_roles(&api));
    for (job, label, values) in [
        ("node", "node_condition_diskpressure", "false"),
        ("pod", "pod_deployment_name", "web"),
        ("pod", "pod_name", "report-1-x web-1 web-2"),
        ("pod", "pod_job_name", "report-1"),
        ("pod", "pod_cronjob_name", "report"),
        ("pod", "namespace_name", ""),
        ("service", "namespace_label_team", "sales"),
        ("service", "service_loadbalancer_ip", "203.0.113.1"),
        ("ingress", "namespace_annotation_tier", "gold"),
        ("endpoints", "pod_deployment_name", "web"),
        ("endpointslice", "endpointslice_name", "alone web-a"),
    ] {
        agent.expect(job, label, values);
    }
    let mut service = api.state().delete("services/shop/web");
    service["status"] = balancer;
    service["spec"]["ipFamilyPolicy"] = "RequireDualStack".into();
    service["spec"]["ipFamilies"] = json!(["IPv6", "IPv4"]);
    api.state().put(&service);
    agent.expect("service", "service_loadbalancer_ip", "::1,::2");
    agent.expect("endpointslice", "endpointslice_name", "alone");
}

#[test]
fn targets_follow_all_that_they_are_made_of_and_jobs_share_one_list_of_each_resource() {
    let api = ApiServer::start(&cluster());
    let mut agent = Agent::start(&all_roles(&api));
    for (key, label, with, without) in [
        ("pods/shop/web-2", "pod_name", "web-1 web-2", "web-1"),
        ("nodes//n2", "node_name", "n1 n2", "n1"),
        ("services/shop/web", "service_label_team", "sales", ""),
        ("namespaces//shop", "namespace_label_team", "sales", ""),
        ("replicasets/shop/web-5d", "pod_deployment_name", "web", ""),
    ] {
        let expect =
            |values| ["endpoints", "endpointslice"].map(|job| agent.expect(job, label, values));
        expect(with);
        let object = api.state().delete(key);
        expect(without);
        api.state().put(&object);
        expect(with);
    }
    api.state()
        .patch("pods/shop/lost", "/spec/nodeName", "n2".into());
    agent.expect("pod", "pod_name", "lost report-1-x web-1 web-2");
    let events = "prometheus_sd_kubernetes_events_total";
    let labels = ["\"pod\"", "update"];
    assert_eq!(agent.running.wait_for_metric(events, &labels, 1.0), 1.0);
    agent.reload(&job_at(&api, "other", "role: endpoints"));
    agent.expect("other", "pod_name", "web-1 web-2");
    assert_eq!(lists(&api).len(), 9, "{:#?}", lists(&api));
}
