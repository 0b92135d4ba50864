//! Caches one target's last TLS session and builds the rustls configuration that resumes it.
//!
//! rustls' own cache is shared between threads and keyed by server name, which is the same for all
//! targets on one host or with one `server_name`.

use crate::route::TlsPeer;
use ringscrape_client::rustls::client::{
    ClientSessionStore, Resumption, Tls12ClientSessionValue, Tls13ClientSessionValue,
};
use ringscrape_client::rustls::pki_types::ServerName;
use ringscrape_client::rustls::{ClientConfig, NamedGroup};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// When a TLS session reaches this age, the next handshake is a full one. A resumed handshake
/// checks no certificate and renews the session ticket, so an expired certificate would otherwise
/// never be noticed.
const AGE_NS_MAX: u64 = 3_600_000_000_000;

/// A target's resumable TLS session with one server.
#[derive(Default)]
pub(crate) struct Session {
    peer: Option<TlsPeer>,
    since_ns: u64,
    store: Option<Arc<Store>>,
}

impl Session {
    /// The settings for the next handshake with `peer`.
    pub(crate) fn config(&mut self, peer: &TlsPeer, now_ns: u64) -> Arc<ClientConfig> {
        if self.peer.as_ref() != Some(peer) || now_ns.saturating_sub(self.since_ns) > AGE_NS_MAX {
            *self = Session {
                peer: Some(peer.clone()),
                since_ns: now_ns,
                store: None,
            };
        }
        let mut config = ClientConfig::clone(&peer.config);
        config.resumption = Resumption::store(self.store.get_or_insert_default().clone());
        config.enable_secret_extraction = true;
        Arc::new(config)
    }
}

/// The session store. rustls requires `Sync`, but only the target's shard ever takes the lock.
#[derive(Default)]
struct Store(Mutex<Stored>);

#[derive(Default)]
struct Stored {
    group: Option<NamedGroup>,
    tls12: Option<Tls12ClientSessionValue>,
    tls13: Option<Tls13ClientSessionValue>,
}

impl Store {
    fn stored(&self) -> MutexGuard<'_, Stored> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store").finish_non_exhaustive()
    }
}

impl ClientSessionStore for Store {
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
