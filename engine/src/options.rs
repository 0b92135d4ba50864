//! The engine's startup options and fatal errors.

use crate::gossip::ClusterOptions;
use crate::server::Mount;
use crate::storage::StorageError;
use ringscrape_config::{Config, ConfigError, Features};
use ringscrape_shard::executor::Io;
use ringscrape_shard::internal::ShardIndex;
use ringscrape_shard::log::SyncPolicy;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

/// File descriptors reserved for the API, remote write, discovery and the WAL.
const FILES_RESERVED: u64 = 192;

/// How many of `limit` file descriptors are left for the shards.
pub(crate) fn files_for_shards(limit: u64) -> u64 {
    limit.saturating_sub(FILES_RESERVED + ringscrape_shard::internal::lookup_sockets_max(limit))
}

/// The options of `ringscrape run`.
#[derive(Debug)]
#[non_exhaustive]
pub struct EngineOptions {
    /// Configuration file.
    pub config_file: PathBuf,
    /// The directory of the WAL.
    pub storage_path: PathBuf,
    /// Cap on the WAL's bytes; 0 = none.
    pub retention_bytes_max: u64,
    /// Cap on the age of unsent samples; 0 = none.
    pub retention_age_ms_max: u64,
    /// When the WAL is synced.
    pub sync: SyncPolicy,
    /// Where the API listens; never empty. Other nodes are told the first address.
    pub listen_addresses: Vec<SocketAddr>,
    /// Where the probes and `/metrics` are also served, without TLS and passwords.
    pub monitoring_address: Option<SocketAddr>,
    /// The web configuration file (TLS, users); `None` means plain HTTP without authentication.
    pub web_config_file: Option<PathBuf>,
    /// Whether `/-/reload` is served.
    pub lifecycle: bool,
    /// Whether `/-/reload` is served even without `lifecycle`, and also for GET.
    pub reloads: bool,
    /// Whether the API shows targets' responses.
    pub shows_bodies: bool,
    /// Whether the API declares silent nodes dead on request.
    pub forgets_nodes: bool,
    /// Whether the content of stored configurations can be read through the API.
    pub reads_configs: bool,
    /// The tokens file that controls access to the configuration API.
    pub config_tokens_file: Option<PathBuf>,
    /// How long to keep sending the backlog at shutdown.
    pub flush_deadline_ms: u64,
    /// The number of shard threads; `None` means that it follows the load.
    pub shards: Option<usize>,
    /// The cluster options; `None` means that this node scrapes all targets.
    pub cluster: Option<ClusterOptions>,
    /// What stands in for a missing `cluster` if the file has `lifecycler.ring`.
    pub implied_cluster: Option<ClusterOptions>,
    /// The shards' I/O interface; `None` uses io_uring where the kernel allows it.
    pub io: Option<Io>,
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
    pub flags: BTreeMap<String, String>,
    /// The most shards that the load can ask for; `None` means one per usable core.
    pub shards_max: Option<usize>,
    /// Whether the samples of a dead node's targets are sent without waiting for it to restart.
    pub skips_crash_wait: bool,
    /// Whether `POST /api/v1/write` takes remote write.
    pub takes_pushes: bool,
    /// The header by which a pushed request may choose its tenant.
    pub push_tenant_header: Option<String>,
}

impl EngineOptions {
    /// The options that have no default. All others are off.
    pub fn new(
        config_file: PathBuf,
        storage_path: PathBuf,
        sync: SyncPolicy,
        listen_addresses: Vec<SocketAddr>,
    ) -> Self {
        Self {
            config_file,
            storage_path,
            retention_bytes_max: 0,
            retention_age_ms_max: 0,
            sync,
            listen_addresses,
            monitoring_address: None,
            web_config_file: None,
            lifecycle: false,
            reloads: false,
            shows_bodies: false,
            forgets_nodes: false,
            reads_configs: false,
            config_tokens_file: None,
            flush_deadline_ms: 0,
            shards: None,
            cluster: None,
            implied_cluster: None,
            io: None,
            mount: Mount::default(),
            strict: false,
            features: Features::default(),
            reload_interval_ms: None,
            forget_after_ms: None,
            stops_early: false,
            flags: BTreeMap::new(),
            shards_max: None,
            skips_crash_wait: false,
            takes_pushes: false,
            push_tenant_header: None,
        }
    }

    /// Reads the configuration file and applies the command line's overrides.
    pub(crate) fn load_config(&self) -> Result<Config, ConfigError> {
        let mut config = Config::load_with(&self.config_file, self.features)?;
        if self.strict {
            config = config.strictly(&self.config_file)?;
        }
        if let (Some(path), Some(settings)) =
            (&self.config_tokens_file, &mut config.scraping_service)
        {
            Arc::make_mut(settings).tokens_file = Some(path.clone());
        }
        ringscrape_shard::failure_log::create_files(&config)
            .map_err(|message| ConfigError::of_file(&self.config_file, message))?;
        Ok(config)
    }
}

/// Why the process could not start, or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The configuration file is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The storage directory cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The web configuration, or a file that it names, is invalid.
    #[error("{reason}")]
    WebConfig {
        /// The problem and its file.
        reason: String,
    },
    /// The API's address cannot be listened on.
    #[error("cannot listen on {address} (--web.listen-address): {source}")]
    Listen {
        /// The configured listen address.
        address: SocketAddr,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// A thread or the runtime could not be started.
    #[error("cannot start {what}: {reason}")]
    Start {
        /// The component that did not start.
        what: String,
        /// The cause, and what to do about it.
        reason: String,
    },
    /// This node cannot take part in its cluster.
    #[error("cannot take part in the cluster: {reason}")]
    Cluster {
        /// The cause, and what to do about it.
        reason: String,
    },
    /// A shard ended unexpectedly.
    #[error("shard {shard} has ended: {reason}")]
    Shard {
        /// The shard's index.
        shard: ShardIndex,
        /// The error that it ended with.
        reason: String,
    },
    /// Some shards did not stop in time at shutdown.
    #[error(
        "{running} shards did not stop in time; data already in their WALs is intact, but the last \
         scrapes may be missing; check for an unresponsive disk"
    )]
    Stop {
        /// The number of shards that are still running.
        running: usize,
    },
}

impl RunError {
    pub(crate) fn start(what: &str, reason: &dyn std::fmt::Display) -> Self {
        let what = what.to_owned();
        let reason = reason.to_string();
        Self::Start { what, reason }
    }
}
