//! Carries requests to the receiver, directly or through a peer, and the responses back.

use super::node::Process;
use super::open_log::Posted;
use super::plan::{Kind, Outage};
use super::setup::address_of;
use super::{Drill, Ms, STEP_MS};
use crate::network::NodeId;
use ringscrape_remote_write::SendResult;
use ringscrape_remote_write::post::PosterReply;

/// How long a peer that does not answer holds up a request that was sent through it.
const RELAY_TIMEOUT_MS: Ms = 5_000;

/// The results of direct requests to one endpoint, and the peer that is used instead.
#[derive(Debug, Default)]
pub(super) struct Link {
    pub(super) hash: u64,
    pub(super) failing_since_ms: Option<Ms>,
    /// When a request last had to be repeated.
    pub(super) failed_ms: Option<Ms>,
    /// Whether the latest failure may concern only one tenant.
    pub(super) may_be_partial: bool,
    pub(super) worked_ms: Option<Ms>,
    pub(super) through: Option<NodeId>,
}

impl Link {
    pub(super) fn is_unreached(&self) -> bool {
        self.failing_since_ms.is_some() && self.through.is_none() && !self.may_be_partial
    }
}

/// A request on its way. It arrives even if its process ends meanwhile.
pub(super) struct Flight {
    from: Process,
    posted: Posted,
    through: Option<NodeId>,
    began_ms: Ms,
    due_ms: Ms,
    /// The response, on the way back.
    result: Option<SendResult>,
}

fn status(code: u16, text: &str) -> SendResult {
    SendResult::Status {
        code,
        retry_after_ms: None,
        reason: text.to_owned(),
        written: None,
    }
}

impl Drill {
    /// The time that a message between nodes takes: mostly until the next step, and sometimes much
    /// longer.
    pub(super) fn delay_ms(&mut self) -> Ms {
        match self.random.below(50) {
            0 => STEP_MS * self.random.between(2, 10) as Ms,
            _ => STEP_MS,
        }
    }

    /// The time that a request or a response takes: mostly less than a step.
    fn flight_ms(&mut self) -> Ms {
        match self.random.chance(0.85) {
            true => 0,
            false => self.delay_ms(),
        }
    }

    /// Lets a node's logs write and send what is due.
    pub(super) fn send(&mut self, id: NodeId) {
        let mut posted = Vec::new();
        for log in self.nodes[id].logs.values_mut() {
            log.turn(self.now_ms);
            posted.extend(log.take_posted());
        }
        posted.into_iter().for_each(|one| self.post(id, one));
    }

    fn post(&mut self, id: NodeId, posted: Posted) {
        let (due_ms, node) = (self.now_ms + self.flight_ms(), &self.nodes[id]);
        self.flights.push(Flight {
            from: node.process(),
            through: (node.links.get(&posted.endpoint.identity)).and_then(|link| link.through),
            posted,
            began_ms: self.now_ms,
            due_ms,
            result: None,
        });
    }

    /// Moves the requests and responses that are due in this step, and those that follow from them.
    pub(super) fn carry_requests(&mut self) {
        let now_ms = self.now_ms;
        while let Some(index) = self.flights.iter().position(|one| one.due_ms <= now_ms) {
            let mut flight = self.flights.remove(index);
            let Some(result) = flight.result.take() else {
                flight.due_ms = now_ms + self.flight_ms();
                flight.result = Some(self.arrive(&mut flight));
                self.flights.push(flight);
                continue;
            };
            flight.posted.answer(PosterReply::Ended {
                id: flight.posted.outgoing.request.id,
                result,
                elapsed_us: now_ms.abs_diff(flight.began_ms) * 1_000,
            });
            if self.nodes[flight.from.0].is_up() {
                self.send(flight.from.0);
            }
        }
    }

    fn arrive(&mut self, flight: &mut Flight) -> SendResult {
        let (endpoint, sent) = (&flight.posted.endpoint, &flight.posted.outgoing);
        let poster = flight.through.unwrap_or(flight.from.0);
        if flight.through.is_some() && !self.nodes[poster].is_up() {
            if self.nodes[poster].paused_ms.is_some() {
                flight.due_ms += RELAY_TIMEOUT_MS;
            }
            return SendResult::Failed("the peer does not answer".to_owned());
        }
        let (store, url) = address_of(&endpoint.url);
        let failure = self.failure(poster, (store, url), sent.tenant.as_deref());
        if flight.through.is_some() || self.nodes[poster].process() == flight.from {
            self.note_result(poster, &endpoint.identity, failure.as_ref());
        }
        let result = failure.unwrap_or_else(|| {
            let taken = match &mut self.database {
                Some(database) => database.take(url, sent),
                None => self.stores[store].take(url, sent, self.now_ms),
            };
            taken.map_or_else(|text| status(400, text), |()| status(204, ""))
        });
        if let SendResult::Status { code: 400, .. } = result {
            let count = sent.request.samples;
            self.note(flight.from.0, format_args!("has {count} samples refused"));
        }
        result
    }

    /// Sends a request without samples, to learn whether the receiver still fails.
    pub(super) fn probe_receiver(&mut self, id: NodeId, identity: &str, url: &str) {
        let failure = self.failure(id, address_of(url), None);
        self.note_result(id, identity, failure.as_ref());
    }

    /// The result of a request from node `id`, if an outage affects it.
    fn failure(&self, id: NodeId, to: (usize, usize), tenant: Option<&str>) -> Option<SendResult> {
        let unreached = || SendResult::Unreached("connection refused".to_owned());
        if self.fault(Kind::ReceiverOne, id).is_some() {
            return Some(unreached());
        }
        let outage = self.fault(Kind::ReceiverAll, id);
        let outage = outage.filter(|one| one.affects(&self.setup, to, tenant))?;
        Some(match outage.outage() {
            Outage::Unreached if outage.affects(&self.setup, to, None) => unreached(),
            Outage::Unreached | Outage::RateLimited => status(429, "too many requests"),
            Outage::Unavailable => status(503, "unavailable"),
        })
    }

    fn note_result(&mut self, id: NodeId, identity: &str, failure: Option<&SendResult>) {
        let mut endpoints = self.nodes[id].endpoints.iter();
        let has_tenants =
            endpoints.any(|it| it.identity == identity && it.routing().tenants.is_some());
        let Some(link) = self.nodes[id].links.get_mut(identity) else {
            return;
        };
        link.failed_ms = failure.map(|_| self.now_ms).or(link.failed_ms);
        if let None | Some(SendResult::Status { code: 429, .. }) = failure {
            (link.failing_since_ms, link.through) = (None, None);
            link.worked_ms = Some(self.now_ms);
        } else {
            link.failing_since_ms.get_or_insert(self.now_ms);
            link.may_be_partial = has_tenants && matches!(failure, Some(SendResult::Status { .. }));
        }
    }
}
