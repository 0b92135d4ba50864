//! Accepts or rejects samples by their explicit timestamps: out of order, or too far in the future.
//!
//! The last timestamp is only stored for series that have or had explicit ones. For all other
//! series it is the time of the target's last write.
//!
//! Source: Prometheus tsdb/agent/db.go `Append` (a sample must be newer than the last one, less the
//! out-of-order window), scrape/target.go `timeLimitAppender`.

use super::change::Change;
use super::last_times::LastTimes;
use super::outcome::Report;
use super::target_state::TargetState;
use crate::matcher::Scratch;

/// How far ahead of the wall clock a sample's timestamp may be.
const AHEAD_MAX_MS: i64 = 10 * 60 * 1000;

/// The accepted and rejected samples of one scrape.
#[derive(Debug, Default)]
pub(super) struct Judged {
    /// The line indices of the rejected samples, in ascending order.
    pub(super) rejected: Vec<u32>,
    /// Those of them that are not tracked for staleness: all but the ones that repeat the last
    /// sample of their series (deviation 6 in the crate's documentation).
    pub(super) untracked: Vec<u32>,
    /// The line index and timestamp of each accepted sample with an explicit timestamp, sorted by
    /// index.
    pub(super) accepted: Vec<(u32, i64)>,
    /// The number of samples rejected for not being newer than the last one of their series.
    pub(super) out_of_order: u32,
    /// The number of samples rejected for being too far in the future.
    pub(super) out_of_bounds: u32,
    /// By the lines of the new layout.
    pub(super) times: LastTimes,
}

/// Checks the timestamps of the samples before line `to`.
pub(super) fn judge(
    change: &Change<'_>,
    state: &TargetState,
    Scratch { stamps, values, .. }: &Scratch,
    to: u32,
    report: &Report,
) -> Judged {
    let mut judged = Judged::default();
    if stamps.is_empty() && state.rare.times.is_empty() {
        return judged;
    }
    let new = change.new;
    let window_ms = state.rules.out_of_order_window_ms;
    let ahead_ms = report.now_ms.saturating_add(AHEAD_MAX_MS);
    let mut times = state.rare.times.carried(change);
    // A sample without a timestamp needs checking too if its series had one, or has other lines.
    let repeats = new.collisions.same.iter();
    let mut repeats = Vec::from_iter(repeats.flat_map(|same| [same.first, same.raw]));
    repeats.sort_unstable();
    let last = repeats.last().max(stamps.last().map(|(raw, _)| raw));
    let end = last.map_or(0, |raw| raw + 1).max(times.end());
    let mut is_stamped = vec![false; end as usize];
    judged.accepted.reserve(stamps.len());
    let mut stamps = stamps.iter().peekable();
    for (raw, is_kept) in (0..end.min(to)).zip(new.are_kept()) {
        let stamp = stamps.next_if(|stamp| stamp.0 == raw).map(|stamp| stamp.1);
        let is_affected =
            stamp.is_some() || times.get(raw).is_some() || repeats.binary_search(&raw).is_ok();
        if !is_affected || !is_kept || new.is_duplicate(raw) {
            continue;
        }
        let series = new.canonical(raw);
        is_stamped[series as usize] |= stamp.is_some();
        let last = times
            .get(series)
            .or_else(|| written_ms(change, state, series));
        let timestamp_ms = stamp.unwrap_or(report.timestamp_ms);
        let too_far = stamp > Some(ahead_ms);
        if too_far
            || last.is_some_and(|last| timestamp_ms <= last.saturating_sub_unsigned(window_ms))
        {
            judged.rejected.push(raw);
            if !stamp.is_some_and(|ms| times.is_last(series, ms, values[raw as usize])) {
                judged.untracked.push(raw);
            }
            match too_far {
                true => judged.out_of_bounds += 1,
                false => judged.out_of_order += 1,
            }
            if let Some(last) = last {
                times.set(series, last);
            }
            continue;
        }
        times.set(series, timestamp_ms.max(last.unwrap_or(i64::MIN)));
        if stamp.is_some() {
            judged.accepted.push((raw, timestamp_ms));
            if state.rules.track_timestamps_staleness && stamp > last {
                times.set_value(series, values[raw as usize]);
            }
        }
    }
    times.retain(|series, last| is_stamped[series as usize] || last > report.timestamp_ms);
    judged.times = times;
    judged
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
