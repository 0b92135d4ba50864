//! Decides when a request that keeps failing gets a new connection and a new token.
//!
//! The connection may lead to an address that the receiver's name no longer resolves to, and the
//! token may have been revoked.

use crate::queue::retry::SendResult;
use std::ops::Range;

/// A request counts as failing persistently if it fails after this many earlier attempts.
const PERSISTENT_ATTEMPTS: u32 = 1;
/// The least times between two renewals, so that an outage floods neither DNS nor a token service.
const RECONNECT_INTERVAL_MS: u64 = 5_000;
const REFUSED_TOKEN_INTERVAL_MS: u64 = 10_000;
const TOKEN_INTERVAL_MS: u64 = 60_000;

/// When one endpoint's connections and token were last renewed.
#[derive(Debug, Default)]
pub(crate) struct Renewal {
    connections_ms: Option<u64>,
    token_ms: Option<u64>,
}

impl Renewal {
    /// Whether to drop all open connections after a failed request that ran during `time_ms`.
    pub(crate) fn should_reconnect(
        &mut self,
        attempt: u32,
        result: &SendResult,
        time_ms: Range<u64>,
    ) -> bool {
        let is_costly =
            time_ms.end >= time_ms.start + RECONNECT_INTERVAL_MS || *result == SendResult::TimedOut;
        (attempt >= PERSISTENT_ATTEMPTS || is_costly)
            && claim_if_due(&mut self.connections_ms, RECONNECT_INTERVAL_MS, time_ms.end)
    }

    /// Whether to fetch the token again after this failure.
    pub(crate) fn should_renew_token(
        &mut self,
        attempt: u32,
        result: &SendResult,
        now_ms: u64,
    ) -> bool {
        match result.status() {
            Some(401 | 403) => claim_if_due(&mut self.token_ms, REFUSED_TOKEN_INTERVAL_MS, now_ms),
            Some(_) if attempt >= PERSISTENT_ATTEMPTS => {
                claim_if_due(&mut self.token_ms, TOKEN_INTERVAL_MS, now_ms)
            }
            _ => false,
        }
    }
}

fn claim_if_due(last_ms: &mut Option<u64>, pause_ms: u64, now_ms: u64) -> bool {
    let is_due = last_ms.is_none_or(|last_ms| now_ms >= last_ms + pause_ms);
    if is_due {
        *last_ms = Some(now_ms);
    }
    is_due
}
