//! Benchmark harness that applies many stored configurations as the control loop does.
//!
//! The measurement of storing a configuration (`put`) covers everything from validation to the
//! shards' messages, except HTTP and the store's I/O. The measurement of a membership change covers
//! the control loop's work when the change is agreed and when it takes effect.

use super::desired::{DesiredJobs, Routes};
use super::jobs::{Change, DiscoveryUpdate, Jobs, Origin};
use super::shards::merged;
use ringscrape_api::cluster::moves::MoveLog;
use ringscrape_api::configs::trial::{self, Requests};
use ringscrape_cluster::member::Stage;
use ringscrape_cluster::view::Active;
use ringscrape_cluster::{Timeline, View};
use ringscrape_config::Config;
use ringscrape_discovery::{Discovery, JobUpdate, TargetGroup};
use ringscrape_model::labels::Labels;
use ringscrape_service::apply::Catalog;
use ringscrape_service::instance::InstanceRules;
use ringscrape_service::reader::Reader;
use ringscrape_store::{Configs, StoredConfig};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;

const CONFIG_TEXT: &str = "scraping_service: {enabled: true, kvstore: {store: local}}
remote_write: [{url: 'http://receiver/'}]
";
const SHARDS: usize = 4;
/// The time between agreeing on a membership change and its taking effect.
const CHANGE_DELAY_MS: i64 = 700;
/// The number of tenants; each has its own endpoint.
const TENANTS: usize = 100;

/// A simulated node whose stored configurations each have one job and one endpoint.
pub struct ConfigTrial {
    /// Needed to spawn discovery's tasks, which are never run.
    runtime: Runtime,
    config: Config,
    configs: Arc<Configs>,
    requests: Requests,
    catalog: Catalog,
    routes: Routes,
    discovery: Discovery,
    jobs: Jobs,
    view: Arc<View>,
    moves: MoveLog,
    now_ms: i64,
}

impl std::fmt::Debug for ConfigTrial {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ConfigTrial").finish_non_exhaustive()
    }
}

impl ConfigTrial {
    /// Creates one node of a cluster of `nodes` nodes, with all configurations applied and their
    /// targets discovered.
    pub fn new(configs: usize, targets_of_each: usize, nodes: usize) -> Self {
        let mut trial = Self::stored(configs);
        trial.rebuild();
        for index in 0..configs {
            let address = |n| Labels::from_pairs([("__address__", format!("h{index}-{n}:1"))]);
            let update = JobUpdate {
                job_name: format!("job-{index}"),
                groups: vec![Arc::new(TargetGroup {
                    source: "0".to_owned(),
                    targets: (0..targets_of_each).map(address).collect(),
                    labels: Labels::default(),
                    objects: None,
                })],
                complete: true,
            };
            let update = DiscoveryUpdate::new(update, Origin::default());
            trial.jobs.update(update, trial.now_ms);
        }
        trial.reshard(nodes);
        trial
    }

    /// A node that has parsed the configurations but not applied them.
    ///
    /// # Panics
    /// Only on a bug: the built-in configuration is invalid, or the runtime cannot be built.
    #[allow(clippy::expect_used)]
    pub fn stored(configs: usize) -> Self {
        let config =
            Config::parse(Path::new("/r.yml"), CONFIG_TEXT, &|_| None).expect("BUG: bad FILE");
        let settings = config
            .scraping_service
            .clone()
            .expect("BUG: FILE has no service");
        let rules = InstanceRules::new(&config, &settings, BTreeMap::new());
        let catalog = Catalog::new(rules);
        let runtime = tokio::runtime::Builder::new_current_thread();
        let stored = (0..configs).map(|index| StoredConfig::new(&name(index), &text(index, 0), 1));
        let trial = Self {
            runtime: { runtime }
                .build()
                .expect("BUG: cannot build the Tokio runtime"),
            config,
            configs: Arc::new(Configs::new(1, stored.collect())),
            requests: Requests::new(catalog.reader().clone()),
            catalog,
            routes: Routes::default(),
            discovery: Discovery::new(mpsc::channel(1).0),
            jobs: Jobs::new(SHARDS),
            view: Arc::default(),
            moves: MoveLog::default(),
            now_ms: 0,
        };
        read(trial.catalog.reader(), &trial.configs);
        trial
    }

    /// Parses all configurations without the cache. Returns how many are valid.
    pub fn read(&self) -> usize {
        let reader = Reader::new(self.catalog.reader().rules().clone());
        read(&reader, &self.configs)
    }

    /// Applies all configurations, as a reload does. Returns the number of changed targets.
    pub fn rebuild(&mut self) -> usize {
        let _entered = self.runtime.enter();
        self.now_ms += 1;
        self.catalog.take(&self.configs);
        let desired = DesiredJobs::of_all(&self.config, Some(&self.catalog), &mut self.routes);
        self.routes.mark_sent(&desired.routes);
        self.discovery.apply(&desired.scrape_configs);
        let changes = self.jobs.apply(&desired.jobs, 0, self.now_ms);
        drop(desired);
        self.routes.drop_unused();
        changed_targets(self.jobs.finish(changes))
    }

    /// Replaces one configuration. Returns the number of changed targets.
    ///
    /// # Panics
    /// Only on a bug: the generated configuration is rejected.
    #[allow(clippy::expect_used)]
    pub fn put(&mut self, index: usize) -> usize {
        let _entered = self.runtime.enter();
        self.now_ms += 1;
        let text = text(index, self.configs.revision);
        let changes = self.requests.put(&self.configs, &name(index), text);
        let changes = changes.expect("BUG: a generated configuration was rejected");
        let mut stored = Configs::clone(&self.configs);
        stored
            .apply(&changes)
            .expect("BUG: an unconditional write failed");
        self.configs = Arc::new(stored);
        let changed = self.catalog.take(&self.configs);
        let desired = DesiredJobs::of_stored(&self.catalog, &changed, &mut self.routes);
        assert!(
            self.routes.are_sent(&desired.routes),
            "BUG: unknown endpoint"
        );
        desired.update_discovery(&changed, &self.jobs, &mut self.discovery);
        let changes = self.jobs.apply_stored(&changed, &desired.jobs, self.now_ms);
        drop(desired);
        self.routes.drop_unused();
        changed_targets(self.jobs.finish(changes))
    }

    /// Builds the response that lists all names, and returns its size in bytes.
    pub fn list(&self) -> u64 {
        trial::list(&self.configs)
    }

    /// Builds the API response that describes the first `limit` configurations in detail, and
    /// returns its size in bytes.
    pub fn page(&self, limit: usize, has_contents: bool) -> u64 {
        trial::page(&self.configs, limit, has_contents)
    }

    /// Changes the number of nodes. Returns the time that the control loop spends when the change
    /// is agreed, and when it takes effect.
    pub fn reshard(&mut self, nodes: usize) -> [Duration; 2] {
        let view = view_of(nodes, &self.jobs);
        let before = std::mem::replace(&mut self.view, view.clone());
        let at_ms = self.now_ms + CHANGE_DELAY_MS;
        let views = vec![(self.now_ms, before), (at_ms, view)];
        let timeline = Arc::new(Timeline::new("node-0".into(), views));
        [self.now_ms + 1, at_ms + 1].map(|now_ms| {
            self.now_ms = now_ms;
            let begun = Instant::now();
            let changes = self.jobs.set_timeline(Some(timeline.clone()), now_ms);
            let targets = || self.jobs.targets();
            self.moves
                .observe_among(&timeline, |_, _| false, targets, now_ms);
            std::hint::black_box(merged(changes));
            begun.elapsed()
        })
    }
}

/// A cluster of `nodes` members that all have these jobs.
pub(super) fn view_of(nodes: usize, jobs: &Jobs) -> Arc<View> {
    let active = |node| Active {
        name: format!("node-{node}").into(),
        zone: "".into(),
        stage: Stage {
            from_ms: 0,
            is_active: true,
            weight: 1,
            jobs: jobs.job_versions(),
            heavy: [].into(),
        },
    };
    Arc::new(View::new((0..nodes).map(active).collect()))
}

/// Parses all configurations, and returns how many are valid.
fn read(reader: &Reader, configs: &Configs) -> usize {
    let all = configs.by_name.iter();
    all.filter(|(name, stored)| reader.take(name, &stored.text).is_ok())
        .count()
}

fn name(index: usize) -> String {
    format!("config-{index}")
}

/// The text of configuration `index`. Each value of `change` gives another interval and tenant.
fn text(index: usize, change: u64) -> String {
    format!(
        "scrape_configs: [{{job_name: job-{index}, scrape_interval: {}s}}]
remote_write: [{{url: 'http://receiver/', headers: {{X-Scope-OrgID: '{}'}}}}]
",
        60 + change % 7,
        (index as u64 + change) % TENANTS as u64
    )
}

fn changed_targets(changes: Vec<Change>) -> usize {
    let merged = merged(changes);
    let of_shards = merged.iter().flatten();
    of_shards
        .map(|(removed, added)| removed.len() + added.len())
        .sum()
}
