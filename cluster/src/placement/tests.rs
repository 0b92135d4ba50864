//! Tests that placement by cost, budget and zone is even, stable and the same on all nodes.

mod replicas;

use crate::fixtures::{JOB, active, heavy_target, job};
use crate::key::TargetKey;
use crate::member::{HeavyTarget, JobId, ZoneId};
use crate::placement_key::{PlacementKey, Replica};
use crate::view::{Active, PlacedBy, View, ZoneFit};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::Arc;

const NODES: usize = 50;

/// Targets with heavy-tailed costs: a few of them make up much of the total.
fn targets(count: u64, seed: u64) -> Vec<(TargetKey, u32)> {
    let target = |n: u64| {
        let key = TargetKey::new("job", &format!("{seed}-{n}"), []);
        let unit = (key.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 11) as f64 / (1u64 << 53) as f64;
        let cost = 50.0 * (1.0 - unit).powf(-1.0 / 1.5);
        (key, cost.min(50_000.0) as u32)
    };
    (0..count).map(target).collect()
}

fn member(node: usize, zone: &str, weight: u32, heavy: Vec<HeavyTarget>) -> Active {
    active(&format!("node-{node}"), zone, weight, heavy)
}

/// A target assignment (`View`) in which targets that cost more than 1/300 of a node's share are
/// reported individually, as heavy.
fn view(nodes: &[usize], targets: &[(TargetKey, u32)], weight: impl Fn(usize) -> u32) -> View {
    let total: u64 = targets.iter().map(|(_, cost)| u64::from(*cost)).sum();
    let least = total / NODES as u64 / 300;
    let mut heavy = vec![Vec::new(); nodes.len()];
    for (n, (key, cost)) in targets.iter().enumerate() {
        if u64::from(*cost) > least {
            heavy[n % nodes.len()].push(heavy_target(PlacementKey::plain(*key), *cost));
        }
    }
    let listed: u64 = heavy
        .iter()
        .flatten()
        .map(|t| u64::from(t.samples_per_s))
        .sum();
    let rest = (total - listed) as u32;
    let active = |(node, mut heavy): (&usize, Vec<HeavyTarget>)| {
        heavy.push(HeavyTarget::rest(ZoneId::NONE, 0, rest));
        member(*node, "", weight(*node), heavy)
    };
    View::new(nodes.iter().zip(heavy).map(active).collect())
}

/// The highest load per weight, as a multiple of the mean.
fn skew(view: &View, targets: &[(TargetKey, u32)]) -> f64 {
    let mut loads = vec![0.0; view.members().len()];
    for (key, cost) in targets {
        let owner = view.job(JOB).unwrap().owner_index(*key).unwrap();
        loads[owner as usize] += f64::from(*cost);
    }
    let weights = view.members().iter().map(|m| f64::from(m.stage.weight));
    let mean = loads.iter().sum::<f64>() / weights.clone().sum::<f64>();
    let by_weight = loads
        .iter()
        .zip(weights)
        .map(|(load, weight)| load / weight);
    by_weight.fold(0.0, f64::max) / mean
}

#[test]
fn costs_with_a_heavy_tail_are_level() {
    let nodes: Vec<usize> = (0..NODES).collect();
    let targets = targets(100_000, 1);
    let worst = skew(&view(&nodes, &targets, |_| 1), &targets);
    assert!(worst <= 1.10, "{worst}");
    let worst = skew(
        &view(&nodes, &targets, |node| 1 + node as u32 % 3),
        &targets,
    );
    assert!(worst <= 1.10, "{worst}");
}

#[test]
fn the_owner_of_a_huge_target_gets_fewer_others() {
    let mut targets: Vec<_> = targets(2_000, 2)
        .into_iter()
        .map(|(key, _)| (key, 500))
        .collect();
    targets.push((TargetKey(77), 200_000));
    let worst = skew(&view(&[0, 1, 2], &targets, |_| 1), &targets);
    assert!(worst <= 1.10, "{worst}");
    // A target that costs more than a fair share is the only one on its owner.
    targets.push((TargetKey(78), 3_000_000));
    let view = view(&[0, 1, 2], &targets, |_| 1);
    let of_huge = view.owner(JOB, TargetKey(78)).unwrap();
    let other = targets
        .iter()
        .filter(|(key, _)| view.owner(JOB, *key) == Some(of_huge));
    assert_eq!(other.count(), 1);
}

#[test]
fn a_join_moves_little() {
    let targets = targets(100_000, 3);
    let before: Vec<usize> = (0..NODES).collect();
    let after: Vec<usize> = (0..=NODES).collect();
    let before = view(&before, &targets, |_| 1);
    let after = view(&after, &targets, |_| 1);
    let moved = targets
        .iter()
        .filter(|(key, _)| before.owner(JOB, *key) != after.owner(JOB, *key));
    let parts = moved.count() as f64 / targets.len() as f64 * (NODES + 1) as f64;
    assert!(parts < 4.0, "moved {parts} of what the new node needs");
}

/// A test target with a preferred zone.
#[derive(Debug, Clone, Copy)]
struct Zoned {
    key: TargetKey,
    zone: &'static str,
    cost: u32,
}

/// A target assignment (`View`) for members given as `(zone, budget)`, where 0 means no load limit.
/// The first member reports all costs, and lists targets that cost at least `least` individually.
fn zoned_view(members: &[(&str, u32)], targets: &[Zoned], least: u32) -> View {
    let mut reported = Vec::new();
    let mut rest = BTreeMap::<ZoneId, u32>::new();
    for target in targets {
        let zone = ZoneId::new(target.zone);
        match target.cost >= least {
            true => reported.push(heavy_target(placement(target), target.cost)),
            false => *rest.entry(zone).or_default() += target.cost,
        }
    }
    reported.extend(
        rest.into_iter()
            .map(|(zone, sum)| HeavyTarget::rest(zone, 0, sum)),
    );
    let active = |(node, (zone, budget)): (usize, &(&str, u32))| {
        let mut heavy = if node == 0 {
            reported.clone()
        } else {
            Vec::new()
        };
        heavy.extend((*budget > 0).then(|| HeavyTarget::budget(*budget)));
        member(node, zone, 1, heavy)
    };
    View::new(members.iter().enumerate().map(active).collect())
}

fn placement(target: &Zoned) -> PlacementKey {
    PlacementKey::new(target.key, ZoneId::new(target.zone), Replica::ONLY)
}

fn zoned(count: u64, zone: &'static str, cost: u32) -> Vec<Zoned> {
    let key = |n| TargetKey::new("job", &format!("{zone}-{n}"), []);
    let target = |n| Zoned {
        key: key(n),
        zone,
        cost,
    };
    (0..count).map(target).collect()
}

/// The load of each member, and the total cost of the refused targets.
fn loads(view: &View, targets: &[Zoned]) -> (Vec<f64>, f64) {
    let mut loads = vec![0.0; view.members().len()];
    let mut refused = 0.0;
    let ring = view.job(JOB).unwrap();
    for target in targets {
        let place = ring.place(&placement(target));
        match place.owner {
            Some(owner) => loads[owner as usize] += f64::from(target.cost),
            None => {
                assert_eq!(place.by, PlacedBy::Budget);
                refused += f64::from(target.cost);
            }
        }
    }
    (loads, refused)
}

#[test]
fn equal_costs_are_leveller_than_on_the_ring_and_a_join_moves_little() {
    for nodes in [3, 50] {
        let targets = zoned(nodes as u64 * 1_000, "", 10);
        let of = |count: usize| zoned_view(&vec![("", 0); count], &targets, 1_000);
        let before = of(nodes);
        let after = of(nodes + 1);
        let (level, _) = loads(&before, &targets);
        let worst = level.iter().copied().fold(0.0, f64::max) / 10_000.0;
        assert!(worst <= 1.10, "{worst}");
        let owner = |view: &View, target: &Zoned| view.owner(JOB, target.key).map(str::to_owned);
        let moved = targets
            .iter()
            .filter(|t| owner(&before, t) != owner(&after, t));
        let parts = moved.count() as f64 / targets.len() as f64 * (nodes + 1) as f64;
        assert!(parts < 2.0, "moved {parts} of what the new node needs");
    }
}

#[test]
fn a_zone_scrapes_its_own_until_it_is_full() {
    let members = [("a", 0), ("a", 0), ("b", 0), ("b", 0)];
    let mut targets = zoned(4_000, "a", 10);
    targets.extend(zoned(3_000, "b", 10));
    targets.extend(zoned(3_000, "", 10));
    let view = zoned_view(&members, &targets, 1_000);
    let ring = view.job(JOB).unwrap();
    for target in targets.iter().filter(|target| !target.zone.is_empty()) {
        let place = ring.place(&placement(target));
        assert_eq!(place.zone, ZoneFit::Own);
        assert_eq!(
            &*view.members()[place.owner.unwrap() as usize].zone,
            target.zone
        );
    }
    let (level, _) = loads(&view, &targets);
    assert!(
        level.iter().all(|load| (load / 25_000.0 - 1.0).abs() < 0.1),
        "{level:?}"
    );

    // With 90 % of the targets in one zone, its members reach 1.5 times the mean load.
    let mut targets = zoned(9_000, "a", 10);
    targets.extend(zoned(1_000, "b", 10));
    targets.extend(zoned(10, "c", 10));
    let view = zoned_view(&members, &targets, 1_000);
    let (level, _) = loads(&view, &targets);
    for (load, expected) in level.iter().zip([37_500.0, 37_500.0, 12_500.0, 12_500.0]) {
        assert!((load / expected - 1.0).abs() < 0.1, "{level:?}");
    }
    let fit = |target: &Zoned| {
        let place = view.job(JOB).unwrap().place(&placement(target));
        place.zone
    };
    assert!(
        targets[..9_000]
            .iter()
            .any(|target| fit(target) == ZoneFit::Full)
    );
    assert_eq!(fit(&targets[10_000]), ZoneFit::Empty);
}

#[test]
fn the_targets_of_a_dead_zone_spread_over_all_members() {
    let mut members = [("a", 0); 9];
    members[4..8].fill(("b", 0));
    members[8] = ("c", 0);
    let mut targets = zoned(4_000, "a", 10);
    targets.extend(zoned(4_000, "b", 10));
    targets.extend(zoned(200, "c", 10));
    targets.extend(zoned(500, "", 10));
    let former = Arc::new(zoned_view(&members, &targets, 1_000));
    let anew = Arc::new(View::new(former.members()[4..].to_vec()));
    let (loads, _) = loads(&View::after_deaths(anew, former), &targets);
    let level = 87_000.0 / 5.0;
    assert!(
        loads.iter().all(|load| *load < 1.25 * level),
        "{loads:?}, level would be {level}"
    );
}

#[test]
fn heavy_targets_stay_in_their_zone_too() {
    let members = [("a", 0), ("b", 0), ("b", 0)];
    let mut targets = zoned(1_000, "", 30);
    targets.extend(zoned(4, "b", 2_000));
    let view = zoned_view(&members, &targets, 1_000);
    let in_b = |target: &&Zoned| {
        let owner = view.owner_of(JOB, &placement(target));
        owner != Some("node-0")
    };
    assert_eq!(targets[1_000..].iter().filter(in_b).count(), 4);
    // A target that costs more than a fair share still stays in its zone.
    targets.extend(zoned(1, "a", 90_000));
    let view = zoned_view(&members, &targets, 1_000);
    assert_eq!(
        view.owner_of(JOB, &placement(&targets[1_004])),
        Some("node-0")
    );
}

#[test]
fn without_costs_zones_keep_their_own_and_nothing_is_refused() {
    let targets = zoned(1_000, "b", 10);
    let view = zoned_view(&[("a", 5), ("b", 5), ("", 5)], &[], 1);
    let mut owners = targets.iter().map(|t| view.owner_of(JOB, &placement(t)));
    assert!(owners.all(|owner| owner == Some("node-1")));
    assert_eq!(
        view.job(JOB)
            .unwrap()
            .place(&PlacementKey::plain(TargetKey(1)))
            .by,
        PlacedBy::Ring
    );
}

#[test]
fn a_join_moves_no_target_out_of_a_zone_that_has_room() {
    let targets = [zoned(5_000, "a", 10), zoned(5_000, "b", 10)].concat();
    let before = [("a", 0), ("a", 0), ("b", 0), ("b", 0)];
    let after = [("a", 0), ("a", 0), ("b", 0), ("b", 0), ("b", 0)];
    let before = zoned_view(&before, &targets, 1_000);
    let after = zoned_view(&after, &targets, 1_000);
    let moved = |targets: &[Zoned]| {
        let owner = |view: &View, target: &Zoned| {
            let owner = view.owner_of(JOB, &placement(target));
            owner.map(str::to_owned)
        };
        let moved = targets
            .iter()
            .filter(|t| owner(&before, t) != owner(&after, t));
        moved.count()
    };
    assert_eq!(moved(&targets[..5_000]), 0);
    // The new member's share is a third of its zone's targets.
    let of_b = moved(&targets[5_000..]);
    assert!((1_500..4 * 1_667).contains(&of_b), "{of_b}");
}

#[test]
fn what_is_above_all_budgets_is_refused() {
    let mut targets = zoned(10_000, "", 10);
    targets.extend(zoned(1, "x", 50_000));
    let view = zoned_view(&[("", 40_000), ("", 40_000), ("", 60_000)], &targets, 1_000);
    // The large target would fit the largest budget, but only in place of a thousand others.
    assert_eq!(loads(&view, &targets).1, 50_000.0);
    let view = zoned_view(&[("", 30_000), ("", 40_000)], &targets, 1_000);
    let (loads, refused) = loads(&view, &targets);
    assert!(loads.iter().sum::<f64>() + refused == 150_000.0);
    for (load, budget) in loads.iter().zip([30_000.0, 40_000.0]) {
        assert!((0.9..1.04).contains(&(load / budget)), "{loads:?}");
    }
    let huge = targets[10_000];
    let place = view.job(JOB).unwrap().place(&placement(&huge));
    assert_eq!((place.owner, place.by), (None, PlacedBy::Budget));
}

proptest! {
    #[test]
    fn any_table_has_one_meaning_and_no_budget_is_exceeded(
        members in prop::collection::vec((0usize..4, prop::option::of(1_000u32..60_000)), 1..7),
        counts in prop::collection::vec(0u64..1_500, 4),
        giants in prop::collection::vec((0usize..4, 1_000u32..50_000), 0..6),
        seed: u64,
    ) {
        const ZONES: [&str; 4] = ["", "a", "b", "c"];
        let members: Vec<(&str, u32)> =
            members.into_iter().map(|(zone, most)| (ZONES[zone], most.unwrap_or(0))).collect();
        let mut targets = Vec::new();
        for (zone, count) in ZONES.into_iter().zip(&counts) {
            targets.extend(zoned(*count, zone, 10));
        }
        for (number, (zone, cost)) in giants.into_iter().enumerate() {
            let key = TargetKey(seed.wrapping_mul(number as u64 * 2 + 3));
            targets.push(Zoned { key, zone: ZONES[zone], cost });
        }
        let view = zoned_view(&members, &targets, 1_000);
        let (loads, refused) = loads(&view, &targets);
        let sum: f64 = targets.iter().map(|target| f64::from(target.cost)).sum();
        prop_assert!((loads.iter().sum::<f64>() + refused - sum).abs() < 1e-6);
        // Targets are assigned in ranges of the ring that hold varying numbers of them, so allow
        // three standard deviations plus a few targets.
        for (load, (_, budget)) in loads.iter().zip(&members).filter(|(_, m)| m.1 > 0) {
            let most = f64::from(*budget);
            let spread = 3.0 * (most * 10.0).sqrt() + 50.0;
            prop_assert!(*load <= most * 1.02 + spread, "{load} of {budget}");
        }
        if members.iter().any(|(_, budget)| *budget == 0) {
            prop_assert_eq!(refused, 0.0);
        }
        // The result does not depend on the order of the members.
        let mut shuffled = view.members().to_vec();
        shuffled.rotate_left(seed as usize % members.len());
        let again = View::new(shuffled);
        for target in &targets {
            let placement = placement(target);
            prop_assert_eq!(view.owner_of(JOB, &placement), again.owner_of(JOB, &placement));
        }
    }
}

#[test]
fn a_job_that_few_members_have_is_not_refused_as_if_all_were_theirs() {
    let of_few = JobId(10);
    let members = (0..10).map(|node| {
        let heavy = vec![
            HeavyTarget::rest(ZoneId::NONE, 0, 1_000_000),
            HeavyTarget::budget(120_000),
        ];
        let mut member = member(node, "", 1, heavy);
        if node < 2 {
            member.stage.jobs = [JOB, of_few].map(job).into();
        }
        member
    });
    let view = View::new(members.collect());
    for (key, _) in targets(2_000, 1) {
        assert!(view.owner(JOB, key).is_some());
        let owner = view.owner(of_few, key);
        assert!(matches!(owner, Some("node-0" | "node-1")), "{owner:?}");
    }
}

#[test]
fn a_full_cluster_gives_up_its_heaviest_target_unless_an_older_member_would_disagree() {
    let mut targets = zoned(1_500, "", 10);
    targets[0].cost = 9_000;
    targets[1].cost = 2_000;
    let refused = |budget| loads(&zoned_view(&[("", budget); 2], &targets, 1_000), &targets).1;
    assert_eq!(
        [14_000, 10_000, 8_000].map(refused),
        [0.0, 9_000.0, 11_000.0]
    );

    let mut members = zoned_view(&[("", 10_000); 2], &targets, 1_000)
        .members()
        .to_vec();
    members[1].stage.heavy = [HeavyTarget {
        key: 0,
        ..HeavyTarget::budget(10_000)
    }]
    .into();
    assert!(View::new(members).owner(JOB, targets[0].key).is_some());
}
