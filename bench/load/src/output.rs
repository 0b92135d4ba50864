//! Writes reports, tables and progress notes, and fetches reports from the running simulated
//! targets or receiver.

use std::io::Write as _;
use std::net::SocketAddr;
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::Error;
use crate::http::client;

/// Writes one line to standard error, ignoring write errors.
pub(crate) fn note(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}

/// Writes text to standard output.
///
/// # Errors
/// `Io` when standard output is closed.
pub(crate) fn print(text: &str) -> Result<(), Error> {
    let mut out = std::io::stdout().lock();
    out.write_all(text.as_bytes())
        .and_then(|()| out.flush())
        .map_err(Error::io("write to standard output"))
}

/// Writes a report as JSON to `path`, or to standard output without one.
///
/// # Errors
/// `Io` if the report cannot be written.
pub(crate) fn report(report: &impl Serialize, path: Option<&Path>) -> Result<(), Error> {
    let mut json =
        serde_json::to_string_pretty(report).expect("BUG: a report cannot be serialised as JSON");
    json.push('\n');
    match path {
        Some(path) => std::fs::write(path, json)
            .map_err(Error::io(format!("write the report to {}", path.display()))),
        None => print(&json),
    }
}

/// Fetches a JSON report from the simulated targets or the receiver.
///
/// # Errors
/// `Http` if the request fails or the response cannot be parsed.
pub(crate) fn fetch<T: DeserializeOwned>(address: SocketAddr, path: &str) -> Result<T, Error> {
    // The response waits behind the first requests of millions of new series.
    let body = client::get_within(address, path, std::time::Duration::from_secs(120))?;
    serde_json::from_slice(&body).map_err(|error| Error::Http {
        url: format!("http://{address}{path}"),
        reason: error.to_string(),
    })
}

/// A table row: its title, and the function that gives a column's cell.
pub(crate) type Row<T> = (&'static str, fn(&T) -> String);

/// Formats a Markdown table with one column per item.
pub(crate) fn table<T>(items: &[T], title: fn(&T) -> String, rows: &[Row<T>]) -> String {
    let mut out = table_head(items.iter().map(title).collect());
    for (name, cell) in rows {
        out += &table_row(name, items.iter().map(cell));
    }
    out
}

pub(crate) fn table_head(titles: Vec<String>) -> String {
    let rule = "---:|".repeat(titles.len());
    format!("|  | {} |\n|---|{rule}\n", titles.join(" | "))
}

/// Formats a table row, replacing pipes and newlines in the cells.
pub(crate) fn table_row(title: &str, cells: impl Iterator<Item = String>) -> String {
    let cells = cells.map(|cell| cell.replace('|', "/").replace('\n', " "));
    format!("| {title} | {} |\n", Vec::from_iter(cells).join(" | "))
}
