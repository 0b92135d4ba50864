//! Gives the unsent WALs of a stopping node to its peers, so that its disk can be thrown away.
//!
//! A WAL is discarded only once a peer has it on disk, and every node can learn of that. If
//! anything fails, the WAL stays here. At worst both nodes send it.

use super::{AfterSave, Custody, MemberListPurpose, OWN_WAL, Pending, WalState};
use crate::effects::{Effect, LogEvent, Member, Reply, Ticket};
use crate::marks::fence_id_at;
use crate::protocol::{MovedWal, StopNotice, WalId, WalLocation};
use ringscrape_cluster::Now;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// The most peers that are asked to adopt a WAL.
const OFFERS_MAX: usize = 5;
/// After copying for this long, a node expects to be killed before it is done.
const SLOW_MOVE_MS: u64 = 15_000;

/// The node's own WAL, if it has unsent samples.
#[derive(Debug)]
pub struct OwnWal {
    /// The id that the WAL gets on its adopter: 16 random hexadecimal digits.
    pub id: String,
    /// The targets that stay with this node, such as those of jobs without clustering.
    pub retained_keys: Vec<u64>,
}

/// The progress of a stopping node in giving its WALs to peers.
#[derive(Debug)]
pub(super) struct Departure {
    ticket: Ticket,
    /// The WALs that are still to be moved, each with its id on the adopter. The last one moves
    /// next.
    wals: Vec<(WalId, String)>,
    retained_keys: Vec<u64>,
    have_all_moved: bool,
}

/// The WAL that is being moved to a peer, and the departure that continues afterwards.
#[derive(Debug)]
pub(super) struct WalMove {
    departure: Departure,
    wal: WalId,
    /// The id that the WAL gets on its adopter.
    id: String,
}

/// The step to take once a notice has been broadcast.
#[derive(Debug)]
pub(super) enum AfterBroadcast {
    Nothing,
    Finish(Ticket),
    /// Save this move and discard the local copy of the WAL, if all required nodes have confirmed
    /// the notice.
    DiscardWal(Box<(WalMove, MovedWal)>),
}

impl Custody {
    /// Moves the adopted WALs and the node's own WAL to peers, and tells all nodes what became of
    /// them. The shards must have stopped. The process may exit once the ticket is finished.
    pub fn depart(&mut self, own_wal: Option<OwnWal>, now: Now) -> Ticket {
        self.now = now;
        let ticket = self.new_ticket();
        // The node's own WAL moves last. Its fences may wait for the adopted WALs, so its copy must
        // have their new locations.
        let mut wals = Vec::from_iter(own_wal.iter().map(|wal| (OWN_WAL, wal.id.clone())));
        wals.extend(
            self.wals
                .keys()
                .flatten()
                .map(|id| (Some(id.clone()), id.clone())),
        );
        if wals.is_empty() {
            let node = self.node_name.clone();
            self.broadcast_and_finish(StopNotice::Left { node }, ticket);
            return ticket;
        }
        self.slow_move_ms = Some(now.monotonic_ms + SLOW_MOVE_MS);
        self.move_next_wal(Departure {
            ticket,
            wals,
            retained_keys: own_wal.map(|wal| wal.retained_keys).unwrap_or_default(),
            have_all_moved: true,
        });
        ticket
    }

    /// Tells all nodes that unsent samples stay on this disk, so that they do not take the stop for
    /// a crash.
    pub fn announce_wals_stay(&mut self, now: Now) -> Ticket {
        self.now = now;
        let ticket = self.new_ticket();
        let node = self.node_name.clone();
        self.broadcast_and_finish(StopNotice::Stays { node }, ticket);
        ticket
    }

    /// If copying is slow, logs a warning and tells the peers that the WALs may stay on this disk.
    /// Only the supervisor knows the grace period, so copying goes on until it kills the process.
    pub(super) fn warn_if_slow(&mut self) {
        if self
            .slow_move_ms
            .take_if(|at| *at <= self.now.monotonic_ms)
            .is_some()
        {
            self.effects.push(Effect::Log(LogEvent::SlowWalMove));
            let node = self.node_name.clone();
            self.broadcast_notice(StopNotice::Stays { node }, AfterBroadcast::Nothing);
        }
    }

    pub(super) fn move_next_wal(&mut self, mut departure: Departure) {
        let Some((wal, id)) = departure.wals.pop() else {
            let node = self.node_name.clone();
            self.slow_move_ms = None;
            return match departure.have_all_moved {
                true => self.finish_ticket(departure.ticket, Reply::Done),
                false => self.broadcast_and_finish(StopNotice::Stays { node }, departure.ticket),
            };
        };
        self.list_members(MemberListPurpose::OfferWal(WalMove { departure, wal, id }));
    }

    pub(super) fn choose_adopters(&mut self, wal_move: WalMove, members: &[Member]) {
        let active = members.iter().filter(|member| member.is_active);
        let mut peers = Vec::from_iter(active.take(OFFERS_MAX).map(|member| member.name.clone()));
        // A rollout would otherwise often leave all WALs on one node, and the others idle.
        peers.sort_by_cached_key(|node| self.spare_capacity_rank(node));
        let peers = peers.into_iter().map(|node| (node, false)).collect();
        self.save_fences_then(&wal_move.wal.clone(), AfterSave::OfferWal(wal_move, peers));
    }

    /// Ranks a peer as an adopter, by the notices that this node has received. The fewer WALs it
    /// has adopted, and the more recently it has given one away, the less it has to send and the
    /// higher it ranks.
    fn spare_capacity_rank(&self, node: &str) -> impl Ord + use<> {
        let mut wals = BTreeSet::new();
        let mut emptied_ms = None;
        for (at_ms, notice) in self.notices() {
            if let StopNotice::Moved { from, to } = notice {
                wals.remove(from);
                wals.insert(to);
                emptied_ms = emptied_ms.max((from.node == node).then_some(*at_ms));
            }
        }
        let adopted = wals.iter().filter(|wal| wal.node == node).count();
        (Reverse(adopted), emptied_ms)
    }

    /// Offers the WAL to the last of `peers`. A peer that refuses because it does not have one of
    /// the WAL's endpoints is asked again after all others, with its flag set. It may then adopt
    /// the WAL and just store that endpoint's backlog.
    pub(super) fn offer_wal(&mut self, wal_move: WalMove, mut peers: Vec<(String, bool)>) {
        let Some((node, allows_missing_endpoints)) = peers.pop() else {
            self.effects
                .push(Effect::Log(LogEvent::WalNotAdopted(wal_move.wal.clone())));
            return self.keep_wal(wal_move);
        };
        self.set_file_busy(&wal_move.wal, true);
        let wal = wal_move.wal.clone();
        let id = wal_move.id.clone();
        let to = WalLocation {
            node: node.clone(),
            log: Some(id.clone()),
        };
        let fences = self.wals.get(&wal).map(WalState::to_save);
        let effect = |ticket| Effect::CopyWal {
            fences: fences.unwrap_or_default(),
            ticket,
            wal,
            node,
            id,
            allows_missing_endpoints,
        };
        let pending = Pending::CopyWal {
            wal_move,
            to,
            allows_missing_endpoints,
            peers_left: peers,
        };
        self.start_effect(effect, pending);
    }

    pub(super) fn on_copied(
        &mut self,
        wal_move: WalMove,
        to: WalLocation,
        allows_missing_endpoints: bool,
        mut peers_left: Vec<(String, bool)>,
        reply: &Reply,
    ) {
        self.set_file_busy(&wal_move.wal, false);
        match reply {
            Reply::Done => self.announce_move(wal_move, to),
            Reply::Unsupported if !allows_missing_endpoints => {
                peers_left.insert(0, (to.node, true));
                self.offer_wal(wal_move, peers_left);
            }
            _ => self.offer_wal(wal_move, peers_left),
        }
    }

    fn set_file_busy(&mut self, wal: &WalId, is_busy: bool) {
        if let Some(wal) = self.wals.get_mut(wal) {
            assert_ne!(wal.is_file_busy, is_busy, "BUG: a file has two users");
            wal.is_file_busy = is_busy;
        }
    }

    fn keep_wal(&mut self, mut wal_move: WalMove) {
        wal_move.departure.have_all_moved = false;
        self.save_fences_then(&wal_move.wal, AfterSave::MoveNextWal(wal_move.departure));
    }

    /// Announces that a WAL has moved. A node that misses the notice gets it from its peers, or
    /// from this node after a restart. An older release cannot do that and keeps asking this node,
    /// so if it misses the notice, the WAL stays here too.
    fn announce_move(&mut self, wal_move: WalMove, to: WalLocation) {
        let node = self.node_name.clone();
        let wal = wal_move.wal.clone();
        let from = WalLocation { node, log: wal };
        let at_ms = self.now.unix_ms;
        let moved = MovedWal {
            from: from.clone(),
            to: to.clone(),
            at_ms,
        };
        let then = AfterBroadcast::DiscardWal(Box::new((wal_move, moved)));
        self.broadcast_notice(StopNotice::Moved { from, to }, then);
    }

    fn keep_wal_despite_copy(&mut self, wal_move: WalMove) {
        self.effects.push(Effect::Log(LogEvent::WalMoveUnconfirmed));
        self.keep_wal(wal_move);
    }

    fn save_move(&mut self, wal_move: WalMove, moved: MovedWal) {
        let to = moved.to.clone();
        self.notice_history.record_own_move(moved);
        let moves = self.notice_history.own_moves();
        let effect = |ticket| Effect::SaveMoves(ticket, moves);
        self.start_effect(effect, Pending::SaveMoves(wal_move, to));
    }

    pub(super) fn on_moves_saved(&mut self, wal_move: WalMove, to: WalLocation, reply: &Reply) {
        match reply {
            Reply::Done => self.discard_wal(wal_move, to),
            _ => self.keep_wal_despite_copy(wal_move),
        }
    }

    fn discard_wal(&mut self, WalMove { departure, wal, .. }: WalMove, to: WalLocation) {
        let is_its_move = |moved: &MovedWal| moved.from.log == wal && moved.to == to;
        assert!(
            self.notice_history.own_moves().iter().any(is_its_move),
            "BUG: a WAL is given up before peers can learn where it is"
        );
        if let Some(id) = &wal {
            self.remove_wal(id);
        }
        let effect = |ticket| Effect::DiscardWal(ticket, wal);
        self.start_effect(effect, Pending::DiscardWal(departure, to));
    }

    pub(super) fn on_discarded(&mut self, departure: Departure, to: WalLocation, reply: Reply) {
        if let Reply::Positions(starts) = reply {
            // The adopter takes over the old fences. In the next run, the targets that stay here
            // wait for the adopter as for a crashed node, because it may be long gone by then.
            let id = fence_id_at(self.now.unix_ms);
            let targets = self.group_by_shard(&departure.retained_keys);
            let mut wait = self.new_wait(to, id, targets);
            wait.positions = Some(starts.into());
            wait.record_crash(self.now);
            let wal = self.own_wal_mut();
            (wal.waits, wal.holder_reports) = Default::default();
            if !departure.retained_keys.is_empty() {
                wal.waits.add(wait);
            }
            self.own_wal_mut().bootstraps = Default::default();
        }
        self.save_fences_then(&OWN_WAL, AfterSave::MoveNextWal(departure));
    }

    fn broadcast_and_finish(&mut self, notice: StopNotice, ticket: Ticket) {
        self.broadcast_notice(notice, AfterBroadcast::Finish(ticket));
    }

    /// Sends a notice to all running nodes.
    pub(super) fn broadcast_notice(&mut self, notice: StopNotice, then: AfterBroadcast) {
        self.list_members(MemberListPurpose::BroadcastNotice(notice, then));
    }

    pub(super) fn broadcast_to_members(
        &mut self,
        notice: StopNotice,
        members: Option<Vec<Member>>,
        then: AfterBroadcast,
    ) {
        let running = members.iter().flatten().filter(|member| member.is_running);
        let mut nodes = BTreeSet::from_iter(running.clone().map(|member| member.name.clone()));
        let older = running.filter(|member| member.is_active && !member.sends_notices);
        let mut required_nodes = BTreeSet::from_iter(older.map(|member| member.name.clone()));
        // The adopter is always included. It has just responded, even if it stalled during the copy
        // and was declared dead.
        if let StopNotice::Moved { to, .. } = &notice {
            nodes.insert(to.node.clone());
            required_nodes.insert(to.node.clone());
        }
        self.receive_notice(notice.clone());
        let required_nodes = members.is_some().then_some(required_nodes);
        let effect = |ticket| Effect::BroadcastNotice(ticket, nodes.into_iter().collect(), notice);
        self.start_effect(
            effect,
            Pending::BroadcastNotice {
                required_nodes,
                then,
            },
        );
    }

    pub(super) fn on_broadcast_done(
        &mut self,
        required_nodes: Option<BTreeSet<String>>,
        then: AfterBroadcast,
        reply: Reply,
    ) {
        match then {
            AfterBroadcast::Nothing => {}
            AfterBroadcast::Finish(ticket) => self.finish_ticket(ticket, Reply::Done),
            AfterBroadcast::DiscardWal(both) => {
                let (wal_move, moved) = *both;
                match (required_nodes, reply) {
                    (Some(required_nodes), Reply::NoticeConfirmed(confirmed))
                        if required_nodes.is_subset(&confirmed) =>
                    {
                        self.save_move(wal_move, moved);
                    }
                    _ => self.keep_wal_despite_copy(wal_move),
                }
            }
        }
    }
}
