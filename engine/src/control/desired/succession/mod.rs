//! Applies `Destination`'s decision to the endpoints of stored configurations.
//!
//! Such an endpoint is shared by all configurations with equal settings, and its identity includes
//! a hash of them, so each change makes a new one. Its backlog has the samples of all that have
//! written to it. So it goes to another endpoint only when each of them has named that successor.

use crate::storage::{read_json, replace_file};
use crate::task;
use ringscrape_config::{Destination, Endpoint};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::mpsc;
use tracing::warn;

/// The file's name in the storage directory.
const FILE: &str = "stored-endpoints.json";
/// How long a configuration that has left an endpoint may still have samples in its backlog.
const REMEMBERED_MS: i64 = 7 * 24 * 3_600_000;
/// The least time between two saves, because thousands of configurations may change one by one.
const SAVE_PAUSE: Duration = Duration::from_millis(500);
/// Stands for all deleted configurations among the writers, since their names may be used again.
const DELETED: &str = "";

/// What is remembered of an endpoint.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Known {
    /// `None` in the file of an earlier release.
    destination: Option<Destination>,
    /// The configurations that have written to it, each with the time at which it stopped.
    writers: BTreeMap<String, Option<i64>>,
    /// For those that have stopped, the identity of the endpoint that continues it for them.
    successors: BTreeMap<String, String>,
    /// The identities of the endpoints whose backlog it has taken over, each with the time of that.
    former: Vec<(String, i64)>,
}

impl Known {
    fn former_identities(&self) -> Vec<String> {
        Vec::from_iter(self.former.iter().map(|(identity, _)| identity.clone()))
    }

    /// The successor on which all writers agree.
    fn heir(&self) -> Option<&String> {
        let mut named = self.writers.keys().map(|name| self.successors.get(name));
        let first = named.next()??;
        named.all(|other| other == Some(first)).then_some(first)
    }
}

/// The content of the file, by the endpoints' identities.
type Saved = BTreeMap<String, Known>;

/// A stored configuration's name, and its endpoints if it runs.
pub(super) type Stored<'a> = (&'a str, Option<&'a [Arc<Endpoint>]>);

/// The endpoints that stored configurations use or have used.
#[derive(Debug, Default)]
pub(super) struct Succession {
    known: Arc<Mutex<Saved>>,
    /// The identities whose records in the log now belong to another endpoint.
    retired: HashSet<String>,
    changes: Option<mpsc::Sender<()>>,
}

impl Succession {
    /// Reads the file and starts the task that updates it.
    pub(super) fn open(storage_path: &Path) -> Self {
        let path = storage_path.join(FILE);
        let known: Saved = read_json(&path);
        let (retired, known) = (retired(&known), Arc::new(Mutex::new(known)));
        let (changes, changed) = mpsc::channel(1);
        task::spawn(save_changes(path, known.clone(), changed));
        Self {
            known,
            retired,
            changes: Some(changes),
        }
    }

    /// Decides which endpoints continue others, given all stored configurations.
    pub(super) fn settle<'a>(&mut self, all: impl Iterator<Item = Stored<'a>>, now_ms: i64) {
        let mut known = lock(&self.known);
        let before = known.clone();
        let is_recent = |since_ms: i64| now_ms.saturating_sub(since_ms) < REMEMBERED_MS;
        known.retain(|_, one| {
            one.former.retain(|(_, since_ms)| is_recent(*since_ms));
            one.writers.retain(|_, end_ms| end_ms.is_none_or(is_recent));
            (one.successors).retain(|name, _| one.writers.contains_key(name));
            !one.writers.is_empty()
        });
        self.retired = retired(&known);
        let mut written = HashMap::<&str, Vec<&String>>::new();
        for (identity, one) in &before {
            for name in one.writers.keys().filter(|name| *name != DELETED) {
                written.entry(name).or_default().push(identity);
            }
        }
        for (name, endpoints) in all {
            let written = written.remove(name).unwrap_or_default();
            if let Some(endpoints) = endpoints {
                self.follow(&mut known, (name, endpoints), &written, now_ms);
            }
        }
        for name in written.keys() {
            forget(&mut known, name, &written[name], now_ms);
        }
        for identity in before.keys() {
            hand_over(&mut known, identity, &before, now_ms);
        }
        self.retired = retired(&known);
        if *known != before {
            self.changed();
        }
    }

    /// Notes a change of one configuration, which is deleted if `stored` is `None`. Returns whether
    /// `settle` must follow, which takes time with thousands of them.
    pub(super) fn note(&self, name: &str, stored: Option<Stored<'_>>, now_ms: i64) -> bool {
        let mut known = lock(&self.known);
        let written = known
            .iter()
            .filter(|(_, one)| one.writers.contains_key(name));
        let written = Vec::from_iter(written.map(|(identity, _)| identity.clone()));
        let written = Vec::from_iter(&written);
        match stored {
            None => forget(&mut known, name, &written, now_ms),
            Some((_, None)) => return false,
            Some((_, Some(endpoints))) => {
                let is_new = |one| !known.contains_key(&self.identity_of(one));
                if own(endpoints).any(is_new) {
                    return true;
                }
                self.follow(&mut known, (name, endpoints), &written, now_ms);
            }
        }
        self.changed();
        written.iter().any(|one| known[*one].heir().is_some())
    }

    /// Records that a configuration, which has written to the endpoints `written`, now has these.
    fn follow(
        &self,
        known: &mut Saved,
        (name, endpoints): (&str, &[Arc<Endpoint>]),
        written: &[&String],
        now_ms: i64,
    ) {
        let is_used = |one: &Known| one.writers.get(name) == Some(&None);
        let used = (written.iter()).filter(|one| known.get(**one).is_some_and(is_used));
        let used = Vec::from_iter(used.map(|one| (*one).clone()));
        let identities = Vec::from_iter(own(endpoints).map(|one| self.identity_of(one)));
        for (endpoint, identity) in own(endpoints).zip(&identities) {
            let one = known.entry(identity.clone()).or_default();
            let describe = || Destination::of(endpoint);
            one.destination.get_or_insert_with(describe);
            one.writers.insert(name.to_owned(), None);
            one.successors.remove(name);
        }
        if used.iter().all(|one| identities.contains(one)) {
            return;
        }
        let describe = |identities: &[String]| {
            let described = identities.iter().map(|one| known[one].destination.clone());
            Vec::from_iter(described.map(Option::unwrap_or_default))
        };
        let successors =
            Destination::successors_in_stored(&describe(&used), &describe(&identities));
        for (old, at) in used.iter().zip(successors) {
            if identities.contains(old) {
                continue;
            }
            for identity in written {
                let Some(one) = known.get_mut(*identity) else {
                    continue;
                };
                if *identity == old {
                    one.writers.insert(name.to_owned(), Some(now_ms));
                } else if one.successors.get(name) != Some(old) {
                    continue;
                }
                match at {
                    Some(at) => one.successors.insert(name.into(), identities[at].clone()),
                    None => one.successors.remove(name),
                };
            }
        }
    }

    /// The endpoint as it must run: with the identities whose backlog it has taken over.
    pub(super) fn resolve(&self, endpoint: &Arc<Endpoint>) -> Arc<Endpoint> {
        if self.retired.is_empty() {
            return endpoint.clone();
        }
        let identity = self.identity_of(endpoint);
        match lock(&self.known).get(&identity) {
            Some(one) if identity != endpoint.identity || !one.former.is_empty() => {
                renamed(endpoint, &identity, &one.former_identities())
            }
            None if identity != endpoint.identity => renamed(endpoint, &identity, &[]),
            _ => endpoint.clone(),
        }
    }

    /// A configuration that comes with retired settings gets another identity, or their successor
    /// would send its samples too.
    fn identity_of(&self, endpoint: &Endpoint) -> String {
        let mut identity = endpoint.identity.clone();
        while self.retired.contains(&identity) {
            identity.push('+');
        }
        identity
    }

    fn changed(&self) {
        if let Some(changes) = &self.changes {
            // A full channel means that a save is due anyway.
            let _ = changes.try_send(());
        }
    }
}

/// Leaves out the endpoints of the node's file.
fn own(endpoints: &[Arc<Endpoint>]) -> impl Iterator<Item = &Endpoint> {
    let all = endpoints.iter().map(|one| &**one);
    all.filter(|one| Destination::is_stored_identity(&one.identity))
}

/// Keeps the samples of a deleted configuration from the next one of its name.
fn forget(known: &mut Saved, name: &str, written: &[&String], now_ms: i64) {
    for identity in written {
        if let Some(one) = known.get_mut(*identity)
            && let Some(end_ms) = one.writers.remove(name)
        {
            one.successors.remove(name);
            let latest = one.writers.entry(DELETED.to_owned()).or_default();
            *latest = (*latest).max(end_ms.or(Some(now_ms)));
        }
    }
}

/// Gives an endpoint's identities to its heir, if it has one.
fn hand_over(known: &mut Saved, identity: &str, before: &Saved, now_ms: i64) {
    let Some(mut to) = known.get(identity).and_then(Known::heir).cloned() else {
        return;
    };
    let Some((mut heir, old)) = known
        .remove(&to)
        .and_then(|it| Some((it, known.remove(identity)?)))
    else {
        return;
    };
    let taken = [(identity.to_owned(), now_ms)]
        .into_iter()
        .chain(old.former);
    heir.former.splice(..0, taken);
    // A return to earlier settings gets their identity back, since `identity_of` finds the first
    // that is not retired.
    let is_earlier = |(one, _): &(String, i64)| to.strip_prefix(one).is_some_and(is_plus);
    if let Some(at) = heir.former.iter().position(is_earlier) {
        let earlier = heir.former.remove(at).0;
        for successor in known.values_mut().flat_map(|it| it.successors.values_mut()) {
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

fn is_plus(rest: &str) -> bool {
    rest.bytes().all(|byte| byte == b'+')
}

fn lock(known: &Mutex<Saved>) -> MutexGuard<'_, Saved> {
    known.lock().unwrap_or_else(PoisonError::into_inner)
}

fn retired(known: &Saved) -> HashSet<String> {
    known.values().flat_map(Known::former_identities).collect()
}

fn renamed(endpoint: &Endpoint, identity: &str, former: &[String]) -> Arc<Endpoint> {
    Arc::new(Endpoint {
        identity: identity.to_owned(),
        former_identities: former.to_vec(),
        ..endpoint.clone()
    })
}

async fn save_changes(path: PathBuf, known: Arc<Mutex<Saved>>, mut changed: mpsc::Receiver<()>) {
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
        tokio::time::sleep(SAVE_PAUSE).await;
    }
}

#[cfg(test)]
mod tests;
