//! Tests which scheduled scrapes are missed or duplicated during crashes, partitions and pauses.

use super::network::{DETECTION_MS, Network, desired};
use crate::state::Event;

#[test]
fn a_crash_is_taken_over_while_a_third_of_the_packets_is_lost() {
    for seed in 0..5 {
        let mut network = Network::cluster(seed, 4);
        network.lost_percent = 33;
        let killed_ms = network.time_ms;
        network.kill(2);
        network.run(DETECTION_MS + 1_000);
        assert_eq!(network.active(), [0, 1, 3]);
        let taken_over_ms = network.time_ms;
        network.run(10_000);
        let (missed, double) = network.missed_and_double(killed_ms);
        assert!(missed > 0);
        assert_eq!(double, 0);
        assert_eq!(network.missed_and_double(taken_over_ms), (0, 0));

        network.restart(2);
        network.set_desired(2, desired(1, 7));
        network.run(1_000);
        network.join_round_over(2);
        network.run(20_000);
        assert_eq!(network.active(), [0, 1, 2, 3]);
        assert_eq!(network.missed_and_double(taken_over_ms), (0, 0));
        assert!(network.deaths(2).is_empty());
    }
}

#[test]
fn of_two_nodes_either_takes_over() {
    let mut network = Network::cluster(1, 2);
    network.kill(0);
    network.run(DETECTION_MS + 1_000);
    assert_eq!(network.active(), [1]);
}

/// Each half of a partitioned cluster takes over all targets. When the partition heals, one half
/// wins and keeps scraping.
#[test]
fn a_split_in_halves_heals_without_a_gap() {
    for seed in 0..10 {
        let mut network = Network::cluster(seed, 4);
        network.split(&[0, 2], &[1, 3]);
        network.run(20_000);
        let from_ms = network.time_ms - 10_000;
        network.cut.clear();
        network.lost_percent = 20;
        network.run(30_000);
        assert_eq!(network.active(), [0, 1, 2, 3]);
        let (missed, _) = network.missed_and_double(from_ms);
        assert_eq!(missed, 0);
        let settled_ms = network.time_ms - 15_000;
        let (_, double) = network.missed_and_double(settled_ms);
        assert_eq!(double, 0);
        assert!(network.deaths(0).is_empty() && network.deaths(2).is_empty());
        assert!(!network.deaths(1).is_empty() && !network.deaths(3).is_empty());
    }
}

/// Declarations that a node is dead expire after an hour. After a partition, the overruled
/// declarations of the losing side must not become valid just because those of the winning side
/// expire first.
#[test]
fn a_healed_split_stays_healed() {
    let mut network = Network::cluster(3, 2);
    network.tells_defunct = false;
    network.split(&[0], &[1]);
    network.run(10_000);
    network.cut.clear();
    network.run(30_000);
    assert_eq!(network.active(), [0, 1]);
    let deaths = network.deaths(0).len() + network.deaths(1).len();
    assert_eq!(deaths, 1, "of one half");
    network.run(61 * 60_000);
    assert_eq!(network.active(), [0, 1]);
    let after = network.deaths(0).len() + network.deaths(1).len();
    assert_eq!(after, deaths);
}

#[test]
fn an_isolated_node_keeps_its_share() {
    for seed in 0..10 {
        let mut network = Network::cluster(seed, 3);
        let timeline = network.state(0).timeline().clone();
        network.split(&[0], &[1, 2]);
        network.run(20_000);
        assert!(
            network.state(0).timeline().is_same(&timeline),
            "it takes over nothing"
        );
        assert!(network.has_event(0, |event| *event == Event::Isolated(true)));
        assert!(!network.has_event(1, |event| *event == Event::Isolated(true)));
        let others = network.state(1).timeline().clone();
        let now_ms = network.now(1).unix_ms;
        assert_eq!(others.view_at(now_ms).members().len(), 2);
        let from_ms = network.time_ms - 10_000;
        network.cut.clear();
        network.run(30_000);
        assert_eq!(network.active(), [0, 1, 2]);
        let (missed, _) = network.missed_and_double(from_ms);
        assert_eq!(missed, 0);
        let settled_ms = network.time_ms - 15_000;
        let settled = network.missed_and_double(settled_ms);
        assert_eq!(settled, (0, 0));
        assert!(network.has_event(0, |event| *event == Event::Isolated(false)));
        assert!(network.deaths(1).is_empty() && network.deaths(2).is_empty());
    }
}

/// If every node is cut off from all others, none takes over, and no target has moved when the
/// network heals.
#[test]
fn a_network_that_is_gone_moves_nothing() {
    let mut network = Network::cluster(9, 5);
    let from_ms = network.time_ms;
    for index in 0..5 {
        let others: Vec<usize> = (0..5).filter(|other| *other != index).collect();
        network.split(&[index], &others);
    }
    network.run(60_000);
    network.cut.clear();
    network.run(30_000);
    assert_eq!(network.active(), [0, 1, 2, 3, 4]);
    assert_eq!(network.missed_and_double(from_ms), (0, 0));
}

#[test]
fn a_paused_node_doubles_no_slot() {
    for seed in 0..10 {
        let mut network = Network::cluster(seed, 3);
        let before_ms = network.time_ms;
        network.nodes[1].is_paused = true;
        network.run(30_000);
        assert_eq!(network.active(), [0, 2]);
        network.nodes[1].is_paused = false;
        network.run(30_000);
        assert_eq!(network.active(), [0, 1, 2]);
        let (missed, double) = network.missed_and_double(before_ms);
        assert_eq!(double, 0);
        assert!(missed > 0);
        let from_ms = before_ms + DETECTION_MS + 1_000;
        let since = network.missed_and_double(from_ms);
        assert_eq!(since, (0, 0));
        assert_eq!(network.deaths(1).len(), 1);
        let still = |event: &Event| matches!(event, Event::StoodStill { .. });
        assert!(network.has_event(1, still) && network.has_event(1, |e| *e == Event::GoOn));
        assert!(network.deaths(0).is_empty() && network.deaths(2).is_empty());
    }
}

/// A dead node stays dead even if the node that declared it dead is later declared dead itself by a
/// larger group of nodes.
#[test]
fn an_accuser_that_dies_later_was_right() {
    let mut network = Network::cluster(4, 3);
    network.kill(2);
    network.run(5_000);
    for n in 3..6 {
        let index = network.start(&format!("n{n}"), 0, &[0, 1]);
        network.set_desired(index, desired(1, 7));
        network.run(1_000);
        network.join_round_over(index);
    }
    network.run(20_000);
    assert_eq!(network.active(), [0, 1, 3, 4, 5]);
    network.kill(0);
    network.run(10_000);
    assert_eq!(network.active(), [1, 3, 4, 5]);
    network.kill(1);
    network.run(10_000);
    assert_eq!(network.active(), [3, 4, 5]);
}

/// If no peer ever responds, the node must still go back to scraping its own targets.
#[test]
fn a_paused_node_resumes_even_if_it_is_isolated() {
    let mut network = Network::cluster(2, 3);
    network.nodes[1].is_paused = true;
    network.run(30_000);
    network.split(&[1], &[0, 2]);
    network.nodes[1].is_paused = false;
    network.run(5_000);
    assert!(!network.has_event(1, |event| *event == Event::GoOn));
    network.run(25_000);
    assert!(network.has_event(1, |event| *event == Event::Isolated(true)));
    assert!(network.has_event(1, |event| *event == Event::GoOn));
    network.cut.clear();
    network.run(40_000);
    assert_eq!(network.active(), [0, 1, 2]);
}

/// Nodes that did not detect the crash themselves also report it, and not as a graceful leave.
#[test]
fn every_node_reports_a_crash_once() {
    let mut network = Network::cluster(5, 4);
    let killed_ms = network.now(2).unix_ms;
    network.kill(2);
    network.run(10_000);
    for index in [0, 1, 3] {
        let is_told = |event: &Event| match event {
            Event::Crashed { name, until_ms, .. } => {
                &**name == "n2" && (until_ms - killed_ms).abs() < 1_000
            }
            _ => false,
        };
        assert!(network.has_event(index, is_told), "n{index}");
        let count = network.nodes[index].events.iter();
        let count = count
            .filter(|(_, event)| matches!(event, Event::Crashed { .. }))
            .count();
        assert_eq!(count, 1);
    }
}

/// In a partition, a side that is only slightly smaller than the other must not mistake itself for
/// the majority.
#[test]
fn the_smaller_side_of_many_takes_over_nothing() {
    let mut network = Network::cluster(6, 44);
    let small: Vec<usize> = (0..21).collect();
    let large: Vec<usize> = (21..44).collect();
    network.split(&small, &large);
    network.run(20_000);
    for index in small.clone() {
        let is_accuser = |event: &Event| matches!(event, Event::Accused { .. });
        assert!(!network.has_event(index, is_accuser), "n{index}");
        assert!(network.has_event(index, |event| *event == Event::Isolated(true)));
    }
    let now_ms = network.now(30).unix_ms;
    let of_large = network.state(30).timeline().view_at(now_ms).members().len();
    assert_eq!(of_large, large.len());
    network.cut.clear();
    network.run(60_000);
    assert_eq!(network.active().len(), 44);
    assert!(large.iter().all(|index| network.deaths(*index).is_empty()));
}

#[test]
fn silent_members_of_a_large_cluster_are_asked_ever_less_often() {
    let mut network = Network::cluster(6, 44);
    (4..44).for_each(|index| network.kill(index));
    network.run(20_000);
    assert!(network.has_event(0, |event| *event == Event::Isolated(true)));
    let before = network.sent;
    network.run(8_000);
    // Each of the four survivors asks each of the others every four seconds.
    assert!((160..500).contains(&(network.sent - before)));
}
