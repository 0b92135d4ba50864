//! Keeps TLS sessions for resumption, but not beyond the expiry of their certificates.
//!
//! A resumed handshake checks no certificate and renews the ticket, so with the cache of rustls a
//! session could last for ever. That cache is also keyed by the server's name, which is the same
//! for all ports of a host and for all targets with one `server_name`.

use crate::rustls::client::{
    ClientSessionStore, Resumption, Tls12ClientSessionValue, Tls13ClientSessionValue,
};
use crate::rustls::pki_types::ServerName;
use crate::rustls::{ClientConfig, CommonState, HandshakeKind, NamedGroup};
use crate::x509::certificate::validity_of;
use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

/// The longest life of a session. It covers the expiry of an authority that the server does not
/// send.
const AGE_NS_MAX: u64 = 3_600_000_000_000;
/// A pool forgets all its sessions when it would hold sessions for more servers than this.
const SERVERS_MAX: usize = 1024;

/// The resumable session with one server.
pub struct Session {
    since_monotonic_ns: u64,
    since_unix_s: u64,
    stored: Mutex<SessionData>,
}

#[derive(Default)]
struct SessionData {
    /// When the first of the server's certificates is no longer valid.
    expiry_unix_s: Option<u64>,
    group: Option<NamedGroup>,
    tls12: Option<Tls12ClientSessionValue>,
    tls13: Option<Tls13ClientSessionValue>,
}

impl Session {
    /// Makes `config` resume the `last` session, after replacing that if it has ended. Call
    /// [`Session::established`] on the result when the handshake is complete.
    pub fn resume(
        last: &mut Option<Arc<Self>>,
        config: &mut ClientConfig,
        monotonic_ns: u64,
    ) -> Arc<Self> {
        let now = config.time_provider.current_time();
        let unix_s = now.map_or(u64::MAX, |now| now.as_secs());
        last.take_if(|last| {
            monotonic_ns.saturating_sub(last.since_monotonic_ns) > AGE_NS_MAX
                || unix_s < last.since_unix_s
                || last.stored().expiry_unix_s.is_some_and(|end| end <= unix_s)
        });
        let session = last.get_or_insert_with(|| {
            Arc::new(Self {
                since_monotonic_ns: monotonic_ns,
                since_unix_s: unix_s,
                stored: Mutex::default(),
            })
        });
        config.resumption = Resumption::store(session.clone());
        session.clone()
    }

    /// Notes when the certificates of `connection` expire.
    pub fn established(&self, connection: &CommonState) {
        if connection.handshake_kind() == Some(HandshakeKind::Resumed) {
            return;
        }
        let sent = connection.peer_certificates().unwrap_or_default().iter();
        let ends = sent.filter_map(|der| Some(validity_of(der).ok()?.end));
        // The handshake cannot have relied on a certificate that had expired before it.
        let ends = ends.filter(|end| *end > self.since_unix_s);
        let mut stored = self.stored();
        stored.expiry_unix_s = ends.chain(stored.expiry_unix_s).min();
    }

    fn stored(&self) -> MutexGuard<'_, SessionData> {
        self.stored.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Session")
    }
}

impl ClientSessionStore for Session {
    fn set_kx_hint(&self, _: ServerName<'static>, group: NamedGroup) {
        self.stored().group = Some(group);
    }

    fn kx_hint(&self, _: &ServerName<'_>) -> Option<NamedGroup> {
        self.stored().group
    }

    fn set_tls12_session(&self, _: ServerName<'static>, value: Tls12ClientSessionValue) {
        self.stored().tls12 = Some(value);
    }

    // Remove the session, so that it is not offered again if the handshake fails.
    fn tls12_session(&self, _: &ServerName<'_>) -> Option<Tls12ClientSessionValue> {
        self.stored().tls12.take()
    }

    fn remove_tls12_session(&self, _: &ServerName<'static>) {
        self.stored().tls12 = None;
    }

    fn insert_tls13_ticket(&self, _: ServerName<'static>, value: Tls13ClientSessionValue) {
        self.stored().tls13 = Some(value);
    }

    fn take_tls13_ticket(&self, _: &ServerName<'static>) -> Option<Tls13ClientSessionValue> {
        self.stored().tls13.take()
    }
}

type ByHostAndPort = HashMap<(String, u16), Option<Arc<Session>>>;

/// The sessions of one pool of connections.
#[derive(Debug)]
pub(crate) struct Sessions {
    began: Instant,
    servers: Mutex<ByHostAndPort>,
}

impl Default for Sessions {
    fn default() -> Self {
        Self {
            began: Instant::now(),
            servers: Mutex::default(),
        }
    }
}

impl Sessions {
    /// Does [`Session::resume`] for the server at `host` and `port`.
    pub(crate) fn resume(&self, host: &str, port: u16, config: &mut ClientConfig) -> Arc<Session> {
        let mut servers = self.servers.lock().unwrap_or_else(PoisonError::into_inner);
        if servers.len() > SERVERS_MAX {
            servers.clear();
        }
        let last = servers.entry((host.to_owned(), port)).or_default();
        Session::resume(last, config, self.began.elapsed().as_nanos() as u64)
    }
}
