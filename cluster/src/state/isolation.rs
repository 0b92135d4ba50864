//! Crash detection: decides whether silent members are dead or this node is isolated.
//!
//! A node declares others dead only if it has a quorum: it reaches at least half of the members,
//! itself included. The module `absences` decides which dead members still count towards the
//! quorum. Only responses received after the silence began count. Without a quorum it keeps its own
//! targets until an operator or a timeout declares the silent members dead (see `forget`). A node
//! whose process was paused (see `pause`) declares nobody dead and scrapes nothing until a peer has
//! responded.

mod forget;

pub use forget::ForgetError;

use super::messages::{Crash, Side};
use super::{Event, State};
use crate::absences;
use crate::member::Member;
use crate::now::Now;
use core::net::SocketAddr;
use std::collections::BTreeSet;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Members that were declared dead without a quorum still count towards it for this long.
const MEMORY_MS: i64 = 60 * 60 * 1_000;
/// To check the quorum, a cluster with more members than this polls only a random sample of this
/// size. If between a quarter and three quarters of the sample respond, the result is too close and
/// all members are polled.
const SAMPLE_MAX: usize = 32;
/// When a large cluster polls all members, a response stays valid for at least this long.
const LARGE_POLL_VALIDITY_MS: u64 = 10_000;
/// A node that wakes from a pause and is isolated resumes scraping after this time.
const RESUME_ISOLATED_MS: u64 = 10_000;
/// The shortest time that a member reported as down gets to respond.
const GRACE_MS: u64 = 100;
/// The time that a member reported as down gets to respond, in round trips of the slowest peer.
const GRACE_ROUND_TRIPS: u64 = 3;
/// The longest time that a member reported as down gets to respond.
const GRACE_MS_MAX: u64 = 1_000;
/// A member that is in the membership table but has never been heard from counts as silent after
/// this multiple of the failure detector's timeout.
const UNHEARD_TIMEOUT_FACTOR: u64 = 5;
/// The minimum time until a member that is in the membership table but has never been heard from
/// counts as silent.
const UNHEARD_TIMEOUT_MS_MIN: u64 = 10_000;
/// The retry interval for polling a peer that has not responded.
const RETRY_MS: u64 = 150;
/// The retry interval for polling peers while this node has no quorum.
const RETRY_ISOLATED_MS: u64 = 1_000;
/// How many peers are polled after this process was paused.
const POLLED_AFTER_PAUSE: usize = 5;

/// The members that are polled to check the quorum.
#[derive(Debug)]
struct QuorumPoll<'a> {
    names: Vec<&'a Arc<str>>,
    /// Whether all members are polled, rather than a sample.
    is_all: bool,
    /// The time of the last contact with each polled member that has been heard from, in monotonic
    /// ms and sorted.
    contacts_ms: Vec<u64>,
}

impl QuorumPoll<'_> {
    /// Returns how many members were heard since `since_ms`, and how many were polled. Both counts
    /// include this node.
    fn reached(&self, since_ms: u64) -> (usize, usize) {
        let before = self
            .contacts_ms
            .partition_point(|heard_ms| *heard_ms < since_ms);
        (self.contacts_ms.len() - before + 1, self.names.len() + 1)
    }
}

/// An active member that does not respond.
#[derive(Debug)]
struct SilentMember {
    member: Arc<Member>,
    /// When this node last heard from the member, in ms since the Unix epoch.
    last_contact_ms: i64,
    /// When the member began to count as silent, in monotonic ms.
    since_ms: u64,
    /// Whether the member must be probed first, because the failure detector has not reported it.
    needs_probe: bool,
}

impl State {
    /// Declares silent members dead, or this node isolated. Returns whether polling has to
    /// continue.
    pub(super) fn detect_crashes(&mut self, now: Now) -> bool {
        if !self.may_gossip() {
            return self.is_standing_still() || self.quorum.is_isolated();
        }
        if self.is_standing_still() && self.live_members(now).next().is_none() {
            self.resume();
        }
        let silent = self.silent_members(now);
        if silent.is_empty() {
            self.set_isolated(false, now);
            return self.is_standing_still();
        }
        let grace_ms = self.grace_ms(now);
        let counted = self.quorum_members(now);
        let poll = self.choose_poll(&counted, &silent, grace_ms, now);
        let was_isolated = self.quorum.is_isolated();
        let mut is_isolated = false;
        let mut accused = Vec::new();
        let mut forgotten = Vec::new();
        for silent in &silent {
            let quiet_ms = now.monotonic_ms.saturating_sub(silent.since_ms);
            let since_ms = self.responses_valid_from_ms(&poll, silent, now);
            let (reached, polled) = poll.reached(since_ms);
            if reached * 2 < polled {
                is_isolated |= self.quorum.is_isolated() || quiet_ms >= self.own.detection_ms / 2;
                // Declaring members dead without a quorum requires that this process once had one.
                // If it started on the minority side of a partition, the majority has never heard
                // of it, and so could not overrule its declarations.
                let has_had_quorum = poll.reached(0).0 * 2 >= polled;
                if has_had_quorum && self.is_forget_due(quiet_ms, reached, polled, now) {
                    forgotten.push(self.crash_entry(&counted, &poll, silent, now));
                }
            } else if quiet_ms >= grace_ms && self.has_not_responded(silent, grace_ms, now) {
                accused.push(self.crash_entry(&counted, &poll, silent, now));
            }
        }
        self.set_isolated(is_isolated, now);
        self.resume_if_isolated(now);
        for crash in forgotten {
            self.events.push(Event::Forgot {
                name: crash.name.clone(),
                by_command: false,
            });
            self.record_crash(crash, now);
        }
        if was_isolated {
            return true;
        }
        for crash in accused {
            self.events.push(Event::Accused {
                name: crash.name.clone(),
                incarnation: crash.incarnation,
                until_ms: crash.until_ms,
            });
            self.record_crash(crash, now);
        }
        true
    }

    fn record_crash(&mut self, crash: Crash, now: Now) {
        debug_assert!(
            crash.name != self.own.name,
            "BUG: a node declares itself dead"
        );
        debug_assert!(
            crash.until_ms <= crash.made_ms,
            "BUG: a member's time of death is later than its declaration"
        );
        debug_assert!(
            crash.side.members > 0,
            "BUG: the count of reachable members does not include this node"
        );
        if self.table.put_crash(Arc::new(crash), now.unix_ms) {
            self.derived.mark_changed();
        }
    }

    /// Whether a member does not respond, even if the failure detector has not reported it.
    pub(super) fn is_silent(&self, member: &Arc<Member>, now: Now) -> bool {
        self.silence(member, now).is_some()
    }

    fn has_not_responded(&self, silent: &SilentMember, grace_ms: u64, now: Now) -> bool {
        let peer = self.peers.get(&silent.member.name);
        let requested_ms = peer.and_then(|peer| peer.unanswered_since_ms);
        let is_long = |ms: u64| now.monotonic_ms.saturating_sub(ms) >= grace_ms;
        !silent.needs_probe || requested_ms.is_some_and(is_long)
    }

    /// How long a silent member gets to respond before it is declared dead.
    fn grace_ms(&self, now: Now) -> u64 {
        let round_trips = self.peers.iter().filter_map(|(_, peer)| peer.round_trip_ms);
        let round_trip_ms = round_trips.max().unwrap_or(0).min(GRACE_MS_MAX);
        let grace_ms = GRACE_MS
            .max(GRACE_ROUND_TRIPS * round_trip_ms)
            .min(GRACE_MS_MAX);
        // The failure detector may have mistaken a pause of this process for a peer's silence.
        if self.is_standing_still() || self.quorum.is_healing(now) {
            grace_ms.max(self.own.detection_ms)
        } else {
            grace_ms
        }
    }

    /// Resumes scraping after a pause if no peer responds, like any other isolated node.
    fn resume_if_isolated(&mut self, now: Now) {
        let is_still = self.pause.has_waited(RESUME_ISOLATED_MS, now);
        if is_still && self.quorum.is_isolated_for(RESUME_ISOLATED_MS, now) {
            self.resume();
        }
    }

    fn set_isolated(&mut self, is_isolated: bool, now: Now) {
        if self.quorum.is_isolated() == is_isolated {
            return;
        }
        self.events.push(Event::Isolated(is_isolated));
        if is_isolated {
            self.quorum.lose(now);
        } else {
            self.quorum.regain(self.own.detection_ms, now);
            self.peers.reset_silence_timers(now);
        }
    }

    /// The other members that are not dead and that scrape, either now or after an agreed change.
    pub(super) fn live_members(&self, now: Now) -> impl Iterator<Item = &Arc<Member>> {
        self.table.members().filter(move |member| {
            let next = member.next.as_ref();
            let is_active = member.stage_at(now.unix_ms).is_active
                || next.is_some_and(|next| next.is_agreed && next.stage.is_active);
            is_active && member.name != self.own.name && !self.is_dead(member)
        })
    }

    /// The members that have not been declared dead but do not respond.
    fn silent_members(&self, now: Now) -> Vec<SilentMember> {
        let living = self.live_members(now);
        living
            .filter_map(|member| self.silence(member, now))
            .collect()
    }

    fn silence(&self, member: &Arc<Member>, now: Now) -> Option<SilentMember> {
        let peer = self.peers.get(&member.name)?;
        let contact_ms = peer
            .last_contact
            .map_or(peer.changed_unix_ms, |at| at.unix_ms);
        let waited_ms = now.monotonic_ms.saturating_sub(peer.changed_ms);
        let (until_ms, timeout_ms) = if peer.incarnation == member.incarnation
            && peer.has_detector_report
        {
            if peer.is_up {
                return None;
            }
            (contact_ms, 0)
        } else if peer.incarnation > member.incarnation {
            // The member has restarted; give it time to take over the membership entry of its
            // previous incarnation.
            let former = peer
                .former_contact
                .filter(|(inc, _)| *inc == member.incarnation);
            let until_ms = former.map_or(peer.changed_unix_ms, |(_, ms)| ms);
            (until_ms, self.own.detection_ms)
        } else {
            // The failure detector does not know the member, or it has spoken since being reported
            // down.
            let is_heard = peer.incarnation == member.incarnation && peer.last_contact.is_some();
            let timeout_ms = if is_heard {
                self.own.detection_ms
            } else {
                UNHEARD_TIMEOUT_MS_MIN.max(UNHEARD_TIMEOUT_FACTOR * self.own.detection_ms)
            };
            let heard_ms = peer
                .last_contact
                .map_or(peer.changed_ms, |at| at.monotonic_ms);
            let heard_ms = heard_ms.max(peer.changed_ms);
            let silent_ms = heard_ms.saturating_add(timeout_ms);
            return (now.monotonic_ms >= silent_ms).then(|| SilentMember {
                member: member.clone(),
                last_contact_ms: contact_ms.min(now.unix_ms),
                since_ms: silent_ms,
                needs_probe: true,
            });
        };
        (waited_ms >= timeout_ms).then(|| SilentMember {
            member: member.clone(),
            last_contact_ms: until_ms.min(now.unix_ms),
            since_ms: peer.changed_ms.saturating_add(timeout_ms),
            needs_probe: timeout_ms > 0,
        })
    }

    /// The members that count towards the quorum: this node, the active members, and members that
    /// died within the last hour, unless `absences::voted_out` excludes them.
    fn quorum_members(&self, now: Now) -> BTreeSet<Arc<str>> {
        let dead = self.derived.dead();
        let dead_ms = |member: &Member| dead.until_ms(&member.name, member.incarnation);
        let is_recent = |member: &&Arc<Member>| {
            member.stage_at(now.unix_ms).is_active
                && dead_ms(member).is_none_or(|ms| ms.saturating_add(MEMORY_MS) > now.unix_ms)
        };
        let recent = Vec::from_iter(self.table.members().filter(is_recent));
        let absent_ms = recent.iter().filter_map(|member| {
            dead_ms(member).or_else(|| Some(self.silence(member, now)?.last_contact_ms))
        });
        let crashes = recent
            .iter()
            .flat_map(|member| dead.declarations(&member.name, member.incarnation));
        let declarations = crashes.map(|crash| (crash.made_ms, crash.side.members));
        let verdict = absences::voted_out(absent_ms.collect(), declarations.collect(), now.unix_ms);
        let counted = recent
            .iter()
            .filter(|member| dead_ms(member).is_none_or(|ms| Some(ms) > verdict.until_ms));
        let me = std::iter::once(&self.own.name);
        counted
            .map(|member| &member.name)
            .chain(me)
            .cloned()
            .collect()
    }

    /// Chooses the members to poll.
    fn choose_poll<'a>(
        &self,
        counted: &'a BTreeSet<Arc<str>>,
        silent: &[SilentMember],
        grace_ms: u64,
        now: Now,
    ) -> QuorumPoll<'a> {
        let others = counted.iter().filter(|name| **name != self.own.name);
        let mut all: Vec<&Arc<str>> = others.collect();
        if all.len() <= SAMPLE_MAX {
            return self.poll_of(all, true);
        }
        let first_ms = silent
            .iter()
            .map(|silent| silent.since_ms)
            .min()
            .unwrap_or(0);
        let seed = self.own.seed ^ first_ms;
        all.sort_by_cached_key(|name| xxh3_64_with_seed(name.as_bytes(), seed));
        let sample = self.poll_of(all[..SAMPLE_MAX].to_vec(), false);
        let is_close = |silent: &SilentMember| {
            let (reached, polled) =
                sample.reached(self.responses_valid_from_ms(&sample, silent, now));
            let quiet_ms = now.monotonic_ms.saturating_sub(silent.since_ms);
            quiet_ms >= grace_ms && reached * 4 < polled * 3 && reached * 4 > polled
        };
        if silent.iter().any(is_close) {
            self.poll_of(all, true)
        } else {
            sample
        }
    }

    fn poll_of<'a>(&self, names: Vec<&'a Arc<str>>, is_all: bool) -> QuorumPoll<'a> {
        let contact = |name: &&Arc<str>| self.peers.get(name)?.last_contact;
        let heard = names.iter().filter_map(contact);
        let mut heard_ms: Vec<u64> = heard.map(|at| at.monotonic_ms).collect();
        heard_ms.sort_unstable();
        QuorumPoll {
            names,
            is_all,
            contacts_ms: heard_ms,
        }
    }

    /// The time from which responses count towards the quorum: they must be recent, and have
    /// arrived after the member `silent` stopped answering.
    fn responses_valid_from_ms(
        &self,
        poll: &QuorumPoll<'_>,
        silent: &SilentMember,
        now: Now,
    ) -> u64 {
        let is_many = poll.is_all && poll.names.len() > SAMPLE_MAX;
        let responses_ms = match is_many {
            true => self.own.detection_ms.max(LARGE_POLL_VALIDITY_MS),
            false => self.own.detection_ms,
        };
        let recent_ms = now.monotonic_ms.saturating_sub(responses_ms);
        silent.since_ms.max(recent_ms)
    }

    fn crash_entry(
        &self,
        counted: &BTreeSet<Arc<str>>,
        poll: &QuorumPoll<'_>,
        silent: &SilentMember,
        now: Now,
    ) -> Crash {
        let since_ms = self.responses_valid_from_ms(poll, silent, now);
        // If only a sample of the members was polled, rely on the failure detector for the others.
        let is_reached = |name: &&Arc<str>| {
            **name == self.own.name
                || self.peers.is_heard_since(name, since_ms)
                || !poll.is_all && self.peers.get(name).is_some_and(|peer| peer.is_up)
        };
        let reached: Vec<&Arc<str>> = counted.iter().filter(is_reached).collect();
        let lowest = reached.first().copied().unwrap_or(&self.own.name);
        Crash {
            name: silent.member.name.clone(),
            incarnation: silent.member.incarnation,
            until_ms: silent.last_contact_ms,
            made_ms: now.unix_ms,
            by: self.own.name.clone(),
            by_incarnation: self.own.incarnation,
            side: Side {
                members: reached.len() as u32,
                lowest: lowest.clone(),
            },
        }
    }

    /// The peers to poll because a member is silent, or because this node was paused.
    pub(super) fn peers_to_poll(&self, now: Now) -> Vec<(Arc<str>, SocketAddr)> {
        if !self.may_gossip() || !self.quorum.is_polling() {
            return Vec::new();
        }
        let mut names = BTreeSet::new();
        if self.is_standing_still() {
            let mut others: Vec<&Arc<str>> = self.live_members(now).map(|m| &m.name).collect();
            // Pick other peers on each try, since the chosen ones may be dead.
            let round = now.monotonic_ms / RETRY_MS;
            others.sort_by_cached_key(|name| xxh3_64_with_seed(name.as_bytes(), round));
            names.extend(others.into_iter().take(POLLED_AFTER_PAUSE).cloned());
        }
        let silent = self.silent_members(now);
        if !silent.is_empty() {
            let counted = self.quorum_members(now);
            let poll = self.choose_poll(&counted, &silent, self.grace_ms(now), now);
            let since_ms = silent
                .iter()
                .map(|silent| self.responses_valid_from_ms(&poll, silent, now));
            let since_ms = since_ms.max().unwrap_or(0);
            let unheard = poll.names.iter();
            let unheard = unheard.filter(|name| !self.peers.is_heard_since(name, since_ms));
            names.extend(unheard.copied().cloned());
            let guessed = silent.iter().filter(|silent| silent.needs_probe);
            names.extend(guessed.map(|silent| silent.member.name.clone()));
        }
        let retry_ms = if self.quorum.is_isolated() {
            RETRY_ISOLATED_MS
        } else {
            RETRY_MS
        };
        // In a large cluster the retry interval doubles with each unanswered request. Otherwise
        // every node would keep polling each slow or dead peer.
        let pause_ms_max = match self.is_large() {
            true => 2 * self.own.detection_ms,
            false => 0,
        };
        let address = |name: Arc<str>| {
            let may = self.peers.get(&name).is_none_or(|peer| {
                peer.is_retry_due(
                    retry_ms.max(peer.unresponsive_for_ms().min(pause_ms_max)),
                    now,
                )
            });
            let member = self.table.member(&name).filter(|_| may)?;
            Some((name, member.gossip_address))
        };
        let mut to_ask: Vec<_> = names.into_iter().filter_map(address).collect();
        // Poll live peers first. The number of concurrent exchanges is limited, and live peers free
        // their share of it quickly.
        let is_down =
            |(name, _): &(Arc<str>, _)| self.peers.get(name).is_none_or(|peer| !peer.is_up);
        to_ask.sort_by_key(is_down);
        to_ask
    }
}
