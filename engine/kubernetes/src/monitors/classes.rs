//! Implements `scrape_classes`: settings of the configuration file that objects take by name.
//!
//! A class's settings are merged with an object's own as the Prometheus Operator does it. The
//! class's files need not be in `allowed_files`, because an object can use them only under the keys
//! where the class has them.

use crate::scope::includes_namespace;
use ringscrape_config::Config;
use ringscrape_discovery::prelude::*;
use serde_json::Map;
use std::path::Path;

const AS_IN_A_JOB: &str = "As in a job.";

const TLS: &[Key] = &[
    key("ca_file", Type::File, "").doc("Also for objects with TLS settings but no authority."),
    key("cert_file", Type::File, "").doc("Also for objects with TLS settings but no certificate."),
    key("key_file", Type::File, "").doc("The key of `cert_file`."),
    key("server_name", Type::Text, "").doc(AS_IN_A_JOB),
    key("insecure_skip_verify", Type::Flag, "false").doc(AS_IN_A_JOB),
    key("min_version", Type::Text, "").doc(AS_IN_A_JOB),
    key("max_version", Type::Text, "").doc(AS_IN_A_JOB),
];

const AUTHORIZATION: &[Key] = &[
    key("type", Type::Text, "").doc(AS_IN_A_JOB),
    key("credentials_file", Type::File, "")
        .doc("Every object that may use the class can have this token sent anywhere."),
];

const RULE: &[Key] = &[
    key("source_labels", Type::Texts, "").doc(AS_IN_A_JOB),
    key("separator", Type::Text, ";").doc(AS_IN_A_JOB),
    key("regex", Type::Text, "(.*)").doc(AS_IN_A_JOB),
    key("modulus", Type::Count, "").doc(AS_IN_A_JOB),
    key("target_label", Type::Text, "").doc(AS_IN_A_JOB),
    key("replacement", Type::Text, "$1").doc(AS_IN_A_JOB),
    key("action", Type::Text, "replace").doc(AS_IN_A_JOB),
];

const ATTACH_METADATA: &[Key] =
    &[key("node", Type::Flag, "false").doc("Adds the node's name, labels and annotations.")];

pub(super) const KEYS: &[Key] = &[
    key("name", Type::Text, REQUIRED).doc("The value of `scrapeClass`."),
    key("default", Type::Flag, "false").doc("Whether objects without `scrapeClass` get it."),
    key("namespaces", Type::Texts, "").doc("Only for objects of these namespaces."),
    key("tls_config", Type::Map(TLS), "").doc("For objects without TLS settings."),
    key("authorization", Type::Map(AUTHORIZATION), "").doc("For objects without credentials."),
    key("relabel_configs", Type::List(RULE), "").doc("Rules before the object's own."),
    key("metric_relabel_configs", Type::List(RULE), "").doc("Rules before the object's own."),
    key("attach_metadata", Type::Map(ATTACH_METADATA), "")
        .doc("For ServiceMonitors and PodMonitors without `attachMetadata`."),
    key("fallback_scrape_protocol", Type::Text, "").doc("For objects without one."),
];

/// A scrape class, as the JSON keys that it adds to a job. The default class adds none.
#[derive(Default)]
pub(super) struct Class(Value);

pub(super) fn check(entry: &Check<'_>) {
    let classes = entry.list("scrape_classes");
    for (index, class) in classes.iter().enumerate() {
        let name = class.text("name");
        let refuse = |message: &str| {
            let message = format!("scrape class {name:?}: {message}");
            entry.refuse(&format!("scrape_classes.{index}"), &message);
        };
        let earlier = || classes[..index].iter();
        if earlier().any(|other| other.text("name") == name) {
            refuse("another class has this name");
        }
        if class.flag("default") && earlier().any(|other| other.flag("default")) {
            refuse("another class is the default");
        }
        let class = Class::of(class);
        let mut job = json!({"job_name": "class", "relabel_configs": class.target_rules()});
        class.apply_defaults(&mut job);
        let text = format!("{:#}", json!({"scrape_configs": [job]}));
        if let Err(error) = Config::parse(Path::new(""), &text, &|_| None) {
            error
                .problems()
                .iter()
                .for_each(|problem| refuse(&problem.message));
        }
    }
}

/// Writes `settings` as JSON, without the keys that have their defaults.
fn to_json(settings: &Settings, keys: &[Key]) -> Value {
    let mut entries = Map::new();
    for Key {
        name,
        holds,
        default,
        ..
    } in keys
    {
        let value = match holds {
            Type::Text | Type::File if settings.text(name) != *default => {
                settings.text(name).into()
            }
            _ if !settings.has(name) => continue,
            Type::Flag => true.into(),
            Type::Count => settings.count(name).into(),
            Type::Texts => settings.texts(name).into(),
            Type::Map(inner) => to_json(settings.map(name), inner),
            Type::List(inner) => {
                let items = settings.list(name).iter();
                items.map(|item| to_json(item, inner)).collect()
            }
            _ => continue,
        };
        entries.insert((*name).to_owned(), value);
    }
    entries.into()
}

impl Class {
    fn of(class: &Settings) -> Self {
        Self(to_json(class, KEYS))
    }

    /// The class of an object of `namespace` whose `scrapeClass` is `name`, which may be empty.
    pub(super) fn find(settings: &Settings, namespace: &str, name: &str) -> Result<Self, String> {
        let mut classes = settings.list("scrape_classes").iter();
        let found = classes.find(|class| match name {
            "" => class.flag("default"),
            _ => class.text("name") == name,
        });
        match found.filter(|class| includes_namespace(class, namespace)) {
            Some(class) => Ok(Self::of(class)),
            None if name.is_empty() => Ok(Self::default()),
            None => Err(format!(
                "`scrapeClass`: `kubernetes_monitors.scrape_classes` has no class {name:?} for \
                 namespace {namespace}"
            )),
        }
    }

    pub(super) fn target_rules(&self) -> &[Value] {
        self.0.items("relabel_configs")
    }

    pub(super) fn attach_metadata(&self) -> &Value {
        &self.0["attach_metadata"]
    }

    /// Adds the class's remaining settings to `job`, except those that the job sets itself.
    pub(super) fn apply_defaults(&self, job: &mut Value) {
        let lacks = |value: &Value, keys: &[&str]| keys.iter().all(|key| value.at(key).is_null());
        let mut whole = vec!["tls_config", "fallback_scrape_protocol"];
        if lacks(
            job,
            &["basic_auth", "oauth2", "bearer_token", "bearer_token_file"],
        ) {
            whole.push("authorization");
        }
        for key in whole {
            if lacks(job, &[key]) && !lacks(&self.0, &[key]) {
                job[key] = self.0[key].clone();
            }
        }
        for (block, inline) in [
            ("tls_config", "ca"),
            ("tls_config", "cert"),
            ("tls_config", "key"),
            ("authorization", "credentials"),
        ] {
            let file = format!("{inline}_file");
            if let (Some(own), Some(path)) = (job.get_mut(block), self.0[block].get(&file))
                && own.is_object()
                && lacks(own, &[inline, &file])
            {
                own[&file] = path.clone();
            }
        }
        let key = "metric_relabel_configs";
        if !self.0.items(key).is_empty() {
            job[key] = [self.0.items(key), job.items(key)].concat().into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_keeps_its_own_settings_and_gets_the_files_that_it_lacks() {
        let tls = json!({"ca_file": "a", "cert_file": "c", "key_file": "k", "server_name": "s"});
        let class = Class(json!({
            "tls_config": tls,
            "authorization": {"credentials_file": "t"},
            "fallback_scrape_protocol": "class",
            "metric_relabel_configs": ["class"],
        }));
        let mut empty = json!({});
        class.apply_defaults(&mut empty);
        assert_eq!(empty, class.0);
        let mut job = json!({
            "tls_config": {"ca": "own"},
            "basic_auth": {"username": "own"},
            "fallback_scrape_protocol": "own",
            "metric_relabel_configs": ["own"],
        });
        class.apply_defaults(&mut job);
        let expected = json!({
            "tls_config": {"ca": "own", "cert_file": "c", "key_file": "k"},
            "basic_auth": {"username": "own"},
            "fallback_scrape_protocol": "own",
            "metric_relabel_configs": ["class", "own"],
        });
        assert_eq!(job, expected);
    }
}
