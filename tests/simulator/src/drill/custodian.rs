//! Runs each node's real `Custody`: carries out its effects on the WALs, the disk and the peers.
//! The shards and a working disk respond at once. Messages about targets take less than a step, and
//! the others longer.

use super::limits::Limit;
use super::node::{Phase, Process, id_of};
use super::plan::Kind;
use super::{Drill, Ms, SECOND, STEP_MS, now};
use crate::network::NodeId;
use ringscrape_cluster::Now;
use ringscrape_custody::{
    Custody, Effect, HandoverKind, IncomingHandover, LogEvent, Member, PeerRequest, Reply,
    SavedFences, ShardRequest, StopNotice, Ticket, WalId, handover_id,
};
use ringscrape_wal::handover;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const RESPONSE_TIMEOUT_MS: Ms = 5 * SECOND;
/// The same for a watch, once the peer has it.
const WATCH_TIMEOUT_MS: Ms = 15 * SECOND;
/// The same for connecting to a host that swallows connections.
const CONNECT_TIMEOUT_MS: Ms = 2 * SECOND;
/// The same for requests about targets.
const BRIEF_TIMEOUT_MS: Ms = 2 * SECOND;

/// What a request costs each end, and by what factor that grows on a throttled node.
const REQUEST_US: i64 = 750;
const THROTTLING: i64 = 30;

/// What a process has under way for its `Custody`.
#[derive(Default)]
pub(super) struct Errands {
    /// Each with the time at which it arrives.
    inbox: Vec<(Ms, Input)>,
    /// The requests to peers, each with the time at which it fails, and the reply then.
    asked: BTreeMap<Ticket, (Ms, Reply)>,
    /// The requests of peers, each with who asked it under which ticket.
    askers: BTreeMap<Ticket, (Process, Ticket)>,
    /// For the story: what each fence was last said to wait for.
    told: BTreeMap<u64, Arc<[String]>>,
}

enum Input {
    Request(Option<(Process, Ticket)>, PeerRequest),
    Arrival((Process, Ticket), IncomingHandover),
    Lend((Process, Ticket), Vec<(u64, String)>),
    Settle,
    /// A hung disk gets to this effect.
    Retry(Effect),
    Response(Ticket, Reply),
    /// The outcome of another effect.
    Reply(Ticket, Reply),
    /// The node's notice reaches these peers.
    Told(Ticket, Vec<String>, StopNotice),
    /// The last part of a WAL reaches a peer, which is to have it under this id.
    Copied(Ticket, (WalId, SavedFences), Process, String),
}

fn arrival(sender: &str, passage: HandoverKind, bytes: &[u8]) -> IncomingHandover {
    let scrapes = handover::decode(bytes).expect("a handover is damaged");
    IncomingHandover {
        sender: sender.to_owned(),
        id: handover_id(bytes),
        kind: passage,
        scrapes: scrapes.into_iter().map(Arc::new).collect(),
    }
}

impl Drill {
    /// Calls a method of a node's `Custody`, and carries out what follows from it.
    pub(super) fn on_custody<T>(
        &mut self,
        id: NodeId,
        call: impl FnOnce(&mut Custody, Now) -> T,
    ) -> T {
        let result = call(&mut self.nodes[id].custody, now(self.now_ms));
        self.carry_out(id);
        result
    }

    /// Gives a node's `Custody` the time and the messages that have arrived.
    pub(super) fn tend_custody(&mut self, id: NodeId) {
        self.take_inputs(id);
        let now_ms = self.now_ms;
        let asked = &mut self.nodes[id].errands.asked;
        for (ticket, (_, reply)) in
            Vec::from_iter(asked.extract_if(.., |_, pending| pending.0 <= now_ms))
        {
            self.reply(id, ticket, reply);
        }
        let due_ms = self.nodes[id].custody.due_ms();
        if due_ms.is_some_and(|at_ms| at_ms <= now(now_ms).monotonic_ms) {
            self.on_custody(id, Custody::tick);
        }
    }

    /// Delivers the messages that take less than a step, and those that follow from them.
    pub(super) fn carry_messages(&mut self) {
        while (0..self.nodes.len()).any(|id| self.nodes[id].is_up() && self.take_inputs(id)) {}
    }

    /// Returns whether there were any.
    fn take_inputs(&mut self, id: NodeId) -> bool {
        let now_ms = self.now_ms;
        let errands = &mut self.nodes[id].errands;
        let arrived = Vec::from_iter(errands.inbox.extract_if(.., |(at_ms, _)| *at_ms <= now_ms));
        let has_any = !arrived.is_empty();
        arrived
            .into_iter()
            .for_each(|(_, input)| self.take_input(id, input));
        has_any
    }

    /// Sends a request of node `id`, which gets the reply `failure` unless `peer` responds in time.
    fn ask(&mut self, id: NodeId, peer: &str, (ticket, failure): (Ticket, Reply), input: Input) {
        let until_ms = self.now_ms
            + match input {
                Input::Lend(..) => BRIEF_TIMEOUT_MS,
                _ => RESPONSE_TIMEOUT_MS,
            };
        self.nodes[id]
            .errands
            .asked
            .insert(ticket, (until_ms, failure));
        // A node knows no addresses before it has joined.
        let reached = self
            .reached(id, peer)
            .filter(|_| self.nodes[id].state.digest() != 0);
        let busy_ms = self.charge(id, reached);
        let host = id_of(peer);
        match reached {
            Some(peer) => self.deliver_after(self.nodes[peer].process(), input, busy_ms),
            None if self.nodes[host].is_host_gone || self.is_cut(id, host) => {
                let asked = self.nodes[id].errands.asked.entry(ticket);
                asked.and_modify(|asked| asked.0 = self.now_ms + CONNECT_TIMEOUT_MS);
            }
            None => self.refuse((self.nodes[id].process(), ticket)),
        }
    }

    /// Counts a request of node `id`, and charges it to both ends. Returns for how many whole steps
    /// it waits for their CPUs.
    pub(super) fn charge(&mut self, id: NodeId, peer: Option<NodeId>) -> Ms {
        self.requests[id] += 1;
        let now_us = self.now_ms * 1_000;
        let mut busy_us = 0;
        for end in [id].into_iter().chain(peer) {
            let factor = self.fault(Kind::Throttled, end).map_or(1, |_| THROTTLING);
            let until_us = &mut self.nodes[end].busy_until_us;
            *until_us = now_us.max(*until_us) + factor * REQUEST_US;
            busy_us += *until_us - now_us;
        }
        busy_us / 1_000 / STEP_MS * STEP_MS
    }

    fn refuse(&mut self, (requester, ticket): (Process, Ticket)) {
        self.deliver(requester, Input::Response(ticket, Reply::Failed));
    }

    /// Resets the streams on which peers wait for a process that has ended.
    pub(super) fn reset_streams(&mut self, id: NodeId) {
        for requester in std::mem::take(&mut self.nodes[id].errands.askers).into_values() {
            if !self.nodes[id].is_host_gone && !self.is_cut(id, requester.0.0) {
                self.refuse(requester);
            }
        }
    }

    fn reply(&mut self, id: NodeId, ticket: Ticket, reply: Reply) {
        self.on_custody(id, |custody, now| custody.reply(ticket, reply, now));
    }

    fn deliver(&mut self, to: Process, input: Input) {
        self.deliver_after(to, input, 0);
    }

    fn deliver_after(&mut self, to: Process, input: Input, busy_ms: Ms) {
        let delay_ms = match input {
            Input::Response(..) if self.loses_response(to.0) => return,
            Input::Arrival(..) | Input::Lend(..) | Input::Settle => 0,
            Input::Response(_, Reply::Done | Reply::LentTargets(_)) => 0,
            _ => self.delay_ms(),
        };
        let at_ms = self.now_ms + busy_ms + delay_ms;
        let node = &mut self.nodes[to.0];
        if node.process() == to {
            node.errands.inbox.push((at_ms, input));
        }
    }

    fn take_input(&mut self, id: NodeId, input: Input) {
        let node = &mut self.nodes[id];
        match input {
            // These need the control loop.
            Input::Arrival(requester, _) | Input::Lend(requester, _) if !node.is_serving() => {
                self.refuse(requester)
            }
            Input::Settle if !node.is_serving() => {}
            Input::Settle => self.settle(id),
            Input::Arrival(requester, arrival) => {
                let tickets = self.take_over(id, arrival).into_iter();
                self.nodes[id]
                    .errands
                    .askers
                    .extend(tickets.map(|ticket| (ticket, requester)));
                self.carry_out(id);
            }
            Input::Lend((requester, ticket), targets) => self.deliver(
                requester,
                Input::Response(ticket, Reply::LentTargets(self.lend(id, targets))),
            ),
            Input::Retry(effect) => {
                if let Some((ticket, reply)) = self.begin(id, effect) {
                    self.reply(id, ticket, reply);
                }
            }
            Input::Request(requester, request) => {
                if let (Some((requester, ticket)), PeerRequest::Watch(_)) = (requester, &request) {
                    let errands = &mut self.nodes[requester.0].errands;
                    let until_ms = self.now_ms + WATCH_TIMEOUT_MS;
                    errands
                        .asked
                        .entry(ticket)
                        .and_modify(|asked| asked.0 = until_ms);
                }
                let node = &mut self.nodes[id];
                let ticket = node.custody.respond(request, now(self.now_ms));
                node.errands
                    .askers
                    .extend(requester.map(|requester| (ticket, requester)));
                self.carry_out(id);
            }
            Input::Response(ticket, reply) => match (node.errands.asked.remove(&ticket), reply) {
                (Some((_, reply)), Reply::Failed) | (Some(_), reply) => {
                    self.reply(id, ticket, reply)
                }
                (None, _) => {}
            },
            Input::Reply(ticket, reply) => self.reply(id, ticket, reply),
            Input::Told(ticket, peers, notice) => self.tell(id, ticket, peers, &notice),
            Input::Copied(ticket, (wal, fences), peer, new_id) => {
                let reply = match self.nodes[peer.0].process() == peer {
                    true => self.commit_wal(id, &wal, fences, peer.0, new_id),
                    false => Reply::Failed,
                };
                self.deliver(self.nodes[id].process(), Input::Reply(ticket, reply));
            }
        }
    }

    /// A paused peer hears the notice later, but does not confirm it in time.
    fn tell(&mut self, id: NodeId, ticket: Ticket, peers: Vec<String>, notice: &StopNotice) {
        let mut told = BTreeSet::new();
        let mut over_ms = self.now_ms + self.delay_ms();
        for peer_name in peers {
            let peer = self.reached(id, &peer_name);
            over_ms = over_ms.max(self.now_ms + self.charge(id, peer));
            let Some(peer) = peer else {
                continue;
            };
            let hear = Input::Request(None, PeerRequest::Notify(notice.clone()));
            if self.nodes[peer].is_up() {
                self.take_input(peer, hear);
                told.insert(peer_name);
            } else if self.nodes[peer].paused_ms.is_some() {
                self.deliver(self.nodes[peer].process(), hear);
                over_ms = self.now_ms + RESPONSE_TIMEOUT_MS;
            }
        }
        let reply = Input::Reply(ticket, Reply::NoticeConfirmed(told));
        self.nodes[id].errands.inbox.push((over_ms, reply));
    }

    pub(super) fn carry_out(&mut self, id: NodeId) {
        let mut effects = self.nodes[id].custody.take_effects();
        while !effects.is_empty() {
            // All effects so far come before those that follow from their replies.
            let replies = Vec::from_iter(
                effects
                    .into_iter()
                    .filter_map(|effect| self.begin(id, effect)),
            );
            for (ticket, reply) in replies {
                self.nodes[id]
                    .custody
                    .reply(ticket, reply, now(self.now_ms));
            }
            effects = self.nodes[id].custody.take_effects();
        }
    }

    /// Begins an effect, and returns its reply if that is there at once.
    fn begin(&mut self, id: NodeId, effect: Effect) -> Option<(Ticket, Reply)> {
        self.tell_story(id, &effect);
        let hang = self.fault(Kind::HungDisk, id);
        let is_full = self.is_disk_full(id);
        let node = &mut self.nodes[id];
        let me = node.process();
        match effect {
            Effect::AskShards(ticket, wal, request) => {
                let is_here = |key| wal.is_none() && node.shard.is_scraped_here(key, self.now_ms);
                let open = node.wals.get_mut(&wal);
                let reply = open.and_then(|open| open.respond(&request, &is_here, self.now_ms));
                return Some((ticket, reply.unwrap_or(Reply::Failed)));
            }
            Effect::OpenFence(wal, fence, opening) => {
                node.wals
                    .get_mut(&wal)?
                    .release(fence, &opening.unacknowledged(), self.now_ms)
            }
            Effect::AskPeer(ticket, peer, request) => {
                let input = Input::Request(Some((me, ticket)), request);
                self.ask(id, &peer, (ticket, Reply::Failed), input);
            }
            Effect::CancelRequest(ticket) => {
                return node
                    .errands
                    .asked
                    .remove(&ticket)
                    .map(|(_, reply)| (ticket, reply));
            }
            Effect::NotifyShards(..)
            | Effect::SendHandover(..)
            | Effect::BorrowTargets(..)
            | Effect::AskOwners(..)
            | Effect::ResolveUnclaimed => self.begin_for_targets(id, effect),
            Effect::SaveFences(..) | Effect::SaveMoves(..) if let Some(hang) = hang => {
                node.errands.inbox.push((hang.to_ms, Input::Retry(effect)))
            }
            Effect::BroadcastNotice(ticket, peers, notice) => {
                self.deliver(me, Input::Told(ticket, peers, notice))
            }
            Effect::ListMembers(ticket) => return Some((ticket, Reply::Members(self.members(id)))),
            Effect::SaveFences(ticket, ..) | Effect::SaveMoves(ticket, _) if is_full => {
                return Some((ticket, Reply::Failed));
            }
            Effect::SaveFences(ticket, wal, fences) => {
                if let Some(folder) = node.volume.folders.get_mut(&wal) {
                    folder.fences = fences;
                }
                return Some((ticket, Reply::Done));
            }
            Effect::SaveMoves(ticket, moves) => {
                node.volume.moves = moves;
                return Some((ticket, Reply::Done));
            }
            Effect::CopyWal {
                ticket,
                wal,
                node: peer,
                id: new_id,
                fences,
                allows_missing_endpoints: may_keep,
            } => {
                let Some(peer) = self
                    .reached(id, &peer)
                    .map(|peer_id| self.nodes[peer_id].process())
                else {
                    return Some((ticket, Reply::Failed));
                };
                let copied = match self.offer_wal(id, peer.0, &new_id, may_keep) {
                    Some(refusal) => Input::Reply(ticket, refusal),
                    None => Input::Copied(ticket, (wal, fences), peer, new_id),
                };
                let at_ms = self.now_ms + 4 * self.delay_ms() + self.long.copy_ms;
                self.nodes[id].errands.inbox.push((at_ms, copied));
            }
            Effect::DiscardWal(ticket, wal) => return Some((ticket, self.discard_wal(id, &wal))),
            Effect::Finished(ticket, _) if node.phase == Phase::Departing(Some(ticket)) => {
                node.phase = Phase::Departing(None);
            }
            Effect::Finished(ticket, reply) => {
                let (requester, ticket) = node.errands.askers.remove(&ticket)?;
                if node
                    .errands
                    .askers
                    .values()
                    .all(|waiter| *waiter != (requester, ticket))
                    && !self.is_cut(id, requester.0)
                {
                    self.deliver(requester, Input::Response(ticket, reply));
                }
            }
            Effect::Log(LogEvent::WalNotAdopted(wal)) => {
                node.not_adopted.push(wal);
                self.check_not_adopted(id);
            }
            Effect::Log(LogEvent::WalMoveUnconfirmed) if is_full => {
                self.books.keep_moving_wals(id, Limit::KeptOnFullDisk);
            }
            Effect::Log(LogEvent::WalMoveUnconfirmed) if !self.kills.is_empty() => {
                self.books.keep_moving_wals(id, Limit::KilledInMove);
            }
            Effect::DeletePartialWal(_) | Effect::Log(_) => {}
        }
        None
    }

    fn begin_for_targets(&mut self, id: NodeId, effect: Effect) {
        let me = self.nodes[id].process();
        match effect {
            Effect::NotifyShards(news, scrapes) => self.tell_shard(id, news, scrapes),
            Effect::SendHandover(ticket, peer, passage, bytes) => {
                let arrival = arrival(&self.nodes[id].name, passage, &bytes);
                let failure = (ticket, Reply::Undelivered(String::new()));
                self.ask(id, &peer, failure, Input::Arrival((me, ticket), arrival));
            }
            Effect::BorrowTargets(ticket, peer, targets) => self.ask(
                id,
                &peer,
                (ticket, Reply::Failed),
                Input::Lend((me, ticket), targets),
            ),
            Effect::AskOwners(ticket, peers, targets) => {
                let peers = peers.iter().map(|name| self.reached(id, name));
                let is_slow = peers
                    .clone()
                    .flatten()
                    .any(|peer_id| !self.nodes[peer_id].is_up());
                let peers = Vec::from_iter(
                    peers.map(|peer| peer.filter(|peer_id| self.nodes[*peer_id].is_serving())),
                );
                let busy_ms = peers.iter().map(|peer| self.charge(id, *peer)).max();
                let reply = Input::Reply(ticket, Reply::Owners(self.owners(id, &peers, &targets)));
                let at_ms = self.now_ms
                    + if is_slow {
                        BRIEF_TIMEOUT_MS
                    } else {
                        busy_ms.unwrap_or(0)
                    };
                self.nodes[id].errands.inbox.push((at_ms, reply));
            }
            Effect::ResolveUnclaimed => self.deliver(me, Input::Settle),
            other => unreachable!("{other:?}"),
        }
    }

    /// Notes the effects that change something.
    fn tell_story(&mut self, id: NodeId, effect: &Effect) {
        match effect {
            _ if self.story.is_none() => {}
            Effect::SaveFences(_, wal, fences) => {
                let file = serde_json::json!(fences);
                let counts = file.as_object().into_iter().flatten();
                let counts = counts.map(|(node, all)| (node, all.as_array().map_or(0, Vec::len)));
                let counts = BTreeMap::from_iter(counts);
                self.note(id, format_args!("waits in {wal:?} for {counts:?}"));
            }
            Effect::AskShards(_, wal, ShardRequest::CloseFence { fence, targets, .. }) => {
                let keys = Vec::from_iter(targets.iter().flat_map(|keys| keys.iter()));
                let source = format!("{:?}", self.nodes[id].custody.wals_awaited_by(*fence));
                self.note(
                    id,
                    format_args!("closes {fence} in {wal:?} behind {source} for {keys:x?}"),
                );
            }
            Effect::CopyWal {
                wal,
                node,
                id: as_id,
                ..
            } => self.note(id, format_args!("copies {wal:?} to {node} as {as_id}")),
            Effect::OpenFence(wal, fence, opening) => {
                let unacknowledged = &opening.unacknowledged();
                let node = &mut self.nodes[id];
                if node
                    .errands
                    .told
                    .insert(*fence, unacknowledged.clone())
                    .as_ref()
                    != Some(unacknowledged)
                {
                    self.note(
                        id,
                        format_args!("opens {fence} in {wal:?} but for {unacknowledged:?}"),
                    );
                }
            }
            Effect::Finished(_, Reply::Status(_))
            | Effect::BroadcastNotice(..)
            | Effect::Log(_) => {
                self.note(id, format_args!("{effect:?}"));
            }
            _ => {}
        }
    }

    fn members(&mut self, id: NodeId) -> Vec<Member> {
        let describe = |(name, is_active)| Member {
            name,
            is_running: true,
            is_active,
            sends_notices: true,
        };
        self.running(id).into_iter().map(describe).collect()
    }
}
