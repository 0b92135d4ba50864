//! Defines and validates the flags of `ringscrape load sink`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;

use super::protocol::Protocol;
use super::verify::{Expectations, Verifier};
use crate::error::Error;
use crate::replay::{Recording, TARGET_LABELS};
use crate::units::{parse_duration, parse_percent};

/// Receive remote write 1.0 and 2.0 and verify the samples scraped from `load fleet`.
#[derive(Args, Clone, Debug)]
pub struct SinkArgs {
    /// Address to listen on. With port 0, the system chooses a port.
    ///
    /// Remote write requests are accepted on any path.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:9201")]
    pub listen: SocketAddr,
    /// Comma-separated protocols to accept. Others are rejected with status 415.
    #[arg(long, value_name = "PROTOCOL", value_enum, value_delimiter = ',')]
    #[arg(default_values_t = Protocol::ALL)]
    pub accept: Vec<Protocol>,
    /// Number of targets that must appear. 0 disables the check.
    #[arg(long, default_value_t = 0)]
    pub expect_targets: u64,
    /// Number of series that each target must have. 0 disables the check.
    #[arg(long, default_value_t = 0)]
    pub expect_series: u64,
    /// Scrape interval that the scraper uses.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    pub scrape_interval: Duration,
    /// Name of a label that the scraper adds besides `job` and `instance`. May be repeated.
    #[arg(long = "target-label", value_name = "NAME")]
    pub target_labels: Vec<String>,
    /// Do not report series from other sources than a fleet as errors.
    #[arg(long)]
    pub allow_foreign: bool,
    /// Maximum number of verification failures to report in detail.
    #[arg(long, default_value_t = 100)]
    pub defects_max: usize,
    /// Exit after this long.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = parse_duration)]
    pub duration: Duration,
    /// Write the final JSON report to this file instead of standard output.
    #[arg(long, value_name = "PATH")]
    pub report: Option<PathBuf>,
    /// Write the listen address to this file as JSON once the sink is ready.
    #[arg(long, value_name = "PATH")]
    pub ready_file: Option<PathBuf>,
    /// HTTP status of successful responses.
    #[arg(long, default_value_t = 204, value_parser = clap::value_parser!(u16).range(200..=299))]
    pub answer: u16,
    /// Percentage of requests to reject.
    #[arg(long, value_name = "PERCENT", default_value = "0", help_heading = "Faults", value_parser = parse_percent)]
    pub fault_share: f64,
    /// HTTP status of rejected requests.
    #[arg(long, default_value_t = 503, help_heading = "Faults", value_parser = clap::value_parser!(u16).range(400..=599))]
    pub fault_status: u16,
    /// Send this Retry-After with rejected requests, in whole seconds.
    #[arg(long, value_name = "DURATION", help_heading = "Faults", value_parser = parse_duration)]
    pub retry_after: Option<Duration>,
    /// Record the samples of rejected requests too, so that retries cause duplicates.
    #[arg(long, help_heading = "Faults")]
    pub fault_stored: bool,
    /// Delay every response by this long.
    #[arg(long, value_name = "DURATION", default_value = "0s", help_heading = "Faults", value_parser = parse_duration)]
    pub delay: Duration,
    /// Start an outage this long after startup.
    ///
    /// During the outage, write requests are closed without a response.
    #[arg(long, value_name = "DURATION", help_heading = "Faults", value_parser = parse_duration)]
    pub down_from: Option<Duration>,
    /// Length of the outage that --down-from starts.
    #[arg(long, value_name = "DURATION", default_value = "10s", help_heading = "Faults", value_parser = parse_duration)]
    pub down_for: Duration,
}

/// All flags of `ringscrape load sink`.
#[doc(hidden)]
#[derive(Args, Clone, Debug)]
pub struct Arguments {
    #[command(flatten)]
    pub(super) sink: SinkArgs,
    /// Verify a fleet that replays the responses in this directory. May be repeated.
    #[arg(long, value_name = "PATH", conflicts_with = "expect_series")]
    pages: Vec<PathBuf>,
    /// With --pages, verify a fleet that runs with --alike.
    #[arg(long, requires = "pages")]
    alike: bool,
}

impl Arguments {
    /// Reads the recording of `--pages`.
    pub(super) fn recording(&self) -> Result<Option<Arc<Recording>>, Error> {
        let read = || Recording::read(&self.pages, self.alike).map(Arc::new);
        (!self.pages.is_empty()).then(read).transpose()
    }
}

impl Default for SinkArgs {
    fn default() -> SinkArgs {
        crate::units::default_args()
    }
}

impl SinkArgs {
    /// A verifier for a generated load, or for one that replays `recording`.
    pub(crate) fn verifier(&self, recording: Option<Arc<Recording>>) -> Result<Verifier, Error> {
        let mut expect = self.expectations()?;
        let Some(recording) = recording else {
            return Ok(Verifier::new(expect));
        };
        expect.target_labels.extend(TARGET_LABELS.map(String::from));
        Ok(Verifier::new(expect).replaying(recording))
    }

    fn expectations(&self) -> Result<Expectations, Error> {
        let interval_ms = u32::try_from(self.scrape_interval.as_millis()).unwrap_or(u32::MAX);
        if interval_ms == 0 {
            return Err(Error::Invalid(
                "--scrape-interval must be at least 1ms".into(),
            ));
        }
        let mut target_labels = vec!["instance".to_owned(), "job".to_owned()];
        target_labels.extend(self.target_labels.iter().cloned());
        Ok(Expectations {
            scrape_interval_ms: interval_ms,
            target_labels,
            allow_foreign: self.allow_foreign,
            defects_max: self.defects_max,
        })
    }
}
