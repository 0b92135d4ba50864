//! Caches one client's TLS sessions for resumption.
//!
//! The rustls cache allocates its full capacity up front; this one grows with the number of
//! servers.

use crate::rustls::NamedGroup;
use crate::rustls::client::{ClientSessionStore, Tls12ClientSessionValue, Tls13ClientSessionValue};
use crate::rustls::pki_types::ServerName;
use std::collections::HashMap;
use std::fmt;
use std::sync::{Mutex, PoisonError};

/// The cache is cleared when it would hold more servers than this.
const SERVERS_MAX: usize = 32 << 10;
/// The most TLS 1.3 tickets that are kept per server.
const TICKETS_MAX: usize = 2;

#[derive(Default)]
pub(crate) struct Sessions(Mutex<HashMap<ServerName<'static>, Server>>);

#[derive(Default)]
struct Server {
    group: Option<NamedGroup>,
    tls12: Option<Tls12ClientSessionValue>,
    tickets: Vec<Tls13ClientSessionValue>,
}

impl fmt::Debug for Sessions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sessions")
    }
}

impl Sessions {
    fn with<T>(&self, name: ServerName<'static>, change: impl FnOnce(&mut Server) -> T) -> T {
        let mut servers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if servers.len() >= SERVERS_MAX && !servers.contains_key(&name) {
            servers.clear();
        }
        change(servers.entry(name).or_default())
    }
}

impl ClientSessionStore for Sessions {
    fn set_kx_hint(&self, name: ServerName<'static>, group: NamedGroup) {
        self.with(name, |server| server.group = Some(group));
    }

    fn kx_hint(&self, name: &ServerName<'_>) -> Option<NamedGroup> {
        self.with(name.to_owned(), |server| server.group)
    }

    fn set_tls12_session(&self, name: ServerName<'static>, value: Tls12ClientSessionValue) {
        self.with(name, |server| server.tls12 = Some(value));
    }

    fn tls12_session(&self, name: &ServerName<'_>) -> Option<Tls12ClientSessionValue> {
        self.with(name.to_owned(), |server| server.tls12.clone())
    }

    fn remove_tls12_session(&self, name: &ServerName<'static>) {
        self.with(name.clone(), |server| server.tls12 = None);
    }

    fn insert_tls13_ticket(&self, name: ServerName<'static>, value: Tls13ClientSessionValue) {
        self.with(name, |server| {
            if server.tickets.len() == TICKETS_MAX {
                server.tickets.remove(0);
            }
            server.tickets.reserve_exact(1);
            server.tickets.push(value);
        });
    }

    fn take_tls13_ticket(&self, name: &ServerName<'static>) -> Option<Tls13ClientSessionValue> {
        self.with(name.clone(), |server| server.tickets.pop())
    }
}
