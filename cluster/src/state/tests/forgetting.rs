//! Tests that a minority of the nodes takes over the targets of the silent majority on command or
//! after the timeout, and gives them back if the majority was alive after all.

use super::network::{Network, desired};
use crate::state::{Event, ForgetError};
use crate::store::Members;

fn cluster(seed: u64, nodes: usize) -> Network {
    let mut network = Network::cluster(seed, nodes);
    for index in 0..nodes {
        network.state(index).set_forget_after_ms(20_000);
    }
    network
}

fn forget(network: &mut Network, name: &str) -> Result<(), ForgetError> {
    let now = network.now(0);
    network.state(0).forget(name, now)
}

fn has_forgotten(network: &Network, index: usize) -> bool {
    network.has_event(index, |event| matches!(event, Event::Forgot { .. }))
}

#[test]
fn a_command_to_one_survivor_reaches_the_other() {
    let mut network = Network::cluster(1, 5);
    (2..5).for_each(|index| network.kill(index));
    network.run(120_000);
    assert_eq!(network.active(), [0, 1, 2, 3, 4], "no timeout is set");
    assert_eq!(forget(&mut network, "n0"), Err(ForgetError::ThisNode));
    assert_eq!(forget(&mut network, "n1"), Err(ForgetError::StillAnswers));
    assert_eq!(forget(&mut network, "n9"), Err(ForgetError::Unknown));
    for name in ["n2", "n3", "n4", "n4"] {
        assert_eq!(forget(&mut network, name), Ok(()));
    }
    network.run(1_000);
    assert_eq!(network.active(), [0, 1]);
    let from_ms = network.time_ms;
    // Planned changes, such as a graceful leave, are possible again.
    network.leave(1);
    network.run(20_000);
    assert_eq!(network.active(), [0]);
    assert_eq!(network.missed_and_double(from_ms), (0, 0));
}

#[test]
fn the_survivor_takes_over_after_the_timeout() {
    let mut network = cluster(2, 3);
    (1..3).for_each(|index| network.kill(index));
    network.run(20_000);
    assert_eq!(network.active(), [0, 1, 2]);
    network.run(3_000);
    assert_eq!(network.active(), [0]);
}

#[test]
fn a_minority_that_was_only_cut_off_yields_without_a_gap() {
    for seed in 0..6 {
        let mut network = cluster(seed, 3);
        network.split(&[0], &[1, 2]);
        let has_majority = seed % 2 == 0;
        if !has_majority {
            network.split(&[1], &[2]);
        }
        let from_ms = network.time_ms + 4_000;
        network.run(40_000);
        assert!(has_forgotten(&network, 0));
        network.cut.clear();
        network.run(40_000);
        assert_eq!(network.active(), [0, 1, 2]);
        assert_eq!(network.missed_and_double(from_ms).0, 0);
        assert_eq!(network.missed_and_double(network.time_ms - 21_000), (0, 0));
        let yielded = [0, 1, 2].map(|index| !network.deaths(index).is_empty());
        assert_eq!(yielded, [has_majority, !has_majority, !has_majority]);
    }
}

#[test]
fn a_tiny_minority_and_a_drained_node_wait_for_the_command() {
    let mut tiny = cluster(3, 6);
    let mut drained = cluster(4, 3);
    drained.leave(0);
    for network in [&mut tiny, &mut drained] {
        network.run(10_000);
        (1..network.nodes.len()).for_each(|index| network.kill(index));
        network.run(60_000);
        assert!(!has_forgotten(network, 0));
        assert_eq!(forget(network, "n1"), Ok(()));
        assert!(!network.active().contains(&1));
    }
}

#[test]
fn a_node_that_restarts_in_a_minority_does_not_evict_the_majority() {
    let mut network = Network::cluster(5, 5);
    network.split(&[0, 1], &[2, 3, 4]);
    network.run(10_000);
    network.kill(1);
    network.restart(1);
    network.state(1).set_forget_after_ms(20_000);
    network.set_desired(1, desired(1, 7));
    network.run(300);
    network.join_round_over(1);
    network.run(60_000);
    assert!(!has_forgotten(&network, 1));
    network.cut.clear();
    network.run(40_000);
    assert!((2..5).all(|index| network.deaths(index).is_empty()));
}

/// How many members vote in the store, as a node sees it.
fn voters(network: &mut Network, index: usize) -> usize {
    let now = network.now(index);
    let members = Members::of(&network.state(index).snapshot(now), now.unix_ms);
    members.unwrap().counted.len()
}

#[test]
fn nodes_that_are_replaced_under_new_names_do_not_vote() {
    for size in [2, 3] {
        let mut network = Network::cluster(6, size);
        for (old, new) in (0..7).zip(size..) {
            network.kill(old);
            network.run(4_000);
            assert_eq!(network.active(), Vec::from_iter(old + 1..new));
            network.run(8_000);
            assert_eq!(voters(&mut network, new - 1), size);
            network.start(&format!("n{new}"), 0, &[new - 1]);
            network.run(100);
            network.join_round_over(new);
            network.set_desired(new, desired(1, 7));
            network.run(10_000);
            assert_eq!(voters(&mut network, new), size);
        }
    }
}

#[test]
fn a_minority_gains_no_quorum_by_forgetting() {
    let mut network = Network::cluster(7, 5);
    (2..5).for_each(|index| network.kill(index));
    network.run(10_000);
    assert_eq!(forget(&mut network, "n2"), Ok(()));
    network.run(20_000);
    assert_eq!(network.active(), [0, 1, 3, 4]);
    assert_eq!(voters(&mut network, 0), 5);
}
