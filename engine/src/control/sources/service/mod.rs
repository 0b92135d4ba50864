//! Connects the control loop to the scraping service, which runs configurations that are stored
//! through the API. Applies the store's changes, and reports the status of the stored
//! configurations.

use ringscrape_api::configs::{self, Access};
use ringscrape_config::Config;
use ringscrape_config::scraping_service::{ServiceSettings, StoreKind};
use ringscrape_runtime::clock;
use ringscrape_service::apply::{Catalog, CatalogEntry};
use ringscrape_service::instance::InstanceRules;
use ringscrape_service::reader::Reader;
use ringscrape_service::status::{NodeConfig, NodeConfigs};
use ringscrape_store::{Configs, StoreFigures, StoreHandle};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tracing::{info, warn};
use watcher::{StoreWatcher, parse_changed};

mod order;
#[cfg(test)]
mod tests;
mod watcher;

pub(in crate::control) use watcher::StoreUpdate;

/// How many refused configurations are logged individually after a change; the rest are only
/// counted.
const REFUSED_LOGGED_MAX: usize = 5;

/// The control loop's state for the scraping service, which runs configurations that are stored
/// through the API.
#[derive(Debug)]
pub(crate) struct Service {
    pub(super) settings: Arc<ServiceSettings>,
    store: StoreHandle,
    pub(super) catalog: Catalog,
    access: Arc<Access>,
    /// When each running configuration was applied, in ms since the Unix epoch.
    applied_ms: HashMap<Arc<str>, i64>,
    watcher: StoreWatcher,
    /// Whether the store has responded at least once.
    has_responded: bool,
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

/// The currently applied stored configurations, and their parser.
pub(super) struct StoredSnapshot {
    reader: Arc<Reader>,
    configs: Arc<Configs>,
}

/// The scraping service's part of a configuration file.
pub(super) struct ReloadedService {
    settings: Arc<ServiceSettings>,
    access: Arc<Access>,
    reader: Arc<Reader>,
}

impl ReloadedService {
    /// Reads the service's settings and files, with blocking I/O, and parses all stored
    /// configurations again if the rules for them have changed. Returns `None` if the service is
    /// off.
    ///
    /// # Errors
    /// A secret or the tokens file cannot be read.
    pub(super) fn read(
        config: &Config,
        texts: Option<StoredSnapshot>,
    ) -> Result<Option<Self>, String> {
        let Some(settings) = &config.scraping_service else {
            return Ok(None);
        };
        let rules = rules(config, settings)?;
        let access = access(settings)?;
        let reader = match texts {
            Some(texts) if *texts.reader.rules() == rules => texts.reader,
            texts => {
                let reader = Arc::new(Reader::new(rules));
                let configs = texts.map(|texts| texts.configs).unwrap_or_default();
                parse_changed(&reader, &Configs::default(), &configs);
                reader
            }
        };
        Ok(Some(Self {
            settings: settings.clone(),
            access: Arc::new(access),
            reader,
        }))
    }

    /// Applies the new settings, and returns the previous ones.
    ///
    /// # Errors
    /// The new settings enable or disable the service, or name another store. Nothing is changed.
    pub(super) fn apply(
        fresh: Option<Self>,
        service: Option<&mut Service>,
    ) -> Result<Option<Self>, String> {
        match (service, fresh) {
            (None, None) => Ok(None),
            (Some(service), Some(fresh)) if service.settings.store == fresh.settings.store => {
                Ok(Some(service.replace(fresh)))
            }
            _ => Err(
                "`scraping_service` cannot be switched on or off, nor its `kvstore` changed, \
                 without a restart"
                    .to_owned(),
            ),
        }
    }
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
            applied_ms: HashMap::new(),
            has_responded: false,
        })
    }

    /// Applies the store's content. Returns the names of the changed configurations.
    pub(super) fn apply_update(&mut self, stored: &StoreUpdate) -> Vec<Arc<str>> {
        self.has_responded |= stored.is_from_store;
        let Some(configs) = &stored.configs else {
            return Vec::new();
        };
        let changed = self.catalog.take(configs);
        self.watcher.in_force = configs.clone();
        self.record_changes(&changed);
        changed
    }

    /// Whether the store has responded at least once since startup.
    pub(super) fn has_responded(&self) -> bool {
        self.has_responded
    }

    /// The service's state in the form that the API needs.
    pub(in crate::control) fn for_api(&self) -> configs::Service {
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
    fn record_changes(&mut self, changed: &[Arc<str>]) {
        for name in changed {
            self.applied_ms.remove(name);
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
                    self.applied_ms.entry(name.clone()).or_insert(now_ms);
                }
                None => {
                    self.applied_ms.remove(name);
                }
            }
        }
    }

    /// This node's status of a configuration, without the counts of targets.
    fn describe(&self, name: &Arc<str>, known: &CatalogEntry) -> NodeConfig {
        let running = known.running();
        let jobs = running.map(|instance| instance.job_names().map(str::to_owned).collect());
        let urls =
            running.map(|instance| instance.endpoints.iter().map(|e| e.display_url()).collect());
        NodeConfig {
            revision: known.stored.revision,
            refusals: known.refusals(),
            since_ms: self.applied_ms.get(name).copied(),
            jobs: jobs.unwrap_or_default(),
            endpoints: urls.unwrap_or_default(),
            ..NodeConfig::default()
        }
    }

    /// This node's status of the named configurations, or of all, without the counts of targets.
    pub(in crate::control) fn status(&self, names: Option<&[String]>) -> NodeConfigs {
        let mut view = NodeConfigs::default();
        {
            let state = self.store.state.borrow();
            view.is_connected = state.is_connected;
            view.store_error.clone_from(&state.last_error);
        }
        view.revision = self.catalog.revision();
        let known = self.catalog.known();
        let mut describe = |name: &Arc<str>, known: &CatalogEntry| {
            let described = self.describe(name, known);
            view.configs.insert(name.to_string(), described);
        };
        match names {
            None => known.iter().for_each(|(name, known)| describe(name, known)),
            Some(names) => names
                .iter()
                .filter_map(|name| known.get_key_value(name.as_str()))
                .for_each(|(name, known)| describe(name, known)),
        }
        view
    }

    pub(in crate::control) fn store_stats(&self) -> StoreFigures {
        self.store.figures()
    }

    /// A snapshot of the stored configurations and their parser, for [`ReloadedService::read`].
    pub(super) fn snapshot(&self) -> StoredSnapshot {
        StoredSnapshot {
            reader: self.catalog.reader().clone(),
            configs: self.watcher.in_force.clone(),
        }
    }

    fn replace(&mut self, fresh: ReloadedService) -> ReloadedService {
        let former = ReloadedService {
            settings: std::mem::replace(&mut self.settings, fresh.settings),
            access: std::mem::replace(&mut self.access, fresh.access),
            reader: self.catalog.reader().clone(),
        };
        self.catalog.set_reader(fresh.reader);
        let names: Vec<Arc<str>> = self.catalog.known().keys().cloned().collect();
        self.note_running(&names);
        former
    }
}
