//! Tests the takeover of a crashed node's targets: which targets move, and from which scheduled
//! scrape on.

use super::*;

/// A node joins at 10 s and dies at once; the others learn of it at 13 s.
#[test]
fn what_was_to_move_to_a_node_that_died_is_missed_since_then() {
    let (mut a, mut b, mut views) = two_nodes();
    let c = Node::new("c", 0, 3_000);
    let of_a = a.versions();
    let of_b = b.versions();
    let of_c = c.versions();
    let two = views[0].1.clone();
    let three = view(&[("a", &of_a), ("b", &of_b), ("c", &of_c)]);
    views.push((10_000, three.clone()));
    for node in [&mut a, &mut b] {
        node.timeline(views.clone(), 7_000);
    }
    let moved = [&mut a, &mut b].map(|node| {
        let keys = node.messages.drain(..).map(|(key, ..)| key);
        keys.collect::<BTreeSet<u64>>()
    });
    assert!(moved.iter().all(|keys| !keys.is_empty()));

    let aftermath = View::after_deaths(two.clone(), three);
    let views = vec![
        (0, two.clone()),
        (10_000, Arc::new(aftermath)),
        (19_000, two),
    ];
    for (node, moved) in [&mut a, &mut b].into_iter().zip(&moved) {
        node.timeline(views.clone(), 13_000);
        let back: BTreeSet<u64> = node.messages.iter().map(|(key, ..)| *key).collect();
        assert_eq!(back, *moved);
        for slots in node.sent_slots() {
            assert_eq!((slots.from_ms, slots.after_crash), (10_000, true));
            assert_eq!(slots.until, None);
        }
    }
}

/// The survivors learn of a crash at different times, so their own targets must not move.
#[test]
fn a_crash_moves_only_the_crashed_nodes_targets() {
    let (mut a, mut b, mut views) = two_nodes();
    let c = Node::new("c", 0, 3_000);
    let of_a = a.versions();
    let of_b = b.versions();
    let of_c = c.versions();
    let two = views.remove(0).1;
    let three = view(&[("a", &of_a), ("b", &of_b), ("c", &of_c)]);
    for node in [&mut a, &mut b] {
        node.timeline(vec![(0, three.clone())], 5_000);
        node.messages.clear();
    }
    let aftermath = Arc::new(View::after_deaths(two.clone(), three.clone()));
    let views = vec![(0, three.clone()), (10_000, aftermath), (19_000, two)];
    for (node, at_ms) in [(&mut a, 13_000), (&mut b, 13_500)] {
        node.timeline(views.clone(), at_ms);
        let heard = node.messages.iter().map(|(key, message, _)| {
            let slots = &message.as_ref().unwrap().slots;
            assert_eq!((slots.from_ms, slots.after_crash), (10_000, true));
            *key
        });
        let heard: BTreeSet<u64> = heard.collect();
        assert!(!heard.is_empty());
        for (key, (first, _)) in &node.assigned {
            let target = &first.target;
            let before = three.owner_of(target.job, &target.placement_key);
            let expected = if heard.contains(key) { "c" } else { node.name };
            assert_eq!(before, Some(expected));
        }
    }
    assert_eq!(a.assigned.len() + b.assigned.len(), TARGETS);
}
