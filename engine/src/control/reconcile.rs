//! Compares the desired state (configurations, discovered targets, the cluster's target ownership)
//! with the present one, and sends the differences to the shards, discovery and the cluster.
//!
//! [`Control::reconcile`] runs after every event. No other code assigns targets or proposes
//! changes.

use super::Control;
use super::clustering::Clustering;
use super::desired::Desired;
use super::discovered::Update;
use super::job::Relabelled;
use super::jobs::Change;
use super::reloading::Loaded;
use super::service::{ReloadedService, Service};
use super::shards::{QUEUED_MAX, Shards};
use ringscrape_config::{Config, remote_write};
use ringscrape_remote_write::post::PostError;
use ringscrape_runtime::clock;
use ringscrape_service::apply::CatalogEntry;
use ringscrape_shard::mailbox::ToShard;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tracing::warn;

/// How long the reassigning of all targets goes on before questions are answered.
const UNANSWERED_MAX: Duration = Duration::from_millis(10);

/// The part of the desired state that an event has changed. Only that part is compared, since a
/// node may have 10,000 jobs and a million targets.
pub(super) enum Changed {
    /// Nothing, except perhaps the cluster's target ownership or this node's role, which are always
    /// checked.
    Nothing,
    /// Discovery updates or reloads wait to be relabelled or applied.
    Relabelling,
    /// Settings that waited for discovery are due.
    Overdue,
    /// Nothing more, but a large change has been sent to the shards only in part.
    Unfinished,
    /// The stored configurations with these names.
    Stored(Vec<Arc<str>>),
    /// Any job or endpoint.
    Everything,
}

impl Control {
    /// Brings the present state in line with the desired one.
    ///
    /// # Errors
    /// An endpoint of the current configuration cannot be used.
    pub(super) async fn reconcile(&mut self, changed: Changed) -> Result<(), PostError> {
        self.apply_timeline().await;
        match changed {
            Changed::Nothing => {}
            Changed::Relabelling => {
                let updates = self.relabelling.take_updates(&mut self.jobs);
                self.apply_targets(updates).await;
                while let Some(loaded) = self.relabelling.take_reload(&mut self.jobs) {
                    self.apply_reload(loaded).await;
                    self.jobs.upcoming.clear();
                }
                self.relabelling.start_updates(&mut self.jobs);
            }
            Changed::Overdue => {
                let now_ms = clock::now_ms();
                let touched = self.jobs.end_waits(tokio::time::Instant::now(), now_ms);
                let changes = self.jobs.reconcile(&touched, now_ms);
                self.assign(changes).await;
            }
            Changed::Unfinished => {
                let changes = Vec::from_iter(self.jobs.resume());
                self.assign(changes).await;
            }
            Changed::Stored(names) => self.apply_stored(&names).await?,
            Changed::Everything => self.apply_all().await?,
        }
        if let Some(clustering) = &mut self.clustering {
            let knows_stored = self.service.as_ref().is_none_or(Service::has_answered);
            clustering.propose(&self.jobs, knows_stored).await;
            clustering.note_progress(&self.jobs);
        }
        Ok(())
    }

    /// Reassigns all targets if the cluster's ownership has changed.
    async fn apply_timeline(&mut self) {
        let now_ms = clock::now_ms();
        let clustering = self.clustering.as_mut();
        let Some(timeline) = clustering.and_then(|one| one.take_due_timeline(now_ms)) else {
            return;
        };
        let mut reassigning = self.jobs.begin_reassigning(Some(timeline), now_ms);
        let mut answered_at = Instant::now();
        let mut changes = loop {
            if let Some(changes) = self.jobs.reassign_some(&mut reassigning) {
                break changes;
            } else if answered_at.elapsed() >= UNANSWERED_MAX {
                self.answer_until(tokio::task::yield_now()).await;
                answered_at = Instant::now();
            }
        };
        if let Some(clustering) = &mut self.clustering {
            let concluded = (changes, now_ms);
            changes = (clustering.conclude_timeline(concluded, &mut self.jobs, &self.shards)).await;
        }
        self.assign(changes).await;
        self.clustering.iter_mut().for_each(Clustering::set_applied);
    }

    async fn apply_targets(&mut self, updates: Vec<(Update, Relabelled)>) {
        let (mut touched, now_ms) = (Vec::new(), clock::now_ms());
        for (update, relabelled) in updates {
            touched.extend(self.jobs.find_targets(update, relabelled, now_ms));
        }
        touched.sort_unstable();
        touched.dedup();
        let changes = self.jobs.reconcile(&touched, clock::now_ms());
        self.assign(changes).await;
    }

    async fn apply_reload(&mut self, loaded: Loaded) {
        let applied = match loaded.config {
            Ok((config, fresh)) => self.replace_config(config, fresh).await,
            Err(reason) => Err(reason),
        };
        self.figures.reloaded(applied.clone().err());
        loaded.reply.send(&self.options.config_file, applied);
    }

    /// Applies a new configuration, or keeps the old one if that fails.
    async fn replace_config(
        &mut self,
        mut config: Config,
        fresh: Option<ReloadedService>,
    ) -> Result<(), String> {
        remote_write::succeed(&self.config.remote_write, &mut config.remote_write);
        let former = ReloadedService::apply(fresh, self.service.as_mut())?;
        let before = std::mem::replace(&mut self.config, config);
        if let Err(error) = self.apply_all().await {
            self.config = before;
            // Restoring the previous settings cannot fail, since they were just in use.
            let _ = ReloadedService::apply(former, self.service.as_mut());
            return Err(error.to_string());
        }
        Ok(())
    }

    /// Applies the jobs of the named stored configurations. Falls back to `apply_all` if they have
    /// new endpoints.
    async fn apply_stored(&mut self, names: &[Arc<str>]) -> Result<(), PostError> {
        let Some(service) = self.service.as_ref().filter(|_| !names.is_empty()) else {
            return Ok(());
        };
        let desired = Desired::of_stored(&service.catalog, names, &mut self.routes);
        let mut is_unsettled = false;
        for name in names {
            if let Some(instance) = service
                .catalog
                .known()
                .get(name)
                .and_then(CatalogEntry::running)
            {
                is_unsettled |= self.routes.passwords.note(name, &instance.endpoints);
            }
        }
        if is_unsettled || !self.routes.are_linked(&desired.routes) {
            return self.apply_all().await;
        }
        let configs = desired.scrape_configs.iter();
        let kept: HashSet<&str> = configs.map(|config| config.job_name.as_str()).collect();
        let gone = self.jobs.names_of(names).filter(|job| !kept.contains(job));
        self.discovery.change(&desired.scrape_configs, gone);
        let changes = self
            .jobs
            .apply_stored(names, &desired.jobs, clock::now_ms());
        self.assign(changes).await;
        drop(desired);
        self.routes.sweep();
        Ok(())
    }

    /// Applies all jobs and endpoints. Unchanged ones keep running.
    async fn apply_all(&mut self) -> Result<(), PostError> {
        let now_ms = clock::now_ms();
        let catalog = self.service.as_ref().map(|service| &service.catalog);
        let stored = catalog.iter().flat_map(|catalog| catalog.known());
        let stored = stored.filter_map(|(name, one)| Some((&**name, &*one.running()?.endpoints)));
        let draining = self.routes.passwords.settle(stored, now_ms);
        let mut desired = Desired::of(&self.config, catalog, &mut self.routes);
        desired.endpoints.extend(draining);
        let monitors = self.discovery.shared();
        let yielding =
            super::monitors::add_jobs(&mut desired, &self.config, &monitors, &mut self.jobs);
        let links = self.endpoints.apply(
            &self.config.remote_write,
            &desired.endpoints,
            &self.shards.orders(),
            now_ms,
        )?;
        let in_force = self.jobs.without_awaited(&desired.scrape_configs);
        (self.aggregation).apply(&self.config.remote_write, &in_force, now_ms);
        if let (Some(clustering), Some(_)) = (&self.clustering, &links) {
            clustering.set_endpoints(self.endpoints.in_force());
        }
        for (shard, links) in links.into_iter().flatten().enumerate() {
            self.shards.send(shard, ToShard::Endpoints(links)).await;
        }
        self.routes.link(&desired.routes);
        self.discovery.apply(&desired.scrape_configs);
        let targets_max = self.config_targets_max();
        self.jobs.set_yielding(yielding);
        let changes = self.jobs.apply(&desired.jobs, targets_max, now_ms);
        self.assign(changes).await;
        drop(desired);
        self.routes.sweep();
        Ok(())
    }

    pub(super) async fn assign(&mut self, changes: Vec<Change>) {
        // Aggregation must expect series under other labels before the shards scrape them.
        if let Some(in_force) = self.jobs.take_settings_after_wait() {
            (self.aggregation).apply(&self.config.remote_write, &in_force, clock::now_ms());
        }
        if changes.is_empty() {
            return;
        }
        let at_once = QUEUED_MAX * self.shards.len();
        for (sent, (shard, targets)) in Shards::messages(changes).into_iter().enumerate() {
            if sent > 0 && sent % at_once == 0 {
                self.answer_until(self.shards.have_room()).await;
            }
            if let Some(drained) = self.shards.if_nearly_full(shard) {
                self.answer_until(drained).await;
            }
            self.shards.assign(shard, targets).await;
        }
        if !self.jobs.is_unfinished() {
            self.warn_if_out_of_files();
        }
    }

    fn warn_if_out_of_files(&mut self) {
        let (limit, _) = ringscrape_metrics::nofile_limits();
        let targets = self.jobs.active_count() as u64;
        let usable = crate::options::files_for_shards(limit);
        if targets > usable && self.figures.first_time_too_many(targets) {
            warn!(
                targets,
                limit,
                "more targets than open files allow: connections beyond the limit are closed \
                 after each scrape, and scrapes may fail; raise the limit (ulimit -n, or \
                 LimitNOFILE= in a systemd unit) above the number of targets"
            );
        }
    }
}
