//! Defines the `--cluster.*` flags and converts them to this node's cluster options.
//!
//! Names and defaults are Alloy's where the meaning is the same.

use crate::flag_parsers::listen_address;
use clap::Args;
use ringscrape_config::parse_duration_ms;
use ringscrape_engine::ClusterOptions;
use std::net::SocketAddr;
use std::path::PathBuf;

/// Flags of the cluster. Their defaults are those of `ClusterOptions`.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Cluster")]
pub(crate) struct ClusterFlags {
    /// Join a cluster and share the targets with its other nodes.
    ///
    /// A configuration with `scraping_service.lifecycler.ring` makes a cluster without this flag,
    /// unless it is false.
    #[arg(
        long = "cluster.enabled", value_name = "BOOL", num_args = 0..=1, require_equals = true,
        default_missing_value = "true"
    )]
    enabled: Option<bool>,
    /// Name of the cluster. Nodes with a different cluster name are rejected.
    #[arg(long = "cluster.name", value_name = "NAME")]
    name: Option<String>,
    /// Unique name of this node. Default: the host name.
    ///
    /// Targets are assigned by node name, so keep it stable across restarts.
    #[arg(long = "cluster.node-name", value_name = "NAME")]
    node_name: Option<String>,
    /// Address to listen on for cluster traffic (UDP and TCP).
    ///
    /// `:PORT` listens on all addresses. Default: port 7946 on the host of --web.listen-address.
    #[arg(long = "cluster.listen-address", value_name = "HOST:PORT", value_parser = listen_address)]
    gossip_address: Option<SocketAddr>,
    /// Address at which other nodes reach this node.
    ///
    /// Default: the listen address or, when listening on all addresses, the address of one of
    /// --cluster.advertise-interfaces.
    #[arg(long = "cluster.advertise-address", value_name = "HOST[:PORT]")]
    advertise_address: Option<String>,
    /// Comma-separated network interfaces to take the advertised address from. Default: eth0,en0.
    ///
    /// The first interface that has an address is used. `all` matches any interface.
    #[arg(
        long = "cluster.advertise-interfaces",
        value_name = "NAME,…",
        value_delimiter = ','
    )]
    advertise_interfaces: Option<Vec<String>>,
    /// Comma-separated addresses of the nodes to join.
    ///
    /// Each is an IP address or host name with an optional port, dns+HOST for all addresses of a
    /// host, or dnssrv+NAME for SRV records. Without this flag, the node waits for others to join
    /// it.
    #[arg(
        long = "cluster.join-addresses",
        value_name = "ADDRESS,…",
        value_delimiter = ','
    )]
    join_addresses: Option<Vec<String>>,
    /// How often to resolve and contact the join addresses again. Default: 60s.
    ///
    /// This heals a split cluster. With 0, the node joins only at startup.
    #[arg(long = "cluster.rejoin-interval", value_name = "DURATION", value_parser = duration_ms)]
    rejoin_interval_ms: Option<u64>,
    /// Maximum number of join addresses to contact, chosen at random. 0 means all. Default: 5. A
    /// node that finds no cluster contacts all of them before it founds one.
    #[arg(long = "cluster.max-join-peers", value_name = "N")]
    max_join_peers: Option<usize>,
    /// Minimum number of nodes before scraping starts. 0 disables waiting. Default: 0.
    #[arg(long = "cluster.wait-for-size", value_name = "N")]
    wait_for_size: Option<u32>,
    /// Maximum time to wait for --cluster.wait-for-size. 0 means no limit. Default: 0.
    #[arg(long = "cluster.wait-timeout", value_name = "DURATION", value_parser = duration_ms)]
    wait_timeout_ms: Option<u64>,
    /// Approximate time until a failed node's targets are taken over. Default: 2s.
    ///
    /// A shorter time makes it more likely that a pause is mistaken for a crash.
    #[arg(long = "cluster.detection-time", value_name = "DURATION", value_parser = duration_ms)]
    detection_time_ms: Option<u64>,
    /// Time after which a minority takes over from an unresponsive majority. Default: 45s.
    ///
    /// This applies when more than half of the nodes are silent and at least a fifth of the cluster
    /// remains. With 0, the remaining nodes wait for `ringscrape cluster forget`.
    #[arg(long = "cluster.forget-after", value_name = "DURATION", value_parser = duration_ms)]
    pub(crate) forget_after_ms: Option<u64>,
    /// Do not hold new samples back for 30s after a peer has died.
    ///
    /// Use this if dead nodes never return with their disks. If one does return, the receiver may
    /// refuse its unsent samples as out of order.
    #[arg(long = "cluster.skip-crash-wait")]
    pub(crate) skips_crash_wait: bool,
    /// Share of the load that this node takes, relative to other nodes (1 to 100). Default: 1.
    #[arg(
        long = "cluster.weight", value_name = "N",
        value_parser = clap::value_parser!(u32).range(1..=100)
    )]
    weight: Option<u32>,
    /// Maximum number of samples per second that this node scrapes. Default: no limit.
    ///
    /// Targets that no node has capacity for are not scraped. They are shown as unowned, counted
    /// and logged.
    #[arg(
        long = "cluster.samples-per-second-max", value_name = "N",
        value_parser = clap::value_parser!(u32).range(1..)
    )]
    budget_samples_per_s: Option<u32>,
    /// Zone that this node runs in.
    ///
    /// Targets whose `__zone__` label has this value are scraped by the zone's nodes, as long as
    /// those have capacity.
    #[arg(long = "cluster.zone", value_name = "NAME")]
    zone: Option<String>,
    /// Take the zone from this label of the Kubernetes node that NODE_NAME names.
    #[arg(
        long = "cluster.zone-label",
        value_name = "LABEL",
        conflicts_with = "zone"
    )]
    zone_label: Option<String>,
    /// File with the shared keys that encrypt cluster traffic, one per line.
    ///
    /// It is required if other hosts can reach the cluster port. The first key encrypts and all
    /// keys decrypt, so keys can be rotated one node at a time. Generate a key with `openssl rand
    /// -base64 32`.
    #[arg(long = "cluster.key-file", value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Allow running without a key on a port that other hosts can reach.
    ///
    /// Anyone who can reach the port can then join the cluster and read its traffic.
    #[arg(long = "cluster.insecure", conflicts_with = "key_file")]
    insecure: bool,
    /// Fraction of state exchanges to drop, from 0 to 1. For tests only.
    #[arg(long = "cluster.test-drop-exchanges", value_name = "SHARE", hide = true, value_parser = parse_fraction)]
    drop_exchanges: Option<f64>,
}

/// The options of a cluster. At most one of the two is set.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Clustering {
    /// The options if `--cluster.enabled` is given.
    pub(crate) enabled: Option<ClusterOptions>,
    /// The options if that flag is absent. They apply only if the configuration has
    /// `lifecycler.ring`.
    pub(crate) implied: Option<ClusterOptions>,
}

impl ClusterFlags {
    /// Converts the flags to options. `given` names all flags on the command line.
    ///
    /// # Errors
    /// A flag was given without the flag that it depends on, such as `--cluster.enabled`.
    pub(crate) fn into_options(
        self,
        mut given: Vec<String>,
        has_ring: impl Fn() -> bool,
    ) -> Result<Clustering, String> {
        given.retain(|flag| flag.starts_with("--cluster."));
        match (self.enabled, given.first()) {
            (Some(true), _) | (None, None) => {}
            (None, Some(_)) if has_ring() => {}
            // With clustering turned off explicitly, other `--cluster.*` flags are not an error,
            // because a deployment template may pass them together with `--cluster.enabled=false`.
            (Some(false), _) => return Ok(Clustering::default()),
            (None, Some(first)) => {
                return Err(format!(
                    "{first} has no effect without --cluster.enabled: add that flag to join a \
                     cluster, or leave out {}",
                    given.join(", ")
                ));
            }
        }
        if self.wait_timeout_ms.is_some_and(|ms| ms > 0) && self.wait_for_size.unwrap_or(0) == 0 {
            return Err(
                "--cluster.wait-timeout has no effect without --cluster.wait-for-size: set \
                 the number of nodes to wait for"
                    .to_owned(),
            );
        }
        let default = ClusterOptions::default();
        let list = |given: Option<Vec<String>>, default: Vec<String>| {
            let words = given.unwrap_or(default).into_iter();
            let words = words.map(|word| word.trim().to_owned());
            words.filter(|word| !word.is_empty()).collect()
        };
        let labelled = self
            .zone_label
            .as_deref()
            .and_then(crate::zone::of_own_node);
        let options = Some(ClusterOptions {
            cluster_name: self.name.unwrap_or(default.cluster_name),
            node_name: self.node_name.or(default.node_name),
            listen_address: self.gossip_address.or(default.listen_address),
            advertise_address: self.advertise_address.or(default.advertise_address),
            advertise_interfaces: list(self.advertise_interfaces, default.advertise_interfaces),
            join_addresses: list(self.join_addresses, default.join_addresses),
            rejoin_interval_ms: self
                .rejoin_interval_ms
                .unwrap_or(default.rejoin_interval_ms),
            max_join_peers: self.max_join_peers.unwrap_or(default.max_join_peers),
            wait_for_size: self.wait_for_size.unwrap_or(default.wait_for_size),
            wait_timeout_ms: self.wait_timeout_ms.unwrap_or(default.wait_timeout_ms),
            detection_time_ms: self.detection_time_ms.unwrap_or(default.detection_time_ms),
            weight: self.weight.unwrap_or(default.weight),
            budget_samples_per_s: self
                .budget_samples_per_s
                .unwrap_or(default.budget_samples_per_s),
            zone: self.zone.or(labelled).unwrap_or(default.zone),
            key_file: self.key_file.or(default.key_file),
            insecure: self.insecure,
            drop_exchanges: self.drop_exchanges.unwrap_or(default.drop_exchanges),
        });
        let (enabled, implied) = match self.enabled {
            Some(_) => (options, None),
            None => (None, options),
        };
        Ok(Clustering { enabled, implied })
    }
}

fn duration_ms(text: &str) -> Result<u64, String> {
    parse_duration_ms(text).ok_or_else(|| "not a duration such as 2s, 1m30s or 500ms".to_owned())
}

fn parse_fraction(text: &str) -> Result<f64, String> {
    let parse_fraction = text
        .parse()
        .ok()
        .filter(|parse_fraction| (0.0..=1.0).contains(parse_fraction));
    parse_fraction.ok_or_else(|| "not a number from 0 to 1".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::{Cli, Command};
    use clap::{CommandFactory, FromArgMatches};

    fn options(words: &[&str]) -> Result<Option<ClusterOptions>, String> {
        clustering(words, false).map(|clustering| clustering.enabled)
    }

    fn clustering(words: &[&str], has_ring: bool) -> Result<Clustering, String> {
        let matches = Cli::command().try_get_matches_from([&["ringscrape", "run"], words].concat());
        let matches = matches.map_err(|error| error.to_string())?;
        let given = crate::flag_values::of_run(&matches).given;
        match Cli::from_arg_matches(&matches).unwrap().command {
            Command::Run(arguments) => arguments.cluster.into_options(given, || has_ring),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn without_flags_there_is_no_cluster() {
        assert_eq!(options(&[]), Ok(None));
        assert_eq!(
            options(&["--cluster.enabled=false", "--cluster.weight=2"]),
            Ok(None)
        );
    }

    #[test]
    fn flags_adjust_the_cluster_of_a_ring_or_turn_it_off() {
        let implied = |words| clustering(words, true).unwrap().implied;
        assert_eq!(implied(&[]), Some(ClusterOptions::default()));
        assert_eq!(implied(&["--cluster.weight=2"]).unwrap().weight, 2);
        assert_eq!(implied(&["--cluster.enabled=false"]), None);
    }

    #[test]
    fn enabled_alone_has_the_defaults() {
        for enabled in ["--cluster.enabled", "--cluster.enabled=true"] {
            assert_eq!(options(&[enabled]), Ok(Some(ClusterOptions::default())));
        }
    }

    #[test]
    fn each_flag_reaches_its_option() {
        let words = [
            "--cluster.enabled",
            "--cluster.name=blue",
            "--cluster.node-name=a",
            "--cluster.listen-address=0.0.0.0:7000",
            "--cluster.advertise-address=10.0.0.1",
            "--cluster.advertise-interfaces=ens3,all",
            "--cluster.join-addresses=10.0.0.2:7000, dnssrv+_gossip._tcp.x.svc,",
            "--cluster.rejoin-interval=1m30s",
            "--cluster.max-join-peers=0",
            "--cluster.wait-for-size=3",
            "--cluster.wait-timeout=500ms",
            "--cluster.detection-time=5s",
            "--cluster.weight=4",
            "--cluster.samples-per-second-max=50000",
            "--cluster.zone=eu-1",
            "--cluster.key-file=/k",
            "--cluster.test-drop-exchanges=0.3",
        ];
        let expected = ClusterOptions {
            cluster_name: "blue".to_owned(),
            node_name: Some("a".to_owned()),
            listen_address: Some(SocketAddr::from(([0, 0, 0, 0], 7000))),
            advertise_address: Some("10.0.0.1".to_owned()),
            advertise_interfaces: vec!["ens3".to_owned(), "all".to_owned()],
            join_addresses: vec![
                "10.0.0.2:7000".to_owned(),
                "dnssrv+_gossip._tcp.x.svc".to_owned(),
            ],
            rejoin_interval_ms: 90_000,
            max_join_peers: 0,
            wait_for_size: 3,
            wait_timeout_ms: 500,
            detection_time_ms: 5_000,
            weight: 4,
            budget_samples_per_s: 50_000,
            zone: "eu-1".to_owned(),
            key_file: Some("/k".into()),
            insecure: false,
            drop_exchanges: 0.3,
        };
        assert_eq!(options(&words), Ok(Some(expected)));
        // Each flag is refused without `--cluster.enabled`.
        for word in words.iter().skip(1).chain(&["--cluster.insecure"]) {
            let name = word.split('=').next().unwrap();
            let error = options(&[word]).unwrap_err();
            assert!(
                error.starts_with(name) && error.contains("--cluster.enabled"),
                "{error}"
            );
        }
    }

    #[test]
    fn bad_values_are_refused() {
        for bad in [
            "--cluster.rejoin-interval=60",
            "--cluster.weight=0",
            "--cluster.samples-per-second-max=0",
            "--cluster.listen-address=here",
            "--cluster.test-drop-exchanges=2",
            "--cluster.wait-timeout=5s",
        ] {
            assert!(options(&["--cluster.enabled", bad]).is_err(), "{bad}");
        }
        let both = [
            "--cluster.enabled",
            "--cluster.insecure",
            "--cluster.key-file=k",
        ];
        assert!(options(&both).is_err());
    }
}
