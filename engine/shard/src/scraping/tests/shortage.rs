//! Tests targets whose scrapes wait to start, or start late.

use super::*;
use ringscrape_fetch::FetchStats;

/// A shard whose only target is due, but waits because responses have been unread for long.
fn shard_with_waiting_target() -> (Shard, i64) {
    let mut shard = Shard::new(0);
    let slot_ms = current_ms(&shard);
    shard.assign("1h", slots(slot_ms, None));
    shard.scrapes.start_queue.record_poll(true, 0);
    shard.at_once();
    assert_eq!((shard.scraped(), shard.scrapes.due_ms()), (0, 0));
    (shard, slot_ms)
}

#[test]
fn the_slots_that_pass_while_a_target_waits_count_as_late() {
    let (mut shard, slot_ms) = shard_with_waiting_target();
    shard.at(slot_ms + 2 * HOUR_MS + 1);
    assert_eq!(shard.entry().last_scrape_ms(), Some(slot_ms + 2 * HOUR_MS));
    let stats = &shard.scrapes.stats;
    assert_eq!(stats.slots_missed_late, 2);
    assert_eq!(stats.slots_missed_overrun, 0);
    assert!(shard.scrapes.condition().is_short_of_cpu);
}

#[test]
fn a_target_that_is_removed_while_it_waits_is_not_scraped() {
    for series in [Ending::Stale, move_to("b")] {
        let (mut shard, slot_ms) = shard_with_waiting_target();
        let key = shard.entry().target.key.0;
        let removal = Removal { key, series };
        shard.scrapes.remove(&mut shard.fetcher, &removal);
        shard.at_once();
        assert_eq!(shard.scraped(), 0);
        shard.at(slot_ms + 3 * HOUR_MS);
        assert_eq!((shard.scraped(), shard.scrapes.targets.len()), (0, 0));
    }
}

#[test]
fn a_target_that_is_removed_late_in_its_slot_waits_an_interval_for_a_successor() {
    let (mut shard, slot_ms) = shard_with_waiting_target();
    shard.scrapes.pause();
    shard.at(slot_ms + HOUR_MS - 1);
    let removal = Removal {
        key: shard.entry().target.key.0,
        series: Ending::Stale,
    };
    shard.scrapes.remove(&mut shard.fetcher, &removal);
    shard.scrapes.resume();
    shard.at(slot_ms + 2 * HOUR_MS);
    assert_eq!(shard.scrapes.targets.len(), 1);
    shard.at(slot_ms + 3 * HOUR_MS);
    assert_eq!(shard.scrapes.targets.len(), 0);
}

#[test]
fn a_target_that_waits_when_scraping_pauses_is_scraped_once_afterwards() {
    let (mut shard, _) = shard_with_waiting_target();
    shard.scrapes.pause();
    shard.at_once();
    assert_eq!(shard.scraped(), 0);
    shard.scrapes.resume();
    for _ in 0..2 {
        shard.at(shard.now_ms() + 10);
        assert_eq!(shard.scraped(), 1);
    }
}

#[test]
fn a_target_that_is_to_move_while_it_waits_has_its_last_slot_scraped_or_counted() {
    for (hours, scraped, missed) in [(0, 1, 0), (1, 0, 1)] {
        let (mut shard, slot_ms) = shard_with_waiting_target();
        let until = (slot_ms + HOUR_MS, move_to("b"));
        shard.assign("1h", slots(slot_ms, Some(until)));
        shard.at(shard.now_ms() + hours * HOUR_MS + 10);
        assert_eq!(shard.scraped(), scraped);
        assert_eq!(shard.scrapes.stats.slots_missed_late, missed);
        assert_eq!(shard.handed_over().is_some(), scraped == 1);
        assert!(shard.entry().lifecycle.is_past_last_slot());
    }
}

#[test]
fn only_a_scrape_that_is_longer_than_its_interval_overruns() {
    for (duration_ms, is_overrun) in [(HOUR_MS / 2, false), (2 * HOUR_MS, true)] {
        let mut shard = Shard::new(0);
        let from_ms = slot_at(crate::clock::now_ms()) - 3 * HOUR_MS;
        shard.assign("1h", slots(from_ms, None));
        shard.begin_fetch();
        let stats = FetchStats {
            status: 200,
            wire_bytes: 0,
            body_bytes: 0,
            duration_ns: duration_ms as u64 * 1_000_000,
            connection_reused: true,
        };
        shard.scrapes.finish(0, Ok(stats));
        assert_eq!(shard.scrapes.stats.slots_missed_overrun > 0, is_overrun);
    }
}
