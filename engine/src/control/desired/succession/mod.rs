//! Decides which endpoint of the stored configurations takes over the backlog of an endpoint that
//! has changed, using the rules of `Destination`.
//!
//! Such an endpoint is shared by all configurations with equal settings. Its identity includes a
//! hash of the settings, so each change makes a new endpoint. Its backlog has the samples of all
//! its *writers*, the configurations that have used it. So the backlog goes to a *successor* only
//! if all writers have moved to that same endpoint. The old identity is then *retired*.

use crate::storage::{read_json, replace_file};
use crate::task;
use ringscrape_config::{Destination, Endpoint, EndpointConfig};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::mpsc;
use tracing::warn;

/// The file's name in the storage directory.
const FILE: &str = "stored-endpoints.json";
/// How long a configuration that has stopped using an endpoint is assumed to have samples in its
/// backlog.
const WRITER_RETENTION_MS: i64 = 7 * 24 * 3_600_000;
/// The least time between two saves, because thousands of configurations may change one by one.
const SAVE_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// The writer name that replaces the names of all deleted configurations, since those may be used
/// again.
const DELETED_WRITER: &str = "";

/// What is saved about one endpoint of the stored configurations.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Known {
    /// The endpoint's description; `None` if an earlier release wrote the file.
    destination: Option<Destination>,
    /// The configurations that have written to the endpoint, each with the time at which it
    /// stopped, if it has.
    writers: BTreeMap<String, Option<i64>>,
    /// For each writer that has stopped, the identity of the endpoint that it uses instead.
    successors: BTreeMap<String, String>,
    /// The identities of the endpoints whose backlogs this endpoint has taken over, each with the
    /// time of the takeover.
    former: Vec<(String, i64)>,
}

impl Known {
    fn former_identities(&self) -> Vec<String> {
        Vec::from_iter(self.former.iter().map(|(identity, _)| identity.clone()))
    }

    /// The successor on which all writers agree.
    fn agreed_successor(&self) -> Option<&String> {
        let mut named = self.writers.keys().map(|name| self.successors.get(name));
        let first = named.next()??;
        named.all(|other| other == Some(first)).then_some(first)
    }
}

/// The content of the file, by the endpoints' identities.
type SavedHistories = BTreeMap<String, Known>;

/// A stored configuration's name, and its endpoints if it runs.
pub(super) type ConfigEndpoints<'a> = (&'a str, Option<&'a [Arc<Endpoint>]>);

/// The endpoints that stored configurations use or have used.
#[derive(Debug, Default)]
pub(super) struct EndpointSuccession {
    histories: Arc<Mutex<SavedHistories>>,
    /// The identities whose records in the WAL now belong to another endpoint.
    retired: HashSet<String>,
    changes: Option<mpsc::Sender<()>>,
}

impl EndpointSuccession {
    /// Reads the file and starts the task that updates it.
    pub(super) fn open(storage_path: &Path) -> Self {
        let path = storage_path.join(FILE);
        let known: SavedHistories = read_json(&path);
        let retired = retired(&known);
        let known = Arc::new(Mutex::new(known));
        let (changes, changed) = mpsc::channel(1);
        task::spawn(save_changes(path, known.clone(), changed));
        Self {
            histories: known,
            retired,
            changes: Some(changes),
        }
    }

    /// Decides which endpoints take over the backlogs of others, given all stored configurations.
    pub(super) fn decide_successors<'a>(
        &mut self,
        all: impl Iterator<Item = ConfigEndpoints<'a>>,
        now_ms: i64,
    ) {
        let mut known = lock(&self.histories);
        let before = known.clone();
        let is_recent = |since_ms: i64| now_ms.saturating_sub(since_ms) < WRITER_RETENTION_MS;
        known.retain(|_, known| {
            known.former.retain(|(_, since_ms)| is_recent(*since_ms));
            known
                .writers
                .retain(|_, end_ms| end_ms.is_none_or(is_recent));
            known
                .successors
                .retain(|name, _| known.writers.contains_key(name));
            !known.writers.is_empty()
        });
        self.retired = retired(&known);
        let mut written = HashMap::<&str, Vec<&String>>::new();
        for (identity, known) in &before {
            for name in known.writers.keys().filter(|name| *name != DELETED_WRITER) {
                written.entry(name).or_default().push(identity);
            }
        }
        for (name, endpoints) in all {
            let written = written.remove(name).unwrap_or_default();
            if let Some(endpoints) = endpoints {
                self.record_endpoints(&mut known, name, endpoints, &written, now_ms);
            }
        }
        for name in written.keys() {
            mark_writer_deleted(&mut known, name, &written[name], now_ms);
        }
        for identity in before.keys() {
            pass_backlog_to_successor(&mut known, identity, &before, now_ms);
        }
        self.retired = retired(&known);
        if *known != before {
            self.request_save();
        }
    }

    /// Records a change of one configuration; `stored` is `None` if it was deleted. Returns whether
    /// `decide_successors` must be called, which is slow with thousands of configurations.
    pub(super) fn note_changed_config(
        &self,
        name: &str,
        stored: Option<ConfigEndpoints<'_>>,
        now_ms: i64,
    ) -> bool {
        let mut known = lock(&self.histories);
        let written = known
            .iter()
            .filter(|(_, known)| known.writers.contains_key(name));
        let written = Vec::from_iter(written.map(|(identity, _)| identity.clone()));
        let written = Vec::from_iter(&written);
        match stored {
            None => mark_writer_deleted(&mut known, name, &written, now_ms),
            Some((_, None)) => return false,
            Some((_, Some(endpoints))) => {
                let is_new = |endpoint| !known.contains_key(&self.identity_of(&endpoint));
                if own_endpoints(endpoints).any(is_new) {
                    return true;
                }
                self.record_endpoints(&mut known, name, endpoints, &written, now_ms);
            }
        }
        self.request_save();
        written
            .iter()
            .any(|identity| known[*identity].agreed_successor().is_some())
    }

    /// Records that the configuration `name` now uses `endpoints`, and which of them succeed the
    /// endpoints that it has `written` to before.
    fn record_endpoints(
        &self,
        known: &mut SavedHistories,
        name: &str,
        endpoints: &[Arc<Endpoint>],
        written: &[&String],
        now_ms: i64,
    ) {
        let is_used = |known: &Known| known.writers.get(name) == Some(&None);
        let used = written
            .iter()
            .filter(|identity| known.get(**identity).is_some_and(is_used));
        let used = Vec::from_iter(used.map(|identity| (*identity).clone()));
        let identities =
            Vec::from_iter(own_endpoints(endpoints).map(|endpoint| self.identity_of(&endpoint)));
        for (endpoint, identity) in own_endpoints(endpoints).zip(&identities) {
            let history = known.entry(identity.clone()).or_default();
            let describe = || Destination::of(&endpoint);
            history.destination.get_or_insert_with(describe);
            history.writers.insert(name.to_owned(), None);
            history.successors.remove(name);
        }
        if used.iter().all(|identity| identities.contains(identity)) {
            return;
        }
        let describe = |identities: &[String]| {
            let described = identities
                .iter()
                .map(|identity| known[identity].destination.clone());
            Vec::from_iter(described.map(Option::unwrap_or_default))
        };
        let successors =
            Destination::successors_in_stored(&describe(&used), &describe(&identities));
        for (old, at) in used.iter().zip(successors) {
            if identities.contains(old) {
                continue;
            }
            for identity in written {
                let Some(history) = known.get_mut(*identity) else {
                    continue;
                };
                if *identity == old {
                    history.writers.insert(name.to_owned(), Some(now_ms));
                } else if history.successors.get(name) != Some(old) {
                    continue;
                }
                match at {
                    Some(at) => history
                        .successors
                        .insert(name.into(), identities[at].clone()),
                    None => history.successors.remove(name),
                };
            }
        }
    }

    /// Returns the endpoint with its effective identity, and with the identities whose backlogs it
    /// has taken over.
    pub(super) fn resolve(&self, endpoint: &Arc<EndpointConfig>) -> Arc<EndpointConfig> {
        if self.retired.is_empty() {
            return endpoint.clone();
        }
        let identity = self.identity_of(endpoint);
        match lock(&self.histories).get(&identity) {
            Some(known) if identity != endpoint.identity || !known.former.is_empty() => {
                renamed(endpoint, &identity, &known.former_identities())
            }
            None if identity != endpoint.identity => renamed(endpoint, &identity, &[]),
            _ => endpoint.clone(),
        }
    }

    /// The endpoint's effective identity. A `+` is appended to an identity that is retired, or the
    /// retired identity's successor would send this endpoint's samples too.
    fn identity_of(&self, endpoint: &EndpointConfig) -> String {
        let mut identity = endpoint.identity.clone();
        while self.retired.contains(&identity) {
            identity.push('+');
        }
        identity
    }

    fn request_save(&self) {
        if let Some(changes) = &self.changes {
            // A full channel means that a save is due anyway.
            let _ = changes.try_send(());
        }
    }
}

/// The endpoints that a stored configuration defines itself, without those of the node's file.
fn own_endpoints(endpoints: &[Arc<Endpoint>]) -> impl Iterator<Item = EndpointConfig> {
    endpoints
        .iter()
        .filter(|endpoint| Destination::is_stored_identity(&endpoint.identity))
        .map(|endpoint| EndpointConfig::from(&**endpoint))
}

/// Marks the writer `name` as deleted, so that a new configuration of that name does not take over
/// its samples.
fn mark_writer_deleted(known: &mut SavedHistories, name: &str, written: &[&String], now_ms: i64) {
    for identity in written {
        if let Some(history) = known.get_mut(*identity)
            && let Some(end_ms) = history.writers.remove(name)
        {
            history.successors.remove(name);
            let latest = history
                .writers
                .entry(DELETED_WRITER.to_owned())
                .or_default();
            *latest = (*latest).max(end_ms.or(Some(now_ms)));
        }
    }
}

/// If all writers of the endpoint `identity` agree on a successor, retires it, and passes its
/// identity and its former identities to the successor.
fn pass_backlog_to_successor(
    known: &mut SavedHistories,
    identity: &str,
    before: &SavedHistories,
    now_ms: i64,
) {
    let Some(mut to) = known
        .get(identity)
        .and_then(Known::agreed_successor)
        .cloned()
    else {
        return;
    };
    let Some((mut heir, old)) = known
        .remove(&to)
        .and_then(|history| Some((history, known.remove(identity)?)))
    else {
        return;
    };
    let taken = [(identity.to_owned(), now_ms)]
        .into_iter()
        .chain(old.former);
    heir.former.splice(..0, taken);
    // If the successor has returned to earlier settings, give it their original identity back,
    // since `identity_of` picks the first identity that is not retired.
    let is_earlier =
        |(former, _): &(String, i64)| to.strip_prefix(former).is_some_and(is_only_plus_signs);
    if let Some(at) = heir.former.iter().position(is_earlier) {
        let earlier = heir.former.remove(at).0;
        for successor in known
            .values_mut()
            .flat_map(|known| known.successors.values_mut())
        {
            if *successor == to {
                successor.clone_from(&earlier);
            }
        }
        let later = std::mem::replace(&mut to, earlier);
        heir.former
            .extend(before.contains_key(&later).then_some((later, now_ms)));
    }
    known.insert(to, heir);
}

fn is_only_plus_signs(rest: &str) -> bool {
    rest.bytes().all(|byte| byte == b'+')
}

fn lock(known: &Mutex<SavedHistories>) -> MutexGuard<'_, SavedHistories> {
    known.lock().unwrap_or_else(PoisonError::into_inner)
}

fn retired(known: &SavedHistories) -> HashSet<String> {
    known.values().flat_map(Known::former_identities).collect()
}

fn renamed(endpoint: &EndpointConfig, identity: &str, former: &[String]) -> Arc<EndpointConfig> {
    Arc::new(EndpointConfig {
        identity: identity.to_owned(),
        former_identities: former.to_vec(),
        ..endpoint.clone()
    })
}

async fn save_changes(
    path: PathBuf,
    known: Arc<Mutex<SavedHistories>>,
    mut changed: mpsc::Receiver<()>,
) {
    while changed.recv().await.is_some() {
        // Serialising a map with string keys cannot fail.
        let text = serde_json::to_vec(&*lock(&known)).unwrap_or_default();
        if let Err(error) = replace_file(path.clone(), text).await {
            warn!(
                %error,
                "cannot save the stored configurations' endpoints; one that changes while \
                 this node is down will not send its backlog"
            );
        }
        tokio::time::sleep(SAVE_INTERVAL_MIN).await;
    }
}

#[cfg(test)]
mod tests;
