//! What a source says of a target + its job's settings -> the labels that `relabel_configs` get.

use super::{Histograms, INTERVAL, METRICS_PATH, PARAM_PREFIX, SCHEME, TIMEOUT};
use ringscrape_config::{ScrapeConfig, format_duration};
use ringscrape_model::labels::{Labels, LabelsBuilder};

/// A target as its source gives it. Its labels are put together when somebody asks for them: most
/// are the same for all targets of a job, and nobody looks at those of thousands.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Discovered {
    /// Its own labels.
    pub own: Labels,
    /// Those of its group, where it has none of that name.
    pub group: Labels,
}

impl Discovered {
    /// All labels before `relabel_configs`.
    pub fn labels(&self, config: &ScrapeConfig) -> Labels {
        self.builder(config).to_labels()
    }

    /// The same, to go on with: a target's own labels, then its group's, then what the job sets
    /// where they don't.
    pub(super) fn builder(&self, config: &ScrapeConfig) -> LabelsBuilder {
        let mut labels = LabelsBuilder::from(&self.group);
        for (name, value) in self.own.iter() {
            labels.set_text(name, value);
        }
        let mut default = |name: &str, value: &str| {
            if labels.get(name).is_none() {
                labels.set_text(name, value);
            }
        };
        default("job", &config.job_name);
        default(INTERVAL, &format_duration(config.scrape_interval_ms));
        default(TIMEOUT, &format_duration(config.scrape_timeout_ms));
        default(METRICS_PATH, &config.metrics_path);
        default(SCHEME, &config.scheme);
        for (name, value) in Histograms::of_job(&config.rules).labels() {
            default(name, value);
        }
        for (name, values) in &config.params {
            if let Some(first) = values.first() {
                default(&format!("{PARAM_PREFIX}{name}"), first);
            }
        }
        labels
    }
}
