//! Renders a benchmark record as the detailed tables of `bench/records/README.md`.

use serde_json::Value;

use super::record::{Agent, Load, Record, thousands};

/// Shown in place of the figures of an agent that delivered no samples.
const FAILED: &str = "failed";

/// The title of an optional row, shown only if the CPU time of the WAL was measured for at least
/// one agent.
const LOG_CPU: &str = "CPU of the WAL, ns per sample";

/// The title of a row that is shown only if the record has this figure.
const OUTSIDE_SHARDS: &str = "… share of threads other than shards";

type Row = (&'static str, fn(&Agent) -> String);

const CPU: Row = ("CPU-seconds per million samples", |agent| {
    format!("{:.2}", agent.cpu_seconds_per_million)
});
const MEMORY: Row = ("anonymous bytes per series", |agent| {
    thousands(agent.anonymous_bytes_per_series)
});
const WIRE: Row = ("wire bytes per sample", |agent| {
    format!("{:.1}", agent.wire_bytes_per_sample)
});
const DISK: Row = ("disk bytes per sample", |agent| {
    format!("{:.1}", agent.disk_bytes_per_sample)
});

/// The rows of the first load's table.
const ROWS: &[Row] = &[
    ("protocol", |a| a.protocol.clone()),
    CPU,
    (OUTSIDE_SHARDS, |a| match a.outside_shards {
        Some(share) => format!("{:.1} %", share * 100.0),
        None => String::new(),
    }),
    MEMORY,
    ("resident bytes per series", |a| {
        thousands(a.resident_bytes_per_series)
    }),
    WIRE,
    DISK,
    (LOG_CPU, |a| match a.log_cpu_ns_per_sample {
        Some(ns) => format!("{ns:.0}"),
        None => "not measured".to_owned(),
    }),
    ("lag from scrape to receiver, p50 / p99 ms", |a| {
        pair(a.lag_ms, 0)
    }),
    ("distance from the slot, p50 / p99 ms", |a| {
        pair(a.jitter_ms, 1)
    }),
    ("start to a sample of every target, s / CPU-s", |a| {
        pair(a.all_targets, 1)
    }),
    ("slots missed", |a| thousands(a.slots_missed)),
    ("samples missing or wrong", |a| match a.inexact {
        0.0 => thousands(a.missing_or_wrong),
        inexact => format!(
            "{} ({} off in the last bits)",
            thousands(a.missing_or_wrong),
            thousands(inexact)
        ),
    }),
];

fn pair([one, two]: [f64; 2], digits: usize) -> String {
    format!("{one:.digits$} / {two:.digits$}")
}

/// Renders the chart, a full table for the first load, and one table for each main figure of the
/// other loads. `path` and `chart` are relative to the page.
pub(super) fn section(
    record: &Record,
    path: &str,
    chart: &str,
    saturation: Option<&Value>,
) -> String {
    let Some((first, others)) = record.loads.split_first() else {
        return String::new();
    };
    let mut out = format!(
        "`{}`: {}; on {}. [The record]({path}) has every window, the versions and the command \
         lines.\n\n![CPU, memory and wire bytes by agent]({chart})\n\n",
        first.name, first.text, record.machine
    );
    let agents = &first.agents;
    let row = |name: &str, cell: &dyn Fn(&Agent) -> String| {
        let cells: Vec<String> = agents.iter().map(cell).collect();
        format!("| {name} | {} |\n", cells.join(" | "))
    };
    let head =
        |title: &str| row(title, &Agent::title) + "|---|" + &"---:|".repeat(agents.len()) + "\n";
    out += &head("");
    let has_log_cpu = agents.iter().any(|a| a.log_cpu_ns_per_sample.is_some());
    let is_shown = |row: &&Row| match row.0 {
        LOG_CPU => has_log_cpu,
        OUTSIDE_SHARDS => agents.iter().any(|a| a.outside_shards.is_some()),
        _ => true,
    };
    for (name, cell) in ROWS.iter().filter(is_shown) {
        out += &row(name, &|agent| match agent.delivered {
            true => cell(agent),
            false => FAILED.to_owned(),
        });
    }
    if let Some(results) = saturation {
        // `load saturate` has only generated pages.
        let title = match first.name.as_str() {
            "real" => "most samples/s held on one core, generated pages",
            _ => "most samples/s held on one core",
        };
        out += &row(title, &|a| highest_rate(results, a));
    }
    let (settings, others): (Vec<_>, Vec<_>) = others
        .iter()
        .partition(|load| load.name == "company-settings");
    out.extend(settings.iter().map(|load| of_settings(&load.agents)));
    if others.is_empty() {
        return out;
    }
    out += "\n### Other loads\n";
    for (title, cell) in [CPU, MEMORY, WIRE, DISK] {
        out += "\n";
        out += &head(title);
        for load in &others {
            out += &row(&load.name, &|column| cell_of(load, column, cell));
        }
    }
    out
}

/// The table of what each setting costs, as multiples of the first. Rules drop samples, so it
/// compares what is used in a second, and not for a sample.
fn of_settings(runs: &[Agent]) -> String {
    let mut out = "\n| ringscrape on this fleet, as multiples of its defaults | CPU | memory | wire bytes |\n\
         |---|---:|---:|---:|\n".to_owned();
    let figures: [fn(&Agent) -> f64; 3] = [
        |run| run.cpu_seconds_per_million * run.samples_per_second,
        |run| run.anonymous_mib,
        |run| run.wire_bytes_per_sample * run.samples_per_second,
    ];
    for run in runs.iter().skip(1) {
        let title = match &*run.name {
            "64-cores" => "up to 64 shards, as on a host with 64 cores",
            "rules" => "four usual `metric_relabel_configs`",
            "remote-write-2.0" => "remote write 2.0 with snappy",
            "otlp" => "OTLP with gzip",
            other => other,
        };
        let cells = figures.map(|of| match run.delivered && run.missing_or_wrong == 0.0 {
            true => format!("{:.2}", of(run) / of(&runs[0])),
            false => FAILED.to_owned(),
        });
        out += &format!("| {title} | {} |\n", cells.join(" | "));
    }
    out
}

/// The figure under `load` of the agent that has the same name and version as `column`.
fn cell_of(load: &Load, column: &Agent, cell: fn(&Agent) -> String) -> String {
    let title = column.title();
    match load.agents.iter().find(|agent| agent.title() == title) {
        None => "not measured".to_owned(),
        Some(agent) if !agent.delivered => FAILED.to_owned(),
        Some(agent) => cell(agent),
    }
}

/// The highest sample rate that an agent sustained, prefixed with `≥` if the load generator reached
/// its limit before the agent did.
fn highest_rate(saturation: &Value, agent: &Agent) -> String {
    let mut results = saturation.as_array().into_iter().flatten();
    let Some(result) = results.find(|result| result["name"] == agent.name) else {
        return "not measured".to_owned();
    };
    let rate = thousands(result["held_per_second"].as_f64().unwrap_or(0.0));
    match result["limit"].as_str() {
        Some(limit) if limit.starts_with("at least") => format!("≥ {rate}"),
        _ => rate,
    }
}

#[cfg(test)]
mod tests {
    use super::super::record;
    use super::*;

    #[test]
    fn a_setting_is_compared_with_the_first_by_what_it_uses_in_a_second() {
        let mut content = crate::cost::tests::fixture();
        let load = &mut content["scenarios"][1];
        load["scenario"] = "company-settings".into();
        load["agents"][1]["gaps"] = 1.into();
        load["agents"][2]["name"] = "otlp".into();
        load["agents"][2]["samples_per_second"] = 2_500.into();
        let text = section(&record::read(&content).unwrap(), "", "", None);
        assert!(
            text.ends_with("| failed |\n| OTLP with gzip | 2.00 | 4.00 | 2.00 |\n"),
            "{text}"
        );
    }

    #[test]
    fn every_row_has_a_cell_for_each_agent() {
        let mut content = crate::cost::tests::fixture();
        let record = record::read(&content).unwrap();
        let saturation = serde_json::json!([
            {"name": "ringscrape", "held_per_second": 1e6, "limit": "at least: x"},
        ]);
        let text = section(&record, "p.json", "c.svg", Some(&saturation));
        let rows: Vec<_> = text.lines().filter(|line| line.starts_with('|')).collect();
        assert_eq!(rows.len(), ROWS.len() - 2 + 3 + 4 * 3);
        let bars = record.loads[0].agents.len() + 2;
        assert!(
            rows.iter().all(|row| row.matches('|').count() == bars),
            "{text}"
        );
        assert!(text.contains("| ≥ 1,000,000 | not measured |"), "{text}");
        assert!(
            text.contains("| busy | 300 | 2,700 | 1,200 |") && !text.contains(FAILED),
            "{text}"
        );
        content["scenarios"][0]["agents"][1]["log_cpu_ns_per_sample"] = 412.4.into();
        let with = section(&record::read(&content).unwrap(), "", "", None);
        assert!(!text.contains(LOG_CPU));
        let row = with.lines().find(|line| line.contains(LOG_CPU)).unwrap();
        assert!(
            row.contains("| not measured | 412 | not measured |"),
            "{row}"
        );
        content["scenarios"][1]["agents"][2]["samples_per_second"] = 0.0.into();
        let record = record::read(&content).unwrap();
        assert_eq!(section(&record, "", "", None).matches(FAILED).count(), 4);
    }
}
