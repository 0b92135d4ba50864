//! Tests assignments that arrive or change before they have begun.

use super::{Ending, HOUR_MS, Shard, current_ms, move_to, slots};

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
    assert_eq!(shard.scrapes.stats.slots_missed_late, 0);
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

#[test]
fn a_start_that_moves_earlier_during_a_scrape_skips_no_slot() {
    let mut shard = Shard::new(0);
    let next_ms = current_ms(&shard) + HOUR_MS;
    shard.assign("1h", slots(next_ms, None));
    shard.begin_fetch();
    shard.assign("1h", slots(next_ms + 2 * HOUR_MS, None));
    shard.assign("1h", slots(next_ms, None));
    shard.at(shard.now_ms() + 20_000);
    assert_eq!(shard.scraped(), 1, "it has timed out");
    shard.at(next_ms + 1);
    assert_eq!(shard.scraped(), 2);
}

#[test]
fn a_target_that_waits_for_its_start_follows_a_clock_that_is_set_back() {
    for starts in [&[0][..], &[30_000, 0]] {
        let mut shard = Shard::new(0);
        let true_start = shard.start;
        shard.start.unix_ns += 10 * HOUR_MS * 1_000_000;
        shard.scrapes.follow_clock(shard.start);
        shard.at_once();
        shard.assign("1h", slots(current_ms(&shard), None));
        shard.at_once();
        assert_eq!(shard.scraped(), 1);
        shard.assign("1h", slots(shard.now_ms() + 2_000, None));
        shard.start = true_start;
        shard.scrapes.follow_clock(shard.start);
        for after_ms in starts {
            shard.assign("1h", slots(shard.now_ms() + after_ms, None));
        }
        let next_ms = current_ms(&shard) + HOUR_MS;
        shard.at(next_ms + 1);
        assert_eq!(shard.scraped(), 2, "{starts:?}");
        assert_eq!(shard.entry().last_scrape_ms(), Some(next_ms));
    }
}

/// A shard that has not begun a target's last slot, although the target has moved away since.
fn late_shard() -> (Shard, i64) {
    let mut shard = Shard::new(0);
    let last_ms = current_ms(&shard);
    shard.start.unix_ns = (last_ms + 10) * 1_000_000;
    shard.at_once();
    shard.assign("1h", slots(last_ms, Some((last_ms + 5, move_to("b")))));
    (shard, last_ms)
}

#[test]
fn a_last_slot_is_given_up_when_the_next_owners_first_is_nearer() {
    for (late_ms, scraped) in [(HOUR_MS / 2, 1), (HOUR_MS / 2 + 1, 0)] {
        let (mut shard, last_ms) = late_shard();
        shard.at(last_ms + late_ms);
        assert_eq!(shard.scraped(), scraped);
        assert_eq!(shard.scrapes.stats.slots_missed_late, 1 - scraped);
        assert!(shard.entry().lifecycle.is_past_last_slot());
    }
}

#[test]
fn an_assignment_that_arrives_again_after_its_end_repeats_no_slot() {
    let mut shard = Shard::new(0);
    let now_ms = shard.now_ms();
    let own = slots(current_ms(&shard), Some((now_ms + 100, move_to("b"))));
    shard.assign("1h", own.clone());
    shard.at_once();
    shard.at(now_ms + 101);
    assert_eq!((shard.scraped(), shard.scrapes.targets.len()), (1, 0));
    shard.start.unix_ns += 102_000_000;
    shard.start.monotonic_ns += 102_000_000;
    shard.assign("1h", own);
    shard.at(now_ms + 200);
    assert_eq!(shard.scraped(), 1);
    assert_eq!(shard.scrapes.stats.slots_missed_late, 0);
}

#[test]
fn a_planned_return_does_not_cancel_a_late_last_slot() {
    let (mut shard, last_ms) = late_shard();
    shard.assign("1h", slots(last_ms + 2 * HOUR_MS, None));
    for (hours, scraped) in [(0, 1), (1, 1), (2, 2)] {
        shard.at(last_ms + hours * HOUR_MS + 20);
        assert_eq!(shard.scraped(), scraped, "after {hours} h");
    }
    assert_eq!(shard.scrapes.stats.slots_missed_late, 0);
    let (to, scrapes) = shard.handed_over().unwrap();
    assert_eq!((&*to, scrapes.len()), ("b", 1));
    assert!(shard.handed_over().is_none());
}

#[test]
fn a_return_during_a_pause_leaves_the_last_slot_to_be_scraped_or_counted() {
    for (hours, scraped, missed) in [(0, 1, 0), (1, 0, 1)] {
        let (mut shard, last_ms) = late_shard();
        shard.scrapes.is_paused = true;
        shard.at(last_ms + 20);
        shard.assign("1h", slots(last_ms + 2 * HOUR_MS, None));
        shard.at(last_ms + hours * HOUR_MS + 30);
        shard.scrapes.resume();
        shard.at(last_ms + hours * HOUR_MS + 40);
        let held = shard.scrapes.stats.slots_missed_held;
        assert_eq!((shard.scraped(), held), (scraped, missed));
        shard.at(last_ms + 2 * HOUR_MS + 20);
        assert_eq!(shard.scraped(), scraped + 1);
    }
}

#[test]
fn a_crash_of_the_next_owner_does_not_cancel_a_late_last_slot() {
    let (mut shard, last_ms) = late_shard();
    let mut own = slots(last_ms + 8, None);
    own.after_crash = true;
    shard.assign("1h", own);
    for (hours, scraped) in [(0, 1), (1, 2)] {
        shard.at(last_ms + hours * HOUR_MS + 20);
        assert_eq!(shard.scraped(), scraped, "after {hours} h");
    }
    assert!(shard.handed_over().is_none());
}

#[test]
fn a_late_last_slot_that_gives_way_to_two_assignments_is_counted() {
    let (mut shard, last_ms) = late_shard();
    let back_ms = last_ms + 2 * HOUR_MS;
    let next_ms = last_ms + 3 * HOUR_MS;
    shard.assign(
        "1h",
        slots(back_ms, Some((next_ms, Ending::ContinuedElsewhere))),
    );
    shard.assign("1h", slots(next_ms, None));
    for (hours, scraped) in [(1, 0), (2, 1), (3, 2)] {
        shard.at(last_ms + hours * HOUR_MS + 20);
        assert_eq!(shard.scraped(), scraped, "after {hours} h");
    }
    assert_eq!(shard.scrapes.stats.slots_missed_late, 1);
}

#[test]
fn a_slot_that_ends_during_a_change_of_shards_is_made_up_unless_it_may_be_another_nodes() {
    for (after_ms, is_paused, missed) in [(200, false, 0), (200, true, 1), (60_000, false, 1)] {
        let mut old = Shard::new(0);
        let mut new = Shard::new(0);
        let end_ms = current_ms(&old) + HOUR_MS;
        old.assign("1h", slots(end_ms - HOUR_MS, None));
        old.scrapes.is_paused = is_paused;
        new.at(end_ms + after_ms);
        new.scrapes.inherit(0, &old.scrapes.retire(), &|_| true);
        new.at(end_ms + after_ms + 10);
        if missed == 0 {
            assert_eq!(new.entry().last_scrape_ms(), Some(end_ms - 1));
        }
        new.scrapes.resume();
        new.at(end_ms + after_ms + 20);
        let stats = &new.scrapes.stats;
        assert_eq!(stats.slots_missed_late + stats.slots_missed_held, missed);
        assert_eq!(new.scraped(), 2 - missed);
        assert_eq!(new.entry().last_scrape_ms(), Some(end_ms));
    }
}
