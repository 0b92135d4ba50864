//! Generates and checks the README's headline and the detailed tables, from the benchmark records.

mod chart;
mod headline;
mod record;
mod table;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::report::Report;

const FOLDER: &str = "bench/records";
const README: &str = "README.md";
/// The page with the detailed tables. It is in `FOLDER`, so it links to records by their names.
const DETAILS: &str = "bench/records/README.md";
const BEGIN: &str = "<!-- cost: written by `cargo xtask cost` -->";
const END: &str = "<!-- /cost -->";
const HEADLINE_BEGIN: &str = "<!-- headline: written by `cargo xtask cost` -->";
const HEADLINE_END: &str = "<!-- /headline -->";

/// Writes the README's headline, the detailed tables and their SVG chart.
pub(crate) fn write(root: &Path, report: &mut Report) {
    let written = generate(root).and_then(|files| {
        if files.is_empty() {
            return Err(format!(
                "no record in {FOLDER}; create one with `ringscrape load compare --report`"
            ));
        }
        files.iter().try_for_each(|(path, text)| {
            fs::write(root.join(path), text)
                .map_err(|error| format!("cannot write {path}: {error}"))
        })
    });
    report.step("cost", written.err().as_slice());
}

/// Returns an error message for each generated file that does not match the newest records.
pub(crate) fn stale(root: &Path) -> Vec<String> {
    match generate(root) {
        Ok(files) => files
            .iter()
            .filter(|(path, text)| fs::read_to_string(root.join(path)).ok().as_ref() != Some(text))
            .map(|(path, _)| format!("{path}: out of date with {FOLDER}; run `cargo xtask cost`"))
            .collect(),
        Err(complaint) => vec![complaint],
    }
}

/// Returns the path and new contents of each page and of the chart, or nothing if there is no
/// benchmark record.
fn generate(root: &Path) -> Result<Vec<(String, String)>, String> {
    let records = records(root)?;
    let newest = |key: &str| records.iter().rfind(|(_, json)| !json[key].is_null());
    let mut compared = Vec::from_iter(records.iter().rev());
    compared.retain(|(_, json)| !json["scenarios"].is_null());
    // The headline comes first. Each other load is taken from the newest record that has it.
    compared.sort_by_key(|(_, json)| json["scenarios"][0]["scenario"] != "company");
    let read = |(name, json): (&String, &Value)| {
        record::read(json).ok_or_else(|| format!("{FOLDER}/{name}: fields are missing"))
    };
    let mut found = compared.into_iter();
    let Some((name, json)) = found.next() else {
        return Ok(Vec::new());
    };
    let mut record = read((name, json))?;
    let mut note = String::new();
    for (name, json) in found {
        let mut more = read((name, json))?.loads;
        more.retain(|load| record.loads.iter().all(|known| known.name != load.name));
        if !more.is_empty() {
            let loads = Vec::from_iter(more.iter().map(|load| format!("`{}`", load.name)));
            note += &format!("\n[Another record]({name}) has {}.", loads.join(", "));
        }
        record.loads.extend(more);
    }
    let chart = Path::new(name).with_extension("svg").display().to_string();
    let saturation = newest("saturation").map(|(_, json)| &json["saturation"]);
    let section = table::section(&record, name, &chart, saturation) + &note;
    let page = |path: &str, begin: &str, end: &str, part: &str| {
        let old =
            fs::read_to_string(root.join(path)).map_err(|error| format!("{path}: {error}"))?;
        between(&old, begin, end, part)
            .map(|new| (path.to_owned(), new))
            .ok_or_else(|| format!("{path}: expected `{begin}` followed by `{end}`"))
    };
    let mut files = vec![
        page(DETAILS, BEGIN, END, &section)?,
        (format!("{FOLDER}/{chart}"), chart::svg(&record)),
    ];
    if let Some(table) = headline::table(&record) {
        files.push(page(README, HEADLINE_BEGIN, HEADLINE_END, &table)?);
    }
    Ok(files)
}

/// Replaces the part of `text` between `begin` and `end` with `new`. `None` if a marker is missing.
fn between(text: &str, begin: &str, end: &str, new: &str) -> Option<String> {
    let start = text.find(begin)? + begin.len();
    let stop = start + text[start..].find(end)?;
    Some(format!(
        "{}\n\n{}\n\n{}",
        &text[..start],
        new.trim(),
        &text[stop..]
    ))
}

/// Reads all benchmark records, keyed by file name. Names begin with the date, so the newest is
/// last.
fn records(root: &Path) -> Result<BTreeMap<String, Value>, String> {
    let entries = fs::read_dir(root.join(FOLDER))
        .into_iter()
        .flatten()
        .flatten();
    let names = entries.map(|entry| entry.file_name().display().to_string());
    let read = |name: String| {
        let path = format!("{FOLDER}/{name}");
        let bytes = fs::read(root.join(&path)).map_err(|error| format!("{path}: {error}"))?;
        let json = serde_json::from_slice(&bytes).map_err(|error| format!("{path}: {error}"))?;
        Ok((name, json))
    };
    names
        .filter(|name| name.ends_with(".json"))
        .map(read)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// A benchmark record with three agents and two load scenarios.
    pub(super) fn fixture() -> Value {
        let agents = [("ringscrape", 1.0), ("prometheus", 9.0), ("vmagent", 4.0)];
        let agents = agents.map(|(name, cost)| {
            json!({
                "name": name, "version": "1.2+ds", "protocol": "snappy 1.0",
                "samples_per_second": 5000, "cpu_seconds_per_million": cost,
                "anonymous_bytes_per_series": cost * 300.0, "anonymous_mib": cost * 20.0,
                "resident_bytes_per_series": cost * 400.0, "resident_mib": cost * 30.0,
                "wire_bytes_per_sample": cost * 3.0, "disk_bytes_per_sample": cost,
                "lag": {"p50_ms": 90, "p99_ms": 106.5}, "jitter": {"p50_ms": 0, "p99_ms": 1.2},
                "cold": {"all_targets_seconds": 2, "all_targets_cpu_seconds": cost},
                "gaps": 0, "wrong_values": 0, "inexact_values": cost - 1.0, "slots_missed": 0,
            })
        });
        let loads = ["1000x1000", "busy"].map(|name| {
            json!({
                "scenario": name, "targets": 1000, "series": 1000, "interval_seconds": 10,
                "rounds": 2, "windows": 1, "window_seconds": 4, "agents": agents,
            })
        });
        json!({"machine": {"cpu": "X", "cores": 2, "kernel": "6.1.0"}, "scenarios": loads})
    }

    #[test]
    fn markers() {
        assert_eq!(
            between("a<b>x</b>c", "<b>", "</b>", " y ").as_deref(),
            Some("a<b>\n\ny\n\n</b>c")
        );
        assert_eq!(between("a</b><b>c", "<b>", "</b>", "y"), None);
    }

    #[test]
    fn a_stale_section_is_found_and_written_anew() {
        let root = std::env::temp_dir().join(format!("xtask-cost-{}", std::process::id()));
        let put = |path: &str, text: &str| fs::write(root.join(path), text).unwrap();
        fs::create_dir_all(root.join(FOLDER)).unwrap();
        put(README, "# x\n");
        put(DETAILS, &format!("# x\n{BEGIN}\nold\n{END}\n"));
        assert!(stale(&root).is_empty(), "no records, nothing to check");
        put("bench/records/2026-01-01-a.json", &fixture().to_string());
        assert_eq!(stale(&root).len(), 2);
        let mut report = Report::default();
        write(&root, &mut report);
        assert_eq!((report.failed(), stale(&root).len()), (0, 0));
        // Adding a newer benchmark result makes two files out of date: the tables, and the result's
        // chart, which does not exist yet.
        put(
            "bench/records/2026-01-02-b.json",
            &fixture().to_string().replace("\"6.1.0\"", "\"6.2.0\""),
        );
        assert_eq!(stale(&root).len(), 2);
        // A record of the company gives the headline, and comes before a newer one.
        let real = fixture().to_string().replace("1000x1000", "company");
        put("bench/records/2026-01-01-real.json", &real);
        assert!(stale(&root)[0].contains(HEADLINE_BEGIN));
        put(README, &[HEADLINE_BEGIN, HEADLINE_END].join("\n"));
        write(&root, &mut report);
        let readme = fs::read_to_string(root.join(README)).unwrap();
        assert!(readme.contains("mixed fleet") && readme.contains(DETAILS));
        assert!(!readme.contains("| busy |"), "{readme}");
        let details = fs::read_to_string(root.join(DETAILS)).unwrap();
        for part in [
            "`company`",
            "| 1000x1000 |",
            "](2026-01-01-real.json)",
            "](2026-01-01-real.svg)",
            "](2026-01-02-b.json)",
        ] {
            assert!(details.contains(part), "{details}");
        }
        assert!(root.join(FOLDER).join("2026-01-01-real.svg").exists());
        // Both records have this load. It is shown once in each of the four tables.
        assert_eq!(details.matches("| busy |").count(), 4);
        // An older record adds only the loads that no newer one has.
        assert!(!details.contains("01-a.json"), "{details}");
        let older = fixture().to_string().replace("busy", "churn");
        put("bench/records/2026-01-01-a.json", &older);
        write(&root, &mut report);
        let details = fs::read_to_string(root.join(DETAILS)).unwrap();
        assert!(details.contains("01-a.json) has `churn`."), "{details}");
        put("bench/records/2026-01-02-b.json", "{");
        assert_eq!(stale(&root).len(), 1);
        fs::remove_dir_all(&root).unwrap();
    }
}
