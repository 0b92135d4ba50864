//! Applies a reload to the scraping service: reads its new settings and parses all stored
//! configurations under them.

use super::watcher::parse_changed;
use super::{Service, access, rules};
use ringscrape_api::configs::Access;
use ringscrape_config::Config;
use ringscrape_config::scraping_service::ServiceSettings;
use ringscrape_service::reader::Reader;
use ringscrape_store::Configs;
use std::sync::Arc;

/// The currently applied stored configurations, and their parser.
pub(in crate::control) struct Texts {
    reader: Arc<Reader>,
    configs: Arc<Configs>,
}

/// The scraping service's part of a configuration file.
pub(in crate::control) struct ReloadedService {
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
    pub(in crate::control) fn read(
        config: &Config,
        texts: Option<Texts>,
    ) -> Result<Option<Self>, String> {
        let Some(settings) = &config.scraping_service else {
            return Ok(None);
        };
        let (rules, access) = (rules(config, settings)?, access(settings)?);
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
    pub(in crate::control) fn apply(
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
    /// A snapshot of the stored configurations and their parser, for [`ReloadedService::read`].
    pub(in crate::control) fn texts(&self) -> Texts {
        Texts {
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
