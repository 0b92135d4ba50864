//! Takes a scrape's body or failure and the target's state, and gives one record for the log.
//!
//! [`BodyReader`] takes a body in windows and gives an [`Outcome`]; [`fail`] gives one for a scrape
//! without a body. Both decide as Prometheus does what is logged, which series are stale, and what
//! the automatic series say. Source of the semantics: Prometheus scrape/scrape.go
//! (`scrapeAndReport`, `append`, `scrapeCache`) and tsdb/agent/db.go.
//!
//! **Deviations**, each on purpose:
//! 1. Series that collide after relabelling: the first is logged, the others are counted as
//!    duplicates. Prometheus' agent sends them all, and its receiver keeps one.
//! 2. A series keeps the spelling of `le` and `quantile` also when other rules come. Prometheus
//!    reads it anew then, with the TYPE in force.
//! 3. The last explicit timestamp of a series is forgotten when a successful scrape lacks it, or
//!    when other rules come.
//! 4. An automatic series that the target exposes itself is not written a second time at the same
//!    timestamp, and gets no marker as long as the target is scraped.
//! 5. A repeated line is a duplicate even if the first one was dropped for its timestamp.
//!
//! **Not here**: fetching, windows, slot times, the log.

mod body_reader;
mod change;
mod exemplars;
pub mod fuzz;
mod handover;
mod limits;
mod line_buffer;
pub mod matcher;
// The functions of `model` and `fuzz` are `#[inline]`: they are then compiled only into the tests
// that call them, which saves a fifth of this crate's build time.
pub mod model;
mod outcome;
mod protobuf;
mod report;
mod rollback;
mod series_added;
mod sides;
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
