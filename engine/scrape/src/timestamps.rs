//! Accepts or rejects samples by their explicit timestamps: out of order, or too far in the future.
//!
//! The last timestamp is only stored for series that have or had explicit ones. For all other
//! series it is the time of the target's last write.
//!
//! Source: Prometheus tsdb/agent/db.go `Append` (a sample must be newer than the last one, less the
//! out-of-order window), scrape/target.go `timeLimitAppender`.

use super::change::LayoutDiff;
use super::last_times::LastTimestamps;
use super::outcome::Report;
use super::target_state::TargetState;
use crate::matcher::Scratch;

/// How far ahead of the wall clock a sample's timestamp may be.
const AHEAD_MAX_MS: i64 = 10 * 60 * 1000;

/// The accepted and rejected samples of one scrape.
#[derive(Debug, Default)]
pub(super) struct TimestampVerdicts {
    /// The line indices of the rejected samples, in ascending order.
    pub(super) rejected: Vec<u32>,
    /// The rejected samples that are not tracked for staleness. That is all of them, except those
    /// that repeat the last sample of their series (deviation 6 in the crate's documentation).
    pub(super) untracked: Vec<u32>,
    /// The line index and timestamp of each accepted sample with an explicit timestamp, sorted by
    /// index.
    pub(super) accepted: Vec<(u32, i64)>,
    /// The number of samples rejected for not being newer than the last one of their series.
    pub(super) out_of_order: u32,
    /// The number of samples rejected for being too far in the future.
    pub(super) out_of_bounds: u32,
    /// The last timestamp of each series, indexed by the lines of the new layout.
    pub(super) times: LastTimestamps,
}

/// Checks the timestamps of the samples before line `to`.
pub(super) fn check_timestamps(
    change: &LayoutDiff<'_>,
    state: &TargetState,
    Scratch {
        timestamps: stamps,
        values,
        ..
    }: &Scratch,
    to: u32,
    report: &Report,
) -> TimestampVerdicts {
    let mut verdicts = TimestampVerdicts::default();
    if stamps.is_empty() && state.rare.times.is_empty() {
        return verdicts;
    }
    let new = change.new;
    let window_ms = state.rules.out_of_order_window_ms;
    let ahead_ms = report.now_ms.saturating_add(AHEAD_MAX_MS);
    let mut times = state.rare.times.reindexed(change);
    // A sample without a timestamp needs checking too if its series had one, or has other lines.
    let repeats = new.collisions.repeats.iter();
    let mut repeats = Vec::from_iter(repeats.flat_map(|same| [same.first, same.line_index]));
    repeats.sort_unstable();
    let last = repeats
        .last()
        .max(stamps.last().map(|(line_index, _)| line_index));
    let end = last.map_or(0, |line_index| line_index + 1).max(times.end());
    let mut is_stamped = vec![false; end as usize];
    verdicts.accepted.reserve(stamps.len());
    let mut stamps = stamps.iter().peekable();
    for (line_index, is_kept) in (0..end.min(to)).zip(new.are_kept()) {
        let stamp = stamps
            .next_if(|stamp| stamp.0 == line_index)
            .map(|stamp| stamp.1);
        let is_affected = stamp.is_some()
            || times.get(line_index).is_some()
            || repeats.binary_search(&line_index).is_ok();
        if !is_affected || !is_kept || new.is_duplicate(line_index) {
            continue;
        }
        let series = new.first_line_of_series(line_index);
        is_stamped[series as usize] |= stamp.is_some();
        let last = times
            .get(series)
            .or_else(|| written_ms(change, state, series));
        let timestamp_ms = stamp.unwrap_or(report.timestamp_ms);
        let too_far = stamp > Some(ahead_ms);
        if too_far
            || last.is_some_and(|last| timestamp_ms <= last.saturating_sub_unsigned(window_ms))
        {
            verdicts.rejected.push(line_index);
            if !stamp.is_some_and(|ms| times.is_last(series, ms, values[line_index as usize])) {
                verdicts.untracked.push(line_index);
            }
            match too_far {
                true => verdicts.out_of_bounds += 1,
                false => verdicts.out_of_order += 1,
            }
            if let Some(last) = last {
                times.set(series, last);
            }
            continue;
        }
        times.set(series, timestamp_ms.max(last.unwrap_or(i64::MIN)));
        if stamp.is_some() {
            verdicts.accepted.push((line_index, timestamp_ms));
            if state.rules.track_timestamps_staleness && stamp > last {
                times.set_value(series, values[line_index as usize]);
            }
        }
    }
    times.retain(|series, last| is_stamped[series as usize] || last > report.timestamp_ms);
    verdicts.times = times;
    verdicts
}

/// When a series without explicit timestamps was last written.
fn written_ms(change: &LayoutDiff<'_>, state: &TargetState, series: u32) -> Option<i64> {
    let line_index = change.old_series(series)?;
    // For a series with explicit timestamps, the target's write time does not apply: its last
    // accepted timestamp is in `RareState::times`. The exception is after a failed scrape, when a
    // write time is kept for each line.
    let stamped = change.old.is_some_and(|old| old.has_timestamp(line_index));
    let unknown = stamped && state.rare.written_per_line_ms.is_none();
    if unknown {
        None
    } else {
        state.written_ms(line_index)
    }
}
