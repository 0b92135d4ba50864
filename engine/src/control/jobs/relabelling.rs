//! Relabels the targets of discovery updates and reloads on other threads, before they are applied.
//!
//! Relabelling a million targets takes seconds. Meanwhile the former targets stay in force, and the
//! control loop goes on with its other events.

use super::job::{Change, Relabelled};
use super::target_room::TargetRoom;
use super::update::Update;
use super::version::Basis;
use super::{Jobs, discovered};
use crate::control::sources::Loaded;
use ringscrape_runtime::clock;
use ringscrape_shard::internal::Budget;
use ringscrape_target::TargetSet;
use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The most tasks that run at once. A large job has one of its own, so it delays no small one.
const TASKS_MAX: usize = 8;
/// Updates share a task while they have at most this many targets together.
const TASK_TARGETS_MAX: usize = 1_000;
/// An update counts as at least this many targets, for the work that it causes in the control loop.
const UPDATE_TARGETS_MIN: usize = 10;

/// The discovery updates and reloads that are being relabelled, or are waiting for that.
#[derive(Default)]
pub(in crate::control) struct Relabelling {
    /// The latest update of each job that has not been started, and the order of these jobs.
    waiting: HashMap<String, Update>,
    order: VecDeque<String>,
    /// The jobs that have an update in a task or in `updated`. A newer one does not replace it: a
    /// job that changes faster than it is relabelled would never get its targets.
    running: HashSet<String>,
    tasks: JoinSet<Done>,
    updated: Vec<(Update, Relabelled)>,
    /// Pending reloads, in the order in which they were read, and the state of the first.
    reloads: VecDeque<Loaded>,
    reload: ReloadState,
    /// Whether something has been added since the last turn.
    has_news: bool,
    room: TargetRoom,
}

#[derive(Default)]
enum ReloadState {
    #[default]
    Waiting,
    Running,
    Done(Vec<Upcoming>),
}

/// A job's targets under the settings of a reload.
struct Upcoming {
    job_name: String,
    found: TargetSet,
    took: Duration,
}

enum Done {
    Updates(Vec<(Update, Relabelled)>),
    Reload(Vec<Upcoming>),
}

/// An update, with the hash and the basis of each version of its job's settings.
type Work = (Update, Vec<(u64, Basis)>);

impl Relabelling {
    pub(in crate::control) fn new(is_clustered: bool, budget: Arc<Budget>) -> Self {
        Self {
            room: TargetRoom::new(is_clustered, budget),
            waiting: HashMap::new(),
            order: VecDeque::new(),
            running: HashSet::new(),
            tasks: JoinSet::new(),
            updated: Vec::new(),
            reloads: VecDeque::new(),
            reload: ReloadState::Waiting,
            has_news: false,
        }
    }

    pub(in crate::control) fn add_update(&mut self, update: Update) {
        self.room.outdate(&update.job_name);
        let name = update.job_name.clone();
        if self.waiting.insert(name.clone(), update).is_none() {
            self.order.push_back(name);
        }
        self.has_news = true;
    }

    pub(in crate::control) fn add_reload(&mut self, loaded: Loaded) {
        self.reloads.push_back(loaded);
        self.has_news = true;
    }

    /// Completes when there may be something to start or to take. Cancel safe.
    pub(in crate::control) async fn turn(&mut self) {
        if self.has_news {
            return;
        }
        let retry_at = self.room.retry_at;
        let retry = tokio::time::sleep_until(retry_at.unwrap_or_else(tokio::time::Instant::now));
        let first = tokio::select! {
            Some(done) = self.tasks.join_next() => done,
            () = retry, if retry_at.is_some() => return,
            else => std::future::pending().await,
        };
        let others = std::iter::from_fn(|| self.tasks.try_join_next());
        for done in [first].into_iter().chain(others) {
            match done.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic())) {
                Done::Updates(updates) => self.updated.extend(updates),
                Done::Reload(jobs) => self.reload = ReloadState::Done(jobs),
            }
        }
    }

    /// Gives `jobs` the updates that are ready, and returns the changes for the shards.
    pub(in crate::control) fn apply_updates(&mut self, jobs: &mut Jobs) -> Vec<Change> {
        let updates = self.take_updates(jobs);
        let (mut touched, now_ms) = (Vec::new(), clock::now_ms());
        for (update, relabelled) in updates {
            touched.extend(jobs.find_targets(update, relabelled, now_ms));
        }
        touched.sort_unstable();
        touched.dedup();
        jobs.reconcile(&touched, clock::now_ms())
    }

    /// Takes the updates that are ready to be applied. One whose job has got other settings
    /// meanwhile is relabelled again.
    fn take_updates(&mut self, jobs: &mut Jobs) -> Vec<(Update, Relabelled)> {
        let mut ready = Vec::new();
        for (update, relabelled) in std::mem::take(&mut self.updated) {
            self.running.remove(&update.job_name);
            self.room.release(&update.job_name);
            if (jobs.named(&update.job_name)).is_none_or(|job| job.accepts(&update, &relabelled)) {
                ready.push((update, relabelled));
            } else if !self.waiting.contains_key(&update.job_name) {
                self.add_update(update);
            }
        }
        ready
    }

    /// Starts relabelling the waiting updates. Call it after applying those that were taken.
    pub(in crate::control) fn start_updates(&mut self, jobs: &mut Jobs) {
        for update in self.room.take_due(tokio::time::Instant::now()) {
            self.add_update(update);
        }
        self.has_news = false;
        let (mut small, mut small_targets) = (Vec::new(), 0);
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
    fn admit(&mut self, name: &str, jobs: &mut Jobs) -> Option<Work> {
        let update = self.waiting.remove(name)?;
        let update = self.room.admit(update, jobs, &self.room.room_bytes())?;
        let Some(job) = jobs.named(name) else {
            self.room.release(name);
            return None;
        };
        let versions = job.bases_for(&update);
        Some((update, versions))
    }

    fn start(&mut self, work: Vec<Work>) {
        let relabel = |(update, versions): Work| {
            let started = Instant::now();
            let prepare = |(hash, basis): (u64, Basis)| (hash, basis.prepare(&update.groups));
            let versions = versions.into_iter().map(prepare).collect();
            let took = started.elapsed();
            (update, Relabelled { versions, took })
        };
        (self.tasks).spawn_blocking(move || Done::Updates(work.into_iter().map(relabel).collect()));
    }

    /// Takes the oldest reload if it is ready to be applied, and gives its targets to `jobs`.
    /// Otherwise sees to it that they are being relabelled.
    pub(in crate::control) fn take_reload(&mut self, jobs: &mut Jobs) -> Option<Loaded> {
        let configs = self.reloads.front()?.jobs();
        match std::mem::replace(&mut self.reload, ReloadState::Running) {
            ReloadState::Running => return None,
            ReloadState::Done(upcoming) => {
                for one in upcoming {
                    if let Some(job) = jobs.named(&one.job_name) {
                        job.syncs.time += one.took;
                    }
                    jobs.upcoming.insert(one.job_name, one.found);
                }
            }
            ReloadState::Waiting => {
                let work = Vec::from_iter(configs.iter().filter_map(|config| {
                    let basis = jobs.basis_for(config)?;
                    let job = jobs.named(&config.job_name)?;
                    Some((job.name.clone(), basis, job.groups.clone()))
                }));
                if !work.is_empty() {
                    self.tasks.spawn_blocking(move || {
                        let upcoming = work.into_iter().map(|(job_name, basis, groups)| {
                            let started = Instant::now();
                            Upcoming {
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
    async fn apply_all(relabelling: &mut Relabelling, jobs: &mut Jobs) -> Vec<(String, usize)> {
        let mut applied = Vec::new();
        while !relabelling.order.is_empty() || !relabelling.running.is_empty() {
            relabelling.turn().await;
            for (update, relabelled) in relabelling.take_updates(jobs) {
                applied.push((update.job_name.clone(), discovered(&update.groups)));
                let touched = jobs.find_targets(update, relabelled, 0);
                jobs.reconcile(&touched, 0);
            }
            relabelling.start_updates(jobs);
        }
        applied
    }

    #[tokio::test]
    async fn a_large_job_has_a_task_of_its_own_and_ends_with_its_latest_update() {
        let (mut jobs, mut relabelling) = (Jobs::new(1), Relabelling::default());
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
        assert_eq!(Vec::from_iter(of_large.map(|one| one.1)), [1_050, 70]);
        assert_eq!(jobs.active_count(), 75);
    }

    #[tokio::test]
    async fn an_update_is_relabelled_again_if_the_settings_change_meanwhile() {
        let (mut jobs, mut relabelling) = (Jobs::new(1), Relabelling::default());
        let mut job = configured("j", None);
        jobs.apply(std::slice::from_ref(&job), 0, 0);
        relabelling.add_update(found("j", 5));
        relabelling.start_updates(&mut jobs);
        std::sync::Arc::make_mut(&mut job.config).metrics_path = "/other".into();
        jobs.apply(&[job], 0, 0);
        assert_eq!(apply_all(&mut relabelling, &mut jobs).await.len(), 1);
        let targets = jobs.targets();
        let urls = targets.iter().map(|one| one.scrape_url());
        assert_eq!(urls.filter(|url| url.ends_with("/other")).count(), 5);
    }
}
