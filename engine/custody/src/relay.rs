//! Tracks whether a receiver answers this node, and which peer relays while it does not.

use ringscrape_cluster::fitness::ReceiverReport;
use ringscrape_config::{Endpoint, endpoint_hash};
use ringscrape_remote_write::SendResult;
use ringscrape_remote_write::internal::{Action, decide};
use std::sync::Arc;

/// A receiver may answer empty requests and still fail real ones, as when large packets are lost.
/// After this many such probes in a row, none is sent for `PROBE_PAUSE_MS`.
const MISLEADING_PROBES_MAX: u32 = 2;
const PROBE_PAUSE_MS: u64 = 120_000;

/// The way to one receiver. Every request consults it, so it is kept apart from
/// [`Custody`](crate::Custody). Its times are monotonic.
#[derive(Debug, Default)]
pub struct Way {
    hash: u64,
    has_tenants: bool,
    stage: Stage,
    /// Whether the latest failure may concern only one tenant, or only probes, which name no
    /// tenant.
    may_be_partial: bool,
    /// Whether the latest answer was a 429 that concerns all samples.
    is_limited: bool,
    worked_ms: Option<u64>,
    /// When a request last failed, if only for one tenant or for a rate limit.
    failed_ms: Option<u64>,
    /// The number of probes that have ended a failure since the last real request succeeded.
    unconfirmed_probes: u32,
}

#[derive(Debug, Default, PartialEq)]
enum Stage {
    #[default]
    Direct,
    /// Every direct request has failed since this time.
    Failing(u64),
    /// The same, and this peer posts the requests.
    Relayed(u64, Arc<str>),
}

impl Way {
    /// A direct way that has not been tried.
    pub fn to(endpoint: &Endpoint) -> Self {
        Self {
            hash: endpoint_hash(endpoint),
            has_tenants: endpoint.routing().tenants.is_some(),
            ..Self::default()
        }
    }

    fn failing_since_ms(&self) -> Option<u64> {
        match self.stage {
            Stage::Direct => None,
            Stage::Failing(since_ms) | Stage::Relayed(since_ms, _) => Some(since_ms),
        }
    }

    /// The peer that posts the requests.
    pub fn through(&self) -> Option<Arc<str>> {
        match &self.stage {
            Stage::Relayed(_, peer) => Some(peer.clone()),
            _ => None,
        }
    }

    /// See [`Custody::set_unreached`](crate::Custody::set_unreached).
    pub fn is_unreached(&self) -> bool {
        matches!(self.stage, Stage::Failing(_)) && !self.may_be_partial || self.is_limited
    }

    /// Whether a request has had to be repeated within this time.
    pub fn has_failed_within(&self, time_ms: u64, now_ms: u64) -> bool {
        self.failed_ms.is_some_and(|at_ms| now_ms < at_ms + time_ms)
    }

    /// What the health checks compare with the peers' ways.
    pub fn report(&self, now_ms: u64) -> ReceiverReport {
        let ms_since = |at_ms| now_ms.saturating_sub(at_ms);
        ReceiverReport {
            hash: self.hash,
            failing_ms: self.failing_since_ms().map(ms_since),
            worked_ms_ago: self.worked_ms.map(ms_since),
        }
    }

    /// Whether a request without samples would tell anything.
    pub fn may_probe(&self, now_ms: u64) -> bool {
        let is_paused = |worked_ms| now_ms < worked_ms + PROBE_PAUSE_MS;
        self.unconfirmed_probes < MISLEADING_PROBES_MAX || !self.worked_ms.is_some_and(is_paused)
    }

    /// Sends through `peer` while direct requests fail. Returns whether relaying begins with that.
    pub fn send_through(&mut self, peer: Option<Arc<str>>) -> bool {
        let begins = matches!(self.stage, Stage::Failing(_)) && peer.is_some();
        if let Some(since_ms) = self.failing_since_ms() {
            self.stage = peer.map_or(Stage::Failing(since_ms), |it| Stage::Relayed(since_ms, it));
        }
        begins
    }

    /// Takes the result of a direct request. Returns whether relaying ends with that.
    pub fn note(
        &mut self,
        result: &SendResult,
        is_probe: bool,
        began_ms: u64,
        now_ms: u64,
    ) -> bool {
        let action = decide(result, true);
        let is_retried = matches!(action, Action::Retry { .. } | Action::ConfigFault);
        self.failed_ms = is_retried.then_some(now_ms).or(self.failed_ms);
        self.is_limited =
            !self.has_tenants && matches!(result, SendResult::Status { code: 429, .. });
        let is_reached = match result {
            SendResult::Status { code: 429, .. } => true,
            // One tenant's wrong credentials say nothing about this node's way to the receiver.
            SendResult::Status { code: ..500, .. } if self.has_tenants => true,
            _ => !is_retried,
        };
        if is_reached {
            let before = std::mem::take(&mut self.stage);
            let is_doubtful = before != Stage::Direct && !self.may_be_partial;
            self.unconfirmed_probes = match is_probe {
                true => self.unconfirmed_probes + u32::from(is_doubtful),
                false => 0,
            };
            self.worked_ms = Some(now_ms);
            return matches!(before, Stage::Relayed(..));
        } else if self.worked_ms <= Some(began_ms) {
            // A receiver may answer 500 to a request without a tenant, but not that it is down.
            let is_partial =
                matches!(result, SendResult::Status { code, .. } if !is_probe || *code <= 500);
            self.may_be_partial = self.has_tenants && is_partial;
            if self.stage == Stage::Direct {
                self.stage = Stage::Failing(began_ms);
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
        let mut way = Way::default();
        let success = SendResult::Status {
            code: 204,
            retry_after_ms: None,
            reason: String::new(),
            written: None,
        };
        for _ in 0..MISLEADING_PROBES_MAX {
            way.note(&SendResult::TimedOut, false, 0, 0);
            assert!(way.is_unreached() && way.send_through(Some("peer".into())));
            assert!(way.may_probe(0));
            assert!(way.note(&success, true, 0, 0));
        }
        assert!(!way.may_probe(0));
        assert!(way.may_probe(PROBE_PAUSE_MS));
        way.note(&success, false, 0, 0);
        assert!(way.may_probe(0));
    }
}
