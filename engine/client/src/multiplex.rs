//! Shares HTTP/2 connections among requests whose responses stay open for long, such as watches.
//!
//! hyper's pool does not suit them. It has one HTTP/2 connection per server, on which requests
//! beyond the server's limit of streams wait until others end. It also connects once for each
//! request that begins before the first connection is ready.

use crate::connect::{Connector, KEEP_ALIVE};
use crate::explain::causes;
use bytes::Bytes;
use http::Uri;
use http::uri::Authority;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::client::legacy::connect::Connection as _;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tower_service::Service;

/// How long the response to a ping may take before the connection is closed.
const PING_TIMEOUT: Duration = Duration::from_secs(20);
/// How often a new connection is checked for the server's settings, which hyper does not signal.
const SETTINGS_PAUSE: Duration = Duration::from_millis(5);
/// On how many connections a request is tried if they close before it is sent.
const ATTEMPTS: usize = 3;

type Body = Full<Bytes>;

/// One of a connection's streams. Dropping it frees the stream for another request.
#[derive(Debug)]
pub(crate) struct StreamPermit {
    _reference: Arc<()>,
}

/// What became of a request.
pub(crate) enum Outcome {
    Responded(http::Response<Incoming>, StreamPermit),
    /// The request is returned, because the server does not speak HTTP/2.
    NotSent(http::Request<Body>),
}

/// The HTTP/2 connections of one client.
#[derive(Debug)]
pub(crate) struct Multiplexer {
    connector: Connector,
    /// Locked while a connection is made, so that the other requests wait for it.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    connections: Vec<Connection>,
    /// Whether a server has declined HTTP/2.
    is_http1: bool,
}

#[derive(Debug)]
struct Connection {
    server: Option<Authority>,
    sender: SendRequest<Body>,
    /// Has one more reference for each [`StreamPermit`].
    slots: Arc<()>,
    streams_max: usize,
}

impl Connection {
    fn streams(&self) -> usize {
        Arc::strong_count(&self.slots) - 1
    }

    fn reserve(&self) -> (SendRequest<Body>, StreamPermit) {
        let _reference = self.slots.clone();
        (self.sender.clone(), StreamPermit { _reference })
    }
}

impl Multiplexer {
    pub(crate) fn new(connector: Connector) -> Self {
        Self {
            connector,
            state: Mutex::default(),
        }
    }

    /// Sends a request to an `https` URL. After an error, the request may have reached the server.
    pub(crate) async fn send(&self, mut request: http::Request<Body>) -> Result<Outcome, String> {
        for _ in 0..ATTEMPTS {
            let Some((mut sender, slot)) = self.reserve(request.uri().clone()).await? else {
                return Ok(Outcome::NotSent(request));
            };
            match sender.try_send_request(request).await {
                Ok(response) => return Ok(Outcome::Responded(response, slot)),
                Err(mut error) => {
                    let unsent = error.take_message();
                    request = unsent.ok_or_else(|| causes(&error.into_error()))?;
                }
            }
        }
        Err("the server closes each new connection".to_owned())
    }

    /// Reserves a stream on the oldest connection with a free stream, or else on a new one.
    async fn reserve(&self, uri: Uri) -> Result<Option<(SendRequest<Body>, StreamPermit)>, String> {
        let mut state = self.state.lock().await;
        if state.is_http1 {
            return Ok(None);
        }
        state
            .connections
            .retain(|connection| !connection.sender.is_closed());
        let has_capacity = |connection: &&Connection| {
            connection.server.as_ref() == uri.authority()
                && connection.streams() < connection.streams_max
        };
        let mut reserved = state
            .connections
            .iter()
            .find(has_capacity)
            .map(Connection::reserve);
        state
            .connections
            .retain(|connection| connection.streams() > 0);
        if reserved.is_none() {
            let connection = self.connect(uri).await?;
            state.is_http1 = connection.is_none();
            reserved = connection.as_ref().map(Connection::reserve);
            state.connections.extend(connection);
        }
        Ok(reserved)
    }

    /// Returns `None` if the server chooses HTTP/1.1.
    async fn connect(&self, uri: Uri) -> Result<Option<Connection>, String> {
        let server = uri.authority().cloned();
        let connecting = self.connector.clone().call(uri);
        let stream = connecting.await?;
        if !stream.connected().is_negotiated_h2() {
            return Ok(None);
        }
        let handshake = Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .initial_max_send_streams(0)
            .keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true)
            .handshake(stream);
        let (sender, mut driver) = handshake.await.map_err(|error| causes(&error))?;
        while driver.current_max_send_streams() == 0 {
            if let Ok(ended) = tokio::time::timeout(SETTINGS_PAUSE, &mut driver).await {
                let closed = || "the server has closed the connection".to_owned();
                return Err(ended.err().map_or_else(closed, |error| causes(&error)));
            }
        }
        let streams_max = driver.current_max_send_streams();
        // The requests on the connection report its errors.
        ringscrape_runtime::task::spawn(async move { drop(driver.await) });
        Ok(Some(Connection {
            server,
            sender,
            slots: Arc::default(),
            streams_max,
        }))
    }
}
