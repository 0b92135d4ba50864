//! Renders the table at the top of the README, from the loads that replay real programs.

use super::record::{Agent, Load, Record, thousands};

/// A row's title, its load, its figure and that figure's decimals.
type Row = (&'static str, &'static str, fn(&Agent) -> f64, usize);

const CPU: fn(&Agent) -> f64 = |agent| agent.cpu_seconds_per_million;
const ROWS: &[Row] = &[
    ("CPU-seconds per million samples", "real", CPU, 2),
    (
        "… to a receiver that takes only snappy",
        "real-snappy",
        CPU,
        2,
    ),
    (
        "… scraped as protobuf (vmagent: text)",
        "real-protobuf",
        CPU,
        2,
    ),
    ("Anonymous memory, MiB", "real", |a| a.anonymous_mib, 0),
    (
        "… with mapped files (resident), MiB",
        "real",
        |agent| agent.resident_mib,
        0,
    ),
    (
        "Bytes sent per sample",
        "real",
        |a| a.wire_bytes_per_sample,
        1,
    ),
];

/// The table at the top of the README, or `None` if the record lacks the load `real`.
pub(super) fn table(record: &Record) -> Option<String> {
    let load = |name: &str| record.loads.iter().find(|load| load.name == name);
    let real = load("real")?;
    let titles: Vec<String> = real.agents.iter().map(Agent::title).collect();
    let mut out = format!(
        "| [{} targets with real pages](#what-it-costs) | {} |\n|---|{}\n",
        thousands(real.targets),
        titles.join(" | "),
        "---:|".repeat(titles.len())
    );
    for (title, name, figure, decimals) in ROWS {
        let Some(load) = load(name) else { continue };
        let of = |title: &String| delivered(load, title).map(figure);
        let cells = titles.iter().enumerate().map(|(column, title)| {
            match (of(title), of(&titles[0]).filter(|_| column > 0)) {
                (Some(value), Some(own)) => {
                    format!("{value:.decimals$} ({:.1} times)", value / own)
                }
                (Some(value), None) => format!("{value:.decimals$}"),
                (None, _) => "not measured".to_owned(),
            }
        });
        out += &format!("| {title} | {} |\n", Vec::from_iter(cells).join(" | "));
    }
    Some(out)
}

fn delivered<'a>(load: &'a Load, title: &str) -> Option<&'a Agent> {
    let mut agents = load.agents.iter();
    agents.find(|agent| agent.delivered && agent.title() == title)
}

#[cfg(test)]
mod tests {
    use super::super::record;
    use super::*;

    #[test]
    fn each_row_takes_its_figures_from_its_load() {
        let mut content = crate::cost::tests::fixture();
        assert_eq!(table(&record::read(&content).unwrap()), None);
        content["scenarios"][0]["scenario"] = "real".into();
        let snappy = &mut content["scenarios"][1];
        snappy["scenario"] = "real-snappy".into();
        snappy["agents"][0]["cpu_seconds_per_million"] = 0.5.into();
        snappy["agents"][1]["samples_per_second"] = 0.into();
        let text = table(&record::read(&content).unwrap()).unwrap();
        for row in [
            "samples | 1.00 | 9.00 (9.0 times) | 4.00 (4.0 times) |\n",
            "snappy | 0.50 | not measured | 4.00 (8.0 times) |\n",
            "memory, MiB | 20 | 180 (9.0 times) | 80 (4.0 times) |\n",
            "MiB | 30 | 270 (9.0 times) | 120 (4.0 times) |\n",
        ] {
            assert!(text.contains(row), "{text}");
        }
        assert!(!text.contains("protobuf"));
    }
}
