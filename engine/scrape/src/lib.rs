//! Turns a scrape's body or failure into one WAL record, and keeps each target's state between
//! scrapes.
//!
//! [`BodyReader`] reads a body in windows and returns an [`Outcome`]. [`fail`] returns one for a
//! scrape without a body. Both follow Prometheus in what is written to the WAL, which series are
//! stale, and the values of the automatic series. Source of the semantics: Prometheus
//! scrape/scrape.go (`scrapeAndReport`, `append`, `scrapeCache`) and tsdb/agent/db.go.
//!
//! **Deliberate deviations**:
//! 1. Of series that collide after relabelling, the first is written and the others are counted as
//!    duplicates. Prometheus' agent sends them all, and its receiver keeps one.
//! 2. A series keeps its spelling of `le` and `quantile` when the rules change. Prometheus parses
//!    it again at that point, with the current TYPE.
//! 3. The last explicit timestamp of a series is forgotten when a successful scrape lacks the
//!    series, or when the rules change.
//! 4. An automatic series that the target exposes itself is not written a second time at the same
//!    timestamp, and gets no staleness marker as long as the target is scraped.
//! 5. A repeated line is a duplicate even if the first one was dropped for its timestamp.
//! 6. A sample with the explicit timestamp and the value of its series' last one is dropped, but
//!    keeps the series from going stale, as in a Prometheus server. Its agent writes a marker.
//!    Of a native histogram only the timestamp is compared.
//!
//! Fetching, splitting a body into windows, scheduling and writing the WAL happen in other crates.

#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod admission;
mod body_reader;
mod change;
mod commit;
mod excess;
mod exemplars;
pub mod fuzz;
mod handover;
mod last_times;
mod limits;
mod line_buffer;
#[doc(hidden)]
pub mod listing;
pub mod matcher;
// The functions of `model` and `fuzz` are `#[inline]`: they are then compiled only into the tests
// that call them, which saves a fifth of this crate's build time.
mod memory_need;
pub mod model;
mod optional_columns;
mod outcome;
mod protobuf;
mod rare_state;
mod report;
mod rollback;
mod series_added;
mod source_line;
mod staleness;
mod target_state;
mod text_converter;
mod timestamps;
mod zero_samples;

#[cfg(test)]
mod tests;

pub use body_reader::BodyReader;
pub use outcome::{Failure, Outcome, Report, ScrapeError, Stats};
pub use report::{end_of_run, fail};
pub use target_state::TargetState;
#[doc(hidden)]
pub use {body_reader::Malformed, excess::AbortReason, memory_need::MemoryNeed};
