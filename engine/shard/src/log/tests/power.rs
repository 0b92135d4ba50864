//! Cuts the power at every operation of the driver, and checks that no synced record is lost,
//! invented or reordered.
//!
//! `RINGSCRAPE_POWER_FIRST` and `RINGSCRAPE_POWER_CASES` select the cases; each is repeated with a
//! cut at every one of its operations. `RINGSCRAPE_POWER_CASE=CASE:CUT` reruns one case, as printed
//! by a failure.

use super::disk::TestDisk;
use super::image::{Faults, Random};
use super::run::{Model, Run, drain, live};
use crate::log::SyncPolicy;
use ringscrape_wal::log::LogOptions;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The default number of cases. Each has about a hundred power cuts.
const CASES: u64 = 60;

/// Counters summed over all cases.
#[derive(Debug, Default)]
struct Totals {
    cuts: AtomicU64,
    appended: AtomicU64,
    received_again: AtomicU64,
    thinned: AtomicU64,
}

fn add(counter: &AtomicU64, amount: impl Into<u64>) {
    counter.fetch_add(amount.into(), Ordering::Relaxed);
}

/// Runs the WAL twice with possible power cuts, then a third time to read what is left.
/// Returns the number of disk operations of the first run.
fn case(seed: u64, cut_at: Option<u64>, totals: &Totals) -> u64 {
    let random = &mut Random::new(seed);
    let sync = match random.below(3) {
        0 => SyncPolicy::Always,
        1 => SyncPolicy::Every(Duration::from_millis(100)),
        _ => SyncPolicy::default(),
    };
    let mut options = LogOptions {
        segment_bytes_max: [2_000, 9_000, 60_000][random.below(3) as usize],
        keyframe_every: 3,
        thin_bytes_min: 1,
        tail_bytes_max: [3_000, 1 << 20][random.below(2) as usize],
        salt: seed,
        ..LogOptions::default()
    };
    let mut faults = Faults::default();
    match random.below(8) {
        0 => faults.write_fails_in = 4,
        1 | 2 => faults.sync_fails_in = 3,
        3 => faults.space_bytes = Some(random.below(4_000)),
        4 => faults.read_only = true,
        5 => (faults.write_fails_in, faults.sync_fails_in) = (6, 4),
        _ => {}
    }
    if faults != Faults::default() {
        // With disk faults, give the WAL a large memory buffer: when the buffer is full, the WAL
        // deliberately drops records.
        options.tail_bytes_max = 1 << 20;
    }
    let mut model = Model::new();
    // In half of the cases, most records are for a second endpoint and not for the one being
    // checked.
    model.others_share = [0, 0, 6, 7][random.below(4) as usize];
    let mut disk = TestDisk::new(seed);
    let mut operations = 0;
    for number in 0..2 {
        match number {
            0 => cut_at.into_iter().for_each(|at| disk.cut_at(at)),
            _ => disk.cut_at(1 + random.below(80)),
        }
        if let Some(mut run) = Run::start(&disk, sync, options.clone()) {
            live(&mut run, &mut model, random, 40, faults);
            add(&totals.thinned, run.stats().segments_thinned);
            if !disk.is_cut() {
                run.stop(&mut model);
            } else {
                run.crash(&mut model);
            }
        }
        if number == 0 {
            operations = disk.operations();
        }
        if disk.is_cut() {
            add(&totals.cuts, 1_u64);
            disk = disk.after_power_cut();
        } else {
            disk = disk.after_kill();
        }
    }
    drain(&disk, &mut model, sync);
    assert_eq!(model.lost(), [0; 0], "promised, and lost");
    add(&totals.appended, model.appended);
    add(&totals.received_again, model.again);
    operations
}

fn checked(seed: u64, cut_at: Option<u64>, totals: &Totals) -> u64 {
    catch_unwind(AssertUnwindSafe(|| case(seed, cut_at, totals))).unwrap_or_else(|panic| {
        let message = panic
            .downcast_ref::<String>()
            .map_or("see above", |text| text.as_str());
        let cut = cut_at.unwrap_or(0);
        panic!("to repeat it: RINGSCRAPE_POWER_CASE={seed}:{cut}: {message}")
    })
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

#[test]
fn positions_stay_valid_while_records_that_were_rewritten_twice_are_unsent() {
    checked(508, Some(6), &Totals::default());
}

#[test]
fn a_sync_of_an_empty_segment_does_not_bring_replaced_records_back() {
    checked(73_150_502, Some(64), &Totals::default());
}

#[test]
fn no_power_cut_loses_invents_or_reorders_anything() {
    let totals = Totals::default();
    if let Ok(one) = std::env::var("RINGSCRAPE_POWER_CASE") {
        let (seed, cut) = one.split_once(':').expect("CASE:CUT");
        let cut = cut.parse::<u64>().unwrap();
        checked(seed.parse().unwrap(), (cut > 0).then_some(cut), &totals);
        return;
    }
    let cases = number("RINGSCRAPE_POWER_CASES").unwrap_or(CASES);
    let first = number("RINGSCRAPE_POWER_FIRST").unwrap_or(1);
    let next = AtomicU64::new(first);
    let workers = std::thread::available_parallelism().map_or(1, usize::from);
    let work = || {
        let seeds = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        for seed in seeds.take_while(|seed| *seed < first + cases) {
            for cut in 1..=checked(seed, None, &totals) {
                checked(seed, Some(cut), &totals);
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(work);
        }
    });
    println!("{cases} cases: {totals:?}");
    let cuts = totals.cuts.into_inner();
    let thinned = totals.thinned.into_inner();
    assert!(cuts > 20 * cases, "{cuts} power cuts only");
    // Few cases make a segment smaller, so a range of other cases may have hardly any.
    if (first, cases) == (1, CASES) {
        assert!(thinned > cases, "{thinned} segments made smaller only");
    }
}
