//! Tests that thinning (rewriting a segment without the records already sent) does not change which
//! records any endpoint reads.

use crate::common::*;
use proptest::prelude::*;
use ringscrape_wal::definition::Route;
use ringscrape_wal::error::DamageKind;
use ringscrape_wal::log::LogOptions;
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::thin::{Step as ThinStep, Thinnable, Thinning};
use ringscrape_wal::tools::{IndexState, verify};
use std::path::PathBuf;
use std::sync::Arc;

const ENDPOINTS: [&str; 3] = ["a", "b", "c"];

fn bench() -> Bench {
    let mut bench = Bench::new(LogOptions {
        segment_bytes_max: 6_000,
        keyframe_every: 4,
        thin_bytes_min: 1,
        salt: 11,
        ..LogOptions::default()
    });
    bench.world.routes = [&["a"][..], &["b"], &["c"], &["a", "b"], &["b", "c"]]
        .map(|endpoints| Route::new(endpoints.iter().copied()))
        .into();
    bench.configure(&ENDPOINTS, Position::default());
    bench
}

fn unfinished_path(segment: u64) -> PathBuf {
    dir().join(format!("{segment:020}.thinned"))
}

/// Rewrites one segment without the records already sent, and returns whether it shrank.
fn thin(bench: &mut Bench, wanted: Thinnable) -> bool {
    let segment = wanted.segment;
    let mut thinning = Thinning::new(dir(), wanted);
    loop {
        match thinning.step(&bench.storage).unwrap() {
            ThinStep::More => {}
            ThinStep::Leave => {
                thinning.discard(&bench.storage).unwrap();
                return false;
            }
            ThinStep::Ready(thinned) => {
                let before = bench.file(segment).len();
                assert!(bench.wal.hold_segment(segment));
                thinning.install(&bench.storage).unwrap();
                bench.wal.thinned(Some(&thinned));
                let after = bench.file(segment).len();
                assert_eq!(after, thinned.bytes as usize);
                assert!(after <= before / 2, "{after} of {before}");
                return true;
            }
        }
    }
}

/// Rewrites all eligible segments without the records already sent, and returns how many shrank.
fn thin_all(bench: &mut Bench) -> usize {
    let looks = 3 * (bench.wal.segments().count() + 2);
    let mut count = 0;
    for _ in 0..looks {
        if let Some(wanted) = bench.wal.thinnable() {
            count += usize::from(thin(bench, wanted));
        }
    }
    assert_eq!(bench.wal.thinnable(), None, "each is given once");
    count
}

/// The records that an endpoint would have read if no segment had been rewritten.
fn expected(bench: &Bench, name: &str, from: Position) -> Vec<(Position, Arc<Scrape>)> {
    let written = bench.wal.written_end();
    let appended = bench.appended.iter();
    appended
        .filter(|(at, scrape)| is_for(&scrape.route, name) && (from..written).contains(at))
        .cloned()
        .collect()
}

#[track_caller]
fn assert_all_read_what_they_would(bench: &Bench) {
    let recovered = bench.recover();
    assert_eq!(recovered.damage, []);
    assert_eq!(recovered.missing, []);
    for name in ENDPOINTS {
        let from = bench.low_water(name);
        let wanted = expected(bench, name, from);
        assert_read(&bench.read_for(bench.wal.segments(), name, from), &wanted);
        assert_read(&bench.read_for(&recovered.segments, name, from), &wanted);
    }
    for info in bench.wal.segments().iter() {
        let Some(bytes) = bench.storage.get(&segment_path(info.segment)) else {
            continue;
        };
        let found = recovered
            .segments
            .iter()
            .find(|found| found.segment == info.segment);
        let Some(found) = found.filter(|_| info.settled) else {
            continue;
        };
        assert_eq!(info.bytes as usize, bytes.len());
        assert_eq!(
            (found.bytes, found.data_end, found.records, found.samples),
            (info.bytes, info.data_end, info.records, info.samples)
        );
        let report = verify(bench.shared(), dir(), info.segment).unwrap();
        assert_eq!(report.index, IndexState::Good);
        assert_eq!(report.damage, []);
        assert_eq!(report.bytes, bytes.len() as u64);
        assert_eq!(report.samples, info.samples);
    }
}

#[derive(Debug, Clone)]
enum Act {
    Append(Step, usize),
    /// An endpoint acknowledges everything before this record, or the whole WAL if `None`.
    Acknowledge(usize, Option<prop::sample::Index>),
    Thin,
    Release,
}

fn any_act() -> impl Strategy<Value = Act> {
    // Most records are for the endpoints that keep up.
    let route = prop_oneof![3 => Just(0usize), 1 => Just(1), 1 => 0usize..5];
    prop_oneof![
        30 => (any_step(), route).prop_map(|(step, route)| Act::Append(step, route)),
        2 => Just(Act::Acknowledge(0, None)),
        1 => Just(Act::Acknowledge(1, None)),
        1 => (0usize..3, any::<prop::sample::Index>())
            .prop_map(|(endpoint, to)| Act::Acknowledge(endpoint, Some(to))),
        2 => Just(Act::Thin),
        1 => Just(Act::Release),
    ]
}

/// Runs the actions and returns how many segments shrank.
fn live(acts: &[Act]) -> usize {
    let mut bench = bench();
    let mut count = 0;
    for act in acts {
        match act {
            Act::Append(step, route) => {
                bench.append(&Step {
                    route: *route,
                    ..step.clone()
                });
                if step.flush {
                    bench.flush();
                }
            }
            Act::Acknowledge(endpoint, to) => {
                let to = match to {
                    None => bench.wal.end(),
                    Some(_) if bench.appended.is_empty() => continue,
                    Some(to) => bench.appended[to.index(bench.appended.len())].0,
                };
                let cursors = bench.wal.cursors_mut();
                cursors.advance(ENDPOINTS[*endpoint], to, to);
            }
            Act::Thin => {
                count += thin_all(&mut bench);
                assert_all_read_what_they_would(&bench);
            }
            Act::Release => bench.release(),
        }
    }
    bench.wal.close();
    bench.flush();
    count += thin_all(&mut bench);
    assert_all_read_what_they_would(&bench);
    count
}

#[test]
fn everyone_reads_what_it_would_have_read() {
    let config = ProptestConfig {
        source_file: Some(file!()),
        ..cases(96)
    };
    let count = std::cell::Cell::new(0);
    let acts = prop::collection::vec(any_act(), 20..250);
    let mut runner = proptest::test_runner::TestRunner::new(config);
    let ran = runner.run(&acts, |acts| {
        count.set(count.get() + live(&acts));
        Ok(())
    });
    ran.unwrap_or_else(|error| panic!("{error}"));
    assert!(count.get() > 50, "{} became smaller", count.get());
}

/// Builds a WAL of closed segments that endpoint `a` has acknowledged. Endpoint `b` is stalled and
/// needs one scrape in ten.
fn lagging() -> Bench {
    let mut bench = bench();
    for number in 0..200 {
        let (target, route) = if number % 10 == 0 { (0, 1) } else { (1, 0) };
        bench.append(&step(target, route, number, &[number as f64 / 3.0, 0.7]));
    }
    bench.wal.close();
    bench.flush();
    bench.acknowledge_all("a");
    bench.acknowledge_all("c");
    bench
}

#[test]
fn a_stalled_endpoint_retains_only_its_own_records() {
    let mut bench = lagging();
    let before = bench.wal.stats();
    assert!(before.segments >= 4, "{}", before.segments);
    assert_eq!(thin_all(&mut bench) as u64, before.segments);
    let after = bench.wal.stats();
    assert!(after.segment_bytes < before.segment_bytes / 2, "{after:?}");
    assert_eq!(after.segments_thinned, before.segments);
    assert_eq!(
        after.thinned_bytes,
        before.segment_bytes - after.segment_bytes
    );
    assert_all_read_what_they_would(&bench);
    let read = bench.read_for(bench.wal.segments(), "b", Position::default());
    assert_eq!(times(&read), (0..200).step_by(10).collect::<Vec<_>>());
    // Once `b` catches up, the rewritten segments are deleted like any other.
    bench.acknowledge_all("b");
    bench.release();
    assert_eq!(bench.wal.segments().count(), 0);
}

#[test]
fn what_a_cursor_may_need_in_full_stays() {
    let tries = |change: fn(&mut Bench)| {
        let mut bench = lagging();
        change(&mut bench);
        let bytes = bench.wal.segments().bytes();
        let count = thin_all(&mut bench);
        assert_eq!(count == 0, bench.wal.segments().bytes() == bytes);
        count
    };
    assert!(tries(|_| {}) > 0);
    let thinned = tries(|bench| {
        let end = bench.wal.end();
        bench.wal.cursors_mut().begin_backfill("b", end);
    });
    assert_eq!(thinned, 0, "a backfill needs every record");
    let thinned = tries(|bench| {
        bench.wal.cursors_mut().remove("a", 5);
        bench.wal.cursors_mut().expire(10, 1);
    });
    assert_eq!(thinned, 0, "an unknown name may be a renamed endpoint's");
    assert!(tries(|bench| assert!(bench.wal.cursors_mut().rename("a", "other"))) > 0);
    let thinned = tries(|bench| {
        bench.wal.cursors_mut().add("d", Position::default());
        for name in ["a", "c"] {
            bench.wal.cursors_mut().remove(name, 5);
        }
        bench.wal.cursors_mut().expire(10, 1);
    });
    assert_eq!(thinned, 0, "no endpoint has acknowledged a whole segment");
}

#[test]
fn a_segment_with_a_moving_cursor_is_not_thinned() {
    let mut bench = lagging();
    let third = bench.appended[30].0;
    assert_eq!(bench.wal.thinnable(), None, "seen for the first time");
    bench.wal.cursors_mut().advance("b", third, third);
    let found = bench.wal.thinnable().unwrap();
    assert!(found.segment > third.segment, "{found:?}");
    // A segment that is deleted while it is being rewritten must not come back.
    bench.acknowledge_all("b");
    bench.release();
    assert!(!bench.wal.hold_segment(found.segment));
}

/// An endpoint that asks for all older records (`start_at: oldest`) is added while a segment is
/// being rewritten without the records already sent.
#[test]
fn a_new_backfill_cancels_thinning() {
    let mut bench = lagging();
    let found = (0..9).find_map(|_| bench.wal.thinnable()).unwrap();
    let begin = bench.wal.begin();
    let end = bench.wal.end();
    assert!(bench.wal.hold_segment(found.segment));
    bench.wal.thinned(None);
    bench.wal.cursors_mut().add("new", begin);
    bench.wal.cursors_mut().begin_backfill("new", end);
    assert!(!bench.wal.hold_segment(found.segment));
    assert_eq!(thin_all(&mut bench), 0);
    // Once the new endpoint has read past the segment, it no longer needs all of its records, so
    // the segment can be rewritten.
    let behind = Position::new(found.segment + 1, 0);
    bench.wal.cursors_mut().advance("new", behind, behind);
    assert!(bench.wal.hold_segment(found.segment));
}

/// A cursor that advances within other segments does not delay rewriting this segment without the
/// records already sent.
#[test]
fn a_cursor_moving_elsewhere_does_not_delay_thinning() {
    let mut bench = lagging();
    let segments = bench.wal.segments().count() as u64;
    let first = bench.wal.begin().segment;
    let at = |segment| Position { segment, offset: 0 };
    let second = at(first + 1);
    bench.wal.cursors_mut().advance("b", second, second);
    bench.wal.cursors_mut().add("far", Position::default());
    assert_eq!(bench.wal.thinnable(), None);
    let moved = at(first + 2);
    bench.wal.cursors_mut().advance("far", moved, moved);
    let found = bench.wal.thinnable().unwrap();
    assert!(found.segment >= first + 2 && found.segment < first + segments);
    assert_eq!(found.done, ["a".into(), "c".into()].into());
}

#[test]
fn an_unfinished_copy_is_discarded() {
    let mut bench = lagging();
    while bench.wal.thinnable().is_none() {}
    let mut thinning = Thinning::new(dir(), {
        let info = *bench.wal.segments().iter().next().unwrap();
        Thinnable {
            segment: info.segment,
            data_end: info.data_end,
            bytes: info.bytes,
            done: ["a".into(), "c".into()].into(),
        }
    });
    while thinning.step(&bench.storage).unwrap() == ThinStep::More {}
    let whole = bench.storage.get(&unfinished_path(1)).unwrap();
    let original = bench.file(1);
    for len in [0, 1, 127, 200, whole.len() - 1, whole.len()] {
        let torn = whole[..len].to_vec();
        bench.storage.set(&unfinished_path(1), torn);
        let recovered = bench.recover();
        assert_eq!(recovered.damage, []);
        assert_eq!(bench.storage.get(&unfinished_path(1)), None);
        assert_eq!(bench.file(1), original);
    }
    assert_all_read_what_they_would(&bench);
}

#[test]
fn a_damaged_segment_stays_as_it_is() {
    let mut bench = lagging();
    // Damage a record that the smaller copy of the segment would have to keep.
    let at = bench.appended[0].0.offset as usize;
    let mut bytes = bench.file(1);
    bytes[at + 40] ^= 1;
    bench.storage.set(&segment_path(1), bytes.clone());
    let segments = bench.wal.segments().count();
    assert_eq!(thin_all(&mut bench), segments - 1);
    assert_eq!(bench.storage.get(&segment_path(1)), Some(bytes));
}

#[test]
fn damage_to_a_thinned_segment_invents_nothing() {
    let mut bench = lagging();
    assert!(thin_all(&mut bench) > 0);
    let wanted = expected(&bench, "b", Position::default());
    let good = bench.file(1);
    let read_as = |bytes| {
        bench.storage.set(&segment_path(1), bytes);
        let report = verify(bench.shared(), dir(), 1).unwrap();
        let recovered = bench.recover();
        let mut reader = bench.reader();
        let read = read_from(&mut reader, &recovered.segments, Position::default());
        (report, recovered, read)
    };
    let mut lost_whole = 0;
    for at in (0..good.len()).step_by(7) {
        let mut harmed = good.clone();
        harmed[at] ^= 0x20;
        let (report, recovered, read) = read_as(harmed);
        for entry in &read {
            let appended = bench.appended.iter();
            let found = appended.clone().find(|(at, _)| *at == entry.position);
            assert_same(&entry.scrape, &found.unwrap().1);
        }
        if read.len() < wanted.len() {
            assert!(!report.damage.is_empty(), "byte {at}: lost, and not said");
        }
        lost_whole += usize::from(recovered.segments.iter().all(|info| info.segment != 1));
    }
    assert_eq!(lost_whole, 0, "header and map are there twice");
    for len in (0..good.len()).step_by(11) {
        let (report, recovered, read) = read_as(good[..len].to_vec());
        assert!(read.len() <= wanted.len());
        let is_whole = read.len() == wanted.len();
        assert!(is_whole || !recovered.damage.is_empty(), "{len} bytes");
        assert!(is_whole || !report.damage.is_empty(), "{len} bytes");
    }
    // If both copies of the map of kept byte ranges are damaged, the file is quarantined.
    let mut harmed = good.clone();
    let map_bytes = u32::from_le_bytes(good[12..16].try_into().unwrap()) as usize;
    harmed[128 + 20] ^= 1;
    harmed[128 + map_bytes + 20] ^= 1;
    bench.storage.set(&segment_path(1), harmed);
    let recovered = bench.recover();
    assert_eq!(recovered.damage[0].kind, DamageKind::SegmentHeader);
    assert_eq!(bench.storage.get(&segment_path(1)), None);
}
