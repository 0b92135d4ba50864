//! Keeps a node's aggregation results in order with those in other logs, and tells which nodes have
//! gone without ending theirs.

use super::{Custody, MembersFor, Pending};
use crate::arrivals::RECENT_MS;
use crate::effects::{Effect, Member, Question, Reply};
use crate::protocol::Notice;
use ringscrape_aggregation::Takeovers;
use ringscrape_cluster::member::JobId;
use ringscrape_cluster::{Now, PlacementKey, Timeline};
use std::collections::{BTreeMap, BTreeSet};

/// For how long a node's last results may be visible, and its targets may come to this one.
const REMEMBERED_MS: i64 = 10 * 60_000;
/// How often to ask which of such nodes are running.
const POLL_MS: u64 = 500;
/// For gossip, a node without targets is running until it has been silent for this long.
const SILENT_MS: i64 = 30_000;
/// How often such a node is asked directly meanwhile. A rollout may replace all who know of its
/// results before gossip notices a crash.
const ASK_MS: i64 = 2_000;

/// What a node knows of its results and of the nodes that have had targets.
#[derive(Debug, Default)]
pub(super) struct Results {
    /// The target keys of its results, and of the staleness markers for those of other nodes.
    keys: Vec<u64>,
    ending_keys: Vec<u64>,
    has_fenced: bool,
    /// The other nodes that have targets.
    owners: BTreeSet<String>,
    /// Since when each present or former one has had them.
    owning_ms: BTreeMap<String, i64>,
    /// The owners that are going to hand all their targets over, each with the time.
    leaving: BTreeMap<String, i64>,
    /// The nodes that have handed all targets over, but have not announced a stop. Their results
    /// end an interval or two later, unless they crash first.
    idle: BTreeMap<String, i64>,
    /// Those that have stopped answering, each with a time at which it may still have run.
    unanswering: BTreeMap<String, i64>,
    asked_ms: i64,
    /// The nodes that have announced a stop, and when. They matter only while they count as
    /// running.
    stopped: BTreeMap<String, i64>,
    /// The nodes that have lost their targets without a handover, each with the time of the loss
    /// and whether it is running.
    former: BTreeMap<String, (i64, bool)>,
    /// Those of them that are about to get targets again, each with the same time.
    returning: BTreeMap<String, i64>,
    /// When `former` nodes have announced a stop. All nodes hear that at once, so the markers that
    /// they write for such a node get the same timestamp.
    told_ms: BTreeMap<String, i64>,
    /// The nodes that are about to get targets, while no node has any.
    next_owners: BTreeSet<String>,
    /// When the previous run last saw other nodes with targets, until this one has seen any.
    earlier_ms: Option<i64>,
    /// Whether the cluster is known to have been without owners.
    was_empty: bool,
    /// As in `Earlier`.
    was_last: bool,
    /// Whether this run has seen the last owners stop, and has had no targets since.
    is_among_last: bool,
    takeovers: Takeovers,
    pub(super) poll_ms: Option<u64>,
}

impl Results {
    pub(super) fn new(peers: &BTreeMap<String, i64>, was_last: bool, has_crashed: bool) -> Self {
        let former = peers
            .iter()
            .map(|(peer, at_ms)| (peer.clone(), (*at_ms, false)));
        Self {
            former: former.collect(),
            earlier_ms: peers.values().max().copied(),
            was_empty: was_last,
            was_last,
            takeovers: Takeovers {
                founded_ms: i64::MAX,
                had_peers: !peers.is_empty(),
                has_crashed,
                ..Takeovers::default()
            },
            ..Self::default()
        }
    }

    /// A node that stops has ended the results of the targets that it has handed over.
    pub(super) fn hear(&mut self, notice: &Notice, me: &str, now_ms: i64) {
        let node = notice.node();
        let is_known = self.idle.remove(node).is_some()
            || self.owners.contains(node)
            || self.stopped.contains_key(node)
            || node == me;
        self.unanswering.remove(node);
        // A node that was restarting meanwhile has not seen that the leave was planned.
        let is_running = self.former.get(node).is_some_and(|own| own.1);
        if is_running && self.takeovers.founded_ms == 0 {
            self.former.remove(node);
        }
        self.stopped
            .retain(|_, at_ms| *at_ms > now_ms - 2 * SILENT_MS);
        // A node that has joined a cluster without owners does not know which were the last.
        let founded_ms = self.takeovers.founded_ms;
        let is_new = self.was_empty && !self.is_among_last && !self.was_last;
        if is_new && !is_known && founded_ms > now_ms - SILENT_MS {
            (self.former.entry(node.to_owned())).or_insert((now_ms.min(founded_ms), true));
            self.takeovers.had_peers = true;
        }
        if !self.owners.contains(node) && !self.former.contains_key(node) {
            self.stopped.insert(node.to_owned(), now_ms);
        }
        self.told_ms.insert(node.to_owned(), now_ms);
        (self.told_ms).retain(|name, _| self.former.contains_key(name));
    }

    pub(super) fn has_key(&self, key: u64) -> bool {
        self.keys.contains(&key) || self.ending_keys.contains(&key)
    }

    fn has_to_poll(&self) -> bool {
        !self.keys.is_empty() && self.former.len() + self.idle.len() > 0
    }

    /// Returns the nodes that have lost their targets without a handover since the last call.
    fn set_timeline(
        &mut self,
        timeline: &Timeline,
        is_first_owner: bool,
        now_ms: i64,
    ) -> Vec<(String, i64)> {
        let known = self.former.clone();
        let views = timeline.views();
        let begun = views
            .partition_point(|(from_ms, _)| *from_ms <= now_ms)
            .max(1);
        let (past, coming) = (&views[..begun], &views[begun - 1..]);
        let others = |at: usize| {
            let names = views[at].1.members().iter().map(|one| &one.name);
            names
                .filter(|name| *name != timeline.me())
                .map(|name| name.to_string())
        };
        let before = std::mem::replace(&mut self.owners, others(begun - 1).collect());
        let mut left = BTreeMap::from_iter(before.iter().map(|name| (name.clone(), now_ms)));
        for (at, (until_ms, _)) in past.iter().enumerate().skip(1) {
            left.extend(others(at - 1).map(|name| (name, *until_ms)));
        }
        left.retain(|name, left_ms| {
            // A crash that is dated back to before a node's return takes that out of the timeline.
            *left_ms = (*left_ms).max(self.owning_ms.get(name).copied().unwrap_or(0));
            let is_planned = self.leaving.get(name).is_some_and(|at_ms| at_ms <= left_ms);
            // For a node that was never seen with targets, it is unknown whether the leave was
            // planned.
            let is_known = before.contains(name) || self.former.contains_key(name);
            if is_planned && before.contains(name) {
                self.idle.insert(name.clone(), *left_ms);
            }
            is_known && !self.owners.contains(name) && !is_planned
        });
        // A departure stays in the timeline for a while.
        self.leaving.retain(|name, at_ms| {
            (now_ms - REMEMBERED_MS..=now_ms).contains(at_ms) && !self.owners.contains(name)
        });
        for (at, (from_ms, view)) in views.iter().enumerate().skip(begun) {
            // The last ones have nobody to hand over to.
            let is_gone =
                |name: &String| view.index_of(name).is_none() && !view.members().is_empty();
            let gone = others(at - 1).filter(is_gone);
            self.leaving.extend(gone.map(|name| (name, *from_ms)));
        }
        for (name, left_ms) in left {
            self.takeovers.left_ms = self.takeovers.left_ms.max(left_ms);
            self.former.entry(name).or_insert((left_ms, false)).0 = left_ms;
        }
        // A last owner that crashes before its targets are back takes their inputs with it.
        for (name, left_ms) in std::mem::take(&mut self.returning) {
            if left_ms <= self.takeovers.founded_ms {
                self.former.entry(name).or_insert((left_ms, false));
            }
        }
        for name in (begun - 1..views.len()).flat_map(others) {
            if let Some((left_ms, _)) = self.former.remove(&name)
                && !self.owners.contains(&name)
            {
                self.returning.insert(name.clone(), left_ms);
            }
            self.idle.remove(&name);
            self.unanswering.remove(&name);
            self.stopped.remove(&name);
        }
        (self.owning_ms).retain(|it, _| self.owners.contains(it) || self.former.contains_key(it));
        let members = coming[0].1.members().iter();
        let new = members.filter(|one| !before.contains(&*one.name));
        (self.owning_ms).extend(new.map(|one| (one.name.to_string(), one.stage.from_ms)));
        let founded_ms = &mut self.takeovers.founded_ms;
        // The next owners may be agreed before the last ones have stopped.
        if coming[0].1.members().is_empty() && *founded_ms <= now_ms {
            *founded_ms = i64::MAX;
            (self.was_empty, self.is_among_last, self.takeovers.had_peers) = (true, true, true);
        }
        let next = (begun..views.len()).filter(|_| coming[0].1.members().is_empty());
        self.next_owners = next.flat_map(others).collect();
        self.is_among_last &= coming[0].1.index_of(timeline.me()).is_none();
        let stages = coming
            .iter()
            .map(|(_, view)| view.members().iter().map(|one| one.stage.from_ms));
        match stages.filter_map(Iterator::min).next() {
            Some(from_ms) if *founded_ms > now_ms => {
                // The others may have left a moment before the previous run.
                let mut next = (begun - 1..views.len()).flat_map(others);
                self.takeovers.had_peers |= self.was_last && next.next().is_some();
                self.was_empty |= is_first_owner || coming[0].1.members().is_empty();
                let earlier_ms = self.earlier_ms.take();
                self.was_empty |= earlier_ms.is_some_and(|at_ms| at_ms < from_ms);
                // If any node has run all along, that knows better when the others have left.
                (self.former).retain(|_, own| self.was_empty || Some(own.0) != earlier_ms);
                *founded_ms = if self.was_empty { from_ms } else { 0 };
            }
            Some(_) => {}
            None => self.was_empty |= std::mem::replace(founded_ms, i64::MAX) != i64::MAX,
        }
        // A cluster's next first owners wait for all logs anyway.
        let former = self
            .former
            .iter()
            .filter(|_| !coming[0].1.members().is_empty());
        let new = former.filter(|(name, own)| known.get(*name) != Some(own));
        new.map(|(name, own)| (name.clone(), own.0)).collect()
    }
}

impl Custody {
    /// Sets the target keys of this node's results, and those of the staleness markers that it
    /// writes for other nodes.
    pub fn set_result_keys(&mut self, (keys, ending_keys): (Vec<u64>, Vec<u64>)) {
        (self.results.keys, self.results.ending_keys) = (keys, ending_keys);
    }

    /// What aggregation must know of the cluster.
    pub fn takeovers(&self, detection_ms: u64) -> Takeovers {
        let absent = self
            .results
            .former
            .iter()
            .filter(|(_, (_, is_running))| !is_running);
        Takeovers {
            delay_ms: (detection_ms * 3 / 2) as i64 + 2_000,
            absent: absent
                .map(|(name, (left_ms, _))| (name.clone(), *left_ms))
                .collect(),
            stopped: self.results.stopped.keys().cloned().collect(),
            ..self.results.takeovers.clone()
        }
    }

    /// Records that the previous run has crashed, which a new or a full disk does not show.
    pub(super) fn note_own_crash(&mut self) {
        self.results.takeovers.has_crashed = true;
    }

    /// The other nodes whose results may be left without markers if all stop now, each with the
    /// time until which it has had targets.
    pub fn with_results(&self, now: Now) -> BTreeMap<String, i64> {
        let former = self.results.former.iter().map(|(name, own)| (name, own.0));
        // The next run must not take the first owners for nodes that have run all along.
        let founded_ms = self.results.takeovers.founded_ms;
        let seen_ms = match self.results.is_among_last && founded_ms > now.unix_ms - SILENT_MS {
            true => now.unix_ms.min(founded_ms - 1),
            false => now.unix_ms,
        };
        let owners = self.results.owners.union(&self.results.next_owners);
        // The next run would take a leave that is agreed by now for a crash.
        let is_back = |name, left_ms| left_ms <= now.unix_ms && !self.results.owners.contains(name);
        let leaving = &self.results.leaving;
        let owners = owners.filter(|name| leaving.get(*name).is_none_or(|ms| is_back(*name, *ms)));
        let all = former.chain(owners.map(|name| (name, seen_ms)));
        let all = all.filter(|(_, at_ms)| *at_ms > now.unix_ms - REMEMBERED_MS);
        all.map(|(name, at_ms)| (name.clone(), at_ms)).collect()
    }

    /// Whether another node has owned a target's place recently, and so may have scraped it.
    pub fn had_other_owner(&self, job: JobId, placement: &PlacementKey, now: Now) -> bool {
        // After a stop of all nodes, the earlier owners are unknown.
        let Takeovers {
            had_peers,
            founded_ms,
            ..
        } = self.results.takeovers;
        had_peers && founded_ms > now.unix_ms - RECENT_MS
            || (self.arrivals.recent_owners(job, placement)).any(|owner| owner != self.me)
    }

    /// An earlier run may have given a log with results away, and lost its disk. So the results of
    /// this one wait for all logs.
    pub(super) fn follow_results(&mut self, timeline: &Timeline, is_first_owner: bool, now: Now) {
        self.now = now;
        // The markers for a node's results must not overtake these.
        for gone in (self.results).set_timeline(timeline, is_first_owner, now.unix_ms) {
            self.hold_for_node(self.results.ending_keys.clone(), gone);
        }
        let mut views = timeline.views().iter();
        let has_joined = views.any(|(_, view)| view.index_of(timeline.me()).is_some());
        if has_joined && !std::mem::replace(&mut self.results.has_fenced, true) && !is_first_owner {
            self.hold_for_all_logs(self.results.keys.clone());
        }
        if self.results.has_to_poll() {
            self.results.poll_ms.get_or_insert(now.monotonic_ms);
        }
    }

    /// A node that runs again ends its results itself.
    pub(super) fn poll_former_if_due(&mut self) {
        let (now, results) = (self.now, &mut self.results);
        if results
            .poll_ms
            .take_if(|at_ms| *at_ms <= now.monotonic_ms)
            .is_none()
        {
            return;
        }
        (results.former).retain(|_, (left_ms, _)| *left_ms > now.unix_ms - REMEMBERED_MS);
        (results.idle).retain(|_, left_ms| *left_ms > now.unix_ms - REMEMBERED_MS);
        results.poll_ms = results.has_to_poll().then_some(now.monotonic_ms + POLL_MS);
        self.list_members(MembersFor::Results);
    }

    pub(super) fn review_former(&mut self, members: &[Member]) {
        let runs = |name: &String| members.iter().any(|it| it.is_running && it.name == *name);
        self.results.unanswering.retain(|name, _| runs(name));
        self.ask_idle_if_due();
        let unanswering = self.results.unanswering.clone();
        let runs = |name: &String| runs(name) && !unanswering.contains_key(name);
        let heard_ms = self.now.unix_ms - SILENT_MS;
        for (name, (left_ms, is_running)) in &mut self.results.former {
            if std::mem::replace(is_running, runs(name)) && !*is_running {
                let told_ms = self.results.told_ms.remove(name);
                let last_ms = told_ms.filter(|at_ms| (at_ms - heard_ms).abs() < ASK_MS);
                *left_ms = last_ms.unwrap_or(heard_ms).max(*left_ms);
            }
        }
        let silent = Vec::from_iter(self.results.idle.extract_if(.., |name, _| !runs(name)));
        for (name, left_ms) in silent {
            let heard_ms = *unanswering.get(&name).unwrap_or(&heard_ms);
            self.end_results_unless_running(name, left_ms.max(heard_ms));
        }
    }

    /// Most nodes announce their stop before they are asked.
    fn ask_idle_if_due(&mut self) {
        let (now_ms, results) = (self.now.unix_ms, &mut self.results);
        let is_recent = |left_ms: i64| (ASK_MS..SILENT_MS).contains(&(now_ms - left_ms));
        let idle = (results.idle.iter()).filter(|(_, left_ms)| is_recent(**left_ms));
        let nodes = BTreeSet::from_iter(idle.chain(&results.unanswering).map(|it| it.0.clone()));
        if nodes.is_empty() || (0..ASK_MS).contains(&(now_ms - results.asked_ms)) {
            return;
        }
        results.asked_ms = now_ms;
        for node in nodes {
            let asked = node.clone();
            let effect = |ticket| Effect::AskPeer(ticket, asked, Question::MovedLogs);
            let asked_ms = now_ms;
            self.cause(effect, Pending::Idle { node, asked_ms });
        }
    }

    pub(super) fn on_idle_reply(&mut self, node: String, asked_ms: i64, reply: &Reply) {
        if !matches!(reply, Reply::Failed) {
            self.results.unanswering.remove(&node);
        } else if self.results.idle.contains_key(&node) {
            let answered_ms = asked_ms - ASK_MS - POLL_MS as i64;
            self.results.unanswering.entry(node).or_insert(answered_ms);
        }
    }

    /// In a large cluster, two nodes may not hear of each other for long.
    fn end_results_unless_running(&mut self, node: String, left_ms: i64) {
        let asked = node.clone();
        let effect = |ticket| Effect::AskPeer(ticket, asked, Question::Notices);
        self.cause(effect, Pending::Unheard { node, left_ms });
    }

    pub(super) fn on_unheard_reply(&mut self, node: String, left_ms: i64, reply: &Reply) {
        if matches!(reply, Reply::Failed) && !self.results.owners.contains(&node) {
            self.results.former.insert(node.clone(), (left_ms, false));
            self.results.poll_ms.get_or_insert(self.now.monotonic_ms);
            self.hold_for_node(self.results.ending_keys.clone(), (node, left_ms));
        }
    }
}
