//! Accepts or rejects samples by their explicit timestamps: out of order, or too far in the future.
//!
//! The last timestamp is only stored for series that have or had explicit ones. For all other
//! series it is the time of the target's last write.
//!
//! Source: Prometheus tsdb/agent/db.go `Append` (a sample must be newer than the last one, less the
//! out-of-order window), scrape/target.go `timeLimitAppender`.

use super::change::Change;
use super::outcome::Report;
use super::target_state::TargetState;
use std::collections::{BTreeSet, HashMap};

/// How far ahead of the wall clock a sample's timestamp may be.
const AHEAD_MAX_MS: i64 = 10 * 60 * 1000;

/// The accepted and rejected samples of one scrape.
#[derive(Debug, Default)]
pub(super) struct Judged {
    /// The line indices of the rejected samples, in ascending order.
    pub(super) rejected: Vec<u32>,
    /// The line index and timestamp of each accepted sample with an explicit timestamp, sorted by
    /// index.
    pub(super) accepted: Vec<(u32, i64)>,
    /// The number of samples rejected for not being newer than the last one of their series.
    pub(super) out_of_order: u32,
    /// The number of samples rejected for being too far in the future.
    pub(super) out_of_bounds: u32,
    /// The last timestamp of each series, keyed by the index of its first sample line in the new
    /// layout.
    pub(super) times: HashMap<u32, i64>,
}

/// Checks the timestamps of the samples before line `to`. `stamps` holds pairs of line index and
/// explicit timestamp, sorted by index.
pub(super) fn judge(
    change: &Change<'_>,
    state: &TargetState,
    stamps: &[(u32, i64)],
    to: u32,
    report: &Report,
) -> Judged {
    let mut judged = Judged::default();
    if stamps.is_empty() && state.rare.times.is_empty() {
        return judged;
    }
    let new = change.new;
    let window_ms = state.rules.out_of_order_window_ms;
    let carried = change.carry(&state.rare.times);
    let mut last_ms = carried.clone();
    let mut stamped_series = BTreeSet::new();
    for raw in affected(change, stamps, &carried, to) {
        if new.kept(raw).is_none() || new.is_duplicate(raw) {
            continue;
        }
        let series = new.canonical(raw);
        let last = match last_ms.get(&series) {
            Some(&last) => Some(last),
            None => written_ms(change, state, series),
        };
        let stamp = stamps.binary_search_by_key(&raw, |&(raw, _)| raw);
        let timestamp_ms = match stamp {
            Ok(index) => {
                stamped_series.insert(series);
                stamps[index].1
            }
            Err(_) => report.timestamp_ms,
        };
        let too_far = stamp.is_ok() && timestamp_ms > report.now_ms.saturating_add(AHEAD_MAX_MS);
        if too_far
            || last.is_some_and(|last| timestamp_ms <= last.saturating_sub_unsigned(window_ms))
        {
            judged.rejected.push(raw);
            match too_far {
                true => judged.out_of_bounds += 1,
                false => judged.out_of_order += 1,
            }
            if let Some(last) = last {
                last_ms.insert(series, last);
            }
            continue;
        }
        last_ms.insert(series, timestamp_ms.max(last.unwrap_or(i64::MIN)));
        if stamp.is_ok() {
            judged.accepted.push((raw, timestamp_ms));
        }
    }
    last_ms.retain(|series, last| stamped_series.contains(series) || *last > report.timestamp_ms);
    judged.times = last_ms;
    judged
}

/// The samples before `to` whose timestamps need checking: those with an explicit timestamp, and
/// other samples of series that have or had one.
fn affected(
    change: &Change<'_>,
    stamps: &[(u32, i64)],
    carried: &HashMap<u32, i64>,
    to: u32,
) -> BTreeSet<u32> {
    let mut affected: BTreeSet<u32> = stamps.iter().map(|&(raw, _)| raw).collect();
    affected.extend(carried.keys());
    for same in &change.new.collisions.same {
        affected.insert(same.raw);
        affected.insert(same.first);
    }
    affected.split_off(&to);
    affected
}

/// When a series without explicit timestamps was last written.
fn written_ms(change: &Change<'_>, state: &TargetState, series: u32) -> Option<i64> {
    let raw = change.old_series(series)?;
    // For a series with explicit timestamps, the target's write time does not apply: its last
    // accepted timestamp is in `Rare::times`. The exception is after a failed scrape, when a write
    // time is kept for each line.
    let stamped = change.old.is_some_and(|old| old.is_stamped(raw));
    let unknown = stamped && state.rare.written_each_ms.is_none();
    if unknown { None } else { state.written_ms(raw) }
}
