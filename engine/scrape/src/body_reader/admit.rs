//! Applies a target's limit on series to the body that is being read.

use super::BodyReader;
use crate::admission::{Admission, Refused};
use crate::matcher::Tables;
use crate::outcome::ScrapeError;
use crate::target_state::TargetState;

/// Returns `None` if the target has no limit.
pub(super) fn begin(tables: &mut Tables, state: &TargetState) -> Option<Box<Admission>> {
    let admitted = state.admitted()?;
    let derivation = state.derivation.clone();
    let derivation = derivation.unwrap_or_else(|| tables.derivation(&state.target, &state.rules));
    Some(Admission::new(admitted, derivation, state.target.clone()))
}

impl BodyReader {
    /// Removes the lines that the limit on series refuses from what has been read.
    pub(super) fn admit(&mut self, tables: &mut Tables, state: &TargetState) -> Option<Refused> {
        // The limit and the known series may have changed while the body was read.
        let begun = self
            .admission
            .take()
            .filter(|admission| admission.is_filtering());
        let admission = begun.or_else(|| begin(tables, state))?;
        let (refused, samples) = admission.finish(&mut self.matcher, state.admitted())?;
        self.is_filtered = true;
        // As in vmagent, refused samples count towards `sample_limit`.
        let limit = state.rules.sample_limit;
        if limit > 0 && u64::from(samples) > limit && refused.samples > 0 {
            self.error
                .get_or_insert(ScrapeError::SampleLimit { samples, limit });
        }
        Some(refused)
    }
}
