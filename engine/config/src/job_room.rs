//! Divides the room for large targets among the jobs of one stored configuration or monitor.

use super::ScrapeConfig;
use std::sync::Arc;

/// How many jobs get their full room. More jobs share the room of this many.
const FULL_JOBS_MAX: usize = 32;

/// Divides by a power of two, so that adding a job rarely changes the others.
pub fn divide_room(jobs: &mut [Arc<ScrapeConfig>]) {
    let divisor = jobs.len().div_ceil(FULL_JOBS_MAX).next_power_of_two();
    if divisor > 1 {
        for job in jobs {
            let rules = &mut Arc::make_mut(job).relabel_configs;
            rules.set_room_halvings(divisor.ilog2());
        }
    }
}
