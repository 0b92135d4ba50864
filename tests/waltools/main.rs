//! Runs `ringscrape wal`, and checks its output, its exit code and the files that it leaves.

mod agent;
mod caps;
mod endpoints;
mod fixture;
mod golden;
mod live;
mod newer;
mod thin;

use std::path::Path;

use ringscrape_tests::command::{Output, cli, run};
use ringscrape_tests::exporter::{Exporter, Page};

/// Runs `ringscrape wal` on `dir` to completion.
fn wal(arguments: &[&str], dir: &Path) -> Output {
    wal_with(arguments, dir, &[])
}

/// Runs `ringscrape wal` on `dir`, with the arguments `more` after the directory.
fn wal_with(arguments: &[&str], dir: &Path, more: &[&str]) -> Output {
    run(cli(&["wal"]).args(arguments).arg(dir).args(more))
}

/// Runs `ringscrape wal`, checks the exit code, and returns stdout with `dir` replaced by `DIR`.
#[track_caller]
fn printed(arguments: &[&str], dir: &Path, code: i32) -> String {
    let text = wal(arguments, dir).expect(code).stdout;
    text.replace(&*dir.to_string_lossy(), "DIR")
}

/// Runs `ringscrape wal` with `--output=json`, checks the exit code, and parses the output.
#[track_caller]
fn json(arguments: &[&str], dir: &Path, code: i32) -> serde_json::Value {
    let mut arguments = arguments.to_vec();
    arguments.push("--output=json");
    serde_json::from_str(&printed(&arguments, dir, code)).expect("JSON")
}

/// Serves values that do not compress. The first series, `number`, counts the scrapes.
fn noisy_exporter(series: u64) -> Exporter {
    Exporter::start(move |scrape| {
        let mut page = format!("number {}\n", scrape.number);
        for index in 1..series {
            let value = (scrape.number * 7_919 + index) as f64 / 7.0;
            page += &format!("x{{series=\"{index}\"}} {value}\n");
        }
        Page::text(page)
    })
}
