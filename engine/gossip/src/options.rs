//! Defines the cluster's command line options, and the errors of starting with them.

use std::net::SocketAddr;
use std::path::PathBuf;

/// The default port of gossip and streams.
pub const GOSSIP_PORT: u16 = 7_946;

/// The `--cluster.*` flags. They cannot be reloaded.
#[derive(Debug, Clone, PartialEq)]
pub struct ClusterOptions {
    /// The cluster's name: nodes of another one are refused.
    pub cluster_name: String,
    /// Unique in the cluster; `None` = the host's name.
    pub node_name: Option<String>,
    /// Where gossip (UDP) and streams (TCP) arrive; `None` = [`GOSSIP_PORT`] on the host of the
    /// API's address.
    pub listen_address: Option<SocketAddr>,
    /// The `host` or `host:port` for other nodes. The default is the listen address, or an
    /// interface's address if that is a wildcard.
    pub advertise_address: Option<String>,
    /// Interfaces whose address may be advertised, in order; `all` = any.
    pub advertise_interfaces: Vec<String>,
    /// Where other nodes are: `IP[:port]`, `host[:port]`, `dns+host[:port]`, `dnssrv+name`,
    /// `dnssrvnoa+name`.
    pub join_addresses: Vec<String>,
    /// How often they are looked up and tried again; 0 = only at the start.
    pub rejoin_interval_ms: u64,
    /// How many of the addresses found are tried, at random; 0 = all.
    pub max_join_peers: usize,
    /// How many nodes there have to be before this one scrapes; 0 = any.
    pub wait_for_size: u32,
    /// How long it waits for that many; 0 = for ever.
    pub wait_timeout_ms: u64,
    /// Within about which time a dead node is found.
    pub detection_time_ms: u64,
    /// How much this node can take, relative to others.
    pub weight: u32,
    /// Samples a second that this node takes at most; 0 = any number.
    pub budget_samples_per_s: u32,
    /// Its zone; empty = none.
    pub zone: String,
    /// The shared keys, one per line in base64 or hex: the first seals, all open.
    pub key_file: Option<PathBuf>,
    /// Allows running without a key on an address that other hosts can reach.
    pub insecure: bool,
    /// Share of streams that are dropped at random, 0 to 1: for tests of faults.
    pub drop_exchanges: f64,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        Self {
            cluster_name: String::new(),
            node_name: None,
            listen_address: None,
            advertise_address: None,
            advertise_interfaces: vec!["eth0".to_owned(), "en0".to_owned()],
            join_addresses: Vec::new(),
            rejoin_interval_ms: 60_000,
            max_join_peers: 5,
            wait_for_size: 0,
            wait_timeout_ms: 0,
            detection_time_ms: 2_000,
            weight: 1,
            budget_samples_per_s: 0,
            zone: String::new(),
            key_file: None,
            insecure: false,
            drop_exchanges: 0.0,
        }
    }
}

/// Why a node cannot take part in its cluster.
#[derive(Debug, thiserror::Error)]
pub enum GossipError {
    /// A flag has an invalid value.
    #[error("{flag}: {reason}")]
    Flag {
        /// The flag's name.
        flag: &'static str,
        /// Why, and what to do.
        reason: String,
    },
    /// A file cannot be used.
    #[error("cannot {action} {path}: {reason}")]
    File {
        /// What was tried.
        action: &'static str,
        /// The file's path.
        path: PathBuf,
        /// The cause of the failure.
        reason: String,
    },
    /// The address cannot be listened on.
    #[error("cannot listen on {address} (--cluster.listen-address): {source}")]
    Listen {
        /// The configured listen address.
        address: SocketAddr,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The thread could not be started.
    #[error("cannot start the gossip thread: {0}")]
    Thread(std::io::Error),
}
