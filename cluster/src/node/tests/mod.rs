//! Tests whole nodes on a virtual network: joining, crashes, pauses and losses.

mod hostile;
mod network;

use crate::state::{Death, Event, Refusal};
use network::Network;

const KEY: [u8; 32] = [1; 32];

fn is_death(event: &Event) -> bool {
    matches!(event, Event::Died { .. })
}

#[test]
fn nodes_find_each_other() {
    for count in [1, 2, 3, 7] {
        let network = Network::joined(count, count as u64);
        for host in &network.hosts {
            assert!(!host.has_seen(is_death), "{:?}", host.events);
        }
        let founded = |host: &&network::Host| host.has_seen(|e| matches!(e, Event::Founded(_)));
        assert_eq!(network.hosts.iter().filter(founded).count(), 1);
    }
}

#[test]
fn a_join_is_agreed_on_in_spite_of_loss() {
    for seed in 0..5 {
        let mut network = Network::joined(4, seed);
        network.loss = 0.1;
        network.broken = 0.33;
        let index = network.add("n4", &[KEY]);
        network.start(index, &[0, 1, 2]);
        let took_ms = network.run_until_active(5, 30_000);
        assert!(took_ms < 15_000, "{took_ms} ms");
        network.run_for(30_000);
        for host in &network.hosts {
            assert!(!host.has_seen(is_death), "{:?}", host.events);
            assert!(!host.has_seen(|e| matches!(e, Event::Accused { .. })));
        }
    }
}

#[test]
fn a_dead_node_is_dropped_in_time() {
    for seed in 0..10 {
        let mut network = Network::joined(3, seed);
        network.run_for(1_000 + 133 * seed);
        let killed_ms = network.unix_ms();
        network.kill(1);
        let took_ms = network.run_until("it is dropped", 10_000, |network| {
            let others = [&network.hosts[0], &network.hosts[2]];
            let without = |host: &&network::Host| host.active(network.unix_ms()) == ["n0", "n2"];
            others.iter().all(without)
        });
        assert!(took_ms < 3_000, "{took_ms} ms");
        // The recorded time of death is that of the last contact, which was before the node was
        // killed.
        let timeline = network.hosts[0].node.as_ref().unwrap().timeline().clone();
        let views = timeline.views().iter().rev();
        let without = views.take_while(|(_, view)| view.members().len() == 2);
        let (from_ms, _) = without.last().unwrap();
        assert!(*from_ms <= killed_ms && *from_ms > killed_ms - 2_000);
    }
}

#[test]
fn a_quick_restart_moves_nothing() {
    let mut network = Network::joined(3, 1);
    network.run_for(5_000);
    network.kill(2);
    network.run_for(300);
    network.start(2, &[0, 1]);
    network.run_for(10_000);
    for host in &network.hosts {
        assert_eq!(host.active(network.unix_ms()).len(), 3);
        assert!(
            !host.has_seen(|e| matches!(e, Event::Accused { .. })),
            "{:?}",
            host.events
        );
    }
    assert!(network.hosts[2].has_seen(|e| matches!(e, Event::Resumed { .. })));
}

#[test]
fn the_second_of_a_name_is_refused() {
    let mut network = Network::joined(3, 1);
    let index = network.add("n1", &[KEY]);
    network.start(index, &[0, 1]);
    network.run_for(10_000);
    let refused = |e: &Event| {
        matches!(e, Event::Refused(Refusal::DuplicateName { address, .. })
            if *address == network::address(1))
    };
    assert!(
        network.hosts[3].has_seen(refused),
        "{:?}",
        network.hosts[3].events
    );
    for host in &network.hosts[..3] {
        assert_eq!(host.active(network.unix_ms()), ["n0", "n1", "n2"]);
        assert!(!host.has_seen(is_death) && !host.has_seen(|e| matches!(e, Event::Refused(_))));
    }
}

#[test]
fn two_clusters_become_one() {
    let mut network = Network::joined(3, 1);
    for name in ["x", "y"] {
        let index = network.add(name, &[KEY]);
        network.start(index, &[3]);
    }
    network.run_until("two clusters", 20_000, |network| {
        network.hosts[4].active(network.unix_ms()) == ["x", "y"]
    });
    network.join(3, &[0]);
    network.run_until_active(5, 30_000);
    let merged = |event: &Event| match event {
        Event::Died { reason, .. } => matches!(reason, Death::Merged { .. }),
        _ => false,
    };
    for host in &network.hosts[3..] {
        assert!(host.has_seen(merged), "{:?}", host.events);
    }
    assert!(
        !network.hosts[..3]
            .iter()
            .any(|host| host.has_seen(is_death))
    );
}

#[test]
fn a_paused_node_dies_and_comes_back() {
    let mut network = Network::joined(4, 1);
    network.hosts[1].is_paused = true;
    let others = |network: &Network| {
        let without = |host: &network::Host| host.active(network.unix_ms()).len() == 3;
        [0, 2, 3]
            .iter()
            .all(|index| without(&network.hosts[*index]))
    };
    network.run_until("it is dropped", 5_000, others);
    network.run_for(30_000);
    let woke_ms = network.now_ms;
    network.hosts[1].is_paused = false;
    network.run_until_active(4, 20_000);
    let events = &network.hosts[1].events;
    let after_ms = |event: fn(&Event) -> bool| {
        let found = events.iter().find(|(at, e)| *at >= woke_ms && event(e));
        found.map(|(at, _)| at - woke_ms)
    };
    // The node stops scraping as soon as it resumes, and soon learns that it was declared dead.
    assert!(after_ms(|e| matches!(e, Event::StoodStill { .. })).is_some_and(|ms| ms < 50));
    assert!(
        after_ms(is_death).is_some_and(|ms| ms < 2_000),
        "{events:?}"
    );
    assert!(!network.hosts[1].has_seen(|e| matches!(e, Event::Accused { .. })));
    assert!(!network.hosts[0].has_seen(is_death));
}

/// Most streams break, and many datagrams are lost.
#[test]
fn a_node_that_cannot_receive_evicts_nobody() {
    for seed in 0..40 {
        one_cannot_hear(seed, 0.9);
    }
}

fn one_cannot_hear(seed: u64, broken: f64) {
    let mut network = Network::joined(4, seed);
    // Node 2 receives no datagrams, but those that it sends are delivered.
    network.cut = vec![(0, 2), (1, 2), (3, 2)];
    network.broken = broken;
    network.loss = broken / 4.0;
    network.run_for(30_000);
    for index in [0, 1, 3] {
        let host = &network.hosts[index];
        assert!(
            !host.has_seen(is_death),
            "seed {seed}, node {index}: {:?}",
            host.events
        );
        let mutual = |e: &Event| matches!(e, Event::Accused { name, .. } if **name != *"n2");
        assert!(!host.has_seen(mutual), "node {index}: {:?}", host.events);
    }
}

#[test]
fn a_planned_leave_kills_nobody() {
    let mut network = Network::joined(3, 1);
    network.with(1, |node, now, out| {
        node.set_desired(network::desired(false), now, out)
    });
    network.run_until("it has left", 20_000, |network| {
        let without = |host: &network::Host| host.active(network.unix_ms()) == ["n0", "n2"];
        network.hosts.iter().all(without)
    });
    network.with(1, |node, now, out| node.leave(now, out));
    network.kill(1);
    network.run_for(10_000);
    for host in &network.hosts {
        assert!(!host.has_seen(is_death));
        assert!(!host.has_seen(|e| matches!(e, Event::Accused { .. })));
    }
}

#[test]
fn clusters_merge_through_a_join_address_but_not_through_a_reused_one() {
    for unused_ms in [0, 1_500, 10_000] {
        let mut network = Network::joined(3, unused_ms);
        let other = network.add("m0", &[KEY]);
        network.start(other, &[]);
        network.run_for(1_000);
        network.kill(2);
        network.run_for(unused_ms);
        network.rename(2, "m1");
        network.start(2, &[other]);
        network.join(0, &[1, 2]);
        network.run_for(1_000);
        network.join(0, &[1, 2]);
        network.run_for(30_000);
        for (index, names) in [(0, ["n0", "n1"]), (2, ["m0", "m1"])] {
            assert_eq!(network.hosts[index].active(network.unix_ms()), names);
            assert_eq!(network.hosts[index].node.as_ref().unwrap().alive_count(), 1);
        }
        network.join(other, &[0]);
        network.run_until_active(4, 60_000);
    }
}

#[test]
fn a_node_that_restarts_without_join_addresses_is_found_by_its_peers() {
    let mut network = Network::joined(3, 1);
    network.kill(0);
    network.run_for(20_000);
    // Under a new name, it must be at one of their join addresses.
    network.rename(0, "new");
    network.start(0, &[]);
    network.join(1, &[0]);
    network.run_until_active(3, 60_000);
    network.kill(0);
    network.run_for(20_000);
    network.start(0, &[]);
    network.run_until_active(3, 60_000);
}

#[test]
fn a_run_that_ends_before_it_joins_does_not_keep_the_one_before_it_alive() {
    for (has_left, patience_ms) in [(true, 15_000), (false, 90_000)] {
        let mut network = Network::joined(3, 1);
        let leave = |network: &mut Network, index| {
            network.with(index, |node, now, out| {
                node.set_desired(network::desired(false), now, out)
            });
        };
        if has_left {
            leave(&mut network, 2);
        }
        network.run_for(10_000);
        network.kill(2);
        let again = network.add("n2", &[KEY]);
        network.start(again, &[0, 1]);
        network.run_for(500);
        network.kill(again);
        leave(&mut network, 1);
        network.run_until("the leave is over", patience_ms, |network| {
            network.hosts[0].active(network.unix_ms()) == ["n0"]
        });
    }
}

#[test]
fn clusters_with_the_same_node_names_do_not_merge_through_a_reused_address() {
    for unused_ms in [0, 1_500, 10_000] {
        let mut network = Network::joined(3, unused_ms);
        let other = network.add("n0", &[KEY]);
        network.start(other, &[]);
        network.run_for(1_000);
        network.kill(2);
        network.run_for(unused_ms);
        network.rename(2, "n1");
        network.start(2, &[other]);
        network.run_for(30_000);
        for host in &network.hosts {
            assert_eq!(host.active(network.unix_ms()), ["n0", "n1"], "{unused_ms}");
            assert!(!host.has_seen(|event| matches!(event, Event::Died { .. })));
            assert_eq!(host.node.as_ref().unwrap().alive_count(), 1);
        }
    }
}
