//! Delivers resolved addresses to a waiting fetch, and switches to the next address if one does not
//! respond.

use super::{Fetcher, steps};
use crate::admission::HandshakePermit;
use crate::driver::Driver;
use crate::error::FetchError;
use crate::exchange::Stage;
use crate::{BodySink, Now};
use std::net::{SocketAddr, SocketAddrV4, SocketAddrV6};
use std::sync::Arc;

/// An `Option<SocketAddr>` in half the space, because each target has one.
#[derive(Debug)]
pub(super) enum CompactAddress {
    None,
    V4(SocketAddrV4),
    V6(Box<SocketAddrV6>),
}

impl CompactAddress {
    pub(super) fn get(&self) -> Option<SocketAddr> {
        match self {
            Self::None => None,
            Self::V4(address) => Some((*address).into()),
            Self::V6(address) => Some((**address).into()),
        }
    }
}

impl From<SocketAddr> for CompactAddress {
    fn from(address: SocketAddr) -> Self {
        match address {
            SocketAddr::V4(address) => Self::V4(address),
            SocketAddr::V6(address) => Self::V6(Box::new(address)),
        }
    }
}

impl<D: Driver> Fetcher<D> {
    /// Delivers the addresses requested by [`BodySink::need_address`]. They are ignored if the
    /// fetch is no longer waiting for them.
    pub fn resolved<S: BodySink>(
        &mut self,
        id: u32,
        host: &str,
        result: Result<Vec<SocketAddr>, String>,
        now: Now,
        sink: &mut S,
    ) {
        let exchange = self
            .entries
            .get(id as usize)
            .and_then(|entry| entry.exchange.as_ref());
        if exchange.is_some_and(|exchange| exchange.request.peer().0 == host) {
            self.deliver_addresses(id, host, result.map(Arc::from), now, sink);
        }
    }
}

#[doc(hidden)]
impl<D: Driver> Fetcher<D> {
    /// Like [`Fetcher::resolved`], for a caller that knows which host the fetch waits for.
    pub fn deliver_addresses<S: BodySink>(
        &mut self,
        id: u32,
        host: &str,
        result: Result<Arc<[SocketAddr]>, String>,
        now: Now,
        sink: &mut S,
    ) {
        let Some(entry) = self.entries.get_mut(id as usize) else {
            return;
        };
        let Some(mut exchange) = entry
            .exchange
            .take_if(|exchange| exchange.stage == Stage::Resolving)
        else {
            return;
        };
        let reason = match result {
            Ok(addresses) if !addresses.is_empty() => {
                let peer = entry.address.get();
                let last_used = addresses.iter().position(|address| Some(*address) == peer);
                steps::set_addresses(&mut exchange, addresses);
                exchange.first_address = last_used.unwrap_or(0);
                return self.run(id, exchange, now, sink);
            }
            Ok(_) => "no such host".to_owned(),
            Err(reason) => reason,
        };
        self.end(id, exchange, false);
        let host = host.to_owned();
        sink.done(id, Err(FetchError::Resolve { host, reason }));
    }

    /// Gives up the pending connection of `id` and tries the next address, unless all others have
    /// failed. The address that is left may only be slow, so it is tried again after the others.
    /// Returns whether it did so.
    pub fn try_next_address<S: BodySink>(&mut self, id: u32, now: Now, sink: &mut S) -> bool {
        let Some(entry) = self.entries.get_mut(id as usize) else {
            return false;
        };
        // If the fetch is queued or has requested a handshake, its address has already responded.
        let is_queued = entry.is_queued;
        let Some(mut exchange) = entry.exchange.take_if(|exchange| {
            let is_pending =
                exchange.stage == Stage::Connecting && exchange.permit == HandshakePermit::None;
            is_pending && !is_queued && exchange.addresses_tried + 1 < exchange.addresses.len()
        }) else {
            return false;
        };
        self.close(id);
        let next = exchange.first_address + exchange.addresses_tried + 1;
        exchange.first_address = next % exchange.addresses.len();
        exchange.addresses_tried = 0;
        self.run(id, exchange, now, sink);
        true
    }
}
