//! Tests the assignments when a cluster changes its kind of target keys.

use super::*;
use ringscrape_cluster::slot::GRID_MS_MAX;
use ringscrape_cluster::{Slots, TargetKey};
use ringscrape_target::CompactTarget;

/// The argument of `config` with which a target's key depends on the kind of key.
const OTHER_PATH: usize = 5;
/// The argument of `config` with which a target's key is the same for both kinds, but differs from
/// the key that determines its scrape times.
const LABELLED_REPLICA: usize = 6;
const INTERVAL_MS: i64 = 60_000;

fn set_identity(node: &mut Node, identity: Identity, now_ms: i64) -> Vec<JobVersion> {
    node.jobs.set_key_kind(identity, now_ms);
    node.versions()
}

/// For each target, the times of its scrapes in the two intervals before and after `at_ms`, when
/// the keys change from the first kind to the second.
fn scrape_times(job: usize, [before, after]: [Identity; 2], at_ms: i64) -> BTreeMap<u64, Vec<i64>> {
    let mut node = Node::new("a", job, 1_000);
    let old = view(&[("a", &set_identity(&mut node, before, 1_000))]);
    node.timeline(vec![(0, old.clone())], 2_000);
    let new = view(&[("a", &set_identity(&mut node, after, at_ms - LEAD_MS))]);
    node.timeline(vec![(0, old), (at_ms, new)], at_ms - LEAD_MS);
    let mut times = BTreeMap::<u64, Vec<i64>>::new();
    for (key, (assignment, _)) in &node.assigned {
        let slots = assignment.target.slots();
        let first = slots.number_from(at_ms - 2 * INTERVAL_MS);
        let all = (first..first + 4).map(|number| slots.time_ms(number));
        let of_target = times.entry(assignment.target.common_key.0).or_default();
        of_target.extend(all.filter(|slot_ms| !node.scrapes(*key, *slot_ms).is_empty()));
        of_target.sort_unstable();
    }
    times
}

#[test]
fn no_slot_is_missed_or_doubled_wherever_the_change_falls() {
    let kinds = [Identity::UrlAndLabels, Identity::Labels];
    for kinds in [kinds, [kinds[1], kinds[0]]] {
        let mut shifted = 0;
        for at_ms in (10 * INTERVAL_MS..11 * INTERVAL_MS).step_by(230) {
            let times = scrape_times(OTHER_PATH, kinds, at_ms);
            assert_eq!(times.len(), TARGETS);
            for times in times.values() {
                assert!(times.len() >= 3, "{times:?}");
                for pair in times.windows(2) {
                    let off_ms = (pair[1] - pair[0]).abs_diff(INTERVAL_MS);
                    assert!(off_ms < GRID_MS_MAX, "{kinds:?} at {at_ms}: {times:?}");
                    shifted += usize::from(off_ms > 0);
                }
            }
        }
        assert!(shifted > 0);
    }
}

#[test]
fn a_boundary_is_not_shifted_once_another_node_changes_the_kind_before_it() {
    let mut node = Node::new("b", OTHER_PATH, 1_000);
    let at_ms = 10 * INTERVAL_MS;
    let old = view(&[("b", &set_identity(&mut node, Identity::UrlAndLabels, 1_000))]);
    node.timeline(vec![(0, old.clone())], 2_000);
    let jobs = set_identity(&mut node, Identity::Labels, at_ms - LEAD_MS);
    let [of_peer, own] = ["a", "b"].map(|name| view(&[(name, &jobs)]));
    let starts = |node: &Node| {
        let all = node.assigned.values().map(|(first, _)| first.slots.from_ms);
        BTreeSet::from_iter(all.filter(|from_ms| *from_ms > at_ms - LEAD_MS))
    };
    node.timeline(
        vec![(0, old.clone()), (at_ms, own.clone())],
        at_ms - LEAD_MS,
    );
    assert!(starts(&node).first() < Some(&at_ms));
    let views = vec![(0, old), (at_ms - 500, of_peer), (at_ms, own)];
    node.timeline(views, at_ms - LEAD_MS);
    assert_eq!(starts(&node), [at_ms].into());
}

/// Node `a` owns the targets from the change on, until `b` gets them half an interval later.
#[test]
fn the_next_owner_is_the_one_that_scrapes_first_after_the_change() {
    let kinds = [Identity::UrlAndLabels, Identity::Labels];
    for [before, after] in [kinds, [kinds[1], kinds[0]]] {
        let mut node = Node::new("c", OTHER_PATH, 1_000);
        let old = view(&[("c", &set_identity(&mut node, before, 1_000))]);
        node.timeline(vec![(0, old.clone())], 2_000);
        let old_slots = |target: &Arc<CompactTarget>| (target.common_key.0, target.slots());
        let old_slots = BTreeMap::from_iter(node.jobs.targets().iter().map(old_slots));
        let jobs = set_identity(&mut node, after, 3_000);
        for target in node.jobs.targets().iter() {
            let next_owner = |last_ms, change_ms| {
                let views = vec![
                    (0, old.clone()),
                    (change_ms, view(&[("a", &jobs)])),
                    (change_ms + INTERVAL_MS / 2, view(&[("b", &jobs)])),
                ];
                let timeline = Timeline::new("c".into(), views);
                let key = [(target.key.0, "j".to_owned())];
                let owners = node
                    .jobs
                    .next_owners(&key, [last_ms].into_iter(), &timeline);
                owners[0].unwrap().to_owned()
            };
            let old_ms = old_slots[&target.common_key.0].next_ms(10 * INTERVAL_MS);
            let by_url = Slots::new(target.common_key, INTERVAL_MS as u64).next_ms(old_ms);
            // A change at that time gives the slot to `a`, and a later one leaves it to `c`.
            assert_eq!(next_owner(old_ms - INTERVAL_MS, by_url), "a");
            assert_eq!(next_owner(by_url - 1, by_url), "a");
            assert_eq!(next_owner(old_ms, by_url + 1), "b");
            assert_eq!(next_owner(by_url, by_url + 1), "b");
        }
    }
}

#[test]
fn a_replica_keeps_its_slots() {
    let kinds = [Identity::UrlAndLabels, Identity::Labels];
    for kinds in [kinds, [kinds[1], kinds[0]]] {
        let times = scrape_times(LABELLED_REPLICA, kinds, 10 * INTERVAL_MS);
        assert_eq!(times.len(), TARGETS);
        for (common_key, times) in times {
            let slots = Slots::new(TargetKey(common_key), INTERVAL_MS as u64);
            let first = slots.number_from(8 * INTERVAL_MS);
            assert_eq!(times, [0, 1, 2, 3].map(|more| slots.time_ms(first + more)));
        }
    }
}
