//! Prints the demo's stats, as a block redrawn in place on a terminal and as single lines
//! elsewhere.

use std::fmt::Write as _;
use std::time::Duration;

use super::stats::{DemoStats, thousands};
use crate::error::Error;
use crate::output;

pub(super) struct Display {
    live: bool,
    /// The number of lines printed last time, which the next update overwrites on the terminal.
    lines: usize,
}

impl Display {
    pub(super) fn new(live: bool) -> Display {
        Display { live, lines: 0 }
    }

    /// Prints the stats. `end` is the planned length of the run.
    ///
    /// # Errors
    /// `Io` when standard output is closed.
    pub(super) fn show(
        &mut self,
        stats: &DemoStats,
        elapsed: Duration,
        end: Duration,
    ) -> Result<(), Error> {
        let block = render(stats, elapsed, end, self.live);
        if !self.live {
            return output::print(&block);
        }
        let mut text = String::new();
        if self.lines > 0 {
            let _ = write!(text, "\x1b[{}A\x1b[J", self.lines);
        }
        text.push_str(&block);
        self.lines = block.lines().count();
        output::print(&text)
    }
}

/// Formats the stats as a multi-line block if `live`, and as one line otherwise.
fn render(stats: &DemoStats, elapsed: Duration, end: Duration, live: bool) -> String {
    let sink = &stats.sink;
    let fleet = &stats.fleet;
    let usage = stats.usage;
    let per = |amount: f64, count: u64, decimals: usize| match count {
        0 => "-".to_owned(),
        _ => format!("{:.decimals$}", amount / count as f64),
    };
    let elapsed = elapsed.as_secs();
    let end = end.as_secs();
    let seen = thousands(sink.completeness.targets_seen);
    let rate = thousands(stats.samples_per_second as u64);
    let samples = thousands(sink.samples);
    let cpu = per(usage.cpu_seconds() * 1e6, sink.samples, 2);
    let mib = usage.resident_bytes as f64 / f64::from(1 << 20);
    let series_bytes = per(usage.resident_bytes as f64, sink.series, 0);
    let p50 = sink.lag.p50_ms;
    let p99 = sink.lag.p99_ms;
    let percent = |share| format!("{:.2} %", share * 100.0);
    let matched = stats.matched.map_or("-".into(), percent);
    let found = sink.findings;
    let findings = sink.findings.summary();
    if !live {
        return format!(
            "{elapsed:>3} s  {seen} targets  {rate} samples/s  {samples} verified  \
             {cpu} CPU-s/M samples  {mib:.1} MiB  {series_bytes} B/series  lag p99 {p99:.0} ms  \
             matched {matched}  findings: {findings}\n"
        );
    }
    format!(
        "  time       {elapsed} s of {end} s
  scrapes    {seen} of {targets} targets, {scrapes} scrapes, {missed} slots missed, \
             jitter p99 {jitter:.1} ms
  delivered  {rate} samples/s, {wire:.1} bytes a sample on the wire
  CPU        {cpu} s per million samples ({user:.2} s user, {system:.2} s system; \
             now {load:.1} % of a core)
  memory     {mib:.1} MiB resident, {series_bytes} bytes a series ({series} series)
  lag        p50 {p50:.0} ms, p99 {p99:.0} ms
  matched    {matched}
  verified   {samples} samples: {gaps} gaps, {duplicates} duplicates, {wrong} wrong values; \
             findings: {findings}\n",
        targets = thousands(fleet.targets.into()),
        scrapes = thousands(fleet.scrapes),
        missed = fleet.slots_missed,
        jitter = fleet.jitter.p99_ms,
        wire = sink.wire_bytes_per_sample,
        user = usage.user_seconds,
        system = usage.system_seconds,
        load = stats.cores * 100.0,
        series = thousands(sink.series),
        gaps = found.gaps + found.lost_scrapes,
        duplicates = found.duplicates_identical + found.duplicates_different,
        wrong = found.wrong_values + found.swapped + found.repeated,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_is_stable_in_height_and_line_is_one() {
        let first = DemoStats::default();
        let mut later = DemoStats::default();
        later.sink.samples = u64::MAX;
        later.matched = Some(0.5);
        let time = Duration::from_secs(60);
        let height = |stats, live| render(stats, time, time, live).lines().count();
        assert_eq!(height(&later, true), height(&first, true));
        assert_eq!(height(&first, false), 1);
    }
}
