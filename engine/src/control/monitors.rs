//! Adds the jobs found by `kubernetes_monitors` to the desired state.

use super::desired::Desired;
use super::jobs::Configured;
use crate::config::Config;
use ringscrape_kubernetes::MonitorJobs;

/// Adds the jobs found by `kubernetes_monitors` to `desired`; they send to the configuration file's
/// endpoints. A job of the same name in the file or in a stored configuration takes precedence.
///
/// Returns true if the Kubernetes objects have not been read yet.
pub(super) fn add_jobs(desired: &mut Desired, config: &Config, monitors: &MonitorJobs) -> bool {
    let found = monitors.configure(config);
    let is_pending = found.is_none() && config.kubernetes_monitors.is_some();
    let mut found = found.unwrap_or_default();
    found.retain(|job| {
        desired
            .scrape_configs
            .iter()
            .all(|other| other.job_name != job.job_name)
    });
    let jobs = found.iter().zip(config.scrape_configs.len()..);
    desired.jobs.extend(jobs.map(|(job, nth)| Configured {
        config: job.clone(),
        route: desired.routes[0].clone(),
        stored_in: None,
        nth,
    }));
    desired.scrape_configs.extend(found);
    desired
        .scrape_configs
        .extend(config.kubernetes_monitors.clone());
    is_pending
}
