//! Formats the results of several agents as a Markdown table, with their ratios to the first agent.

use super::stats::AgentStats;
use crate::fleet::{FleetArgs, Spread};
use crate::output::{table_head, table_row};

/// The table of one scenario.
pub(super) fn markdown(
    name: &str,
    fleet: &FleetArgs,
    rounds: u32,
    agents: &[AgentStats],
) -> String {
    let Some((
        AgentStats {
            measured: first, ..
        },
        others,
    )) = agents.split_first()
    else {
        return String::new();
    };
    let mut out = format!(
        "\n{name}: {} targets x {} series every {:?}, medians of {} windows in {rounds} \
         round(s); ratios in p50 / p99 rows compare p99\n\n",
        fleet.targets,
        fleet.series,
        fleet.scrape_interval,
        first.windows.len()
    );
    let names = agents.iter().map(|agent| agent.measured.name.clone());
    let ratios = others
        .iter()
        .map(|other| format!("{} / {}", other.measured.name, first.name));
    out += &table_head(names.chain(ratios).collect());
    let columns: Vec<Vec<Cell>> = agents.iter().map(column).collect();
    for (row, (title, _, base)) in columns[0].iter().enumerate() {
        let texts = columns.iter().map(|cells| cells[row].1.clone());
        let ratios = columns[1..].iter().map(|cells| ratio(cells[row].2, *base));
        out += &table_row(title, texts.chain(ratios));
    }
    out
}

/// The row's title, the cell's text, and the number to compute ratios from, or NaN.
type Cell = (&'static str, String, f64);

fn column(all: &AgentStats) -> Vec<Cell> {
    let m = &all.measured;
    let text = |title, text: String| (title, text, f64::NAN);
    let number = |title, decimals: usize, value: f64| (title, format!("{value:.decimals$}"), value);
    let pair = |decimals: usize, a: f64, b: f64| format!("{a:.decimals$} / {b:.decimals$}");
    let spread = |title, decimals, s: Spread| (title, pair(decimals, s.p50_ms, s.p99_ms), s.p99_ms);
    let (log_text, log_ns) = match m.log_cpu_ns_per_sample {
        Some(ns) => (format!("{ns:.0} ({})", m.log_cpu_by), ns),
        None => (String::new(), f64::NAN),
    };
    let cold = m.cold;
    vec![
        text("version", m.version.clone()),
        text("protocol", m.protocol.clone()),
        text("samples/s", format!("{:.0}", m.samples_per_second)),
        number(
            "CPU-seconds per million samples",
            3,
            m.cpu_seconds_per_million,
        ),
        number("… user", 3, m.user_seconds_per_million),
        number("… system", 3, m.system_seconds_per_million),
        text(
            "… share of threads other than shards",
            all.outside_shards
                .map_or(String::new(), |share| format!("{:.1} %", share * 100.0)),
        ),
        text("anonymous MiB", format!("{:.1}", all.anonymous_mib)),
        number(
            "anonymous bytes per series",
            0,
            all.anonymous_bytes_per_series,
        ),
        text("resident MiB", format!("{:.1}", m.resident_mib)),
        number("resident bytes per series", 0, m.resident_bytes_per_series),
        number("wire bytes per sample", 2, m.wire_bytes_per_sample),
        number("disk bytes per sample", 2, m.disk_bytes_per_sample),
        ("WAL's CPU, ns per sample", log_text, log_ns),
        spread("slot jitter p50 / p99, ms", 2, m.jitter),
        text("slots missed", m.slots_missed.to_string()),
        spread("lag p50 / p99, ms", 0, m.lag),
        number("start to first sample, s", 2, cold.first_sample_seconds),
        number("… CPU-seconds until then", 2, cold.first_sample_cpu_seconds),
        number(
            "start to a sample of every target, s",
            2,
            cold.all_targets_seconds,
        ),
        number("… CPU-seconds until then", 2, cold.all_targets_cpu_seconds),
        text(
            "slots delivered",
            format!("{:.3} %", m.completeness * 100.0),
        ),
        text("samples missing", m.gaps.to_string()),
        text("wrong values", m.wrong_values.to_string()),
        text("inexact values", m.inexact_values.to_string()),
        text(
            "load's own CPU: sink ns per sample / fleet us per scrape",
            pair(0, m.sink_cpu_ns_per_sample, m.fleet_cpu_us_per_scrape),
        ),
        text(
            "CPU steal time, worst window",
            format!("{:.1} %", m.stolen * 100.0),
        ),
        text("findings", m.reason.clone()),
    ]
}

/// Formats a ratio with two digits. A division by zero gives an empty cell.
fn ratio(value: f64, by: f64) -> String {
    let ratio = value / by;
    match ratio {
        _ if !ratio.is_finite() => String::new(),
        10.0.. => format!("{ratio:.0}x"),
        1.0.. => format!("{ratio:.1}x"),
        _ => format!("{ratio:.2}x"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_has_a_cell_for_each_agent_and_ratio() {
        let mut agents = [AgentStats::default(), AgentStats::default()];
        agents[1].measured.reason = "a|b".into();
        let text = markdown("x", &FleetArgs::default(), 2, &agents);
        let rows: Vec<_> = text.lines().filter(|line| line.starts_with('|')).collect();
        assert_eq!(rows.len(), column(&agents[0]).len() + 2);
        assert!(
            rows.iter().all(|row| row.matches('|').count() == 5),
            "{text}"
        );
        assert_eq!(markdown("x", &FleetArgs::default(), 1, &[]), "");
    }

    #[test]
    fn ratios() {
        for (value, by, text) in [
            (2.0, 1.0, "2.0x"),
            (1.0, 3.0, "0.33x"),
            (250.0, 2.0, "125x"),
            (1.0, 0.0, ""),
            (0.0, 0.0, ""),
        ] {
            assert_eq!(ratio(value, by), text);
        }
    }
}
