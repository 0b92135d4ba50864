//! The optional layers between a socket and HTTP: TLS to a proxy, a tunnel through the proxy, TLS
//! to the target, and HTTP/2.

use crate::error::{FetchError, Phase};
use crate::http2::Http2;
use crate::http2_offer::Http2Offer;
use crate::pool::BodyPool;
use crate::route::{Route, TlsPeer};
use crate::tls::{Input, LastSession, Tls};
use crate::tunnel::Tunnel;
use std::sync::Arc;

/// How many bytes one handshake step counts as, in the budget that limits the work of a
/// `Fetcher::poll` call. Two steps use up the default budget.
const HANDSHAKE_STEP_BYTES: usize = 128 << 10;

/// The TLS and proxy layers of one target's connection, and the TLS sessions cached for resumption.
#[derive(Default)]
pub(crate) struct Channel {
    /// The proxy and TLS settings of the current connection, set when its setup begins.
    route: Option<Arc<Route>>,
    proxy_tls: Option<Tls>,
    /// Set while the tunnel is being negotiated.
    tunnel: Option<Box<Tunnel>>,
    tls: Option<Tls>,
    http2: Option<Box<Http2>>,
    pub(crate) http2_offer: Http2Offer,
    layer: Layer,
    /// Bytes waiting to be sent. Holds no memory when empty.
    pub(crate) output: Vec<u8>,
    proxy_session: LastSession,
    session: LastSession,
}

/// The layer of a connection that is being set up: the socket, TLS to the proxy, the tunnel, or TLS
/// to the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Layer {
    #[default]
    Socket,
    ProxyTls,
    Tunnel,
    Tls,
    Ready,
}

impl std::fmt::Debug for Channel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Channel")
            .field("step", &self.layer)
            .finish_non_exhaustive()
    }
}

impl Channel {
    pub(crate) fn route(&self) -> Option<&Arc<Route>> {
        self.route.as_ref()
    }

    /// Whether a request can be sent.
    pub(crate) fn is_ready(&self) -> bool {
        self.layer == Layer::Ready
    }

    /// The phase to name in error messages while the connection is still being set up.
    pub(crate) fn phase(&self) -> Phase {
        match self.layer {
            Layer::ProxyTls | Layer::Tunnel => Phase::Proxy,
            _ => Phase::Handshake,
        }
    }

    fn layers(&self) -> impl Iterator<Item = &Tls> {
        self.proxy_tls.iter().chain(&self.tls)
    }

    /// Whether the peer has closed the TLS session with `close_notify`.
    pub(crate) fn is_closed(&self) -> bool {
        self.layers().any(Tls::is_closed)
    }

    pub(crate) fn is_reusable(&self) -> bool {
        self.layers().all(Tls::is_reusable) && self.http2.as_ref().is_none_or(|h2| !h2.is_last)
    }

    pub(crate) fn is_http2(&self) -> bool {
        self.http2.is_some()
    }

    /// Fails if EOF here would truncate a TLS record. As in Go, EOF between two records is accepted
    /// even without `close_notify`, which many exporters do not send.
    pub(crate) fn check_end(&self) -> Result<(), FetchError> {
        let has_ended = self.tls.as_ref().is_some_and(Tls::is_closed);
        match !has_ended && self.layers().any(Tls::is_inside_record) {
            true => Err(FetchError::TlsTruncated),
            false => Ok(()),
        }
    }

    /// Begins to set up a new connection.
    pub(crate) fn begin(
        &mut self,
        route: &Arc<Route>,
        now_ns: u64,
        pool: &mut BodyPool,
    ) -> Result<(), FetchError> {
        self.route = Some(route.clone());
        self.set_up(now_ns, pool)
    }

    /// Starts setting up the next layer if the current one is complete.
    fn set_up(&mut self, now_ns: u64, pool: &mut BodyPool) -> Result<(), FetchError> {
        let Some(route) = self.route.clone() else {
            return Ok(());
        };
        let mut connect = |peer: &TlsPeer,
                           session: &mut LastSession,
                           offers_http2: bool,
                           output: &mut Vec<u8>| {
            pool.budget = pool.budget.saturating_sub(HANDSHAKE_STEP_BYTES / 2);
            session.connect(peer, offers_http2, now_ns, output)
        };
        let mut output = Vec::new();
        if self.layer == Layer::Socket {
            self.layer = Layer::ProxyTls;
            if let Some(peer) = &route.proxy_tls {
                let tls = connect(peer, &mut self.proxy_session, false, &mut self.output);
                self.proxy_tls = Some(tls.map_err(FetchError::of_proxy_tls)?);
            }
        }
        if self.layer == Layer::ProxyTls && self.layers().all(Tls::is_established) {
            self.layer = Layer::Tunnel;
            self.tunnel = Tunnel::begin(&route, &mut output).map(Box::new);
        }
        if self.layer == Layer::Tunnel && self.tunnel.is_none() {
            self.layer = Layer::Tls;
            if let Some(peer) = &route.tls {
                let offers_http2 = self.http2_offer.is_active(now_ns);
                let tls = connect(peer, &mut self.session, offers_http2, &mut output);
                self.tls = Some(tls.map_err(FetchError::of_tls)?);
            }
        }
        if self.layer == Layer::Tls && self.layers().all(Tls::is_established) {
            self.layer = Layer::Ready;
            if self.tls.as_ref().is_some_and(|tls| tls.is_http2) {
                self.http2 = Some(Box::new(Http2::new()?));
            }
        }
        self.queue(output)
    }

    /// Decrypts `input` in place, leaving only HTTP response bytes. Also advances any handshake.
    pub(crate) fn decrypt(
        &mut self,
        input: &mut Input<'_>,
        now_ns: u64,
        pool: &mut BodyPool,
    ) -> Result<(), FetchError> {
        let cost = match self.layers().all(Tls::is_established) {
            true => input.range.len() / 2,
            false => HANDSHAKE_STEP_BYTES,
        };
        pool.budget = pool.budget.saturating_sub(cost);
        if let Some(tls) = &mut self.proxy_tls {
            tls.open(input, &mut self.output, pool)
                .map_err(FetchError::of_proxy_tls)?;
        }
        let mut output = Vec::new();
        let mut opened = Ok(());
        if let Some(tunnel) = &mut self.tunnel {
            if tunnel.read(input.bytes(), &mut output)? {
                self.tunnel = None;
            }
            input.range.start = input.range.end;
        } else if let Some(tls) = &mut self.tls {
            opened = tls.open(input, &mut output, pool);
        }
        self.queue(output)?;
        opened.map_err(FetchError::of_tls)?;
        if !self.is_ready() {
            self.set_up(now_ns, pool)?;
        }
        let Some(http2) = &mut self.http2 else {
            return Ok(());
        };
        http2.is_last |= !self.http2_offer.outlasts_fetch(now_ns);
        let frames = http2.receive(input, pool)?;
        self.encrypt(&frames)
    }

    /// Queues a request for sending, encrypted if the connection uses TLS.
    pub(crate) fn queue_request(&mut self, request: &[u8]) -> Result<(), FetchError> {
        match &mut self.http2 {
            Some(http2) => {
                let frames = http2.send(request)?;
                self.encrypt(&frames)
            }
            None => self.encrypt(request),
        }
    }

    fn encrypt(&mut self, plain: &[u8]) -> Result<(), FetchError> {
        let mut output = Vec::new();
        match &mut self.tls {
            Some(tls) => tls.seal(plain, &mut output).map_err(FetchError::of_tls)?,
            None => output.extend_from_slice(plain),
        }
        self.queue(output)
    }

    /// Adds bytes to the output, through the proxy's TLS if there is one.
    fn queue(&mut self, bytes: Vec<u8>) -> Result<(), FetchError> {
        match &mut self.proxy_tls {
            _ if bytes.is_empty() => {}
            Some(tls) => tls
                .seal(&bytes, &mut self.output)
                .map_err(FetchError::of_proxy_tls)?,
            None if self.output.is_empty() => self.output = bytes,
            None => self.output.extend_from_slice(&bytes),
        }
        Ok(())
    }

    /// Resets the connection state, and returns the TLS alerts to send before closing the socket.
    pub(crate) fn close(&mut self) -> Vec<u8> {
        // Errors are ignored: these calls only fail during a handshake, which needs no orderly
        // close.
        if let Some(mut tls) = self.tls.take() {
            let mut alert = Vec::new();
            let _ = tls.close(&mut alert);
            let _ = self.queue(alert);
        }
        if let Some(mut tls) = self.proxy_tls.take() {
            let _ = tls.close(&mut self.output);
        }
        self.http2 = None;
        self.route = None;
        self.tunnel = None;
        self.layer = Layer::Socket;
        std::mem::take(&mut self.output)
    }
}
