//! Checks the conditions of a batch against the stored configurations and determines each change's
//! outcome.

use super::record::Batch;
use super::{Applied, Change, Condition, Configs, Outcome, StoreError, StoredConfig};
use std::collections::BTreeSet;
use std::sync::Arc;

impl Change {
    /// The name of the configuration that is changed.
    pub fn name(&self) -> &Arc<str> {
        match self {
            Self::Put { name, .. } | Self::Delete { name, .. } => name,
        }
    }

    fn condition(&self) -> Condition {
        match self {
            Self::Put { condition, .. } | Self::Delete { condition, .. } => *condition,
        }
    }
}

/// Returns the outcome of each change, or the reason to refuse the whole batch. `stored` looks up a
/// configuration by name.
pub(super) fn plan<'a>(
    stored: impl Fn(&str) -> Option<&'a StoredConfig>,
    changes: &[Change],
) -> Result<Vec<Outcome>, StoreError> {
    let mut names = BTreeSet::new();
    let mut outcomes = Vec::with_capacity(changes.len());
    for change in changes {
        let name = change.name();
        if name.is_empty() {
            return Err(StoreError::Refused(
                "a configuration has an empty name".to_owned(),
            ));
        }
        if !names.insert(name) {
            let reason = format!("the batch changes {name} twice");
            return Err(StoreError::Refused(reason));
        }
        outcomes.push(outcome(stored(name), change)?);
    }
    Ok(outcomes)
}

fn outcome(stored: Option<&StoredConfig>, change: &Change) -> Result<Outcome, StoreError> {
    let condition = change.condition();
    let holds = match (condition, stored) {
        (Condition::None, _) => true,
        (Condition::Absent, stored) => stored.is_none(),
        // Let the deletion of a missing configuration pass here, so that it fails later with
        // `Missing` and not with `Conflict`.
        (Condition::Present, None) => matches!(change, Change::Delete { .. }),
        (Condition::Present, Some(_)) => true,
        (Condition::Revision(_), None) => false,
        (Condition::Revision(revision), Some(stored)) => stored.revision == revision,
    };
    if !holds {
        return Err(StoreError::Conflict {
            name: change.name().clone(),
            revision: stored.map(|stored| stored.revision),
        });
    }
    match (change, stored) {
        (Change::Put { .. }, None) => Ok(Outcome::Created),
        (Change::Put { text, origin, .. }, Some(stored)) => {
            let is_same = *text == stored.text && origin.managed_by == stored.origin.managed_by;
            Ok(match is_same {
                true => Outcome::Unchanged,
                false => Outcome::Updated,
            })
        }
        (Change::Delete { .. }, Some(_)) => Ok(Outcome::Deleted),
        (Change::Delete { name, .. }, None) => Err(StoreError::Missing(name.clone())),
    }
}

pub(super) fn changes_nothing(outcomes: &[Outcome]) -> bool {
    outcomes
        .iter()
        .all(|outcome| *outcome == Outcome::Unchanged)
}

impl Configs {
    pub(super) fn plan(&self, changes: &[Change]) -> Result<Vec<Outcome>, StoreError> {
        plan(
            |name| self.by_name.get(name).map(|stored_config| &**stored_config),
            changes,
        )
    }

    /// Applies a batch in memory, as a store would.
    ///
    /// # Errors
    /// A condition does not hold. Nothing has changed.
    pub fn apply(&mut self, changes: &[Change]) -> Result<Applied, StoreError> {
        let outcomes = self.plan(changes)?;
        let revision = self.revision + u64::from(!changes_nothing(&outcomes));
        Batch::of_changes(changes, &outcomes, revision).add_to(self);
        Ok(Applied { revision, outcomes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{assert_fails, delete, delete_if, put, put_if};

    #[test]
    fn conditions() {
        use Condition::{Absent, Present, Revision};
        let configs = Configs::new(7, vec![StoredConfig::new("a", "1", 7)]);
        let conflict = |name: &str, revision| {
            let name = name.into();
            Err(StoreError::Conflict { name, revision })
        };
        let missing = Err(StoreError::Missing("b".into()));
        let mut other_owner = put("a", "1");
        if let Change::Put { origin, .. } = &mut other_owner {
            origin.managed_by = "team".to_owned();
        }
        for (change, expected) in [
            (put_if("b", "1", Absent), Ok(Outcome::Created)),
            (put("a", "1"), Ok(Outcome::Unchanged)),
            (put("a", "2"), Ok(Outcome::Updated)),
            (other_owner, Ok(Outcome::Updated)),
            (put_if("a", "2", Present), Ok(Outcome::Updated)),
            (put_if("a", "2", Revision(7)), Ok(Outcome::Updated)),
            (put_if("a", "1", Revision(6)), conflict("a", Some(7))),
            (put_if("a", "1", Absent), conflict("a", Some(7))),
            (put_if("b", "1", Present), conflict("b", None)),
            (put_if("b", "1", Revision(7)), conflict("b", None)),
            (delete_if("a", Revision(7)), Ok(Outcome::Deleted)),
            (delete_if("a", Revision(8)), conflict("a", Some(7))),
            (delete_if("a", Absent), conflict("a", Some(7))),
            (delete_if("b", Revision(8)), conflict("b", None)),
            (delete("b"), missing.clone()),
            (delete_if("b", Present), missing),
        ] {
            let batch = [change];
            let expected = expected.map(|outcome| vec![outcome]);
            assert_eq!(configs.plan(&batch), expected, "{batch:?}");
        }
        let twice = [delete("a"), put("a", "1")];
        assert_fails(configs.plan(&twice), StoreError::Refused);
        assert_fails(configs.plan(&[put("", "1")]), StoreError::Refused);
    }
}
