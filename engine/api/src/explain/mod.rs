//! Explains what rules, limits and receivers do to a target's series, and what other rules would do
//! to series and targets.
//!
//! As everywhere in the API, labels from before the job's rules are shown only by a node that shows
//! bodies, because the rules may be there to drop a secret.

mod aggregation;
mod rules;
mod selector;
mod trace;

pub(crate) use rules::{as_yaml, parse_rules, try_on_targets};
pub(crate) use selector::SeriesSelector;
pub(crate) use trace::{Explained, Tracer};

use std::time::{Duration, Instant};

/// How long rules are applied for one question about one target, or about one job's targets.
const WORK_TIME_MAX: Duration = Duration::from_secs(3);

/// A clock that says whether there is time left for the work that begins now.
pub(crate) fn has_time() -> impl Fn() -> bool {
    let began = Instant::now();
    move || began.elapsed() < WORK_TIME_MAX
}
