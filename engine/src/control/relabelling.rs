//! Relabels the targets of discovery updates and reloads incrementally, before they are applied.
//!
//! Relabelling a million targets takes seconds. It is done in slices between the other events of
//! the control loop, into each job's cache, while the former targets stay in force. Applying the
//! update or the configuration then finds everything in the cache.

use super::jobs::Jobs;
use super::reloading::Loaded;
use super::target_room::{self, TargetRoom};
use crate::discovery::JobUpdate;
use crate::target::Progress;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// How long to relabel before other events get their turn. The waiting discovery updates get this
/// much time, and a waiting reload gets as much again.
const SLICE: Duration = Duration::from_millis(5);

/// The discovery updates and reloads that are waiting to be relabelled.
#[derive(Default)]
pub(super) struct Relabelling {
    /// At most one update per job. They take turns, so a large job does not delay a small one.
    updates: VecDeque<Update>,
    /// Pending reloads, in the order in which they were read.
    reloads: VecDeque<Reload>,
    room: TargetRoom,
}

struct Update {
    update: JobUpdate,
    /// Whether its new targets have been found to fit into memory.
    fits: bool,
    progress: Progress,
    /// The job's latest update that arrived while `update` was being relabelled. It must not
    /// replace `update`: a job that changes faster than it is relabelled would never get its
    /// targets.
    next: Option<JobUpdate>,
}

struct Reload {
    loaded: Loaded,
    jobs_done: usize,
    progress: Progress,
}

impl Relabelling {
    pub(super) fn new(is_clustered: bool) -> Self {
        Self {
            room: TargetRoom::new(is_clustered),
            ..Self::default()
        }
    }

    pub(super) fn add_update(&mut self, update: JobUpdate) {
        self.room.outdate(&update.job_name);
        let mut waiting = self.updates.iter_mut();
        match waiting.find(|one| one.update.job_name == update.job_name) {
            Some(waiting) => waiting.next = Some(update),
            None => self.updates.push_back(Update {
                update,
                fits: false,
                progress: Progress::default(),
                next: None,
            }),
        }
    }

    pub(super) fn add_reload(&mut self, loaded: Loaded) {
        self.reloads.push_back(Reload {
            loaded,
            jobs_done: 0,
            progress: Progress::default(),
        });
    }

    /// Completes after yielding if there is relabelling to do, or else when the updates that did
    /// not fit into memory are to be tried again.
    pub(super) async fn turn(&self) {
        let is_idle = self.updates.is_empty() && self.reloads.is_empty();
        match (is_idle, self.room.retry_at) {
            (true, None) => std::future::pending().await,
            (true, Some(at)) => tokio::time::sleep_until(at).await,
            (false, _) => tokio::task::yield_now().await,
        }
    }

    /// Relabels the targets of waiting discovery updates for as long as `has_time` returns true.
    /// Returns the updates that are ready to be applied.
    pub(super) fn advance_updates(
        &mut self,
        jobs: &mut Jobs,
        has_time: &dyn Fn() -> bool,
    ) -> Vec<JobUpdate> {
        let mut ready = Vec::new();
        for update in self.room.take_due(tokio::time::Instant::now()) {
            self.add_update(update);
        }
        while let Some(mut one) = self.updates.pop_front() {
            if !one.fits {
                let admitted = self.room.admit(one.update, jobs, &target_room::room_bytes);
                let Some(update) = admitted else {
                    one.next.into_iter().for_each(|next| self.add_update(next));
                    continue;
                };
                (one.update, one.fits) = (update, true);
            }
            if let Some(job) = jobs.named(&one.update.job_name)
                && !job.prepare_groups(&one.update.groups, &mut one.progress, has_time)
            {
                self.updates.push_back(one);
                break;
            }
            ready.push(one.update);
            if let Some(next) = one.next {
                self.add_update(next);
                // Do not start on the job's newer update yet: applying the older one would evict
                // the newer one's relabelled targets from the cache.
                break;
            }
        }
        ready
    }

    /// Relabels the targets of the oldest waiting reload for as long as `has_time` returns true.
    /// Returns the reload if it is ready to be applied.
    pub(super) fn advance_reload(
        &mut self,
        jobs: &mut Jobs,
        has_time: &dyn Fn() -> bool,
    ) -> Option<Loaded> {
        let reload = self.reloads.front_mut()?;
        while let Some(config) = reload.loaded.jobs().get(reload.jobs_done) {
            if let Some(job) = jobs.named(&config.job_name)
                && !job.prepare_config(config, &mut reload.progress, has_time)
            {
                return None;
            }
            reload.jobs_done += 1;
            reload.progress = Progress::default();
        }
        self.reloads.pop_front().map(|reload| reload.loaded)
    }
}

/// Starts a time slice. The returned closure tells whether there is time left.
pub(super) fn slice() -> impl Fn() -> bool {
    let end = Instant::now() + SLICE;
    move || Instant::now() < end
}

#[cfg(test)]
mod tests {
    use super::super::jobs::tests::{configured, found};
    use super::*;

    #[test]
    fn a_large_job_holds_up_no_other_and_ends_with_its_latest_update() {
        let mut jobs = Jobs::new(1);
        jobs.apply(
            &[configured("large", None), configured("small", None)],
            0,
            0,
        );
        let mut relabelling = Relabelling::default();
        for (job, targets) in [("large", 50), ("large", 60), ("small", 2), ("large", 70)] {
            relabelling.add_update(found(job, targets));
        }
        let (mut slices, mut active) = (0, Vec::new());
        while !relabelling.updates.is_empty() {
            slices += 1;
            for update in relabelling.advance_updates(&mut jobs, &|| false) {
                jobs.update(update, 0);
                active.push(jobs.active_count());
            }
        }
        assert_eq!(active, [2, 52, 72]);
        assert!(slices >= 122, "{slices} slices of one target each");
    }
}
