//! Defines all commands and flags, and turns those of `run` into the engine's options.

use crate::cluster::ClusterArguments;
use crate::cluster_flags::{ClusterFlags, Clustering};
use crate::config_flags::ConfigFlags;
use crate::config_sync::ConfigSyncArguments;
use crate::convert::ConvertCommand;
use crate::flag_parsers::{
    duration_ms, listen_address, memory_bytes, seconds_or_duration_ms, size_bytes,
};
use crate::flags::FilteredArguments;
use crate::http::AccessArguments;
use crate::trust::TrustFlags;
use crate::wal::WalArguments;
use clap::{Args, Parser, Subcommand, ValueEnum};
use ringscrape_engine::internal::{EngineOptions, own_folder};
use ringscrape_engine::{Io, Mount, SyncPolicy};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

const VERSION: &str = concat!(
    env!("CARGO_PKG_VERSION"),
    " (",
    env!("RINGSCRAPE_COMMIT"),
    ")"
);

/// Scrape Prometheus metrics from many targets and forward them by remote write.
///
/// Flags without a command mean what they mean to `prometheus --agent`.
#[derive(Debug, Parser)]
#[command(name = "ringscrape", version = VERSION, propagate_version = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Scrape the targets in a Prometheus configuration and forward their samples.
    Run(Box<RunArguments>),
    /// Validate configuration files or metrics, or probe a running process.
    Check {
        #[command(subcommand)]
        what: CheckCommand,
    },
    /// Inspect or manage a running cluster.
    Cluster(ClusterArguments),
    /// Show why a target or a series is kept or dropped, rule by rule.
    Explain(crate::explain::ExplainArguments),
    /// Show where the series come from: by job, target, metric, label or value.
    Top(crate::top::TopArguments),
    /// Sync a directory of configurations to the scraping service's store.
    ConfigSync(ConfigSyncArguments),
    /// Convert a configuration of vmagent, Alloy or Grafana Agent and print the result.
    ///
    /// Anything that cannot be converted is listed on standard error, and the exit code is then 3.
    Convert {
        #[command(subcommand)]
        from: ConvertCommand,
    },
    /// Compare the series of a configuration with those that a receiver gets today.
    ///
    /// Scrapes each target once and sends nothing. Run it while the old agent still runs.
    Diff(Box<crate::diff::DiffArguments>),
    /// Inspect, verify, trim or import a write-ahead log (WAL).
    Wal(WalArguments),
    /// Generate load, verify delivery and benchmark agents.
    Load {
        #[command(subcommand)]
        what: LoadCommand,
    },
    /// Run a self-contained demo with simulated targets and a verifying receiver.
    ///
    /// Shows live throughput, CPU and memory use. The exit code is 0 only if every sample was
    /// verified.
    Demo(ringscrape_load::DemoArgs),
    /// Generate shell completions, man pages or the JSON Schema of the configuration.
    #[command(subcommand)]
    Generate(crate::generate::GenerateCommand),
}

#[derive(Debug, Subcommand)]
pub(crate) enum CheckCommand {
    /// Validate configuration files.
    ///
    /// This also checks the target, certificate and credential files that they refer to. Exits with
    /// 1 if a configuration is invalid.
    Config {
        /// Configuration files to check.
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
        #[command(flatten)]
        reading: ConfigFlags,
        /// Comma-separated lint checks to run.
        #[arg(long, value_enum, value_delimiter = ',', default_value = "none")]
        lint: Vec<Lint>,
        /// Exit with 3 for lint findings, an unset variable, or a named file that cannot be used.
        #[arg(long)]
        lint_fatal: bool,
        /// Do not check the target, certificate and credential files.
        #[arg(long)]
        syntax_only: bool,
        /// Print each valid configuration, with anchors resolved and secrets hidden.
        ///
        /// The files from `scrape_config_files` are printed too.
        #[arg(long)]
        print: bool,
        /// Accepted for compatibility with promtool; has no effect.
        #[arg(long, hide = true)]
        agent: bool,
    },
    /// Run service discovery once and print the targets as JSON.
    ///
    /// Each target is shown with its labels before and after relabelling, or with the rule that
    /// drops it. Exits with 1 if a source fails or does not respond.
    ServiceDiscovery {
        /// Configuration file to read.
        file: PathBuf,
        /// Name of a job, or of an object of `kubernetes_monitors`. Defaults to all jobs.
        job: Option<String>,
        #[command(flatten)]
        reading: ConfigFlags,
        /// Maximum time to wait for discovery results.
        #[arg(long = "timeout", value_name = "DURATION", default_value = "30s", value_parser = duration_ms)]
        timeout_ms: u64,
        #[command(flatten)]
        _trust: TrustFlags,
    },
    /// Check that a running process is healthy. Exits with 1 if it is not.
    Healthy {
        /// URL of the process to check.
        #[arg(long, visible_alias = "url", default_value = "http://127.0.0.1:9095")]
        address: String,
        #[command(flatten)]
        access: AccessArguments,
    },
    /// Check that a running process is ready and scraping. Exits with 1 if it is not.
    Ready {
        /// URL of the process to check.
        #[arg(long, visible_alias = "url", default_value = "http://127.0.0.1:9095")]
        address: String,
        #[command(flatten)]
        access: AccessArguments,
    },
    /// Validate a file for --web.config.file and the certificates that it refers to.
    WebConfig {
        /// Web configuration file to check.
        file: PathBuf,
    },
    /// Validate and lint metrics read from standard input.
    ///
    /// Exits with 1 if they cannot be parsed, and with 3 if there are lint findings.
    Metrics {
        /// Parse the input as OpenMetrics instead of the Prometheus text format.
        #[arg(long)]
        openmetrics: bool,
        /// Print the number of series of each metric.
        #[arg(long)]
        extended: bool,
        /// Lint checks to run. With `none`, only check that a scrape would accept the input.
        #[arg(long, value_parser = ["all", "none"], default_value = "all")]
        lint: String,
    },
}

/// The checks that `check config --lint` can run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Lint {
    /// Run all lint checks.
    All,
    /// Accepted for compatibility with promtool; has no effect.
    DuplicateRules,
    /// Report scrape intervals of 5m or more, at which series go stale in queries.
    TooLongScrapeInterval,
    /// Run no lint checks.
    None,
}

#[derive(Debug, Subcommand)]
pub(crate) enum LoadCommand {
    /// Record successive answers of real exporters, for `load fleet` and `load compare` to replay.
    Record(ringscrape_load::record::RecordArgs),
    /// Serve simulated scrape targets whose samples `load sink` can verify.
    Fleet(ringscrape_load::fleet::Arguments),
    /// Receive remote write 1.0 and 2.0 and verify the samples scraped from `load fleet`.
    Sink(ringscrape_load::sink::Arguments),
    /// Run several agents under the same load and compare their resource use.
    Compare(ringscrape_load::compare::Arguments),
    /// Find the highest sample rate that each agent sustains on one core.
    ///
    /// The rate is doubled until the agent falls behind, and then narrowed down by bisection.
    Saturate(ringscrape_load::SaturateArgs),
    /// Simulate a receiver outage and measure how each agent recovers.
    ///
    /// Each agent writes to two receivers. One is taken down and later restored, while the other
    /// stays healthy. The report shows lost samples, memory use and catch-up speed.
    ///
    /// With --faults, a cluster of five nodes goes through random, overlapping faults instead.
    Drill(ringscrape_load::faults::Arguments),
    /// Measure the bytes, time and CPU that a backlog takes at Prometheus and VictoriaMetrics.
    CatchUp(ringscrape_load::compare::catch_up::Arguments),
    /// Measure the time and memory that ringscrape needs for a long list of targets.
    Listed(ringscrape_load::listed::Arguments),
    /// Profile an agent and show its CPU time per sample for each stage. Requires `perf`.
    Breakdown(ringscrape_load::compare::breakdown::Arguments),
    /// Print statistics about the responses of each simulated exporter profile.
    Profile(ringscrape_load::ProfileArgs),
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum LogFormat {
    /// Human-readable text, coloured on a terminal.
    Human,
    /// key=value pairs, as in Prometheus' logs.
    Logfmt,
    /// One JSON object per line.
    Json,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum LogLevel {
    /// All messages, including those for debugging.
    Debug,
    /// Informational messages, warnings and errors.
    Info,
    /// Warnings and errors.
    Warn,
    /// Errors only.
    Error,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum IoChoice {
    /// Use io_uring if the kernel allows it, and epoll otherwise.
    Auto,
    /// Use io_uring.
    Uring,
    /// Use epoll and ordinary file I/O.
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
    /// Path to the configuration file, in Prometheus' format.
    #[arg(
        long = "config.file",
        value_name = "FILE",
        default_value = "ringscrape.yml"
    )]
    config_file: PathBuf,
    #[command(flatten)]
    reading: ConfigFlags,
    /// Reload the configuration automatically when it changes.
    #[arg(long = "config.auto-reload")]
    auto_reload: bool,
    /// How often --config.auto-reload checks for changes.
    #[arg(
        long = "config.auto-reload-interval",
        value_name = "DURATION",
        default_value = "30s",
        value_parser = duration_ms
    )]
    auto_reload_interval_ms: u64,
    /// Refuse a configuration that Prometheus in agent mode would refuse.
    ///
    /// This covers server-only sections (rules, alerting, remote read) and other settings that
    /// Prometheus refuses. Without this flag, they are accepted with a warning.
    #[arg(long = "config.strict")]
    strict: bool,
    #[command(flatten)]
    _trust: TrustFlags,
    /// Directory for the write-ahead log (WAL). Only one process can use it at a time.
    ///
    /// If Prometheus has its own WAL there, the subfolder `ringscrape` is used.
    #[arg(
        long = "storage.path",
        visible_alias = "storage.agent.path",
        value_name = "DIR",
        default_value = "data-ringscrape"
    )]
    storage_path: PathBuf,
    /// Maximum size of the WAL, in bytes or with a unit such as 10GB. 0 means no limit.
    ///
    /// The limit is for all shards together. Above it, the oldest unsent samples are deleted
    /// and counted in the metrics.
    #[arg(
        long = "storage.retention-bytes",
        value_name = "BYTES",
        default_value = "0",
        value_parser = size_bytes
    )]
    retention_bytes: u64,
    /// Maximum age of unsent samples, in hours. 0 means no limit.
    ///
    /// Older samples are deleted and counted in the metrics.
    #[arg(
        long = "storage.retention-hours",
        value_name = "HOURS",
        default_value_t = 0
    )]
    retention_hours: u64,
    /// Like --storage.retention-hours, but as a duration such as 4h.
    #[arg(
        long = "storage.agent.retention.max-time",
        value_name = "DURATION",
        conflicts_with = "retention_hours",
        value_parser = duration_ms
    )]
    retention_ms: Option<u64>,
    /// When to sync the WAL to disk: an interval such as 1s, `always` or `never`.
    ///
    /// A power failure loses at most the data written since the last sync. While the receivers
    /// have acknowledged all of that and none is being aggregated, the interval is ten times as
    /// long. `always` syncs after every write, and `never` leaves it to the operating system. A
    /// crash of only the process does not lose written data.
    #[arg(long = "wal.sync", value_name = "POLICY", default_value = "1s")]
    sync: SyncPolicy,
    /// Address to listen on for the API, web pages and /metrics. May be repeated.
    ///
    /// Use :PORT to listen on all interfaces.
    #[arg(
        long = "web.listen-address",
        value_name = "HOST:PORT",
        default_value = "127.0.0.1:9095",
        value_parser = listen_address
    )]
    listen_addresses: Vec<SocketAddr>,
    /// Address that serves only /-/healthy, /-/ready and /metrics, without TLS or passwords.
    ///
    /// It is for probes and scrapers that cannot log in. --web.config.file and --web.route-prefix
    /// do not apply to it.
    #[arg(long = "web.monitoring-address", value_name = "HOST:PORT", value_parser = listen_address)]
    monitoring_address: Option<SocketAddr>,
    /// URL at which the API and web pages are reachable through a reverse proxy.
    ///
    /// For example: `https://host/agent`.
    #[arg(long = "web.external-url", value_name = "URL")]
    external_url: Option<String>,
    /// Path prefix for all HTTP routes. Defaults to the path of --web.external-url.
    ///
    /// Set it to / if the reverse proxy strips that path.
    #[arg(long = "web.route-prefix", value_name = "PATH")]
    route_prefix: Option<String>,
    /// Path to a Prometheus web configuration file that enables TLS or authentication.
    ///
    /// It can set server certificates, client certificates and users with passwords. This file and
    /// the files that it refers to are read again on a reload and when they change. Without it, the
    /// server uses plain HTTP without authentication.
    #[arg(long = "web.config.file", value_name = "FILE")]
    web_config_file: Option<PathBuf>,
    /// Enable the HTTP endpoints that reload, stop or drain the process.
    ///
    /// These are POST /-/reload, /-/quit and /api/v1/cluster/{drain,undrain}. It implies
    /// --web.enable-bodies and --web.enable-forget. Without a tokens file, it also lets other hosts
    /// change the scraping service's configurations.
    #[arg(long = "web.enable-lifecycle")]
    enable_lifecycle: bool,
    /// Enable only /-/reload, and also for GET, as vmagent does.
    #[arg(long = "web.enable-reload")]
    enable_reload: bool,
    /// Let the pages and the API show targets' responses, which may hold secrets.
    ///
    /// This allows "fetch now", the bodies of errors, labels from before a job's rules, and trying
    /// rules on series.
    #[arg(long = "web.enable-bodies")]
    enable_bodies: bool,
    /// Enable the HTTP endpoints that declare an unresponsive node dead.
    ///
    /// These are POST /api/v1/cluster/forget and /debug/ring.
    #[arg(long = "web.enable-forget")]
    enable_forget: bool,
    /// Take remote write at POST /api/v1/write, and send it on to the file's endpoints.
    #[arg(long = "web.enable-remote-write-receiver")]
    takes_pushes: bool,
    /// Header by which a sender chooses its tenant, such as X-Scope-OrgID.
    ///
    /// It applies to endpoints with `tenant`. Without this flag, pushes go to `tenant.default`.
    #[arg(
        long = "web.remote-write-receiver.tenant-header",
        value_name = "NAME",
        requires = "takes_pushes"
    )]
    push_tenant_header: Option<String>,
    /// Allow reading the scraping service's configurations through the API.
    ///
    /// This enables GET /agent/api/v1/configs/NAME and listings with contents. Secrets are hidden.
    #[arg(long = "config.enable-read-api")]
    enable_read_api: bool,
    /// File listing the clients that may use the scraping service's configuration API.
    ///
    /// Each line has a name, a role (`read` or `write`) and a credential. The credential is the
    /// SHA-256 of a bearer token, `subject:` or `san:` followed by a name in a client certificate,
    /// or `user:` followed by a name from basic_auth_users.
    ///
    /// This overrides `tokens_file` in the configuration. If neither is set, only clients on this
    /// host may change configurations, or any client with --web.enable-lifecycle.
    #[arg(long = "config-api.tokens-file", value_name = "FILE")]
    config_tokens_file: Option<PathBuf>,
    /// How long to keep sending pending samples at shutdown, in seconds or as a duration like 1m.
    ///
    /// The remaining samples are sent after the next start. By default the process waits up to 10s,
    /// but not for receivers that are down.
    #[arg(
        long = "remote.flush-deadline",
        visible_alias = "storage.remote.flush-deadline",
        value_name = "DURATION",
        value_parser = seconds_or_duration_ms
    )]
    flush_deadline_ms: Option<u64>,
    /// Memory that the process may use, such as 2GB. Defaults to its cgroup's limit or the host's.
    ///
    /// When it runs short, the largest scrapes fail and the others go on.
    #[arg(long = "memory.limit", value_name = "BYTES", value_parser = memory_bytes)]
    pub(crate) memory_limit_bytes: Option<u64>,
    /// I/O interface for scrapes and the WAL.
    #[arg(long, value_enum, default_value = "auto")]
    io: IoChoice,
    /// Number of shards, the threads that scrape and send. By default it follows the load.
    ///
    /// If the number changes, unsent samples in the old shards' WALs are sent first, and
    /// those WALs are then deleted.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    shards: Option<u16>,
    /// Maximum number of shards, unless --shards fixes it. Defaults to one per available core.
    ///
    /// On Prometheus' command line, it defaults to the variable GOMAXPROCS if that is set.
    #[arg(long = "shards.max", value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    shards_max: Option<u16>,
    #[command(flatten)]
    pub(crate) cluster: ClusterFlags,
    /// Only log messages with this severity or higher.
    #[arg(long = "log.level", value_enum, default_value = "info")]
    pub(crate) log_level: LogLevel,
    /// Output format of log messages.
    #[arg(long = "log.format", value_enum, default_value = "human")]
    pub(crate) log_format: LogFormat,
}

impl RunArguments {
    /// # Errors
    /// `--web.external-url` is not a valid URL, or the flags conflict with each other.
    pub(crate) fn into_options(
        self,
        filtered: &FilteredArguments,
        flags: BTreeMap<String, String>,
        given_flags: Vec<String>,
    ) -> Result<EngineOptions, String> {
        let mount = Mount::new(self.external_url.as_deref(), self.route_prefix.as_deref())?;
        let forget_after_ms = self.cluster.forget_after_ms;
        let skips_crash_wait = self.cluster.skips_crash_wait;
        let has_ring = || self.reading.has_ring(&self.config_file);
        let Clustering { enabled, implied } = self.cluster.into_options(given_flags, has_ring)?;
        let storage_path = own_folder(&self.storage_path, filtered.emulates_prometheus);
        let mut options = EngineOptions::new(
            self.config_file,
            storage_path,
            self.sync,
            self.listen_addresses,
        );
        options.retention_bytes_max = self.retention_bytes;
        options.retention_age_ms_max = self
            .retention_ms
            .unwrap_or_else(|| self.retention_hours.saturating_mul(3_600_000));
        options.web_config_file = self.web_config_file;
        options.monitoring_address = self.monitoring_address;
        options.lifecycle = self.enable_lifecycle;
        options.reloads = self.enable_reload;
        // In Prometheus, `--web.enable-lifecycle` does not reveal the responses of targets.
        options.shows_bodies =
            self.enable_bodies || (self.enable_lifecycle && !filtered.emulates_prometheus);
        options.forgets_nodes = self.enable_forget || self.enable_lifecycle;
        options.reads_configs = self.enable_read_api;
        options.config_tokens_file = self.config_tokens_file;
        options.flush_deadline_ms = self.flush_deadline_ms.unwrap_or(10_000);
        options.shards = self.shards.map(usize::from);
        options.cluster = enabled;
        options.implied_cluster = implied;
        options.mount = mount;
        options.io = self.io.io();
        options.strict = self.strict;
        options.forget_after_ms = forget_after_ms;
        options.features = filtered.features.expanding_env(self.reading.expands_env);
        options.flags = flags;
        options.stops_early = self.flush_deadline_ms.is_none();
        options.reload_interval_ms = self
            .auto_reload
            .then_some(self.auto_reload_interval_ms.max(RELOAD_INTERVAL_MS_MIN));
        let go_threads =
            crate::prometheus_mode::threads_max().filter(|_| filtered.emulates_prometheus);
        options.shards_max = self.shards_max.or(go_threads).map(usize::from);
        options.skips_crash_wait = skips_crash_wait;
        options.takes_pushes = self.takes_pushes;
        options.push_tenant_header = self.push_tenant_header;
        Ok(options)
    }
}
