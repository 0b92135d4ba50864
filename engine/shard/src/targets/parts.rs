//! Defines the parts of a target's state that many targets do not need. Each takes memory only once
//! it is written.

use super::clients::Client;
use crate::interface::{Addresses, ForcedError, HostPort};
use ringscrape_fetch::FetchRequest;
use std::net::{IpAddr, SocketAddr};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

/// How a target is reached. `request` and `host` are built on first use.
#[derive(Default)]
pub(crate) struct ConnectionSettings {
    /// The HTTP client (credentials, TLS, proxy); `None` for plain HTTP without such settings.
    pub(crate) client: Option<Client>,
    pub(crate) request: Option<Arc<FetchRequest>>,
    pub(crate) host: Option<Host>,
}

/// The host that a scrape connects to.
pub(crate) enum Host {
    /// The target's URL contains an IP address.
    Address(Addresses),
    /// The URL has a host name, which must be resolved.
    Name(HostPort),
}

impl Host {
    /// Parses `host` as an IP address, which needs no lookup, or else keeps it as a name.
    pub(crate) fn new(host: &str, port: u16) -> Host {
        match host.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(ip) => Host::Address([SocketAddr::new(ip, port)].into()),
            Err(_) => Host::Name(HostPort {
                host: host.into(),
                port,
            }),
        }
    }
}

/// What is wrong with a target.
#[derive(Default)]
pub(crate) struct Problems {
    pub(crate) forced_error: Option<Box<ForcedError>>,
    /// When a crashed previous owner was last known to be alive. Cleared at the first scrape.
    pub(crate) owner_crashed_ms: Option<i64>,
    pub(crate) last_error: String,
}

/// A part that can be left out while it is empty.
pub(crate) trait OptionalPart: Default + 'static {
    const EMPTY: &'static Self;
}

impl OptionalPart for ConnectionSettings {
    const EMPTY: &'static Self = &Self {
        client: None,
        request: None,
        host: None,
    };
}

impl OptionalPart for Problems {
    const EMPTY: &'static Self = &Self {
        forced_error: None,
        owner_crashed_ms: None,
        last_error: String::new(),
    };
}

/// Reads as an empty `T` until it is written.
pub(crate) struct OnDemand<T>(Option<Box<T>>);

impl<T: OptionalPart> OnDemand<T> {
    pub(super) const NONE: Self = Self(None);

    /// The part, unless it is known to be empty.
    pub(crate) fn existing(&mut self) -> Option<&mut T> {
        self.0.as_deref_mut()
    }
}

impl OnDemand<Problems> {
    pub(super) fn free_if_empty(&mut self) {
        self.0.take_if(|trouble| {
            trouble.forced_error.is_none()
                && trouble.owner_crashed_ms.is_none()
                && trouble.last_error.is_empty()
        });
    }
}

impl<T: OptionalPart> Deref for OnDemand<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_deref().unwrap_or(T::EMPTY)
    }
}

impl<T: OptionalPart> DerefMut for OnDemand<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.get_or_insert_default()
    }
}
