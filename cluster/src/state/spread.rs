//! Maintains the confirmation bits that are gossiped, and decides when a node of a large cluster
//! may propose a change.
//!
//! Confirmation bits (`followers`) work only while nodes have equal digests. When many nodes change
//! at once, the table's digest never settles. So a second set of bits covers only the members' aims
//! ([`Member::aim`]), which change only with a proposal. Proposals are also batched: if another one
//! is open, a node waits for the next round, which begins at the same time everywhere.
//!
//! [`Member::aim`]: crate::member::Member::aim

use super::followers::{Confirmations, MemberId};
use super::{State, plan};
use crate::member::Member;
use crate::now::Now;
use std::sync::Arc;

/// How long a large cluster sends extra gossip after a change.
const EXTRA_GOSSIP_MS: u64 = 4_000;
/// In a large cluster, the minimum time between two resets of the bitmap that shows which members
/// have confirmed the membership table.
const EPOCH_MS_MIN: u64 = 50;
/// In a large cluster, a change is proposed at once, rather than with the next batch of proposals,
/// if no member has proposed one for this long.
const QUIET_MS: u64 = 600;
/// A large cluster batches proposals in rounds. They are made in the first `1 /
/// PROPOSAL_WINDOW_DIVISOR` of a round.
const PROPOSAL_WINDOW_DIVISOR: i64 = 4;
/// The size of the digest of the members' latest proposed states ("aims") in a datagram.
const PROPOSALS_DIGEST_BYTES: usize = 8;

/// Tracks which members have confirmed that they have this node's membership table, and the late
/// proposals that keep this node from confirming the table itself.
#[derive(Debug, Default)]
pub(super) struct Gossip {
    /// The members that have confirmed the current table.
    table_confirmations: Confirmations,
    /// When the table last changed; monotonic.
    changed_ms: u64,
    /// When the confirmations were last reset because the membership table had changed; monotonic.
    epoch_ms: u64,
    /// Caches the members' names and incarnations.
    roster: Arc<[MemberId]>,
    /// The value of `Table::roster_version`, which counts changes of names and incarnations, when
    /// `roster` was filled.
    roster_version: Option<u64>,
    proposals: ProposalConfirmations,
    /// Proposals that arrived too late to confirm.
    late_proposals: Vec<LateProposal>,
}

/// In a large cluster, tracks who has confirmed the members' "aims": the latest state that each has
/// proposed.
#[derive(Debug, Default)]
struct ProposalConfirmations {
    /// The members that have confirmed every member's latest proposed state.
    confirmations: Confirmations,
    /// The digest of the members' latest proposed states at the last check.
    last_digest: u64,
    /// When the digest of the members' latest proposed states last changed; monotonic.
    changed_ms: u64,
    /// When `confirmations` was last reset because of a new proposal; monotonic.
    epoch_ms: u64,
    /// This node's index in the bitmap of confirmations, as long as its own bit is not yet set.
    unconfirmed_index: Option<usize>,
}

/// A proposal that arrived too late to be confirmed.
#[derive(Debug)]
struct LateProposal {
    name: Arc<str>,
    incarnation: u64,
    version: u64,
    /// Until when its proposer may still accept confirmations; monotonic.
    until_ms: u64,
}

impl Gossip {
    /// Whether the table has just changed.
    pub(super) fn has_recent_change(&self, now: Now) -> bool {
        now.monotonic_ms.saturating_sub(self.changed_ms) < EXTRA_GOSSIP_MS
    }

    /// The members' names and incarnations, sorted by name, as of the last time that confirmations
    /// were reset for a new membership table.
    pub(super) fn roster(&self) -> &[MemberId] {
        &self.roster
    }

    /// Drops everything that refers to the previous cluster's table.
    pub(super) fn leave_cluster(&mut self) {
        self.table_confirmations.clear();
        self.proposals.confirmations.clear();
        self.late_proposals.clear();
        self.roster = Arc::default();
        self.roster_version = None;
    }

    pub(super) fn check_invariants(&self, is_large: bool, is_published: bool) {
        debug_assert!(
            is_published || self.table_confirmations.digest().is_none(),
            "BUG: a node confirms the membership table before publishing its own entry"
        );
        debug_assert!(
            is_large && is_published || self.proposals.confirmations.digest().is_none(),
            "BUG: proposed states are confirmed by gossip outside a large cluster"
        );
        self.table_confirmations.check_invariants();
        self.proposals.confirmations.check_invariants();
    }
}

impl State {
    /// Remembers a proposal that arrived too late, so that this node confirms no table that
    /// contains it.
    pub(super) fn record_if_late(&mut self, member: &Member, now: Now) {
        if let Some(open_ms) = plan::late_proposal_open_ms(member, now) {
            self.gossip.late_proposals.push(LateProposal {
                name: member.name.clone(),
                incarnation: member.incarnation,
                version: member.version,
                until_ms: now.monotonic_ms.saturating_add(open_ms),
            });
        }
    }

    /// True unless a proposal that reached this node too late is still collecting confirmations.
    fn may_confirm_table(&mut self, now: Now) -> bool {
        while let Some(late) = self.gossip.late_proposals.last() {
            let member = self.table.member(&late.name);
            let is_open = member.is_some_and(|member| {
                let is_same =
                    (member.incarnation, member.version) == (late.incarnation, late.version);
                is_same && member.next.as_ref().is_some_and(|next| !next.is_agreed)
            });
            if is_open && now.monotonic_ms < late.until_ms {
                return false;
            }
            self.gossip.late_proposals.pop();
        }
        true
    }

    /// Resets the confirmations if the table or the members' latest proposed states have changed.
    pub(super) fn begin_epoch(&mut self, now: Now) {
        self.begin_table_epoch(now);
        self.begin_proposals_epoch(now);
    }

    fn begin_table_epoch(&mut self, now: Now) {
        let digest = self.digest();
        if self.gossip.table_confirmations.digest() == Some(digest) {
            return;
        }
        self.gossip.changed_ms = now.monotonic_ms;
        // A large cluster limits the rate of resets: no peer would confirm a table that changes
        // again so soon.
        let is_soon = now.monotonic_ms.saturating_sub(self.gossip.epoch_ms) < EPOCH_MS_MIN;
        if is_soon && self.is_large() {
            return;
        }
        self.gossip.epoch_ms = now.monotonic_ms;
        let own = self.table.member(&self.own.name);
        let Some(own) = own.filter(|_| self.may_gossip()) else {
            self.gossip.table_confirmations.clear();
            return;
        };
        let own = (own.incarnation, own.version);
        if self.gossip.roster_version != Some(self.table.roster_version()) {
            self.gossip.roster_version = Some(self.table.roster_version());
            self.gossip.roster = self.member_ids(|_| true);
        }
        let roster = self.gossip.roster.clone();
        debug_assert!(
            roster.len() == self.table.len(),
            "BUG: the cached member list does not match the table"
        );
        let me = self
            .may_confirm_table(now)
            .then(|| index_of(&roster, &self.own.name));
        self.gossip
            .table_confirmations
            .begin_epoch(digest, own, roster, me.flatten());
    }

    /// Resets the confirmations of the members' latest proposed states, which only a large cluster
    /// uses.
    fn begin_proposals_epoch(&mut self, now: Now) {
        let Some(digest) = self
            .proposals_digest()
            .filter(|_| self.is_large() && self.may_gossip())
        else {
            self.gossip.proposals.confirmations.clear();
            return;
        };
        if self.gossip.proposals.confirmations.digest() == Some(digest) {
            if let Some(me) = self
                .gossip
                .proposals
                .unconfirmed_index
                .filter(|_| self.may_confirm_table(now))
            {
                self.gossip.proposals.confirmations.confirm(me);
                self.gossip.proposals.unconfirmed_index = None;
            }
            return;
        }
        if self.gossip.proposals.last_digest != digest {
            self.gossip.proposals.last_digest = digest;
            self.gossip.proposals.changed_ms = now.monotonic_ms;
        }
        if now
            .monotonic_ms
            .saturating_sub(self.gossip.proposals.epoch_ms)
            < EPOCH_MS_MIN
        {
            return;
        }
        self.gossip.proposals.epoch_ms = now.monotonic_ms;
        let own = self.table.member(&self.own.name);
        // Confirmations of the proposed states count for this node's entry only while its change is
        // not yet agreed. Agreeing does not alter their digest, so a peer with the same digest may
        // not know of the agreement.
        let asked = own.filter(|member| member.next.as_ref().is_some_and(|next| !next.is_agreed));
        let own = asked.map_or((0, 0), |member| (member.incarnation, member.version));
        let roster = self.member_ids(|member| member.latest_stage().is_some());
        self.gossip.proposals.unconfirmed_index = index_of(&roster, &self.own.name);
        self.gossip
            .proposals
            .confirmations
            .begin_epoch(digest, own, roster, None);
        self.begin_proposals_epoch(now);
    }

    fn member_ids(&self, is_included: impl Fn(&Member) -> bool) -> Arc<[MemberId]> {
        let members = self.table.members().filter(|member| is_included(member));
        members
            .map(|member| (member.name.clone(), member.incarnation))
            .collect()
    }

    /// The digest of every member's latest proposed state.
    fn proposals_digest(&self) -> Option<u64> {
        let founder = self.founder()?;
        Some(self.table.proposals_digest().wrapping_add(founder.id))
    }

    /// The confirmation bitmap to send in a datagram: a bit is set for each member that is known to
    /// have this node's membership table; see the module `followers`.
    ///
    /// In a large cluster two fields precede it: an 8-byte digest of the members' latest proposed
    /// states, and the bitmap of members that have confirmed that digest, zero-padded to one bit
    /// per member. The receiver tells the two layouts apart by their length.
    pub fn followers(&self) -> Vec<u8> {
        let is_present = self.gossip.table_confirmations.digest() == Some(self.digest());
        let of_table = if is_present {
            self.gossip.table_confirmations.bits()
        } else {
            &[]
        };
        let Some(digest) = self.gossip.proposals.confirmations.digest() else {
            return of_table.to_vec();
        };
        let mut bytes = digest.to_be_bytes().to_vec();
        bytes.extend(self.gossip.proposals.confirmations.bits());
        let least = PROPOSALS_DIGEST_BYTES + self.table.len().div_ceil(8);
        bytes.resize(bytes.len().max(least), 0);
        bytes.extend(of_table);
        bytes
    }

    /// Merges a packet's confirmation bitmaps, which show the members that are known to have the
    /// sender's membership table or proposed states.
    pub(super) fn merge_confirmations(&mut self, digest: u64, bytes: &[u8]) {
        let peers = &mut self.peers;
        if let Some((aims, bits)) = bytes.split_first_chunk::<PROPOSALS_DIGEST_BYTES>() {
            let aims = u64::from_be_bytes(*aims);
            let count = self.gossip.proposals.confirmations.bytes_of(aims);
            if let Some(bits) = count.and_then(|count| bits.get(..count)) {
                self.gossip
                    .proposals
                    .confirmations
                    .merge(aims, bits, |member_id, entry| {
                        peers.record_confirmation(member_id, entry)
                    });
            }
        }
        let count = self
            .gossip
            .table_confirmations
            .bytes_of(digest)
            .unwrap_or(0);
        let of_table = match bytes.len() == PROPOSALS_DIGEST_BYTES + 2 * count {
            true => &bytes[PROPOSALS_DIGEST_BYTES + count..],
            false => bytes,
        };
        self.gossip
            .table_confirmations
            .merge(digest, of_table, |member_id, entry| {
                peers.record_confirmation(member_id, entry)
            });
    }

    /// If a change may be proposed now, returns the earliest time at which it may take effect;
    /// `None` if it has to wait.
    ///
    /// A large cluster batches proposals in fixed periods (rounds). Changes proposed in one round
    /// take effect together two rounds later: one round to confirm them, one to tell all nodes that
    /// they are agreed.
    pub(super) fn time_to_propose(&mut self, now: Now) -> Option<i64> {
        let waited_ms = self.plan.wait_to_propose_ms(now) as i64;
        if !self.is_large() {
            return Some(i64::MIN);
        }
        let round_ms = plan::round_ms(self.table.len());
        let begun_ms = now.unix_ms.rem_euclid(round_ms);
        if begun_ms < waited_ms && begun_ms < round_ms / PROPOSAL_WINDOW_DIVISOR {
            let from_ms = now.unix_ms.saturating_sub(begun_ms);
            return Some(from_ms.saturating_add(2 * round_ms));
        }
        let is_open = |member: &Arc<Member>| {
            let next = member.next.as_ref().filter(|next| !next.is_agreed);
            next.is_some_and(|next| next.stage.from_ms > now.unix_ms)
                && member.name != self.own.name
        };
        let quiet_ms = now
            .monotonic_ms
            .saturating_sub(self.gossip.proposals.changed_ms);
        let is_alone = quiet_ms >= QUIET_MS && !self.table.members().any(is_open);
        is_alone.then_some(i64::MIN)
    }
}

fn index_of(roster: &[MemberId], me: &str) -> Option<usize> {
    roster.binary_search_by(|(name, _)| (**name).cmp(me)).ok()
}
