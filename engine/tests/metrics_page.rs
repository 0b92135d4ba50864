//! Checks that the reference pages in `docs` match the tables that they are generated from.

use std::fmt::Write;

/// Run with `UPDATE_DOCS=1` to regenerate the page.
#[test]
fn metrics_page_is_current() {
    ringscrape_engine::discovery::register_kinds();
    let mut page = String::from(
        "# Metrics\n\nWhat `/metrics` shows. It is generated from the source.\n\n\
         | Metric | Kind | Labels | Meaning |\n|---|---|---|---|\n",
    );
    for metric in ringscrape_metrics::registry() {
        let labels: Vec<String> = metric.labels.iter().map(|l| format!("`{l}`")).collect();
        let kind = metric.kind.as_str();
        writeln!(
            page,
            "| `{}` | {kind} | {} | {} |",
            metric.name,
            labels.join(", "),
            metric.help
        )
        .unwrap();
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/metrics.md");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path, &page).unwrap();
    }
    let have = std::fs::read_to_string(path).unwrap_or_default();
    assert!(
        have == page,
        "docs/metrics.md is stale: run this test with UPDATE_DOCS=1"
    );
}

/// Run with `UPDATE_DOCS=1` to regenerate the page.
#[test]
fn page_of_discovery_kinds_is_current() {
    ringscrape_engine::discovery::register_kinds();
    let page = ringscrape_engine::discovery::reference();
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/discovery-kinds.md");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path, &page).unwrap();
    }
    let have = std::fs::read_to_string(path).unwrap_or_default();
    assert!(have == page, "{path} is stale: run with UPDATE_DOCS=1");
}
