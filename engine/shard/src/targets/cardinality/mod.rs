//! Counts a shard's series by job, target, metric, label or value, and remembers how they changed.
//!
//! Nothing is counted until somebody asks. The code is pure: the shard hands it targets and the
//! time.

pub(crate) mod census;
pub(crate) mod changes;
mod distinct;
mod request;
mod tally;
#[cfg(test)]
mod tests;

pub use distinct::{Count, DistinctCounter};
pub use request::{GroupBy, Question, Sort, Stage};
pub use tally::{Counts, Row, Tally};
