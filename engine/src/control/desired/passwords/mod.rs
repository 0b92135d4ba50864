//! Lets a stored endpoint keep its backlog when its password or tuning changes.
//!
//! The identity of such an endpoint includes a hash of all its settings, so each change makes a
//! new endpoint. That one takes over the old one's position in the log if all else is equal, and if
//! every configuration that has written to the old one now uses the new one. The second condition
//! matters because some receivers choose the tenant by the password. For the same reason nothing
//! is taken over if one configuration has two endpoints that differ only in their passwords. A
//! token counts as a password.

use crate::storage::{read_json, replace_file};
use crate::task;
use ringscrape_config::{Endpoint, content_hash, endpoint_hash};
use ringscrape_model::http_client::{Auth, Grant, HttpClientConfig, Source};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::mpsc;
use tracing::warn;

/// The file's name in the storage directory.
const FILE: &str = "stored-endpoints.json";
/// How long a configuration that has left an endpoint may still have samples in its backlog.
const REMEMBERED_MS: i64 = 7 * 24 * 3_600_000;
/// How long an unused endpoint is kept running for the sake of a new password.
const LENT_MS: i64 = 10 * 60_000;
/// The least time between two saves, because thousands of configurations may change one by one.
const SAVE_PAUSE: Duration = Duration::from_millis(500);

/// What is remembered of an endpoint.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Known {
    /// The hash of its settings without password and tuning.
    account: u64,
    /// The configurations that have written to it, each with the time at which it stopped.
    writers: BTreeMap<String, Option<i64>>,
    /// The identities of the endpoints whose backlog it has taken over, each with the time of that.
    former: Vec<(String, i64)>,
    /// Whether a configuration has used it together with another endpoint of the same account.
    is_ambiguous: bool,
}

impl Known {
    fn former_identities(&self) -> Vec<String> {
        Vec::from_iter(self.former.iter().map(|(identity, _)| identity.clone()))
    }

    /// When the last configuration stopped using the endpoint, or `None` if one still does.
    fn unused_since_ms(&self) -> Option<i64> {
        let mut ends = self.writers.values();
        ends.try_fold(0, |latest, end| Some(latest.max((*end)?)))
    }

    fn has_only(&self, names: &BTreeSet<&str>) -> bool {
        self.writers.keys().all(|name| names.contains(&**name))
    }
}

/// The content of the file, by the endpoints' identities.
type Saved = BTreeMap<String, Known>;

/// The endpoints that stored configurations use or have used.
#[derive(Debug, Default)]
pub(super) struct Passwords {
    known: Arc<Mutex<Saved>>,
    /// The identities whose records in the log now belong to another endpoint.
    retired: HashSet<String>,
    changes: Option<mpsc::Sender<()>>,
}

impl Passwords {
    /// Reads the file and starts the task that updates it.
    pub(super) fn open(storage_path: &Path) -> Self {
        let path = storage_path.join(FILE);
        let known = Arc::new(Mutex::new(read_json(&path)));
        let (changes, changed) = mpsc::channel(1);
        task::spawn(save_changes(path, known.clone(), changed));
        Self {
            known,
            retired: HashSet::new(),
            changes: Some(changes),
        }
    }

    /// Decides which endpoints succeed others, given all running stored configurations by name.
    /// Returns the unused endpoints that should send their backlog with a new password, because
    /// their successor has a position in the log already.
    pub(super) fn settle<'a>(
        &mut self,
        configurations: impl Iterator<Item = (&'a str, &'a [Arc<Endpoint>])>,
        now_ms: i64,
    ) -> Vec<Arc<Endpoint>> {
        let mut known = lock(&self.known);
        let before = known.clone();
        for one in known.values_mut() {
            (one.former).retain(|(_, since_ms)| now_ms.saturating_sub(*since_ms) < REMEMBERED_MS);
        }
        self.retired = retired(&known);
        let mut wanted = BTreeMap::<String, (&Arc<Endpoint>, u64, BTreeSet<&str>)>::new();
        for (name, endpoints) in configurations {
            for endpoint in endpoints {
                let identity = self.identity_of(endpoint);
                if let Some((_, _, names)) = wanted.get_mut(&identity) {
                    names.insert(name);
                } else if let Some(account) = account(endpoint) {
                    wanted.insert(identity, (endpoint, account, [name].into()));
                }
            }
        }
        // By account and first writer, because thousands of tokens may share an account.
        let mut unused = HashMap::<u64, HashMap<String, Vec<String>>>::new();
        known.retain(|identity, one| {
            let names = wanted.get(identity).map(|(_, _, names)| names);
            one.writers.retain(|name, end_ms| {
                names.is_some_and(|names| names.contains(&**name))
                    || now_ms.saturating_sub(*end_ms.get_or_insert(now_ms)) < REMEMBERED_MS
            });
            if let (None, Some(writer)) = (names, one.writers.keys().next()) {
                let by_writer = unused.entry(one.account).or_default();
                by_writer
                    .entry(writer.clone())
                    .or_default()
                    .push(identity.clone());
            }
            names.is_some() || !one.writers.is_empty()
        });
        let mut used = HashSet::new();
        let mut doubled = HashSet::new();
        for (_, account, names) in wanted.values() {
            let again = names.iter().filter(|name| !used.insert((*account, **name)));
            doubled.extend(again.map(|name| (*account, *name)));
        }
        let marked = known.values().filter(|one| one.is_ambiguous);
        let ambiguous = marked.map(|one| one.account);
        for account in ambiguous.chain(doubled.iter().map(|(account, _)| *account)) {
            unused.remove(&account);
        }
        let mut lent = Vec::new();
        for (mut identity, (endpoint, account, names)) in wanted {
            let olds = names
                .iter()
                .filter_map(|name| unused.get(&account)?.get(*name));
            let mut olds = Vec::from_iter(olds.flatten().cloned());
            olds.retain(|old| known.get(old).is_some_and(|old| old.has_only(&names)));
            olds.sort_by_key(|old| known[old].unused_since_ms());
            if !known.contains_key(&identity)
                && let Some((old, mut heir)) = olds.pop().and_then(|old| known.remove_entry(&old))
            {
                heir.former.insert(0, (old, now_ms));
                // A return to an earlier password gets that password's identity back.
                if heir.former_identities().contains(&endpoint.identity) {
                    identity.clone_from(&endpoint.identity);
                    heir.former.retain(|(former, _)| *former != identity);
                }
                known.insert(identity.clone(), heir);
            }
            for old in olds {
                let since_ms = known[&old].unused_since_ms().unwrap_or(now_ms);
                if now_ms.saturating_sub(since_ms) < LENT_MS {
                    lent.push(renamed(endpoint, &old, &known[&old].former_identities()));
                }
            }
            let one = known.entry(identity).or_default();
            one.account = account;
            one.is_ambiguous |= names.iter().any(|name| doubled.contains(&(account, *name)));
            one.writers
                .extend(names.iter().map(|name| ((*name).to_owned(), None)));
        }
        // An old endpoint may have been taken over after it was lent a password.
        lent.retain(|endpoint| known.contains_key(&endpoint.identity));
        self.retired = retired(&known);
        if *known != before {
            self.changed();
        }
        lent
    }

    /// Notes that one configuration uses these endpoints. Returns whether `settle` must follow.
    pub(super) fn note(&self, name: &str, endpoints: &[Arc<Endpoint>]) -> bool {
        let mut known = lock(&self.known);
        let mut is_unsettled = false;
        let mut accounts = HashMap::new();
        for endpoint in endpoints {
            let identity = self.identity_of(endpoint);
            let Some(one) = known.get_mut(&identity) else {
                continue;
            };
            if let Some(is_other_marked) = accounts.insert(one.account, one.is_ambiguous) {
                is_unsettled |= !(is_other_marked && one.is_ambiguous);
            }
            if one.writers.insert(name.to_owned(), None) == Some(None) {
                continue;
            }
            self.changed();
            let new = &known[&identity];
            is_unsettled |= known.iter().any(|(other, old)| {
                (old.account == new.account && *other != identity)
                    && old.writers.contains_key(name)
                    && old.writers.len() <= new.writers.len()
                    && old.writers.keys().all(|one| new.writers.contains_key(one))
            });
        }
        is_unsettled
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

    /// A configuration that comes with a retired password gets another identity, or the successor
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

fn lock(known: &Mutex<Saved>) -> MutexGuard<'_, Saved> {
    known.lock().unwrap_or_else(PoisonError::into_inner)
}

fn retired(known: &Saved) -> HashSet<String> {
    known.values().flat_map(Known::former_identities).collect()
}

/// Whether this is the identity of a stored configuration's own endpoint.
fn is_stored(identity: &str) -> bool {
    let parts = identity.trim_end_matches('+').rsplit_once(" #");
    parts.is_some_and(|(_, hash)| hash.len() == 16 && u64::from_str_radix(hash, 16).is_ok())
}

/// For each endpoint of another node's log, given by identity with the hash of its settings, the
/// one among `own` that may send its samples.
///
/// Each node has its own history of passwords, so a stored endpoint's identities say nothing about
/// that log. Only equal settings count, and the endpoint takes the identity that the log knows.
pub(in crate::control) fn senders_of<'a>(
    log: &'a BTreeMap<String, u64>,
    own: &[Arc<Endpoint>],
) -> BTreeMap<&'a str, Arc<Endpoint>> {
    let (stored, of_file): (Vec<_>, Vec<_>) = own.iter().partition(|one| is_stored(&one.identity));
    let hashed = stored.into_iter().map(|one| (endpoint_hash(one), one));
    let stored: HashMap<u64, &Arc<Endpoint>> = hashed.collect();
    let sender = |(name, hash): (&'a String, &u64)| {
        let same = stored.get(hash).filter(|_| is_stored(name));
        let named = || of_file.iter().find(|one| one.identity == *name);
        let former = || (of_file.iter()).find(|one| one.former_identities.contains(name));
        let sender = match same {
            Some(same) => renamed(same, name, &[]),
            None => Arc::clone(named().or_else(former)?),
        };
        Some((name.as_str(), sender))
    };
    log.iter().filter_map(sender).collect()
}

fn renamed(endpoint: &Endpoint, identity: &str, former: &[String]) -> Arc<Endpoint> {
    Arc::new(Endpoint {
        identity: identity.to_owned(),
        former_identities: former.to_vec(),
        ..endpoint.clone()
    })
}

/// The hash of a stored endpoint's settings without password and tuning. `None` for an endpoint of
/// the node's file, and for one of several URLs.
fn account(endpoint: &Endpoint) -> Option<u64> {
    let mut client = HttpClientConfig::clone(&endpoint.http_client);
    // The digest covers the password, so the client's settings are hashed here instead.
    client.digest = None;
    match &mut client.auth {
        Some(Auth::Basic { password, .. }) => *password = Source::default(),
        Some(Auth::Authorization { credentials, .. }) => *credentials = Source::default(),
        Some(Auth::OAuth2(client)) if matches!(client.grant, Grant::ClientCredentials(_)) => {
            client.grant = Grant::ClientCredentials(Source::default());
        }
        _ => {}
    }
    let mut url = url::Url::parse(&endpoint.url).ok()?;
    url.set_password(None).ok()?;
    let suffix = format!(" #{:016x}", endpoint_hash(endpoint));
    let is_stored = endpoint.identity.ends_with(&suffix);
    // This hash may differ between releases, but each start saves it anew.
    let mut hash = DefaultHasher::new();
    (url, &endpoint.headers, client, content_hash(endpoint)).hash(&mut hash);
    is_stored.then(|| hash.finish())
}

async fn save_changes(path: PathBuf, known: Arc<Mutex<Saved>>, mut changed: mpsc::Receiver<()>) {
    while changed.recv().await.is_some() {
        // Serialising a map with string keys cannot fail.
        let text = serde_json::to_vec(&*lock(&known)).unwrap_or_default();
        if let Err(error) = replace_file(path.clone(), text).await {
            warn!(
                %error,
                "cannot save the stored configurations' endpoints; one whose password changes \
                 while this node is down will not send its backlog"
            );
        }
        tokio::time::sleep(SAVE_PAUSE).await;
    }
}

#[cfg(test)]
mod tests;
