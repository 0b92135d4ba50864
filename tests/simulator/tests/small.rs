//! Simulates small clusters under random changes and faults, and checks that the cluster's
//! guarantees hold and that runs are deterministic.
//!
//! A failure names its seed. The simulator binary prints a command to replay a failed run.

use ringscrape_simulator::time::{MILLI, SECOND};
use ringscrape_simulator::{Links, Measurements, Round, Shape, Simulation};

fn run(shape: Shape) -> Measurements {
    match Simulation::new(shape).run(|_, _| {}) {
        Ok(measurements) => measurements,
        Err(breach) => panic!("{breach}"),
    }
}

fn with_rounds(seed: u64, nodes: usize, rounds: &[Round]) -> Shape {
    Shape {
        rounds: rounds.to_vec(),
        ..Shape::small(seed, nodes)
    }
}

#[test]
fn a_seed_decides_everything() {
    let shape = |seed| {
        let rounds = [Round::Planned { changes: 3 }, Round::Chaos { faults: 10 }];
        with_rounds(seed, 5, &rounds)
    };
    let first = run(shape(1));
    assert_eq!(first.trace, run(shape(1)).trace);
    assert_ne!(first.trace, run(shape(2)).trace);
    assert!(first.slots() > 3_000, "{first}");
}

/// Changes members, weights and settings on a network that loses, duplicates and delays packets and
/// breaks streams, with clocks up to two seconds apart.
#[test]
fn planned_changes_miss_and_double_nothing() {
    for seed in 0..12 {
        let rounds = [Round::Planned { changes: 6 }; 2];
        let nodes = 5 + seed as usize % 3;
        let shape = Shape {
            links: Links::poor(),
            skew_ms: 1_000,
            start_gap: 700 * MILLI,
            ..with_rounds(seed, nodes, &rounds)
        };
        let measurements = run(shape);
        assert_eq!(measurements.missed_and_doubled(), (0, 0), "{measurements}");
        assert!(measurements.slots() > 3_000, "{measurements}");
    }
}

#[test]
fn a_crash_costs_only_what_was_not_noticed_yet() {
    for seed in 0..10 {
        let rounds = [
            Round::Crash { nodes: 1 },
            Round::QuickRestart,
            Round::Crash { nodes: 2 },
        ];
        let measurements = run(with_rounds(seed, 6, &rounds));
        let (_, longest) = measurements.takeovers.middle_and_longest().unwrap();
        assert!(longest < 4 * SECOND, "{measurements}");
    }
}

/// When targets are placed by their sample rates, a crash also changes the best placement of the
/// surviving nodes' targets. Those nodes learn of the crash at different times, yet none of their
/// own scrapes may be missed or doubled.
#[test]
fn a_crash_costs_the_others_nothing_when_loads_are_level() {
    for seed in 0..10 {
        let rounds = [
            Round::Costs,
            Round::Crash { nodes: 1 },
            Round::Crash { nodes: 2 },
            Round::Standstill { for_ms: 4_000 },
            Round::QuickRestart,
            Round::Crash { nodes: 1 },
        ];
        let shape = Shape {
            followed: 2_000,
            ..with_rounds(seed, 6, &rounds)
        };
        run(shape);
    }
}

#[test]
fn a_node_that_stood_still_scrapes_nothing_of_others() {
    for seed in 0..10 {
        let rounds = [1_000, 3_000, 30_000].map(|for_ms| Round::Standstill { for_ms });
        run(with_rounds(seed, 5, &rounds));
    }
}

#[test]
fn all_is_well_again_after_anything() {
    for seed in 0..25 {
        let rounds = [Round::Chaos { faults: 20 }; 2];
        let nodes = 5 + seed as usize % 3;
        let measurements = run(with_rounds(seed, nodes, &rounds));
        let (_, longest) = measurements.agreed.middle_and_longest().unwrap();
        assert!(longest < 60 * SECOND, "{measurements}");
    }
}

#[test]
fn fifty_nodes_change_and_crash() {
    let rounds = [Round::Planned { changes: 4 }, Round::Crash { nodes: 1 }];
    let shape = Shape {
        targets: 50_000,
        ..with_rounds(1, 50, &rounds)
    };
    let measurements = run(shape);
    let bytes_per_s = measurements.datagram_bytes as f64 / (measurements.node_time / SECOND) as f64;
    assert!(bytes_per_s < 10_000.0, "{measurements}");
}

/// All nodes report their targets' sample rates at once, which causes one ownership change per
/// node. The rates are heavy-tailed; the run fails if a node then has more than 1.10 times its fair
/// share of samples.
#[test]
fn load_is_even_by_samples_after_all_report_costs() {
    let shape = Shape {
        targets: 50_000,
        ..with_rounds(3, 40, &[Round::Costs])
    };
    let measurements = run(shape);
    assert_eq!(measurements.costs_told, 40);
    let (samples, _) = measurements.skew.unwrap();
    assert!(samples <= 1.10, "{measurements}");
    assert_eq!(measurements.missed_and_doubled(), (0, 0), "{measurements}");
}

/// While many nodes join in quick succession, their membership tables are never all equal, yet
/// every proposed change is agreed, in a few batches. Once the first node is active, no scrape is
/// missed or doubled.
#[test]
fn many_nodes_join_one_after_another() {
    let shape = Shape {
        targets: 10_000,
        start_gap: 25 * MILLI,
        ..with_rounds(1, 120, &[])
    };
    let measurements = run(shape);
    let (_, longest) = measurements.agreed.middle_and_longest().unwrap();
    assert!(longest < 20 * SECOND, "{measurements}");
    assert_eq!(measurements.missed_and_doubled(), (0, 0), "{measurements}");
    assert!(measurements.slots() > 500, "{measurements}");
}

/// When many nodes start at once, each node's traffic grows only with the size of the membership
/// table.
#[test]
fn many_nodes_join_at_once() {
    let start = |nodes| {
        let shape = Shape {
            targets: 20_000,
            after: SECOND,
            ..with_rounds(2, nodes, &[])
        };
        let measurements = run(shape);
        let (_, longest) = measurements.agreed.middle_and_longest().unwrap();
        assert!(longest < 40 * SECOND, "{measurements}");
        let (_, stream_bytes, node_time) = measurements.start;
        stream_bytes as f64 * longest as f64 / node_time as f64 / nodes as f64
    };
    let few = start(40);
    let many = start(120);
    // Compare the bytes of state exchanges per pair of nodes, which would grow if every node
    // contacted every other.
    assert!(many < few * 2.0, "{few} {many} bytes per node and node");
}
