//! Tests what is reported and kept when the disk fails, fills up or becomes read-only.

use super::disk::TestDisk;
use super::image::Faults;
use super::run::{Model, Run, drain, segments};
use crate::log::SyncPolicy;
use ringscrape_wal::log::LogOptions;
use std::time::Duration;

const EVERY: SyncPolicy = SyncPolicy::Every(Duration::from_millis(100));

/// Starts a WAL on a simulated disk, and writes ten records to it.
fn synced_run(seed: u64, sync: SyncPolicy) -> (TestDisk, Model, Run) {
    let disk = TestDisk::new(seed);
    let mut model = Model::new();
    let mut run = Run::recovered(&disk, sync, LogOptions::default());
    run.append(&mut model, 10);
    run.until("synced", all_synced);
    (disk, model, run)
}

fn all_synced(run: &Run) -> bool {
    let wal = run.wal.borrow();
    !wal.suspended() && wal.synced_end() >= wal.end()
}

/// Asserts that the disk holds every appended record, once and in order.
fn assert_whole(disk: &TestDisk, model: &mut Model) {
    model.received.clear();
    model.again = 0;
    drain(disk, model, EVERY);
    assert_eq!(model.received.len(), model.appended as usize);
    assert_eq!(model.again, 0);
}

#[test]
fn after_a_failed_sync_records_are_written_again_and_none_is_synced_twice() {
    for sync in [EVERY, SyncPolicy::Always] {
        let (disk, mut model, mut run) = synced_run(1, sync);
        disk.set_faults(Faults {
            sync_fails_in: 1,
            ..Faults::default()
        });
        run.append(&mut model, 10);
        run.until("failed", |run| run.stats().failures_sync > 0);
        run.append(&mut model, 5);
        disk.set_faults(Faults::default());
        run.until("synced again", all_synced);
        let stats = run.stats();
        assert_eq!(stats.failures_sync, 1);
        assert_eq!(
            (stats.records_not_durable, stats.records_rewritten),
            (15, 15)
        );
        run.crash(&mut model);
        // The pages that the failed sync dropped are not on disk, but the rewritten records are.
        assert_whole(&disk.after_power_cut(), &mut model);
    }
}

#[test]
fn a_full_disk_costs_nothing_once_space_returns() {
    for at_stop in [false, true] {
        let (disk, mut model, mut run) = synced_run(2, EVERY);
        disk.set_faults(Faults {
            space_bytes: Some(disk.used_bytes() + 100),
            ..Faults::default()
        });
        run.append(&mut model, 10);
        run.until("full", |run| run.stats().failures_no_space > 0);
        run.append(&mut model, 30);
        // Retries must not create more and more segments.
        for _ in 0..100 {
            run.turn(Duration::from_secs(1), 20);
        }
        assert!(run.wal.borrow().suspended());
        assert!(run.stats().failures_no_space > 3);
        assert!(segments(&disk) <= 2, "{}", segments(&disk));
        disk.set_faults(Faults::default());
        if !at_stop {
            run.until("synced again", all_synced);
            assert_eq!(run.stats().records_rewritten, 40);
        }
        run.stop(&mut model);
        assert_whole(&disk.after_power_cut(), &mut model);
    }
}

#[test]
fn a_disk_that_stays_full_keeps_what_it_took() {
    let (disk, mut model, mut run) = synced_run(3, EVERY);
    disk.set_faults(Faults {
        space_bytes: Some(disk.used_bytes()),
        ..Faults::default()
    });
    run.append(&mut model, 10);
    run.until("full", |run| run.stats().failures_no_space > 0);
    run.stop(&mut model);
    drain(&disk.after_power_cut(), &mut model, EVERY);
    assert_eq!(model.received, (0..10).collect());
}

#[test]
fn a_directory_that_cannot_be_written_is_read_and_heals() {
    let (disk, mut model, run) = synced_run(4, EVERY);
    run.crash(&mut model);
    // The last segment ends in an incomplete write and cannot be truncated.
    let torn = super::run::dir().join(format!("{:020}.wal", 1));
    let mut bytes = disk.get(&torn).unwrap();
    bytes.truncate(bytes.len() - 5);
    disk.set(&torn, bytes.clone());
    disk.set_faults(Faults {
        read_only: true,
        ..Faults::default()
    });
    let mut run = Run::recovered(&disk, EVERY, LogOptions::default());
    run.append(&mut model, 10);
    run.receive(&mut model, 100, false);
    assert_eq!(model.received, (0..9).chain(10..20).collect());
    assert_eq!(disk.get(&torn), Some(bytes));
    run.until("refused", |run| run.stats().failures_io > 0);
    disk.set_faults(Faults::default());
    run.until("synced again", all_synced);
    run.stop(&mut model);
    model.received.clear();
    drain(&disk.after_power_cut(), &mut model, EVERY);
    assert_eq!(model.received, (0..9).chain(10..20).collect());
}
