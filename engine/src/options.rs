//! Defines the options that the engine is started with, and the errors that it ends with.

use crate::config::{Config, ConfigError, Features};
use crate::gossip::ClusterOptions;
use crate::server::Mount;
use crate::storage::StorageError;
use ringscrape_shard::executor::Io;
use ringscrape_shard::log::SyncPolicy;
use ringscrape_shard::mailbox::ShardIndex;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

/// Open files that are left for the API, remote write, discovery and the log.
pub(crate) const FILES_RESERVED: u64 = 192;

/// The command line options of `ringscrape run`.
#[derive(Debug, Clone)]
pub struct RunOptions {
    /// Configuration file.
    pub config_file: PathBuf,
    /// Folder of the log.
    pub storage_path: PathBuf,
    /// Cap on the log's bytes; 0 = none.
    pub retention_bytes_max: u64,
    /// Cap on the age of unsent samples; 0 = none.
    pub retention_age_ms_max: u64,
    /// When the log is synced.
    pub sync: SyncPolicy,
    /// Where the API listens.
    pub listen_address: SocketAddr,
    /// How the API listens: TLS, users; `None` = plain HTTP for everybody.
    pub web_config_file: Option<PathBuf>,
    /// Whether `/-/reload` is served.
    pub lifecycle: bool,
    /// Whether the texts of stored configurations can be read through the API.
    pub reads_configs: bool,
    /// Who may use the API of stored configurations: a file of tokens.
    pub config_tokens_file: Option<PathBuf>,
    /// How long to go on sending at stop.
    pub flush_deadline_ms: u64,
    /// Data plane threads; `None` = one per usable core.
    pub shards: Option<usize>,
    /// The part in a cluster; `None` = this node scrapes all targets.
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
    /// Whether to refuse keys that only a Prometheus server acts on.
    pub strict: bool,
    /// What `--enable-feature` has turned on.
    pub features: Features,
    /// How often to check the configuration files for changes; `None` turns that off.
    pub reload_interval_ms: Option<u64>,
    /// How long a minority of a cluster waits before it takes over the targets of silent members;
    /// 0 = until an operator says so. `None`: 45 s.
    pub forget_after_ms: Option<u64>,
    /// Whether a stop ends before the flush deadline if only receivers that are down lack samples.
    pub stops_early: bool,
    /// Values of the command line by flag name, for the page `/flags`.
    pub flags: std::collections::BTreeMap<String, String>,
}

impl RunOptions {
    /// Reads the configuration file. What the command line says wins.
    pub(crate) fn load_config(&self, more: &MoreOptions) -> Result<Config, ConfigError> {
        let mut config = Config::load_with(&self.config_file, more.features)?;
        if more.strict {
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

/// Why the process could not start, or ended by itself.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The configuration file is wrong.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The storage folder cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The web configuration, or what it names, is wrong.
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
        /// Why, and what to do.
        reason: String,
    },
    /// This node cannot take part in its cluster.
    #[error("cannot take part in the cluster: {reason}")]
    Cluster {
        /// Why, and what to do.
        reason: String,
    },
    /// A shard ended although nobody asked it to.
    #[error("shard {shard} has ended: {reason}")]
    Shard {
        /// The shard's index.
        shard: ShardIndex,
        /// The error that it ended with.
        reason: String,
    },
    /// Shards did not finish after they were told to.
    #[error(
        "{running} shards did not stop in time: what their logs had written is complete, the last \
         scrapes may be missing; look for a disk that does not answer"
    )]
    Stop {
        /// The number of shards that are still running.
        running: usize,
    },
}

impl RunError {
    pub(crate) fn start(what: &str, reason: &dyn std::fmt::Display) -> Self {
        let (what, reason) = (what.to_owned(), reason.to_string());
        Self::Start { what, reason }
    }
}
