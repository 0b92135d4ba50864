//! Tests assignments whose start changes before they have begun.

use super::{HOUR_MS, Shard, current_ms, slots};

#[test]
fn a_start_that_moves_earlier_takes_effect() {
    let mut shard = Shard::new(0);
    let next_ms = current_ms(&shard) + HOUR_MS;
    shard.assign("1h", slots(next_ms + 2 * HOUR_MS, None));
    shard.assign("1h", slots(next_ms, None));
    shard.at_once();
    assert_eq!(shard.scraped(), 0);
    shard.at(next_ms + 1);
    assert_eq!(shard.scraped(), 1);
    assert_eq!(shard.scrapes.figures.slots_missed_late, 0);
}

#[test]
fn a_start_that_moves_earlier_repeats_no_slot() {
    let mut shard = Shard::new(0);
    let current_ms = current_ms(&shard);
    shard.assign("1h", slots(current_ms, None));
    shard.at_once();
    shard.assign("1h", slots(current_ms + 3 * HOUR_MS, None));
    shard.assign("1h", slots(current_ms, None));
    shard.at_once();
    assert_eq!(shard.scraped(), 1);
    shard.at(current_ms + HOUR_MS + 1);
    assert_eq!(shard.scraped(), 2);
}
