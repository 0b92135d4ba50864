//! Defines the cluster's command line options, and the errors of starting with them.

use std::net::SocketAddr;
use std::path::PathBuf;

/// The default port for gossip (UDP) and streams (TCP).
pub const GOSSIP_PORT: u16 = 7_946;

/// The `--cluster.*` flags. They cannot be reloaded.
#[derive(Debug, Clone, PartialEq)]
pub struct ClusterOptions {
    /// The cluster's name. Nodes with a different cluster name are refused.
    pub cluster_name: String,
    /// The node's name, unique in the cluster; `None` uses the host name.
    pub node_name: Option<String>,
    /// The address to listen on for gossip (UDP) and streams (TCP); `None` uses [`GOSSIP_PORT`] on
    /// the API's host.
    pub listen_address: Option<SocketAddr>,
    /// The `host` or `host:port` at which other nodes reach this one. The default is the listen
    /// address or, if that is a wildcard, the address of a network interface.
    pub advertise_address: Option<String>,
    /// The interfaces whose address may be advertised, in order of preference; `all` allows any.
    pub advertise_interfaces: Vec<String>,
    /// The addresses of other nodes: `IP[:port]`, `host[:port]`, `dns+host[:port]`, `dnssrv+name`
    /// or `dnssrvnoa+name`.
    pub join_addresses: Vec<String>,
    /// How often the join addresses are resolved and tried again; 0 tries them only at start-up.
    pub rejoin_interval_ms: u64,
    /// How many of the resolved join addresses are tried, chosen at random; 0 tries all. A node
    /// tries all before it bootstraps a cluster.
    pub max_join_peers: usize,
    /// The minimum cluster size before this node starts scraping; 0 for no minimum.
    pub wait_for_size: u32,
    /// How long to wait for the cluster to reach its minimum size; 0 waits for ever.
    pub wait_timeout_ms: u64,
    /// The approximate time that it takes to detect a dead node.
    pub detection_time_ms: u64,
    /// This node's capacity, relative to the other nodes.
    pub weight: u32,
    /// The most samples per second that this node is willing to scrape; 0 for no limit.
    pub budget_samples_per_s: u32,
    /// This node's zone; empty if it has none.
    pub zone: String,
    /// A file of shared keys, one per line in base64 or hex. The first encrypts; all can decrypt.
    pub key_file: Option<PathBuf>,
    /// Allows running without a key on an address that other hosts can reach.
    pub insecure: bool,
    /// The fraction (0 to 1) of incoming streams to drop at random, for fault injection in tests.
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
        /// What is wrong with the value, and how to fix it.
        reason: String,
    },
    /// A file cannot be used.
    #[error("cannot {action} {path}: {reason}")]
    File {
        /// The operation that failed, such as "read".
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
