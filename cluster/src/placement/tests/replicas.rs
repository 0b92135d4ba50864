//! Tests that replicas land on different members, with even loads and few moves.

use super::*;
use crate::placement_key::REPLICAS_MAX;
use std::collections::HashSet;

const ZONES: [&str; 4] = ["", "a", "b", "c"];
/// Targets with at least this cost are reported individually.
const HEAVY: u32 = 1_000;

#[derive(Debug, Clone, Copy)]
struct Node {
    number: usize,
    zone: &'static str,
    weight: u32,
    /// The node's budget in samples per second; 0 means unlimited.
    budget: u32,
}

#[derive(Debug, Clone, Copy)]
struct Target {
    place: TargetKey,
    zone: &'static str,
    replicas: u8,
    cost: u32,
}

impl Target {
    fn placements(self) -> impl Iterator<Item = PlacementKey> {
        let zone = ZoneId::new(self.zone);
        Replica::of(self.replicas).map(move |replica| PlacementKey::new(self.place, zone, replica))
    }
}

fn targets(count: u64, zone: &'static str, replicas: u8, cost: u32) -> Vec<Target> {
    let target = |n| Target {
        place: TargetKey::new("job", &format!("{zone}-{replicas}-{cost}-{n}"), []),
        zone,
        replicas,
        cost,
    };
    (0..count).map(target).collect()
}

fn nodes(count: usize) -> Vec<Node> {
    let node = |number| Node {
        number,
        zone: "",
        weight: 1,
        budget: 0,
    };
    (0..count).map(node).collect()
}

/// Builds a target assignment in which the first node reports all costs. With `reports_some`, it
/// lists only half of the expensive replicas individually.
fn view(nodes: &[Node], targets: &[Target], reports_some: bool) -> View {
    let mut reported = Vec::new();
    let mut rest = BTreeMap::<(ZoneId, u8), u32>::new();
    for target in targets {
        for placement in target.placements() {
            let is_reported = !reports_some || (placement.key.0 >> 7) % 2 == 0;
            if target.cost >= HEAVY && is_reported {
                reported.push(heavy_target(placement, target.cost));
            } else {
                *rest
                    .entry((placement.zone, placement.replica.index))
                    .or_default() += target.cost;
            }
        }
    }
    let rest = rest.into_iter();
    reported.extend(rest.map(|((zone, index), sum)| HeavyTarget::rest(zone, index, sum)));
    with_reported(nodes, &reported)
}

/// A target assignment (`View`) in which no member reports costs.
fn plain(nodes: &[Node]) -> View {
    with_reported(nodes, &[])
}

fn with_reported(nodes: &[Node], reported: &[HeavyTarget]) -> View {
    let active = |(place, node): (usize, &Node)| {
        let mut heavy = if place == 0 {
            reported.to_vec()
        } else {
            Vec::new()
        };
        heavy.extend((node.budget > 0).then(|| HeavyTarget::budget(node.budget)));
        member(node.number, node.zone, node.weight, heavy)
    };
    View::new(nodes.iter().enumerate().map(active).collect())
}

fn owners(view: &View, target: Target) -> Vec<Option<&str>> {
    target
        .placements()
        .map(|placement| view.owner_of(JOB, &placement))
        .collect()
}

/// The load of each node.
fn loads(view: &View, targets: &[Target]) -> Vec<f64> {
    let mut loads = vec![0.0; view.members().len()];
    for target in targets {
        for owner in owners(view, *target).into_iter().flatten() {
            let index = view.index_of(owner).unwrap();
            loads[index as usize] += f64::from(target.cost);
        }
    }
    loads
}

/// The highest load, as a multiple of the mean.
fn skew(view: &View, targets: &[Target]) -> f64 {
    let loads = loads(view, targets);
    let mean = loads.iter().sum::<f64>() / loads.len() as f64;
    loads.into_iter().fold(0.0, f64::max) / mean
}

/// The number of replicas that changed owner, as a multiple of the new node's fair share.
fn moved(before: &View, after: &View, targets: &[Target]) -> f64 {
    let mut moved = 0;
    let mut all = 0;
    for target in targets {
        let pairs = owners(before, *target)
            .into_iter()
            .zip(owners(after, *target));
        for (before, after) in pairs {
            moved += u32::from(before != after);
            all += 1;
        }
    }
    f64::from(moved) / f64::from(all) * after.members().len() as f64
}

#[test]
fn loads_are_level() {
    for count in [3, 20] {
        let mut all = targets(count as u64 * 1_000, "", 2, 10);
        all.extend(targets(count as u64 * 500, "", 1, 10));
        let worst = skew(&view(&nodes(count), &all, false), &all);
        assert!(worst <= 1.10, "{count} nodes: {worst}");
        // Add an expensive target with two replicas: its owners get fewer other targets.
        all.extend(targets(1, "", 2, count as u32 * 500));
        let worst = skew(&view(&nodes(count), &all, false), &all);
        assert!(worst <= 1.10, "{count} nodes, a large one: {worst}");
    }
}

#[test]
fn two_nodes_have_all_of_two_replicas_whatever_their_weights() {
    let mut two = nodes(2);
    two[1].weight = 3;
    let all = targets(1_000, "", 2, 10);
    for view in [plain(&two), view(&two, &all, false)] {
        assert_eq!(loads(&view, &all), [10_000.0, 10_000.0]);
    }
    // A node's load limit (`budget`) also applies when targets are replicated.
    two[0].budget = 4_000;
    let [limited, whole] = loads(&view(&two, &all, false), &all)[..] else {
        panic!("two nodes");
    };
    assert!((3_500.0..4_400.0).contains(&limited), "{limited}");
    assert_eq!(whole, 10_000.0);
}

#[test]
fn budgets_hold_where_not_even_one_of_each_has_room() {
    for replicas in 2..=3 {
        let mut all_full = nodes(3);
        for node in &mut all_full {
            node.budget = 1_000;
        }
        let all = targets(1_000, "", replicas, 10);
        for load in loads(&view(&all_full, &all, false), &all) {
            assert!((600.0..1_150.0).contains(&load), "{replicas}: {load}");
        }
    }
}

/// A cost report may date from a time when the job had fewer replicas.
#[test]
fn replicas_stay_apart_despite_outdated_cost_reports() {
    for target in targets(50, "", 3, HEAVY) {
        let reported: Vec<HeavyTarget> = target
            .placements()
            .map(|mut placement| {
                placement.replica.count = placement.replica.index + 1;
                heavy_target(placement, target.cost)
            })
            .collect();
        let view = with_reported(&nodes(3), &reported);
        let owners: HashSet<Option<&str>> = owners(&view, target).into_iter().collect();
        assert_eq!(owners.len(), 3, "{owners:?}");
    }
}

#[test]
fn a_replica_beyond_the_number_of_members_has_no_owner() {
    let target = targets(1, "", 3, 10)[0];
    let placements: Vec<PlacementKey> = target.placements().collect();
    let mut two = nodes(3);
    two[2].weight = 0;
    let view = plain(&two);
    let ring = view.job(JOB).unwrap();
    let by: Vec<PlacedBy> = placements
        .iter()
        .map(|placement| ring.place(placement).by)
        .collect();
    assert_eq!(by, [PlacedBy::Ring, PlacedBy::Ring, PlacedBy::Spare]);
    assert!(ring.is_spare(&placements[2]) && !ring.is_refused(&placements[2]));
    assert!(
        owners(&plain(&nodes(3)), target)
            .iter()
            .all(Option::is_some)
    );
}

/// Without reported costs, a joining node takes at most one replica of a target, and the other
/// replicas stay on nodes that already had the target.
#[test]
fn a_join_moves_what_it_must() {
    for (count, replicas, most) in [(2, 2, 1.4), (3, 2, 1.3), (10, 2, 1.3), (10, 3, 1.4)] {
        let before = plain(&nodes(count));
        let after = plain(&nodes(count + 1));
        let all = targets(4_000, "", replicas, 10);
        let joined = format!("node-{count}");
        for target in &all {
            let had: HashSet<&str> = owners(&before, *target).into_iter().flatten().collect();
            let have: HashSet<&str> = owners(&after, *target).into_iter().flatten().collect();
            let new: Vec<&&str> = have.difference(&had).collect();
            assert!(
                new.is_empty() || *new == [&joined.as_str()],
                "{had:?} {have:?}"
            );
        }
        let parts = moved(&before, &after, &all);
        assert!(parts <= most, "{count} nodes, {replicas} replicas: {parts}");
        let before = view(&nodes(count), &all, false);
        let after = view(&nodes(count + 1), &all, false);
        let parts = moved(&before, &after, &all);
        assert!(
            parts <= 2.0,
            "{count} nodes, {replicas} replicas, level: {parts}"
        );
    }
}

/// Targets that overflowed into another zone stay there when their own zone's last member dies.
#[test]
fn overflow_targets_stay_put_when_their_zone_dies() {
    let mut all_nodes = nodes(6);
    for node in &mut all_nodes {
        node.zone = if node.number == 0 { "a" } else { "b" };
    }
    let all = targets(2_000, "a", 1, 10);
    let before = Arc::new(view(&all_nodes, &all, false));
    let [one_died, then_the_zone] = [vec![5], vec![0, 5]].map(|dead| {
        let is_living = |(number, _): &(usize, _)| !dead.contains(number);
        let living = before.members().iter().enumerate().filter(is_living);
        let anew = View::new(living.map(|(_, member)| member.clone()).collect());
        View::after_deaths(Arc::new(anew), before.clone())
    });
    let mut kept = 0;
    for target in &all {
        let had = owners(&one_died, *target)[0];
        if had != Some("node-0") {
            assert_eq!(owners(&then_the_zone, *target)[0], had);
            kept += 1;
        }
    }
    assert!(kept > 1_000, "{kept} were elsewhere");
}

/// Random nodes and targets. With `has_budgets`, some nodes have a budget.
fn fleet(has_budgets: bool) -> impl Strategy<Value = (Vec<Node>, Vec<Target>)> {
    let members = (0usize..4, 0u32..3, prop::option::of(500u32..30_000));
    let giants = (0usize..4, HEAVY..20_000, 1u8..=REPLICAS_MAX);
    let parts = (
        prop::collection::vec(members, 1..9),
        prop::collection::vec((0u64..150, 1u8..=4), 4),
        prop::collection::vec(giants, 0..6),
    );
    parts.prop_map(move |(members, counts, giants)| {
        let node = |(number, (zone, weight, budget)): (usize, (usize, u32, Option<u32>))| Node {
            number,
            zone: ZONES[zone],
            weight,
            budget: if has_budgets { budget.unwrap_or(0) } else { 0 },
        };
        let mut all = Vec::new();
        for (zone, (count, replicas)) in ZONES.into_iter().zip(counts) {
            all.extend(targets(count, zone, replicas, 10));
            all.extend(targets(20, zone, 1, 10));
        }
        for (zone, cost, replicas) in giants {
            all.extend(targets(1, ZONES[zone], replicas, cost));
        }
        (members.into_iter().enumerate().map(node).collect(), all)
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn no_member_has_two_of_a_target(
        (has_budgets, (nodes, all)) in any::<bool>().prop_flat_map(|has| (Just(has), fleet(has))),
        reports_some: bool,
        turn: usize,
    ) {
        let with_weight = nodes.iter().filter(|node| node.weight > 0).count();
        let mut turned = nodes.clone();
        turned.rotate_left(turn % nodes.len());
        let by_cost = view(&nodes, &all, reports_some);
        let again = View::new({
            let mut members = by_cost.members().to_vec();
            members.rotate_left(turn % nodes.len());
            members
        });
        for target in &all {
            for (view, same) in [(&by_cost, &again), (&plain(&nodes), &plain(&turned))] {
                let found = owners(view, *target);
                prop_assert_eq!(&found, &owners(same, *target));
                let owned: Vec<&str> = found.iter().flatten().copied().collect();
                let unique: HashSet<&str> = owned.iter().copied().collect();
                prop_assert_eq!(unique.len(), owned.len(), "{:?}: {:?}", target, found);
                let possible = with_weight.min(target.replicas.into());
                if has_budgets {
                    prop_assert!(owned.len() <= possible);
                } else {
                    prop_assert!(found[..possible].iter().all(Option::is_some), "{:?}", found);
                    prop_assert!(found[possible..].iter().all(Option::is_none), "{:?}", found);
                }
            }
        }
    }

    /// Right after a crash, survivors keep their targets regardless of costs and load limits.
    /// Without load limits, further crashes move no target between survivors either.
    #[test]
    fn a_death_moves_only_what_the_dead_had(
        (has_budgets, (nodes, all)) in any::<bool>().prop_flat_map(|has| (Just(has), fleet(has))),
        // The round in which each member dies, if any.
        deaths in prop::collection::vec(prop::option::weighted(0.5, 0..2), 9),
        reports_costs: bool,
    ) {
        let before = if reports_costs { view(&nodes, &all, false) } else { plain(&nodes) };
        let before = Arc::new(before);
        let [(anew, after), (_, then)] = [0, 1].map(|round| {
            let of_all = before.members().iter().zip(&deaths);
            let living = of_all.filter(|(_, death)| death.is_none_or(|death| death > round));
            let anew = Arc::new(View::new(living.map(|(member, _)| member.clone()).collect()));
            (anew.clone(), View::after_deaths(anew, before.clone()))
        });
        let with_weight = after.members().iter().filter(|active| active.stage.weight > 0).count();
        for target in &all {
            let [had, have, will] = [&*before, &after, &*anew].map(|view| owners(view, *target));
            let owned: Vec<&str> = have.iter().flatten().copied().collect();
            let unique: HashSet<&str> = owned.iter().copied().collect();
            prop_assert_eq!(unique.len(), owned.len(), "{:?}: {:?}", target, have);
            if with_weight < target.replicas.into() && target.replicas > 1 {
                prop_assert_eq!(have, will);
                continue;
            }
            for index in 0..had.len() {
                let kept = had[index].filter(|owner| after.index_of(owner).is_some());
                if kept.is_some() {
                    prop_assert_eq!(have[index], kept);
                } else if !has_budgets {
                    prop_assert_eq!(have[index].is_some(), will[index].is_some());
                }
            }
            // With load limits, a different replica may be left without an owner, so compare only
            // how many have one.
            let count = |owners: &[Option<&str>]| owners.iter().flatten().count();
            prop_assert!(count(&have) >= count(&will), "{:?}: {:?}, {:?}", target, have, will);
            if !reports_costs && !has_budgets && have.len() == 1 {
                // No replica changes its owner again later.
                prop_assert_eq!(&have, &will);
            }
            let still = have[0].filter(|owner| then.index_of(owner).is_some());
            if have.len() == 1 && !has_budgets && still.is_some() {
                prop_assert_eq!(owners(&then, *target)[0], still);
            }
        }
    }

    /// Without reported costs, a target's first replica has the owner that the target would have
    /// without replication.
    #[test]
    fn the_first_is_where_a_target_alone_would_be(
        members in prop::collection::vec((0usize..4, 0u32..3), 1..9),
        replicas in 1u8..=REPLICAS_MAX,
    ) {
        let node = |(number, (zone, weight)): (usize, (usize, u32))| Node {
            number,
            zone: ZONES[zone],
            weight,
            budget: 0,
        };
        let nodes: Vec<Node> = members.into_iter().enumerate().map(node).collect();
        let view = plain(&nodes);
        for target in targets(100, "a", replicas, 10) {
            let alone = Target { replicas: 1, ..target };
            prop_assert_eq!(owners(&view, target)[0], owners(&view, alone)[0]);
        }
    }
}
