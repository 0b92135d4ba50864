//! Tests that a node scrapes the targets that a peer has lent it.

use super::*;
use ringscrape_cluster::fitness::unclaimed::Owner;

/// A node that owns all targets, has discovered 10, and borrows the others. Also returns the keys
/// of the borrowed targets.
fn borrower(version: usize) -> (Node, Vec<(u64, String)>) {
    let lender = Node::new("a", 0, 0);
    let mut node = Node::new("b", version, 0);
    node.discover(10, 0);
    node.timeline(vec![(0, view(&[("b", &node.versions())]))], 0);
    let unknown = keys(0)
        .into_iter()
        .filter(|key| !node.assigned.contains_key(key));
    let targets = Vec::from_iter(unknown.map(|key| (key, "j".to_owned())));
    let changes = node
        .jobs
        .add_borrowed(lender.jobs.lend(&targets), u64::MAX, 1);
    node.take(changes, 1);
    node.messages.clear();
    (node, targets)
}

fn give_back(node: &mut Node, targets: &[(u64, String)]) {
    let changes = node
        .jobs
        .drop_borrowed(&Vec::from_iter(targets.iter().map(|target| target.0)), 5);
    node.take(changes, 5);
}

#[test]
fn borrowed_targets_are_scraped_but_not_reported_as_found() {
    let (mut node, targets) = borrower(0);
    assert_eq!(node.assigned.len(), TARGETS);
    assert_eq!(
        node.jobs
            .discovery_summaries()
            .next()
            .unwrap()
            .discovered_count,
        10
    );
    let owners = node
        .jobs
        .owners(&targets, &view(&[("b", &node.versions())]));
    assert_eq!(owners, vec![Owner::NotFound; TARGETS - 10]);
    give_back(&mut node, &targets);
    assert_eq!(node.assigned.len(), 10);
    assert!(node.sent_only_removals(&Ending::Stale));
}

#[test]
fn a_borrowed_target_goes_on_once_it_is_found() {
    let (mut node, targets) = borrower(0);
    node.discover(TARGETS, 2);
    give_back(&mut node, &targets);
    assert_eq!(node.assigned.len(), TARGETS);
    assert!(node.sent_slots().all(|slots| slots.until.is_none()));
}

#[test]
fn a_borrowed_target_is_handed_over_like_any_other() {
    let (mut node, _) = borrower(0);
    let [own, next] = ["b", "c"].map(|name| view(&[(name, &node.versions())]));
    node.timeline(vec![(0, own), (LEAD_MS, next)], 2);
    let ends = Vec::from_iter(
        node.sent_slots()
            .map(|slots| slots.until.clone().unwrap().series),
    );
    assert_eq!(ends, vec![Ending::HandOverTo("c".into()); TARGETS]);
}

#[test]
fn a_borrowed_target_follows_the_settings_of_its_node() {
    let (mut node, targets) = borrower(0);
    node.configure(5, 2);
    node.timeline(vec![(0, view(&[("b", &node.versions())]))], 3);
    assert!(
        node.assigned[&targets[0].0]
            .0
            .target
            .scrape_url()
            .ends_with("/other")
    );
}

#[test]
fn no_target_is_borrowed_without_memory_for_it() {
    let (mut node, targets) = borrower(0);
    let lent = node.jobs.lend(&targets);
    assert_eq!(lent.len(), targets.len());
    give_back(&mut node, &targets);
    assert!(node.jobs.add_borrowed(lent, 1_000, 6).is_empty());
}

#[test]
fn a_target_that_would_get_other_labels_is_not_borrowed() {
    let (node, targets) = borrower(2);
    assert_eq!(node.assigned.len(), 10);
    assert!(node.jobs.loan_states(&targets).iter().all(Option::is_none));
}
