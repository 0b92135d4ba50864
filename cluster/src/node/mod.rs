//! One cluster node as a state machine: turns received datagrams and frames, the desired state and
//! the time into outgoing messages, events and the `Timeline` of target owners.
//!
//! A node connects packet encryption, the failure detector and the replicated state.

mod contacts;
mod counters;
mod keys;

pub use counters::Counters;

use crate::exchange::{Conversation, Failure, Peer, Purpose, Stream, Taken, Then};
use crate::limits::is_incarnation;
use crate::membership::{Detection, Finding, Identity, Membership};
use crate::name::is_name;
use crate::now::Now;
use crate::packet::{Cause, Datagram, Keys, Nonce, PAYLOAD_BYTES_MAX, Replays, receiver};
use crate::state::{DesiredState, Event, ForgetError, Own, Snapshot, State};
use crate::timeline::Timeline;
use contacts::Contacts;
use core::net::SocketAddr;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;

/// The settings of a node.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The node's name, addresses and incarnation.
    pub own: Own,
    /// The timing of the failure detector.
    pub detection: Detection,
    /// The cluster's name and keys.
    pub keys: Keys,
    /// A random seed from the operating system, from which nonces are derived.
    pub random: [u8; 32],
}

/// Why a node's settings are invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    /// The name is invalid.
    #[error(
        "{0:?} is not a valid node name: use 1 to 128 printable ASCII characters, without spaces, \
         quotes, commas or backslashes"
    )]
    Name(Arc<str>),
    /// The address has no host or no port.
    #[error("{0} cannot be reached by other nodes: give a specific IP address and a port")]
    Address(SocketAddr),
}

/// The I/O that a node asks its caller to perform.
#[derive(Debug, Default)]
pub struct Outbox {
    /// Datagrams to send, with their destinations.
    pub datagrams: Vec<(SocketAddr, Vec<u8>)>,
    /// Peers to open a table exchange with. The name is empty if only the address is known.
    pub exchanges: Vec<(Arc<str>, SocketAddr)>,
}

/// One node of a cluster, as a state machine without I/O.
#[derive(Debug)]
pub struct Node {
    state: State,
    membership: Membership,
    keys: Keys,
    replays: Replays,
    contacts: Contacts,
    counters: Counters,
    rng: StdRng,
    /// The number of datagrams and frames sent; used as sequence number and in nonces.
    sequence: u64,
    /// When a large cluster may next gossip a change ahead of its usual round, in monotonic ms.
    next_gossip_ms: u64,
    /// When the next extra gossip round for a change is due; `u64::MAX` if there is no change.
    gossip_due_ms: u64,
}

/// The fan-out of extra gossip after a change in a large cluster.
const GOSSIP_FANOUT: usize = 3;
/// The time between two rounds of the extra gossip that spreads a change in a large cluster.
const GOSSIP_INTERVAL_MS: u64 = 200;

impl Node {
    /// Creates a node that knows no other members yet.
    ///
    /// # Errors
    /// The name or the address is invalid.
    pub fn new(settings: Settings, now: Now) -> Result<Self, SettingsError> {
        let Settings {
            own,
            detection,
            keys,
            random,
        } = settings;
        if !is_name(&own.name) {
            return Err(SettingsError::Name(own.name));
        }
        if own.gossip_address.ip().is_unspecified() || own.gossip_address.port() == 0 {
            return Err(SettingsError::Address(own.gossip_address));
        }
        let mut rng = StdRng::from_seed(random);
        let identity = Identity {
            name: own.name.clone(),
            address: own.gossip_address,
            incarnation: own.incarnation,
            renewal: 0,
        };
        let of_membership = StdRng::from_seed(rng.random());
        Ok(Self {
            state: State::new(own, now),
            membership: Membership::new(identity, detection, of_membership),
            keys,
            replays: Replays::default(),
            contacts: Contacts::new(detection),
            counters: Counters::default(),
            rng,
            sequence: 0,
            next_gossip_ms: 0,
            gossip_due_ms: u64::MAX,
        })
    }

    /// The replicated state as this node has it.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// The `Timeline`, which gives each target's owner at any time.
    pub fn timeline(&self) -> &Arc<Timeline> {
        self.state.timeline()
    }

    /// Returns the events since the last call.
    pub fn take_events(&mut self) -> Vec<Event> {
        self.state.take_events()
    }

    /// A snapshot of the cluster's state, for status pages.
    pub fn snapshot(&self, now: Now) -> Snapshot {
        self.state.snapshot(now)
    }

    /// Whether this process was paused and has not heard from any peer since.
    pub fn is_standing_still(&self) -> bool {
        self.state.is_standing_still()
    }

    /// The traffic counters since the process started.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// The number of other members that this node believes to be alive.
    pub fn alive_count(&self) -> usize {
        self.membership.alive().count()
    }

    /// The gossip address of the named node, if known.
    pub fn address_of(&self, name: &str) -> Option<SocketAddr> {
        self.contacts.address_of(name)
    }

    /// Processes a received datagram.
    pub fn receive(&mut self, from: SocketAddr, datagram: &[u8], now: Now, out: &mut Outbox) {
        self.counters.datagrams_received += 1;
        self.counters.bytes_received += datagram.len() as u64;
        if let Err(cause) = self.handle_datagram(from, datagram, now, out) {
            self.counters.refused(cause);
        }
        self.flush_with(false, now, out);
    }

    fn handle_datagram(
        &mut self,
        from: SocketAddr,
        bytes: &[u8],
        now: Now,
        out: &mut Outbox,
    ) -> Result<(), Cause> {
        let plain = Datagram::open(&self.keys, bytes)?;
        let datagram = Datagram::read(&plain)?;
        if *datagram.name == *self.state.own().name {
            return Err(Cause::Own);
        }
        // Refuse an incarnation far in the future, or all real incarnations of this sender would be
        // rejected as outdated.
        if !is_incarnation(datagram.incarnation, now.unix_ms) {
            return Err(Cause::Malformed);
        }
        // Ignore the datagram, because another cluster may use the same node names. If a member has
        // really changed its address, a table exchange will show that.
        if datagram.to == 0
            && self
                .contacts
                .is_name_taken(datagram.name, datagram.incarnation, from)
        {
            return Ok(());
        }
        let sender = self
            .replays
            .take(datagram.name, datagram.incarnation, datagram.sequence)?
            .name;
        let me = &self.state.own().name;
        let is_to_me = datagram.to == receiver(me, self.state.incarnation());
        if !is_to_me && datagram.to != 0 {
            return Err(Cause::Stale);
        }
        if !self.state.may_gossip() {
            return Ok(());
        }
        // An unknown node may be announcing itself to the former holder of this address. Reply only
        // with this node's name; the sender opens an exchange if it knows that name.
        if !is_to_me && !self.contacts.knows(&sender) {
            if !datagram.payload.is_empty() {
                self.send(&Identity::unknown(from), &[], now, out);
            }
            return Ok(());
        }
        // A datagram that names no recipient may be a replay of one sent to another node, so it
        // does not prove that the sender is alive.
        if is_to_me {
            self.contacts
                .record_message(&sender, datagram.incarnation, now.monotonic_ms);
            let digest = datagram.digest;
            let followers = datagram.followers;
            self.state
                .contact(&sender, datagram.incarnation, digest, followers, now);
        }
        let own_digest = self.state.digest();
        let jitter = self.rng.random();
        self.contacts.queue_comparison(
            &sender,
            from,
            datagram.digest,
            own_digest,
            jitter,
            now.monotonic_ms,
        );
        if !datagram.payload.is_empty() {
            self.membership.receive(datagram.payload, now.monotonic_ms);
        }
        Ok(())
    }

    /// Runs the timers that are due.
    pub fn tick(&mut self, now: Now, out: &mut Outbox) {
        if self.state.next_due_ms() <= now.monotonic_ms {
            self.state.tick(now);
        }
        if self.state.may_gossip() {
            self.membership.tick(now.monotonic_ms);
        }
        self.send_extra_gossip(now, out);
        self.flush(now, out);
    }

    /// When to call [`Node::tick`], in monotonic ms.
    pub fn next_due_ms(&self) -> u64 {
        let state = self.state.next_due_ms();
        if !self.state.may_gossip() {
            return state;
        }
        let membership = self.membership.next_due_ms().unwrap_or(u64::MAX);
        let contacts = self.contacts.next_due_ms();
        state.min(membership).min(contacts).min(self.gossip_due_ms)
    }

    /// Starts a membership table exchange with each join address. Call [`Node::join_round_over`]
    /// when all have been tried.
    pub fn join(&mut self, addresses: &[SocketAddr], now: Now, out: &mut Outbox) {
        for address in addresses {
            if *address != self.state.own().gossip_address {
                out.exchanges.push((Arc::from(""), *address));
            }
        }
        self.flush(now, out);
    }

    /// Whether [`Node::join_round_over`] would make this node bootstrap a cluster.
    #[doc(hidden)]
    pub fn would_bootstrap(&self, now: Now) -> bool {
        self.state.would_bootstrap(now)
    }

    /// Reports that every join address has responded or failed.
    pub fn join_round_over(&mut self, now: Now, out: &mut Outbox) {
        self.state.join_round_over(now);
        self.flush(now, out);
    }

    /// Sets the state that this node wants, such as whether it scrapes and which jobs it has. The
    /// node proposes any change to the cluster.
    pub fn set_desired(&mut self, desired: DesiredState, now: Now, out: &mut Outbox) {
        self.state.set_desired(desired, now);
        self.flush(now, out);
    }

    /// Sets how long a member must be silent before this node declares it dead without a quorum;
    /// see [`State::set_forget_after_ms`].
    pub fn set_forget_after_ms(&mut self, after_ms: u64) {
        self.state.set_forget_after_ms(after_ms);
    }

    /// Declares a silent member dead, even without a quorum. See [`State::forget`].
    pub fn forget(&mut self, name: &str, now: Now, out: &mut Outbox) -> Result<(), ForgetError> {
        let result = self.state.forget(name, now);
        self.flush(now, out);
        result
    }

    /// Tells other members that this node is leaving. Call it once the node has stopped scraping.
    pub fn leave(&mut self, now: Now, out: &mut Outbox) {
        if self.state.may_gossip() {
            self.membership.leave(now.monotonic_ms);
            self.send_messages(now, out);
        }
    }

    /// Opens a stream to a peer. Returns its state on this node and the first frame to send.
    pub fn ask(&mut self, purpose: Purpose, now: Now) -> (Stream, Vec<u8>) {
        if purpose == Purpose::Exchange {
            self.counters.exchanges_started += 1;
        }
        self.conversation(now).open_stream(purpose)
    }

    /// Processes a frame received on a stream.
    pub fn take(&mut self, stream: &mut Stream, frame: &[u8], now: Now, out: &mut Outbox) -> Taken {
        let mut conversation = self.conversation(now);
        let taken = conversation.handle_frame(stream, frame);
        let Conversation {
            live_peer: heard,
            members,
            has_new_entries: is_news,
            ..
        } = conversation;
        for member in members {
            self.contacts.record_mention(&member, now.monotonic_ms);
        }
        if let Some(peer) = heard {
            self.record_stream_contact(&peer, is_news, now);
        }
        match &taken.then {
            Then::Over(None) => self.counters.exchanges_done += 1,
            Then::Failed(Failure::Unreadable(cause)) => self.counters.refused(*cause),
            _ => {}
        }
        self.flush(now, out);
        taken
    }

    /// Encodes the scrape engine's reply to a target handover or a request as the stream's last
    /// frame. `Ok(None)` accepts a handover.
    pub fn verdict(
        &mut self,
        stream: &mut Stream,
        verdict: Result<Option<Vec<u8>>, String>,
        now: Now,
    ) -> Vec<u8> {
        self.conversation(now).verdict(stream, verdict)
    }

    /// Records that a peer responded on a stream, and announces this node to it if needed.
    fn record_stream_contact(&mut self, peer: &Peer, is_news: bool, now: Now) {
        self.contacts.record_mention(peer, now.monotonic_ms);
        self.contacts
            .record_message(&peer.name, peer.incarnation, now.monotonic_ms);
        self.contacts
            .record_exchange(&peer.name, is_news, now.monotonic_ms);
        if let Some(address) = peer.gossip_address {
            self.greet(&peer.name, peer.incarnation, address, now);
        }
    }

    /// Announces this node to a peer, unless the failure detector already lists the peer as alive.
    fn greet(&mut self, name: &Arc<str>, incarnation: u64, address: SocketAddr, now: Now) {
        if !self.state.may_gossip() {
            return;
        }
        if !self.contacts.is_alive(name, incarnation) && *name != self.state.own().name {
            // Announce to the address, not to a known identity: the node may have restarted.
            let whoever = Identity::unknown(address);
            self.membership.announce(whoever, now.monotonic_ms);
        }
    }

    /// Moves pending messages and exchanges into the outbox.
    fn flush(&mut self, now: Now, out: &mut Outbox) {
        self.flush_with(true, now, out);
    }

    /// Moves pending messages and exchanges into the outbox. Looks for peers to exchange tables
    /// with only if `is_news` is set or the failure detector reports a change: that search visits
    /// all members, which is too slow to do for every datagram.
    fn flush_with(&mut self, mut is_news: bool, now: Now, out: &mut Outbox) {
        if self.state.may_gossip() {
            is_news |= self.apply_detector_reports(now);
            let members = self.membership.alive_count();
            let digest = self.state.digest();
            let comparisons = self
                .contacts
                .take_comparisons(members, digest, now.monotonic_ms);
            out.exchanges.extend(comparisons);
        }
        if is_news {
            out.exchanges.extend(self.state.to_exchange_with(now));
        }
        self.send_messages(now, out);
        if self.gossip_due_ms == u64::MAX && self.state.is_spreading(now) {
            self.gossip_due_ms = self.next_gossip_ms.max(now.monotonic_ms);
        }
    }

    /// Passes this node's incarnation to the failure detector, and the detector's up/down reports
    /// to the state. Returns whether there were any reports.
    fn apply_detector_reports(&mut self, now: Now) -> bool {
        self.membership
            .begin_life(self.state.incarnation(), now.monotonic_ms);
        let mut is_news = false;
        for finding in self.membership.take_findings() {
            is_news = true;
            match finding {
                Finding::Up(identity) => {
                    self.contacts.record_up(&identity, now.monotonic_ms);
                    self.state.up(&identity.name, identity.incarnation, now);
                }
                Finding::Down(identity) => {
                    let view = self.state.timeline().view_at(now.unix_ms);
                    let has_targets = view.index_of(&identity.name).is_some();
                    self.contacts
                        .record_down(&identity, has_targets, now.monotonic_ms);
                }
            }
        }
        for (name, incarnation) in self.contacts.take_confirmed_down(now.monotonic_ms) {
            is_news = true;
            self.state.down(&name, incarnation, now);
        }
        for address in self.contacts.take_probes(now.monotonic_ms) {
            // Probe with a SWIM announcement: a live node replies to it, and also learns that it
            // was declared down.
            let whoever = Identity::unknown(address);
            self.membership.announce(whoever, now.monotonic_ms);
        }
        let strangers = self
            .contacts
            .take_greetings(&mut self.rng, now.monotonic_ms);
        for stranger in strangers {
            if let Some(address) = stranger.gossip_address {
                self.greet(&stranger.name, stranger.incarnation, address, now);
            }
        }
        // The failure detector's reports may have raised this node's incarnation; pass it on.
        if self.state.may_gossip() {
            self.membership
                .begin_life(self.state.incarnation(), now.monotonic_ms);
        }
        is_news
    }

    fn send_messages(&mut self, now: Now, out: &mut Outbox) {
        for message in self.membership.take_messages() {
            self.send(&message.to, &message.payload, now, out);
        }
    }

    /// Sends extra gossip after a change, since SWIM traffic alone is too slow in a large cluster.
    fn send_extra_gossip(&mut self, now: Now, out: &mut Outbox) {
        if !self.state.is_spreading(now) {
            self.gossip_due_ms = u64::MAX;
            return;
        }
        if self.next_gossip_ms > now.monotonic_ms {
            return;
        }
        self.next_gossip_ms = now.monotonic_ms + GOSSIP_INTERVAL_MS;
        self.gossip_due_ms = self.next_gossip_ms;
        let alive = self.membership.alive();
        let chosen = alive.sample(&mut self.rng, GOSSIP_FANOUT);
        let chosen: Vec<Identity> = chosen.into_iter().cloned().collect();
        for to in chosen {
            self.send(&to, &[], now, out);
        }
    }

    fn send(&mut self, to: &Identity, payload: &[u8], now: Now, out: &mut Outbox) {
        let nonce = self.nonce();
        let followers = self.state.followers();
        let has_capacity = payload.len() + followers.len() <= PAYLOAD_BYTES_MAX;
        let receiver = match &*to.name {
            "" => 0,
            name => receiver(name, to.incarnation),
        };
        let datagram = Datagram {
            name: &self.state.own().name,
            incarnation: self.state.incarnation(),
            sequence: self.sequence,
            to: receiver,
            sent_ms: now.unix_ms,
            digest: self.state.digest(),
            followers: if has_capacity { &followers } else { &[] },
            payload,
        };
        let Some(bytes) = datagram.seal(&self.keys, &nonce) else {
            self.counters.datagrams_oversized += 1;
            return;
        };
        self.counters.datagrams_sent += 1;
        self.counters.bytes_sent += bytes.len() as u64;
        out.datagrams.push((to.address, bytes));
    }

    fn conversation(&mut self, now: Now) -> Conversation<'_> {
        let nonce = self.nonce();
        let random = self.rng.random::<u64>().max(1);
        Conversation {
            nonce,
            random,
            state: &mut self.state,
            keys: &self.keys,
            now,
            live_peer: None,
            members: Vec::new(),
            has_new_entries: false,
        }
    }

    /// Returns a unique nonce: random bytes, plus a counter in case the random source is weak.
    fn nonce(&mut self) -> Nonce {
        self.sequence += 1;
        let mut nonce: Nonce = self.rng.random();
        nonce[..8].copy_from_slice(&self.sequence.to_be_bytes());
        nonce
    }
}

#[cfg(test)]
mod tests;
