//! Keeps the hidden items with which the command lines of releases run the engine.

use crate::options::{EngineOptions, RunError};
use ringscrape_config::{Endpoint, EndpointConfig, Features};
use ringscrape_gossip::ClusterOptions;
use ringscrape_metrics::EndpointFigures;
use ringscrape_server::Mount;
use ringscrape_shard::executor::Io;
use ringscrape_shard::log::SyncPolicy;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The fields of [`EngineOptions`] that released command lines list in full.
#[derive(Debug)]
#[allow(missing_docs)]
pub struct Options {
    pub config_file: PathBuf,
    pub storage_path: PathBuf,
    pub retention_bytes_max: u64,
    pub retention_age_ms_max: u64,
    pub sync: SyncPolicy,
    pub listen_addresses: Vec<SocketAddr>,
    pub monitoring_address: Option<SocketAddr>,
    pub web_config_file: Option<PathBuf>,
    pub lifecycle: bool,
    pub reloads: bool,
    pub shows_bodies: bool,
    pub forgets_nodes: bool,
    pub reads_configs: bool,
    pub config_tokens_file: Option<PathBuf>,
    pub flush_deadline_ms: u64,
    pub shards: Option<usize>,
    pub cluster: Option<ClusterOptions>,
    pub implied_cluster: Option<ClusterOptions>,
    pub io: Option<Io>,
    pub mount: Mount,
    pub strict: bool,
    pub features: Features,
    pub reload_interval_ms: Option<u64>,
    pub forget_after_ms: Option<u64>,
    pub stops_early: bool,
    pub flags: std::collections::BTreeMap<String, String>,
}

/// The fields of [`EngineOptions`] that the command line of 0.2.0 passes separately.
#[derive(Debug, Default)]
#[allow(missing_docs)]
pub struct Tuning {
    pub shards_max: Option<usize>,
    pub skips_crash_wait: bool,
    pub takes_pushes: bool,
    pub push_tenant_header: Option<String>,
}

/// Like [`run_tuned`], with the default tuning.
pub fn run(options: Options) -> Result<(), RunError> {
    run_tuned(options, &Tuning::default())
}

/// Runs the engine until SIGTERM or SIGINT.
pub fn run_tuned(options: Options, tuning: &Tuning) -> Result<(), RunError> {
    crate::run::run_engine(EngineOptions {
        retention_bytes_max: options.retention_bytes_max,
        retention_age_ms_max: options.retention_age_ms_max,
        monitoring_address: options.monitoring_address,
        web_config_file: options.web_config_file,
        lifecycle: options.lifecycle,
        reloads: options.reloads,
        shows_bodies: options.shows_bodies,
        forgets_nodes: options.forgets_nodes,
        reads_configs: options.reads_configs,
        config_tokens_file: options.config_tokens_file,
        flush_deadline_ms: options.flush_deadline_ms,
        shards: options.shards,
        cluster: options.cluster,
        implied_cluster: options.implied_cluster,
        io: options.io,
        mount: options.mount,
        strict: options.strict,
        features: options.features,
        reload_interval_ms: options.reload_interval_ms,
        forget_after_ms: options.forget_after_ms,
        stops_early: options.stops_early,
        flags: options.flags,
        shards_max: tuning.shards_max,
        skips_crash_wait: tuning.skips_crash_wait,
        takes_pushes: tuning.takes_pushes,
        push_tenant_header: tuning.push_tenant_header.clone(),
        ..EngineOptions::new(
            options.config_file,
            options.storage_path,
            options.sync,
            options.listen_addresses,
        )
    })
}

/// Sends the unsent samples of the WAL in `storage_path` to `endpoints`.
pub fn send_log(
    storage_path: &Path,
    endpoints: &[Arc<Endpoint>],
    timeout: Duration,
) -> Result<Vec<EndpointFigures>, RunError> {
    crate::send_wal::send_wal(storage_path, &EndpointConfig::of_all(endpoints), timeout)
}
