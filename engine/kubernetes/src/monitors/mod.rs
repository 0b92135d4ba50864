//! Implements `kubernetes_monitors`: watches the Prometheus Operator's objects and passes their
//! jobs to the control loop. An invalid object gets no jobs, and the source's status says why.

mod classes;
mod fields;
mod files;
mod jobs;
pub(crate) mod keys;
mod limits;
mod secrets;
mod settings;
mod translator;

use crate::api::registry;
use crate::api::store::{Query, Subscription};
use crate::objects::record::Record;
use crate::objects::resource::Resource;
use crate::scope::Scope;
use ringscrape_config::{Config, Global, ScrapeConfig};
use ringscrape_discovery::monitors::MonitorState;
use ringscrape_discovery::prelude::*;
use ringscrape_discovery::{Discovery, Status};
use std::sync::Mutex;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, sleep_until};
use translator::Translator;

/// How long changes to the Prometheus Operator's objects are batched before the jobs are rebuilt.
const BATCH_DELAY: Duration = Duration::from_millis(500);

/// Passes the global defaults from the control loop to the `kubernetes_monitors` task, and the
/// generated jobs back.
#[derive(Default)]
pub struct MonitorJobs {
    /// The `global` settings that generated jobs inherit; `None` while `kubernetes_monitors` is
    /// off.
    defaults: watch::Sender<Option<Global>>,
    /// The generated jobs; `None` until the Prometheus Operator's objects have been read.
    jobs: Mutex<Option<Vec<Arc<ScrapeConfig>>>>,
    changed: Notify,
}

impl MonitorJobs {
    /// Applies the current configuration's defaults, and returns the jobs if they are already
    /// known.
    pub fn configure(&self, config: &Config) -> Option<Vec<Arc<ScrapeConfig>>> {
        let defaults = config
            .kubernetes_monitors
            .as_ref()
            .map(|_| config.defaults.clone());
        let mut jobs = lock(&self.jobs);
        if defaults.is_none() {
            *jobs = None;
        }
        self.defaults
            .send_if_modified(|known| std::mem::replace(known, defaults) != *known);
        jobs.clone()
    }

    /// Completes when the jobs have changed.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    fn publish(&self, jobs: Vec<Arc<ScrapeConfig>>) {
        let mut known = lock(&self.jobs);
        if known.as_ref() != Some(&jobs) {
            *known = Some(jobs);
            self.changed.notify_one();
        }
    }
}

/// Reads the objects of `kubernetes_monitors` once, waiting at most `timeout`. Returns their jobs,
/// and a status with the state of each object.
///
/// # Errors
/// Fails if a tokio runtime cannot be created.
pub fn read_monitors_once(
    config: &Config,
    timeout: Duration,
) -> std::io::Result<(Vec<Arc<ScrapeConfig>>, Status)> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let found = ringscrape_runtime::task::block_on(&runtime, async {
        let (sender, _updates) = mpsc::channel(1);
        let mut discovery = Discovery::new(sender);
        let shared = discovery.shared::<MonitorJobs>();
        shared.configure(config);
        if let Some(job) = &config.kubernetes_monitors {
            discovery.apply(std::slice::from_ref(job));
            let _ = tokio::time::timeout(timeout, shared.changed()).await;
        }
        (
            shared.configure(config).unwrap_or_default(),
            discovery.status(),
        )
    });
    runtime.shutdown_background();
    Ok(found)
}

pub(crate) async fn run(source: Source) {
    let shared = source.shared::<MonitorJobs>();
    let changed = Arc::new(Notify::new());
    let mut objects = Objects::subscribe(&source, &changed).await;
    let mut translator = Translator::new(&source, &changed);
    let mut configured = shared.defaults.subscribe();
    let mut has_published = false;
    loop {
        let defaults = configured.borrow_and_update().clone();
        let mut expires = None;
        if let (Some(objects), Some(defaults)) = (objects.all(&source), defaults) {
            let round = translator.translate(objects, Arc::new(defaults)).await;
            // The first published list must be complete, because it replaces the jobs from before a
            // reload and tells a starting node that it knows its targets.
            has_published |= round
                .statuses
                .iter()
                .all(|status| status.state != MonitorState::Waiting);
            source.publish_monitors(round.statuses);
            if has_published {
                source.publish(Vec::new());
                shared.publish(round.jobs);
            }
            expires = round.expires;
        }
        tokio::time::sleep(BATCH_DELAY).await;
        tokio::select! {
            () = changed.notified() => {}
            _ = configured.changed() => {}
            () = sleep_until(expires.unwrap_or_else(Instant::now)), if expires.is_some() => {}
        }
    }
}

/// The watches that find the Prometheus Operator's objects.
struct Objects {
    monitors: Vec<Subscription>,
    /// The namespaces that `namespace_selector` matches, if it is set.
    namespaces: Option<Subscription>,
}

impl Objects {
    async fn subscribe(source: &Source, changed: &Arc<Notify>) -> Self {
        let subscribe = |resource, namespace: &str, selector: &str| {
            let query = Query {
                resource,
                namespace: namespace.to_owned(),
                labels: selector.to_owned(),
                fields: String::new(),
            };
            registry::subscribe(source, query, changed)
        };
        let mut monitors = Vec::new();
        let scope = Scope::of(source).await;
        for kind in keys::kinds(source) {
            let (selector, names) = keys::selection(source, kind, &scope.namespaces);
            monitors.extend(names.iter().map(|name| subscribe(kind, name, selector)));
        }
        let namespaces = source
            .has("namespace_selector")
            .then(|| subscribe(Resource::Namespace, "", source.text("namespace_selector")));
        Self {
            monitors,
            namespaces,
        }
    }

    /// Returns all objects, each with whether its namespace is selected. Returns `None` while any
    /// initial list request is pending, none has succeeded, or the selected namespaces are unknown.
    /// A resource type that cannot be listed does not hold up the others.
    fn all(&mut self, source: &Source) -> Option<Vec<(Arc<Record>, bool)>> {
        for subscription in self.monitors.iter_mut().chain(&mut self.namespaces) {
            subscription.report(source);
        }
        let namespaces = self
            .namespaces
            .as_ref()
            .map(|subscription| subscription.store.lock());
        let is_selected = |object: &Record| {
            let key = format!("/{}", object.namespace());
            namespaces
                .as_ref()
                .is_none_or(|selected| selected.table.get(&key).is_some())
        };
        let mut is_pending = namespaces
            .as_ref()
            .is_some_and(|contents| !contents.is_synced);
        let mut objects = Vec::new();
        let mut has_list = false;
        for subscription in &self.monitors {
            let contents = subscription.store.lock();
            is_pending |= contents.is_pending();
            has_list |= contents.is_synced;
            objects.extend(
                contents
                    .table
                    .iter()
                    .map(|record| (record.clone(), is_selected(record))),
            );
        }
        (has_list && !is_pending).then_some(objects)
    }
}
