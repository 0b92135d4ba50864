//! Decides when a holder that answers, but does not send its log, has been waited for long enough.
//!
//! Time counts only while this node could send and the holder does not advance. Opening a fence at
//! any other time brings no sample sooner, and has the older ones refused.

use super::{Custody, Log, OWN, Pair, Pending};
use crate::effects::{Effect, Note, Reply, ShardQuestion, ShardState};
use crate::fences::{Holder, Stage, Wait};
use crate::marks::time_of;
use crate::protocol::{Mark, Progress, split_lacking};
use crate::receivers::{self, USUAL_LAG_MS};
use ringscrape_cluster::Now;
use std::collections::{BTreeMap, BTreeSet};

pub(super) const STALLED_MS_MAX: u64 = 3_600_000;
/// How often the holder is asked for its progress.
pub(super) const REVIEW_MS: u64 = 60_000;

/// By the id of a mark, and the holder's identity of an endpoint that lacks records before it.
pub(super) type Stalls = BTreeMap<(u64, String), Stall>;

/// What the holder of an awaited log has last said of it.
#[derive(Debug, Default)]
pub(super) struct Standing {
    pub(super) stalls: Stalls,
    pub(super) has_backlog: bool,
}

/// The wait for one endpoint.
#[derive(Debug, Default)]
pub(super) struct Stall {
    /// What lacks, under all identities that the endpoint has on either node.
    pub(super) entries: Vec<String>,
    /// `Progress::oldest_ms` at the latest review.
    oldest_ms: Option<i64>,
    counted_ms: u64,
}

impl Stall {
    fn is_given_up(&self) -> bool {
        self.counted_ms > STALLED_MS_MAX
    }

    pub(super) fn is_for(&self, identity: &str) -> bool {
        (self.entries.iter()).any(|entry| split_lacking(entry).0 == identity)
    }

    fn overlaps(&self, entry: &str) -> bool {
        let identity = split_lacking(entry).0;
        self.is_for(entry) || (self.entries.iter()).any(|own| own == entry || own == identity)
    }

    /// Whether the receiver has taken samples of this node since then. That says nothing about a
    /// single tenant.
    fn is_accepted(&self, shards: &[ShardState], since_ms: i64) -> bool {
        let queues = shards.iter().flat_map(|one| &one.endpoints);
        let own = queues.filter(|one| self.entries.contains(&one.identity));
        (own.flat_map(|one| &one.answer)).any(|it| it.status / 100 == 2 && it.at_ms > since_ms)
    }
}

/// Updates the waits from what the holder has yet to send. Removes the entries from `lacking` that
/// are no longer waited for.
pub(super) fn update(stalls: &mut Stalls, lacking: &mut [(Mark, Vec<String>)]) {
    stalls.values_mut().for_each(|one| one.entries.clear());
    for (mark, entries) in lacking {
        let mut has_endpoint = false;
        entries.retain(|entry| {
            // An entry without an identity only says more about the others.
            let identity = split_lacking(entry).0;
            if identity.is_empty() {
                return true;
            }
            let stall = stalls.entry((mark.id, identity.to_owned())).or_default();
            stall.entries.push(entry.clone());
            has_endpoint |= !stall.is_given_up();
            !stall.is_given_up()
        });
        entries.retain(|_| has_endpoint);
    }
    stalls.retain(|_, one| !one.entries.is_empty());
}

impl Log {
    /// Whether some awaited log has a backlog, or may well have one.
    pub(super) fn awaits_backlog(&self, now: Now) -> bool {
        let is_away = |wait: &Wait| match wait.holder {
            Holder::Stopped => true,
            Holder::Silent => wait.silent_ms(now) >= USUAL_LAG_MS.unsigned_abs(),
            Holder::Answering | Holder::Crashed { .. } => false,
        };
        self.standings.values().any(|standing| standing.has_backlog)
            || self.waits.iter().any(is_away)
    }

    /// How the log gets on with each endpoint that has unsent samples or closed fences.
    pub(super) fn progress(&self, shards: &[ShardState], now: Now) -> BTreeMap<String, Progress> {
        let queues = shards.iter().flat_map(|one| &one.endpoints);
        let since_ms = now.unix_ms.saturating_sub_unsigned(REVIEW_MS);
        let progress = |identity: &String| {
            let own = queues.clone().filter(|one| one.identity == *identity);
            let oldest = (own.clone()).filter_map(|one| one.stats.timestamp_ms_oldest_pending);
            let progress = Progress {
                oldest_ms: oldest.min(),
                is_put_off: own.clone().any(|one| receivers::is_put_off(one, since_ms)),
                fence_ms: self.earliest_fence_ms(identity),
            };
            (identity.clone(), progress)
        };
        let unsent = queues
            .clone()
            .filter(|one| !one.is_drained || self.earliest_fence_ms(&one.identity).is_some());
        let unsent = BTreeSet::from_iter(unsent.map(|one| &one.identity));
        unsent.into_iter().map(progress).collect()
    }

    /// The time of the earliest fence that is known to stay closed for some of this endpoint.
    fn earliest_fence_ms(&self, identity: &str) -> Option<u64> {
        let stalls = self.standings.values().flat_map(|one| &one.stalls);
        let answered = stalls.filter(|(_, one)| one.is_for(identity) && !one.is_given_up());
        let silent = self.waits.iter().filter(|one| match &one.stage {
            Stage::Opened { closed, .. } => closed
                .iter()
                .any(|entry| split_lacking(entry).0 == identity),
            Stage::Closed | Stage::OnTrial { .. } => false,
        });
        let ids = answered
            .map(|((id, _), _)| *id)
            .chain(silent.map(|one| one.id));
        ids.map(|id| time_of(id).unwrap_or(0)).min()
    }
}

impl Custody {
    /// What the holders last said to lack for the fences from before `at_ms`.
    pub(super) fn lacking_since(&self, at_ms: i64) -> Vec<String> {
        let standings = self.logs.values().flat_map(|log| log.standings.values());
        let stalls = standings.flat_map(|one| &one.stalls);
        let old = stalls.filter(|((id, _), _)| time_of(*id) < Some(at_ms.unsigned_abs()));
        old.flat_map(|(_, one)| one.entries.clone()).collect()
    }

    /// Whether other nodes wait for the node's own log, which waits for a backlog of this endpoint.
    /// It must then outlive the node even without a record: a target may have only passed through.
    pub(super) fn is_link_for(&self, identity: &str) -> bool {
        let own = &self.logs[&OWN];
        own.marks.was_any_awaited() && own.earliest_fence_ms(identity).is_some()
    }

    /// Counts the time since the last review against the holder, if it is to blame.
    pub(super) fn review(&mut self, pair: Pair, theirs: BTreeMap<String, Progress>) {
        let question = ShardQuestion::Behind(self.now.unix_ms.saturating_sub_unsigned(REVIEW_MS));
        self.ask_shards(&OWN, question, Pending::Review(pair, theirs));
    }

    pub(super) fn on_review_states(
        &mut self,
        pair: &Pair,
        theirs: &BTreeMap<String, Progress>,
        reply: Reply,
    ) {
        if let Reply::ShardStates(shards) = reply {
            self.count_stalls(pair, theirs, &shards);
        }
    }

    fn count_stalls(&mut self, pair: &Pair, all: &BTreeMap<String, Progress>, own: &[ShardState]) {
        let mut blocked = receivers::behind(own, true, self.now.unix_ms);
        blocked.extend(self.unreached.iter().cloned());
        let since_ms = self.now.unix_ms.saturating_sub_unsigned(REVIEW_MS);
        let standing = self
            .logs
            .get_mut(&pair.log)
            .and_then(|log| log.standings.get_mut(&pair.source));
        let stalls = standing.into_iter().flat_map(|it| &mut it.stalls);
        let mut gives_up = false;
        for ((id, identity), stall) in stalls.filter(|(_, one)| !one.is_given_up()) {
            let theirs = all.get(identity).copied().unwrap_or_default();
            // An earlier fence has a limit of its own, and cannot be waiting for this one.
            let is_waiting = theirs.fence_ms.is_some() && theirs.fence_ms < time_of(*id);
            // If all samples here are held back, only the holder sees that the receiver fails.
            let is_down = theirs.is_put_off && !stall.is_accepted(own, since_ms);
            if theirs.oldest_ms > stall.oldest_ms {
                (stall.oldest_ms, stall.counted_ms) = (theirs.oldest_ms, 0);
            } else if !is_waiting && !is_down && !blocked.iter().any(|it| stall.overlaps(it)) {
                stall.counted_ms += REVIEW_MS;
                gives_up |= stall.is_given_up();
            }
        }
        if gives_up {
            let node = pair.source.node.clone();
            let reason = "the node has made no progress for an hour, although the receiver works";
            (self.effects).push(Effect::Note(Note::GaveUp { node, reason }));
        }
    }
}
