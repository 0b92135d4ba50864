//! Tests that, during planned changes, every scheduled scrape happens exactly once despite lost
//! messages.

use super::network::{JOB, Network, desired};
use crate::fixtures::START_MS;
use crate::key::TargetKey;
use crate::member::{HeavyTarget, JobVersion};
use crate::state::Event;
use proptest::prelude::*;

/// Runs a series of planned changes, and returns how many scheduled scrapes were missed and how
/// many were duplicated.
fn changes(seed: u64, lost_percent: u32, skew_ms: i64) -> (usize, usize) {
    let mut network = Network::cluster(seed, 3);
    let from_ms = network.time_ms;
    network.lost_percent = lost_percent;
    network.nodes[1].skew_ms = 0;
    let new = network.start("new", skew_ms, &[0, 1]);
    network.run(2_000);
    network.join_round_over(new);
    network.run(3_000);
    network.set_desired(new, desired(1, 7));
    network.run(20_000);
    assert_eq!(network.active(), [0, 1, 2, new]);
    network.set_desired(1, desired(3, 7));
    network.run(500);
    network.set_desired(2, desired(1, 8));
    network.run(20_000);
    network.leave(0);
    network.run(20_000);
    assert_eq!(network.active(), [1, 2, new]);
    for index in [1, 2, new] {
        network.set_desired(index, desired(2, 8));
    }
    network.run(20_000);
    network.kill(0);
    network.run(10_000);
    assert_eq!(network.active(), [1, 2, new]);
    let slots = network.missed_and_double(from_ms);
    for index in 1..4 {
        assert!(network.deaths(index).is_empty());
    }
    network.lost_percent = 0;
    network.run(2_000);
    assert_eq!(network.digests().len(), 1);
    slots
}

/// One run in 40 may miss or duplicate scrapes: the news that a change is agreed must reach all
/// nodes in time, which no protocol can guarantee on a lossy network.
#[test]
fn a_join_that_is_no_longer_wanted_is_withdrawn() {
    let mut network = Network::cluster(1, 2);
    let new = network.start("n2", 0, &[0]);
    network.run(1_000);
    network.set_desired(new, desired(1, 7));
    network.leave(new);
    network.run(10_000);
    assert!(network.has_event(new, |event| matches!(event, Event::Proposed { .. })));
    assert!(!network.has_event(new, |event| matches!(event, Event::Agreed { .. })));
}

#[test]
fn where_a_third_gets_lost_hardly_a_change_is_late_anywhere() {
    let are_late = |seed: &u64| changes(*seed, 33, 0) != (0, 0);
    assert!((0..40).filter(are_late).count() <= 1);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn each_slot_once_with_losses(seed in any::<u64>()) {
        prop_assert_eq!(changes(seed, 15, 0), (0, 0));
    }

    #[test]
    fn each_slot_once_with_clocks_apart(seed in any::<u64>(), skew_ms in -1_500i64..1_500) {
        prop_assert_eq!(changes(seed, 10, skew_ms), (0, 0));
    }

    #[test]
    fn many_join_at_once(seed in any::<u64>(), lost_percent in 0u32..40) {
        let mut network = Network::cluster(seed, 2);
        let from_ms = network.time_ms;
        network.lost_percent = lost_percent;
        for n in 0..5 {
            let index = network.start(&format!("new{n}"), 0, &[0, 1]);
            network.run(n * 137);
            network.set_desired(index, desired(1, 7));
        }
        for index in 2..7 {
            network.run(400);
            network.join_round_over(index);
        }
        network.run(60_000);
        prop_assert_eq!(network.active(), [0, 1, 2, 3, 4, 5, 6]);
                prop_assert_eq!(network.missed_and_double(from_ms), (0, 0));
    }

    /// A node that restarts before its crash is detected causes no target to move. Only its own
    /// scrapes during the restart are missed.
    #[test]
    fn a_quick_restart_moves_nothing(seed in any::<u64>()) {
        let mut network = Network::cluster(seed, 3);
        let before = network.state(0).timeline().clone();
        network.kill(1);
        network.run(500);
        network.restart(1);
        network.set_desired(1, desired(1, 7));
        network.run(300);
        network.join_round_over(1);
        network.run(1_000);
        let from_ms = network.time_ms;
        network.run(20_000);
        prop_assert!(network.state(0).timeline().is_same(&before));
        prop_assert_eq!(network.active(), [0, 1, 2]);
                prop_assert_eq!(network.missed_and_double(from_ms), (0, 0));
    }
}

/// All nodes leave gracefully and restart, one after another.
#[test]
fn a_rolling_restart_misses_nothing() {
    let mut network = Network::cluster(3, 3);
    network.lost_percent = 33;
    let from_ms = network.time_ms;
    for index in 0..3 {
        network.leave(index);
        network.run(15_000);
        network.kill(index);
        network.run(2_500);
        network.restart(index);
        network.run(2_000);
        network.join_round_over(index);
        network.set_desired(index, desired(1, 7));
        network.run(15_000);
        assert_eq!(network.active(), [0, 1, 2]);
    }
    assert_eq!(network.missed_and_double(from_ms), (0, 0));
}

/// An agreed change takes effect in the future by every node's clock, even if one node's clock is
/// minutes ahead and the others have not contacted that node yet.
#[test]
fn no_change_holds_in_the_past_of_anybody() {
    for seed in 0..5 {
        let mut network = Network::cluster(seed, 3);
        network.nodes[2].skew_ms = 200_000;
        let from_ms = network.time_ms;
        let new = network.start("new", 0, &[0, 1]);
        network.run(1_000);
        network.join_round_over(new);
        network.set_desired(new, desired(1, 7));
        network.run(900_000);
        let skew_ms = network.nodes[2].skew_ms;
        let mut agreed = 0;
        for index in [0, 1, new] {
            for (at_ms, event) in &network.nodes[index].events {
                if let Event::Agreed {
                    from_ms: effect_ms, ..
                } = event
                    && *at_ms > from_ms
                {
                    agreed += 1;
                    let clock_ms = START_MS + *at_ms as i64 + skew_ms;
                    assert!(*effect_ms > clock_ms, "{} ms late", clock_ms - effect_ms);
                }
            }
        }
        assert!(agreed > 0);
        assert_eq!(network.active(), [0, 1, 2, new]);
    }
}

/// A restart does not make a node's job settings look newer, so a tied vote between two settings is
/// still decided the same way.
#[test]
fn a_restart_is_no_newer_setting() {
    let mut network = Network::cluster(8, 2);
    network.run(5_000);
    let newer = |hash, since_ms| {
        let mut desired = desired(1, hash);
        desired.jobs = desired
            .jobs
            .iter()
            .map(|job| JobVersion { since_ms, ..*job })
            .collect();
        desired
    };
    let changed_ms = network.now(1).unix_ms;
    network.set_desired(1, newer(8, changed_ms));
    network.run(15_000);
    let hash = |network: &mut Network| {
        let now_ms = network.now(0).unix_ms;
        let view = network.state(0).timeline().view_at(now_ms).clone();
        view.job(JOB).map(|ring| ring.config_hash)
    };
    assert_eq!(hash(&mut network), Some(8), "the newer of two");
    for is_quick in [true, false] {
        network.kill(0);
        network.run(if is_quick { 300 } else { 20_000 });
        network.nodes[0].set_join(&[1]);
        network.restart(0);
        let started_ms = network.now(0).unix_ms;
        network.set_desired(0, newer(7, started_ms));
        network.run(300);
        network.join_round_over(0);
        network.run(20_000);
        assert_eq!(network.active(), [0, 1]);
        assert_eq!(hash(&mut network), Some(8));
    }
}

/// All nodes propose new job settings while one is briefly paused. Returns how long the change
/// takes to apply everywhere.
fn change_of_a_job_ms(seed: u64, held_up_after_ms: u64, held_up_ms: u64) -> u64 {
    let mut network = Network::cluster(seed, 3);
    let from_ms = network.time_ms;
    for index in 0..3 {
        network.set_desired(index, desired(1, 8));
    }
    network.run(held_up_after_ms);
    network.nodes[2].is_paused = true;
    network.run(held_up_ms);
    network.nodes[2].is_paused = false;
    let is_everywhere = |network: &mut Network| {
        (0..3).all(|index| {
            let now_ms = network.now(index).unix_ms;
            let view = network.state(index).timeline().view_at(now_ms).clone();
            view.job(JOB)
                .is_some_and(|ring| (ring.config_hash, ring.others) == (8, 0))
        })
    };
    while !is_everywhere(&mut network) {
        network.run(10);
        assert!(network.time_ms - from_ms < 30_000, "never agreed on");
    }
    let took_ms = network.time_ms - from_ms;
    network.run(3_000);
    assert_eq!(network.missed_and_double(from_ms), (0, 0));
    took_ms
}

/// In this scenario a node is paused after confirming a change, and risks learning that the change
/// is agreed only after it has taken effect.
#[test]
fn a_node_paused_after_confirming_learns_of_the_agreement_in_time() {
    change_of_a_job_ms(5_728_416_014_474_539_115, 221, 391);
}

proptest! {
    /// A stored configuration must apply within two seconds, including the time to store and read
    /// it.
    #[test]
    fn a_job_changes_soon_though_a_node_is_held_up(
        seed in any::<u64>(),
        held_up_after_ms in 0_u64..300,
        held_up_ms in 0_u64..400,
    ) {
        let took_ms = change_of_a_job_ms(seed, held_up_after_ms, held_up_ms);
        prop_assert!(took_ms <= 1_600, "{took_ms} ms");
    }
}

#[test]
fn settings_with_the_same_layout_move_no_target() {
    let mut network = Network::cluster(1, 4);
    let from_ms = network.time_ms;
    // Returns the targets that the node owns under its new settings.
    let mut change = |index: usize, config_hash: u64, layout: Option<u64>| {
        let mut desired = desired(1, config_hash);
        let layout = layout.map(|config_hash| JobVersion {
            job: HeavyTarget::LAYOUT,
            config_hash,
            since_ms: 0,
        });
        desired.jobs = desired.jobs.iter().copied().chain(layout).collect();
        network.set_desired(index, desired);
        network.run(2_000);
        let now_ms = network.now(index).unix_ms;
        let timeline = network.state(index).timeline();
        let keys = (0..100).map(|nth| TargetKey(nth * (u64::MAX / 100)));
        Vec::from_iter(keys.filter(|key| timeline.window(JOB, config_hash, *key, now_ms).is_some()))
    };
    let shares = [0, 1, 2, 3].map(|index| change(index, 7, None));
    assert_eq!(shares.concat().len(), 100);
    for config_hash in [7, 8] {
        assert_eq!(
            [0, 1, 2, 3].map(|index| change(index, config_hash, Some(1))),
            shares
        );
    }
    assert_eq!(change(0, 9, Some(2)), [], "it has other targets");
    change(3, 8, None);
    assert_eq!(change(0, 9, Some(1)), [], "an earlier release is a member");
    assert_eq!(network.missed_and_double(from_ms), (0, 0));
}
