//! Validates a job generated from a Prometheus Operator object, and returns its settings.
//!
//! Users who may create such objects are not necessarily trusted with this process's privileges. So
//! the job is restricted like a configuration submitted through the scraping service's API: no
//! files, sockets, cloud identity of the node or link-local addresses. It gets only the access to
//! the cluster that the object came from, the allowed files and those of its scrape class.

use super::classes::Class;
use super::{files, limits};
use ringscrape_config::{Config, Global, Problem, ScrapeConfig, read_monitor};
use ringscrape_discovery::prelude::*;
use ringscrape_model::networks::Networks;
use std::path::Path;

/// A `kubernetes_sd_configs` entry that has only these keys may use this process's Kubernetes
/// credentials.
const SELECTING_KEYS: [&str; 4] = ["role", "namespaces", "selectors", "attach_metadata"];
/// The most `kubernetes_sd_configs` entries and namespaces per job. Each entry may hold a copy of
/// all pods, and each namespace may need its own watches.
const ENTRIES_MAX: usize = 5;
const NAMESPACES_MAX: usize = 100;

pub(super) fn read(
    mut job: Value,
    namespace: &str,
    class: &Class,
    source: &Source,
    defaults: &Global,
) -> Result<Arc<ScrapeConfig>, String> {
    let entries = job.items("kubernetes_sd_configs");
    if entries.len() > ENTRIES_MAX {
        return Err(format!(
            "it has more than {ENTRIES_MAX} `kubernetesSDConfigs`"
        ));
    }
    let namespaces = entries
        .iter()
        .flat_map(|entry| entry.items("namespaces.names"));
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
    let file_entries = job["file_sd_configs"].take();
    files::check_client_files(source, namespace, &job)?;
    class.apply_defaults(&mut job);
    let allowed_files = files::client_files(&job);
    let read = read_monitor(&file_with(job), defaults, allowed_files)
        .map_err(|problems| messages(&problems))?;
    let mut job = ScrapeConfig::clone(&read.scrape_configs[0]);
    limits::enforce(source, &mut job);
    if !file_entries.is_null() {
        job.file_sd_configs = read_unrestricted("file_sd_configs", file_entries)?.file_sd_configs;
        for path in job.file_sd_configs.iter().flat_map(|entry| &entry.files) {
            files::check_allowed(source, namespace, "fileSDConfigs", &path.to_string_lossy())?;
        }
    }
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
        let mut read = read_unrestricted("kubernetes_sd_configs", json!([entry]))?;
        let mut entry = read.sd_configs.remove(0);
        entry.http_client = source.http().clone();
        job.sd_configs.push(entry);
    }
    job.is_clustered &= !source.flag("own_node");
    job.failure_log_file.clone_from(&defaults.failure_log_file);
    Ok(Arc::new(job))
}

/// Reads a job that has only `key`, as if it were in the configuration file.
fn read_unrestricted(key: &str, value: Value) -> Result<ScrapeConfig, String> {
    let text = file_with(json!({"job_name": "object", key: value}));
    let read = Config::parse(Path::new(""), &text, &|_| None);
    let read = read.map_err(|error| messages(error.problems()))?;
    Ok(ScrapeConfig::clone(&read.scrape_configs[0]))
}

/// Wraps `job` in a configuration file. The output is JSON, which is valid YAML.
fn file_with(job: Value) -> String {
    format!("{:#}", json!({"scrape_configs": [job]}))
}

/// Joins the problems into one message, without line numbers: those refer to generated text.
fn messages(problems: &[Problem]) -> String {
    let messages: Vec<&str> = problems
        .iter()
        .map(|problem| problem.message.as_str())
        .collect();
    messages
        .join("; ")
        .replace("stored configurations", "objects")
}
