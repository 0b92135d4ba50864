//! Defines all commands and flags, and turns those of `run` into the engine's options.

use crate::cluster::ClusterArguments;
use crate::cluster_flags::ClusterFlags;
use crate::config_sync::ConfigSyncArguments;
use crate::convert::ConvertCommand;
use crate::http::AccessArguments;
use crate::wal::WalArguments;
use clap::{Args, Parser, Subcommand, ValueEnum};
use ringscrape_engine::config::{Features, parse_duration_ms, parse_size_bytes};
use ringscrape_engine::{Io, MoreOptions, Mount, RunOptions, SyncPolicy};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::path::PathBuf;

const VERSION: &str = concat!(
    env!("CARGO_PKG_VERSION"),
    " (",
    env!("RINGSCRAPE_COMMIT"),
    ")"
);

/// Scrapes Prometheus metrics from many targets and forwards them by remote write, losing nothing.
#[derive(Debug, Parser)]
#[command(name = "ringscrape", version = VERSION, propagate_version = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Scrape the targets of a Prometheus configuration and forward their samples.
    Run(Box<RunArguments>),
    /// Check a file without running anything.
    Check {
        #[command(subcommand)]
        what: CheckCommand,
    },
    /// Ask a running node about its cluster: who is there, who scrapes what, what would move.
    Cluster(ClusterArguments),
    /// Ask a running node why a target is scraped or not, rule by rule.
    Explain(crate::explain::ExplainArguments),
    /// Make the store of the scraping service hold what a directory holds, and nothing else of it.
    ConfigSync(ConfigSyncArguments),
    /// Print a configuration file that does what vmagent or Alloy does. Exits with 3 if something
    /// is not carried over, and names it.
    Convert {
        #[command(subcommand)]
        from: ConvertCommand,
    },
    /// Look into the log on disk, check it, or cut off a part of it.
    Wal(WalArguments),
    /// Fake exporters, a verifying receiver, and comparisons with other agents.
    Load {
        #[command(subcommand)]
        what: LoadCommand,
    },
    /// Show the whole pipeline at work: fake exporters, the engine and a verifying receiver.
    Demo(ringscrape_load::DemoArgs),
    /// Generate shell completions or man pages.
    Generate {
        #[command(subcommand)]
        what: crate::generate::GenerateCommand,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum CheckCommand {
    /// Read configuration files, and the files of targets, certificates and credentials that they
    /// name, and say what is wrong. Exits with 1 if a configuration is.
    Config {
        /// The files.
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
        /// What to name that is allowed and unwise.
        #[arg(long, value_enum, value_delimiter = ',', default_value = "none")]
        lint: Vec<Lint>,
        /// Exit with 3 if there is any of that, or one of the named files cannot be used.
        #[arg(long)]
        lint_fatal: bool,
        /// Open no other files.
        #[arg(long)]
        syntax_only: bool,
        /// Write each good file and its `scrape_config_files` to standard output, with anchors
        /// resolved and secrets hidden.
        #[arg(long)]
        print: bool,
        #[arg(long, hide = true)]
        agent: bool,
    },
    /// Look for the targets of a job, and print them as JSON: their labels before and after
    /// relabelling; or the rule that drops them.
    ServiceDiscovery {
        /// The configuration file.
        file: PathBuf,
        /// The job's name; without it, all jobs.
        job: Option<String>,
        /// How long to wait for answers.
        #[arg(long = "timeout", value_name = "DURATION", default_value = "30s", value_parser = duration_ms)]
        timeout_ms: u64,
    },
    /// Ask a running process whether it is alive. Exits with 1 if it is not.
    Healthy {
        #[arg(long, visible_alias = "url", default_value = "http://127.0.0.1:9095")]
        address: String,
        #[command(flatten)]
        access: AccessArguments,
    },
    /// Ask a running process whether it scrapes. Exits with 1 if it does not.
    Ready {
        #[arg(long, visible_alias = "url", default_value = "http://127.0.0.1:9095")]
        address: String,
        #[command(flatten)]
        access: AccessArguments,
    },
    /// Read a file for --web.config.file and the certificates that it names, and say what is wrong.
    WebConfig {
        /// The file.
        file: PathBuf,
    },
    /// Read an exposition from standard input and say what is wrong with it. Exits with 1 if it
    /// cannot be read, with 3 if there are findings on its style.
    Metrics {
        /// Read it as OpenMetrics instead of Prometheus text.
        #[arg(long)]
        openmetrics: bool,
        /// Print how many series each metric has.
        #[arg(long)]
        extended: bool,
        /// With `none`, check only that a scrape would read it.
        #[arg(long, value_parser = ["all", "none"], default_value = "all")]
        lint: String,
    },
}

/// What `check config --lint` names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Lint {
    All,
    /// Rules are not looked at here.
    DuplicateRules,
    TooLongScrapeInterval,
    None,
}

#[derive(Debug, Subcommand)]
pub(crate) enum LoadCommand {
    /// Serve many fake exporters on loopback.
    Fleet(ringscrape_load::FleetArgs),
    /// Receive remote write and verify what arrives.
    Sink(ringscrape_load::SinkArgs),
    /// Run agents one after another on the same load and print one table.
    Compare(ringscrape_load::CompareArgs),
    /// Find the highest rate of samples that each agent holds on one core.
    Saturate(ringscrape_load::SaturateArgs),
    /// Take a receiver away while samples arrive, give it back, and see what becomes of them.
    Drill(ringscrape_load::DrillArgs),
    /// Show where the time of a sample goes. Needs `perf`.
    Breakdown(ringscrape_load::BreakdownArgs),
    /// Print what the bodies of each profile are made of.
    Profile(ringscrape_load::ProfileArgs),
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum LogFormat {
    /// For people.
    Human,
    /// key=value, as Prometheus has it.
    Logfmt,
    /// One JSON object a line.
    Json,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum LogLevel {
    Debug,
    Info,
    Warn,
    Error,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum IoChoice {
    Auto,
    Uring,
    Epoll,
}

impl IoChoice {
    fn io(self) -> Option<Io> {
        match self {
            Self::Auto => None,
            Self::Uring => Some(Io::Uring),
            Self::Epoll => Some(Io::Epoll),
        }
    }
}

const RELOAD_INTERVAL_MS_MIN: u64 = 100;

#[derive(Debug, Args)]
pub(crate) struct RunArguments {
    /// Configuration file, in Prometheus' format.
    #[arg(
        long = "config.file",
        value_name = "FILE",
        default_value = "ringscrape.yml"
    )]
    config_file: PathBuf,
    /// Read the configuration again whenever its text has changed.
    #[arg(long = "config.auto-reload")]
    auto_reload: bool,
    /// How often the file is checked for changes.
    #[arg(
        long = "config.auto-reload-interval",
        value_name = "DURATION",
        default_value = "30s",
        value_parser = duration_ms
    )]
    auto_reload_interval_ms: u64,
    /// Refuse a configuration with what only a server does (rules, alerts, queries), as Prometheus
    /// does as an agent, and not only name it.
    #[arg(long = "config.strict")]
    strict: bool,
    /// Folder of the write-ahead log. One process at a time.
    #[arg(
        long = "storage.path",
        visible_alias = "storage.agent.path",
        value_name = "DIR",
        default_value = "data-ringscrape"
    )]
    storage_path: PathBuf,
    /// Oldest unsent samples are deleted, and counted, beyond this many bytes of log, which are
    /// split evenly over the shards; 0 = no bound. A number, or a size such as 10GB.
    #[arg(
        long = "storage.retention-bytes",
        value_name = "BYTES",
        default_value = "0",
        value_parser = size_bytes
    )]
    retention_bytes: u64,
    /// Unsent samples older than this many hours are deleted, and counted; 0 = no bound.
    #[arg(
        long = "storage.retention-hours",
        value_name = "HOURS",
        default_value_t = 0
    )]
    retention_hours: u64,
    /// Like --storage.retention-hours, as a duration such as 4h.
    #[arg(
        long = "storage.agent.retention.max-time",
        value_name = "DURATION",
        conflicts_with = "retention_hours",
        value_parser = duration_ms
    )]
    retention_ms: Option<u64>,
    /// When the log is synced to disk: a time like 1s (a power cut loses at most what came since),
    /// always (after every write), or never (the system decides). A crash of the process alone
    /// loses nothing that was written.
    #[arg(long = "wal.sync", value_name = "POLICY", default_value = "1s")]
    sync: SyncPolicy,
    /// Where /metrics and the API listen; :PORT is all addresses of this host. May be repeated.
    #[arg(
        long = "web.listen-address",
        value_name = "HOST:PORT",
        default_value = "127.0.0.1:9095",
        value_parser = listen_address
    )]
    listen_addresses: Vec<SocketAddr>,
    /// The URL under which a proxy offers API and pages, such as https://host/agent.
    #[arg(long = "web.external-url", value_name = "URL")]
    external_url: Option<String>,
    /// What all paths begin with; default: the path of --web.external-url. Give / if the proxy
    /// takes that path off.
    #[arg(long = "web.route-prefix", value_name = "PATH")]
    route_prefix: Option<String>,
    /// How the address is listened on, in Prometheus' web configuration format: TLS, client
    /// certificates, users with passwords. The file and what it names are read again on a reload
    /// and when they change. Without it: plain HTTP for everybody.
    #[arg(long = "web.config.file", value_name = "FILE")]
    web_config_file: Option<PathBuf>,
    /// Serve POST /-/reload, /-/quit, /debug/ring and /api/v1/cluster/{drain,undrain,forget},
    /// and let other hosts change configurations of the scraping service without a token.
    #[arg(long = "web.enable-lifecycle")]
    enable_lifecycle: bool,
    /// Serve GET /agent/api/v1/configs/NAME and lists with contents: the texts of configurations of
    /// the scraping service, without their secrets.
    #[arg(long = "config.enable-read-api")]
    enable_read_api: bool,
    /// Who may use the API of configurations of the scraping service: lines of a name, read or
    /// write, and a bearer token's SHA-256, subject: or san: with a name in a client's certificate,
    /// or user: with a name of basic_auth_users. Without it the configuration's tokens_file counts.
    /// Without both, clients on this host may change configurations, or all with
    /// --web.enable-lifecycle.
    #[arg(long = "config-api.tokens-file", value_name = "FILE")]
    config_tokens_file: Option<PathBuf>,
    /// At stop: how long to go on sending what is logged. The rest is sent after a start. Seconds,
    /// or a duration such as 1m. Without it: 10s, but receivers that are down are not waited for.
    #[arg(
        long = "remote.flush-deadline",
        visible_alias = "storage.remote.flush-deadline",
        value_name = "DURATION",
        value_parser = seconds_or_duration_ms
    )]
    flush_deadline_ms: Option<u64>,
    /// How scrapes and the log reach the kernel. auto: by io_uring where the kernel allows it, else
    /// by epoll and ordinary files.
    #[arg(long, value_enum, default_value = "auto")]
    io: IoChoice,
    /// Data plane threads; default: one per core that the process may use. What another number of
    /// them has logged and not sent yet is sent first, then its log is deleted.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    shards: Option<u16>,
    #[command(flatten)]
    pub(crate) cluster: ClusterFlags,
    /// Lowest level that is logged.
    #[arg(long = "log.level", value_enum, default_value = "info")]
    pub(crate) log_level: LogLevel,
    /// How log lines look.
    #[arg(long = "log.format", value_enum, default_value = "human")]
    pub(crate) log_format: LogFormat,
}

impl RunArguments {
    /// # Errors
    /// `--web.external-url` is no URL.
    pub(crate) fn more_options(
        &self,
        features: Features,
        flags: BTreeMap<String, String>,
    ) -> Result<MoreOptions, String> {
        Ok(MoreOptions {
            more_listen_addresses: self.listen_addresses[1..].to_vec(),
            mount: Mount::new(self.external_url.as_deref(), self.route_prefix.as_deref())?,
            io: self.io.io(),
            strict: self.strict,
            forget_after_ms: self.cluster.forget_after_ms,
            features,
            flags,
            stops_early: self.flush_deadline_ms.is_none(),
            reload_interval_ms: self
                .auto_reload
                .then_some(self.auto_reload_interval_ms.max(RELOAD_INTERVAL_MS_MIN)),
        })
    }

    /// # Errors
    /// Flags that do not go together.
    pub(crate) fn into_options(self, given_flags: Vec<String>) -> Result<RunOptions, String> {
        Ok(RunOptions {
            config_file: self.config_file,
            storage_path: self.storage_path,
            retention_bytes_max: self.retention_bytes,
            retention_age_ms_max: self
                .retention_ms
                .unwrap_or_else(|| self.retention_hours.saturating_mul(3_600_000)),
            sync: self.sync,
            listen_address: self.listen_addresses[0],
            web_config_file: self.web_config_file,
            lifecycle: self.enable_lifecycle,
            reads_configs: self.enable_read_api,
            config_tokens_file: self.config_tokens_file,
            flush_deadline_ms: self.flush_deadline_ms.unwrap_or(10_000),
            shards: self.shards.map(usize::from),
            cluster: self.cluster.into_options(given_flags)?,
        })
    }
}

fn duration_ms(text: &str) -> Result<u64, String> {
    parse_duration_ms(text).ok_or_else(|| "not a duration such as 30s, 1m or 4h".to_owned())
}

fn seconds_or_duration_ms(text: &str) -> Result<u64, String> {
    match text.parse::<u64>() {
        Ok(seconds) => Ok(seconds.saturating_mul(1_000)),
        Err(_) => duration_ms(text),
    }
}

fn size_bytes(text: &str) -> Result<u64, String> {
    let plain = text.parse().ok();
    plain
        .or_else(|| parse_size_bytes(text))
        .ok_or_else(|| "neither a number of bytes nor a size such as 512MB or 10GB".to_owned())
}

/// `127.0.0.1:9095`, `[::1]:9095`, `localhost:9095`, `:9095`.
fn listen_address(text: &str) -> Result<SocketAddr, String> {
    let port = text.strip_prefix(':').and_then(|port| port.parse().ok());
    if let Some(port) = port {
        // Listen on IPv4 and IPv6 if the host has IPv6.
        let both = SocketAddr::from((Ipv6Addr::UNSPECIFIED, port));
        let has_ipv6 = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok();
        return Ok(if has_ipv6 {
            both
        } else {
            (Ipv4Addr::UNSPECIFIED, port).into()
        });
    }
    let mut found = text.to_socket_addrs().map_err(|error| match error.kind() {
        std::io::ErrorKind::InvalidInput => {
            "not a HOST:PORT such as 127.0.0.1:9095 or :9095".to_owned()
        }
        _ => error.to_string(),
    })?;
    found
        .next()
        .ok_or_else(|| "this host has no address".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_as_people_type_them() {
        assert_eq!(size_bytes("10GB"), Ok(10 << 30));
        assert_eq!(size_bytes("5000"), Ok(5_000));
        assert!(size_bytes("much").is_err());
        assert_eq!(seconds_or_duration_ms("7"), Ok(7_000));
        assert_eq!(seconds_or_duration_ms("1m"), Ok(60_000));
        let address = |text| listen_address(text).map(|address| address.to_string());
        assert_eq!(address("127.0.0.1:9095"), Ok("127.0.0.1:9095".to_owned()));
        assert_eq!(address("[::1]:9095"), Ok("[::1]:9095".to_owned()));
        assert!(listen_address("localhost:9095").unwrap().ip().is_loopback());
        assert!(listen_address(":9095").unwrap().ip().is_unspecified());
        assert!(address("9095").unwrap_err().contains("HOST:PORT"));
    }
}
