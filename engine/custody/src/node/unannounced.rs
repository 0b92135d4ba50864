//! Keeps targets in order whose chain of handovers is broken, or never began.
//!
//! They wait for the nodes that have owned them recently. After an outage any log may have samples
//! of them, so they then wait for all. Finding out which case it is takes a moment, during which a
//! gate holds them back.

use super::notices::AfterInherit;
use super::{AfterSave, Custody, LogsFor, MembersFor, OWN, Pending};
use crate::arrivals::{Assigned, Peers, RECENT_MS, Unannounced};
use crate::effects::{Effect, Member, Opening, Reply, ShardQuestion};
use crate::fences::{Basis, Place, Targets, Wait};
use crate::marks::{id_at, number_of, time_of};
use crate::protocol::{LogId, Notice, Source};
use crate::receivers::{self, USUAL_LAG_MS};
use ringscrape_cluster::{Now, Timeline};
use ringscrape_remote_write::internal::EVERY_TARGET;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// An owner that has had its targets until so lately may not know yet that they have moved.
const LATELY_MS: u64 = 1_500;
/// How long the news of a node's return may take to spread.
pub(super) const PROBATION_MS: u64 = 1_500;
/// How long a starved node may take to learn that its targets have moved.
const STARVED_MS: u64 = 5_000;

/// Logs, each with how many ms ago its holder last had targets.
pub(super) type Logs = BTreeMap<Source, u64>;

/// A gate that is to be replaced by fences.
#[derive(Debug)]
pub(super) struct Gate {
    number: u64,
    /// The id of those fences.
    id: u64,
    found: Unannounced,
}

/// The logs for which the moved targets of a gate wait, beside those of their recent owners.
#[derive(Debug, Clone, Copy)]
pub(super) enum Scope {
    None,
    /// All, if there are signs of backlogs.
    Backlogs,
    /// All that this node knows.
    Known,
    /// All, after it has asked its peers for those that have moved.
    All,
    /// The adopted ones among these.
    Adopted,
}

/// The gate of a node that has resumed after a crash.
pub(super) struct Probation {
    fence: u64,
    /// When and where it was closed.
    place: Place,
    pub(super) until_ms: u64,
}

fn all_targets() -> Unannounced {
    Unannounced {
        moved: vec![EVERY_TARGET],
        ..Unannounced::default()
    }
}

impl Custody {
    /// Sets the owners of all targets. Call `assign` next, with the changes that follow from them.
    pub fn set_timeline(&mut self, timeline: Arc<Timeline>, now: Now) {
        self.whereabouts
            .allow_for(timeline.view_at(i64::MAX).members().len());
        self.inherit_notices(AfterInherit::Nothing);
        self.rejoin(timeline.view_at(now.unix_ms), now);
        let (known, before) = (self.peers(now), self.arrivals.timeline());
        let is_first_owner = self.arrivals.set_timeline(timeline.clone(), now.unix_ms);
        self.now = now;
        self.follow_newcomers(&known);
        let (last, before) = (timeline.view_at(i64::MAX), before.as_deref());
        let was_owner =
            |node: &str| before.is_some_and(|it| it.view_at(i64::MAX).index_of(node).is_some());
        self.retry_silent(|node| last.index_of(node).is_some() && !was_owner(node));
        if is_first_owner {
            self.first_fences = Some(id_at(now.unix_ms));
            self.follow_all(now);
        }
        self.follow_results(&timeline, is_first_owner, now);
    }

    /// Takes note of a change of this node's targets, or of a part if it `has_more`. Each removed
    /// key comes with whether its series become stale. Returns whether there are effects that must
    /// reach the shards before the change does.
    pub fn assign(
        &mut self,
        removed: impl Iterator<Item = (u64, bool)>,
        added: impl Iterator<Item = Assigned>,
        has_more: bool,
        now: Now,
    ) -> bool {
        self.now = now;
        // The targets that a node has kept over its crash wait for all logs anyway.
        let (is_resuming, mut has_ending) = (self.probation.is_some(), false);
        let is_noted = is_resuming || self.probation_of_kept.is_some();
        let added = added.inspect(|one| {
            has_ending |= one.is_ending;
            if is_noted && one.is_ending {
                self.kept.remove(&one.key);
            } else if is_resuming && one.from_ms <= now.unix_ms {
                self.kept.insert(one.key);
            }
        });
        let is_new =
            |one: &Assigned| !is_resuming || one.is_after_crash || one.from_ms > now.unix_ms;
        (self.arrivals).assign(removed, added.filter(is_new), has_more, now.unix_ms);
        if has_ending {
            self.end_probation(false);
        }
        self.hold_unannounced();
        !self.effects.is_empty() || self.own().gates_for_all > 0
    }

    /// The other nodes that may have unsent samples, for `Earlier::peers` of the next run.
    pub fn peers(&mut self, now: Now) -> Peers {
        self.arrivals.peers(now.unix_ms)
    }

    /// Makes all new samples wait for what any node has logged so far. A cluster's first owner, or
    /// one that has stood still, cannot know who has had its targets.
    pub fn follow_all(&mut self, now: Now) {
        self.now = now;
        self.own().gates_for_all += 1;
        self.close_gate(all_targets(), Scope::Known);
    }

    /// Makes all new samples wait for the logs that have been adopted. Any of them may have what
    /// was pushed to an earlier run, since pushed series have no owner that would hand them over.
    pub fn follow_moved(&mut self, now: Now) {
        self.now = now;
        self.own().gates_for_all += 1;
        self.close_gate(all_targets(), Scope::Adopted);
    }

    /// Records that this node has kept the targets of its crashed run. Peers may be taking them
    /// over at this very moment, so its samples wait until they have heard of it.
    pub fn resumed(&mut self, now: Now) {
        self.now = now;
        self.note_own_crash();
        let fence = number_of(id_at(now.unix_ms), self.number());
        let (targets, from) = (self.by_shard(&[EVERY_TARGET]), None);
        let hold = ShardQuestion::Hold {
            fence,
            targets,
            from,
        };
        self.own().gates_for_all += 1;
        self.ask_shards(&OWN, hold, Pending::Probation(fence, now));
    }

    pub(super) fn begin_probation(&mut self, fence: u64, resumed: Now, reply: Reply) {
        self.end_probation(false);
        self.probation = Some(Probation {
            fence,
            place: (id_at(resumed.unix_ms), self.positions_in(reply)),
            until_ms: resumed.monotonic_ms + PROBATION_MS,
        });
    }

    /// Ends the wait that `resumed` began. A peer that has taken targets over meanwhile has scraped
    /// the same slots and earlier ones, so its samples are sent first. If this node hands targets
    /// over, the wait ends for them before it `is_over`. They then wait only for takeovers from
    /// before the node's return, not for their new owners. The targets that stay go on waiting.
    pub(super) fn end_probation(&mut self, is_over: bool) {
        let Some(Probation {
            fence,
            mut place,
            until_ms,
        }) = self.probation.take()
        else {
            return;
        };
        if is_over {
            place.0 = id_at(self.now.unix_ms);
            self.kept.clear();
        } else if !self.kept.is_empty() && self.probation_of_kept.is_none() {
            self.hold_kept(place.clone(), until_ms);
        }
        let gate = Gate {
            number: fence,
            id: place.0,
            found: all_targets(),
        };
        self.list_all_logs(LogsFor::Gate(gate, place.1));
    }

    fn hold_kept(&mut self, place: Place, until_ms: u64) {
        let fence = number_of(place.0, self.number());
        let hold = ShardQuestion::Hold {
            fence,
            targets: self.by_shard(&Vec::from_iter(self.kept.iter().copied())),
            from: Some(place.1.clone()),
        };
        self.ask_shards(&OWN, hold, Pending::Ignored);
        self.probation_of_kept = Some(Probation {
            fence,
            place,
            until_ms,
        });
    }

    pub(super) fn hold_unannounced(&mut self) {
        if let Some(over) =
            (self.probation_of_kept).take_if(|one| one.until_ms <= self.now.monotonic_ms)
        {
            let place = (id_at(self.now.unix_ms), over.place.1);
            let kept = Vec::from_iter(std::mem::take(&mut self.kept));
            self.list_all_logs(LogsFor::Kept(over.fence, place, kept));
        }
        if (self.probation.as_ref()).is_some_and(|one| one.until_ms <= self.now.monotonic_ms) {
            self.end_probation(true);
        }
        let found = self.arrivals.take_due(self.now.unix_ms);
        match found.moved.is_empty() {
            true => self.close_gate(found, Scope::None),
            false => self.close_gate(found, Scope::Backlogs),
        }
    }

    /// Makes these targets wait as if they had come from `node`, which had them until `until_ms`.
    pub(super) fn hold_for_node(&mut self, keys: Vec<u64>, (node, until_ms): (String, i64)) {
        let found = Unannounced {
            by_owner: [(node, (until_ms, keys.clone()))].into(),
            moved: keys,
        };
        self.close_gate(found, Scope::Backlogs);
    }

    /// Makes these targets wait for what `node` has logged so far, unless it does not answer.
    pub(super) fn hold_for_running(&mut self, keys: Vec<u64>, node: String) {
        let found = Unannounced {
            by_owner: [(node, (0, keys))].into(),
            ..Unannounced::default()
        };
        self.close_gate(found, Scope::None);
    }

    pub(super) fn hold_for_all_logs(&mut self, moved: Vec<u64>) {
        let found = Unannounced {
            moved,
            ..Unannounced::default()
        };
        self.close_gate(found, Scope::All);
    }

    fn close_gate(&mut self, found: Unannounced, scope: Scope) {
        let owned = found.by_owner.values().flat_map(|(_, keys)| keys);
        let keys = Vec::from_iter(BTreeSet::from_iter(owned.chain(&found.moved).copied()));
        if keys.is_empty() {
            return;
        }
        let (id, targets) = (id_at(self.now.unix_ms), self.by_shard(&keys));
        let (fence, from) = (number_of(id, self.number()), None);
        let hold = ShardQuestion::Hold {
            fence,
            targets,
            from,
        };
        let gate = Gate {
            number: fence,
            id,
            found,
        };
        self.ask_shards(&OWN, hold, Pending::Gate(gate, scope));
    }

    pub(super) fn on_gate_closed(&mut self, gate: Gate, scope: Scope, reply: Reply) {
        let from = self.positions_in(reply);
        if self.first_fences == Some(gate.id) {
            self.note_founding((gate.id, from.clone()));
        }
        match scope {
            Scope::None => self.use_logs(LogsFor::Gate(gate, from), Logs::new()),
            Scope::Backlogs => self.list_backlogs(LogsFor::Gate(gate, from)),
            Scope::Known => self.list_all_logs(LogsFor::Gate(gate, from)),
            Scope::All => self.inherit_notices(AfterInherit::List(LogsFor::Gate(gate, from))),
            Scope::Adopted => {
                self.inherit_notices(AfterInherit::List(LogsFor::AdoptedGate(gate, from)))
            }
        }
    }

    pub(super) fn use_logs(&mut self, purpose: LogsFor, mut logs: Logs) {
        match purpose {
            LogsFor::Gate(gate, from) => {
                self.replace_gate(gate.number, (gate.id, from), gate.found, logs);
            }
            LogsFor::AdoptedGate(gate, from) => {
                logs.retain(|source, _| source.log.is_some());
                self.use_logs(LogsFor::Gate(gate, from), logs);
            }
            LogsFor::Kept(gate, place, kept) => {
                // They are no guesses, since a handover would cover only the later records.
                if !kept.is_empty() {
                    self.close_at(&OWN, &place, &logs, &self.by_shard(&kept), Basis::Known);
                }
                self.replace_gate(gate, place, Unannounced::default(), Logs::new());
            }
            LogsFor::Crash(node, links) => {
                logs.insert(Source::own_log_of(&self.me), 0);
                logs.retain(|source, _| source.node != node);
                for (id, place, targets) in links {
                    let mut others = logs.clone();
                    others.retain(|source, _| (&source.node, &source.log) != (&self.me, &id));
                    self.close_at(&id, &place, &others, &targets, Basis::Known);
                }
                self.treat_as_crashed(&node);
            }
            LogsFor::Reunion(guesses) => {
                for (place, targets) in guesses {
                    self.close_at(&OWN, &place, &logs, &targets, Basis::Guess);
                }
            }
            LogsFor::Newcomers(id, peers, places) => {
                logs.retain(|log, _| peers.contains_key(&log.node));
                self.close_all_at(&id, &places, &logs);
            }
        }
    }

    /// Closes a fence for each recent owner and one for all the `others`, and opens the gate.
    fn replace_gate(&mut self, gate: u64, place: Place, found: Unannounced, others: Logs) {
        self.own().gates_for_all -= u32::from(found.moved == [EVERY_TARGET]);
        for (node, (until_ms, keys)) in found.by_owner {
            let ago_ms = self.now.unix_ms.abs_diff(until_ms);
            let owner = [(Source::own_log_of(&node), ago_ms)].into();
            let mut waits =
                self.waits_at(&OWN, &place, &owner, &self.by_shard(&keys), Basis::Known);
            // It would leave out what it holds back of the targets, which matters in an outage.
            if !others.is_empty() && ago_ms < LATELY_MS && self.arrivals.is_staying(&node) {
                let until_ms = self.now.monotonic_ms + STARVED_MS;
                waits
                    .iter_mut()
                    .for_each(|wait| wait.unaware_until_ms = until_ms);
            }
            self.close_for_all(&OWN, waits, AfterSave::Nothing);
        }
        self.close_at(
            &OWN,
            &place,
            &others,
            &self.by_shard(&found.moved),
            Basis::Guess,
        );
        self.effects
            .push(Effect::Release(OWN, gate, Opening::Whole));
    }

    /// Makes the targets that wait for the crashed `node` wait for all logs that it may have been
    /// waiting for in turn.
    pub(super) fn wait_past(&mut self, node: &str) {
        let is_link = |one: &&Wait| {
            one.source.node == node
                && !one.holder.has_crashed()
                && !one.is_guess()
                && !one.is_for_all()
        };
        let links = self.logs.iter().flat_map(|(id, log)| {
            let own = log.waits.iter().filter(is_link);
            own.filter_map(|it| Some((id.clone(), (it.id, it.from.clone()?), it.targets.clone())))
        });
        let links = BTreeSet::from_iter(links);
        match links.last() {
            None => self.treat_as_crashed(node),
            Some((None, ..)) => self.list_backlogs(LogsFor::Crash(node.to_owned(), links)),
            // An adopted log is itself a sign of backlogs.
            Some(_) => self.list_all_logs(LogsFor::Crash(node.to_owned(), links)),
        }
    }

    /// Records that the cluster has taken this node for dead. The targets that it took over behind
    /// a partition must also wait for the logs that have begun or moved on the other side.
    pub(super) fn reunited(&mut self, now: Now) {
        self.now = now;
        self.doubt_notices();
        // A silent holder may have given its log away, which only peers can tell.
        let all = self.logs.values_mut().flat_map(|log| log.waits.iter_mut());
        all.for_each(|one| one.allow_for_start(now));
        self.catch_up_ms = self.catch_up_ms.map(|_| 0);
        self.retry_silent(|_| true);
        let guesses = self.logs[&OWN].waits.iter().filter(|one| one.is_guess());
        let guesses =
            guesses.filter_map(|it| Some(((it.id, it.from.clone()?), it.targets.clone())));
        let then = LogsFor::Reunion(guesses.collect());
        self.inherit_notices(AfterInherit::List(then));
    }

    /// Closes a fence at `place` that waits for these `logs`.
    pub(super) fn close_at(
        &mut self,
        id: &LogId,
        place: &Place,
        logs: &Logs,
        targets: &Targets,
        basis: Basis,
    ) {
        let waits = self.waits_at(id, place, logs, targets, basis);
        self.close_for_all(id, waits, AfterSave::Nothing);
    }

    /// The waits of such a fence. Those that exist already are left out, since each crash during an
    /// outage would otherwise multiply them.
    fn waits_at(
        &mut self,
        id: &LogId,
        place: &Place,
        logs: &Logs,
        targets: &Targets,
        basis: Basis,
    ) -> Vec<Wait> {
        let is_same = |wait: &Wait| {
            (wait.id, wait.from.as_ref(), &wait.targets) == (place.0, Some(&place.1), targets)
                && (basis == Basis::Guess || !wait.is_guess())
        };
        let since_ms = time_of(place.0).map_or(self.now.unix_ms, |at_ms| at_ms as i64);
        let moved = self.notices().filter_map(|(at_ms, notice)| match notice {
            Notice::Moved { from, .. } if *at_ms > since_ms => Some(from.clone()),
            _ => None,
        });
        let (moved, mut waits) = (BTreeSet::from_iter(moved), Vec::new());
        for (source, ago_ms) in logs {
            if self
                .logs
                .get(id)
                .is_none_or(|log| log.waits.of(source).iter().any(is_same))
            {
                continue;
            }
            let mut wait = self.new_wait(source.clone(), place.0, targets.clone());
            wait.from = Some(place.1.clone());
            wait.basis = basis;
            // The log may have moved since the time of the place, without this node hearing of it.
            if !moved.contains(source) {
                wait.source_since_ms = wait.source_since_ms.min(since_ms);
            }
            wait.set_unheard_for(*ago_ms, self.now);
            waits.push(wait);
        }
        waits
    }

    /// Lists all logs if there are signs of backlogs, and otherwise none.
    fn list_backlogs(&mut self, then: LogsFor) {
        let question = ShardQuestion::Behind(self.now.unix_ms - USUAL_LAG_MS);
        self.ask_shards(&OWN, question, Pending::Backlogs(self.now, then));
    }

    pub(super) fn on_backlog_states(&mut self, now: Now, then: LogsFor, reply: Reply) {
        let since_ms = now.unix_ms - RECENT_MS;
        let is_troubled = self.troubled_ms > Some(since_ms)
            || self.minority.has_seen_backlogs(now.monotonic_ms)
            || self.logs[&OWN].awaits_backlog(now)
            || matches!(reply, Reply::ShardStates(it) if receivers::has_trouble(&it, since_ms));
        match is_troubled {
            true => self.list_all_logs(then),
            false => self.use_logs(then, Logs::new()),
        }
    }

    pub(super) fn list_all_logs(&mut self, then: LogsFor) {
        self.list_members(MembersFor::Logs(then));
    }

    /// The logs of the running and the recent peers, and the known adopted logs.
    pub(super) fn all_logs(&mut self, members: &[Member]) -> Logs {
        let mut peers = self.peers(self.now);
        let running = members.iter().filter(|one| one.is_running);
        // The last owners answer nothing while they stop, and a new node has not seen them own.
        if self.first_fences > Some(id_at(self.now.unix_ms - USUAL_LAG_MS)) {
            let has_told = |node: &str| self.notices().any(|(_, it)| it.node() == node);
            for one in running.clone().filter(|one| !has_told(&one.name)) {
                peers.entry(one.name.clone()).or_insert(0);
            }
        }
        let nodes = running.map(|one| &one.name).chain(peers.keys());
        let mut logs = BTreeSet::from_iter(nodes.map(|node| Source::own_log_of(node)));
        for (_, notice) in self.notices() {
            if let Notice::Moved { from, to } = notice {
                logs.retain(|one| one.log.is_none() || one != from);
                logs.extend(to.log.is_some().then(|| to.clone()));
            }
        }
        logs.extend(self.all_waits().map(|one| one.source.clone()));
        logs.remove(&Source::own_log_of(&self.me));
        let ago_ms = |log: &Source| peers.get(&log.node).copied().unwrap_or(u64::MAX);
        logs.iter().map(|it| (it.clone(), ago_ms(it))).collect()
    }
}
