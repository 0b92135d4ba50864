//! Finds out while a large body is being read that its scrape will fail, so that the rest of the
//! body need not be kept.
//!
//! Limits apply after relabelling, which is usually done once the body has ended. Doing it here too
//! costs time, so only bodies with many new lines are checked, each time that they have doubled.

use crate::matcher::{Matcher, Tables};
use crate::target_state::TargetState;
use ahash::AHashSet;

/// A body that needs less memory than this is read to its end, so that `scrape_samples_scraped`
/// tells its full size, as in Prometheus. This is about 50,000 new lines.
const UNCHECKED_BYTES_MAX: usize = 32 << 20;
/// A body fails if it has more than this many new lines without a timestamp, and fewer than one in
/// `REPEATS_MAX` of them is distinct. No limit of a job applies to repeated lines.
const REPEATED_LINES_MIN: usize = 1_000_000;
const REPEATS_MAX: usize = 16;

/// Why the rest of a body need not be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AbortReason {
    /// A series is invalid or a limit of the job is exceeded. `BodyReader::finish` tells which.
    #[error("the rest of the body was not read")]
    Limit,
    /// The body is nearly all repetition. The reader should be dropped.
    #[error(
        "the body repeats the same few series in {lines} lines, so the rest was not read: repair \
         the target, which must expose each series once"
    )]
    Repeats {
        /// The number of lines so far.
        lines: usize,
    },
}

/// How far a body has been checked.
#[derive(Debug, Default)]
pub(crate) struct ExcessChecks {
    /// The body is checked again once it needs twice as many bytes as this.
    checked_bytes: usize,
    /// The number of new lines that have been relabelled.
    lines: u32,
    /// Hashes of the distinct series among these lines. Collisions can only make it too small.
    series: Option<AHashSet<u32>>,
    /// Whether `AbortReason::Limit` was found.
    pub(crate) is_past_limit: bool,
}

impl ExcessChecks {
    pub(crate) fn is_due(&self, need_bytes: usize) -> bool {
        need_bytes > UNCHECKED_BYTES_MAX.max(2 * self.checked_bytes)
    }

    pub(crate) fn run(
        &mut self,
        matcher: &mut Matcher,
        tables: &mut Tables,
        state: &mut TargetState,
        need_bytes: usize,
    ) -> Option<AbortReason> {
        self.checked_bytes = need_bytes;
        self.is_past_limit = self.exceeds_limit(matcher, tables, state);
        if self.is_past_limit {
            return Some(AbortReason::Limit);
        }
        let scratch = &matcher.scratch;
        let lines = (scratch.new_lines.len() as usize).saturating_sub(scratch.timestamps.len());
        let repeats =
            lines > REPEATED_LINES_MIN && matcher.distinct_new_lines() < lines / REPEATS_MAX;
        repeats.then_some(AbortReason::Repeats { lines })
    }

    fn exceeds_limit(
        &mut self,
        matcher: &mut Matcher,
        tables: &mut Tables,
        state: &mut TargetState,
    ) -> bool {
        let limit = state.rules.sample_limit;
        let may_be_too_many = limit > 0 && u64::from(matcher.scratch.new_lines.len()) > limit;
        let rules = &state.rules;
        let label_limits = [
            rules.label_limit,
            rules.label_name_length_limit,
            rules.label_value_length_limit,
        ];
        if !may_be_too_many && label_limits == [0; 3] {
            return false;
        }
        let derivation = state.derivation(tables);
        let series = self.series.get_or_insert_default();
        let from = self.lines;
        let mut is_past = false;
        self.lines = matcher.scratch.new_lines.len();
        matcher.relabel_new_lines(from, &derivation, &mut |ids, has_reject| {
            if limit > 0 {
                series.extend(ids);
            }
            is_past = has_reject || series.len() as u64 > limit;
            !is_past
        });
        is_past
    }
}
