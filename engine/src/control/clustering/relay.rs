//! Posts each request directly or through a peer, as its receiver's `Way` says.
//!
//! Only the HTTP request goes through the peer. The queue and the cursor stay here, so ordering and
//! metrics work as usual, and a node that is cut off from the receiver still sends its backlog.

use super::requests::{self, Relayed, Request};
use bytes::Bytes;
use ringscrape_api::cluster::peers::Peers;
use ringscrape_config::{Endpoint, endpoint_hash};
use ringscrape_custody::Way;
use ringscrape_model::routing::split_backlog;
use ringscrape_remote_write::internal::{Form, Outgoing, Posting, Route, Written};
use ringscrape_remote_write::post::Poster;
use ringscrape_remote_write::{Compression, Message, RequestId, SendResult};
use ringscrape_runtime::clock::monotonic_ms;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tracing::{info, warn};

/// How long a peer may take to post a relayed request. Shorter than the time for which the
/// requesting node waits for the peer's reply.
const POST_TIMEOUT: Duration = Duration::from_secs(9);
const RELAY_TIMEOUT: Duration = Duration::from_secs(30);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of relayed requests in flight. They share a node's 64 streams with the
/// cluster's own messages.
const RELAYED_MAX: usize = 8;
/// A write request without series, compressed with snappy.
const EMPTY_REQUEST: &[u8] = &[0];

/// This node's links to its receivers, by endpoint identity.
#[derive(Debug, Clone)]
pub(in crate::control) struct Links {
    by_identity: Arc<Mutex<BTreeMap<String, Arc<Link>>>>,
    relay: Arc<Relay>,
}

/// The state that all `Link`s share for sending through a peer.
#[derive(Debug)]
struct Relay {
    peers: Arc<dyn Peers>,
    /// The network thread, which posts probes and the requests of peers.
    network: Handle,
    permits: Semaphore,
    relayed: AtomicU64,
}

/// The path of requests to one receiver: direct, or through a peer.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) identity: String,
    /// The hash of the endpoint's settings.
    hash: u64,
    has_tenants: bool,
    /// The body of a request without samples.
    empty: &'static [u8],
    direct: Arc<dyn Route>,
    relay: Arc<Relay>,
    way: Mutex<Way>,
    /// The remote write version of the last request. Probes use it too, because the receiver may
    /// accept no other.
    message: Mutex<Message>,
}

/// The result of a relayed request ([`SendResult`]), in the form in which the peer sends it back.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Outcome {
    Status {
        code: u16,
        retry_after_ms: Option<u64>,
        reason: String,
        written: Option<[u64; 3]>,
    },
    TimedOut,
    Failed(String),
    Unreached(String),
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Links {
    pub(super) fn new(peers: Arc<dyn Peers>, network: Handle) -> Self {
        Self {
            by_identity: Arc::default(),
            relay: Arc::new(Relay {
                peers,
                network,
                permits: Semaphore::new(RELAYED_MAX),
                relayed: AtomicU64::new(0),
            }),
        }
    }

    /// Creates the endpoint's `Link`, and makes its new `Poster`, which sends its requests, use it.
    pub(in crate::control) fn attach(&self, endpoint: &Endpoint, poster: &mut Poster) {
        let link = Arc::new(Link {
            identity: split_backlog(&endpoint.identity).0.into(),
            hash: endpoint_hash(endpoint),
            has_tenants: endpoint.routing().tenants.is_some(),
            empty: endpoint.otlp().map_or(EMPTY_REQUEST, |_| &[]),
            direct: poster.direct_route(),
            relay: self.relay.clone(),
            way: Way::to(endpoint).into(),
            message: Message::V1.into(),
        });
        poster.set_route(link.clone());
        lock(&self.by_identity).insert(link.identity.clone(), link);
    }

    /// Makes the `Poster` that sends an adopted log's requests use the same `Link` as this node's
    /// own requests.
    pub(in crate::control) fn share(&self, endpoint: &Endpoint, poster: &mut Poster) {
        if let Some(link) = self.find(
            &split_backlog(&endpoint.identity).0,
            endpoint_hash(endpoint),
        ) {
            poster.set_route(link);
        }
    }

    /// Drops the links of endpoints that are no longer in use.
    pub(in crate::control) fn keep_only(&self, endpoints: &[Arc<Endpoint>]) {
        let mut links = lock(&self.by_identity);
        let kept = endpoints
            .iter()
            .map(|one| links.remove_entry(&*split_backlog(&one.identity).0));
        *links = kept.flatten().collect();
    }

    /// See `Custody::set_unreached`.
    pub(super) fn unreached(&self) -> Vec<String> {
        let links = self.all().into_iter().filter(|it| it.way().is_unreached());
        links.map(|link| link.identity.clone()).collect()
    }

    pub(super) fn all(&self) -> Vec<Arc<Link>> {
        lock(&self.by_identity).values().cloned().collect()
    }

    /// The link of the endpoint `identity`, if its settings on this node have this hash.
    pub(super) fn find(&self, identity: &str, hash: u64) -> Option<Arc<Link>> {
        let link = lock(&self.by_identity).get(identity).cloned();
        link.filter(|link| link.hash == hash)
    }

    pub(super) fn have_failed_within(&self, time: Duration) -> bool {
        let (time_ms, now_ms) = (time.as_millis() as u64, monotonic_ms());
        (self.all().iter()).any(|link| link.way().has_failed_within(time_ms, now_ms))
    }

    /// The requests that this node has sent through peers.
    pub(super) fn relayed(&self) -> u64 {
        self.relay.relayed.load(Relaxed)
    }

    /// Sends a peer's request directly to the receiver. It is never relayed again.
    pub(super) async fn post_for_peer(self, head: Relayed, body: Bytes) -> Outcome {
        let Some(link) = self.find(&head.endpoint, head.hash) else {
            return Outcome::Unreached("the peer has other settings for this endpoint".to_owned());
        };
        let form = Form {
            message: [Message::V1, Message::V2][usize::from(head.is_version_2)],
            compression: [Compression::Snappy, Compression::Zstd][usize::from(head.is_zstd)],
        };
        let request = request(body, form, head.attempt);
        link.post_on_network(request, POST_TIMEOUT).await.into()
    }
}

fn request(body: Bytes, form: Form, attempt: u32) -> ringscrape_remote_write::Request {
    ringscrape_remote_write::Request {
        id: RequestId::default(),
        body,
        form,
        attempt,
        samples: 0,
        is_form_known: false,
    }
}

impl Link {
    pub(super) fn way(&self) -> MutexGuard<'_, Way> {
        lock(&self.way)
    }

    /// Sends an empty request directly, to learn whether the receiver still fails.
    pub(super) async fn probe(self: Arc<Self>) {
        if !self.way().may_probe(monotonic_ms()) {
            return;
        }
        let form = Form {
            message: *lock(&self.message),
            compression: Compression::Snappy,
        };
        let request = request(Bytes::from_static(self.empty), form, 0);
        self.post_on_network(request, PROBE_TIMEOUT).await;
    }

    /// Sends through `peer` from now on, or directly again with `None`.
    pub(super) fn send_through(&self, peer: Option<Arc<str>>) {
        if let (true, Some(node)) = (self.way().send_through(peer.clone()), peer) {
            warn!(
                endpoint = self.identity, %node,
                "the receiver answers other nodes but not this one; sending through another node"
            );
        }
    }

    async fn post_on_network(
        self: Arc<Self>,
        framed: ringscrape_remote_write::Request,
        timeout: Duration,
    ) -> SendResult {
        let outgoing = Outgoing::unframed(framed, self.has_tenants);
        let posting = self.clone().post_directly(outgoing);
        let posting = async move { tokio::time::timeout(timeout, posting).await };
        match self.relay.network.spawn(posting).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) | Err(_) => SendResult::TimedOut,
        }
    }

    async fn post_directly(self: Arc<Self>, outgoing: Outgoing) -> SendResult {
        let is_probe = outgoing.tenant.is_none() && outgoing.request.body == self.empty;
        let began_ms = monotonic_ms();
        let result = self.direct.clone().post(outgoing).await;
        if self.way().note(&result, is_probe, began_ms, monotonic_ms()) {
            info!(
                endpoint = self.identity,
                "the receiver answers this node again"
            );
        }
        result
    }

    async fn post_through(&self, peer: &str, outgoing: Outgoing) -> SendResult {
        let request = outgoing.framed();
        let head = Request::Post(Relayed {
            endpoint: self.identity.clone(),
            hash: self.hash,
            is_version_2: request.form.message == Message::V2,
            is_zstd: request.form.compression == Compression::Zstd,
            attempt: request.attempt,
        });
        let _permit = self.relay.permits.acquire().await;
        self.relay.relayed.fetch_add(1, Relaxed);
        let message = (&head, &request.body[..]);
        match requests::ask::<Outcome>(&*self.relay.peers, peer, message, RELAY_TIMEOUT).await {
            Ok(outcome) => outcome.into(),
            Err(error) => SendResult::Failed(format!("cannot send through {peer}: {error}")),
        }
    }
}

impl Route for Link {
    fn post(self: Arc<Self>, outgoing: Outgoing) -> Posting {
        Box::pin(async move {
            *lock(&self.message) = outgoing.request.form.message;
            let through = self.way().through();
            match through {
                Some(peer) => self.post_through(&peer, outgoing).await,
                None => self.post_directly(outgoing).await,
            }
        })
    }
}

impl From<SendResult> for Outcome {
    fn from(result: SendResult) -> Self {
        match result {
            SendResult::Status {
                code,
                retry_after_ms,
                reason,
                written,
            } => Self::Status {
                code,
                retry_after_ms,
                reason,
                written: written.map(|one| [one.samples, one.histograms, one.exemplars]),
            },
            SendResult::TimedOut => Self::TimedOut,
            SendResult::Failed(text) => Self::Failed(text),
            SendResult::Unreached(text) => Self::Unreached(text),
        }
    }
}

impl From<Outcome> for SendResult {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Status {
                code,
                retry_after_ms,
                reason,
                written,
            } => Self::Status {
                code,
                retry_after_ms,
                reason,
                written: written.map(|[samples, histograms, exemplars]| Written {
                    samples,
                    histograms,
                    exemplars,
                }),
            },
            Outcome::TimedOut => Self::TimedOut,
            Outcome::Failed(text) => Self::Failed(text),
            Outcome::Unreached(text) => Self::Unreached(text),
        }
    }
}
