//! The `--enable-feature` flags that change configuration defaults.

use super::StartTimestamps;

/// The section about feature flags in the generated configuration reference.
pub(crate) const REFERENCE: &str = "
## `--enable-feature`

| Name | Effect |
| --- | --- |
| `extra-scrape-metrics` | `extra_scrape_metrics` is true by default. |
| `created-timestamp-zero-ingestion` | A new or restarted series gets a sample of 0 at its \
[start timestamp](scraping.md#start-timestamps). |
| `st-storage` | Start timestamps are written to the WAL, and sent with remote write 2.0. |
| `auto-reload-config` | As `--config.auto-reload`. |
| `agent` | Only without a command: the series are those of Prometheus 2. |
| `native-histograms` | Only without a command: `scrape_native_histograms` is true by default. |
";

/// The features that change what a configuration means.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Features {
    pub(crate) extra_scrape_metrics: bool,
    pub(crate) start_timestamps: StartTimestamps,
    pub(crate) expands_env: bool,
    pub(crate) native_histograms: bool,
    pub(crate) is_prometheus_2: bool,
    pub(crate) instance_default_port: bool,
}

#[doc(hidden)]
impl Features {
    /// Sets `--config.expand-env`.
    #[must_use]
    pub fn expanding_env(self, expands_env: bool) -> Self {
        Self {
            expands_env,
            ..self
        }
    }

    /// Makes `scrape_native_histograms` true by default.
    #[must_use]
    pub fn with_native_histograms(mut self) -> Self {
        self.native_histograms = true;
        self
    }

    /// Chooses the defaults with which series are those of Prometheus 2.
    #[must_use]
    pub fn as_prometheus_2(mut self, adds_port: bool) -> Self {
        self.is_prometheus_2 = true;
        self.instance_default_port = adds_port;
        self
    }
}

impl Features {
    /// Turns a feature on. Returns false if `name` is not a feature that affects the configuration.
    pub fn enable(&mut self, name: &str) -> bool {
        match name {
            "extra-scrape-metrics" => self.extra_scrape_metrics = true,
            "created-timestamp-zero-ingestion" => self.start_timestamps.as_zero_samples = true,
            "st-storage" => self.start_timestamps.stored = true,
            _ => return false,
        }
        true
    }
}
