//! Divides the capacity for large targets among the jobs of one stored configuration or monitor.

use super::ScrapeConfig;
use std::sync::Arc;

/// Up to this many jobs each get the full capacity. Any more jobs share the capacity of this many.
const FULL_JOBS_MAX: usize = 32;

/// Reduces each job's capacity if there are many jobs. The divisor is a power of two, so that
/// adding a job rarely changes the others.
pub fn divide_capacity(jobs: &mut [Arc<ScrapeConfig>]) {
    let divisor = jobs.len().div_ceil(FULL_JOBS_MAX).next_power_of_two();
    if divisor > 1 {
        for job in jobs {
            let rules = &mut Arc::make_mut(job).relabel_configs;
            rules.set_capacity_halvings(divisor.ilog2());
        }
    }
}
