//! Decides which new remote-write endpoint continues which old one, when the configuration changes
//! or when two nodes have different configurations.
//!
//! An endpoint's *identity* is the name under which the WAL stores its records and its cursor. The
//! *successor* of an old endpoint is the new one that continues it, and so inherits its backlog. If
//! an identity is reused for a different tenant or user, a *backlog number* is appended to it to
//! keep their records apart.
//!
//! Cursors, samples that wait for another node, and adopted WALs all follow this one decision.

use crate::endpoint_identity::{base_identity, identity};
use crate::settings_hash::content_hash;
use crate::{EndpointConfig, routing};
use ringscrape_model::http_client::{Auth, Source, is_secret_header};
use ringscrape_model::routing::{split_backlog_number, with_backlog_number};
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use url::Url;
use xxhash_rust::xxh3::Xxh3;

/// How many former identities a successor inherits. A WAL's cursors remember older ones themselves.
const FORMER_IDENTITIES_MAX: usize = 32;
/// How many endpoints without a successor are remembered.
const REMOVED_ENDPOINTS_MAX: usize = 256;

/// The properties of an endpoint by which its successor is recognised. They are saved and sent to
/// other nodes, so settings that may be secret are hashed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Destination {
    identity: String,
    former: Vec<String>,
    #[serde(skip)]
    former_names: Vec<String>,
    /// Whether the endpoint is no longer configured. The WAL may still hold its backlog.
    is_ended: bool,
    /// The `name` of the endpoint's entry in `remote_write`.
    name: Option<String>,
    is_one_of_urls: bool,
    url: u64,
    /// A hash of the URL parts and headers by which receivers choose a tenant.
    tenant: u64,
    /// Like `tenant`, but independent of order and in two hashes: one of the URL, and one of the
    /// headers unless a label chooses the tenant. Data from commit `66294411` has only `tenant`.
    tenant_parts: Option<(u64, Option<u64>)>,
    /// A hash of the user name or OAuth 2.0 client.
    user: Option<u64>,
    /// A hash of all credentials and headers.
    credentials: u64,
    /// A hash of the settings that decide which series are sent.
    content: u64,
}

impl Destination {
    /// Describes endpoints, in their order.
    pub fn of_all(endpoints: &[Arc<EndpointConfig>]) -> Vec<Self> {
        endpoints
            .iter()
            .map(|endpoint| Self::of(endpoint))
            .collect()
    }

    /// Describes an endpoint.
    pub fn of(endpoint: &EndpointConfig) -> Self {
        let url = Url::parse(&endpoint.url).ok();
        let client = &endpoint.http_client;
        let in_url = url.as_ref().map(|url| (url.username(), url.password()));
        let unnamed = identity(&endpoint.url, &endpoint.headers);
        let is_named = base_identity(&endpoint.identity) != unnamed;
        let (tenant, tenant_parts) = tenant(endpoint, url.as_ref());
        let (url_user, url_password) = in_url.unwrap_or_default();
        let mut former = endpoint.former_identities.clone();
        // For a named endpoint, drop the URL-based identity if it has a query, which may hold a
        // token that must stay out of files and messages.
        former.retain(|former_identity| {
            *former_identity != unnamed || !former_identity.contains('?')
        });
        Self {
            identity: endpoint.identity.clone(),
            former,
            former_names: endpoint.former_names.clone(),
            is_ended: false,
            name: is_named.then(|| base_identity(routing::name(endpoint))),
            is_one_of_urls: endpoint.routing.spread.is_some(),
            url: hash([&*identity(&endpoint.url, &[])]),
            tenant,
            tenant_parts: Some(tenant_parts),
            user: match &client.auth {
                Some(Auth::Basic { username, .. }) => {
                    (*username != Source::default()).then(|| hash([text(username)]))
                }
                Some(Auth::OAuth2(client)) => Some(hash([&*client.client_id])),
                _ => in_url.and_then(|(user, _)| (!user.is_empty()).then(|| hash([user]))),
            },
            credentials: credentials(endpoint, url_user, url_password),
            content: content_hash(endpoint),
        }
    }

    /// The endpoint's identity.
    pub fn identity(&self) -> &str {
        &self.identity
    }

    /// The endpoint's identity, and those of the endpoints that it continues.
    pub fn identities(&self) -> impl Iterator<Item = &str> {
        [&self.identity]
            .into_iter()
            .chain(&self.former)
            .map(String::as_str)
    }

    /// Whether `other` would send the same series from a WAL, to the same tenant and as the same
    /// user.
    pub fn sends_same_series_as(&self, other: &EndpointConfig) -> bool {
        let other = Self::of(other);
        (self.tenant, self.user, self.content) == (other.tenant, other.user, other.content)
            && self.keeps_tenant_in(&other)
    }

    /// Whether `successor` may send this endpoint's backlog: it has the same tenant and user, or
    /// lists this endpoint in `former_names`.
    #[doc(hidden)]
    pub fn may_be_sent_by(&self, successor: &EndpointConfig) -> bool {
        let successor = Self::of(successor);
        let goes_by_label = matches!(self.tenant_parts, Some((_, None)));
        self.is_listed_by(&successor)
            || self.keeps_tenant_in(&successor)
                && (!goes_by_label || self.tenant == successor.tenant)
                && (self.user.is_none() || self.user == successor.user)
    }

    /// Whether the endpoint belongs to stored configurations. These have different owners, so
    /// across configurations a successor is recognised only by its former identities.
    pub fn is_stored(&self) -> bool {
        Self::is_stored_identity(&self.identity)
    }

    /// Whether `identity` is that of an endpoint of a stored configuration.
    pub fn is_stored_identity(identity: &str) -> bool {
        let is_hash = |word: &str| word.len() == 16 && u64::from_str_radix(word, 16).is_ok();
        let mut words = identity.split([' ', '+']);
        words.any(|word| word.strip_prefix('#').is_some_and(is_hash))
    }

    /// Whether the endpoint may continue one with another identity, or be continued by one.
    pub fn may_have_other_identity(&self) -> bool {
        !self.is_stored() || !self.former.is_empty()
    }

    /// Whether `new` sends to the same tenant. Headers do not count if `new` has `tenant.label`,
    /// because each sample then goes to its own target's tenant.
    fn keeps_tenant_in(&self, new: &Self) -> bool {
        match (self.tenant_parts, new.tenant_parts) {
            (Some(old), Some(new)) => old.0 == new.0 && (new.1.is_none() || old.1 == new.1),
            (None, Some((_, None))) if self.url == new.url => true,
            _ => self.tenant == new.tenant,
        }
    }

    /// Whether `new` lists this endpoint in `former_names`. The listed name may omit the backlog
    /// number only while this endpoint is still configured.
    fn is_listed_by(&self, new: &Self) -> bool {
        let (configured, number) = split_backlog_number(&self.identity);
        let is_name = |name: &String| *name == configured || Some(name) == self.name.as_ref();
        new.former_names
            .iter()
            .any(|name| *name == self.identity || is_name(name) && (number == 1 || !self.is_ended))
    }

    /// Whether both endpoints have the same tenant and user. A token can choose the tenant, so
    /// without a user name the credentials must be equal too.
    fn has_same_owner(&self, other: &Self) -> bool {
        let kept = |destination: &Self| {
            (
                destination.tenant,
                destination.user,
                destination.is_one_of_urls,
            )
        };
        kept(self) == kept(other)
            && self.keeps_tenant_in(other)
            && (self.user.is_some() || self.credentials == other.credentials)
    }

    fn differs_only_in_name(&self, other: &Self) -> bool {
        (self.url, self.credentials) == (other.url, other.credentials) && self.has_same_owner(other)
    }

    fn differs_only_in_url(&self, other: &Self) -> bool {
        self.name == other.name && self.has_same_owner(other)
    }

    /// Like `successors`, for two versions of one stored configuration. Their endpoints are treated
    /// like the unnamed endpoints of a file, which keep their identity when their credentials or
    /// settings change.
    pub fn successors_in_stored(before: &[Self], now: &[Self]) -> Vec<Option<usize>> {
        let place = |destination: &Self| (destination.url, destination.tenant, destination.user);
        let is_unique = |destination: &Self| {
            let count = |all: &[Self]| {
                all.iter()
                    .filter(|other_destination| place(other_destination) == place(destination))
                    .count()
            };
            count(before).max(count(now)) == 1
        };
        let unnamed = |destination: &Self| Self {
            identity: match is_unique(destination) {
                true => format!("{:?}", place(destination)),
                false => format!(
                    "{:?} {}",
                    place(destination),
                    hash([&*destination.identity])
                ),
            },
            name: destination
                .name
                .clone()
                .filter(|_| destination.is_one_of_urls),
            ..destination.clone()
        };
        let [before, now] = [before, now].map(|all| Vec::from_iter(all.iter().map(unnamed)));
        let mut found = Self::successors(&before, &now);
        // With equal URLs, tenants and users, only the credentials may tell the owners apart.
        for (old, found) in before.iter().zip(&mut found) {
            let is_clear =
                |new: &Self| is_unique(old) && is_unique(new) || new.identity == old.identity;
            found.take_if(|at| !is_clear(&now[*at]));
        }
        found
    }

    /// Pairs endpoints that have the same name or URL, and the same tenant. Also returns, for each
    /// endpoint in `before`, whether several endpoints share that name or URL and tenant, so that
    /// only their other settings tell them apart.
    fn match_by_name_or_url(before: &[Self], now: &[Self]) -> (Vec<Option<usize>>, Vec<bool>) {
        let mut by_stem = HashMap::<String, [Vec<usize>; 2]>::new();
        for (side, all) in [before, now].into_iter().enumerate() {
            for (at, destination) in all.iter().enumerate() {
                by_stem
                    .entry(base_identity(&destination.identity))
                    .or_default()[side]
                    .push(at);
            }
        }
        let mut found = vec![None; before.len()];
        let mut is_shared = vec![false; before.len()];
        let similarity_tests: [fn(&Self, &Self) -> bool; 4] = [
            |a, b| (a.url, a.credentials, a.content) == (b.url, b.credentials, b.content),
            |a, b| (a.url, a.credentials) == (b.url, b.credentials),
            |a, b| (a.user, a.content) == (b.user, b.content) && (a.user.is_some() || !a.is_ended),
            |a, b| a.user == b.user && (a.user.is_some() || !a.is_ended),
        ];
        for [olds, mut news] in by_stem.into_values() {
            let alike = |old: &Self, among: &[usize], all: &[Self]| {
                Vec::from_iter(
                    among
                        .iter()
                        .copied()
                        .filter(|at| old.keeps_tenant_in(&all[*at])),
                )
            };
            for (at, old) in olds.iter().map(|at| (*at, &before[*at])) {
                is_shared[at] =
                    alike(old, &olds, before).len() > 1 || alike(old, &news, now).len() > 1;
            }
            for (step, is_alike) in similarity_tests.into_iter().enumerate() {
                for (at, old) in olds.iter().map(|at| (*at, &before[*at])) {
                    let mut gone = alike(old, &olds, before);
                    let mut new = alike(old, &news, now);
                    gone.retain(|at| found[*at].is_none() && is_alike(old, &before[*at]));
                    gone.retain(|at| old.is_ended || !before[*at].is_ended);
                    new.retain(|new| !is_shared[at] || is_alike(old, &now[*new]));
                    if found[at].is_none() && (step == 0 || (gone.len(), new.len()) == (1, 1)) {
                        found[at] = new.first().copied();
                        news.retain(|new| Some(*new) != found[at]);
                    }
                }
            }
        }
        (found, is_shared)
    }

    /// For each endpoint of `before`, the index of the one in `now` that continues it.
    pub fn successors(before: &[Self], now: &[Self]) -> Vec<Option<usize>> {
        let present: HashMap<&str, usize> = now.iter().map(Self::identity).zip(0..).collect();
        let index_of = |identity: &String| present.get(identity.as_str()).copied();
        let (mut found, is_shared) = Self::match_by_name_or_url(before, now);
        let mut taken: HashSet<usize> = found.iter().flatten().copied().collect();
        for ((old, found), is_shared) in before.iter().zip(&mut found).zip(is_shared) {
            let lists = || {
                let all = (0..now.len()).filter(|at| old.is_listed_by(&now[*at]));
                all.min_by_key(|at| now[*at].url != old.url)
            };
            let fits = |at: &usize| {
                let new = &now[*at];
                old.keeps_tenant_in(new)
                    && (!is_shared || old.has_same_owner(new) && old.content == new.content)
            };
            let configured = split_backlog_number(&old.identity).0.into_owned();
            // A named endpoint has its URL as a former identity without the user saying so.
            let claims = |at: &usize| match old.name.is_none() && old.url == now[*at].url {
                true => now[*at].name.is_some() && !taken.contains(at),
                false => now[*at].former.contains(&configured),
            };
            let is_free = |at: &usize| {
                !taken.contains(at) && (now[*at].name.is_some() || old.has_same_owner(&now[*at]))
            };
            let earlier = old.former.iter().filter_map(index_of).filter(is_free);
            let mut candidates = (0..now.len()).filter(claims).chain(earlier);
            *found = found.or_else(lists).or_else(|| candidates.find(fits));
            taken.extend(*found);
        }
        // Several new URLs replace as many old ones in order.
        let guesses = [Self::differs_only_in_name, Self::differs_only_in_url];
        for (is_alike, count_max) in guesses.into_iter().zip([1, usize::MAX]) {
            for old in before
                .iter()
                .filter(|old| !old.is_stored() && !old.is_ended)
            {
                let alike = |all: &[Self]| {
                    let fits = |at: &usize| is_alike(old, &all[*at]) && !all[*at].is_stored();
                    Vec::from_iter((0..all.len()).filter(fits))
                };
                let mut gone = alike(before);
                let mut new = alike(now);
                gone.retain(|at| found[*at].is_none() && !before[*at].is_ended);
                new.retain(|at| !taken.contains(at));
                if gone.len() == new.len() && gone.len() <= count_max {
                    taken.extend(&new);
                    gone.into_iter()
                        .zip(new)
                        .for_each(|(gone, new)| found[gone] = Some(new));
                }
            }
        }
        // The series of a removed URL go to the other `urls` of its entry, so one of those URLs
        // inherits its backlog.
        for (at, old) in before.iter().enumerate() {
            if found[at].is_none() && old.is_one_of_urls && !old.is_ended {
                let fits = |at: &usize| old.keeps_tenant_in(&now[*at]);
                let siblings = before
                    .iter()
                    .zip(&found)
                    .filter(|(destination, _)| destination.name == old.name);
                let sibling = siblings.filter_map(|(_, found)| *found).filter(fits).min();
                found[at] = sibling.or_else(|| {
                    (0..now.len())
                        .filter(fits)
                        .find(|at| now[*at].name == old.name)
                });
            }
        }
        found
    }

    /// Returns the backlog number of each endpoint in `now`; the `urls` of one entry share a
    /// number. WAL records name their endpoints, so an endpoint must not use an identity that is in
    /// the records of another tenant or user.
    fn backlog_numbers(before: &[Self], now: &[Self], found: &[Option<usize>]) -> Vec<u32> {
        let used = before.iter().flat_map(Self::identities);
        let unused = used.fold(2, |next, used_identity| {
            split_backlog_number(used_identity)
                .1
                .saturating_add(1)
                .max(next)
        });
        let number = |(at, new): (usize, &Self)| {
            let is_own_identity = |identity: &str| {
                split_backlog_number(identity).0 == split_backlog_number(&new.identity).0
            };
            let mut is_used = false;
            for (old, found) in before.iter().zip(found) {
                let is_other =
                    old.url == new.url && (old.name == new.name || !old.has_same_owner(new));
                if *found == Some(at) && is_own_identity(&old.identity) {
                    return split_backlog_number(&old.identity).1;
                } else if *found != Some(at)
                    && (is_other || !old.keeps_tenant_in(new) || is_own_identity(&old.identity))
                {
                    is_used |= old.identities().any(is_own_identity);
                }
            }
            if is_used { unused } else { 1 }
        };
        let mut numbers = Vec::from_iter(now.iter().enumerate().map(number));
        for (at, new) in now
            .iter()
            .enumerate()
            .filter(|(_, destination)| destination.is_one_of_urls)
        {
            let entry = now
                .iter()
                .zip(&numbers)
                .filter(|(destination, _)| destination.name == new.name);
            numbers[at] = entry.fold(1, |max, (_, number)| max.max(*number));
        }
        numbers
    }

    /// Like `assign_identities`, but returns the list to pass as `before` at the next change, which
    /// includes the endpoints without a successor.
    pub fn assign_and_remember(before: &[Self], now: &mut [Arc<EndpointConfig>]) -> Vec<Self> {
        let ended = Self::assign_identities(before, now);
        let ended = before.iter().filter(|old| ended.contains(&old.identity()));
        let ended = ended.take(REMOVED_ENDPOINTS_MAX).map(|old| Self {
            is_ended: true,
            ..old.clone()
        });
        Self::of_all(now).into_iter().chain(ended).collect()
    }

    /// Whether the endpoint is no longer configured.
    pub fn is_ended(&self) -> bool {
        self.is_ended
    }

    /// Gives each endpoint of `now` its identity in the WAL that was written for `before`, and the
    /// identities of the endpoints that it continues. Returns the identities that have no
    /// successor.
    pub fn assign_identities<'a>(
        before: &'a [Self],
        now: &mut [Arc<EndpointConfig>],
    ) -> Vec<&'a str> {
        let described = Self::of_all(now);
        let mut ended = Vec::new();
        let found = Self::successors(before, &described);
        for (new, number) in now
            .iter_mut()
            .zip(Self::backlog_numbers(before, &described, &found))
        {
            let name = with_backlog_number(&split_backlog_number(routing::name(new)).0, number);
            if name != routing::name(new) {
                *new = Arc::new(routing::rename(new, &name));
            }
        }
        let present: HashSet<String> = now
            .iter()
            .map(|endpoint| endpoint.identity.clone())
            .collect();
        for (old, successor) in before.iter().zip(&found) {
            let Some(successor) = successor.map(|at| &mut now[at]) else {
                ended.push(old.identity());
                continue;
            };
            for former in [&old.identity]
                .into_iter()
                .chain(old.former.iter().take(FORMER_IDENTITIES_MAX))
            {
                if !present.contains(former.as_str())
                    && !successor.former_identities.contains(former)
                {
                    Arc::make_mut(successor)
                        .former_identities
                        .push(former.clone());
                }
            }
        }
        // A WAL gives a cursor to the first endpoint that lists it as a former identity, so remove
        // that identity from all endpoints but the successor.
        for (old, successor) in before.iter().zip(found) {
            for (at, new) in now.iter_mut().enumerate() {
                if successor != Some(at) && new.former_identities.contains(&old.identity) {
                    Arc::make_mut(new)
                        .former_identities
                        .retain(|former_identity| *former_identity != old.identity);
                }
            }
        }
        ended
    }
}

/// Hashes a list of texts. The result is saved and compared between nodes, so the algorithm must
/// never change.
fn hash<'a>(texts: impl IntoIterator<Item = &'a str>) -> u64 {
    let mut hasher = Xxh3::new();
    for text in texts {
        hasher.update(text.as_bytes());
        hasher.update(&[0xff]);
    }
    hasher.digest()
}

fn text(source: &Source) -> &str {
    match source {
        Source::Inline(secret) => secret.expose(),
        Source::File { path, .. } => path.to_str().unwrap_or_default(),
    }
}

fn credentials(endpoint: &EndpointConfig, user: &str, password: Option<&str>) -> u64 {
    let client = &endpoint.http_client;
    // The digest covers the other ways to authenticate, along with the client's remaining settings.
    let digest = client.digest.unwrap_or_default().to_string();
    let auth = match &client.auth {
        _ if client.tls.identity.is_some() => ["", &digest],
        None => ["", ""],
        Some(Auth::Basic { username, password }) => [text(username), text(password)],
        Some(Auth::Authorization { kind, credentials }) => [kind, text(credentials)],
        Some(_) => ["", &digest],
    };
    let headers = endpoint
        .headers
        .iter()
        .map(|(name, value)| [&**name, value]);
    let more = client
        .headers
        .iter()
        .map(|header| [&*header.name, text(&header.value)]);
    let all = [[user, password.unwrap_or_default()], auth].into_iter();
    hash(all.chain(headers).chain(more).flatten())
}

fn tenant(endpoint: &EndpointConfig, url: Option<&Url>) -> (u64, (u64, Option<u64>)) {
    let chooses = |name: &str| {
        let name = name.to_ascii_lowercase();
        let words = ["tenant", "org", "account", "project"];
        (name == "db" || words.iter().any(|word| name.contains(word))) && !is_secret_header(&name)
    };
    let headers = endpoint.headers.iter().filter(|(name, _)| chooses(name));
    let more = endpoint
        .http_client
        .headers
        .iter()
        .filter(|header| chooses(&header.name));
    let query = url.into_iter().flat_map(Url::query_pairs);
    // VictoriaMetrics and Amazon have the tenant in the path, and the former's default is 0.
    let path = url.and_then(Url::path_segments).into_iter().flatten();
    let mut path = path.skip_while(|part| !matches!(*part, "insert" | "workspaces"));
    let query = Vec::from_iter(query.filter(|(name, _)| chooses(name)));
    let mut texts = vec![path.nth(1).unwrap_or("0")];
    let headers = headers.map(|(name, value)| (&**name, &**value));
    let headers =
        Vec::from_iter(headers.chain(more.map(|header| (&*header.name, text(&header.value)))));
    // Observatorium's path is `/api/metrics/v1/TENANT/api/v1/receive`.
    let rest = url.and_then(|url| url.path().split_once("/api/metrics/v1/")?.1.split_once('/'));
    let in_path = hash([texts[0], rest.unwrap_or_default().0]);
    let add = |sum: u64, (name, value): (&str, &str)| {
        sum.wrapping_add(hash([&*name.to_ascii_lowercase(), value]))
    };
    let in_url = query
        .iter()
        .map(|(name, value)| (&**name, &**value))
        .fold(in_path, add);
    let in_headers = Some(headers.iter().copied().fold(0, add));
    let parts = (
        in_url,
        in_headers.filter(|_| endpoint.routing.tenants.is_none()),
    );
    texts.extend(headers.iter().map(|(_, value)| value));
    texts.extend(query.iter().flat_map(|(name, value)| [&**name, value]));
    if let Some(tenants) = &endpoint.routing.tenants {
        texts.extend([
            &*tenants.label,
            tenants.default.as_deref().unwrap_or_default(),
        ]);
    }
    (hash(texts), parts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;
    use std::path::Path;

    fn endpoints(list: &str) -> Vec<Arc<EndpointConfig>> {
        let text = format!("remote_write: [{{{list}}}]");
        let config = Config::parse(Path::new("/r.yml"), &text, &|_| None).unwrap();
        config.endpoints()
    }

    /// The endpoints before and after `N` in their settings has changed.
    fn changed(list: &str) -> [Vec<Arc<EndpointConfig>>; 2] {
        ["1", "2"].map(|word| endpoints(&list.replace('N', word)))
    }

    #[test]
    fn only_an_obvious_successor_continues() {
        for (list, continues) in [
            ("url: 'http://rN/'", true),
            ("url: 'http://r/?token=N'", true),
            ("url: 'http://u:N@rN/insert/7/'", true),
            ("url: 'http://r/', name: nN, remote_timeout: Ns", true),
            ("urls: ['http://a/', 'http://b/'], name: nN", true),
            ("url: 'http://aN/'}, {url: 'http://b/', name: nN", true),
            ("url: 'http://rN/', name: n, bearer_token: tN", true),
            ("url: 'http://rN/', name: nN", false),
            ("url: 'http://r/', name: nN, bearer_token: tN", false),
            (
                "url: 'http://r/', name: aN}, {url: 'http://r/', name: bN",
                false,
            ),
            ("url: 'http://r/', name: 'r #000000000000000N'", false),
            ("url: 'http://rN/', bearer_token: tN", false),
            ("url: 'http://r/', name: nN, tenant: {label: lN}", false),
            ("url: 'http://uN:p@rN/'", false),
            ("url: 'http://rN/', basic_auth: {username: uN}", false),
            ("url: 'http://r/', headers: {X-Scope-OrgID: tN}", false),
            (
                "url: 'http://rN/', http_headers: {Thanos-Tenant: {values: [tN]}}",
                false,
            ),
            ("url: 'http://r/insert/N/prometheus'", false),
            ("url: 'http://r/?db=N'", false),
        ] {
            let [before, now] = changed(list).map(|all| Destination::of_all(&all));
            let expected = Vec::from_iter((0..now.len()).map(|at| continues.then_some(at)));
            assert_eq!(Destination::successors(&before, &now), expected, "{list}");
        }
    }

    #[test]
    fn a_stated_successor_is_recognised_from_both_sides() {
        let new = "url: 'http://b/', name: b, former_names: [a]";
        let [a, b] =
            ["url: 'http://a/', name: a", new].map(|yaml| Destination::of_all(&endpoints(yaml)));
        assert_eq!(Destination::successors(&a, &b), [Some(0)]);
        assert_eq!(Destination::successors(&b, &a), [Some(0)]);
    }

    #[test]
    fn a_removed_url_is_continued_within_its_entry() {
        let before = "name: n, urls: ['http://a/', 'http://b/', 'http://c/']";
        for (now, expected) in [
            (
                "name: n, urls: ['http://c/', 'http://a/']",
                [1, 0, 0].map(Some),
            ),
            (
                "name: m, urls: ['http://a/', 'http://c/']",
                [0, 0, 1].map(Some),
            ),
            ("name: n, urls: ['http://d/']", [Some(0); 3]),
            ("name: n, url: 'http://d/'", [Some(0); 3]),
            ("url: 'http://d/'", [None; 3]),
            ("name: m, urls: ['http://d/']", [None; 3]),
        ] {
            let [before, all] = [before, now].map(|yaml| Destination::of_all(&endpoints(yaml)));
            assert_eq!(Destination::successors(&before, &all), expected, "{now}");
        }
    }

    #[test]
    fn the_url_of_a_named_endpoint_gives_nothing_away() {
        let lists = [
            "url: 'http://a:p@r/', name: a",
            "url: 'http://b:p@r/'",
            "url: 'http://u:hush@r/?key=hush', name: c",
        ];
        let [a, b, c] = lists.map(|list| Destination::of_all(&endpoints(list)));
        assert_eq!(Destination::successors(&a, &b), [None]);
        assert!(!serde_json::to_string(&c).unwrap().contains("hush"));
    }

    #[test]
    fn credentials_and_tuning_do_not_change_what_is_sent() {
        for (settings, is_alike) in [
            ("bearer_token: tN", true),
            (
                "queue_config: {max_shards: N}, rate_limit: {samples_per_second: N}",
                true,
            ),
            ("headers: {X-Scope-OrgID: tN}", false),
            ("basic_auth: {username: uN}", false),
            ("tenant: {label: lN}", false),
            ("downsampling_interval: Nm", false),
            ("write_relabel_configs: [{target_label: lN}]", false),
        ] {
            let [before, now] = changed(&format!("url: 'http://r/', name: n, {settings}"));
            let before = Destination::of(&before[0]);
            assert_eq!(before.sends_same_series_as(&now[0]), is_alike, "{settings}");
        }
    }

    /// Applies configurations one after another, with the saved form between them. Returns for each
    /// endpoint of the last the earlier ones whose records it reads, as configuration and index.
    fn inherited(lists: &[&str]) -> Vec<Vec<(usize, usize)>> {
        let mut known = Vec::new();
        let mut written = Vec::new();
        let mut now = Vec::new();
        for (step, list) in lists.iter().enumerate() {
            let with_place = |(at, endpoint): (usize, &Arc<EndpointConfig>)| {
                ((step - 1, at), endpoint.identity.clone())
            };
            written.extend(now.iter().enumerate().map(with_place));
            now = endpoints(list);
            let saved =
                serde_json::to_string(&Destination::assign_and_remember(&known, &mut now)).unwrap();
            assert!(!saved.contains("hush"), "{saved}");
            known = serde_json::from_str(&saved).unwrap();
            let mut again = endpoints(list);
            Destination::assign_identities(&known, &mut again);
            assert!(
                now.iter()
                    .zip(&again)
                    .all(|(a, b)| a.identity == b.identity),
                "{list}"
            );
        }
        let read_by = |endpoint: &Arc<EndpointConfig>| {
            let is_own_identity = |name: &String| {
                *name == endpoint.identity || endpoint.former_identities.contains(name)
            };
            Vec::from_iter(
                written
                    .iter()
                    .filter(|record| is_own_identity(&record.1))
                    .map(|record| record.0),
            )
        };
        now.iter().map(read_by).collect()
    }

    #[test]
    fn a_backlog_stays_with_its_tenant_unless_the_user_moves_it() {
        for (url, keys) in [
            ("http://r/", ", headers: {X-Scope-OrgID: t%}"),
            ("http://r/", ", headers: {THANOS-TENANT: t%}"),
            (
                "http://r/",
                ", http_headers: {X-Scope-OrgID: {secrets: [hush%]}}",
            ),
            ("http://r/?db=%", ""),
            ("http://r/insert/%/prometheus", ""),
            ("http://r/workspaces/%/write", ""),
            ("http://r/api/metrics/v1/%/api/v1/receive", ""),
        ] {
            let forms = ["url: '@'", "name: n, url: '@'", "name: n, urls: ['@']"];
            let entry = |form: &str, id| (form.replace('@', url) + keys).replace('%', id);
            for (old, new) in forms.iter().flat_map(|old| forms.map(|new| (old, new))) {
                let a = entry(old, "1");
                let b = entry(new, "2");
                let c = entry(old, "3");
                for lists in [
                    &[&*a, &b][..],
                    &[&a, &b, &c],
                    &[&a, "url: 'http://x/', name: x", &b],
                ] {
                    assert_eq!(inherited(lists), [[]], "{lists:?}");
                }
                assert_eq!(inherited(&[&a, &b, &a]), [[(0, 0)]], "{a} {b}");
                let told = format!("{b}, former_names: ['{}']", endpoints(&a)[0].identity);
                assert_eq!(inherited(&[&a, &told]), [[(0, 0)]], "{told}");
                assert_eq!(inherited(&[&a, &b, &told]), [[(0, 0), (1, 0)]], "{told}");
                let [a, b] = [a, b].map(|yaml| Destination::of_all(&endpoints(&yaml)));
                assert_eq!(Destination::successors_in_stored(&a, &b), [None]);
            }
        }
    }

    #[test]
    fn another_spelling_is_not_another_tenant() {
        let [a, b, c] = [
            "headers: {AccountID: a, ProjectID: b}",
            "headers: {projectid: b}, http_headers: {AccountID: {values: [a]}}",
            "tenant: {label: team}",
        ]
        .map(|keys| format!("url: 'http://r/', {keys}"));
        assert_eq!(inherited(&[&a, &b, &c]), [[(0, 0), (1, 0)]]);
    }

    #[test]
    fn another_nodes_log_is_read_by_its_own_numbers() {
        let [a, mut b] = changed("name: n, urls: ['http://a/', 'http://b/'], headers: {Org: tN}");
        let mut adopter = b.clone();
        let mut of_66294411 = Destination::of_all(&a);
        of_66294411
            .iter_mut()
            .for_each(|destination| destination.tenant_parts = None);
        assert!(Destination::assign_identities(&of_66294411, &mut a.clone()).is_empty());
        assert_eq!(
            Destination::assign_identities(&of_66294411, &mut b).len(),
            2
        );
        assert_eq!(
            b[0].routing.spread.as_ref().unwrap().members[1],
            b[1].identity
        );
        let fresh = Destination::of_all(&adopter);
        Destination::assign_identities(&Destination::of_all(&b), &mut adopter);
        assert_eq!(adopter[1].identity, "n [backlog 2] http://b/");
        Destination::assign_identities(&fresh, &mut b);
        assert_eq!(b[1].identity, "n http://b/");
    }

    #[test]
    fn unnamed_endpoints_with_one_url_keep_their_own_backlogs() {
        for keys in [
            "basic_auth: {username: %, password: hush@}",
            "bearer_token: hush%@",
            "bearer_token: hush@, headers: {Thanos-Tenant: %}",
            "bearer_token: hush@, write_relabel_configs: [{target_label: %}]",
        ] {
            // A letter is an owner, and a capital one has a new password.
            for story in [
                "ab ba ab",
                "ab Ba BA",
                "a ba b",
                "ab b ab",
                "ab a ba",
                "abc ca bac",
            ] {
                let entry = |owner: char| {
                    let keys = keys.replace('%', &owner.to_lowercase().to_string());
                    format!(
                        "url: 'http://r/', {}",
                        keys.replace('@', &owner.is_uppercase().to_string())
                    )
                };
                let list = |owners: &str| Vec::from_iter(owners.chars().map(entry)).join("}, {");
                let lists = Vec::from_iter(story.split(' ').map(list));
                let owners = story.to_lowercase();
                let (earlier, last) = owners.rsplit_once(' ').unwrap();
                let own = |owner: char| {
                    let steps = earlier.split(' ').enumerate();
                    Vec::from_iter(steps.filter_map(|(step, all)| Some((step, all.find(owner)?))))
                };
                let found = inherited(&Vec::from_iter(lists.iter().map(String::as_str)));
                assert_eq!(
                    found,
                    Vec::from_iter(last.chars().map(own)),
                    "{story}: {keys}"
                );
            }
        }
        let both = "url: 'http://a:p@r/'}, {url: 'http://b:p@r/'";
        assert_eq!(inherited(&[both, "url: 'http://c:p@r/'"]), [[]]);
        let named = "url: 'http://b:p@r/', name: b}, {url: 'http://a:p@r/', name: a";
        assert_eq!(inherited(&[both, named]), [[(0, 1)], [(0, 0)]]);
    }
}
