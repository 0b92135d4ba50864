//! Tells targets that fail on every node from those that only this node cannot reach.
//!
//! Nodes have different targets, so their counts cannot tell the two apart. A node that has given
//! up its targets therefore asks their new owners about some of them.

use super::judge::are_most_down;
use std::collections::{BTreeMap, BTreeSet};

/// The most targets that the peers are asked about.
const SAMPLE_MAX: usize = 64;
/// The dead targets are forgotten after this time. They may have recovered for all nodes but this
/// one, which only giving them up again can show.
const KEPT_MS: u64 = 600_000;

/// The key of a target, and whether its last scrape succeeded; `None` before its first.
pub type TargetHealth = (u64, Option<bool>);

/// What this node knows of targets whose failure is not its fault.
#[derive(Debug, Default)]
pub(super) struct DeadTargets {
    /// The node's targets when it last had its share. Those that were up are included, because
    /// their next scrape may be the first since they died.
    share: Vec<u64>,
    /// Some of those that were down, and whether a peer has reached them since.
    sample: BTreeMap<u64, Option<bool>>,
    /// The targets that were given up in vain, and have not answered here since.
    dead: BTreeSet<u64>,
    /// The node's targets that have answered while there were dead ones.
    answered: BTreeSet<u64>,
    /// When the peers confirmed that they are dead.
    confirmed_ms: u64,
    /// Whether too few targets are down for a fault, if the dead ones are left out.
    pub(super) are_to_blame: bool,
}

impl DeadTargets {
    pub(super) fn is_empty(&self) -> bool {
        self.dead.is_empty()
    }

    pub(super) fn sample(&self) -> Vec<u64> {
        self.sample.keys().copied().collect()
    }

    /// Takes the health of all targets of a node that has its share.
    pub(super) fn note_own(&mut self, targets: &[TargetHealth], now_ms: u64) {
        if now_ms - self.confirmed_ms >= KEPT_MS {
            self.dead.clear();
        }
        let answered = std::mem::take(&mut self.answered);
        let (mut up, mut dead, mut down, mut new) = (0, 0, Vec::new(), Vec::new());
        for &(key, is_up) in targets {
            match is_up {
                Some(true) => {
                    up += 1;
                    self.dead.remove(&key);
                }
                Some(false) if answered.contains(&key) => down.push(key),
                Some(false) if !self.dead.contains(&key) => new.push(key),
                _ => dead += usize::from(self.dead.contains(&key)),
            }
            if !self.is_empty() && (is_up == Some(true) || answered.contains(&key)) {
                self.answered.insert(key);
            }
        }
        // A few new targets that never answer, among many dead ones, probably share their fate.
        if new.len() > dead {
            down.append(&mut new);
        }
        self.are_to_blame = !self.is_empty() && !are_most_down(up, down.len() as u64);
        self.share = targets.iter().map(|(key, _)| *key).collect();
        let step = down.len().div_ceil(SAMPLE_MAX).max(1);
        self.sample = down.iter().step_by(step).map(|key| (*key, None)).collect();
    }

    /// Takes what some peers say of the sample. Returns whether giving it up was in vain.
    pub(super) fn note_elsewhere(&mut self, targets: &[TargetHealth], now_ms: u64) -> bool {
        for (key, is_up) in targets {
            if let Some(known) = self.sample.get_mut(key) {
                // One success shows that the move has helped, whatever happens later.
                *known = (*known).max(*is_up);
            }
        }
        let count = |is_up| {
            self.sample
                .values()
                .filter(|one| **one == Some(is_up))
                .count()
        };
        let (up, down) = (count(true), count(false));
        let is_in_vain = 2 * down > self.sample.len() && down >= 4 * up;
        if is_in_vain {
            *self = Self {
                dead: self.share.iter().copied().collect(),
                confirmed_ms: now_ms,
                are_to_blame: true,
                ..Self::default()
            };
        }
        is_in_vain
    }
}

#[cfg(test)]
mod tests {
    use crate::fitness::{Checks, Report};

    /// The seconds at which a node steps back or returns. `here` and `elsewhere` give the health of
    /// each of 100 targets by the second and its key.
    fn switches(
        seconds: u64,
        here: impl Fn(u64, u64) -> Option<bool>,
        elsewhere: impl Fn(u64, u64) -> Option<bool>,
    ) -> Vec<u64> {
        let (mut checks, mut is_active) = (Checks::<()>::new(false, 0), true);
        let peer = Report {
            is_scraping: true,
            targets_up: 1_000,
            ..Report::default()
        };
        let has_switched = |&second: &u64| {
            let all = (0..100).map(|key| (key, here(second, key)));
            let mine = Vec::from_iter(all.filter(|one| is_active && one.1.is_some()));
            let count = |is_up| mine.iter().filter(|one| one.1 == Some(is_up)).count() as u64;
            let own = checks.report(Report {
                targets_up: count(true),
                targets_down: count(false),
                ..Report::default()
            });
            let now_ms = second * 1_000;
            let asked = checks.begin(&own, now_ms);
            let moved = checks.targets_to_ask_about().into_iter();
            let moved = Vec::from_iter(moved.map(|key| (key, elsewhere(second, key))));
            let mine = checks.needs_own_targets(&own).then_some(&mine[..]);
            checks.note_targets(mine, &moved, now_ms);
            checks.conclude(asked, (&own, &[Some(&peer); 2]), false, now_ms);
            std::mem::replace(&mut is_active, checks.is_active(true)) != is_active
        };
        (0..seconds).step_by(5).filter(has_switched).collect()
    }

    fn down(_: u64, _: u64) -> Option<bool> {
        Some(false)
    }

    #[test]
    fn a_node_returns_for_ten_minutes_if_its_targets_fail_elsewhere_too() {
        let expected = [10, 15, 625, 630, 1_240, 1_245];
        assert_eq!(switches(1_800, down, down), expected);
        let some_die_late = |second, key| Some(key < 20 && second < 15);
        assert_eq!(switches(1_800, some_die_late, down), expected);
        let more_come = |second, key| (key < 70 || second > 100).then_some(false);
        assert_eq!(switches(1_800, more_come, down), expected);
    }

    #[test]
    fn a_node_gives_up_targets_that_have_recovered_only_for_its_peers() {
        let elsewhere = |second, _| Some(second >= 100);
        assert_eq!(switches(740, down, elsewhere), [10, 15, 625]);
    }

    #[test]
    fn a_node_stays_back_unless_most_targets_are_known_to_fail_elsewhere() {
        let answers: [fn(u64, u64) -> Option<bool>; 5] = [
            |_, _| Some(true),
            |_, _| None,
            |_, key| Some(key < 40),
            |_, key| (key < 30).then_some(false),
            |second, _| Some(second < 50),
        ];
        for elsewhere in answers {
            assert_eq!(switches(150, down, elsewhere), [10, 130, 145]);
        }
    }

    #[test]
    fn a_node_that_loses_targets_which_have_answered_since_steps_back_again() {
        for alive in [15, 100] {
            let here = |second, key| Some(key < alive && (50..100).contains(&second));
            let elsewhere = |second, key| Some(key < alive && second >= 50);
            assert_eq!(switches(200, here, elsewhere), [10, 15, 110]);
        }
    }
}
