//! Relabels the targets of discovery updates and reloads on other threads, before they are applied.
//!
//! Relabelling a million targets takes seconds. Meanwhile the former targets stay in force, and the
//! control loop goes on with its other events.

use super::job::{Change, RelabelledTargets};
use super::target_capacity::TargetCapacity;
use super::update::DiscoveryUpdate;
use super::version::RelabelInput;
use super::{Jobs, discovered};
use crate::control::sources::LoadedConfig;
use ringscrape_runtime::clock;
use ringscrape_shard::internal::Budget;
use ringscrape_target::TargetSet;
use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The most tasks that run at once. A large job gets a task of its own, so that it delays no small
/// job.
const TASKS_MAX: usize = 8;
/// Updates share a task while they have at most this many targets together.
const TASK_TARGETS_MAX: usize = 1_000;
/// An update counts as at least this many targets, for the work that it causes in the control loop.
const UPDATE_TARGETS_MIN: usize = 10;

/// The discovery updates and reloads that are being relabelled, or are waiting for that.
#[derive(Default)]
pub(in crate::control) struct RelabelQueue {
    /// Each job's latest update whose relabelling has not started. `order` has the order of these
    /// jobs.
    waiting: HashMap<String, DiscoveryUpdate>,
    order: VecDeque<String>,
    /// The jobs that have an update in a task or in `finished_updates`. A newer update does not
    /// replace it, or a job that changes faster than it is relabelled would never get its targets.
    running: HashSet<String>,
    tasks: JoinSet<Done>,
    finished_updates: Vec<(DiscoveryUpdate, RelabelledTargets)>,
    /// Pending reloads, in the order in which they were read, and the state of the first.
    reloads: VecDeque<LoadedConfig>,
    reload: ReloadState,
    /// Whether an update or a reload has been added since `start_updates` last ran.
    has_new_work: bool,
    capacity: TargetCapacity,
}

#[derive(Default)]
enum ReloadState {
    #[default]
    Waiting,
    Running,
    Done(Vec<ReloadTargets>),
}

/// A job's targets under the settings of a reload.
struct ReloadTargets {
    job_name: String,
    found: TargetSet,
    took: Duration,
}

/// The result of a relabelling task.
enum Done {
    Updates(Vec<(DiscoveryUpdate, RelabelledTargets)>),
    Reload(Vec<ReloadTargets>),
}

/// An update, with the settings hash and the relabelling inputs of each version of its job.
type UpdateWork = (DiscoveryUpdate, Vec<(u64, RelabelInput)>);

impl RelabelQueue {
    pub(in crate::control) fn new(is_clustered: bool, budget: Arc<Budget>) -> Self {
        Self {
            capacity: TargetCapacity::new(is_clustered, budget),
            waiting: HashMap::new(),
            order: VecDeque::new(),
            running: HashSet::new(),
            tasks: JoinSet::new(),
            finished_updates: Vec::new(),
            reloads: VecDeque::new(),
            reload: ReloadState::Waiting,
            has_new_work: false,
        }
    }

    pub(in crate::control) fn add_update(&mut self, update: DiscoveryUpdate) {
        self.capacity.drop_outdated(&update.job_name);
        let name = update.job_name.clone();
        if self.waiting.insert(name.clone(), update).is_none() {
            self.order.push_back(name);
        }
        self.has_new_work = true;
    }

    pub(in crate::control) fn add_reload(&mut self, loaded: LoadedConfig) {
        self.reloads.push_back(loaded);
        self.has_new_work = true;
    }

    /// Completes when there may be something to start or to take. Cancel safe.
    pub(in crate::control) async fn wait_for_work(&mut self) {
        if self.has_new_work {
            return;
        }
        let retry_at = self.capacity.retry_at;
        let retry = tokio::time::sleep_until(retry_at.unwrap_or_else(tokio::time::Instant::now));
        let first = tokio::select! {
            Some(done) = self.tasks.join_next() => done,
            () = retry, if retry_at.is_some() => return,
            else => std::future::pending().await,
        };
        let others = std::iter::from_fn(|| self.tasks.try_join_next());
        for done in [first].into_iter().chain(others) {
            match done.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic())) {
                Done::Updates(updates) => self.finished_updates.extend(updates),
                Done::Reload(jobs) => self.reload = ReloadState::Done(jobs),
            }
        }
    }

    /// Gives `jobs` the updates that are ready, and returns the changes for the shards.
    pub(in crate::control) fn apply_updates(&mut self, jobs: &mut Jobs) -> Vec<Change> {
        let updates = self.take_updates(jobs);
        let mut touched = Vec::new();
        let now_ms = clock::now_ms();
        for (update, relabelled) in updates {
            touched.extend(jobs.build_targets(update, relabelled, now_ms));
        }
        touched.sort_unstable();
        touched.dedup();
        jobs.reconcile(&touched, clock::now_ms())
    }

    /// Takes the updates that are ready to be applied. An update whose job has got other settings
    /// meanwhile is relabelled again.
    fn take_updates(&mut self, jobs: &mut Jobs) -> Vec<(DiscoveryUpdate, RelabelledTargets)> {
        let mut ready = Vec::new();
        for (update, relabelled) in std::mem::take(&mut self.finished_updates) {
            self.running.remove(&update.job_name);
            self.capacity.release(&update.job_name);
            if jobs
                .by_name_mut(&update.job_name)
                .is_none_or(|job| job.accepts(&update, &relabelled))
            {
                ready.push((update, relabelled));
            } else if !self.waiting.contains_key(&update.job_name) {
                self.add_update(update);
            }
        }
        ready
    }

    /// Starts relabelling the waiting updates. Call it after applying those that were taken.
    pub(in crate::control) fn start_updates(&mut self, jobs: &mut Jobs) {
        for update in self.capacity.take_due(tokio::time::Instant::now()) {
            self.add_update(update);
        }
        self.has_new_work = false;
        let mut small = Vec::new();
        let mut small_targets = 0;
        for _ in 0..self.order.len() {
            let Some(name) = self.order.pop_front_if(|_| self.tasks.len() < TASKS_MAX) else {
                break;
            };
            if self.running.contains(&name) {
                self.order.push_back(name);
                continue;
            }
            let Some(work) = self.admit(&name, jobs) else {
                continue;
            };
            self.running.insert(name);
            let targets = discovered(&work.0.groups).max(UPDATE_TARGETS_MIN);
            if targets > TASK_TARGETS_MAX {
                self.start(vec![work]);
                continue;
            } else if small_targets + targets > TASK_TARGETS_MAX {
                self.start(std::mem::take(&mut small));
                small_targets = 0;
            }
            small.push(work);
            small_targets += targets;
        }
        if !small.is_empty() {
            self.start(small);
        }
    }

    /// Takes a job's waiting update, if the job exists and its new targets fit into memory.
    fn admit(&mut self, name: &str, jobs: &mut Jobs) -> Option<UpdateWork> {
        let update = self.waiting.remove(name)?;
        let update = self
            .capacity
            .admit(update, jobs, &self.capacity.free_bytes())?;
        let Some(job) = jobs.by_name_mut(name) else {
            self.capacity.release(name);
            return None;
        };
        let versions = job.relabel_inputs_for(&update);
        Some((update, versions))
    }

    fn start(&mut self, work: Vec<UpdateWork>) {
        let relabel = |(update, versions): UpdateWork| {
            let started = Instant::now();
            let prepare =
                |(hash, basis): (u64, RelabelInput)| (hash, basis.prepare(&update.groups));
            let versions = versions.into_iter().map(prepare).collect();
            let took = started.elapsed();
            (update, RelabelledTargets { versions, took })
        };
        self.tasks
            .spawn_blocking(move || Done::Updates(work.into_iter().map(relabel).collect()));
    }

    /// Takes the oldest reload if it is ready to be applied, and gives its targets to `jobs`.
    /// Otherwise starts relabelling them, unless that is already running.
    pub(in crate::control) fn take_reload(&mut self, jobs: &mut Jobs) -> Option<LoadedConfig> {
        let configs = self.reloads.front()?.jobs();
        match std::mem::replace(&mut self.reload, ReloadState::Running) {
            ReloadState::Running => return None,
            ReloadState::Done(upcoming) => {
                for upcoming in upcoming {
                    if let Some(job) = jobs.by_name_mut(&upcoming.job_name) {
                        job.sync_stats.time += upcoming.took;
                    }
                    jobs.reload_targets
                        .insert(upcoming.job_name, upcoming.found);
                }
            }
            ReloadState::Waiting => {
                let work = Vec::from_iter(configs.iter().filter_map(|config| {
                    let basis = jobs.relabel_input_for(config)?;
                    let job = jobs.by_name_mut(&config.job_name)?;
                    Some((job.name.clone(), basis, job.groups.clone()))
                }));
                if !work.is_empty() {
                    self.tasks.spawn_blocking(move || {
                        let upcoming = work.into_iter().map(|(job_name, basis, groups)| {
                            let started = Instant::now();
                            ReloadTargets {
                                job_name,
                                found: basis.build(&groups),
                                took: started.elapsed(),
                            }
                        });
                        Done::Reload(upcoming.collect())
                    });
                    return None;
                }
            }
        }
        self.reload = ReloadState::Waiting;
        self.reloads.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{configured, found};
    use super::*;

    /// Applies updates until none is left. Returns the job and the size of each, in order.
    async fn apply_all(relabelling: &mut RelabelQueue, jobs: &mut Jobs) -> Vec<(String, usize)> {
        let mut applied = Vec::new();
        while !relabelling.order.is_empty() || !relabelling.running.is_empty() {
            relabelling.wait_for_work().await;
            for (update, relabelled) in relabelling.take_updates(jobs) {
                applied.push((update.job_name.clone(), discovered(&update.groups)));
                let touched = jobs.build_targets(update, relabelled, 0);
                jobs.reconcile(&touched, 0);
            }
            relabelling.start_updates(jobs);
        }
        applied
    }

    #[tokio::test]
    async fn a_large_job_has_a_task_of_its_own_and_ends_with_its_latest_update() {
        let mut jobs = Jobs::new(1);
        let mut relabelling = RelabelQueue::default();
        jobs.apply(&["large", "a", "b"].map(|job| configured(job, None)), 0, 0);
        for (job, targets) in [("a", 2), ("large", 1_050), ("b", 3), ("gone", 1)] {
            relabelling.add_update(found(job, targets));
        }
        relabelling.start_updates(&mut jobs);
        relabelling.add_update(found("large", 60));
        relabelling.add_update(found("large", 70));
        relabelling.start_updates(&mut jobs);
        assert_eq!(relabelling.tasks.len(), 2);
        let applied = apply_all(&mut relabelling, &mut jobs).await;
        let of_large = applied.iter().filter(|(job, _)| job == "large");
        assert_eq!(Vec::from_iter(of_large.map(|update| update.1)), [1_050, 70]);
        assert_eq!(jobs.active_count(), 75);
    }

    #[tokio::test]
    async fn an_update_is_relabelled_again_if_the_settings_change_meanwhile() {
        let mut jobs = Jobs::new(1);
        let mut relabelling = RelabelQueue::default();
        let mut job = configured("j", None);
        jobs.apply(std::slice::from_ref(&job), 0, 0);
        relabelling.add_update(found("j", 5));
        relabelling.start_updates(&mut jobs);
        std::sync::Arc::make_mut(&mut job.config).metrics_path = "/other".into();
        jobs.apply(&[job], 0, 0);
        assert_eq!(apply_all(&mut relabelling, &mut jobs).await.len(), 1);
        let targets = jobs.targets();
        let urls = targets.iter().map(|target| target.scrape_url());
        assert_eq!(urls.filter(|url| url.ends_with("/other")).count(), 5);
    }
}
