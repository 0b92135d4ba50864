//! A caching parser for stored configurations.
//!
//! The API parses a text before it is stored, and the control loop needs it again afterwards.

use super::instance::{Instance, InstanceRules};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The limit on the total size of cached configurations that were validated but have not appeared
/// in the store.
const UNSTORED_BYTES_MAX: usize = 64 << 20;

thread_local! {
    /// How many configurations this thread has parsed. Tests check that the control thread parses
    /// none.
    pub static READ_HERE: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// A parsed configuration, or its errors.
pub type Read = Result<Arc<Instance>, Arc<[String]>>;

/// Parses and caches configurations under one set of rules.
#[derive(Debug)]
pub struct Reader {
    rules: InstanceRules,
    /// The cache. Its lock is not held while a configuration is parsed.
    cache: Mutex<ParseCache>,
}

#[derive(Debug, Default)]
struct ParseCache {
    /// The most recently parsed text of each configuration, by name.
    by_name: HashMap<Arc<str>, Entry>,
    /// The total bytes of cached configurations that were not seen in the store.
    unstored_bytes: usize,
}

#[derive(Debug)]
struct Entry {
    text: Arc<str>,
    parsed: Read,
    is_stored: bool,
}

impl Reader {
    /// Creates a reader with an empty cache.
    pub fn new(rules: InstanceRules) -> Self {
        Self {
            rules,
            cache: Mutex::default(),
        }
    }

    /// The rules that configurations are checked against.
    pub fn rules(&self) -> &InstanceRules {
        &self.rules
    }

    /// Parses a configuration that is not stored yet.
    pub fn try_out(&self, name: &Arc<str>, text: &Arc<str>) -> Read {
        self.read(name, text, false)
    }

    /// Parses a stored configuration and caches the result until it is replaced or forgotten.
    pub fn take(&self, name: &Arc<str>, text: &Arc<str>) -> Read {
        self.read(name, text, true)
    }

    /// Drops a deleted configuration from the cache.
    pub fn forget(&self, name: &str) {
        self.cache().remove(name);
    }

    fn read(&self, name: &Arc<str>, text: &Arc<str>, is_stored: bool) -> Read {
        if let Some(read) = self.cache().find(name, text, is_stored) {
            return read;
        }
        READ_HERE.set(READ_HERE.get() + 1);
        let read = Instance::parse(name, text, &self.rules)
            .map(Arc::new)
            .map_err(Arc::from);
        let entry = Entry {
            text: text.clone(),
            parsed: read.clone(),
            is_stored,
        };
        self.cache().insert(name, entry);
        read
    }

    fn cache(&self) -> MutexGuard<'_, ParseCache> {
        // The lock cannot be poisoned, because nothing panics while it is held.
        let locked = self.cache.lock();
        locked.unwrap_or_else(PoisonError::into_inner)
    }
}

impl ParseCache {
    fn find(&mut self, name: &str, text: &Arc<str>, is_stored: bool) -> Option<Read> {
        let entry = self.by_name.get_mut(name)?;
        if entry.text != *text {
            return None;
        }
        if is_stored && !entry.is_stored {
            entry.is_stored = true;
            self.unstored_bytes -= entry.text.len();
        }
        Some(entry.parsed.clone())
    }

    fn insert(&mut self, name: &Arc<str>, entry: Entry) {
        self.remove(name);
        if !entry.is_stored {
            let loose = self.unstored_bytes + entry.text.len();
            if loose > UNSTORED_BYTES_MAX {
                self.by_name.retain(|_, entry| entry.is_stored);
                self.unstored_bytes = 0;
            }
            self.unstored_bytes += entry.text.len();
        }
        self.by_name.insert(name.clone(), entry);
    }

    fn remove(&mut self, name: &str) {
        if let Some(entry) = self.by_name.remove(name)
            && !entry.is_stored
        {
            self.unstored_bytes -= entry.text.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringscrape_config::Config;
    use std::collections::BTreeMap;
    use std::path::Path;

    fn reader() -> Reader {
        let text = "scraping_service: {enabled: true, kvstore: {store: local}, \
                    limits: {config_bytes: 0}}";
        let config = Config::parse(Path::new("/r.yml"), text, &|_| None).unwrap();
        let settings = config.scraping_service.clone().unwrap();
        Reader::new(InstanceRules::new(&config, &settings, BTreeMap::new()))
    }

    fn job(name: &str) -> Arc<str> {
        format!("scrape_configs: [{{job_name: {name}}}]").into()
    }

    #[test]
    fn a_text_is_read_once_whoever_asks() {
        let reader = reader();
        let name = Arc::from("a");
        let first = reader.try_out(&name, &job("j")).unwrap();
        // As if read back from a store: an equal text in a different `Arc`.
        let stored = reader.take(&name, &job("j")).unwrap();
        assert!(Arc::ptr_eq(&first, &stored));
        let other = reader.try_out(&name, &job("k")).unwrap();
        assert_eq!(other.job_names().collect::<Vec<_>>(), ["k"]);
        let back = reader.take(&name, &job("j")).unwrap();
        assert_eq!(back, first, "the text decides, not the name");
        reader.forget("a");
        let again = reader.try_out(&name, &job("j")).unwrap();
        assert!(!Arc::ptr_eq(&back, &again));
        let elsewhere = reader.try_out(&Arc::from("b"), &job("j")).unwrap();
        assert!(!Arc::ptr_eq(&again, &elsewhere), "names matter, too");
    }

    #[test]
    fn what_is_never_stored_is_bounded() {
        let reader = reader();
        let stored = reader.take(&Arc::from("stored"), &job("s")).unwrap();
        let large: Arc<str> = format!("#{}", "x".repeat(UNSTORED_BYTES_MAX / 4)).into();
        for index in 0..20 {
            reader.try_out(&index.to_string().into(), &large).unwrap();
            let cache = reader.cache();
            let loose = cache.by_name.values().filter(|entry| !entry.is_stored);
            let bytes: usize = loose.map(|entry| entry.text.len()).sum();
            assert_eq!(bytes, cache.unstored_bytes);
            assert!(bytes <= UNSTORED_BYTES_MAX);
        }
        let again = reader.take(&Arc::from("stored"), &job("s")).unwrap();
        assert!(Arc::ptr_eq(&stored, &again));
    }
}
