//! Decides when a request that keeps failing gets a new connection and a new token.
//!
//! The connection may lead to what the receiver's name no longer means, and the token may be
//! revoked.

use crate::queue::retry::SendResult;
use std::ops::Range;

/// A request keeps failing if it fails after this many earlier attempts.
const ATTEMPTS: u32 = 1;
/// The least times between two renewals, so that an outage floods neither DNS nor a token service.
const CONNECTIONS_MS: u64 = 5_000;
const REFUSED_TOKEN_MS: u64 = 10_000;
const TOKEN_MS: u64 = 60_000;

/// When one endpoint's connections and token were last renewed.
#[derive(Debug, Default)]
pub(crate) struct Renewal {
    connections_ms: Option<u64>,
    token_ms: Option<u64>,
}

impl Renewal {
    /// Whether a failure that has taken `time_ms` ends the use of all open connections.
    pub(crate) fn takes_new_connections(
        &mut self,
        attempt: u32,
        result: &SendResult,
        time_ms: Range<u64>,
    ) -> bool {
        let is_costly =
            time_ms.end >= time_ms.start + CONNECTIONS_MS || *result == SendResult::TimedOut;
        (attempt >= ATTEMPTS || is_costly)
            && take_turn(&mut self.connections_ms, CONNECTIONS_MS, time_ms.end)
    }

    /// Whether this failure has the token fetched again.
    pub(crate) fn takes_new_token(
        &mut self,
        attempt: u32,
        result: &SendResult,
        now_ms: u64,
    ) -> bool {
        match result.status() {
            Some(401 | 403) => take_turn(&mut self.token_ms, REFUSED_TOKEN_MS, now_ms),
            Some(_) if attempt >= ATTEMPTS => take_turn(&mut self.token_ms, TOKEN_MS, now_ms),
            _ => false,
        }
    }
}

fn take_turn(last_ms: &mut Option<u64>, pause_ms: u64, now_ms: u64) -> bool {
    let is_due = last_ms.is_none_or(|last_ms| now_ms >= last_ms + pause_ms);
    if is_due {
        *last_ms = Some(now_ms);
    }
    is_due
}
