//! Adds the jobs found by `kubernetes_monitors` to the desired state.

use super::desired::Desired;
use super::jobs::{Configured, Jobs, Yielding};
use ringscrape_config::Config;
use ringscrape_kubernetes::MonitorJobs;

/// Adds the jobs found by `kubernetes_monitors` to `desired`; they send to the configuration file's
/// endpoints. A job of the same name in the file or in a stored configuration takes precedence.
///
/// Tells `jobs` whether the objects have been read yet. Returns which jobs yield to theirs.
pub(super) fn add_jobs(
    desired: &mut Desired,
    config: &Config,
    monitors: &MonitorJobs,
    jobs: &mut Jobs,
) -> Yielding {
    let found = monitors.configure(config);
    jobs.awaits_monitors = found.is_none() && config.kubernetes_monitors.is_some();
    let mut found = found.unwrap_or_default();
    found.retain(|job| {
        desired
            .scrape_configs
            .iter()
            .all(|other| other.job_name != job.job_name)
    });
    let names = found.iter().map(|job| job.job_name.as_str());
    let yielding = Yielding::new(config, names);
    let numbered = found.iter().zip(config.scrape_configs.len()..);
    desired.jobs.extend(numbered.map(|(job, nth)| Configured {
        config: job.clone(),
        route: desired.routes[0].clone(),
        stored_in: None,
        nth,
    }));
    desired.scrape_configs.extend(found);
    desired
        .scrape_configs
        .extend(config.kubernetes_monitors.clone());
    yielding
}
