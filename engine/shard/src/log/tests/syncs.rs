//! Tests that syncs are rare while the endpoints keep up, and what a crash then costs.

use super::disk::TestDisk;
use super::image::Faults;
use super::run::{Model, Run, dir, drain, segments};
use crate::log::SyncPolicy;
use ringscrape_wal::cursor;
use ringscrape_wal::format::CURSOR_FILE;
use ringscrape_wal::log::LogOptions;
use std::time::Duration;

const TURNS_PER_SECOND: u32 = 10;

/// Appends a record in each turn. The endpoint takes them if it `is_up`.
fn scrape(run: &mut Run, model: &mut Model, seconds: u32, is_up: bool) {
    for _ in 0..seconds * TURNS_PER_SECOND {
        run.append(model, 1);
        run.receive(model, if is_up { 10 } else { 0 }, is_up);
        run.turn(Duration::from_secs(1) / TURNS_PER_SECOND, 30);
    }
}

fn acknowledged_for(seconds: u32, seed: u64) -> (TestDisk, Model, Run) {
    let disk = TestDisk::new(seed);
    let mut model = Model::new();
    let mut run = Run::recovered(&disk, SyncPolicy::default(), LogOptions::default());
    scrape(&mut run, &mut model, seconds, true);
    (disk, model, run)
}

#[test]
fn acknowledged_records_are_written_four_times_a_second_and_synced_every_ten() {
    let (disk, mut model, mut run) = acknowledged_for(12, 1);
    let syncs = run.stats().syncs;
    let operations = disk.operations();
    scrape(&mut run, &mut model, 30, true);
    assert_eq!(run.stats().syncs - syncs, 3);
    // Writes of records and cursors, and syncs of both.
    assert_eq!(disk.operations() - operations, (4 + 1) * 30 + 2 * 3);
}

#[test]
fn nothing_is_sent_again_after_a_kill_although_the_cursors_are_unsynced() {
    let (disk, mut model, mut run) = acknowledged_for(15, 2);
    run.until("the cursors are written", |run| {
        !run.wal.borrow().cursors().is_unwritten()
    });
    assert!(run.wal.borrow().cursors().dirty());
    run.crash(&mut model);
    drain(&disk.after_kill(), &mut model, SyncPolicy::default());
    assert_eq!(model.again, 0);
}

#[test]
fn acknowledged_records_outlast_a_slow_read_of_the_last_scrapes() {
    let (disk, mut model, run) = acknowledged_for(2, 4);
    run.crash(&mut model);
    let disk = disk.after_kill();
    let mut run = Run::start(&disk, SyncPolicy::default(), LogOptions::default()).unwrap();
    for (is_restoring, kept) in [(true, 2), (false, 1)] {
        run.driver.set_restoring(is_restoring);
        scrape(&mut run, &mut model, 15, true);
        assert_eq!(segments(&disk), kept);
    }
}

#[test]
fn a_power_cut_early_in_an_outage_loses_only_the_last_two_seconds() {
    for (seed, up_seconds) in (0..).zip(11..22) {
        let (disk, mut model, mut run) = acknowledged_for(up_seconds, seed);
        scrape(&mut run, &mut model, 1, false);
        let required = model.appended;
        scrape(&mut run, &mut model, 2, false);
        run.crash(&mut model);
        drain(&disk.after_power_cut(), &mut model, SyncPolicy::default());
        assert!((0..required).all(|number| model.received.contains(&number)));
        assert_eq!(model.again, 0);
    }
}

#[test]
fn acknowledged_records_that_aggregation_needs_are_synced_within_two_seconds() {
    let (_, mut model, mut run) = acknowledged_for(11, 3);
    let open_interval = run.wal.borrow().end();
    run.wal.borrow_mut().keep_from(Some(open_interval));
    for _ in 0..10 {
        let end = run.wal.borrow().end();
        scrape(&mut run, &mut model, 2, true);
        assert!(run.wal.borrow().synced_end() >= end);
    }
}

#[test]
fn a_power_cut_sends_at_most_ten_seconds_again() {
    for (seed, up_seconds) in (0..).zip(21..42) {
        let (disk, mut model, run) = acknowledged_for(up_seconds, seed);
        run.crash(&mut model);
        drain(&disk.after_power_cut(), &mut model, SyncPolicy::default());
        assert!(model.again <= 10 * TURNS_PER_SECOND, "{}", model.again);
    }
}

#[test]
fn a_power_cut_just_after_a_kill_leaves_the_cursors_that_were_synced() {
    for operation in 1..=20 {
        let (disk, mut model, run) = acknowledged_for(14, operation);
        assert!(run.wal.borrow().cursors().dirty());
        let disk = disk.after_kill();
        let mut run = Run::recovered(&disk, SyncPolicy::default(), LogOptions::default());
        disk.cut_at(disk.operations() + operation);
        scrape(&mut run, &mut model, 2, true);
        // Each image has another part of the unsynced writes.
        for _ in 0..300 {
            let file = disk.after_power_cut().get(&dir().join(CURSOR_FILE));
            let cursors = cursor::decode(&file.unwrap()).cursors;
            assert!(cursors.get("e").is_some(), "at operation {operation}");
        }
    }
}

#[test]
fn cursors_are_synced_while_the_wal_cannot_be_written() {
    let (disk, mut model, mut run) = acknowledged_for(12, 4);
    disk.set_faults(Faults {
        space_bytes: Some(0),
        ..Faults::default()
    });
    scrape(&mut run, &mut model, 20, true);
    assert!(run.wal.borrow().suspended());
    run.until("the cursors are synced", |run| {
        let wal = run.wal.borrow();
        wal.suspended() && !wal.cursors().dirty()
    });
}

#[test]
fn a_kill_while_syncs_hang_loses_only_the_last_quarter_second() {
    for (seed, up_seconds) in (0..).zip(0..12) {
        let (disk, mut model, mut run) = acknowledged_for(up_seconds, seed);
        disk.set_faults(Faults {
            syncs_hang: true,
            ..Faults::default()
        });
        scrape(&mut run, &mut model, 5, false);
        let required = model.appended - TURNS_PER_SECOND / 4;
        run.crash(&mut model);
        drain(&disk.after_kill(), &mut model, SyncPolicy::default());
        let lost = (0..required).filter(|number| !model.received.contains(number));
        assert_eq!(lost.count(), 0, "after {up_seconds} s");
    }
}

#[test]
fn a_write_that_hangs_is_reported_and_loses_nothing() {
    let (disk, mut model, mut run) = acknowledged_for(2, 5);
    let second = Duration::from_secs(1);
    let is_stalled = |run: &Run| run.wal.borrow().is_stalled();
    // The disk completes an operation only while the driver is polled.
    while run.wal.borrow().written_end() == run.wal.borrow().end()
        || run.wal.borrow().pending_bytes() > 0
    {
        run.append(&mut model, 1);
        run.turn(second, 1);
    }
    run.turn(600 * second, 0);
    assert!(!is_stalled(&run), "the process was only paused");
    for _ in 0..11 {
        run.append(&mut model, 1);
        run.turn(second, 0);
    }
    assert!(is_stalled(&run) && run.stats().records_not_durable > 0);
    let required = model.appended;
    scrape(&mut run, &mut model, 2, false);
    assert!(!is_stalled(&run) && run.stats().failures_slow == 1);
    run.crash(&mut model);
    drain(&disk.after_kill(), &mut model, SyncPolicy::default());
    assert!((0..required).all(|number| model.received.contains(&number)));
}
