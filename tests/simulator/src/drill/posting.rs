//! Carries requests to the receiver, directly or through a peer, and the responses back.

use super::node::Process;
use super::open_wal::Posted;
use super::plan::{Kind, Outage};
use super::setup::address_of;
use super::{Drill, Ms, STEP_MS, now};
use crate::network::NodeId;
use ringscrape_remote_write::SendResult;
use ringscrape_remote_write::post::PosterReply;
use std::sync::Arc;

/// How long a peer that does not respond holds up a request that was sent through it.
const RELAY_TIMEOUT_MS: Ms = 5_000;

/// A request on its way. It arrives even if its process ends meanwhile.
pub(super) struct Flight {
    from: Process,
    posted: Posted,
    through: Option<Arc<str>>,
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
            _ if self.step_ms > STEP_MS => 0,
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

    /// Whether a node's adopted WALs miss this step. In a calm outage they only repeat requests.
    pub(super) fn rests(&self, id: NodeId) -> bool {
        self.step_ms > STEP_MS
            && self.now_ms % 20_000 != 0
            && self.nodes[id]
                .links
                .values()
                .all(|way| way.is_unreachable())
    }

    /// Lets a node's WALs write and send what is due.
    pub(super) fn send(&mut self, id: NodeId) {
        let mut posted = Vec::new();
        let count = if self.rests(id) { 1 } else { usize::MAX };
        for wal in self.nodes[id].wals.values_mut().take(count) {
            wal.turn(self.now_ms);
            posted.extend(wal.take_posted());
        }
        posted.into_iter().for_each(|posted| self.post(id, posted));
    }

    fn post(&mut self, id: NodeId, posted: Posted) {
        let due_ms = self.now_ms + self.flight_ms();
        let node = &self.nodes[id];
        self.flights.push(Flight {
            from: node.process(),
            through: node
                .links
                .get(&posted.endpoint.identity)
                .and_then(|link| link.relay_peer()),
            posted,
            began_ms: self.now_ms,
            due_ms,
            result: None,
        });
    }

    /// Moves the requests and responses that are due in this step, and those that follow from them.
    pub(super) fn carry_requests(&mut self) {
        let now_ms = self.now_ms;
        while let Some(index) = self
            .flights
            .iter()
            .position(|flight| flight.due_ms <= now_ms)
        {
            let mut flight = self.flights.remove(index);
            let Some(result) = flight.result.take() else {
                flight.due_ms = now_ms + self.flight_ms();
                flight.result = Some(self.arrive(&mut flight));
                self.flights.push(flight);
                continue;
            };
            flight.posted.respond(PosterReply::Ended {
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
        let endpoint = &flight.posted.endpoint;
        let sent = &flight.posted.outgoing;
        let id = flight.from.0;
        let through = flight.through.as_ref();
        let Some(poster) = through.map_or(Some(id), |peer| self.reached(id, peer)) else {
            return SendResult::Failed("the peer cannot be reached".to_owned());
        };
        if through.is_some() && !self.nodes[poster].is_up() {
            flight.due_ms += RELAY_TIMEOUT_MS;
            return SendResult::Failed("the peer does not respond".to_owned());
        }
        let (store, url) = address_of(&endpoint.url);
        let failure = self.failure(poster, (store, url), sent.tenant.as_deref());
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
        let result = match self.loses_response(poster) {
            true => SendResult::Failed("connection reset".to_owned()),
            false => result,
        };
        if through.is_some() || self.nodes[poster].process() == flight.from {
            self.note_result(poster, &endpoint.identity, &result, false);
        }
        result
    }

    /// Sends a request without samples, to learn whether the receiver still fails.
    pub(super) fn probe_receiver(&mut self, id: NodeId, identity: &str, url: &str) {
        if self.nodes[id].links[identity].may_probe(now(self.now_ms).monotonic_ms) {
            let failure = self.failure(id, address_of(url), None);
            self.note_result(id, identity, &failure.unwrap_or(status(204, "")), true);
        }
    }

    /// The result of a request from node `id`, if an outage affects it.
    fn failure(&self, id: NodeId, to: (usize, usize), tenant: Option<&str>) -> Option<SendResult> {
        let unreached = || SendResult::Unreached("connection refused".to_owned());
        if self.fault(Kind::ReceiverOne, id).is_some() {
            return Some(unreached());
        }
        let outage = self.fault(Kind::ReceiverAll, id);
        let outage = outage.filter(|fault| fault.affects(&self.setup, to, tenant))?;
        Some(match outage.outage() {
            Outage::Unreached if outage.affects(&self.setup, to, None) => unreached(),
            Outage::Unreached | Outage::RateLimited => status(429, "too many requests"),
            Outage::Unavailable => status(503, "unavailable"),
        })
    }

    /// Whether a response on its way to node `id` is lost.
    pub(super) fn loses_response(&mut self, id: NodeId) -> bool {
        self.fault(Kind::LostResponses, id).is_some() && self.random.chance(0.3)
    }

    fn note_result(&mut self, id: NodeId, identity: &str, result: &SendResult, is_probe: bool) {
        if let Some(link) = self.nodes[id].links.get_mut(identity) {
            let now_ms = now(self.now_ms).monotonic_ms;
            link.record_result(result, is_probe, now_ms, now_ms);
        }
    }
}
