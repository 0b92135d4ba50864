//! Creates a `Poster`, which sends the HTTP requests, for each remote-write endpoint, and gives
//! each shard its own sending task and channels for that endpoint.

mod forms;
pub(super) mod wal_sender;

use super::shards::ShardLinks;
use forms::NegotiatedProtocols;
use ringscrape_config::EndpointConfig;
use ringscrape_remote_write::post::{PostError, Poster};
use ringscrape_shard::internal::{Channel, Link};
use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;
use tokio::sync::mpsc;
use tracing::{error, warn};

/// The capacity of the channel from a shard to the task that sends its requests to one endpoint.
const REQUESTS_WAITING_MAX: usize = 16;

/// How long an endpoint keeps sending its backlog and staleness markers after the last stored
/// configuration has stopped using it.
const LINGER_MS: i64 = 10 * 60_000;

/// The endpoints, with a `Poster` for each that is new or has changed.
type EndpointPosters = Vec<(Arc<EndpointConfig>, Option<Poster>)>;
type PosterHook = Box<dyn Fn(&EndpointConfig, &mut Poster) + Send>;

/// The endpoints that have a running task that sends their requests.
#[derive(Default)]
pub(super) struct Endpoints {
    in_force: Vec<Arc<EndpointConfig>>,
    /// The endpoints of stored configurations, by identity. One that no configuration uses any more
    /// also has the time at which it is dropped.
    stored: HashMap<String, (Arc<EndpointConfig>, Option<i64>)>,
    /// Whether the endpoints and their channels have been sent to the shards at least once.
    has_sent_links: bool,
    protocols: NegotiatedProtocols,
    poster_hook: Option<PosterHook>,
}

impl Endpoints {
    /// Creates an empty set. The protocol that each endpoint accepts is saved in `storage_path`.
    pub(super) fn new(storage_path: &Path) -> Self {
        Self {
            protocols: NegotiatedProtocols::open(storage_path),
            ..Self::default()
        }
    }

    /// The endpoints that have a running task that sends their requests.
    pub(super) fn in_force(&self) -> &[Arc<EndpointConfig>] {
        &self.in_force
    }

    /// Calls `prepare` with each new `Poster` (the task that sends an endpoint's requests) before
    /// it starts.
    pub(super) fn set_poster_hook(
        &mut self,
        prepare: impl Fn(&EndpointConfig, &mut Poster) + Send + 'static,
    ) {
        self.poster_hook = Some(Box::new(prepare));
    }

    /// Makes a sending task for each of the shards for each new or changed endpoint; a replaced
    /// task finishes its requests. Returns each shard's endpoints and channels, or `None` if
    /// nothing has changed. An unusable endpoint in `stored` is logged and skipped.
    ///
    /// # Errors
    /// An endpoint in `file` is unusable. Nothing has changed.
    pub(super) fn apply(
        &mut self,
        file: &[Arc<EndpointConfig>],
        stored: &[Arc<EndpointConfig>],
        shard_count: usize,
        now_ms: i64,
    ) -> Result<Option<Vec<ShardLinks>>, PostError> {
        let before = self.in_force.clone();
        let known: HashMap<&str, &Arc<EndpointConfig>> = before
            .iter()
            .map(|endpoint| (endpoint.identity.as_str(), endpoint))
            .collect();
        let is_ending = |identity: &String| {
            known.contains_key(identity.as_str())
                && !file
                    .iter()
                    .chain(stored)
                    .any(|endpoint| endpoint.identity == *identity)
        };
        // An endpoint that takes over another endpoint's backlog restarts its queues, which needs
        // new channels and so a new `Poster`.
        let poster = |endpoint: &Arc<EndpointConfig>| match known.get(endpoint.identity.as_str()) {
            Some(have) if *have == endpoint && !have.former_identities.iter().any(is_ending) => {
                Ok(None)
            }
            _ => Poster::for_endpoint(endpoint, env!("CARGO_PKG_VERSION")).map(Some),
        };
        let mut wanted = Vec::with_capacity(file.len() + stored.len());
        for endpoint in file {
            wanted.push((endpoint.clone(), poster(endpoint)?));
        }
        let of_file: HashSet<&str> = file
            .iter()
            .map(|endpoint| endpoint.identity.as_str())
            .collect();
        self.update_stored(stored, &of_file, now_ms);
        let mut kept: Vec<&Arc<EndpointConfig>> =
            self.stored.values().map(|(endpoint, _)| endpoint).collect();
        kept.sort_unstable_by(|a, b| a.identity.cmp(&b.identity));
        for endpoint in kept {
            match poster(endpoint) {
                Ok(poster) => wanted.push((endpoint.clone(), poster)),
                Err(error) => error!(%error, "skipping an unusable stored endpoint"),
            }
        }
        let is_same = wanted.iter().all(|(_, poster)| poster.is_none());
        if is_same && wanted.len() == before.len() && self.has_sent_links {
            return Ok(None);
        }
        Ok(Some(self.create_links(wanted, shard_count)))
    }

    /// Creates a new `Poster` for each endpoint, so that `create_links` can connect new shards.
    ///
    /// # Errors
    /// An endpoint has become unusable.
    pub(super) fn new_posters(&self) -> Result<EndpointPosters, PostError> {
        let poster =
            |endpoint: &EndpointConfig| Poster::for_endpoint(endpoint, env!("CARGO_PKG_VERSION"));
        let renew =
            |endpoint: &Arc<EndpointConfig>| Ok((endpoint.clone(), Some(poster(endpoint)?)));
        self.in_force.iter().map(renew).collect()
    }

    /// Puts the `wanted` endpoints in force, and returns each shard's links to them.
    pub(super) fn create_links(
        &mut self,
        wanted: EndpointPosters,
        shard_count: usize,
    ) -> Vec<ShardLinks> {
        self.has_sent_links = true;
        self.in_force.clear();
        let mut links = Vec::from_iter((0..shard_count).map(|_| ShardLinks::default()));
        for (endpoint, poster) in wanted {
            let channels = poster.map(|mut poster| {
                self.protocols.subscribe(&endpoint, &mut poster);
                if let Some(prepare) = &self.poster_hook {
                    prepare(&endpoint, &mut poster);
                }
                split_among_shards(poster, &mut links)
            });
            let mut channels = channels.map(Vec::into_iter);
            for (shard, _) in &mut links {
                let channel = channels.as_mut().and_then(Iterator::next);
                shard.push(Link {
                    form: self.protocols.saved_protocol(&endpoint),
                    endpoint: endpoint.clone(),
                    channel,
                });
            }
            self.in_force.push(endpoint);
        }
        links
    }

    /// Records `wanted` as the endpoints that stored configurations use. Other recorded endpoints
    /// are dropped after `LINGER_MS`, or at once if the configuration file has them too
    /// (`of_file`).
    fn update_stored(
        &mut self,
        wanted: &[Arc<EndpointConfig>],
        of_file: &HashSet<&str>,
        now_ms: i64,
    ) {
        for (_, until_ms) in self.stored.values_mut() {
            until_ms.get_or_insert(now_ms + LINGER_MS);
        }
        for endpoint in wanted {
            let entry = (endpoint.clone(), None);
            self.stored.insert(endpoint.identity.clone(), entry);
            // The shards hand an endpoint's backlog to its successor only once it has stopped.
            for former in &endpoint.former_identities {
                self.stored.remove(former);
            }
        }
        self.stored.retain(|identity, (_, until_ms)| {
            !of_file.contains(identity.as_str()) && until_ms.is_none_or(|until| until > now_ms)
        });
    }
}

/// Warns if a cluster node has a `__replica__` label, as one of a pair of Prometheus servers would.
pub(super) fn warn_of_replica_label(endpoint: &EndpointConfig) {
    if endpoint
        .external_labels
        .iter()
        .any(|(name, _)| name == "__replica__")
    {
        warn!(
            endpoint = endpoint.identity,
            "`external_labels` has `__replica__`, but the nodes of a cluster are not replicas: if \
             its value differs between them, an HA tracker discards the targets of all nodes but \
             one; remove it, or use `clustering.replication_factor` with `replica_label`"
        );
    }
}

/// Gives each shard a task that sends its requests to one endpoint, and returns each shard's
/// channel to its task. The task ends when the shard drops that channel.
fn split_among_shards(poster: Poster, shards: &mut [ShardLinks]) -> Vec<Channel> {
    let (replies, responses): (_, Vec<_>) =
        shards.iter().map(|_| mpsc::unbounded_channel()).unzip();
    let poster = poster.share(replies);
    let give = |(shard, ((_, posters), responses)): (_, (&mut ShardLinks, _))| {
        let (requests, received) = mpsc::channel(REQUESTS_WAITING_MAX);
        posters.push(poster.for_shard(shard, received));
        let requests = Box::new(requests);
        Channel {
            requests,
            responses,
        }
    };
    shards
        .iter_mut()
        .zip(responses)
        .enumerate()
        .map(give)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringscrape_config::Config;

    fn endpoints(urls: &[&str]) -> Vec<Arc<EndpointConfig>> {
        let list: Vec<String> = urls
            .iter()
            .map(|url| format!("{{url: 'http://{url}/'}}"))
            .collect();
        let text = format!("remote_write: [{}]", list.join(", "));
        let config = Config::parse(Path::new("/r.yml"), &text, &|_| None).unwrap();
        config.endpoints()
    }

    fn names(links: &[ShardLinks]) -> Vec<(String, bool)> {
        let name = |link: &Link| (link.endpoint.url.clone(), link.channel.is_some());
        links[0].0.iter().map(name).collect()
    }

    #[tokio::test]
    async fn unchanged_endpoints_keep_their_channels_and_stored_ones_linger() {
        let mut all = Endpoints::default();
        let file = endpoints(&["f"]);
        let stored = endpoints(&["a", "b"]);
        let mut apply =
            |stored: &[Arc<EndpointConfig>], now_ms| all.apply(&file, stored, 1, now_ms).unwrap();
        let url = |name: &str, is_new| (format!("http://{name}/"), is_new);
        let first = apply(&stored, 0).unwrap();
        assert_eq!(
            names(&first),
            [url("f", true), url("a", true), url("b", true)]
        );
        assert!(apply(&stored, 1).is_none(), "nothing has changed");
        let more = endpoints(&["b", "c"]);
        let second = apply(&more, 2).unwrap();
        assert_eq!(
            names(&second),
            [
                url("f", false),
                url("a", false),
                url("b", false),
                url("c", true)
            ]
        );
        assert!(apply(&more, 1 + LINGER_MS).is_none());
        let last = apply(&more, 2 + LINGER_MS).unwrap();
        assert_eq!(
            names(&last),
            [url("f", false), url("b", false), url("c", false)]
        );
    }
}
