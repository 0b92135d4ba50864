//! History of ownership changes: how many targets moved, between which nodes and why.

use super::fleet::JobOwners;
use super::status::causes;
use super::targets::FleetTargets;
use super::view::{Flow, MoveView};
use ringscrape_cluster::{Timeline, View};
use ringscrape_target::Target;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// How long moves of targets are remembered. This is longer than the history that a `Timeline`
/// keeps.
const RETENTION_MS: i64 = 3_600_000;
/// Maximum number of moves kept.
const MOVES_MAX: usize = 1_000;

/// The moves of the last hour.
#[derive(Debug, Default)]
pub struct MoveLog {
    /// Oldest first, by the time at which they were noticed.
    moves: VecDeque<MoveView>,
    /// Targets moved since the start, by cause.
    totals: BTreeMap<String, u64>,
}

impl MoveLog {
    /// Records the changes in `timeline` that have taken effect. `has_crashed` tells whether a node
    /// that disappeared at the given time was declared dead. `targets` is called only for a new
    /// change.
    pub fn observe(
        &mut self,
        timeline: &Timeline,
        has_crashed: impl Fn(&str, i64) -> bool,
        targets: impl Fn() -> Vec<Arc<Target>>,
        now_ms: i64,
    ) {
        let targets = || FleetTargets::of(&targets());
        self.observe_among(timeline, has_crashed, targets, now_ms);
    }

    /// Like [`MoveLog::observe`], with the targets in the form that a running engine has.
    #[doc(hidden)]
    pub fn observe_among(
        &mut self,
        timeline: &Timeline,
        has_crashed: impl Fn(&str, i64) -> bool,
        targets: impl Fn() -> FleetTargets,
        now_ms: i64,
    ) {
        self.moves.retain(|view| view.at_ms > now_ms - RETENTION_MS);
        while self.moves.len() > MOVES_MAX {
            self.moves.pop_front();
        }
        for pair in timeline.views().windows(2) {
            let (_, before) = &pair[0];
            let (at_ms, after) = &pair[1];
            let is_known = self.moves.iter().any(|known| known.at_ms == *at_ms);
            if *at_ms > now_ms || *at_ms <= now_ms - RETENTION_MS || is_known {
                continue;
            }
            let mut one = compare(before, after, &|name| has_crashed(name, *at_ms));
            one.at_ms = *at_ms;
            if one.nodes.is_empty() {
                continue;
            }
            one.flows = flows(before, after, &targets());
            one.targets = one.flows.iter().map(|flow| flow.targets).sum();
            let first = one.cause.split(',').next().unwrap_or_default().to_owned();
            *self.totals.entry(first).or_default() += one.targets;
            self.moves.push_back(one);
        }
    }

    /// The moves, newest first.
    pub fn moves(&self) -> Vec<MoveView> {
        let mut moves: Vec<MoveView> = self.moves.iter().cloned().collect();
        moves.sort_by_key(|view| std::cmp::Reverse(view.at_ms));
        moves
    }

    /// Targets moved since startup, by cause. A change with several causes counts under the first.
    pub fn totals(&self) -> &BTreeMap<String, u64> {
        &self.totals
    }
}

/// Compares two assignments of targets to members, and returns the nodes that changed and the
/// causes.
fn compare(before: &View, after: &View, has_crashed: &dyn Fn(&str) -> bool) -> MoveView {
    let stages = |view: &View| -> BTreeMap<Arc<str>, _> {
        let members = view.members().iter();
        members
            .map(|active| (active.name.clone(), active.stage.clone()))
            .collect()
    };
    // Crashed nodes whose targets have not been rebalanced yet.
    let dead = |view: &View| -> BTreeSet<Arc<str>> {
        let former = view
            .former()
            .into_iter()
            .flat_map(|former| former.members());
        let gone = former.filter(|active| view.index_of(&active.name).is_none());
        gone.map(|active| active.name.clone()).collect()
    };
    let levelled: BTreeSet<Arc<str>> = dead(before).difference(&dead(after)).cloned().collect();
    let before = stages(before);
    let after = stages(after);
    let names: BTreeSet<&Arc<str>> = before.keys().chain(after.keys()).collect();
    let mut nodes = Vec::new();
    let mut found = BTreeSet::new();
    for name in names {
        let of_node = match (before.get(name), after.get(name)) {
            (None, Some(_)) => vec!["join"],
            (Some(_), None) if has_crashed(name) => vec!["crash"],
            (Some(_), None) => vec!["leave"],
            (Some(before), Some(after)) => causes(before, after),
            (None, None) => Vec::new(),
        };
        if !of_node.is_empty() {
            nodes.push(name.to_string());
            found.extend(of_node);
        }
    }
    for name in levelled.iter().filter(|name| !after.contains_key(*name)) {
        nodes.push(name.to_string());
        found.insert("crash");
    }
    // Causes that move the most targets come first.
    let order = ["crash", "leave", "join", "weight", "jobs", "heavy"];
    let cause: Vec<&str> = order
        .into_iter()
        .filter(|cause| found.contains(cause))
        .collect();
    MoveView {
        cause: cause.join(", "),
        nodes,
        ..MoveView::default()
    }
}

fn flows(before: &View, after: &View, targets: &FleetTargets) -> Vec<Flow> {
    let mut counts = BTreeMap::<(Option<&str>, Option<&str>), u64>::new();
    for job in targets.jobs() {
        let [before, after] = [before, after].map(|view| JobOwners::in_view(view, job.job_name()));
        for (from, to, count) in before
            .count_owner_pairs(after, job)
            .filter(|(from, to, _)| from != to)
        {
            *counts.entry((from, to)).or_default() += count;
        }
    }
    let mut flows: Vec<Flow> = counts
        .into_iter()
        .map(|((from, to), targets)| Flow {
            from: from.map(str::to_owned),
            to: to.map(str::to_owned),
            targets,
        })
        .collect();
    flows.sort_by_key(|flow| std::cmp::Reverse(flow.targets));
    flows
}
