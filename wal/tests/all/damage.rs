//! Tests that incomplete final writes, flipped bits and lost files are reported and that the other
//! records survive.

use crate::common::*;
use proptest::prelude::*;
use ringscrape_wal::error::DamageKind;
use ringscrape_wal::format::FRAMES_START;
use ringscrape_wal::log::LogOptions;
use ringscrape_wal::reader::LogReader;
use ringscrape_wal::recovery::{last_scrapes, next_segment, recover, samples_between};
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::storage::{MemoryStorage, Storage};
use ringscrape_wal::tail::Entry;
use ringscrape_wal::tools::verify;
use std::collections::BTreeMap;
use std::sync::Arc;

fn steps(count: usize, layouts: &[usize]) -> Vec<Step> {
    (0..count)
        .map(|i| Step {
            target: i,
            layout: layouts[i % layouts.len()],
            route: i % 2,
            timestamp_ms: i as i64,
            values: (0..12).map(|v| (v * i) as f64 * 0.7).collect(),
            stale: if i % 3 == 0 { vec![(1, 0, 2)] } else { vec![] },
            sides: i % 4 == 0,
            flush: false,
        })
        .collect()
}

fn bench(steps: &[Step], close: bool) -> Bench {
    let mut bench = Bench::new(LogOptions {
        keyframe_every: 3,
        salt: 99,
        ..LogOptions::default()
    });
    for step in steps {
        bench.append(step);
    }
    if close {
        bench.wal.close();
    }
    bench.flush();
    bench
}

/// Recovers and reads these bytes as segment 1. Returns the records, the damage and the disk.
fn recovered(bytes: Vec<u8>) -> (Vec<Entry>, Vec<DamageKind>, MemoryStorage) {
    let storage = MemoryStorage::new();
    storage.set(&segment_path(1), bytes);
    let found = recover(&storage, dir(), u64::MAX).unwrap();
    let mut kinds: Vec<_> = found.damage.iter().map(|d| d.kind).collect();
    let mut reader = LogReader::new(Arc::new(storage.clone()), dir().into());
    let entries = read_from(&mut reader, &found.segments, Position::default());
    kinds.extend(reader.take_damage().iter().map(|d| d.kind));
    (entries, kinds, storage)
}

#[test]
fn a_tail_torn_at_any_byte_costs_the_last_records_only() {
    let bench = bench(&steps(12, &[1, 2, 3]), false);
    let bytes = bench.file(1);
    let all = bench.read_from(&mut bench.reader(), Position::default());
    let ends: Vec<u32> = all.iter().map(|e| e.end.offset).collect();
    let from = bench.appended[6].0.offset as usize;
    for len in from..bytes.len() {
        // The file either has its full size with zeros at the end, or is truncated.
        for zeros in [false, true] {
            let mut torn = bytes[..len].to_vec();
            if zeros {
                torn.resize(bytes.len(), 0);
            }
            let (records, kinds, storage) = recovered(torn.clone());
            // Find the first byte that really changed: zeroing a byte that was already zero loses
            // nothing. A record can also be read without its padding.
            let same = torn.iter().zip(&bytes).take_while(|(t, b)| t == b).count();
            let whole = ends.iter().filter(|end| **end as usize <= same).count();
            let in_padding = ends
                .iter()
                .any(|end| (same..same + 16).contains(&(*end as usize)));
            assert!(
                records.len() == whole || (in_padding && records.len() == whole + 1),
                "cut at {len}: {} of {whole}",
                records.len()
            );
            assert_read(&records, &bench.appended[..records.len()]);
            let cut = storage.get(&segment_path(1)).unwrap().len();
            if cut < if zeros { bytes.len() } else { len } {
                assert_eq!(kinds, [DamageKind::TornTail], "cut at {len}");
            } else {
                assert_eq!(kinds, [], "cut at {len}");
            }
            // A second recovery of the repaired file finds no damage.
            let (again, kinds, _) = recovered(storage.get(&segment_path(1)).unwrap());
            assert_eq!(again.len(), records.len());
            assert_eq!(kinds, []);
        }
    }
}

#[test]
fn a_file_torn_within_its_header_is_removed() {
    let bench = bench(&steps(3, &[1]), false);
    let bytes = bench.file(1);
    for len in 0..FRAMES_START as usize {
        let (records, kinds, storage) = recovered(bytes[..len].to_vec());
        assert!(records.is_empty());
        assert_eq!(kinds, [DamageKind::TornTail]);
        assert!(storage.list(dir()).unwrap().is_empty());
    }
}

#[test]
fn a_file_with_a_damaged_header_is_quarantined_unchanged() {
    let mut bytes = bench(&steps(3, &[1]), false).file(1);
    // Damage both copies of the segment header.
    bytes[3] ^= 1;
    bytes[67] ^= 1;
    let (_, kinds, storage) = recovered(bytes.clone());
    assert_eq!(kinds, [DamageKind::SegmentHeader]);
    let moved = dir().join("quarantine/00000000000000000001.wal");
    assert_eq!(storage.get(&moved), Some(bytes));
}

#[test]
fn a_file_of_a_newer_version_stays_unchanged_and_keeps_its_number() {
    let mut bytes = bench(&steps(3, &[1]), false).file(1);
    bytes[8] = 3;
    let checksum = crc32c::crc32c(&bytes[..60]);
    bytes[60..64].copy_from_slice(&checksum.to_le_bytes());
    let (_, kinds, storage) = recovered(bytes.clone());
    assert_eq!(kinds, [DamageKind::Version]);
    assert_eq!(storage.get(&segment_path(1)), Some(bytes));
    assert_eq!(next_segment(&storage, dir()).unwrap(), 2);
}

#[test]
fn records_that_older_releases_would_skip_are_found() {
    for (sides, shares) in [(false, true), (true, false), (true, true)] {
        let mut bench = Bench::new(LogOptions::default());
        bench.wal.share_timestamps(shares);
        for step in steps(8, &[1, 2, 3, 4]) {
            bench.append(&Step { sides, ..step });
        }
        bench.wal.close();
        bench.flush();
        let found = ringscrape_wal::tools::shares_timestamps(&bench.storage, dir());
        assert_eq!(found.unwrap(), sides && shares);
    }
}

#[test]
fn a_leftover_probe_file_is_removed() {
    let bench = bench(&steps(3, &[1]), true);
    bench.storage.set(&dir().join("trial"), vec![0x55; 1 << 16]);
    let found = bench.recover();
    assert!(found.damage.is_empty() && found.unrepaired.is_empty());
    let entries = bench.storage.list(dir()).unwrap();
    let names: Vec<String> = entries.into_iter().map(|e| e.name).collect();
    assert_eq!(names, ["00000000000000000001.wal"]);
}

proptest! {
    #![proptest_config(cases(400))]

    /// Damage never changes a record that is read, and every loss is reported.
    #[test]
    fn flipped_bits_never_change_what_is_read(
        close in any::<bool>(),
        flips in prop::collection::vec((any::<prop::sample::Index>(), 0u8..8), 1..4),
    ) {
        let bench = bench(&steps(20, &[1, 2, 3, 4]), close);
        let mut bytes = bench.file(1);
        for (at, bit) in &flips {
            let at = FRAMES_START as usize + at.index(bytes.len() - FRAMES_START as usize);
            bytes[at] ^= 1 << bit;
        }
        let written: BTreeMap<Position, Arc<Scrape>> = bench.appended.iter().cloned().collect();
        let (records, kinds, _) = recovered(bytes);
        prop_assert!(records.is_sorted_by(|a, b| a.position < b.position));
        for record in &records {
            assert_same(&record.scrape, &written[&record.position]);
        }
        // A flipped bit in padding changes nothing, but if a record is lost, damage must be
        // reported.
        prop_assert!(records.len() == written.len() || !kinds.is_empty());
    }

    #[test]
    fn any_bytes_are_read_without_a_panic(
        bytes in prop::collection::vec(any::<u8>(), 0..400),
    ) {
        ringscrape_wal::fuzz::reader(&bytes);
        ringscrape_wal::fuzz::directory(&bytes);
    }

    #[test]
    fn frames_behind_wrong_checksums_are_read_without_a_panic(
        flips in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
        close in any::<bool>(),
    ) {
        let bench = bench(&steps(10, &[1, 2, 3, 4]), close);
        let mut bytes = bench.file(1);
        bytes.drain(..FRAMES_START as usize);
        for (at, value) in &flips {
            let at = at.index(bytes.len());
            bytes[at] = *value;
        }
        ringscrape_wal::fuzz::reader(&bytes);
    }
}

#[test]
fn a_damaged_frame_in_the_middle_is_skipped_quarantined_and_counted() {
    let bench = bench(&steps(20, &[1]), false);
    let mut bytes = bench.file(1);
    // Damage a keyframe in the middle of the segment. The later records that are delta-encoded
    // against it are lost too.
    let report = verify(bench.shared(), dir(), 1).unwrap();
    assert_eq!(report.damage, []);
    let victim = bench.appended[9].0.offset;
    bytes[victim as usize + 20] ^= 4;
    let (records, kinds, storage) = recovered(bytes.clone());
    assert_eq!(kinds[0], DamageKind::Frame);
    let lost = 20 - records.len();
    assert!((1..=3).contains(&lost), "{lost}");
    // Recovery reports the damaged frame once. The reader reports it again, and also each record
    // that depends on it.
    assert_eq!(kinds.len(), 1 + lost);
    let name = format!("quarantine/{:020}-{victim:010}.bytes", 1);
    let quarantined = storage.get(&dir().join(name)).unwrap();
    assert_eq!(quarantined, bytes[victim as usize..][..quarantined.len()]);
    // The segment file itself is unchanged.
    assert_eq!(storage.get(&segment_path(1)), Some(bytes));
}

/// Bytes from a target that look like frames must not be read as frames.
#[test]
fn text_of_a_target_never_passes_for_a_frame() {
    let other = bench(&steps(4, &[1]), false);
    let frames = other.file(1);
    let mut bench = Bench::new(LogOptions {
        salt: 100,
        ..LogOptions::default()
    });
    // Histogram bytes are stored verbatim, so embed another segment's frames in them.
    let mut hostile = vec![0; 16];
    hostile.extend_from_slice(&frames[FRAMES_START as usize..]);
    let mut scrape = (*bench.world.scrape(&steps(1, &[2])[0])).clone();
    let mut sides = scrape.sides.take().unwrap();
    sides.histograms[0].bytes = hostile.into();
    scrape.sides = Some(sides);
    let first = bench.append_scrape(Arc::new(scrape));
    bench.append(&steps(2, &[1])[1]);
    bench.flush();
    let mut bytes = bench.file(1);
    bytes[first.offset as usize] ^= 1;
    let (records, _, _) = recovered(bytes);
    assert_eq!(records.len(), 1);
    assert_eq!(records[0].position, bench.appended[1].0);
}

#[test]
fn last_scrapes_are_the_last_of_each_target() {
    let mut bench = Bench::new(LogOptions {
        segment_bytes_max: 3000,
        ..LogOptions::default()
    });
    for step in steps(40, &[1, 2, 3]) {
        // The third target is no longer scraped after timestamp 10.
        if step.target % 3 == 2 && step.timestamp_ms > 10 {
            continue;
        }
        bench.append(&step);
    }
    bench.flush();
    assert!(bench.wal.segments().count() > 2);
    let last = |before, oldest_ms| {
        let storage = bench.shared();
        last_scrapes(storage, dir(), bench.wal.segments(), before, oldest_ms)
            .map(|e| (e.scrape.target.key, e.scrape.timestamp_ms))
            .collect::<BTreeMap<_, _>>()
    };
    assert_eq!(
        last(u64::MAX, 0),
        BTreeMap::from([(1, 39), (2, 37), (3, 8)])
    );
    assert_eq!(last(u64::MAX, 9), BTreeMap::from([(1, 39), (2, 37)]));
    let first_segment: BTreeMap<_, _> = bench
        .appended
        .iter()
        .filter(|(position, _)| position.segment == 1)
        .map(|(_, scrape)| (scrape.target.key, scrape.timestamp_ms))
        .collect();
    assert_eq!(last(2, 0), first_segment);
}

#[test]
fn the_last_scrape_of_a_target_with_several_definitions_is_its_latest() {
    let mut bench = Bench::new(LogOptions::default());
    for (index, step) in steps(3, &[1]).iter().enumerate() {
        let mut scrape = (*bench.world.scrape(step)).clone();
        let usual = &bench.world.targets[0];
        scrape.target = match index {
            1 => ringscrape_wal::definition::Target::new(usual.key, usual.labels.clone()),
            _ => usual.clone(),
        };
        bench.append_scrape(scrape.into());
    }
    bench.flush();
    let last = last_scrapes(bench.shared(), dir(), bench.wal.segments(), u64::MAX, 0);
    let positions = Vec::from_iter(last.map(|entry| entry.position));
    assert_eq!(positions, [bench.appended[2].0]);
}

#[test]
fn samples_between_two_places_are_counted_with_and_without_an_index() {
    for close in [false, true] {
        let bench = bench(&steps(10, &[1, 2]), close);
        let count = |from: usize, to: usize| {
            bench.appended[from..to]
                .iter()
                .map(|(_, s)| s.values.len() as u64 + 2 * s.stale.len() as u64)
                .sum::<u64>()
        };
        let at = |i: usize| bench.appended[i].0.offset;
        let storage = &*bench.shared();
        let between = |from, to| samples_between(storage, dir(), 1, from, to).unwrap();
        assert_eq!(between(0, u32::MAX), count(0, 10));
        assert_eq!(between(at(3), at(7)), count(3, 7));
        assert_eq!(between(at(3) + 1, at(7) + 1), count(4, 8));
        assert_eq!(between(at(7), at(3)), 0);
    }
}
