//! Holds what this node is configured with: the file and the stored configurations.

mod service;

use crate::options::EngineOptions;
use crate::server::Sites;
use crate::storage::destinations;
use ringscrape_config::{Config, Destination, ScrapeConfig};
use ringscrape_runtime::clock;
use ringscrape_service::apply::Catalog;
pub(crate) use service::Service;
use service::{ReloadedService, StoreUpdate, StoredSnapshot};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tracing::{error, info};

/// Timeout for reading the files of the web configuration.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);

type Answer = oneshot::Sender<Result<(), String>>;

/// A request to reload.
struct ReloadRequest {
    texts: Option<StoredSnapshot>,
    /// Receives the result; `None` for a signal, where the result is only logged.
    reply: Option<Answer>,
}

/// The result of reading the files.
pub(super) struct LoadedConfig {
    config: Result<(Config, Option<ReloadedService>), String>,
    reply: ReloadReply,
}

/// The requests that wait until a reload is applied.
pub(super) struct ReloadReply {
    /// The result of reloading the web configuration.
    web_result: Result<(), String>,
    responders: Vec<Answer>,
}

impl LoadedConfig {
    /// The jobs of the reloaded file; empty if it is invalid.
    pub(super) fn jobs(&self) -> &[Arc<ScrapeConfig>] {
        match &self.config {
            Ok((config, _)) => &config.scrape_configs,
            Err(_) => &[],
        }
    }
}

/// The configurations in force, and the tasks that read new ones.
pub(super) struct ConfigSources {
    config: Config,
    /// The channel for reload requests. It is unbounded because the reading task may be waiting for
    /// the control loop, which would deadlock if it waited for capacity here.
    requests: mpsc::UnboundedSender<ReloadRequest>,
    loaded: mpsc::Receiver<LoadedConfig>,
    /// The stored configurations; `None` if all jobs are in the file.
    service: Option<Service>,
    /// The file's current and removed endpoints, as of the last attempt to reload.
    /// `destinations_to_save` has them as of the last successful reload.
    destinations: Vec<Destination>,
    destinations_to_save: watch::Sender<Vec<Destination>>,
    loaded_ms: i64,
    reload_error: Option<String>,
}

/// Configurations that have been read, but not applied.
pub(super) enum SourceEvent {
    Stored(StoreUpdate),
    LoadedConfig(Box<LoadedConfig>),
}

/// The settings that a reload has replaced.
pub(super) struct PreviousConfig(Config, Option<ReloadedService>);

impl ConfigSources {
    pub(super) fn new(
        config: Config,
        known: Vec<Destination>,
        service: Option<Service>,
        options: Arc<EngineOptions>,
        sites: Arc<Sites>,
    ) -> Self {
        let (requests, asked) = mpsc::unbounded_channel();
        let (results, loaded) = mpsc::channel(1);
        let (to_save, changes) = watch::channel(known.clone());
        crate::task::spawn(save_endpoints(options.clone(), changes));
        crate::task::spawn(serve_reloads(options, sites, asked, results));
        Self {
            config,
            requests,
            loaded,
            service,
            destinations: known,
            destinations_to_save: to_save,
            loaded_ms: clock::now_ms(),
            reload_error: None,
        }
    }

    /// Takes the configurations that the store knows at startup.
    pub(super) async fn start(&mut self) {
        if let Some(known) = Service::initial_update(&mut self.service).await {
            self.apply_store_update(&known);
        }
    }

    /// Waits for the next event. Cancel safe.
    pub(super) async fn next(&mut self) -> SourceEvent {
        tokio::select! {
            stored = Service::next(&mut self.service) => SourceEvent::Stored(stored),
            Some(loaded) = self.loaded.recv() => SourceEvent::LoadedConfig(Box::new(loaded)),
        }
    }

    /// Applies the store's content. Returns the names of the changed configurations.
    pub(super) fn apply_store_update(&mut self, stored: &StoreUpdate) -> Vec<Arc<str>> {
        self.service
            .as_mut()
            .map_or_else(Vec::new, |service| service.apply_update(stored))
    }

    pub(super) fn request_reload(&self, reply: Option<Answer>) {
        let texts = self.service().map(Service::snapshot);
        // Ignore the error: the reading task is gone only while the process stops, and the
        // requester then sees its reply channel close.
        let _ = self.requests.send(ReloadRequest { texts, reply });
    }

    /// Puts the reloaded file in force, unless it is invalid or needs a restart.
    pub(super) fn begin_reload(
        &mut self,
        loaded: LoadedConfig,
    ) -> (Result<PreviousConfig, String>, ReloadReply) {
        let former = loaded.config.and_then(|(mut config, fresh)| {
            let saved = self.destinations_to_save.borrow().clone();
            self.destinations = config
                .edit_endpoints(|endpoints| Destination::assign_and_remember(&saved, endpoints));
            let service = ReloadedService::apply(fresh, self.service.as_mut())?;
            Ok(PreviousConfig(
                std::mem::replace(&mut self.config, config),
                service,
            ))
        });
        (former, loaded.reply)
    }

    pub(super) fn undo_reload(&mut self, PreviousConfig(config, service): PreviousConfig) {
        self.config = config;
        // Restoring the previous settings cannot fail, since they were just in use.
        let _ = ReloadedService::apply(service, self.service.as_mut());
    }

    /// Records the result of a reload, and tells those who asked for it.
    pub(super) fn end_reload(
        &mut self,
        reply: ReloadReply,
        file: &Path,
        applied: Result<(), String>,
    ) {
        self.reload_error = applied.clone().err();
        if applied.is_ok() {
            self.loaded_ms = clock::now_ms();
            if *self.destinations_to_save.borrow() != self.destinations {
                self.destinations_to_save
                    .send_replace(self.destinations.clone());
            }
        }
        match &applied {
            Ok(()) => info!(file = %file.display(), "configuration reloaded"),
            Err(reason) => error!(
                reason,
                "cannot use the configuration; the old one stays in force"
            ),
        }
        let result = match (applied, reply.web_result) {
            (Err(config), Err(web)) => Err(format!("{config}; {web}")),
            (config, web) => config.and(web),
        };
        for reply in reply.responders {
            let _ = reply.send(result.clone());
        }
    }

    /// When the file was last applied, and why the last reload failed, if it did.
    pub(super) fn last_reload(&self) -> (i64, Option<&String>) {
        (self.loaded_ms, self.reload_error.as_ref())
    }

    pub(super) fn config(&self) -> &Config {
        &self.config
    }

    pub(super) fn service(&self) -> Option<&Service> {
        self.service.as_ref()
    }

    pub(super) fn catalog(&self) -> Option<&Catalog> {
        self.service().map(|service| &service.catalog)
    }

    /// Whether the store, if there is one, has responded since startup.
    pub(super) fn has_store_responded(&self) -> bool {
        self.service().is_none_or(Service::has_responded)
    }

    /// The most targets that a stored configuration may have; 0 means no limit.
    pub(super) fn targets_max(&self) -> u64 {
        self.service()
            .map_or(0, |service| service.settings.limits.targets_max)
    }
}

async fn save_endpoints(
    options: Arc<EngineOptions>,
    mut changes: watch::Receiver<Vec<Destination>>,
) {
    while changes.changed().await.is_ok() {
        let path = options.storage_path.clone();
        let endpoints = changes.borrow_and_update().clone();
        let _cancelled = crate::task::blocking(move || destinations::save(&path, &endpoints)).await;
    }
}

/// Serves reload requests. Requests that are queued together share one read of the files.
async fn serve_reloads(
    options: Arc<EngineOptions>,
    sites: Arc<Sites>,
    mut asked: mpsc::UnboundedReceiver<ReloadRequest>,
    loaded: mpsc::Sender<LoadedConfig>,
) {
    while let Some(mut last) = asked.recv().await {
        let mut responses = Vec::from_iter(last.reply.take());
        while let Ok(mut next) = asked.try_recv() {
            responses.extend(next.reply.take());
            last = next;
        }
        let web = read_web(&sites).await;
        let options = options.clone();
        let reading = crate::task::blocking(move || read(&options, last.texts));
        let config = reading.await.unwrap_or_else(|error| Err(error.to_string()));
        let read = LoadedConfig {
            config,
            reply: ReloadReply {
                web_result: web,
                responders: responses,
            },
        };
        if loaded.send(read).await.is_err() {
            return;
        }
    }
}

/// Reloads the web configuration, with a timeout because the periodic poll may hold the lock while
/// it waits for a stuck disk.
async fn read_web(sites: &Arc<Sites>) -> Result<(), String> {
    let sites = sites.clone();
    let reading = crate::task::blocking(move || sites.reload());
    let Ok(read) = tokio::time::timeout(DISK_TIMEOUT, reading).await else {
        let reason = format!("the web configuration was not read within {DISK_TIMEOUT:?}");
        error!(
            reason,
            "the web configuration will apply once it can be read"
        );
        return Err(reason);
    };
    read.unwrap_or_else(|error| Err(error.to_string()))
}

fn read(
    options: &EngineOptions,
    texts: Option<StoredSnapshot>,
) -> Result<(Config, Option<ReloadedService>), String> {
    let config = options.load_config().map_err(|error| error.to_string())?;
    let fresh = ReloadedService::read(&config, texts)?;
    Ok((config, fresh))
}
