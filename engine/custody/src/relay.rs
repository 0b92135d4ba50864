//! Tracks whether this node can reach a receiver, and which peer relays its requests while it
//! cannot.
//!
//! A *probe* is a direct request without samples, which tests whether the receiver can be reached.

use ringscrape_cluster::fitness::ReceiverReport;
use ringscrape_config::{EndpointConfig, hash_endpoint};
use ringscrape_remote_write::SendResult;
use ringscrape_remote_write::internal::{Action, decide};
use std::sync::Arc;

/// A receiver may accept probes, which are empty, and still fail real requests, as when large
/// packets are lost. After this many misleading probes in a row, probing pauses for
/// `PROBE_PAUSE_MS`.
const MISLEADING_PROBES_MAX: u32 = 2;
const PROBE_PAUSE_MS: u64 = 120_000;

/// How this node reaches one receiver: directly, or through a peer. Every request reads this state,
/// so it is kept apart from [`Custody`](crate::Custody). Its times are monotonic.
#[derive(Debug, Default)]
pub struct ReceiverPath {
    endpoint_hash: u64,
    has_tenants: bool,
    state: PathState,
    /// Whether the latest failure may concern only one tenant, or only probes, which name no
    /// tenant.
    may_be_partial_failure: bool,
    /// Whether the latest response was a 429 that concerns all samples.
    is_rate_limited: bool,
    /// When a direct request last reached the receiver.
    last_success_ms: Option<u64>,
    /// When a request last had to be retried, even if only for one tenant or because of a rate
    /// limit.
    last_failure_ms: Option<u64>,
    /// How many times a probe has ended the failing state since a real request last succeeded.
    unconfirmed_probes: u32,
}

#[derive(Debug, Default, PartialEq)]
enum PathState {
    #[default]
    Direct,
    /// Every direct request has failed since this time.
    Failing(u64),
    /// Every direct request has failed since this time, and the named peer relays the requests.
    Relayed(u64, Arc<str>),
}

impl ReceiverPath {
    /// Starts with direct requests to the endpoint's receiver.
    pub fn new(endpoint: &EndpointConfig) -> Self {
        Self {
            endpoint_hash: hash_endpoint(endpoint),
            has_tenants: endpoint.routing.tenants.is_some(),
            ..Self::default()
        }
    }

    fn failing_since_ms(&self) -> Option<u64> {
        match self.state {
            PathState::Direct => None,
            PathState::Failing(since_ms) | PathState::Relayed(since_ms, _) => Some(since_ms),
        }
    }

    /// The peer that relays the requests, if any.
    pub fn relay_peer(&self) -> Option<Arc<str>> {
        match &self.state {
            PathState::Relayed(_, peer) => Some(peer.clone()),
            _ => None,
        }
    }

    /// Whether no samples get through: direct requests fail for all tenants and no peer relays
    /// them, or the receiver limits the rate of the whole endpoint.
    pub fn is_unreachable(&self) -> bool {
        matches!(self.state, PathState::Failing(_)) && !self.may_be_partial_failure
            || self.is_rate_limited
    }

    /// Whether a request has had to be repeated within this time.
    pub fn has_failed_within(&self, time_ms: u64, now_ms: u64) -> bool {
        self.last_failure_ms
            .is_some_and(|at_ms| now_ms < at_ms + time_ms)
    }

    /// The state of this path, which the health checks compare with that of the peers.
    pub fn report(&self, now_ms: u64) -> ReceiverReport {
        let ms_since = |at_ms| now_ms.saturating_sub(at_ms);
        ReceiverReport {
            hash: self.endpoint_hash,
            failing_ms: self.failing_since_ms().map(ms_since),
            worked_ms_ago: self.last_success_ms.map(ms_since),
        }
    }

    /// Whether a probe is worth sending. It is not for a while after several probes have succeeded
    /// although real requests failed.
    pub fn may_probe(&self, now_ms: u64) -> bool {
        let is_paused = |last_success_ms| now_ms < last_success_ms + PROBE_PAUSE_MS;
        self.unconfirmed_probes < MISLEADING_PROBES_MAX
            || !self.last_success_ms.is_some_and(is_paused)
    }

    /// Sets the peer that relays requests for as long as direct ones fail. Returns whether this
    /// starts relaying.
    pub fn set_relay_peer(&mut self, peer: Option<Arc<str>>) -> bool {
        let begins = matches!(self.state, PathState::Failing(_)) && peer.is_some();
        if let Some(since_ms) = self.failing_since_ms() {
            self.state = peer.map_or(PathState::Failing(since_ms), |peer| {
                PathState::Relayed(since_ms, peer)
            });
        }
        begins
    }

    /// Records the result of a direct request. Returns whether this ends relaying.
    pub fn record_result(
        &mut self,
        result: &SendResult,
        is_probe: bool,
        began_ms: u64,
        now_ms: u64,
    ) -> bool {
        let action = decide(result, true);
        let is_retried = matches!(action, Action::Retry { .. } | Action::ConfigFault);
        self.last_failure_ms = is_retried.then_some(now_ms).or(self.last_failure_ms);
        self.is_rate_limited =
            !self.has_tenants && matches!(result, SendResult::Status { code: 429, .. });
        let is_reached = match result {
            SendResult::Status { code: 429, .. } => true,
            // One tenant's wrong credentials do not mean that this node cannot reach the receiver.
            SendResult::Status { code: ..500, .. } if self.has_tenants => true,
            _ => !is_retried,
        };
        if is_reached {
            let before = std::mem::take(&mut self.state);
            let is_doubtful = before != PathState::Direct && !self.may_be_partial_failure;
            self.unconfirmed_probes = match is_probe {
                true => self.unconfirmed_probes + u32::from(is_doubtful),
                false => 0,
            };
            self.last_success_ms = Some(now_ms);
            return matches!(before, PathState::Relayed(..));
        } else if self.last_success_ms <= Some(began_ms) {
            // A probe names no tenant, which alone may cause a status of up to 500. A higher status
            // in response to a probe means that the receiver is down for all tenants.
            let is_partial =
                matches!(result, SendResult::Status { code, .. } if !is_probe || *code <= 500);
            self.may_be_partial_failure = self.has_tenants && is_partial;
            if self.state == PathState::Direct {
                self.state = PathState::Failing(began_ms);
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_pause_while_they_succeed_and_real_requests_fail() {
        let mut path = ReceiverPath::default();
        let success = SendResult::Status {
            code: 204,
            retry_after_ms: None,
            reason: String::new(),
            written: None,
        };
        for _ in 0..MISLEADING_PROBES_MAX {
            path.record_result(&SendResult::TimedOut, false, 0, 0);
            assert!(path.is_unreachable() && path.set_relay_peer(Some("peer".into())));
            assert!(path.may_probe(0));
            assert!(path.record_result(&success, true, 0, 0));
        }
        assert!(!path.may_probe(0));
        assert!(path.may_probe(PROBE_PAUSE_MS));
        path.record_result(&success, false, 0, 0);
        assert!(path.may_probe(0));
    }
}
