//! Merges the entries of Grafana Agent's `metrics.configs` into one list of jobs and one of
//! endpoints.
//!
//! In the agent each entry, an instance, sends to its own endpoints; here every job goes to every
//! endpoint. Where that differs, series get a label that names their instance, and endpoints select
//! by it and remove it.

use super::{host_filter, tree};
use crate::section::{Fields, Section, key, unused};
use crate::yaml::{Node, Value};

const ROUTE_LABEL: &str = "_agent_instance";

pub(crate) const INSTANCE: Section = Section::new(
    "metrics.configs[]",
    &[
        key("name", "text", "required").doc("Unique in the file."),
        key("scrape_configs", "list", "none").doc(
            "Jobs, with [the agent's defaults](migration.md#from-grafana-agent). One whose name \
             an earlier entry has is shown as `NAME/JOB`, and keeps its `job` label.",
        ),
        key("remote_write", "list", "that of `metrics.global`")
            .doc("Endpoints for the jobs of this entry."),
        key("host_filter", "true or false", "false")
            .doc("Whether only targets on this host are scraped."),
        key("host_filter_relabel_configs", "list of rules", "none")
            .doc("Rules that set `__host__` for `host_filter`."),
        unused("wal_truncate_frequency", "duration"),
        unused("min_wal_time", "duration"),
        key("max_wal_time", "duration", "none").doc("No effect: see `--storage.retention-hours`."),
        key("remote_flush_deadline", "duration", "none")
            .doc("No effect: see `--remote.flush-deadline`."),
        key("write_stale_on_shutdown", "true or false", "false")
            .doc("No effect, with a warning: series end when their target or job does."),
    ],
);

struct Instance<'a> {
    name: &'a str,
    jobs: Vec<Node>,
    endpoints: Vec<Node>,
}

/// An endpoint, and the names of the instances that send to it.
struct SharedEndpoint<'a> {
    endpoint: Node,
    instances: Vec<&'a str>,
}

/// Sets `scrape_configs` and `remote_write` of `file`, whose `remote_write` so far holds the
/// default endpoints. Returns descriptions of the settings that have no effect.
pub(super) fn merge(metrics: &Fields<'_>, host: &str, file: &mut Node) -> Vec<String> {
    let service = file.child("scraping_service");
    if service.is_some_and(|service| tree::text_of(service, "enabled") == Some("true")) {
        let message = "`configs` cannot be used with the scraping service: upload each entry with \
                       `ringscrape config-sync`";
        metrics.refuse("configs", message);
    }
    if let Some(jobs) = tree::take(file, "scrape_configs") {
        let message = "`scrape_configs` cannot be used with `metrics.configs`: move them there";
        metrics.refuse_at(jobs.at, message);
    }
    let defaults = match tree::take(file, "remote_write").map(|node| (node.at, node.value)) {
        None | Some((_, Value::Null)) => Vec::new(),
        Some((_, Value::List(endpoints))) => endpoints,
        Some((at, _)) => {
            metrics.refuse_at(at, "`remote_write` must be a list");
            Vec::new()
        }
    };
    let mut instances = Vec::<Instance<'_>>::new();
    let mut not_done = Vec::new();
    for node in metrics.items("configs") {
        let fields = Fields::new(node, &INSTANCE, metrics.problems);
        let instance = read(&fields, host, &defaults);
        if instance.name.is_empty() || instances.iter().any(|have| have.name == instance.name) {
            fields.refuse("name", "each entry of `configs` needs a `name` of its own");
        }
        if fields.flag("write_stale_on_shutdown") == Some(true) {
            let line = fields.at("write_stale_on_shutdown").line;
            not_done.push(format!(
                "no staleness markers are written at shutdown (`write_stale_on_shutdown`, line \
                 {line})"
            ));
        }
        instances.push(instance);
    }
    // The endpoints of an instance without jobs get nothing from the other instances.
    if instances.iter().any(|instance| !instance.jobs.is_empty()) {
        instances.retain(|instance| !instance.jobs.is_empty());
    }
    let shared = share_endpoints(&instances);
    let is_routed = shared
        .iter()
        .any(|endpoint| endpoint.instances.len() < instances.len());
    let jobs = jobs(instances, is_routed);
    let endpoints = shared
        .into_iter()
        .map(|shared_endpoint| endpoint(shared_endpoint, is_routed));
    let at = metrics.at("configs");
    let global = tree::take(file, "global").filter(|node| !matches!(node.value, Value::Null));
    let mut global = global.unwrap_or_else(|| tree::mapping(at, []));
    // These settings keep the series named as they were with Prometheus 2.
    tree::set_default(&mut global, "bounds_as_exposed", "true");
    tree::set_default(&mut global, "instance_default_port", "true");
    if metrics.flag("http_disable_keepalives") == Some(true) {
        tree::set_default(&mut global, "disable_keepalive", "true");
    }
    tree::set(file, "global", global);
    tree::set(file, "scrape_configs", tree::list(at, jobs));
    tree::set(file, "remote_write", tree::list(at, endpoints.collect()));
    not_done
}

fn read<'a>(fields: &Fields<'a>, host: &str, defaults: &[Node]) -> Instance<'a> {
    let items = |key| Vec::from_iter(fields.items(key).into_iter().cloned());
    let filter = host_filter::rules(fields, host);
    let mut jobs = items("scrape_configs");
    for job in &mut jobs {
        tree::surround(job, "relabel_configs", filter.clone(), Vec::new());
        set_prometheus_2_defaults(job);
    }
    let own = Some(items("remote_write")).filter(|endpoints| !endpoints.is_empty());
    Instance {
        name: fields.text("name").unwrap_or_default(),
        jobs,
        endpoints: own.unwrap_or_else(|| defaults.to_vec()),
    }
}

/// The agent scrapes with the code of Prometheus 2, and ringscrape's defaults are those of 3.
fn set_prometheus_2_defaults(job: &mut Node) {
    tree::set_default(job, "fallback_scrape_protocol", "PrometheusText0.0.4");
    if let Some(classic) = tree::take(job, "scrape_classic_histograms") {
        tree::set(job, "always_scrape_classic_histograms", classic);
    }
}

/// Merges equal endpoints, and names those that could not be told apart otherwise.
fn share_endpoints<'a>(instances: &[Instance<'a>]) -> Vec<SharedEndpoint<'a>> {
    let mut shared = Vec::<(SharedEndpoint<'a>, &Node)>::new();
    for instance in instances {
        for (written, number) in instance.endpoints.iter().zip(1..) {
            if let Some((have, _)) = shared
                .iter_mut()
                .find(|known| tree::are_same(known.1, written))
            {
                if !have.instances.contains(&instance.name) {
                    have.instances.push(instance.name);
                }
                continue;
            }
            let identity = |node| tree::text_of(node, "name").or(tree::text_of(node, "url"));
            let mut endpoint = written.clone();
            if shared
                .iter()
                .any(|known| identity(known.1) == identity(written))
            {
                let name = format!("{}-{number}", instance.name);
                tree::set(&mut endpoint, "name", tree::text(written.at, &name));
            }
            let senders = vec![instance.name];
            shared.push((
                SharedEndpoint {
                    endpoint,
                    instances: senders,
                },
                written,
            ));
        }
    }
    shared.into_iter().map(|(shared, _)| shared).collect()
}

fn endpoint(shared: SharedEndpoint<'_>, is_routed: bool) -> Node {
    let mut endpoint = shared.endpoint.clone();
    let at = shared.endpoint.at;
    tree::set_default(&mut endpoint, "send_exemplars", "true");
    // Early versions of the agent had a switch for signing.
    if let Some(mut sigv4) = tree::take(&mut endpoint, "sigv4") {
        let is_off = tree::text_of(&sigv4, "enabled") == Some("false");
        tree::take(&mut sigv4, "enabled");
        if !is_off {
            tree::set(&mut endpoint, "sigv4", sigv4);
        }
    }
    if is_routed {
        let literal = |name: &&str| tree::literal_regex(&route_value(name));
        let senders = Vec::from_iter(shared.instances.iter().map(literal)).join("|");
        let select = vec![
            tree::rule(
                at,
                &[ROUTE_LABEL],
                [("regex", &senders), ("action", "keep")],
            ),
            tree::mapping(at, [("regex", ROUTE_LABEL), ("action", "labeldrop")]),
        ];
        tree::surround(&mut endpoint, "write_relabel_configs", select, Vec::new());
    }
    endpoint
}

fn jobs(instances: Vec<Instance<'_>>, is_routed: bool) -> Vec<Node> {
    let mut all = Vec::<Node>::new();
    let mut taken = ahash::AHashSet::<String>::new();
    for instance in instances {
        let mut names = Vec::new();
        for mut job in instance.jobs {
            let name = tree::text_of(&job, "job_name")
                .unwrap_or_default()
                .to_owned();
            if taken.contains(&name) {
                rename(&mut job, &name, &format!("{}/{name}", instance.name));
            }
            if is_routed {
                add_route_label(&mut job, instance.name);
            }
            names.push(name);
            all.push(job);
        }
        taken.extend(names);
    }
    all
}

/// Changes the name of a job, and keeps its `job` label.
fn rename(job: &mut Node, old: &str, new: &str) {
    tree::set(job, "job_name", tree::text(job.at, new));
    let regex = tree::literal_regex(new);
    let pairs = [
        ("regex", &*regex),
        ("target_label", "job"),
        ("replacement", old),
    ];
    let restore = tree::rule(job.at, &["job"], pairs);
    tree::surround(job, "relabel_configs", vec![restore], Vec::new());
}

/// The value of `ROUTE_LABEL` for an instance. It has no `$`, which a relabelling rule would read
/// as a capture group.
fn route_value(instance: &str) -> String {
    instance.replace('$', "%24")
}

/// Gives all series of a job the label by which endpoints select them.
fn add_route_label(job: &mut Node, instance: &str) {
    let value = route_value(instance);
    let pairs = [("target_label", ROUTE_LABEL), ("replacement", &*value)];
    let add_route_label = vec![tree::mapping(job.at, pairs)];
    tree::surround(job, "relabel_configs", Vec::new(), add_route_label.clone());
    // The job's own rules for series may remove the label.
    if job.child("metric_relabel_configs").is_some() {
        tree::surround(job, "metric_relabel_configs", Vec::new(), add_route_label);
    }
}
