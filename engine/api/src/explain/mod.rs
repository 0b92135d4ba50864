//! Explains what rules, limits and receivers do to a target's series, and what other rules would do
//! to series and targets.
//!
//! As everywhere in the API, labels from before the job's relabelling rules are shown only if the
//! node may show scrape bodies (`--web.enable-bodies`), because the rules may be there to drop a
//! secret.

mod aggregation;
mod rules;
mod selector;
mod trace;

pub(crate) use rules::{RULES_BYTES_MAX, as_yaml, parse_rules, try_on_targets};
pub(crate) use selector::SeriesSelector;
pub(crate) use trace::{SeriesTracer, TargetExplanation};

use std::time::Duration;

/// The time limit for applying rules in one request about one target, or about one job's targets.
pub(crate) const WORK_TIME_MAX: Duration = Duration::from_secs(3);
