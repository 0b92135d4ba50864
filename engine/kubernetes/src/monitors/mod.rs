//! Implements `kubernetes_monitors`: watches the Prometheus Operator's objects and passes their
//! jobs to the control loop. An invalid object gets no jobs, and the source's status says why.

mod fields;
mod jobs;
mod secrets;
mod settings;

use crate::api::registry;
use crate::api::store::{Query, Subscription};
use crate::keys::monitor_kinds;
use crate::objects::field::Field;
use crate::objects::record::Record;
use crate::scope::Scope;
use fields::SpecError;
use ringscrape_config::{Config, Global, ScrapeConfig};
use ringscrape_discovery::prelude::*;
use ringscrape_model::relabel::{STORED_REGEX_BYTES_MAX, with_regex_total_max};
use secrets::Secrets;
use std::collections::BTreeMap;
use std::sync::Mutex;
use tokio::sync::{Notify, watch};

/// How long changes to the Prometheus Operator's objects are batched before the jobs are rebuilt.
const PAUSE: Duration = Duration::from_millis(500);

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

    /// The published jobs of the object with this name.
    fn jobs_of(&self, object: &str) -> Vec<Arc<ScrapeConfig>> {
        let mut jobs = lock(&self.jobs).clone().unwrap_or_default();
        jobs.retain(|job| job.job_name.split('/').take(3).eq(object.split('/')));
        jobs
    }

    fn publish(&self, jobs: Vec<Arc<ScrapeConfig>>) {
        let mut known = lock(&self.jobs);
        if known.as_ref() != Some(&jobs) {
            *known = Some(jobs);
            self.changed.notify_one();
        }
    }
}

/// The result of translating one object into jobs.
struct Translated {
    /// The object's `spec` with its secrets resolved. The jobs are rebuilt only if this changes.
    spec: Result<Value, SpecError>,
    jobs: Vec<Arc<ScrapeConfig>>,
}

struct Translator {
    source: Source,
    secrets: Secrets,
    defaults: Option<Global>,
    /// The translated objects, keyed by `kind/namespace/name`.
    objects: BTreeMap<String, Translated>,
}

pub(crate) async fn run(source: Source) {
    let (shared, changed) = (source.shared::<MonitorJobs>(), Arc::new(Notify::new()));
    let mut subscriptions = Vec::new();
    for namespace in Scope::of(&source).await.namespaces {
        for resource in monitor_kinds(&source) {
            let query = Query {
                resource,
                namespace: namespace.clone(),
                labels: source.text("label_selector").to_owned(),
                fields: String::new(),
            };
            subscriptions.push(registry::subscribe(&source, query, &changed));
        }
    }
    let mut translator = Translator {
        source: source.clone(),
        secrets: Secrets::new(&source),
        defaults: None,
        objects: BTreeMap::new(),
    };
    let mut configured = shared.defaults.subscribe();
    let mut backoff = Backoff::default();
    loop {
        let defaults = configured.borrow_and_update().clone();
        if let (Some(objects), Some(defaults)) = (objects(&mut subscriptions, &source), defaults) {
            shared.publish(translator.translate(objects, defaults).await);
            source.publish(Vec::new());
            if let Some(error) = translator.secrets.end_round() {
                source.failed("secrets", &error);
                backoff.wait(&error).await;
                continue;
            }
            source.recovered("secrets");
            backoff.reset();
        }
        tokio::time::sleep(PAUSE).await;
        tokio::select! {
            () = changed.notified() => {}
            _ = configured.changed() => {}
            () = tokio::time::sleep(source.duration("refresh_interval")) => {}
        }
    }
}

/// Returns all objects, or `None` while any initial list request is pending or none has succeeded.
/// A resource type that cannot be listed does not hold up the others.
fn objects(subscriptions: &mut [Subscription], source: &Source) -> Option<Vec<Arc<Record>>> {
    let (mut objects, mut is_pending, mut has_list) = (Vec::new(), false, false);
    for subscription in subscriptions {
        subscription.report(source);
        let contents = subscription.store.lock();
        is_pending |= contents.is_pending();
        has_list |= contents.is_synced;
        objects.extend(contents.table.iter().cloned());
    }
    (has_list && !is_pending).then_some(objects)
}

impl Translator {
    async fn translate(
        &mut self,
        objects: Vec<Arc<Record>>,
        defaults: Global,
    ) -> Vec<Arc<ScrapeConfig>> {
        let has_same_defaults = self.defaults.as_ref() == Some(&defaults);
        let mut before = std::mem::take(&mut self.objects);
        for object in objects {
            let name = format!("{}/{}", object.resource.name(), object.key());
            let spec = serde_json::from_str(object.get(Field::Spec)).unwrap_or_default();
            let spec = self.secrets.convert(object.namespace(), &spec).await;
            let known = before
                .remove(&name)
                .filter(|known| has_same_defaults && known.spec == spec);
            let translated = known.unwrap_or_else(|| {
                let jobs = match &spec {
                    Ok(spec) => self.jobs(&object, spec, &defaults),
                    Err(SpecError::Invalid(cause)) => Err(cause.clone()),
                    Err(SpecError::Unavailable) => {
                        let jobs = self.source.shared::<MonitorJobs>().jobs_of(&name);
                        return Translated { spec, jobs };
                    }
                };
                match &jobs {
                    Ok(_) => self.source.recovered(&name),
                    Err(cause) => {
                        self.source
                            .failed(&name, &format!("{name} is refused: {cause}").into());
                    }
                }
                Translated {
                    spec,
                    jobs: jobs.unwrap_or_default(),
                }
            });
            self.objects.insert(name, translated);
            tokio::task::yield_now().await;
        }
        for name in before.keys() {
            self.source.recovered(name);
        }
        self.defaults = Some(defaults);
        self.objects
            .values()
            .flat_map(|one| one.jobs.clone())
            .collect()
    }

    fn jobs(
        &self,
        object: &Record,
        spec: &Value,
        defaults: &Global,
    ) -> Result<Vec<Arc<ScrapeConfig>>, String> {
        let spec = spec.as_object().cloned().unwrap_or_default();
        let jobs = jobs::of(object, spec, self.source.text("service_discovery_role"))?;
        let read = |job| settings::read(job, &self.source, defaults);
        let mut jobs = with_regex_total_max(STORED_REGEX_BYTES_MAX, || {
            jobs.into_iter().map(read).collect::<Result<Vec<_>, _>>()
        })?;
        ringscrape_config::divide_room(&mut jobs);
        Ok(jobs)
    }
}
