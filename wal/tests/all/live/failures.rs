//! Tests the live WAL when writes or syncs fail and records must be rewritten.

use super::*;

#[test]
fn a_failing_disk_costs_durability_and_nothing_else() {
    let mut bench = Bench::new(LogOptions {
        tail_bytes_max: 20_000,
        ..LogOptions::default()
    });
    append(&mut bench, 0..10);
    bench.flush();
    append(&mut bench, 10..15);
    assert!(!bench.wal.take_writes(0).is_empty());
    bench.wal.write_failed(WriteFailure::NoSpace);
    assert!(bench.wal.suspended());
    assert_eq!(bench.wal.stats().records_not_durable, 5);
    append(&mut bench, 15..20);
    assert_eq!(bench.wal.stats().records_not_durable, 10);
    assert!(bench.wal.take_writes(0).is_empty());
    bench.wal.resume(0);
    append(&mut bench, 20..25);
    bench.flush();
    let positions: Vec<_> = bench.appended.iter().map(|(p, _)| *p).collect();
    assert!(positions.is_sorted() && positions.windows(2).all(|p| p[0] != p[1]));
    let mut reader = bench.reader();
    let all = follow(&bench, &mut reader, Position::default()).0;
    assert_eq!(all, (0..25).collect::<Vec<_>>());
    // The records that were only in memory have reached the disk, in order.
    let disk = bench.read_from(&mut reader, Position::default());
    assert_eq!(times(&disk), all);
    assert_eq!(bench.wal.stats().records_rewritten, 10);
    let recovered = bench.recover().segments;
    let read = read_from(&mut bench.reader(), &recovered, Position::default());
    assert_eq!(times(&read), all);

    // When the records in memory exceed their size limit, written ones are evicted first and can be
    // read from disk. Records that are only in memory are lost, and counted.
    bench.wal.write_failed(WriteFailure::NoSpace);
    for number in 25..200 {
        bench.append(&numbered(number));
        bench.flush();
    }
    let lost = bench.wal.stats().samples_dropped_not_durable / SAMPLES;
    assert!(lost > 50);
    bench.wal.resume(0);
    bench.flush();
    let all = follow(&bench, &mut reader, Position::default()).0;
    let kept = 25 + i64::try_from(lost).unwrap()..200;
    assert_eq!(all, (0..25).chain(kept).collect::<Vec<_>>());
}

#[test]
fn the_next_run_knows_where_the_copies_of_rewritten_records_end() {
    let mut bench = Bench::new(LogOptions::default());
    append(&mut bench, 0..5);
    bench.flush();
    let written = bench.wal.end();
    bench.wal.write_failed(WriteFailure::NoSpace);
    append(&mut bench, 5..10);
    let in_memory = bench.wal.end();
    bench.wal.resume(0);
    // The copies are written a second time.
    bench.write_without_sync();
    bench.wal.write_failed(WriteFailure::Sync);
    bench.wal.resume(0);
    bench.flush();
    let copied = bench.wal.end();
    bench.wal.close();
    append(&mut bench, 10..15);
    bench.flush();

    let recovered = bench.recover().segments;
    let rewrites = recovered.earlier_rewrites();
    assert_eq!(rewrites.end_of_copies(written), written);
    assert_eq!(rewrites.end_of_copies(copied), copied);
    let end = rewrites.end_of_copies(in_memory);
    let after = read_from(&mut bench.reader(), &recovered, end);
    assert_eq!(times(&after), Vec::from_iter(10..15));
}

/// A WAL that has synced records 0 to 4, and is about to write 5 to 9 again after a failed sync.
fn resumed_after_a_failed_sync() -> Bench {
    let mut bench = Bench::new(LogOptions {
        hold_until_synced: true,
        ..LogOptions::default()
    });
    append(&mut bench, 0..5);
    bench.flush();
    append(&mut bench, 5..10);
    bench.write_without_sync();
    bench.wal.write_failed(WriteFailure::Sync);
    bench.wal.resume(0);
    bench
}

fn times_after_a_restart(bench: &Bench) -> Vec<i64> {
    let recovered = bench.recover().segments;
    let read = read_from(&mut bench.reader(), &recovered, Position::default());
    times(&read)
}

#[test]
fn no_record_is_read_twice_if_its_first_copy_never_reached_the_disk() {
    for failure in [WriteFailure::Io, WriteFailure::Sync] {
        let mut bench = resumed_after_a_failed_sync();
        // The new file is synced while it is still empty.
        bench.wal.synced(Position::new(bench.wal.end().segment, 0));
        bench.wal.take_writes(0);
        bench.wal.write_failed(failure);
        bench.wal.resume(0);
        bench.flush();
        let times = times_after_a_restart(&bench);
        assert_eq!(times, Vec::from_iter(0..10), "{failure:?}");
    }
}

#[test]
fn synced_copies_survive_a_second_failure_and_a_power_cut() {
    let mut bench = resumed_after_a_failed_sync();
    bench.wal.release(Position::new(1, 0));
    bench.write_without_sync();
    let (eighth, _) = bench.appended[8];
    bench.wal.synced(bench.wal.place_of(eighth));
    bench.wal.write_failed(WriteFailure::Sync);
    bench.wal.resume(0);
    bench.write_without_sync();
    // Only the headers of the last segment reach the disk.
    let last = segment_path(bench.wal.end().segment);
    bench.storage.truncate(&last, 128).unwrap();
    assert_eq!(times_after_a_restart(&bench), Vec::from_iter(0..8));
}

/// An endpoint whose cursor lies among rewritten records can continue from its old position, both
/// from memory and from disk.
#[test]
fn readers_and_cursors_follow_records_that_are_written_again() {
    let mut bench = Bench::new(LogOptions::default());
    append(&mut bench, 0..5);
    bench.flush();
    append(&mut bench, 5..12);
    bench.write_without_sync();
    bench.wal.write_failed(WriteFailure::Sync);
    append(&mut bench, 12..20);
    let mut stands = Vec::new();
    let mut from = Position::default();
    while let TailRead::Entry(entry) = bench.wal.tail_after(from) {
        from = entry.end;
        stands.push(from);
    }
    let start = bench.wal.begin();
    for (number, at) in stands.iter().enumerate() {
        let name = format!("{number:02}");
        bench.wal.cursors_mut().add(&name, start);
        bench.wal.cursors_mut().advance(&name, *at, *at);
    }
    bench.wal.resume(0);
    bench.append(&numbered(20));
    bench.flush();
    let recovered = bench.recover();
    let mut reader = bench.reader();
    let mut live = bench.reader();
    for (number, at) in stands.iter().enumerate() {
        let rest: Vec<i64> = (number as i64 + 1..21).collect();
        assert_eq!(follow(&bench, &mut live, *at).0, rest);
        let mark = bench.low_water(&format!("{number:02}"));
        let read = read_from(&mut reader, &recovered.segments, mark);
        assert_eq!(times(&read), rest, "on disk from {mark:?}");
    }
}

#[test]
fn after_a_failed_sync_what_was_not_synced_counts_as_not_durable() {
    let mut bench = Bench::new(LogOptions::default());
    append(&mut bench, 0..10);
    bench.write_without_sync();
    bench.wal.write_failed(WriteFailure::Sync);
    assert_eq!(bench.wal.stats().records_not_durable, 10);
}

#[test]
fn a_disk_that_does_not_keep_up_is_given_up() {
    let mut bench = Bench::new(LogOptions {
        pending_bytes_max: 10_000,
        ..LogOptions::default()
    });
    let mut number = 0;
    while !bench.wal.suspended() {
        bench.append(&numbered(number));
        // Take the writes but never report them as written, like a disk that hangs.
        bench.wal.take_writes(0);
        number += 1;
        assert!(number < 200);
    }
    assert_eq!(bench.wal.stats().failures_slow, 1);
    assert_eq!(bench.wal.stats().records_not_durable, number as u64);
}
