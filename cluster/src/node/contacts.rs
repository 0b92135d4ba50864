//! Tracks contact with other nodes, and decides which to compare membership tables with, which to
//! greet (send a SWIM announcement), and which failure reports to believe.

use crate::exchange::Peer;
use crate::limits::MEMBERS_MAX;
use crate::membership::{Detection, Identity};
use core::net::SocketAddr;
use rand::RngExt;
use rand::rngs::StdRng;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A node is forgotten after this long without any news of it.
const FORGET_AFTER_MS: u64 = 3_600_000;
/// How long a restarted node may wait for its discovery before it resumes its targets.
const RESTART_GRACE_MS: u64 = 60_000;
/// The minimum time between two comparisons of membership tables with the same node.
const COMPARE_EVERY_MS: u64 = 200;
/// The longest random delay before a comparison of membership tables. The delay keeps two nodes
/// from both starting the same comparison.
const COMPARE_JITTER_MS: u64 = 100;
/// The maximum number of membership table comparisons that may start in one burst.
const COMPARISONS_MAX: usize = 8;
/// Once the burst allowance is used up, the time between membership table comparisons is this value
/// times the number of members. This keeps the cost of spreading a change from growing with the
/// cluster.
const COMPARISON_US_PER_MEMBER: u64 = 200;
/// The maximum number of peers that may be queued for a membership table comparison.
const QUEUED_COMPARISONS_MAX: usize = 32;
/// A queued table comparison is dropped after this time; another node will bring the same updates.
const QUEUED_COMPARISON_TTL_MS: u64 = 1_000;
/// Membership table comparisons with a peer back off while they transfer no entry. The delay stops
/// growing after this many such comparisons.
const BACKOFF_STEPS_MAX: u32 = 5;
/// The interval between announcements ("greetings") to nodes that the failure detector does not
/// list as alive.
const GREET_EVERY_MS: u64 = 1_000;
/// The minimum number of nodes that get a SWIM announcement in each round, out of those that the
/// failure detector does not list as alive.
const GREETINGS_MIN: usize = 3;
/// In each round, this node announces itself to one in this many of the nodes that the failure
/// detector does not list as alive. That is enough because each reply names about 20 others.
const GREETED_DIVISOR: usize = 20;

/// The state of contact with every node that this node has heard of.
#[derive(Debug)]
pub(super) struct Contacts {
    peers: BTreeMap<Arc<str>, PeerContact>,
    /// The peers whose membership table differs from this node's, each with the time at which to
    /// compare the tables.
    queued_comparisons: BTreeMap<Arc<str>, QueuedComparison>,
    /// Nodes that the failure detector reports as down, until this node has verified it.
    suspects: BTreeMap<Arc<str>, Suspect>,
    /// The state of the rate limiter for table comparisons: the time until which its allowance is
    /// used up, in monotonic µs.
    rate_limit_until_us: u64,
    /// When the rate limiter allows the next membership table comparison.
    next_comparison_ms: u64,
    /// When the next round of SWIM announcements is due; `None` if the failure detector lists all
    /// known nodes as alive.
    next_greeting_ms: Option<u64>,
    /// How long a node must be silent before a report of its failure is believed.
    silence_ms: u64,
    /// How long to wait for the reply to a probe.
    probe_timeout_ms: u64,
}

/// A node that was reported as down. It is probed until it is confirmed dead or alive.
#[derive(Debug, Clone, Copy)]
struct Suspect {
    incarnation: u64,
    since_ms: u64,
    next_probe_ms: u64,
}

#[derive(Debug)]
struct PeerContact {
    incarnation: u64,
    address: Option<SocketAddr>,
    /// When a message last arrived directly from the node.
    last_message_ms: Option<u64>,
    /// When the node was last heard of, directly or through another node.
    mentioned_ms: u64,
    is_alive: bool,
    /// When this node last compared membership tables with the peer.
    compared_ms: Option<u64>,
    /// The number of consecutive membership table comparisons with the peer that gave neither node
    /// a new entry.
    empty_comparisons: u32,
}

#[derive(Debug)]
struct QueuedComparison {
    address: SocketAddr,
    /// The digest of the peer's table.
    digest: u64,
    due_ms: u64,
}

impl Contacts {
    pub(super) fn new(detection: Detection) -> Self {
        Self {
            peers: BTreeMap::new(),
            queued_comparisons: BTreeMap::new(),
            suspects: BTreeMap::new(),
            rate_limit_until_us: 0,
            next_comparison_ms: 0,
            next_greeting_ms: None,
            silence_ms: detection.suspicion_ms,
            probe_timeout_ms: detection.probe_rtt_ms,
        }
    }

    pub(super) fn knows(&self, name: &str) -> bool {
        self.peers.contains_key(name)
    }

    /// Whether this name is already known with another incarnation and another address.
    pub(super) fn is_name_taken(&self, name: &str, incarnation: u64, from: SocketAddr) -> bool {
        let known = self.peers.get(name);
        known.is_some_and(|contact| {
            contact.incarnation != incarnation && contact.address != Some(from)
        })
    }

    pub(super) fn address_of(&self, name: &str) -> Option<SocketAddr> {
        self.peers.get(name)?.address
    }

    /// Whether the failure detector reports this incarnation as up.
    pub(super) fn is_alive(&self, name: &str, incarnation: u64) -> bool {
        let known = self.peers.get(name);
        known.is_some_and(|known| known.is_alive && known.incarnation == incarnation)
    }

    /// Records that an authentic message arrived directly from a node.
    pub(super) fn record_message(&mut self, name: &Arc<str>, incarnation: u64, now_ms: u64) {
        if let Some(known) = self.contact_mut(name, incarnation, now_ms) {
            known.last_message_ms = Some(now_ms);
        }
    }

    /// Records a node that was found in a peer's table.
    pub(super) fn record_mention(&mut self, peer: &Peer, now_ms: u64) {
        if let Some(known) = self.contact_mut(&peer.name, peer.incarnation, now_ms) {
            known.address = peer.gossip_address.or(known.address);
            if !known.is_alive {
                self.next_greeting_ms.get_or_insert(now_ms + GREET_EVERY_MS);
            }
        }
    }

    /// Queues a table comparison if the peer's digest differs from this node's.
    pub(super) fn queue_comparison(
        &mut self,
        name: &Arc<str>,
        from: SocketAddr,
        digest: u64,
        own_digest: u64,
        jitter: u64,
        now_ms: u64,
    ) {
        if digest == own_digest {
            self.queued_comparisons.remove(name);
            if let Some(known) = self.peers.get_mut(name) {
                known.empty_comparisons = 0;
            }
            return;
        }
        let known = self.peers.get(name);
        let last_ms = known.and_then(|known| known.compared_ms);
        let address = known.and_then(|known| known.address).unwrap_or(from);
        let fruitless = known.map_or(0, |known| known.empty_comparisons.min(BACKOFF_STEPS_MAX));
        let pause_ms = COMPARE_EVERY_MS << fruitless;
        let soonest_ms = last_ms.map_or(0, |last_ms| last_ms + pause_ms);
        let due_ms = soonest_ms.max(now_ms) + jitter % COMPARE_JITTER_MS;
        if self.queued_comparisons.len() < QUEUED_COMPARISONS_MAX {
            let new = || QueuedComparison {
                address,
                digest,
                due_ms,
            };
            let difference = self
                .queued_comparisons
                .entry(name.clone())
                .or_insert_with(new);
            difference.digest = digest;
        }
    }

    /// Records a completed membership table comparison, started by either node. `is_news` says
    /// whether any entry was transferred.
    pub(super) fn record_exchange(&mut self, name: &Arc<str>, is_news: bool, now_ms: u64) {
        self.queued_comparisons.remove(name);
        if let Some(known) = self.peers.get_mut(name) {
            known.compared_ms = Some(now_ms);
            known.empty_comparisons = if is_news {
                0
            } else {
                known.empty_comparisons + 1
            };
        }
    }

    /// The peers to compare tables with now. `digest` is that of this node's table.
    pub(super) fn take_comparisons(
        &mut self,
        members: usize,
        digest: u64,
        now_ms: u64,
    ) -> Vec<(Arc<str>, SocketAddr)> {
        // Drop comparisons that are no longer needed: this node may have received the same entries
        // from other peers.
        self.queued_comparisons.retain(|_, difference| {
            difference.digest != digest && now_ms < difference.due_ms + QUEUED_COMPARISON_TTL_MS
        });
        if self.next_comparison_ms > now_ms {
            return Vec::new();
        }
        let each_us = members as u64 * COMPARISON_US_PER_MEMBER;
        let now_us = now_ms.saturating_mul(1_000);
        let until_us = self.rate_limit_until_us.max(now_us);
        let ahead = (until_us - now_us).checked_div(each_us).unwrap_or(0) as usize;
        let is_due = |(_, difference): &(&Arc<str>, &QueuedComparison)| difference.due_ms <= now_ms;
        let mut due: Vec<_> = self.queued_comparisons.iter().filter(is_due).collect();
        // Prefer the peers whose tables were most recently seen to differ: they most likely still
        // do.
        due.sort_by_key(|(_, difference)| Reverse(difference.due_ms));
        due.truncate(COMPARISONS_MAX.saturating_sub(ahead));
        let address =
            |(name, difference): (&Arc<str>, &QueuedComparison)| (name.clone(), difference.address);
        let due: Vec<_> = due.into_iter().map(address).collect();
        self.rate_limit_until_us = until_us + due.len() as u64 * each_us;
        for (name, _) in &due {
            self.queued_comparisons.remove(name);
            if let Some(known) = self.peers.get_mut(name) {
                known.compared_ms = Some(now_ms);
            }
        }
        // The remaining comparisons wait for the rate limiter.
        if ahead + due.len() >= COMPARISONS_MAX {
            let ahead_us = (COMPARISONS_MAX as u64 - 1) * each_us;
            self.next_comparison_ms = self
                .rate_limit_until_us
                .saturating_sub(ahead_us)
                .div_ceil(1_000);
        }
        due
    }

    /// Records that the failure detector reports a node as up.
    pub(super) fn record_up(&mut self, identity: &Identity, now_ms: u64) {
        self.suspects.remove(&identity.name);
        if let Some(known) = self.contact_mut(&identity.name, identity.incarnation, now_ms) {
            known.address = Some(identity.address);
            known.is_alive = true;
        }
    }

    /// Records that the failure detector reports a node as down, and starts verifying it.
    pub(super) fn record_down(&mut self, identity: &Identity, has_targets: bool, now_ms: u64) {
        if let Some(known) = self.contact_mut(&identity.name, identity.incarnation, now_ms) {
            known.is_alive = false;
            let suspect = Suspect {
                incarnation: identity.incarnation,
                since_ms: now_ms,
                next_probe_ms: now_ms,
            };
            self.suspects.insert(identity.name.clone(), suspect);
            self.next_greeting_ms.get_or_insert(now_ms + GREET_EVERY_MS);
        } else if self
            .peers
            .get(&identity.name)
            .is_some_and(|peer| !peer.is_alive)
        {
            // A later incarnation of the node has made contact, but may end before it publishes a
            // member entry. Without this report, the earlier incarnation would then count as up for
            // ever.
            self.suspects
                .entry(identity.name.clone())
                .or_insert(Suspect {
                    incarnation: identity.incarnation,
                    since_ms: now_ms + if has_targets { RESTART_GRACE_MS } else { 0 },
                    next_probe_ms: u64::MAX,
                });
        }
    }

    /// Removes and returns the nodes that are reported as down and do not respond to this node
    /// either. A report alone is not enough, because a node that cannot receive anything reports
    /// all others as down.
    pub(super) fn take_confirmed_down(&mut self, now_ms: u64) -> Vec<(Arc<str>, u64)> {
        let peers = &self.peers;
        let silence_ms = self.silence_ms;
        let response_ms = self.probe_timeout_ms;
        let is_silent = |name: &Arc<str>, suspect: &mut Suspect| {
            silent_from_ms(peers.get(name), suspect, silence_ms, response_ms) <= now_ms
        };
        let silent = self.suspects.extract_if(.., is_silent);
        silent
            .map(|(name, suspect)| (name, suspect.incarnation))
            .collect()
    }

    /// The addresses of the nodes that are reported as down, not yet confirmed dead, and due for a
    /// probe.
    pub(super) fn take_probes(&mut self, now_ms: u64) -> Vec<SocketAddr> {
        let again_ms = now_ms.saturating_add((self.probe_timeout_ms / 2).max(1));
        let mut addresses = Vec::new();
        for (name, suspect) in &mut self.suspects {
            if suspect.next_probe_ms <= now_ms {
                suspect.next_probe_ms = again_ms;
                addresses.extend(self.peers.get(name).and_then(|known| known.address));
            }
        }
        addresses
    }

    /// Picks a few nodes to send a SWIM announcement to, among those that are known from a
    /// membership table but that the failure detector does not list as alive. This reunites a
    /// cluster after a partition.
    pub(super) fn take_greetings(&mut self, rng: &mut StdRng, now_ms: u64) -> Vec<Peer> {
        if self.next_greeting_ms.is_none_or(|due_ms| due_ms > now_ms) {
            return Vec::new();
        }
        self.peers.retain(|_, known| {
            known.is_alive || now_ms.saturating_sub(known.mentioned_ms) < FORGET_AFTER_MS
        });
        let strangers = self.peers.iter().filter(|(_, known)| !known.is_alive);
        let mut strangers: Vec<Peer> = strangers
            .map(|(name, known)| Peer {
                name: name.clone(),
                incarnation: known.incarnation,
                gossip_address: known.address,
            })
            .collect();
        self.next_greeting_ms = (!strangers.is_empty()).then_some(now_ms + GREET_EVERY_MS);
        let most = GREETINGS_MIN.max(strangers.len() / GREETED_DIVISOR);
        let mut chosen = Vec::new();
        while chosen.len() < most && !strangers.is_empty() {
            chosen.push(strangers.swap_remove(rng.random_range(..strangers.len())));
        }
        chosen
    }

    /// When the next comparison, probe or announcement is due, in monotonic ms.
    pub(super) fn next_due_ms(&self) -> u64 {
        let differs = self.queued_comparisons.values();
        let compare = differs.map(|difference| difference.due_ms.max(self.next_comparison_ms));
        let doubts = self.suspects.iter().map(|(name, suspect)| {
            let known = self.peers.get(name);
            let silent_ms = silent_from_ms(known, suspect, self.silence_ms, self.probe_timeout_ms);
            silent_ms.min(suspect.next_probe_ms)
        });
        let greet_ms = self.next_greeting_ms.unwrap_or(u64::MAX);
        compare
            .chain(doubts)
            .min()
            .unwrap_or(u64::MAX)
            .min(greet_ms)
    }

    /// The contact record of the named node; `None` for an outdated incarnation, or if there are
    /// too many records.
    fn contact_mut(
        &mut self,
        name: &Arc<str>,
        incarnation: u64,
        now_ms: u64,
    ) -> Option<&mut PeerContact> {
        if self.peers.len() >= MEMBERS_MAX && !self.peers.contains_key(name) {
            return None;
        }
        let new = || PeerContact {
            incarnation,
            address: None,
            last_message_ms: None,
            mentioned_ms: now_ms,
            is_alive: false,
            compared_ms: None,
            empty_comparisons: 0,
        };
        let known = self.peers.entry(name.clone()).or_insert_with(new);
        if known.incarnation < incarnation {
            let address = known.address;
            *known = PeerContact { address, ..new() };
        }
        known.mentioned_ms = now_ms;
        (known.incarnation == incarnation).then_some(known)
    }
}

fn silent_from_ms(
    known: Option<&PeerContact>,
    suspect: &Suspect,
    silence_ms: u64,
    response_ms: u64,
) -> u64 {
    let known = known.filter(|known| known.incarnation == suspect.incarnation);
    let heard_ms = known.and_then(|known| known.last_message_ms);
    let silent_ms = heard_ms.map_or(0, |heard_ms| heard_ms.saturating_add(silence_ms));
    silent_ms.max(suspect.since_ms.saturating_add(response_ms))
}
