//! Takes requests and received bytes through the layers between a socket and HTTP: TLS to a proxy,
//! a tunnel through it and TLS to the target, each if the route has it.

use crate::error::{FetchError, Phase};
use crate::pool::BodyPool;
use crate::route::{Route, TlsPeer};
use crate::tls::{Input, Session, Tls};
use crate::tunnel::Tunnel;
use std::sync::Arc;

/// What a step of a handshake counts as, in bytes worked on: two of them end a poll.
const HANDSHAKE_STEP_BYTES: usize = 128 << 10;

/// The layers of one target's connection, and the sessions that its next one resumes.
#[derive(Default)]
pub(crate) struct Channel {
    /// Of the present connection, once its first bytes are written.
    route: Option<Arc<Route>>,
    proxy_tls: Option<Tls>,
    /// Until the proxy has opened it.
    tunnel: Option<Box<Tunnel>>,
    tls: Option<Tls>,
    step: Step,
    /// For the socket; without memory when all is sent.
    pub(crate) output: Vec<u8>,
    proxy_session: Session,
    session: Session,
}

/// The layer that is being set up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Step {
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
            .field("step", &self.step)
            .finish_non_exhaustive()
    }
}

impl Channel {
    pub(crate) fn route(&self) -> Option<&Arc<Route>> {
        self.route.as_ref()
    }

    /// Whether a request can be sent.
    pub(crate) fn is_ready(&self) -> bool {
        self.step == Step::Ready
    }

    /// What it is doing until then.
    pub(crate) fn phase(&self) -> Phase {
        match self.step {
            Step::ProxyTls | Step::Tunnel => Phase::Proxy,
            _ => Phase::Handshake,
        }
    }

    fn layers(&self) -> impl Iterator<Item = &Tls> {
        self.proxy_tls.iter().chain(&self.tls)
    }

    /// Whether the peer has ended TLS.
    pub(crate) fn is_closed(&self) -> bool {
        self.layers().any(Tls::is_closed)
    }

    pub(crate) fn is_reusable(&self) -> bool {
        self.layers().all(Tls::is_reusable)
    }

    /// Checks that the connection may end here. As in Go it may between two records, even without
    /// `close_notify`, which many exporters do not send.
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

    /// Begins the next layer if the present one is complete.
    fn set_up(&mut self, now_ns: u64, pool: &mut BodyPool) -> Result<(), FetchError> {
        let Some(route) = self.route.clone() else {
            return Ok(());
        };
        let mut connect = |peer: &TlsPeer, session: &mut Session, output: &mut Vec<u8>| {
            pool.budget = pool.budget.saturating_sub(HANDSHAKE_STEP_BYTES / 2);
            Tls::connect(session.config(peer, now_ns), peer.name.clone(), output)
        };
        let mut output = Vec::new();
        if self.step == Step::Socket {
            self.step = Step::ProxyTls;
            if let Some(peer) = &route.proxy_tls {
                let tls = connect(peer, &mut self.proxy_session, &mut self.output);
                self.proxy_tls = Some(tls.map_err(FetchError::of_proxy_tls)?);
            }
        }
        if self.step == Step::ProxyTls && self.layers().all(Tls::is_established) {
            self.step = Step::Tunnel;
            self.tunnel = Tunnel::begin(&route, &mut output).map(Box::new);
        }
        if self.step == Step::Tunnel && self.tunnel.is_none() {
            self.step = Step::Tls;
            if let Some(peer) = &route.tls {
                let tls = connect(peer, &mut self.session, &mut output);
                self.tls = Some(tls.map_err(FetchError::of_tls)?);
            }
        }
        if self.step == Step::Tls && self.layers().all(Tls::is_established) {
            self.step = Step::Ready;
        }
        self.queue(output)
    }

    /// Replaces `input` by the bytes of the response that it holds.
    pub(crate) fn open(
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
        match self.is_ready() {
            true => Ok(()),
            false => self.set_up(now_ns, pool),
        }
    }

    /// Adds a request to the output.
    pub(crate) fn seal(&mut self, request: &[u8]) -> Result<(), FetchError> {
        let mut output = Vec::new();
        match &mut self.tls {
            Some(tls) => tls.seal(request, &mut output).map_err(FetchError::of_tls)?,
            None => output.extend_from_slice(request),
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

    /// Forgets the connection, and returns the alerts to send before its socket is closed.
    pub(crate) fn close(&mut self) -> Vec<u8> {
        // Errors say that a handshake is not complete: there is nothing to end in order then.
        if let Some(mut tls) = self.tls.take() {
            let mut alert = Vec::new();
            let _ = tls.close(&mut alert);
            let _ = self.queue(alert);
        }
        if let Some(mut tls) = self.proxy_tls.take() {
            let _ = tls.close(&mut self.output);
        }
        (self.route, self.tunnel, self.step) = (None, None, Step::Socket);
        std::mem::take(&mut self.output)
    }
}
