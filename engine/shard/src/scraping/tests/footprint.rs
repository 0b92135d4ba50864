//! Tests how much a shard keeps of a target before and between its scrapes.

use super::{HOUR_MS, Shard, assignment, current_ms, slots};
use crate::targets::TargetEntry;

#[test]
fn a_target_takes_little_memory_before_its_first_scrape() {
    let mut shard = Shard::new(0);
    let mut waiting = assignment("1h", slots(current_ms(&shard) + 2 * HOUR_MS, None));
    waiting.forced_error = None;
    for _ in 0..2 {
        let (index, _) = shard
            .scrapes
            .targets
            .add(waiting.clone(), shard.start.unix_ns / 1_000_000);
        shard.scrapes.schedule(index);
        shard.at_once();
    }
    assert!(!shard.entry().has_activity());
    assert!(size_of::<TargetEntry>() <= 88);
    assert!(size_of_val(&**shard.entry()) <= 200);
}

#[test]
fn a_small_target_gives_up_its_labels_between_scrapes_and_stays_the_same_in_the_wal() {
    let mut shard = Shard::new(0);
    let current_ms = current_ms(&shard);
    shard.assign("1h", slots(current_ms, None));
    let before = shard.scrapes.targets[0].state().target().clone();
    shard.at(current_ms + HOUR_MS + 1);
    assert!(shard.scraped() > 0 && !before.labels.is_empty());
    assert!(
        shard
            .entry()
            .known_state()
            .unwrap()
            .target()
            .labels
            .is_empty()
    );
    assert_eq!(*shard.scrapes.targets[0].state().target(), before);
}
