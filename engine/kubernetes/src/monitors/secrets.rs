//! Resolves an object's references to Secrets and ConfigMaps in its own namespace.
//!
//! They are fetched by name and not watched, so this process needs no permission to list Secrets.

use super::fields::{self, SpecError};
use crate::api::client::ApiClient;
use crate::api::registry;
use crate::selector::is_name;
use base64::prelude::{BASE64_STANDARD, Engine};
use ringscrape_discovery::prelude::*;
use std::collections::BTreeMap;
use std::time::Instant;

/// The most bytes that the references of one object may stand for.
const INSERTED_BYTES_MAX: usize = 32 << 20;

pub(super) struct Secrets {
    client: ApiClient,
    refresh_interval: Duration,
    /// The cached Secrets and ConfigMaps, by API path.
    known: BTreeMap<String, Reading>,
    /// The API server's error, if it has failed during the current pass over the Operator's
    /// objects. No more requests are sent until that pass ends (`end_round`).
    outage: Option<Error>,
}

struct Reading {
    at: Option<Instant>,
    values: Result<BTreeMap<String, String>, SpecError>,
    is_used: bool,
}

fn path(namespace: &str, resource: &str, name: &str) -> String {
    format!("/api/v1/namespaces/{}/{resource}/{name}", escape(namespace))
}

impl Secrets {
    pub(super) fn new(source: &Source) -> Self {
        Self {
            client: registry::client(source),
            refresh_interval: source.duration("refresh_interval"),
            known: BTreeMap::new(),
            outage: None,
        }
    }

    /// Fetches the Secrets and ConfigMaps that `spec` refers to, then applies [`fields::convert`].
    pub(super) async fn convert(
        &mut self,
        namespace: &str,
        spec: &Value,
    ) -> Result<Value, SpecError> {
        let mut references = Vec::new();
        fields::convert("", spec, &mut |resource, name, _| {
            references.push((path(namespace, resource, name), resource == "secrets"));
            is_name(name)
                .then(String::new)
                .ok_or_else(|| format!("{name:?} is not the name of an object").into())
        })?;
        for (path, is_base64) in references {
            self.refresh(path, is_base64).await;
        }
        let mut bytes = 0;
        fields::convert("", spec, &mut |resource, name, key| {
            let values = self.known[&path(namespace, resource, name)]
                .values
                .as_ref()
                .map_err(SpecError::clone)?;
            let Some(value) = values.get(key) else {
                return Err(format!("{resource}/{name} has no key {key:?}").into());
            };
            bytes += value.len();
            match bytes > INSERTED_BYTES_MAX {
                true => Err(format!(
                    "with {resource}/{name}, its references stand for more than \
                     {INSERTED_BYTES_MAX} bytes"
                )
                .into()),
                false => Ok(value.clone()),
            }
        })
    }

    /// Fetches the Secret or ConfigMap at `path` unless its cached values are fresh. If the server
    /// is down, the cached values are kept.
    async fn refresh(&mut self, path: String, is_base64: bool) {
        let unread = || Reading {
            at: None,
            values: Err(SpecError::Unavailable),
            is_used: true,
        };
        let reading = self.known.entry(path.clone()).or_insert_with(unread);
        reading.is_used = true;
        if self.outage.is_some()
            || reading
                .at
                .is_some_and(|at| at.elapsed() < self.refresh_interval)
        {
            return;
        }
        let decode = |(key, value): (&str, &Value)| {
            let text = match is_base64 {
                true => String::from_utf8(BASE64_STANDARD.decode(value.as_str()?).ok()?).ok()?,
                false => value.text(""),
            };
            Some((key.to_owned(), text))
        };
        reading.values = match self.client.get(&path).await {
            Ok(object) => Ok(object
                .entries("data")
                .into_iter()
                .filter_map(decode)
                .collect()),
            Err(error) if matches!(error.status, Some(400 | 403 | 404 | 414 | 431)) => {
                Err(error.message.into())
            }
            Err(error) => {
                self.outage = Some(error);
                return self.client.disconnect();
            }
        };
        reading.at = Some(Instant::now());
    }

    /// Evicts cache entries that were not used since the last call. Returns the API server's error,
    /// if it failed in that time.
    pub(super) fn end_round(&mut self) -> Option<Error> {
        self.known
            .retain(|_, reading| std::mem::take(&mut reading.is_used));
        self.outage.take()
    }
}
