//! Repeats a fetch with an offer of HTTP/2 if the target seems to speak nothing else.
//!
//! HTTP/2 costs more CPU and memory, so it is not offered at first.

use super::Fetcher;
use crate::advice::refuses_http1;
use crate::channel::Channel;
use crate::driver::Driver;
use crate::error::FetchError;
use crate::exchange::{Exchange, Stage};
use crate::http2::malformed;
use std::io;

/// The most replies to pings and settings that are kept for a server that does not read them.
const UNSENT_BYTES_MAX: usize = 16 << 10;

impl<D: Driver> Fetcher<D> {
    /// Whether the failed fetch should start again. If so, its next connection offers HTTP/2.
    pub(super) fn may_need_http2(
        &mut self,
        id: u32,
        exchange: &Exchange,
        keep_alive: bool,
        error: &FetchError,
    ) -> bool {
        let channel = self.entries[id as usize].channel.as_mut();
        exchange.request.allows_http2() == Some(true)
            && !exchange.is_reused
            && refuses_http1(error, !keep_alive)
            && channel
                .is_some_and(|channel| channel.http2_offer.begin(exchange.started.monotonic_ns))
    }

    /// Forgets a target's refusals of HTTP/1.1 if a fetch has succeeded without the offer.
    pub(super) fn note_success(&mut self, id: u32, exchange: &Exchange) {
        if let Some(channel) = &mut self.entries[id as usize].channel
            && !channel.is_http2()
            && !channel.http2_offer.is_active(exchange.started.monotonic_ns)
        {
            channel.http2_offer.reset();
        }
    }

    /// Makes the next fetch begin with HTTP/1.1. Returns whether the current connection can be used
    /// for that.
    pub(super) fn drop_offer(&mut self, id: u32) -> bool {
        let Some(channel) = &mut self.entries[id as usize].channel else {
            return true;
        };
        channel.http2_offer.reset();
        !channel.is_http2()
    }

    /// Sends the request again on a new connection, within the same timeout.
    pub(super) fn start_again(&mut self, id: u32, mut exchange: Box<Exchange>) {
        self.close(id);
        self.release_slot(&mut exchange);
        self.handshake_limiter.release(id, &mut exchange.permit);
        exchange.expect_response(&mut self.pool);
        exchange.stage = Stage::Connecting;
        self.entries[id as usize].exchange = Some(exchange);
        self.enqueue(id);
    }
}

/// Sends pending HTTP/2 control frames while a response arrives, as far as the socket accepts them.
pub(super) fn send_replies<D: Driver>(
    driver: &mut D,
    connection: &mut D::Connection,
    channel: &mut Channel,
) -> Result<(), FetchError> {
    while !channel.output.is_empty() {
        match driver.send(connection, &channel.output) {
            Ok(sent) => channel.output = channel.output[sent..].to_vec(),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
            // The response may have arrived in full. If not, reading it reports the failure.
            Err(_) => channel.output = Vec::new(),
        }
    }
    match channel.output.len() > UNSENT_BYTES_MAX {
        true => Err(malformed(
            "the server does not read the replies it asks for",
        )),
        false => Ok(()),
    }
}
