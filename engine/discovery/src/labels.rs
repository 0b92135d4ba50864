//! Builds a target's labels from the fields of a discovered object.

use crate::json::Json;
use ringscrape_model::labels::Labels;
use ringscrape_target::TargetGroup;
use serde_json::Value;
use std::sync::Arc;

/// A builder for a target's labels. The last value set for a name wins; an empty value means
/// absent.
#[derive(Debug, Clone)]
pub struct Target {
    prefix: &'static str,
    pairs: Vec<(String, String)>,
}

impl Target {
    /// Starts a target whose label names begin with `prefix`, such as `__meta_dns_`.
    pub fn new(prefix: &'static str) -> Self {
        Self {
            prefix,
            pairs: Vec::new(),
        }
    }

    /// Sets `__address__`.
    pub fn address(&mut self, host: &str, port: u64) {
        self.set_plain("__address__", &host_port(host, port));
    }

    /// Sets a label, such as `instance`, without adding this target's `__meta_*` prefix to its
    /// name.
    pub fn set_plain(&mut self, name: &str, value: &str) {
        self.pairs.push((name.to_owned(), value.to_owned()));
    }

    /// Sets the label whose name is this target's `__meta_*` prefix followed by `name`.
    pub fn set(&mut self, name: &str, value: &str) {
        self.pairs
            .push(([self.prefix, name].concat(), value.to_owned()));
    }

    /// For each `(name, path)` in `paths`, sets the label `name` to the value at `path` in `from`.
    pub fn copy(&mut self, from: &Value, paths: &[(&str, &str)]) {
        for (name, path) in paths {
            self.set(name, &from.text(path));
        }
    }

    /// Sets a label whose name is this target's `__meta_*` prefix, then `stem`, then the sanitised
    /// `key`.
    pub fn set_keyed(&mut self, stem: &str, key: &str, value: &str) {
        self.set(&[stem, &sanitize(key)].concat(), value);
    }

    /// Sets a label for each entry of a JSON object. Its name is this target's `__meta_*` prefix,
    /// then `stem`, then the entry's sanitised key.
    pub fn copy_map(&mut self, stem: &str, object: &Value) {
        for (key, value) in object.entries("") {
            self.set_keyed(stem, key, &value.text(""));
        }
    }

    /// Sets a label to a list in the form `,a,b,`, unless the list is empty.
    pub fn join(&mut self, name: &str, items: &[String], separator: &str) {
        if !items.is_empty() {
            self.set(
                name,
                &[separator, &items.join(separator), separator].concat(),
            );
        }
    }

    /// The value of the label whose name is this target's `__meta_*` prefix followed by `name`.
    pub fn get(&self, name: &str) -> &str {
        let mut pairs = self.pairs.iter();
        let found = pairs.rfind(|(full, _)| full.strip_prefix(self.prefix).unwrap_or(full) == name);
        found.map_or("", |(_, value)| value)
    }
}

/// Builds a target group. `key` must be unique among the groups of its source.
pub fn group(key: &str, targets: Vec<Target>) -> Arc<TargetGroup> {
    let targets = targets
        .into_iter()
        .map(|target| Labels::from_pairs(target.pairs));
    Arc::new(TargetGroup {
        source: key.to_owned(),
        targets: targets.collect(),
        ..TargetGroup::default()
    })
}

/// Replaces each character that a classic label name cannot have by `_`.
pub fn sanitize(name: &str) -> String {
    name.replace(|character: char| !character.is_ascii_alphanumeric(), "_")
}

/// Joins host and port, with brackets around an IPv6 address.
pub fn host_port(host: &str, port: u64) -> String {
    match host.contains(':') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}
