//! Compares the desired state (configurations, discovered targets, the cluster's target ownership)
//! with the present one, and sends the differences to the shards, discovery and the cluster.
//!
//! [`Control::reconcile`] runs after every event. No other code assigns targets or proposes
//! changes.

use super::Control;
use super::clustering::Clustering;
use super::desired::DesiredJobs;
use super::jobs::Change;
use super::shards::{QUEUED_MAX, Shards};
use super::sources::LoadedConfig;
use ringscrape_remote_write::post::PostError;
use ringscrape_runtime::clock;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// While all targets are being reassigned, the work pauses this often to respond to requests.
const RESPOND_INTERVAL: Duration = Duration::from_millis(10);

/// The part of the desired state that an event has changed. Only that part is compared, since a
/// node may have 10,000 jobs and a million targets.
pub(super) enum ChangeScope {
    /// Nothing, except perhaps the cluster's target ownership or this node's role, which are always
    /// checked.
    Nothing,
    /// Discovery updates or reloads wait to be relabelled or applied.
    Relabelling,
    /// New settings have waited too long for their discovery sources, and must be applied now.
    DiscoveryWaitOver,
    /// Nothing new, but a large change has been sent to the shards only in part.
    PartlySent,
    /// The stored configurations with these names.
    StoredConfigs(Vec<Arc<str>>),
    /// Any job or endpoint.
    Everything,
}

impl Control {
    /// Brings the present state in line with the desired one.
    ///
    /// # Errors
    /// An endpoint of the current configuration cannot be used.
    pub(super) async fn reconcile(&mut self, changed: ChangeScope) -> Result<(), PostError> {
        self.apply_timeline().await;
        match changed {
            ChangeScope::Nothing => {}
            ChangeScope::Relabelling => {
                let changes = self.relabelling.apply_updates(&mut self.jobs);
                self.assign(changes).await;
                while let Some(loaded) = self.relabelling.take_reload(&mut self.jobs) {
                    self.apply_reload(loaded).await;
                }
                self.relabelling.start_updates(&mut self.jobs);
            }
            ChangeScope::DiscoveryWaitOver => {
                let now_ms = clock::now_ms();
                let touched = self.jobs.end_waits(tokio::time::Instant::now(), now_ms);
                let changes = self.jobs.reconcile(&touched, now_ms);
                self.assign(changes).await;
            }
            ChangeScope::PartlySent => {
                let changes = Vec::from_iter(self.jobs.resume());
                self.assign(changes).await;
            }
            ChangeScope::StoredConfigs(names) => self.apply_stored(&names).await?,
            ChangeScope::Everything => self.apply_all().await?,
        }
        if let Some(clustering) = &mut self.clustering {
            let knows_stored = self.sources.has_store_responded();
            clustering.propose(&self.jobs, knows_stored).await;
            clustering.note_progress(&self.jobs);
            self.aggregation.set_takeovers(|| clustering.takeovers());
        }
        if let Some(pushing) = &mut self.pushing {
            let endpoints = &self.routes.file_endpoints;
            pushing
                .reconcile(endpoints, &self.shards, self.clustering.as_ref())
                .await;
        }
        Ok(())
    }

    /// Reassigns all targets if the cluster's ownership has changed.
    async fn apply_timeline(&mut self) {
        let now_ms = clock::now_ms();
        let clustering = self.clustering.as_mut();
        let Some(timeline) = clustering.and_then(|clustering| clustering.take_due_timeline(now_ms))
        else {
            return;
        };
        let mut reassigning = self.jobs.begin_reassigning(Some(timeline), now_ms);
        let mut responded_at = Instant::now();
        let mut changes = loop {
            if let Some(changes) = self.jobs.reassign_batch(&mut reassigning) {
                break changes;
            } else if responded_at.elapsed() >= RESPOND_INTERVAL {
                self.respond_until(tokio::task::yield_now()).await;
                responded_at = Instant::now();
            }
        };
        if let Some(clustering) = &mut self.clustering {
            changes = clustering.finish_reassignment(changes, now_ms, &mut self.jobs);
        }
        self.assign(changes).await;
        self.clustering
            .iter_mut()
            .for_each(Clustering::mark_timeline_applied);
    }

    /// Applies a new configuration, or keeps the old one if that fails.
    async fn apply_reload(&mut self, loaded: LoadedConfig) {
        let (former, reply) = self.sources.begin_reload(loaded);
        let applied = match former {
            Ok(former) => self.apply_all().await.map_err(|error| {
                self.sources.undo_reload(former);
                self.routes.file_endpoints = self.sources.config().endpoints();
                error.to_string()
            }),
            Err(reason) => Err(reason),
        };
        self.sources
            .end_reload(reply, &self.options.config_file, applied);
        self.jobs.end_reload();
    }

    /// Applies the jobs of the named stored configurations. Falls back to `apply_all` if they have
    /// new endpoints.
    async fn apply_stored(&mut self, names: &[Arc<str>]) -> Result<(), PostError> {
        let Some(catalog) = self.sources.catalog().filter(|_| !names.is_empty()) else {
            return Ok(());
        };
        let desired = DesiredJobs::of_stored(catalog, names, &mut self.routes);
        let is_unsettled = self
            .routes
            .note_changed_configs(catalog, names, clock::now_ms());
        if is_unsettled || !self.routes.are_sent(&desired.routes) {
            return self.apply_all().await;
        }
        desired.update_discovery(names, &self.jobs, &mut self.discovery);
        let changes = self
            .jobs
            .apply_stored(names, &desired.jobs, clock::now_ms());
        self.assign(changes).await;
        drop(desired);
        self.routes.drop_unused();
        Ok(())
    }

    /// Applies all jobs and endpoints. Unchanged ones keep running.
    async fn apply_all(&mut self) -> Result<(), PostError> {
        let now_ms = clock::now_ms();
        let config = self.sources.config();
        let catalog = self.sources.catalog();
        // Until the store has responded, an empty catalog does not mean that all configurations are
        // deleted.
        let knows_stored = self.sources.has_store_responded();
        if let Some(catalog) = catalog.filter(|catalog| knows_stored || !catalog.known().is_empty())
        {
            self.routes.decide_successors(catalog, now_ms);
        }
        let mut desired = DesiredJobs::of_all(config, catalog, &mut self.routes);
        let yielding = desired.add_monitors(config, &self.discovery.shared(), &mut self.jobs);
        let links = self.endpoints.apply(
            &self.routes.file_endpoints,
            &desired.endpoints,
            self.shards.len(),
            now_ms,
        )?;
        let in_force = self.jobs.effective_configs(&desired.scrape_configs);
        self.aggregation
            .apply(self.endpoints.in_force(), &in_force, now_ms)
            .await;
        if let (Some(clustering), Some(_)) = (&self.clustering, &links) {
            clustering.set_result_keys(self.aggregation.result_keys());
            clustering.set_endpoints(self.endpoints.in_force());
        }
        if let (Some(adopted), Some(_)) = (&self.adopted_wals, &links) {
            adopted.set_endpoints(self.endpoints.in_force());
        }
        self.shards.send_endpoints(links).await;
        // Update the pushes' endpoints first. Applying the jobs may take seconds, during which no
        // push should go to an endpoint that is gone.
        if let Some(pushing) = self.pushing.as_mut().filter(|pushing| pushing.is_open()) {
            pushing
                .reconcile(&self.routes.file_endpoints, &self.shards, None)
                .await;
        }
        self.routes.mark_sent(&desired.routes);
        self.discovery.apply(&desired.scrape_configs);
        let targets_max = self.sources.targets_max();
        self.jobs.set_yielding(yielding);
        let changes = self.jobs.apply(&desired.jobs, targets_max, now_ms);
        self.assign(changes).await;
        drop(desired);
        self.routes.drop_unused();
        Ok(())
    }

    pub(super) async fn assign(&mut self, mut changes: Vec<Change>) {
        // Tell aggregation about settings that have just taken effect. It saves them, so that the
        // next run can tell whether the jobs changed while the process was down.
        if let Some(in_force) = self.jobs.take_settings_after_wait() {
            self.aggregation
                .apply(self.endpoints.in_force(), &in_force, clock::now_ms())
                .await;
        }
        if let Some(clustering) = &self.clustering {
            self.aggregation.set_takeovers(|| clustering.takeovers());
            clustering.note_assignments(&mut changes, &self.jobs).await;
        }
        if changes.is_empty() {
            return;
        }
        let at_once = QUEUED_MAX * self.shards.len();
        for (sent, (shard, targets)) in Shards::messages(changes).into_iter().enumerate() {
            if sent > 0 && sent % at_once == 0 {
                self.respond_until(self.shards.wait_for_capacity()).await;
            }
            if let Some(drained) = self.shards.wait_if_nearly_full(shard) {
                self.respond_until(drained).await;
            }
            self.shards.assign(shard, targets).await;
        }
        if !self.jobs.is_unfinished() {
            self.shards
                .warn_if_out_of_files(self.jobs.active_count() as u64);
        }
    }
}
