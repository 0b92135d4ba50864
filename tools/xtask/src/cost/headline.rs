//! Renders the table at the top of the README, from the loads `company` and `real`.

use super::DETAILS;
use super::record::{Agent, Load, Record};

/// A row's title, its load, its figure and that figure's decimals.
type Row = (&'static str, &'static str, fn(&Agent) -> f64, usize);

const CPU: fn(&Agent) -> f64 = |agent| agent.cpu_seconds_per_million;
const MEMORY: fn(&Agent) -> f64 = |agent| agent.anonymous_mib;
const SENT: fn(&Agent) -> f64 = |agent| agent.wire_bytes_per_sample;
const ROWS: &[Row] = &[
    (
        "A company's mixed fleet: CPU-seconds per million samples",
        "company",
        CPU,
        2,
    ),
    ("… anonymous memory, MiB", "company", MEMORY, 0),
    ("… bytes sent per sample", "company", SENT, 1),
    (
        "Many copies of four programs: CPU-seconds per million samples",
        "real",
        CPU,
        2,
    ),
    ("… anonymous memory, MiB", "real", MEMORY, 0),
    ("… bytes sent per sample", "real", SENT, 1),
];

/// The table at the top of the README, or `None` if the record lacks the load `company`.
pub(super) fn table(record: &Record) -> Option<String> {
    let load = |name: &str| record.loads.iter().find(|load| load.name == name);
    let titles: Vec<String> = load("company")?.agents.iter().map(Agent::title).collect();
    let mut out = format!(
        "| [What it costs]({DETAILS}) | {} |\n|---|{}\n",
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
        content["scenarios"][0]["scenario"] = "company".into();
        let real = &mut content["scenarios"][1];
        real["scenario"] = "real".into();
        real["agents"][0]["cpu_seconds_per_million"] = 0.5.into();
        real["agents"][1]["samples_per_second"] = 0.into();
        let text = table(&record::read(&content).unwrap()).unwrap();
        for row in [
            "samples | 1.00 | 9.00 (9.0 times) | 4.00 (4.0 times) |\n",
            "programs: CPU-seconds per million samples | 0.50 | not measured | 4.00 (8.0 times) |\n",
            "memory, MiB | 20 | 180 (9.0 times) | 80 (4.0 times) |\n",
            "sample | 3.0 | 27.0 (9.0 times) | 12.0 (4.0 times) |\n",
        ] {
            assert!(text.contains(row), "{text}");
        }
    }
}
