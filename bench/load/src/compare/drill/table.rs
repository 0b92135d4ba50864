//! Formats the results of the receiver outage test as a Markdown table with one column per agent.

use super::{DrillRecord, Drilled};
use crate::output::{Row, table};

const ROWS: &[Row<Drilled>] = &[
    ("version", |run| run.version.clone()),
    ("live samples/s", |run| {
        format!("{:.0}", run.live_samples_per_second)
    }),
    ("outage, s", |run| format!("{:.0}", run.outage_seconds)),
    ("samples in the outage", |run| {
        run.outage_samples.to_string()
    }),
    ("samples delivered", |run| run.delivered.to_string()),
    ("samples lost", |run| run.lost.to_string()),
    ("samples out of order", |run| run.out_of_order.to_string()),
    ("duplicate samples", |run| run.again.to_string()),
    ("memory before, MiB", |run| mib(run.memory_steady_bytes)),
    ("… peak during outage, MiB", |run| {
        mib(run.memory_outage_bytes)
    }),
    ("… peak after it, MiB", |run| {
        mib(run.memory_catch_up_bytes)
    }),
    ("… ratio", |run| format!("{:.2}x", run.memory_ratio())),
    ("catch-up, s", |run| {
        let seconds = run.catch_up_seconds;
        seconds.map_or("not in time".into(), |seconds| format!("{seconds:.1}"))
    }),
    ("… samples/s", |run| {
        format!("{:.0}", run.catch_up_samples_per_second)
    }),
    ("… relative to the live rate", |run| {
        format!("{:.1}x", run.catch_up_ratio())
    }),
    ("… CPU-seconds per million samples", |run| {
        format!("{:.3}", run.catch_up_cpu_seconds_per_million)
    }),
    ("lag per 10 s after the outage, s", |run| {
        let lags = run.lag_seconds.iter().map(|lag| format!("{lag:.1}"));
        Vec::from_iter(lags).join(" ")
    }),
    ("lag falls steadily", |run| {
        let text = if run.lag_falls() { "yes" } else { "no" };
        text.to_owned()
    }),
    (
        "other receiver's lag p99 before / since outage, ms",
        |run| format!("{:.0} / {:.0}", run.other_lag_steady_ms, run.other_lag_ms),
    ),
    ("scrapes missed since outage", |run| {
        run.slots_missed.to_string()
    }),
    ("scrape jitter p99 since outage, ms", |run| {
        format!("{:.2}", run.jitter_ms)
    }),
    ("findings", |run| run.findings.clone()),
    ("shortcomings", |run| match run.shortcomings() {
        none if none.is_empty() => "none".into(),
        found => found.join(", "),
    }),
    ("ended with", |run| run.complaint.clone()),
];

fn mib(bytes: u64) -> String {
    format!("{:.1}", bytes as f64 / f64::from(1 << 20))
}

pub(super) fn markdown(record: &DrillRecord) -> String {
    format!(
        "\nOutage drill: {} targets x {} series every {} s, one of two receivers down\n\n{}",
        record.targets,
        record.series,
        record.interval_seconds,
        table(&record.agents, |agent| agent.name.clone(), ROWS)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_has_a_cell_for_each_agent() {
        let odd = Drilled {
            complaint: "a|b\nc".into(),
            ..Drilled::default()
        };
        let record = DrillRecord {
            agents: vec![Drilled::default(), odd],
            ..DrillRecord::default()
        };
        let text = markdown(&record);
        let rows: Vec<_> = text.lines().filter(|line| line.starts_with('|')).collect();
        assert_eq!(rows.len(), ROWS.len() + 2);
        assert!(
            rows.iter().all(|row| row.matches('|').count() == 4),
            "{text}"
        );
    }
}
