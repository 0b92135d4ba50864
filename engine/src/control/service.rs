//! Connects the control loop to the scraping service, which runs configurations that are stored
//! through the API. Applies the store's changes, and reports the status of the stored
//! configurations.

use super::Control;
use super::shards::reply_with;
use ringscrape_api::configs::{self, Access};
use ringscrape_api::{Health, TargetStatus};
use ringscrape_config::Config;
use ringscrape_config::scraping_service::{ServiceSettings, StoreKind};
use ringscrape_runtime::clock;
use ringscrape_service::apply::{Catalog, CatalogEntry};
use ringscrape_service::instance::InstanceRules;
use ringscrape_service::status::{NodeConfig, NodeConfigs};
use ringscrape_store::StoreHandle;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tracing::{info, warn};
use watcher::StoreWatcher;

mod order;
mod reloaded;
#[cfg(test)]
mod tests;
mod watcher;

pub(super) use reloaded::{ReloadedService, Texts};
pub(super) use watcher::StoreUpdate;

/// How many refused configurations are logged individually after a change; the rest are only
/// counted.
const REFUSED_LOGGED_MAX: usize = 5;

/// The control loop's state for the scraping service, which runs configurations that are stored
/// through the API.
#[derive(Debug)]
pub(crate) struct Service {
    pub(super) settings: Arc<ServiceSettings>,
    pub(super) store: StoreHandle,
    pub(super) catalog: Catalog,
    access: Arc<Access>,
    /// When each running configuration was applied, in ms since the Unix epoch.
    since_ms: HashMap<Arc<str>, i64>,
    watcher: StoreWatcher,
    /// Whether the store has answered at least once.
    has_answered: bool,
}

impl Service {
    /// Starts without stored configurations. Reads the secret files.
    ///
    /// # Errors
    /// A secret cannot be read.
    pub(crate) fn new(
        config: &Config,
        settings: Arc<ServiceSettings>,
        store: StoreHandle,
    ) -> Result<Self, String> {
        let catalog = Catalog::new(rules(config, &settings)?);
        Ok(Self {
            watcher: StoreWatcher::new(interval(&settings)),
            access: Arc::new(access(&settings)?),
            settings,
            store,
            catalog,
            since_ms: HashMap::new(),
            has_answered: false,
        })
    }

    /// Applies the store's content. Returns the names of the changed configurations.
    pub(super) fn take(&mut self, stored: &StoreUpdate) -> Vec<Arc<str>> {
        self.has_answered |= stored.is_answer;
        let Some(configs) = &stored.configs else {
            return Vec::new();
        };
        let changed = self.catalog.take(configs);
        self.watcher.in_force = configs.clone();
        self.note(&changed);
        changed
    }

    /// Whether the store has answered at least once since startup.
    pub(super) fn has_answered(&self) -> bool {
        self.has_answered
    }

    /// The service's state in the form that the API needs.
    pub(super) fn for_api(&self) -> configs::Service {
        configs::Service {
            store: self.store.clone(),
            rules: self.catalog.reader().clone(),
            access: self.access.clone(),
            is_readable: self.settings.enable_read_api,
            is_embedded: self.settings.store.kind == StoreKind::Gossip,
            config_bytes_max: match self.settings.limits.config_bytes_max {
                0 => u64::MAX,
                limit => limit,
            },
            configs_max: self.settings.limits.configs_max,
        }
    }

    /// Records that the changed configurations were applied just now, and logs any that are
    /// refused.
    fn note(&mut self, changed: &[Arc<str>]) {
        for name in changed {
            self.since_ms.remove(name);
        }
        self.note_running(changed);
        let known = self.catalog.known();
        let refused: Vec<(&Arc<str>, &CatalogEntry)> = changed
            .iter()
            .filter_map(|name| Some((name, known.get(name)?)))
            .filter(|(_, known)| known.running().is_none())
            .collect();
        for (name, known) in refused.iter().take(REFUSED_LOGGED_MAX) {
            let reasons = known.refusals().join("; ");
            warn!(
                config = &***name,
                reasons, "a stored configuration is refused"
            );
        }
        if !changed.is_empty() {
            info!(
                changed = changed.len(),
                refused = refused.len(),
                revision = self.catalog.revision(),
                "stored configurations changed"
            );
        }
    }

    fn note_running(&mut self, names: &[Arc<str>]) {
        let now_ms = clock::now_ms();
        for name in names {
            let known = self.catalog.known().get(name);
            match known.and_then(CatalogEntry::running) {
                Some(_) => {
                    self.since_ms.entry(name.clone()).or_insert(now_ms);
                }
                None => {
                    self.since_ms.remove(name);
                }
            }
        }
    }

    /// This node's status of a configuration, without the counts of targets.
    fn describe(&self, name: &Arc<str>, known: &CatalogEntry) -> NodeConfig {
        let running = known.running();
        let jobs = running.map(|one| one.job_names().map(str::to_owned).collect());
        let urls = running.map(|one| one.endpoints.iter().map(|e| e.display_url()).collect());
        NodeConfig {
            revision: known.stored.revision,
            refusals: known.refusals(),
            since_ms: self.since_ms.get(name).copied(),
            jobs: jobs.unwrap_or_default(),
            endpoints: urls.unwrap_or_default(),
            ..NodeConfig::default()
        }
    }
}

/// Reads the tokens file, if there is one. Does blocking I/O.
fn access(settings: &ServiceSettings) -> Result<Access, String> {
    let file = settings.tokens_file.as_ref();
    file.map_or_else(|| Ok(Access::default()), |file| Access::load(file))
}

fn interval(settings: &ServiceSettings) -> Duration {
    Duration::from_millis(settings.reshard_interval_ms.max(1_000))
}

/// Builds the rules for stored configurations from the node's file. Reads secrets with blocking
/// I/O.
fn rules(config: &Config, settings: &ServiceSettings) -> Result<InstanceRules, String> {
    let mut secrets = BTreeMap::new();
    for (name, file) in &settings.secrets {
        let text = ringscrape_config::text::read_small(file).map_err(|error| {
            format!(
                "cannot read secret {name:?} from {}: {error}",
                file.display()
            )
        })?;
        secrets.insert(name.clone(), text.trim().to_owned());
    }
    Ok(InstanceRules::new(config, settings, secrets))
}

impl Control {
    /// Maximum number of targets per stored configuration; 0 means no limit.
    pub(super) fn config_targets_max(&self) -> u64 {
        let service = self.service.as_ref();
        service.map_or(0, |service| service.settings.limits.targets_max)
    }

    /// Answers with this node's status of the named stored configurations, or of all.
    pub(super) async fn configs(
        &self,
        names: Option<Vec<String>>,
        answer: oneshot::Sender<NodeConfigs>,
    ) {
        let mut view = NodeConfigs::default();
        let Some(service) = &self.service else {
            let _ = answer.send(view);
            return;
        };
        {
            let state = service.store.state.borrow();
            view.is_connected = state.is_connected;
            view.store_error.clone_from(&state.last_error);
        }
        view.revision = service.catalog.revision();
        let known = service.catalog.known();
        let mut keys = Vec::new();
        let mut describe = |name: &Arc<str>, known: &CatalogEntry| {
            keys.extend(self.jobs.keys_of(name));
            let described = service.describe(name, known);
            view.configs.insert(name.to_string(), described);
        };
        match names {
            None => known.iter().for_each(|(name, known)| describe(name, known)),
            Some(names) => names
                .iter()
                .filter_map(|name| known.get_key_value(name.as_str()))
                .for_each(|(name, known)| describe(name, known)),
        }
        let mut of_job = HashMap::new();
        for (name, config) in &view.configs {
            of_job.extend(config.jobs.iter().map(|job| (job.clone(), name.clone())));
        }
        let asked = self.shards.ask_statuses(keys).await;
        reply_with(asked, answer, move |answers| {
            for status in answers.iter().flatten() {
                let name = of_job.get(status.job());
                if let Some(config) = name.and_then(|name| view.configs.get_mut(name)) {
                    add_target(config, status);
                }
            }
            view
        });
    }
}

fn add_target(config: &mut NodeConfig, status: &TargetStatus) {
    config.targets += 1;
    match status.health {
        Health::Up => config.up += 1,
        Health::Unknown => {}
        Health::Down => {
            config.down += 1;
            if status.last_scrape_ms > config.last_error_ms {
                config.last_error_ms = status.last_scrape_ms;
                config.last_error.clone_from(&status.last_error);
            }
        }
    }
}
