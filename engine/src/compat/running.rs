//! Converts the released options of the engine into its own, and runs it.

use crate::options::{EngineOptions, RunError};
use ringscrape_config::Features;
use ringscrape_gossip::ClusterOptions;
use ringscrape_server::Mount;
use ringscrape_shard::executor::Io;
use ringscrape_shard::log::SyncPolicy;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The command line options of `ringscrape run`.
#[derive(Debug, Clone)]
pub struct RunOptions {
    /// Configuration file.
    pub config_file: PathBuf,
    /// The directory of the write-ahead log.
    pub storage_path: PathBuf,
    /// Cap on the log's bytes; 0 = none.
    pub retention_bytes_max: u64,
    /// Cap on the age of unsent samples; 0 = none.
    pub retention_age_ms_max: u64,
    /// When the log is synced.
    pub sync: SyncPolicy,
    /// Where the API listens.
    pub listen_address: SocketAddr,
    /// The web configuration file (TLS, users); `None` means plain HTTP without authentication.
    pub web_config_file: Option<PathBuf>,
    /// Whether `/-/reload` is served.
    pub lifecycle: bool,
    /// Whether the content of stored configurations can be read through the API.
    pub reads_configs: bool,
    /// The tokens file that controls access to the configuration API.
    pub config_tokens_file: Option<PathBuf>,
    /// How long to keep sending the backlog at shutdown.
    pub flush_deadline_ms: u64,
    /// The number of shard threads; `None` means one per usable core.
    pub shards: Option<usize>,
    /// The cluster options; `None` means that this node scrapes all targets.
    pub cluster: Option<ClusterOptions>,
}

/// Further options, whose defaults give the behaviour of [`crate::run`].
#[derive(Debug, Clone, Default)]
pub struct MoreOptions {
    /// The shards' I/O interface; `None` uses io_uring where the kernel allows it.
    pub io: Option<Io>,
    /// Where the API listens besides `listen_address`.
    pub more_listen_addresses: Vec<SocketAddr>,
    /// The path under which API and pages are served.
    pub mount: Mount,
    /// Whether to reject configuration keys that only a full Prometheus server uses, instead of
    /// ignoring them.
    pub strict: bool,
    /// The features turned on by `--enable-feature`.
    pub features: Features,
    /// How often to check the configuration files for changes; `None` turns that off.
    pub reload_interval_ms: Option<u64>,
    /// How long a minority of a cluster waits before it takes over the targets of unresponsive
    /// members. 0 waits for an operator's command; `None` means 45 s.
    pub forget_after_ms: Option<u64>,
    /// Whether shutdown skips the rest of the flush if all unsent samples are for receivers that
    /// are down.
    pub stops_early: bool,
    /// Command-line values by flag name, for the `/flags` page.
    pub flags: std::collections::BTreeMap<String, String>,
}

/// Runs the engine until SIGTERM or SIGINT, on io_uring if the kernel allows it. Returns `Ok` after
/// a clean shutdown; unsent samples remain in the write-ahead log.
///
/// # Errors
/// The process could not start, or a shard has died.
pub fn run(options: RunOptions) -> Result<(), RunError> {
    run_with(options, MoreOptions::default())
}

/// Like [`run`], with further options.
///
/// # Errors
/// As [`run`].
pub fn run_with(options: RunOptions, more: MoreOptions) -> Result<(), RunError> {
    run_or_join_ring(options, more, None)
}

/// Like [`run_with`], with the cluster options for a file that has `lifecycler.ring`.
///
/// # Errors
/// As [`run`].
pub fn run_or_join_ring(
    options: RunOptions,
    more: MoreOptions,
    implied_cluster: Option<ClusterOptions>,
) -> Result<(), RunError> {
    let listen_addresses = [vec![options.listen_address], more.more_listen_addresses].concat();
    crate::run::run_engine(EngineOptions {
        implied_cluster,
        retention_bytes_max: options.retention_bytes_max,
        retention_age_ms_max: options.retention_age_ms_max,
        web_config_file: options.web_config_file,
        lifecycle: options.lifecycle,
        shows_bodies: options.lifecycle,
        forgets_nodes: options.lifecycle,
        reads_configs: options.reads_configs,
        config_tokens_file: options.config_tokens_file,
        flush_deadline_ms: options.flush_deadline_ms,
        shards: options.shards,
        cluster: options.cluster,
        io: more.io,
        mount: more.mount,
        strict: more.strict,
        features: more.features,
        reload_interval_ms: more.reload_interval_ms,
        forget_after_ms: more.forget_after_ms,
        stops_early: more.stops_early,
        flags: more.flags,
        ..EngineOptions::new(
            options.config_file,
            options.storage_path,
            options.sync,
            listen_addresses,
        )
    })
}
