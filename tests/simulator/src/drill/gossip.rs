//! Carries the messages between the nodes' real `State`s, and models the failure detector. The
//! network loses some exchanges, and delays none.

use super::node::{DETECTION_MS, Phase, id_of};
use super::plan::Kind;
use super::{Drill, Ms, now};
use crate::network::NodeId;
use ringscrape_cluster::state::{Event, MemberState};
use ringscrape_custody::Custody;

/// How often a node probes a peer, and tries its join addresses.
const PROBE_MS: Ms = DETECTION_MS / 4;
/// While the table of a large cluster changes, a node sends so many more datagrams, this often.
const SPREAD_PEERS: usize = 3;
const SPREAD_MS: Ms = 200;
/// How many join addresses a node tries at once.
const JOIN_PEERS: usize = 6;
/// How long a node that had peers looks for them before it bootstraps a cluster.
const BOOTSTRAP_MS: Ms = 30_000;
/// The same for a node with a new disk.
const FIRST_NODE_MS: Ms = 2_000;
/// The share of table exchanges that fail.
const LOSS: f64 = 0.05;
/// An inactive member counts as running if it was heard from within this time.
const HEARD_MS: Ms = 30_000;

impl Drill {
    pub(super) fn gossip(&mut self, id: NodeId) {
        let now = now(self.now_ms);
        let node = &mut self.nodes[id];
        if node.state.next_due_ms() <= now.monotonic_ms {
            node.state.tick(now);
            node.has_news = true;
        }
        if node.state.may_gossip() {
            node.spoke = Some((node.state.incarnation(), self.now_ms));
        }
        let age_ms = self.now_ms - node.started_ms;
        if age_ms % PROBE_MS < self.step_ms {
            let others = self.nodes.len() - 1;
            let peer = (id + 1 + (age_ms / PROBE_MS) as usize % others) % self.nodes.len();
            match self.nodes[id].state.digest() {
                0 => self.join(id),
                _ => self.probe(id, peer),
            }
        }
        if age_ms % SPREAD_MS < self.step_ms && self.nodes[id].state.is_spreading(now) {
            for peer in self.some_peers(SPREAD_PEERS) {
                self.ping(id, peer);
            }
        }
        if std::mem::take(&mut self.nodes[id].has_news) {
            for (name, _) in self.nodes[id].state.to_exchange_with(now) {
                if let Some(peer) = self.reached(id, &name) {
                    self.exchange(id, peer);
                }
            }
        }
        self.take_events(id);
    }

    /// So many nodes by chance, or all if there are no more.
    fn some_peers(&mut self, count: usize) -> Vec<NodeId> {
        match self.nodes.len() {
            all if all <= count => Vec::from_iter(0..all),
            all => Vec::from_iter((0..count).map(|_| self.random.below(all as u64) as usize)),
        }
    }

    /// Tries the join addresses, and may bootstrap a cluster if a node responds, or if none has
    /// responded for long.
    fn join(&mut self, id: NodeId) {
        let peers = self.some_peers(JOIN_PEERS).into_iter();
        let responded = peers.filter(|peer| self.exchange(id, *peer).is_some());
        let has_response = responded.count() > 0;
        let node = &mut self.nodes[id];
        let delay_ms = match node.run.previous_run().peers.is_empty()
            && !node.run.previous_run().was_last_to_stop
        {
            true => FIRST_NODE_MS,
            false => BOOTSTRAP_MS,
        };
        if has_response || self.now_ms - node.started_ms >= delay_ms {
            node.state.join_round_over(now(self.now_ms));
            if !has_response && delay_ms == FIRST_NODE_MS {
                self.books.bootstrapped_again_ms.get_or_insert(self.now_ms);
            }
        }
    }

    fn take_events(&mut self, id: NodeId) {
        for event in self.nodes[id].state.take_events() {
            let node = &mut self.nodes[id];
            match &event {
                Event::TimelineChanged => {
                    node.apply_ms = Ms::MIN;
                    node.custody.expect_new_owners(now(self.now_ms));
                    continue;
                }
                Event::StoodStill { .. } => self.on_custody(id, Custody::wait_for_all_wals),
                _ => node.run.on_cluster_event(&event),
            }
            self.on_custody(id, |custody, now| custody.on_cluster_event(&event, now));
            self.note(id, format_args!("{event:?}"));
        }
        let node = &mut self.nodes[id];
        node.shard.is_paused = node.state.is_standing_still();
    }

    pub(super) fn is_cut(&self, a: NodeId, b: NodeId) -> bool {
        a != b
            && [a, b]
                .iter()
                .any(|id| self.fault(Kind::Partition, *id).is_some())
    }

    /// The process of this name, if there is one and node `id` can connect to it.
    pub(super) fn reached(&self, id: NodeId, name: &str) -> Option<NodeId> {
        let peer = id_of(name);
        let node = &self.nodes[id_of(name)];
        (node.name == name && node.phase != Phase::Off && !self.is_cut(id, peer)).then_some(peer)
    }

    fn speaks(&self, id: NodeId) -> bool {
        self.nodes[id].is_up() && self.nodes[id].state.may_gossip()
    }

    /// Passes on the failure detector's verdicts, and sends a datagram to `peer` and back.
    fn probe(&mut self, id: NodeId, peer: NodeId) {
        if !self.speaks(id) {
            return;
        }
        (0..self.nodes.len()).for_each(|other| self.detect(id, other));
        for (name, incarnation) in std::mem::take(&mut self.nodes[id].vanished) {
            self.nodes[id]
                .state
                .down(&name, incarnation, now(self.now_ms));
        }
        self.ping(id, peer);
    }

    fn ping(&mut self, id: NodeId, peer: NodeId) {
        if self.speaks(peer) && !self.is_cut(id, peer) {
            self.contact(id, peer);
            self.contact(peer, id);
            if self.nodes[id].state.digest() != self.nodes[peer].state.digest() {
                self.exchange(id, peer);
            }
        }
    }

    fn detect(&mut self, id: NodeId, peer: NodeId) {
        let Some((incarnation, spoke_ms)) = self.nodes[peer].spoke.filter(|_| peer != id) else {
            return;
        };
        let is_up = self.speaks(peer) && !self.is_cut(id, peer);
        let cuts = [id, peer]
            .into_iter()
            .flat_map(|node| self.fault(Kind::Partition, node));
        let spoke_ms = cuts.fold(spoke_ms, |ms, cut| ms.min(cut.from_ms));
        // What a peer has become behind a partition cannot be known.
        let known = self.nodes[id]
            .verdicts
            .get(&peer)
            .filter(|_| self.is_cut(id, peer));
        let incarnation = known.map_or(incarnation, |entry| entry.0);
        let silent_ms = self.now_ms - spoke_ms.max(self.nodes[id].started_ms);
        let verdict = (incarnation, is_up);
        if self.nodes[id].verdicts.get(&peer) == Some(&verdict)
            || !is_up && silent_ms < DETECTION_MS - PROBE_MS
        {
            return;
        }
        if is_up {
            self.contact(peer, id);
        }
        let name = self.nodes[peer].name.clone();
        let now = now(self.now_ms);
        let node = &mut self.nodes[id];
        node.verdicts.insert(peer, verdict);
        node.has_news = true;
        match is_up {
            true => node.state.up(&name, incarnation, now),
            false => node.state.down(&name, incarnation, now),
        }
    }

    /// Tells the peers' failure detectors that a node ends on purpose.
    pub(super) fn say_goodbye(&mut self, id: NodeId) {
        let name = self.nodes[id].name.clone();
        let incarnation = self.nodes[id].state.incarnation();
        for peer in (0..self.nodes.len()).filter(|peer| *peer != id) {
            if self.speaks(peer) && !self.is_cut(id, peer) {
                let node = &mut self.nodes[peer];
                node.verdicts.insert(id, (incarnation, false));
                node.state.down(&name, incarnation, now(self.now_ms));
            }
        }
    }

    fn contact(&mut self, from: NodeId, to: NodeId) {
        let Ok([from, to]) = self.nodes.get_disjoint_mut([from, to]) else {
            return;
        };
        let from = &from.state;
        let now = now(self.now_ms);
        to.state.contact(
            &from.own().name,
            from.incarnation(),
            from.digest(),
            &from.followers(),
            now,
        );
    }

    /// Runs the four frames of a table exchange, unless it fails.
    fn exchange(&mut self, requester: NodeId, answerer: NodeId) -> Option<()> {
        let is_cut = self.is_cut(requester, answerer);
        let [a, b] = self.nodes.get_disjoint_mut([requester, answerer]).ok()?;
        if is_cut || b.phase == Phase::Off || b.paused_ms.is_some() || self.random.chance(LOSS) {
            return None;
        }
        a.has_news = true;
        b.has_news = true;
        let a = &mut a.state;
        let b = &mut b.state;
        let now = now(self.now_ms);
        let of_a = a.summary(None, now);
        let (delta, part) = b.answer(&of_a, &a.sketch());
        let of_b = b.summary(Some(&of_a.name), now);
        a.merge(delta, now);
        a.heard(&of_b, Some(0), now);
        let (delta, wants) = a.counter(&of_b, &part);
        if wants.is_nothing() {
            a.answered(0, now);
        }
        let of_a = a.summary(Some(&of_b.name), now);
        b.merge(delta, now);
        b.heard(&of_a, Some(0), now);
        if of_a.digest == b.digest() {
            b.answered(0, now);
        }
        a.merge(b.requested(&of_a, &wants), now);
        a.heard(&b.summary(Some(&of_a.name), now), Some(0), now);
        a.answered(0, now);
        Some(())
    }

    /// The peers that a node believes to be running, in random order, each with whether it is
    /// active.
    pub(super) fn running(&mut self, id: NodeId) -> Vec<(String, bool)> {
        let mut running = self.running_in_order(id);
        self.random.shuffle(&mut running);
        running
    }

    pub(super) fn running_in_order(&self, id: NodeId) -> Vec<(String, bool)> {
        let members = self.nodes[id].state.snapshot(now(self.now_ms)).members;
        let mut running = Vec::new();
        for member in members {
            let peer = &*member.member.name;
            let is_active = member.state == MemberState::Active;
            let is_heard = member
                .last_contact_ms
                .is_some_and(|at_ms| self.now_ms - at_ms < HEARD_MS);
            if peer != self.nodes[id].name
                && (is_active || is_heard && member.state != MemberState::Dead)
            {
                running.push((peer.to_owned(), is_active));
            }
        }
        running
    }
}
