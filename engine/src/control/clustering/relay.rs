//! Posts each remote write request either directly or through a peer that can reach the receiver.
//! The receiver's `Way` decides which.
//!
//! Only the HTTP request goes through the peer. The queue and the cursor stay here, so ordering and
//! metrics work as usual, and a node that is cut off from the receiver still sends its backlog.

use super::requests::{self, RelayedRequest, Request};
use bytes::Bytes;
use ringscrape_api::cluster::peers::Peers;
use ringscrape_config::{EndpointConfig, hash_endpoint};
use ringscrape_custody::ReceiverPath;
use ringscrape_model::routing::split_backlog_number;
use ringscrape_remote_write::internal::{Form, OutgoingRequest, Posting, Route, Written};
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
const CONCURRENT_RELAYS_MAX: usize = 8;
/// A write request without series, compressed with snappy.
const EMPTY_REQUEST: &[u8] = &[0];

/// This node's links to its receivers, by endpoint identity.
#[derive(Debug, Clone)]
pub(in crate::control) struct ReceiverLinks {
    by_identity: Arc<Mutex<BTreeMap<String, Arc<ReceiverLink>>>>,
    relay: Arc<Relay>,
}

/// The state that all `Link`s share for sending through a peer.
#[derive(Debug)]
struct Relay {
    peers: Arc<dyn Peers>,
    /// The network thread, which posts probes and the requests of peers.
    network: Handle,
    permits: Semaphore,
    requests_relayed: AtomicU64,
}

/// The path of requests to one receiver: direct, or through a peer.
#[derive(Debug)]
pub(super) struct ReceiverLink {
    pub(super) identity: String,
    /// The hash of the endpoint's settings.
    settings_hash: u64,
    has_tenants: bool,
    /// The body of a request without samples.
    probe_body: &'static [u8],
    direct_route: Arc<dyn Route>,
    relay: Arc<Relay>,
    /// Tracks failures, and decides whether requests go directly or through a peer.
    relay_state: Mutex<ReceiverPath>,
    /// The remote write version of the last request. Probes use it too, because the receiver may
    /// accept no other.
    protocol_version: Mutex<Message>,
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

impl ReceiverLinks {
    pub(super) fn new(peers: Arc<dyn Peers>, network: Handle) -> Self {
        Self {
            by_identity: Arc::default(),
            relay: Arc::new(Relay {
                peers,
                network,
                permits: Semaphore::new(CONCURRENT_RELAYS_MAX),
                requests_relayed: AtomicU64::new(0),
            }),
        }
    }

    /// Creates the endpoint's `Link`, and routes the requests of the endpoint's new `poster`
    /// through it.
    pub(in crate::control) fn attach(&self, endpoint: &EndpointConfig, poster: &mut Poster) {
        let link = Arc::new(ReceiverLink {
            identity: split_backlog_number(&endpoint.identity).0.into(),
            settings_hash: hash_endpoint(endpoint),
            has_tenants: endpoint.routing.tenants.is_some(),
            probe_body: endpoint.otlp.map_or(EMPTY_REQUEST, |_| &[]),
            direct_route: poster.direct_route(),
            relay: self.relay.clone(),
            relay_state: ReceiverPath::new(endpoint).into(),
            protocol_version: Message::V1.into(),
        });
        poster.set_route(link.clone());
        lock(&self.by_identity).insert(link.identity.clone(), link);
    }

    /// Makes the `Poster` that sends an adopted WAL's requests use the same `Link` as this node's
    /// own requests.
    pub(in crate::control) fn attach_adopted(
        &self,
        endpoint: &EndpointConfig,
        poster: &mut Poster,
    ) {
        if let Some(link) = self.find(
            &split_backlog_number(&endpoint.identity).0,
            hash_endpoint(endpoint),
        ) {
            poster.set_route(link);
        }
    }

    /// Drops the links of endpoints that are no longer in use.
    pub(in crate::control) fn retain_endpoints(&self, endpoints: &[Arc<EndpointConfig>]) {
        let mut links = lock(&self.by_identity);
        let kept = endpoints
            .iter()
            .map(|endpoint| links.remove_entry(&*split_backlog_number(&endpoint.identity).0));
        *links = kept.flatten().collect();
    }

    /// The identities of the endpoints whose requests and probes all fail, and for which no peer
    /// relays.
    pub(super) fn unreachable_endpoints(&self) -> Vec<String> {
        let links = self
            .all()
            .into_iter()
            .filter(|link| link.relay_state().is_unreachable());
        links.map(|link| link.identity.clone()).collect()
    }

    pub(super) fn all(&self) -> Vec<Arc<ReceiverLink>> {
        lock(&self.by_identity).values().cloned().collect()
    }

    /// The link of the endpoint `identity`, if its settings on this node have this hash.
    pub(super) fn find(&self, identity: &str, hash: u64) -> Option<Arc<ReceiverLink>> {
        let link = lock(&self.by_identity).get(identity).cloned();
        link.filter(|link| link.settings_hash == hash)
    }

    pub(super) fn have_failed_within(&self, time: Duration) -> bool {
        let time_ms = time.as_millis() as u64;
        let now_ms = monotonic_ms();
        self.all()
            .iter()
            .any(|link| link.relay_state().has_failed_within(time_ms, now_ms))
    }

    /// The number of requests that this node has sent through peers.
    pub(super) fn requests_relayed(&self) -> u64 {
        self.relay.requests_relayed.load(Relaxed)
    }

    /// Sends a peer's request directly to the receiver. It is never relayed again.
    pub(super) async fn post_for_peer(self, head: RelayedRequest, body: Bytes) -> Outcome {
        let Some(link) = self.find(&head.endpoint, head.hash) else {
            return Outcome::Unreached("the peer has other settings for this endpoint".to_owned());
        };
        let form = Form {
            message: [Message::V1, Message::V2][usize::from(head.is_version_2)],
            compression: [Compression::Snappy, Compression::Zstd][usize::from(head.is_zstd)],
        };
        let request = request(body, form, head.attempt);
        link.post_on_network_thread(request, POST_TIMEOUT)
            .await
            .into()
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

impl ReceiverLink {
    pub(super) fn relay_state(&self) -> MutexGuard<'_, ReceiverPath> {
        lock(&self.relay_state)
    }

    /// Sends an empty request directly, to learn whether the receiver still fails.
    pub(super) async fn probe(self: Arc<Self>) {
        if !self.relay_state().may_probe(monotonic_ms()) {
            return;
        }
        let form = Form {
            message: *lock(&self.protocol_version),
            compression: Compression::Snappy,
        };
        let request = request(Bytes::from_static(self.probe_body), form, 0);
        self.post_on_network_thread(request, PROBE_TIMEOUT).await;
    }

    /// Sends through `peer` from now on, or directly again with `None`.
    pub(super) fn set_relay_peer(&self, peer: Option<Arc<str>>) {
        if let (true, Some(node)) = (self.relay_state().set_relay_peer(peer.clone()), peer) {
            warn!(
                endpoint = self.identity, %node,
                "the receiver responds to other nodes but not this one; sending through another node"
            );
        }
    }

    async fn post_on_network_thread(
        self: Arc<Self>,
        framed: ringscrape_remote_write::Request,
        timeout: Duration,
    ) -> SendResult {
        let outgoing = OutgoingRequest::unframed(framed, self.has_tenants);
        let posting = self.clone().post_directly(outgoing);
        let posting = async move { tokio::time::timeout(timeout, posting).await };
        match self.relay.network.spawn(posting).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) | Err(_) => SendResult::TimedOut,
        }
    }

    async fn post_directly(self: Arc<Self>, outgoing: OutgoingRequest) -> SendResult {
        let is_probe = outgoing.tenant.is_none() && outgoing.request.body == self.probe_body;
        let began_ms = monotonic_ms();
        let result = self.direct_route.clone().post(outgoing).await;
        if self
            .relay_state()
            .record_result(&result, is_probe, began_ms, monotonic_ms())
        {
            info!(
                endpoint = self.identity,
                "the receiver responds to this node again"
            );
        }
        result
    }

    async fn post_through(&self, peer: &str, outgoing: OutgoingRequest) -> SendResult {
        let request = outgoing.framed();
        let head = Request::Post(RelayedRequest {
            endpoint: self.identity.clone(),
            hash: self.settings_hash,
            is_version_2: request.form.message == Message::V2,
            is_zstd: request.form.compression == Compression::Zstd,
            attempt: request.attempt,
        });
        let _permit = self.relay.permits.acquire().await;
        self.relay.requests_relayed.fetch_add(1, Relaxed);
        let body = &request.body[..];
        match requests::ask::<Outcome>(&*self.relay.peers, peer, &head, body, RELAY_TIMEOUT).await {
            Ok(outcome) => outcome.into(),
            Err(error) => SendResult::Failed(format!("cannot send through {peer}: {error}")),
        }
    }
}

impl Route for ReceiverLink {
    fn post(self: Arc<Self>, outgoing: OutgoingRequest) -> Posting {
        Box::pin(async move {
            *lock(&self.protocol_version) = outgoing.request.form.message;
            let through = self.relay_state().relay_peer();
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
                written: written
                    .map(|written| [written.samples, written.histograms, written.exemplars]),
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
