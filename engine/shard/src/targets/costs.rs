//! Tracks scrape cost in samples per second, and reports it for each job and for the most expensive
//! targets.
//!
//! Costs are stored apart from the target table, so that a pass over all of them is fast.

use crate::interface::{CostReport, JobCost};
use ahash::AHashMap;
use ringscrape_cluster::member::JobId;

/// The most targets that one report lists.
const EXPENSIVE_MAX: usize = 2_000;
/// A target is reported as expensive if it yields more than this many times the geometric mean of
/// the samples per second of the shard's targets.
const EXPENSIVE_FACTOR: f32 = 2.0;

/// The scrape costs of one shard's targets.
#[derive(Debug, Default)]
pub(super) struct Costs {
    /// The cost of each target, at the same index as in the shard's table of targets.
    costs: Vec<Cost>,
    jobs: Vec<JobId>,
    /// Each job's index in `jobs`.
    job_indexes: AHashMap<JobId, u32>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
struct Cost {
    /// The index of the target's job in `Costs::jobs`.
    job: u32,
    /// The target's samples per second, or 0 if unknown.
    samples_per_s: f32,
}

const UNKNOWN: Cost = Cost {
    job: 0,
    samples_per_s: 0.0,
};

impl Costs {
    /// Records a successful scrape.
    pub(super) fn set(&mut self, index: usize, job: JobId, samples: u32, interval_ms: u64) {
        let jobs = &mut self.jobs;
        let job = *self.job_indexes.entry(job).or_insert_with(|| {
            jobs.push(job);
            jobs.len() as u32 - 1
        });
        if index >= self.costs.len() {
            self.costs.resize(index + 1, UNKNOWN);
        }
        self.costs[index] = Cost {
            job,
            samples_per_s: samples as f32 * 1e3 / interval_ms.max(1) as f32,
        };
    }

    /// Forgets the jobs that have no target with a known cost, once more than half of all jobs have
    /// none.
    fn forget_jobs(&mut self) {
        let mut is_used = vec![false; self.jobs.len()];
        let known = self.costs.iter().filter(|cost| cost.samples_per_s > 0.0);
        known.for_each(|cost| is_used[cost.job as usize] = true);
        if is_used.iter().filter(|is_used| **is_used).count() * 2 >= self.jobs.len() {
            return;
        }
        let mut fresh = Self::default();
        let mut now_at = vec![0u32; self.jobs.len()];
        for (index, job) in self
            .jobs
            .iter()
            .enumerate()
            .filter(|(index, _)| is_used[*index])
        {
            now_at[index] = fresh.jobs.len() as u32;
            fresh.job_indexes.insert(*job, now_at[index]);
            fresh.jobs.push(*job);
        }
        fresh.costs = std::mem::take(&mut self.costs);
        for cost in &mut fresh.costs {
            cost.job = now_at[cost.job as usize];
        }
        *self = fresh;
    }

    /// Forgets the cost of a removed target.
    pub(super) fn forget(&mut self, index: usize) {
        if let Some(cost) = self.costs.get_mut(index) {
            *cost = UNKNOWN;
        }
    }

    /// A target's samples per second, if known.
    pub(super) fn of(&self, index: usize) -> Option<f32> {
        let cost = self.costs.get(index)?;
        (cost.samples_per_s > 0.0).then_some(cost.samples_per_s)
    }

    /// Returns the sums by job, and the indexes and costs of the expensive targets.
    pub(super) fn report(&mut self) -> (CostReport, Vec<(usize, f32)>) {
        self.forget_jobs();
        let of_job = |job: &JobId| JobCost {
            job: *job,
            targets: 0,
            samples_per_s: 0.0,
        };
        let mut jobs: Vec<JobCost> = self.jobs.iter().map(of_job).collect();
        let mut targets = 0u64;
        let mut sum_of_logs = 0.0f64;
        for cost in self.costs.iter().filter(|cost| cost.samples_per_s > 0.0) {
            let job = &mut jobs[cost.job as usize];
            job.targets += 1;
            job.samples_per_s += f64::from(cost.samples_per_s);
            targets += 1;
            sum_of_logs += f64::from(rough_log2(cost.samples_per_s));
        }
        jobs.retain(|job| job.targets > 0);
        let usual = (sum_of_logs / targets.max(1) as f64).exp2() as f32;
        let each = self.costs.iter().map(|cost| cost.samples_per_s).enumerate();
        let mut expensive: Vec<(usize, f32)> = each
            .filter(|(_, cost)| *cost > usual * EXPENSIVE_FACTOR)
            .collect();
        if expensive.len() > EXPENSIVE_MAX {
            expensive.select_nth_unstable_by(EXPENSIVE_MAX, |a, b| b.1.total_cmp(&a.1));
            expensive.truncate(EXPENSIVE_MAX);
        }
        let report = CostReport {
            jobs,
            targets,
            sum_of_logs,
            expensive: Vec::new(),
        };
        (report, expensive)
    }
}

/// Approximates log2 of a positive number within 0.09, from the bits of the float.
fn rough_log2(number: f32) -> f32 {
    number.to_bits() as f32 / (1u32 << 23) as f32 - 127.0
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOB: JobId = JobId(1);

    #[test]
    fn logarithms_are_about_right() {
        for number in [0.01f32, 0.7, 1.0, 1.5, 33.3, 40_000.0] {
            assert!(
                (rough_log2(number) - number.log2()).abs() < 0.09,
                "{number}"
            );
        }
    }

    #[test]
    fn reports_job_sums_and_expensive_targets() {
        let mut costs = Costs::default();
        for index in 0..1_000 {
            costs.set(index, JOB, 100, 10_000);
        }
        costs.set(5, JobId(2), 50_000, 10_000);
        costs.set(1_003, JOB, 7, 10_000);
        costs.forget(1_003);
        costs.forget(2_000);
        let (report, expensive) = costs.report();
        assert_eq!(expensive, [(5, 5_000.0)]);
        assert_eq!(report.targets, 1_000);
        let sums: Vec<_> = report
            .jobs
            .iter()
            .map(|j| (j.job, j.targets, j.samples_per_s))
            .collect();
        assert_eq!(sums, [(JOB, 999, 9_990.0), (JobId(2), 1, 5_000.0)]);
    }

    #[test]
    fn only_the_most_expensive_are_listed() {
        let mut costs = Costs::default();
        for index in 0..20_000 {
            costs.set(index, JOB, 1, 1_000);
        }
        for index in 20_000..20_000 + 2 * EXPENSIVE_MAX {
            costs.set(index, JOB, index as u32, 1_000);
        }
        let (_, expensive) = costs.report();
        assert_eq!(expensive.len(), EXPENSIVE_MAX);
        assert!(
            expensive
                .iter()
                .all(|(index, _)| *index >= 20_000 + EXPENSIVE_MAX)
        );
    }
}
