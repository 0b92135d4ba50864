//! Distinguishes *dead* targets, which fail on every node, from targets that only this node cannot
//! reach.
//!
//! Nodes have different targets, so comparing their numbers of failures does not show which case
//! applies. A node that has given up its targets therefore asks their new owners about a sample of
//! them.

use super::judge::are_most_down;
use std::collections::{BTreeMap, BTreeSet};

/// The most targets that the peers are asked about.
const SAMPLE_MAX: usize = 64;
/// The set of dead targets is cleared after this time. They may have become reachable for every
/// node but this one, which shows only when this node gives them up again.
const RETENTION_MS: u64 = 600_000;

/// The key of a target, and whether its last scrape succeeded (`None` if it has not been scraped
/// yet).
pub type TargetHealth = (u64, Option<bool>);

/// What this node knows of targets whose failure is not its fault.
#[derive(Debug, Default)]
pub(super) struct DeadTargets {
    /// This node's targets when it last owned any. Targets that were up are included, because they
    /// may have died since their last scrape.
    last_owned: Vec<u64>,
    /// A sample of this node's targets that were down, each with whether a peer has reached it
    /// since.
    sample: BTreeMap<u64, Option<bool>>,
    /// The targets that this node gave up without benefit, because they failed on the peers too,
    /// and that have not responded to this node since.
    dead: BTreeSet<u64>,
    /// This node's targets that have responded at some time while `dead` was not empty.
    responded: BTreeSet<u64>,
    /// When the peers confirmed that the targets in `dead` fail for them too.
    confirmed_ms: u64,
    /// Whether the dead targets explain this node's failed scrapes: without them, too few targets
    /// are down to suspect the node.
    pub(super) is_cause_of_failures: bool,
}

impl DeadTargets {
    pub(super) fn is_empty(&self) -> bool {
        self.dead.is_empty()
    }

    pub(super) fn sample(&self) -> Vec<u64> {
        self.sample.keys().copied().collect()
    }

    /// Records the health of all targets of this node. Call it only while the node has not given
    /// them up.
    pub(super) fn record_local_health(&mut self, targets: &[TargetHealth], now_ms: u64) {
        if now_ms - self.confirmed_ms >= RETENTION_MS {
            self.dead.clear();
        }
        let responded = std::mem::take(&mut self.responded);
        let mut up = 0;
        let mut dead = 0;
        let mut down = Vec::new();
        let mut new = Vec::new();
        for &(key, is_up) in targets {
            match is_up {
                Some(true) => {
                    up += 1;
                    self.dead.remove(&key);
                }
                Some(false) if responded.contains(&key) => down.push(key),
                Some(false) if !self.dead.contains(&key) => new.push(key),
                _ => dead += usize::from(self.dead.contains(&key)),
            }
            if !self.is_empty() && (is_up == Some(true) || responded.contains(&key)) {
                self.responded.insert(key);
            }
        }
        // If a few new targets have never responded and many others are dead, the new targets are
        // probably dead too.
        if new.len() > dead {
            down.append(&mut new);
        }
        self.is_cause_of_failures = !self.is_empty() && !are_most_down(up, down.len() as u64);
        self.last_owned = targets.iter().map(|(key, _)| *key).collect();
        let step = down.len().div_ceil(SAMPLE_MAX).max(1);
        self.sample = down.iter().step_by(step).map(|key| (*key, None)).collect();
    }

    /// Records the health of the sampled targets on the peers that now own them. Returns whether
    /// they mostly fail there too, so that giving them up did not help.
    pub(super) fn record_peer_health(&mut self, targets: &[TargetHealth], now_ms: u64) -> bool {
        for (key, is_up) in targets {
            if let Some(known) = self.sample.get_mut(key) {
                // One success shows that the move has helped, whatever happens later.
                *known = (*known).max(*is_up);
            }
        }
        let count = |is_up| {
            self.sample
                .values()
                .filter(|health| **health == Some(is_up))
                .count()
        };
        let up = count(true);
        let down = count(false);
        let is_in_vain = 2 * down > self.sample.len() && down >= 4 * up;
        if is_in_vain {
            *self = Self {
                dead: self.last_owned.iter().copied().collect(),
                confirmed_ms: now_ms,
                is_cause_of_failures: true,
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
        let mut checks = Checks::<()>::new(false, 0);
        let mut is_active = true;
        let peer = Report {
            is_scraping: true,
            targets_up: 1_000,
            ..Report::default()
        };
        let has_switched = |&second: &u64| {
            let all = (0..100).map(|key| (key, here(second, key)));
            let mine = Vec::from_iter(all.filter(|health| is_active && health.1.is_some()));
            let count = |is_up| mine.iter().filter(|health| health.1 == Some(is_up)).count() as u64;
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
            checks.record_target_health(mine, &moved, now_ms);
            checks.conclude(asked, &own, &[Some(&peer); 2], false, now_ms);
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
        let responses: [fn(u64, u64) -> Option<bool>; 5] = [
            |_, _| Some(true),
            |_, _| None,
            |_, key| Some(key < 40),
            |_, key| (key < 30).then_some(false),
            |second, _| Some(second < 50),
        ];
        for elsewhere in responses {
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
