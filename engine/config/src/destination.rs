//! Decides which endpoint continues which, when a configuration changes or two nodes' differ.
//!
//! Cursors, samples that wait for another node, and adopted logs all follow this one decision.

use crate::endpoint_identity::identity;
use crate::settings_hash::content_hash;
use crate::{Endpoint, routing};
use ringscrape_model::http_client::{Auth, Source, is_secret_header};
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use url::Url;
use xxhash_rust::xxh3::Xxh3;

/// How many former identities are passed on. A log's cursors remember older ones themselves.
const FORMER_MAX: usize = 32;

/// What it takes to recognise an endpoint's successor. It is saved and sent to other nodes, so
/// settings that may be secret are hashed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Destination {
    identity: String,
    former: Vec<String>,
    /// The `name` of its entry in `remote_write`.
    name: Option<String>,
    is_one_of_urls: bool,
    url: u64,
    /// The parts of the URL and the headers by which receivers choose a tenant.
    tenant: u64,
    /// The user name or OAuth 2.0 client.
    user: Option<u64>,
    /// All credentials and headers.
    credentials: u64,
    /// The settings that decide which series are sent.
    content: u64,
}

impl Destination {
    /// Describes endpoints, in their order.
    pub fn of_all(endpoints: &[Arc<Endpoint>]) -> Vec<Self> {
        endpoints.iter().map(|one| Self::of(one)).collect()
    }

    /// Describes an endpoint.
    pub fn of(endpoint: &Endpoint) -> Self {
        let (url, client) = (Url::parse(&endpoint.url).ok(), &endpoint.http_client);
        let in_url = url.as_ref().map(|url| (url.username(), url.password()));
        let unnamed = identity(&endpoint.url, &endpoint.headers);
        let is_named = endpoint.identity != unnamed;
        let mut former = endpoint.former_identities.clone();
        // A name keeps the URL's query, which may hold a token, out of files and messages.
        former.retain(|one| *one != unnamed || !one.contains('?'));
        Self {
            identity: endpoint.identity.clone(),
            former,
            name: is_named.then(|| routing::name(endpoint).to_owned()),
            is_one_of_urls: endpoint.routing().spread.is_some(),
            url: hash([&*identity(&endpoint.url, &[])]),
            tenant: tenant(endpoint, url.as_ref()),
            user: match &client.auth {
                Some(Auth::Basic { username, .. }) => {
                    (*username != Source::default()).then(|| hash([text(username)]))
                }
                Some(Auth::OAuth2(client)) => Some(hash([&*client.client_id])),
                _ => in_url.and_then(|(user, _)| (!user.is_empty()).then(|| hash([user]))),
            },
            credentials: credentials(endpoint, in_url.unwrap_or_default()),
            content: content_hash(endpoint),
        }
    }

    /// The endpoint's identity.
    pub fn identity(&self) -> &str {
        &self.identity
    }

    /// Its identity, and those of the endpoints that it continues.
    pub fn identities(&self) -> impl Iterator<Item = &str> {
        [&self.identity]
            .into_iter()
            .chain(&self.former)
            .map(String::as_str)
    }

    /// Whether `other` makes the same series of a log, for the same tenant and user.
    pub fn is_sent_alike_by(&self, other: &Endpoint) -> bool {
        let other = Self::of(other);
        (self.tenant, self.user, self.content) == (other.tenant, other.user, other.content)
    }

    /// Whether the endpoint belongs to stored configurations. These have different owners, so only
    /// their former identities say which continues which, except within one configuration.
    pub fn is_stored(&self) -> bool {
        Self::is_stored_identity(&self.identity)
    }

    /// Like `is_stored`.
    pub fn is_stored_identity(identity: &str) -> bool {
        let is_hash = |word: &str| word.len() == 16 && u64::from_str_radix(word, 16).is_ok();
        let mut words = identity.split([' ', '+']);
        words.any(|word| word.strip_prefix('#').is_some_and(is_hash))
    }

    /// Whether it may continue an endpoint with another identity, or be continued by one.
    pub fn may_have_other_identity(&self) -> bool {
        !self.is_stored() || !self.former.is_empty()
    }

    /// A token can choose the tenant, so without a user name only equal credentials show that two
    /// endpoints have one owner.
    fn has_same_owner(&self, other: &Self) -> bool {
        let kept = |one: &Self| (one.tenant, one.user, one.is_one_of_urls);
        kept(self) == kept(other) && (self.user.is_some() || self.credentials == other.credentials)
    }

    fn differs_in_name(&self, other: &Self) -> bool {
        (self.url, self.credentials) == (other.url, other.credentials) && self.has_same_owner(other)
    }

    fn differs_in_url(&self, other: &Self) -> bool {
        self.name == other.name && self.has_same_owner(other)
    }

    /// Like `successors`, for two versions of one stored configuration. Their endpoints are treated
    /// as unnamed ones of a file, which keep their identity with new credentials and settings.
    pub fn successors_in_stored(before: &[Self], now: &[Self]) -> Vec<Option<usize>> {
        let place = |one: &Self| (one.url, one.tenant, one.user);
        let is_unique = |one: &Self| {
            let count = |all: &[Self]| all.iter().filter(|it| place(it) == place(one)).count();
            count(before).max(count(now)) == 1
        };
        let unnamed = |one: &Self| Self {
            identity: match is_unique(one) {
                true => format!("{:?}", place(one)),
                false => format!("{:?} {}", place(one), hash([&*one.identity])),
            },
            name: one.name.clone().filter(|_| one.is_one_of_urls),
            ..one.clone()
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

    /// For each endpoint of `before`, the index of the one in `now` that continues it.
    pub fn successors(before: &[Self], now: &[Self]) -> Vec<Option<usize>> {
        let present: HashMap<&str, usize> = now.iter().map(Self::identity).zip(0..).collect();
        let index_of = |identity: &String| present.get(identity.as_str()).copied();
        let mut found = Vec::from_iter(before.iter().map(|one| index_of(&one.identity)));
        let mut taken: HashSet<usize> = found.iter().flatten().copied().collect();
        for (old, found) in before.iter().zip(&mut found) {
            let claims = || (now.iter()).position(|new| new.former.contains(&old.identity));
            let mut earlier = old.former.iter().filter_map(index_of);
            // A named endpoint has its URL as a former identity without the user saying so.
            let is_free = |at: &usize| {
                !taken.contains(at) && (now[*at].name.is_some() || old.has_same_owner(&now[*at]))
            };
            *found = found.or_else(claims).or_else(|| earlier.find(is_free));
            taken.extend(*found);
        }
        // Several new URLs replace as many old ones in order.
        let guesses = [Self::differs_in_name, Self::differs_in_url];
        for (is_alike, count_max) in guesses.into_iter().zip([1, usize::MAX]) {
            for old in before.iter().filter(|old| !old.is_stored()) {
                let alike = |all: &[Self]| {
                    let fits = |at: &usize| is_alike(old, &all[*at]) && !all[*at].is_stored();
                    Vec::from_iter((0..all.len()).filter(fits))
                };
                let (mut gone, mut new) = (alike(before), alike(now));
                gone.retain(|at| found[*at].is_none());
                new.retain(|at| !taken.contains(at));
                if gone.len() == new.len() && gone.len() <= count_max {
                    taken.extend(&new);
                    (gone.into_iter().zip(new)).for_each(|(gone, new)| found[gone] = Some(new));
                }
            }
        }
        // The series of a removed URL go to the rest of its entry, so one of those gets its
        // backlog.
        for (at, old) in before.iter().enumerate() {
            if found[at].is_none() && old.is_one_of_urls {
                let siblings = (before.iter().zip(&found)).filter(|(one, _)| one.name == old.name);
                let sibling = siblings.filter_map(|(_, found)| *found).min();
                found[at] = sibling.or_else(|| now.iter().position(|new| new.name == old.name));
            }
        }
        found
    }

    /// Gives each endpoint of `now` the identities of the one in `before` that it continues.
    /// Returns the identities that none continues.
    pub fn pass_on<'a>(before: &'a [Self], now: &mut [Arc<Endpoint>]) -> Vec<&'a str> {
        let (described, mut ended) = (Self::of_all(now), Vec::new());
        let present: HashSet<&str> = described.iter().map(Self::identity).collect();
        for (old, successor) in before.iter().zip(Self::successors(before, &described)) {
            let Some(heir) = successor.map(|at| &mut now[at]) else {
                ended.push(old.identity());
                continue;
            };
            for former in [&old.identity]
                .into_iter()
                .chain(old.former.iter().take(FORMER_MAX))
            {
                if !present.contains(former.as_str()) && !heir.former_identities.contains(former) {
                    Arc::make_mut(heir).former_identities.push(former.clone());
                }
            }
        }
        ended
    }
}

/// The result is saved and compared between nodes, so it must never change.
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

fn credentials(endpoint: &Endpoint, (user, password): (&str, Option<&str>)) -> u64 {
    let client = &endpoint.http_client;
    // This covers the other ways to authenticate, and the client's remaining keys with them.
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
        .map(|one| [&*one.name, text(&one.value)]);
    let all = [[user, password.unwrap_or_default()], auth].into_iter();
    hash(all.chain(headers).chain(more).flatten())
}

fn tenant(endpoint: &Endpoint, url: Option<&Url>) -> u64 {
    let chooses = |name: &str| {
        let (name, words) = (
            name.to_ascii_lowercase(),
            ["tenant", "org", "account", "project"],
        );
        (name == "db" || words.iter().any(|word| name.contains(word))) && !is_secret_header(&name)
    };
    let headers = endpoint.headers.iter().filter(|(name, _)| chooses(name));
    let more = (endpoint.http_client.headers.iter()).filter(|one| chooses(&one.name));
    let query = url.into_iter().flat_map(Url::query_pairs);
    // VictoriaMetrics and Amazon have the tenant in the path, and the former's default is 0.
    let path = url.and_then(Url::path_segments).into_iter().flatten();
    let mut path = path.skip_while(|part| !matches!(*part, "insert" | "workspaces"));
    let query = Vec::from_iter(query.filter(|(name, _)| chooses(name)));
    let mut texts = vec![path.nth(1).unwrap_or("0")];
    texts.extend(headers.map(|(_, value)| &**value));
    texts.extend(more.map(|one| text(&one.value)));
    texts.extend(query.iter().flat_map(|(name, value)| [&**name, value]));
    if let Some(tenants) = &endpoint.routing().tenants {
        texts.extend([
            &*tenants.label,
            tenants.default.as_deref().unwrap_or_default(),
        ]);
    }
    hash(texts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Config;
    use std::path::Path;

    fn endpoints(list: &str) -> Vec<Arc<Endpoint>> {
        let text = format!("remote_write: [{{{list}}}]");
        let config = Config::parse(Path::new("/r.yml"), &text, &|_| None).unwrap();
        config.remote_write
    }

    /// The endpoints before and after `N` in their settings has changed.
    fn changed(list: &str) -> [Vec<Arc<Endpoint>>; 2] {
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
            ["url: 'http://a/', name: a", new].map(|it| Destination::of_all(&endpoints(it)));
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
            let [before, all] = [before, now].map(|it| Destination::of_all(&endpoints(it)));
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
        let [a, b, c] = lists.map(|it| Destination::of_all(&endpoints(it)));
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
            assert_eq!(before.is_sent_alike_by(&now[0]), is_alike, "{settings}");
        }
    }
}
