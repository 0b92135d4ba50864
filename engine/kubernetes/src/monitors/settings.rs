//! Validates a job generated from a Prometheus Operator object, and returns its settings.
//!
//! Users who may create such objects are not necessarily trusted with this process's privileges. So
//! the job is restricted like a configuration submitted through the scraping service's API: no
//! files, sockets, cloud identity of the node or link-local addresses. It inherits only the access
//! to the cluster that the object came from.

use ringscrape_config::{Config, Global, Problem, ScrapeConfig, read_instance};
use ringscrape_discovery::prelude::*;
use ringscrape_model::networks::Networks;
use std::collections::BTreeMap;
use std::path::Path;

/// A `kubernetes_sd_configs` entry that has only these keys may use this process's Kubernetes
/// credentials.
const SELECTING_KEYS: [&str; 4] = ["role", "namespaces", "selectors", "attach_metadata"];
/// The most `kubernetes_sd_configs` entries and namespaces per job. Each entry may hold a copy of
/// all pods, and each namespace needs its own connections.
const ENTRIES_MAX: usize = 5;
const NAMESPACES_MAX: usize = 100;

pub(super) fn read(
    mut job: Value,
    source: &Source,
    defaults: &Global,
) -> Result<Arc<ScrapeConfig>, String> {
    let entries = job.items("kubernetes_sd_configs");
    if entries.len() > ENTRIES_MAX {
        return Err(format!(
            "it has more than {ENTRIES_MAX} `kubernetesSDConfigs`"
        ));
    }
    let namespaces = entries.iter().flat_map(|one| one.items("namespaces.names"));
    if namespaces.count() > NAMESPACES_MAX {
        return Err(format!(
            "it names more than {NAMESPACES_MAX} namespaces: select all namespaces instead"
        ));
    }
    let only_selects = |entry: &Value| {
        entry
            .as_object()
            .is_some_and(|keys| keys.keys().all(|key| SELECTING_KEYS.contains(&&**key)))
    };
    let (own, others): (Vec<_>, Vec<_>) = job
        .items("kubernetes_sd_configs")
        .iter()
        .cloned()
        .partition(only_selects);
    job["kubernetes_sd_configs"] = others.into();
    let read = read_instance(&file_with(job), defaults, &BTreeMap::new())
        .map_err(|problems| messages(&problems))?;
    let mut job = ScrapeConfig::clone(&read.scrape_configs[0]);
    let networks = Some(Arc::new(Networks::AllButLinkLocal));
    Arc::make_mut(&mut job.rules).networks.clone_from(&networks);
    for entry in &mut job.http_sd_configs {
        entry.networks.clone_from(&networks);
    }
    for entry in &mut job.sd_configs {
        entry.networks.clone_from(&networks);
    }
    for mut entry in own {
        for key in ["api_server", "kubeconfig_file"] {
            entry[key] = source.text(key).into();
        }
        entry["own_node"] = source.flag("own_node").into();
        let text = file_with(json!({"job_name": job.job_name, "kubernetes_sd_configs": [entry]}));
        let read = Config::parse(Path::new(""), &text, &|_| None)
            .map_err(|error| messages(error.problems()))?;
        let mut entry = read.scrape_configs[0].sd_configs[0].clone();
        entry.http_client = source.http().clone();
        job.sd_configs.push(entry);
    }
    job.is_clustered &= !source.flag("own_node");
    job.failure_log_file.clone_from(&defaults.failure_log_file);
    Ok(Arc::new(job))
}

/// Wraps `job` in a configuration file. The output is JSON, which is valid YAML.
fn file_with(job: Value) -> String {
    format!("{:#}", json!({"scrape_configs": [job]}))
}

/// Joins the problems into one message, without line numbers: those refer to generated text.
fn messages(problems: &[Problem]) -> String {
    let messages: Vec<&str> = problems.iter().map(|one| one.message.as_str()).collect();
    messages
        .join("; ")
        .replace("stored configurations", "objects")
}
