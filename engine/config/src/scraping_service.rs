//! Defines the validated settings of the `scraping_service` block: the store for scrape
//! configurations that are submitted through the API, and the limits on them.

use ringscrape_model::http_client::Secret;
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

pub use ringscrape_model::networks::{Network, Networks};

/// The validated `scraping_service` block, with defaults filled in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceSettings {
    /// The settings in `kvstore`.
    pub store: StoreSettings,
    /// `reshard_interval`, default 1m: how often the whole store is listed, in addition to watching
    /// it.
    pub reshard_interval_ms: u64,
    /// `reshard_timeout`, default 30s: the timeout for listing the store; 0 = no limit.
    pub reshard_timeout_ms: u64,
    /// `lifecycler.num_tokens`, default 128: how many tokens a node has on the hash ring for each
    /// unit of its weight.
    pub num_tokens: u32,
    /// Whether `lifecycler.ring` is set, which in Grafana Agent means that the nodes form a
    /// cluster.
    pub has_ring: bool,
    /// `limits`: the limits for each stored configuration.
    pub limits: InstanceLimits,
    /// `secrets`: maps each secret name that stored configurations may use to the file with its
    /// value.
    pub secrets: BTreeMap<String, PathBuf>,
    /// `allow_networks`: the networks that stored configurations may connect to.
    pub allow_networks: Networks,
    /// `enable_read_api`, default false: whether the API may return the text of a stored
    /// configuration.
    pub enable_read_api: bool,
    /// `tokens_file`: a file that lists the bearer tokens for the configuration API, each with its
    /// role.
    pub tokens_file: Option<PathBuf>,
}

/// Where configurations are stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreSettings {
    /// `prefix`, default `configurations/`: what the keys of configurations begin with.
    pub prefix: String,
    /// The backend that `store` selects.
    pub kind: StoreKind,
}

/// `kvstore.store`: which kind of store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreKind {
    /// etcd, with its settings.
    Etcd(EtcdSettings),
    /// A local file on this node.
    Local,
    /// The nodes of the cluster store the configurations themselves and replicate them by gossip.
    Gossip,
    /// Consul's key-value store, with its settings.
    Consul(ConsulSettings),
}

/// The settings in `kvstore.consul`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsulSettings {
    /// `host`: `host:port` or a URL.
    pub host: String,
    /// `acl_token`, unless it is empty.
    pub acl_token: Option<Secret>,
    /// `http_client_timeout`, default 20s.
    pub timeout_ms: u64,
    /// The `tls_*` settings, if `tls_enabled` is set. They are the same as for etcd.
    pub tls: Option<EtcdTls>,
}

/// The settings in `kvstore.etcd`.
#[derive(Clone, PartialEq, Eq)]
pub struct EtcdSettings {
    /// `endpoints`: the etcd servers, each as `host:port` or a URL. There is at least one.
    pub endpoints: Vec<String>,
    /// `dial_timeout`, default 10s.
    pub dial_timeout_ms: u64,
    /// `max_retries`, default 10: the most attempts for one request.
    pub max_retries: u32,
    /// The `tls_*` settings, if `tls_enabled` is set.
    pub tls: Option<EtcdTls>,
    /// `username`, or empty if no user is set.
    pub username: String,
    /// The password of `username`.
    pub password: String,
}

/// The `tls_*` settings of etcd or Consul.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EtcdTls {
    /// `tls_ca_path`; `None` means the system's CA bundle.
    pub ca_path: Option<PathBuf>,
    /// `tls_cert_path`: the client certificate. Requires `tls_key_path`.
    pub cert_path: Option<PathBuf>,
    /// `tls_key_path`: the key of the certificate.
    pub key_path: Option<PathBuf>,
    /// `tls_server_name`. If it is empty, the server's host name is used.
    pub server_name: String,
    /// `tls_insecure_skip_verify`, default false.
    pub insecure_skip_verify: bool,
}

/// Omits the password.
impl fmt::Debug for EtcdSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EtcdSettings")
            .field("endpoints", &self.endpoints)
            .field("dial_timeout_ms", &self.dial_timeout_ms)
            .field("max_retries", &self.max_retries)
            .field("tls", &self.tls)
            .field("username", &self.username)
            .finish_non_exhaustive()
    }
}

/// The limits on scrape configurations that are submitted through the scraping service's API. 0
/// means no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InstanceLimits {
    /// `configs`, default 20,000: the most configurations in the store.
    pub configs_max: u64,
    /// `config_bytes`, default 1 MB: the largest size of a configuration's text.
    pub config_bytes_max: u64,
    /// `jobs`, default 1,000: the most jobs per configuration.
    pub jobs_max: u64,
    /// `endpoints`, default 16: the most remote-write endpoints per configuration.
    pub endpoints_max: u64,
    /// `targets`, default 100,000: the most targets per configuration. Above it, all its scrapes
    /// fail.
    pub targets_max: u64,
    /// `series`, default 0: the most samples per scrape. Above it, the scrape fails.
    pub series_max: u64,
    /// `bytes`, default 0: the uncompressed body size at which a scrape fails.
    pub bytes_max: u64,
    /// `scrape_interval`, default 1s: the shortest scrape interval or `http_sd_configs` refresh
    /// interval that a stored configuration may set. If `global.scrape_interval` in the main
    /// configuration file is shorter, that is the limit instead.
    pub scrape_interval_min_ms: u64,
}

impl Default for InstanceLimits {
    fn default() -> Self {
        Self {
            configs_max: 20_000,
            config_bytes_max: 1 << 20,
            jobs_max: 1_000,
            endpoints_max: 16,
            targets_max: 100_000,
            series_max: 0,
            bytes_max: 0,
            scrape_interval_min_ms: 1_000,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_not_shown() {
        let etcd = EtcdSettings {
            endpoints: vec!["a:1".to_owned()],
            dial_timeout_ms: 1,
            max_retries: 1,
            tls: None,
            username: "u".to_owned(),
            password: "hush".to_owned(),
        };
        assert!(!format!("{etcd:?}").contains("hush"));
    }
}
