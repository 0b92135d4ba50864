//! Builds the timeline, a sequence of views (assignments of targets to members), from the
//! membership table and its history.
//!
//! Present and future views follow from the table alone. Past views are what this node has seen;
//! they tell a new owner where a target came from.
//!
//! Most changes of the table leave the views unchanged. Views are therefore identified by the sum
//! of their members' hashes, and reused.

use super::crashes::Dead;
use super::table::Table;
use crate::limits::WEIGHT_MAX;
use crate::member::{Member, Stage};
use crate::timeline::Timeline;
use crate::view::{Active, View};
use std::collections::BTreeMap;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_128;

/// How far back changes are kept in the timeline.
const PAST_MS: i64 = 10 * 60 * 1_000;
/// The maximum number of past views to keep, since each holds its own ring.
const PAST_VIEWS_MAX: usize = 16;

/// The history of each member's state: whether it is active, its weight, its jobs and its reported
/// costs.
#[derive(Debug, Default)]
pub(super) struct Tracks {
    /// The state history of each member of the table, by name.
    tracks: BTreeMap<Arc<str>, Track>,
    /// The value of `Table::roster`, which counts changes of names and incarnations, when `tracks`
    /// was last matched to the table.
    roster: Option<u64>,
    /// The views (assignments of targets to members) that were last built, each with the sum of
    /// member hashes that identifies it.
    views: Vec<(Sum, Arc<View>)>,
}

/// Finds existing views (assignments of targets to members) that can be reused while the sequence
/// of views is rebuilt.
struct ViewCache {
    /// The views (assignments of targets to members) from the previous build, which may be reused.
    old: Vec<(Sum, Arc<View>)>,
    new: Vec<(Sum, Arc<View>)>,
    /// The view without members, which a node has before it joins.
    nobody: Option<Arc<View>>,
}

/// The sums of member hashes that identify a view (an assignment of targets to members).
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct Sum {
    /// The sum over active members.
    living: u128,
    /// The sum over members that have crashed but whose load is not yet rebalanced.
    dead: u128,
}

#[derive(Debug, Default)]
struct Track {
    /// The member's table entry from which its state history was last updated.
    entry: Option<Arc<Member>>,
    /// The member's successive states, sorted by start time.
    steps: Vec<Step>,
}

#[derive(Debug)]
struct Step {
    incarnation: u64,
    zone: Arc<str>,
    stage: Stage,
    /// The hash of the member's name, zone and state.
    hash: u128,
}

impl Tracks {
    /// Builds the timeline of target owners from the current membership table. Assignments of
    /// targets (views) that have not changed are reused.
    pub(super) fn timeline(
        &mut self,
        before: &Timeline,
        table: &Table,
        dead: &Dead,
        now_ms: i64,
    ) -> Timeline {
        self.follow(table);
        let (mut changes, mut sums) = (Vec::new(), Vec::new());
        for (name, track) in &self.tracks {
            track.append_changes(name, dead, &mut changes, &mut sums);
        }
        changes.sort_unstable();
        changes.dedup();
        sums.sort_unstable_by_key(|(from_ms, _)| *from_ms);
        let ahead = changes.partition_point(|ms| *ms <= now_ms);
        let old = changes.partition_point(|ms| *ms <= now_ms.saturating_sub(PAST_MS));
        let first = old.max(ahead.saturating_sub(PAST_VIEWS_MAX));
        let horizon_ms = if first == 0 {
            i64::MIN
        } else {
            changes[first - 1]
        };
        let mut sums = sums.into_iter().peekable();
        let mut sum = Sum::default();
        let mut views = Vec::<(i64, Sum, Arc<View>)>::new();
        let nobody = before.views().iter();
        let mut nobody = nobody.filter(|(_, view)| view.members().is_empty());
        let mut made = ViewCache {
            old: std::mem::take(&mut self.views),
            new: Vec::new(),
            nobody: nobody.next().map(|(_, view)| view.clone()),
        };
        for at_ms in std::iter::once(&horizon_ms).chain(&changes[first..]) {
            while let Some((_, more)) = sums.next_if(|(from_ms, _)| from_ms <= at_ms) {
                sum.living = sum.living.wrapping_add(more.living);
                sum.dead = sum.dead.wrapping_add(more.dead);
            }
            if views.last().is_none_or(|(_, last, _)| *last != sum) {
                let from_ms = if views.is_empty() { i64::MIN } else { *at_ms };
                let view = self.view(dead, sum, *at_ms, &mut made);
                views.push((from_ms, sum, view));
            }
        }
        self.views = made.new;
        for track in self.tracks.values_mut() {
            track.forget(horizon_ms);
        }
        let views = views.into_iter().map(|(from_ms, _, view)| (from_ms, view));
        Timeline::new(before.me().clone(), views.collect())
    }

    /// Drops all history. The next timeline is built from the table's entries alone.
    pub(super) fn forget_history(&mut self) {
        self.tracks.clear();
        self.roster = None;
    }

    /// Updates the history of each member whose table entry has changed.
    fn follow(&mut self, table: &Table) {
        if self.roster != Some(table.roster()) {
            self.roster = Some(table.roster());
            self.tracks.retain(|name, _| table.member(name).is_some());
            for member in table.members() {
                if !self.tracks.contains_key(&member.name) {
                    self.tracks.insert(member.name.clone(), Track::default());
                }
            }
        }
        debug_assert!(
            self.tracks.len() == table.len(),
            "BUG: the number of member histories differs from the number of members"
        );
        for (track, member) in self.tracks.values_mut().zip(table.members()) {
            let is_current = |entry: &Arc<Member>| Arc::ptr_eq(entry, member);
            if !track.entry.as_ref().is_some_and(is_current) {
                track.follow(member);
                track.entry = Some(member.clone());
            }
        }
    }

    /// The assignment of targets to members that is in force at `at_ms`. `sum` is the sum of those
    /// members' hashes.
    fn view(&self, dead: &Dead, sum: Sum, at_ms: i64, made: &mut ViewCache) -> Arc<View> {
        if sum.dead == 0 {
            return made.view(sum, || View::new(self.members(dead, at_ms, false)));
        }
        let anew = self.view(dead, Sum { dead: 0, ..sum }, at_ms, made);
        let all = Sum {
            living: sum.living.wrapping_add(sum.dead),
            dead: 0,
        };
        let former = made.view(all, || View::new(self.members(dead, at_ms, true)));
        made.view(sum, || View::after_deaths(anew, former))
    }

    /// The active members at a time. `with_dead` adds crashed members whose load is not yet
    /// rebalanced.
    fn members(&self, dead: &Dead, at_ms: i64, with_dead: bool) -> Vec<Active> {
        let active = |(name, track): (&Arc<str>, &Track)| {
            let after = track.after(at_ms);
            let step = track.steps.get(after.saturating_sub(1))?;
            let death_times = dead.death_times(name, step.incarnation);
            let until_ms = death_times.map(|death_times| match with_dead {
                true => death_times.levelled_ms,
                false => death_times.until_ms,
            });
            let is_there = until_ms.is_none_or(|until_ms| at_ms < until_ms);
            (step.stage.is_active && is_there).then(|| step.active(name))
        };
        self.tracks.iter().filter_map(active).collect()
    }
}

impl ViewCache {
    fn view(&mut self, sum: Sum, make: impl FnOnce() -> View) -> Arc<View> {
        let is_it = |(other, _): &&(Sum, Arc<View>)| *other == sum;
        if let Some((_, view)) = self.new.iter().find(is_it) {
            return view.clone();
        }
        let known = self.old.iter().find(is_it).map(|(_, view)| view.clone());
        let view = known.unwrap_or_else(|| {
            let view = make();
            let nobody = self.nobody.clone();
            let nobody = nobody.filter(|_| view.members().is_empty());
            nobody.unwrap_or_else(|| Arc::new(view))
        });
        self.new.push((sum, view.clone()));
        view
    }
}

impl Track {
    /// Appends the times at which this member's state affects the assignment of targets, each with
    /// the resulting change of the member hash sums that identify an assignment.
    fn append_changes(
        &self,
        name: &Arc<str>,
        dead: &Dead,
        changes: &mut Vec<i64>,
        sums: &mut Vec<(i64, Sum)>,
    ) {
        for (index, step) in self.steps.iter().enumerate() {
            // The oldest recorded state also applies to all earlier times.
            let is_first = index == 0;
            if !is_first || step.stage.is_active {
                changes.push(step.stage.from_ms);
            }
            let death_times = dead.death_times(name, step.incarnation);
            changes.extend(death_times.map(|death_times| death_times.until_ms));
            let from_ms = if is_first {
                i64::MIN
            } else {
                step.stage.from_ms
            };
            let next = self.steps.get(index + 1);
            let next_ms = next.map_or(i64::MAX, |next| next.stage.from_ms);
            if !step.stage.is_active {
                continue;
            }
            let living = |hash| Sum {
                living: hash,
                dead: 0,
            };
            let Some(death_times) = death_times else {
                add((from_ms, next_ms), step.hash, living, sums);
                continue;
            };
            let dead = |hash| Sum {
                living: 0,
                dead: hash,
            };
            let until_ms = next_ms.min(death_times.until_ms);
            add((from_ms, until_ms), step.hash, living, sums);
            let (from_ms, until_ms) = (
                from_ms.max(death_times.until_ms),
                next_ms.min(death_times.levelled_ms),
            );
            if add((from_ms, until_ms), step.hash, dead, sums) {
                changes.push(until_ms);
            }
        }
    }

    /// Records the member's current state and its agreed next state, replacing the history from
    /// their start times on.
    fn follow(&mut self, member: &Member) {
        let agreed = member.next.as_ref().filter(|next| next.is_agreed);
        let stages = std::iter::once(&member.now).chain(agreed.map(|next| &next.stage));
        for stage in stages {
            self.steps.retain(|step| step.stage.from_ms < stage.from_ms);
            self.steps.push(Step::new(member, stage));
        }
        debug_assert!(
            self.steps
                .is_sorted_by(|a, b| a.stage.from_ms < b.stage.from_ms),
            "BUG: a member's history is not sorted by time"
        );
    }

    /// The number of recorded states that have begun by `at_ms`.
    fn after(&self, at_ms: i64) -> usize {
        self.steps
            .partition_point(|step| step.stage.from_ms <= at_ms)
    }

    /// Drops the recorded states that ended before `horizon_ms`.
    fn forget(&mut self, horizon_ms: i64) {
        let after = self.after(horizon_ms);
        self.steps.drain(..after.saturating_sub(1));
    }
}

/// Records that a member's hash is part of the hash sums during a time range. Returns false if the
/// range is empty.
fn add(
    (from_ms, until_ms): (i64, i64),
    hash: u128,
    sum: impl Fn(u128) -> Sum,
    sums: &mut Vec<(i64, Sum)>,
) -> bool {
    if from_ms >= until_ms {
        return false;
    }
    sums.push((from_ms, sum(hash)));
    if until_ms < i64::MAX {
        sums.push((until_ms, sum(hash.wrapping_neg())));
    }
    true
}

impl Step {
    fn new(member: &Member, stage: &Stage) -> Self {
        let stage = Stage {
            weight: stage.weight.min(WEIGHT_MAX),
            ..stage.clone()
        };
        // Serialising plain fields to memory cannot fail.
        let bytes = postcard::to_stdvec(&(&member.name, &member.zone, &stage)).unwrap_or_default();
        Self {
            incarnation: member.incarnation,
            zone: member.zone.clone(),
            stage,
            hash: xxh3_128(&bytes),
        }
    }

    fn active(&self, name: &Arc<str>) -> Active {
        Active {
            name: name.clone(),
            zone: self.zone.clone(),
            stage: self.stage.clone(),
        }
    }
}
