//! `ringscrape check metrics`: parses and lints an exposition from standard input.

use super::families::{Families, Family};
use super::{EXIT_LINT, report, style};
use ringscrape_config::text::read_to_end;
use ringscrape_exposition::Dialect;
use ringscrape_model::shown;
use std::process::ExitCode;

/// The most that is read, so that an endless input ends in an error.
const BODY_BYTES_MAX: u64 = 1 << 30;

/// Checks the exposition on standard input and returns the exit code.
pub(super) fn check(is_openmetrics: bool, lints: bool, is_extended: bool) -> ExitCode {
    let dialect = match is_openmetrics {
        true => Dialect::OpenMetrics,
        false => Dialect::Text,
    };
    let body = match read_to_end(std::io::stdin().lock(), BODY_BYTES_MAX) {
        Ok(body) => body,
        Err(error) => return report(Err(format!("cannot read standard input: {error}"))),
    };
    let families = match Families::read(dialect, &body, lints || is_extended) {
        Ok(families) => families,
        Err(error) => return report(Err(error)),
    };
    let mut has_findings = false;
    for (name, family) in families.iter().filter(|_| lints) {
        for finding in style::findings(name, family) {
            say!("{name} {finding}");
            has_findings = true;
        }
    }
    let total = families.iter().map(|(_, family)| family.samples).sum();
    if is_extended {
        crate::terminal::print(&cardinalities(families, total));
    }
    match has_findings {
        true => ExitCode::from(EXIT_LINT),
        false => report(Ok(format!("{total} samples"))),
    }
}

/// The table of series by metric, the largest first.
fn cardinalities(mut families: Vec<(String, Family)>, total: u64) -> String {
    families.sort_by_key(|(_, family)| std::cmp::Reverse(family.samples));
    let mut rows = vec![["Metric", "Cardinality", "Percentage"].map(str::to_owned)];
    for (name, Family { samples, .. }) in families {
        let share = 100.0 * samples as f64 / total as f64;
        let name = shown::line(&name).into_owned();
        rows.push([name, samples.to_string(), format!("{share:.2}%")]);
    }
    rows.push(["Total".to_owned(), total.to_string(), "100%".to_owned()]);
    let width = rows.iter().map(|[name, ..]| name.chars().count()).max();
    let width = width.unwrap_or(0).min(200);
    let line =
        |[name, count, share]: [String; 3]| format!("{name:width$}    {count:11}    {share}\n");
    rows.into_iter().map(line).collect()
}
