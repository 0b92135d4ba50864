//! Turns the end of a fetch into the outcome of its scrape.

use crate::targets::TargetEntry;
use crate::{error_text, malformed};
use ringscrape_fetch::{FetchError, FetchStats};
use ringscrape_scrape::matcher::Tables;
use ringscrape_scrape::{BodyReader, Failure, Outcome, Report, ScrapeError, fail};

/// Builds the outcome of a scrape and its `result` label.
pub(super) fn outcome(
    tables: &mut Tables,
    entry: &mut TargetEntry,
    reader: Option<Box<BodyReader>>,
    result: Result<FetchStats, FetchError>,
    report: Report,
) -> (Outcome, &'static str) {
    let is_stored = entry.target.scrape_config.rules.is_stored();
    let is_cut = reader.as_deref().is_some_and(BodyReader::is_past_limit);
    if let Some(lines) = reader.as_deref().and_then(BodyReader::malformed) {
        malformed::note(&entry.target, lines);
    }
    let outcome = match (result, reader) {
        (Err(_), Some(reader)) if is_cut => reader.finish(tables, entry.state(), &report),
        (Ok(_), Some(reader)) => reader.finish(tables, entry.state(), &report),
        (Ok(_), None) => {
            let failure = Failure::Other("BUG: the response ended before its headers".to_owned());
            fail(tables, entry.state(), failure, &report)
        }
        (Err(error), _) => {
            let failure = match &error {
                FetchError::BodySizeLimit => Failure::BodySizeLimit {
                    limit_bytes: entry.target.scrape_config.rules.body_size_limit_bytes,
                },
                other => Failure::Other(other.to_string()),
            };
            let stored = is_stored.then(|| entry.target.url_parts());
            entry.trouble.last_error = error_text::fetch_error(&error, stored.as_deref());
            return (fail(tables, entry.state(), failure, &report), error.cause());
        }
    };
    let cause = match &outcome.error {
        None => "ok",
        Some(ScrapeError::Parse { .. } | ScrapeError::Protobuf { .. }) => "parse",
        Some(ScrapeError::Histogram(_)) => "histogram",
        Some(ScrapeError::BucketLimit { .. }) => "bucket_limit",
        Some(ScrapeError::Series(_)) => "series",
        Some(ScrapeError::LabelLimit(_)) => "label_limit",
        Some(ScrapeError::SampleLimit { .. }) => "sample_limit",
        Some(ScrapeError::Incomplete) => "closed",
        Some(ScrapeError::Failed(_)) => "failed",
    };
    if let Some(error) = &outcome.error {
        entry.trouble.last_error = error_text::scrape_error(error, is_stored);
    } else if let Some(trouble) = entry.trouble.existing() {
        trouble.last_error = String::new();
    }
    if is_cut {
        entry.trouble.last_error += "; the rest of the body was not read";
    }
    (outcome, cause)
}
