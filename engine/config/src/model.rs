//! Defines the validated configuration that the rest of the engine reads, with defaults filled in.

use super::Global;
use crate::scraping_service::{Networks, ServiceSettings};
use ringscrape_base::key::TargetKey;
use ringscrape_model::http_client::{HttpClientConfig, Secret};
use ringscrape_model::labels::Labels;
use ringscrape_model::relabel::Rules;
use std::path::PathBuf;
use std::sync::Arc;

pub use ringscrape_model::settings::*;

/// One configuration file, read and validated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The jobs, in file order. Their names are unique.
    pub scrape_configs: Vec<Arc<ScrapeConfig>>,
    /// The endpoints, in file order. Entries with equal settings are merged, so identities are
    /// unique.
    pub remote_write: Vec<Arc<Endpoint>>,
    /// `global.external_labels`.
    pub external_labels: Labels,
    /// `scraping_service`, if it is enabled.
    pub scraping_service: Option<Arc<ServiceSettings>>,
    /// `kubernetes_monitors`, if enabled, represented as an unnamed job with one discovery source.
    /// The job is run by discovery only and is never scraped.
    pub kubernetes_monitors: Option<Arc<ScrapeConfig>>,
    /// Short descriptions of the Prometheus server features that the file configures but ringscrape
    /// ignores.
    pub not_done: Vec<String>,
    /// `scrape_config_files`: patterns of files whose jobs [`Config::load`] has added.
    pub scrape_config_files: Vec<PathBuf>,
    /// `global`.
    pub defaults: Global,
    /// The files that [`Config::load`] read, the main one first, with their texts.
    pub texts: Vec<(PathBuf, Arc<Secret>)>,
}

/// One job: `scrape_configs[]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScrapeConfig {
    /// `job_name`.
    pub job_name: String,
    /// `scrape_interval`, default 1m; at least 1 ms.
    pub scrape_interval_ms: u64,
    /// `scrape_timeout`, default 10s. If the job inherits a global timeout that is longer than its
    /// interval, the interval is used.
    pub scrape_timeout_ms: u64,
    /// `metrics_path`, default `/metrics`.
    pub metrics_path: String,
    /// `scheme`: `http` or `https`.
    pub scheme: String,
    /// `params`, sorted by key.
    pub params: Vec<(String, Vec<String>)>,
    /// The settings that control how a scraped body is processed.
    pub rules: Arc<ScrapeRules>,
    /// Credentials, TLS and proxy.
    pub http_client: Arc<HttpClientConfig>,
    /// `target_limit`; 0 = none. If it is exceeded, every scrape of the job fails.
    pub target_limit: u64,
    /// `keep_dropped_targets`; 0 = no bound.
    pub keep_dropped_targets: u64,
    /// `scrape_failure_log_file`.
    pub failure_log_file: Option<PathBuf>,
    /// `clustering.enabled`, default true: whether the nodes of a cluster divide the targets among
    /// them.
    pub is_clustered: bool,
    /// `clustering.key_labels` or `clustering.exclude_labels`.
    pub key_labels: KeyLabels,
    /// `clustering.replication_factor`, default 1, at most 8: how many nodes scrape a target.
    pub replication_factor: u8,
    /// `clustering.replica_label`; empty = none.
    pub replica_label: String,
    /// `relabel_configs`.
    pub relabel_configs: Rules,
    /// `static_configs`.
    pub static_configs: Vec<StaticConfig>,
    /// `file_sd_configs`.
    pub file_sd_configs: Vec<FileSdConfig>,
    /// `http_sd_configs`.
    pub http_sd_configs: Vec<HttpSdConfig>,
    /// The entries of all other `*_sd_configs`.
    pub sd_configs: Vec<crate::sd::SdConfig>,
    /// With `distribute_by: config`: the key on the hash ring whose owner scrapes all targets of
    /// the job.
    pub unit: Option<TargetKey>,
    /// With `distribute_by: config`: a hash of the stored configuration's text, so that all its
    /// jobs are updated together.
    pub unit_version: u64,
    /// Targets with a shorter interval are not scraped; 0 = no limit.
    pub interval_min_ms: u64,
}

/// What decides which node of a cluster scrapes a target.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum KeyLabels {
    /// The target's URL and all of its labels.
    #[default]
    All,
    /// Only these labels. The list is sorted.
    Only(Vec<String>),
    /// The target's URL and all labels except these. The list is sorted.
    Without(Vec<String>),
}

/// `static_configs[]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StaticConfig {
    /// The `__address__` of each target.
    pub targets: Vec<String>,
    /// The labels that these targets share.
    pub labels: Labels,
}

/// `file_sd_configs[]`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct FileSdConfig {
    /// File paths, which may contain globs. Relative paths start at the configuration's directory.
    pub files: Vec<std::path::PathBuf>,
    /// `refresh_interval`, default 5m.
    pub refresh_interval_ms: u64,
}

/// `http_sd_configs[]`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct HttpSdConfig {
    /// The URL that lists the target groups.
    pub url: String,
    /// Credentials, TLS and proxy.
    pub http_client: Arc<HttpClientConfig>,
    /// `refresh_interval`, default 1m.
    pub refresh_interval_ms: u64,
    /// The most targets that a response may contain; `None` means no limit.
    pub targets_max: Option<u64>,
    /// The networks that may be connected to; `None` allows all.
    pub networks: Option<Arc<Networks>>,
}
