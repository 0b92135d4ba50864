//! Resolves an object's references to Secrets and ConfigMaps in its own namespace.
//!
//! Each one is watched by name, as a kubelet does it, so no other Secret reaches this process.

use super::fields::{self, SpecError};
use crate::api::registry;
use crate::api::store::{Query, Subscription};
use crate::objects::field::Field;
use crate::objects::record::Record;
use crate::objects::resource::Resource;
use crate::selector::is_name;
use ahash::{AHashMap, AHashSet};
use base64::prelude::{BASE64_STANDARD, Engine};
use ringscrape_discovery::prelude::*;
use std::collections::BTreeMap;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The most bytes that the references of one object may stand for.
const INSERTED_BYTES_MAX: usize = 32 << 20;
/// The most Secrets and ConfigMaps that one object may refer to, since each needs a watch.
const REFERENCED_OBJECTS_MAX: usize = 500;

pub(super) struct Secrets {
    source: Source,
    changed: Arc<Notify>,
    watched: AHashMap<Query, WatchedSecret>,
}

/// A `spec` whose references are resolved.
pub(super) struct ResolvedSpec {
    pub(super) spec: Value,
    /// Why a value in it may be out of date.
    pub(super) stale_reason: Option<String>,
}

/// One Secret or ConfigMap.
struct WatchedSecret {
    subscription: Subscription,
    /// The last version that was read, and its decoded values.
    last: Option<(Arc<Record>, BTreeMap<String, String>)>,
    /// If it has been deleted, until when `last` stays in use. Tools often replace a Secret by
    /// deleting and creating it.
    kept_until: Option<Instant>,
    is_used: bool,
}

fn query(resource: Resource, namespace: &str, name: &str) -> Query {
    Query {
        resource,
        namespace: namespace.to_owned(),
        labels: String::new(),
        fields: format!("metadata.name={name}"),
    }
}

impl Secrets {
    /// `changed` is notified when a Secret or ConfigMap in use changes.
    pub(super) fn new(source: &Source, changed: &Arc<Notify>) -> Self {
        Self {
            source: source.clone(),
            changed: changed.clone(),
            watched: AHashMap::new(),
        }
    }

    /// Watches the Secrets and ConfigMaps that `spec` refers to, and applies [`fields::convert`].
    pub(super) fn resolve(
        &mut self,
        namespace: &str,
        spec: &Value,
    ) -> Result<ResolvedSpec, SpecError> {
        let mut referred = AHashSet::new();
        fields::convert("", spec, &mut |resource, name, _| {
            referred.insert(query(resource, namespace, name));
            if referred.len() > REFERENCED_OBJECTS_MAX {
                let reason = format!(
                    "it refers to more than {REFERENCED_OBJECTS_MAX} Secrets and ConfigMaps"
                );
                return Err(reason.into());
            }
            is_name(name)
                .then(String::new)
                .ok_or_else(|| format!("{name:?} is not the name of an object").into())
        })?;
        for query in referred {
            self.refresh(query);
        }
        let mut bytes = 0;
        let mut stale_reason = None;
        let spec = fields::convert("", spec, &mut |resource, name, key| {
            let what = format!("{namespace}/{}/{name}", resource.plural());
            let watched = &self.watched[&query(resource, namespace, name)];
            let Some(value) = watched.values(&what, &mut stale_reason)?.get(key) else {
                return Err(format!("{what} has no key {key:?}").into());
            };
            bytes += value.len();
            match bytes > INSERTED_BYTES_MAX {
                true => Err(format!(
                    "with {what}, its references stand for more than {INSERTED_BYTES_MAX} bytes"
                )
                .into()),
                false => Ok(value.clone()),
            }
        })?;
        Ok(ResolvedSpec { spec, stale_reason })
    }

    fn refresh(&mut self, query: Query) {
        let interval = self.source.duration("refresh_interval");
        let watched = self.watched.entry(query).or_insert_with_key(|query| {
            let subscription = registry::subscribe(&self.source, query.clone(), &self.changed);
            subscription.store.lock().poll_interval = interval;
            WatchedSecret {
                subscription,
                last: None,
                kept_until: None,
                is_used: false,
            }
        });
        watched.is_used = true;
        let current = watched
            .subscription
            .store
            .lock()
            .table
            .iter()
            .next()
            .cloned();
        match (current, &watched.last) {
            (Some(record), last) => {
                watched.kept_until = None;
                if !last
                    .as_ref()
                    .is_some_and(|(known, _)| Arc::ptr_eq(known, &record))
                {
                    let values = decode(&record);
                    watched.last = Some((record, values));
                }
            }
            (None, Some(_)) => {
                let now = Instant::now();
                if *watched.kept_until.get_or_insert(now + interval) <= now {
                    watched.last = None;
                    watched.kept_until = None;
                }
            }
            (None, None) => {}
        }
    }

    /// Stops watching what was not used since the last call. Returns when the next deleted Secret
    /// or ConfigMap goes out of use.
    pub(super) fn end_round(&mut self) -> Option<Instant> {
        self.watched
            .retain(|_, watched| std::mem::take(&mut watched.is_used));
        self.watched
            .values()
            .filter_map(|watched| watched.kept_until)
            .min()
    }
}

impl WatchedSecret {
    /// The last values that were read. Sets `stale_reason` if they may be out of date. `what` names
    /// the Secret or ConfigMap in messages.
    fn values(
        &self,
        what: &str,
        stale_reason: &mut Option<String>,
    ) -> Result<&BTreeMap<String, String>, SpecError> {
        let contents = self.subscription.store.lock();
        let error = contents
            .error()
            .map(|error| format!("{what} cannot be read: {error}"));
        match (&self.last, error) {
            (Some((_, values)), error) => {
                let deleted = self.kept_until.map(|_| format!("{what} has been deleted"));
                *stale_reason = stale_reason.take().or(error).or(deleted);
                Ok(values)
            }
            (None, Some(error)) => Err(SpecError::Unavailable(error)),
            (None, None) if contents.is_synced => Err(format!("{what} does not exist").into()),
            (None, None) => Err(SpecError::Pending(format!("{what} is being read"))),
        }
    }
}

fn decode(record: &Record) -> BTreeMap<String, String> {
    let data: Value = serde_json::from_str(record.get(Field::Spec)).unwrap_or_default();
    let decode = |(key, value): (&str, &Value)| {
        let text = match record.resource {
            Resource::Secret => {
                String::from_utf8(BASE64_STANDARD.decode(value.as_str()?).ok()?).ok()?
            }
            _ => value.text(""),
        };
        Some((key.to_owned(), text))
    };
    data.entries("").into_iter().filter_map(decode).collect()
}
