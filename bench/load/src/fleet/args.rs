//! Defines and validates the flags of `ringscrape load fleet`.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, ValueEnum};

use super::faults::FaultArgs;
use crate::error::Error;
use crate::output;
use crate::profile::Profile;
use crate::replay::{Bodies, Recording};
use crate::units::{parse_duration, parse_percent};

/// Which exposition format the targets answer in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ExpositionFormat {
    /// OpenMetrics 1.0.0 if the Accept header allows it, otherwise text 0.0.4.
    Auto,
    /// Always Prometheus text 0.0.4.
    Text,
    /// Always OpenMetrics 1.0.0.
    Openmetrics,
}

/// Serve simulated scrape targets whose samples `load sink` can verify.
#[derive(Args, Clone, Debug)]
pub struct FleetArgs {
    /// Number of targets to simulate.
    #[arg(long, default_value_t = 1000)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub targets: u32,
    /// Number assigned to the first target.
    ///
    /// Use different ranges to run several fleets for one scraper.
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    #[arg(value_parser = clap::value_parser!(u32).range(..1_000_000))]
    pub first_target: u32,
    /// Number of series per target, including two used for verification.
    #[arg(long, default_value_t = 500)]
    #[arg(value_parser = clap::value_parser!(u32).range(3..=1_000_000))]
    pub series: u32,
    /// Kind of exporter to simulate.
    #[arg(long, value_enum, default_value_t = Profile::Node)]
    pub profile: Profile,
    /// Give each target its own label values, so that no two share a series.
    #[arg(long)]
    pub unlike: bool,
    /// Percentage of series replaced per scrape with `--profile churn`.
    #[arg(long, value_name = "PERCENT", default_value = "5", value_parser = parse_percent)]
    pub churn_percent: f64,
    /// Exposition format of the responses.
    #[arg(long, value_enum, default_value_t = ExpositionFormat::Auto)]
    pub format: ExpositionFormat,
    /// Never compress responses, regardless of Accept-Encoding.
    #[arg(long)]
    pub no_gzip: bool,
    /// Also serve HTTPS on the same ports. Requires `openssl` and --file-sd.
    ///
    /// The CA certificate is written next to the --file-sd file, with the extension `ca.pem`. The
    /// configuration from --write-config then scrapes over HTTPS.
    #[arg(long, requires = "file_sd")]
    pub https: bool,
    /// First port to listen on. With 0, the system chooses every port.
    #[arg(long, default_value_t = 0)]
    pub port: u16,
    /// IP address to listen on.
    #[arg(long, value_name = "IP", default_value_t = Ipv4Addr::LOCALHOST)]
    pub listen_ip: Ipv4Addr,
    /// Number of ports to spread the targets over.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub ports: u16,
    /// Number of connections that the scraper keeps open. Defaults to one per target.
    ///
    /// This is only used to check that the limit on open files is high enough.
    #[arg(long)]
    pub connections: Option<u32>,
    /// Scrape interval that the scraper uses.
    ///
    /// Missed scrapes and jitter are measured against it.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    pub scrape_interval: Duration,
    /// Job name in the generated configuration.
    #[arg(long, default_value = "fleet")]
    pub job: String,
    /// Write the target list to this file, as JSON for `file_sd_configs`.
    #[arg(long, value_name = "PATH")]
    pub file_sd: Option<PathBuf>,
    /// Percentage of targets to omit from the --file-sd file at any one time.
    ///
    /// The omitted targets rotate every --absent-for. The report counts their scrapes as missed.
    #[arg(long, value_name = "PERCENT", default_value = "0", value_parser = parse_percent)]
    #[arg(requires = "file_sd")]
    pub absent_percent: f64,
    /// How long each group of targets is omitted by --absent-percent.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_duration)]
    pub absent_for: Duration,
    /// Write a Prometheus configuration that scrapes the fleet to this file.
    ///
    /// Without --file-sd, the target list is written next to it, with the extension `targets.json`.
    #[arg(long, value_name = "PATH")]
    pub write_config: Option<PathBuf>,
    /// Add a remote_write section with this URL to the generated configuration.
    #[arg(long, value_name = "URL", requires = "write_config")]
    pub remote_write_url: Option<String>,
    /// Write the listen addresses to this file as JSON once the fleet is ready.
    #[arg(long, value_name = "PATH")]
    pub ready_file: Option<PathBuf>,
    /// Exit after this long. The maximum is 11h.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = parse_duration)]
    pub duration: Duration,
    /// Write the final JSON report to this file instead of standard output.
    #[arg(long, value_name = "PATH")]
    pub report: Option<PathBuf>,
    /// Memory for caching rendered responses, in MiB.
    ///
    /// This determines after how many scrapes the responses repeat.
    #[arg(long, value_name = "MIB", default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=65536))]
    pub cache_mib: u32,
    /// Render all responses in both formats at startup. Conflicts with --unlike.
    #[arg(long, conflicts_with = "unlike")]
    pub prerender: bool,
    /// Pause between socket polls under load, to save CPU. 0s disables it.
    #[arg(long, value_name = "DURATION", default_value = "1ms", value_parser = parse_duration)]
    pub coalesce: Duration,
    /// The flags that select which faults to inject.
    #[command(flatten)]
    pub faults: FaultArgs,
}

/// All flags of `ringscrape load fleet`.
#[doc(hidden)]
#[derive(Args, Clone, Debug)]
pub struct Arguments {
    #[command(flatten)]
    fleet: FleetArgs,
    /// Replay the responses that `load record` put into this directory. May be repeated.
    ///
    /// The targets take turns among the programs, and differ as hosts do. Give `load sink` the
    /// same --pages and --alike.
    #[arg(long, value_name = "PATH", help_heading = "Recorded pages")]
    #[arg(conflicts_with_all = ["series", "profile", "unlike", "format", "prerender"])]
    pages: Vec<PathBuf>,
    /// With --pages, let all targets of a program give its responses unchanged.
    #[arg(long, requires = "pages", help_heading = "Recorded pages")]
    alike: bool,
    /// With --pages, also offer protobuf, and ask for it in the generated configuration.
    #[arg(long, requires = "pages", help_heading = "Recorded pages")]
    protobuf: bool,
}

impl Arguments {
    /// The fleet, and the bodies of `--pages`.
    pub(super) fn prepared(self) -> Result<(FleetArgs, Option<Arc<Bodies>>), Error> {
        let mut fleet = self.fleet;
        fleet.check()?;
        if self.pages.is_empty() {
            return Ok((fleet, None));
        }
        let recording = Recording::read(&self.pages, self.alike)?;
        let bodies = fleet.replay(recording.into(), self.protobuf);
        Ok((fleet, Some(bodies)))
    }
}

impl Default for FleetArgs {
    fn default() -> FleetArgs {
        crate::units::default_args()
    }
}

impl FleetArgs {
    /// Prepares the bodies with which the targets replay `recording`, and sets `series`.
    pub(crate) fn replay(&mut self, recording: Arc<Recording>, protobuf: bool) -> Arc<Bodies> {
        self.series = recording.series_per_target(self.targets);
        let targets = self.first_target..self.first_target + self.targets;
        let bytes_max = (self.cache_mib as usize) << 20;
        let bodies = Bodies::new(recording, targets, protobuf, bytes_max);
        if !bodies.is_complete {
            output::note(&format!(
                "fleet: the responses take more than {} MiB; the rest is written for each scrape, \
                 which costs much CPU",
                self.cache_mib
            ));
        }
        Arc::new(bodies)
    }

    /// Checks the rules that clap cannot express.
    pub(super) fn check(&self) -> Result<(), Error> {
        if self.scrape_interval.is_zero() {
            return Err(Error::Invalid("--scrape-interval must be above 0".into()));
        }
        // Arrival times are stored as 32-bit counts of 10 us, which overflow after about 12 hours.
        if self.duration > Duration::from_secs(11 * 3600) {
            return Err(Error::Invalid(
                "--duration of a fleet is at most 11h".into(),
            ));
        }
        if self.port != 0 && u32::from(self.port) + u32::from(self.ports) > 65536 {
            return Err(Error::Invalid(format!(
                "--port {} with --ports {} goes beyond port 65535",
                self.port, self.ports
            )));
        }
        self.faults.check()
    }
}
