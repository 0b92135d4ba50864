//! Records this node's contacts with each peer, whether the peer is reachable, and which version of
//! this node's member entry it has confirmed.

use super::messages::Summary;
use crate::now::{CLOCK_WAIT_MS_MAX, Now};
use core::net::SocketAddr;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Peers that were not heard of for this long and are not in the table are forgotten.
const RETENTION_MS: u64 = 60 * 60 * 1_000;

#[derive(Debug, Default)]
pub(super) struct Peers {
    by_name: HashMap<Arc<str>, Peer, BuildHasherDefault<NameHasher>>,
}

/// A hasher for node names that is faster than the standard one. It needs no protection against
/// hash flooding, because names come only from authenticated nodes.
#[derive(Debug, Default)]
struct NameHasher(u64);

impl Hasher for NameHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64_with_seed(bytes, self.0);
    }

    fn write_u8(&mut self, _: u8) {
        // Ignores the terminator byte that hashing a `str` appends. It is not needed, because each
        // key is a single name.
    }
}

#[derive(Debug, Clone)]
pub(super) struct Peer {
    /// The peer's highest known incarnation, from the peer itself or the failure detector; 0 if
    /// none is known yet.
    pub(super) incarnation: u64,
    /// Whether the failure detector last reported the peer as up.
    pub(super) is_up: bool,
    /// Whether the failure detector has reported the peer as up or down, and no later contact
    /// contradicts that.
    pub(super) has_detector_report: bool,
    /// When the peer's incarnation or its up/down status last changed, on the monotonic clock.
    pub(super) changed_ms: u64,
    /// When the peer's incarnation or its up/down status last changed, on the wall clock.
    pub(super) changed_unix_ms: i64,
    /// The last contact with this incarnation.
    pub(super) last_contact: Option<Now>,
    /// The peer's previous incarnation, and the time of the last contact with that incarnation.
    pub(super) former_contact: Option<(u64, i64)>,
    pub(super) skew_ms: Option<i64>,
    pub(super) is_skew_reported: bool,
    pub(super) round_trip_ms: Option<u64>,
    /// The incarnation and version of this node's entry that the peer is known to have.
    pub(super) confirmed_version: Option<(u64, u64)>,
    /// When this node last opened an exchange with the peer; monotonic.
    pub(super) requested_ms: Option<u64>,
    /// When the oldest unanswered request to the peer was sent; monotonic.
    pub(super) unanswered_since_ms: Option<u64>,
    /// The gossip address that the peer advertises.
    pub(super) address: Option<SocketAddr>,
}

impl Peers {
    pub(super) fn get(&self, name: &str) -> Option<&Peer> {
        self.by_name.get(name)
    }

    /// Records that a peer has confirmed a version of this node's entry.
    pub(super) fn record_confirmation(
        &mut self,
        (name, incarnation): &(Arc<str>, u64),
        entry: (u64, u64),
    ) {
        let peer = self.by_name.get_mut(name);
        if let Some(peer) = peer.filter(|peer| peer.incarnation == *incarnation) {
            peer.confirmed_version = peer.confirmed_version.max(Some(entry));
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Peer)> {
        self.by_name.iter()
    }

    fn iter_mut(&mut self) -> impl Iterator<Item = &mut Peer> {
        self.by_name.values_mut()
    }

    /// Restarts the measurement of how long each peer has been silent.
    pub(super) fn reset_silence_timers(&mut self, now: Now) {
        self.iter_mut()
            .for_each(|peer| peer.changed_ms = now.monotonic_ms);
    }

    /// Forgets which versions of this node's entry the peers have.
    pub(super) fn reset_confirmations(&mut self) {
        self.iter_mut()
            .for_each(|peer| peer.confirmed_version = None);
    }

    /// Forgets the measured clock skews, because this node's clock was set.
    pub(super) fn forget_skews(&mut self) {
        self.iter_mut().for_each(|peer| peer.skew_ms = None);
    }

    /// Resets all retry timers.
    pub(super) fn reset_retries(&mut self) {
        self.iter_mut().for_each(|peer| peer.requested_ms = None);
    }

    /// The peer's record, created if it is missing. A new peer counts as silent only from now on.
    pub(super) fn entry(&mut self, name: &Arc<str>, now: Now) -> &mut Peer {
        let entry = self.by_name.entry(name.clone());
        entry.or_insert_with(|| Peer {
            incarnation: 0,
            is_up: false,
            has_detector_report: false,
            changed_ms: now.monotonic_ms,
            changed_unix_ms: now.unix_ms,
            last_contact: None,
            former_contact: None,
            skew_ms: None,
            is_skew_reported: false,
            round_trip_ms: None,
            confirmed_version: None,
            requested_ms: None,
            unanswered_since_ms: None,
            address: None,
        })
    }

    /// The peer's record, updated if `incarnation` is newer; `None` if `incarnation` is outdated.
    pub(super) fn at_incarnation(
        &mut self,
        name: &str,
        incarnation: u64,
        now: Now,
    ) -> Option<&mut Peer> {
        if !self.by_name.contains_key(name) {
            self.entry(&Arc::from(name), now);
        }
        let peer = self.by_name.get_mut(name)?;
        if peer.incarnation < incarnation {
            let contact_ms = peer
                .last_contact
                .map_or(peer.changed_unix_ms, |at| at.unix_ms);
            peer.former_contact = Some((peer.incarnation, contact_ms));
            peer.incarnation = incarnation;
            peer.is_up = false;
            peer.has_detector_report = false;
            peer.changed_ms = now.monotonic_ms;
            peer.changed_unix_ms = now.unix_ms;
            peer.last_contact = None;
            // A restarted peer no longer has the version of this node's entry that it confirmed.
            peer.confirmed_version = None;
        }
        (peer.incarnation == incarnation).then_some(peer)
    }

    /// Whether a peer was heard at or after a moment of the monotonic clock.
    pub(super) fn is_heard_since(&self, name: &str, since_ms: u64) -> bool {
        let contact = self.get(name).and_then(|peer| peer.last_contact);
        contact.is_some_and(|at| at.monotonic_ms >= since_ms)
    }

    pub(super) fn remove_expired(&mut self, is_in_table: impl Fn(&str) -> bool, now: Now) {
        self.by_name.retain(|name, peer| {
            let last_ms = peer
                .last_contact
                .map_or(peer.changed_ms, |at| at.monotonic_ms);
            peer.is_up
                || is_in_table(name)
                || now
                    .monotonic_ms
                    .saturating_sub(last_ms.max(peer.changed_ms))
                    < RETENTION_MS
        });
    }
}

impl Peer {
    /// Records whether the failure detector reports the peer as up or down.
    pub(super) fn record_detector_report(&mut self, is_up: bool, now: Now) {
        if (self.is_up, self.has_detector_report) != (is_up, true) {
            self.is_up = is_up;
            self.has_detector_report = true;
            self.changed_ms = now.monotonic_ms;
            self.changed_unix_ms = now.unix_ms;
        }
    }

    /// Records a contact, which overrides the failure detector's report that the peer is down.
    pub(super) fn record_contact(&mut self, now: Now) {
        self.last_contact = Some(now);
        self.unanswered_since_ms = None;
        if self.has_detector_report && !self.is_up {
            self.has_detector_report = false;
            self.changed_ms = now.monotonic_ms;
            self.changed_unix_ms = now.unix_ms;
        }
    }

    /// Records a contact with the peer, and stores its address, round trip time and clock skew.
    pub(super) fn record_summary(
        &mut self,
        theirs: &Summary,
        round_trip_ms: Option<u64>,
        now: Now,
    ) {
        self.record_contact(now);
        self.address = Some(theirs.gossip_address);
        // If the peer's clock was set since, the old skew would lengthen the next lead time.
        let ahead_ms = theirs.unix_ms.saturating_sub(now.unix_ms);
        self.skew_ms
            .take_if(|skew_ms| skew_ms.abs_diff(ahead_ms) > CLOCK_WAIT_MS_MAX as u64);
        if let Some(round_trip_ms) = round_trip_ms {
            self.round_trip_ms = Some(round_trip_ms);
            let half_way_ms = now.unix_ms.saturating_sub(round_trip_ms as i64 / 2);
            self.skew_ms = Some(theirs.unix_ms.saturating_sub(half_way_ms));
        }
    }

    /// Whether the peer has this version of this node's entry, or a later one.
    pub(super) fn has_confirmed(&self, entry: (u64, u64)) -> bool {
        self.confirmed_version.is_some_and(|seen| seen >= entry)
    }

    /// Whether `retry_ms` has passed since the last exchange was opened with the peer.
    pub(super) fn is_retry_due(&self, retry_ms: u64, now: Now) -> bool {
        let requested_ms = self.requested_ms;
        requested_ms
            .is_none_or(|requested_ms| now.monotonic_ms.saturating_sub(requested_ms) >= retry_ms)
    }

    /// For how long the peer had not responded when it was last asked.
    pub(super) fn unresponsive_for_ms(&self) -> u64 {
        let times = self.requested_ms.zip(self.unanswered_since_ms);
        times.map_or(0, |(last_ms, first_ms)| last_ms.saturating_sub(first_ms))
    }

    /// Whether a request to the peer is still pending.
    pub(super) fn has_pending_request(&self, timeout_ms: u64, now: Now) -> bool {
        let heard_ms = self.last_contact.map_or(0, |at| at.monotonic_ms);
        let requested_ms = self.requested_ms;
        requested_ms.is_some_and(|ms| ms > heard_ms) && !self.is_retry_due(timeout_ms, now)
    }
}
