//! Plans a sync: computes the changes that make the store match the files, and checks the
//! safeguards.

use ringscrape_api::configs::{
    Action, BatchRequest, BatchView, ChangeRequest, ConfigView, OutcomeView,
};
use std::collections::BTreeMap;

/// More deletions than this always need `--allow-mass-delete`.
const DELETIONS_MAX: usize = 20;
/// The maximum number of names listed in a refusal message.
const NAMED_MAX: usize = 5;

/// The safeguards that the user has turned off with flags.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Overrides {
    pub(super) take_over: bool,
    pub(super) delete_others: bool,
    pub(super) empty: bool,
    pub(super) mass_delete: bool,
}

/// The changes that make the store match the files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Plan {
    /// The changes, sorted by name: one that stores each file, whether or not it has changed, plus
    /// the deletions.
    pub(super) batch: BatchRequest,
    /// A message for each safeguard that forbids the batch.
    pub(super) refusals: Vec<String>,
    /// The stored configurations that have no file and are not ours to delete, with their owners.
    pub(super) left_running: BTreeMap<String, String>,
}

impl Plan {
    pub(super) fn new(
        files: BTreeMap<String, String>,
        stored: &[ConfigView],
        label: &str,
        allowed: Overrides,
    ) -> Self {
        let by_name: BTreeMap<&str, &ConfigView> = stored
            .iter()
            .map(|view| (view.name.as_str(), view))
            .collect();
        let is_managed = |view: &&ConfigView| allowed.delete_others || view.managed_by == label;
        let managed: Vec<&ConfigView> = stored.iter().filter(is_managed).collect();
        let gone: Vec<&ConfigView> = managed
            .iter()
            .copied()
            .filter(|view| !files.contains_key(&view.name))
            .collect();
        let owner_of = |name: &String| by_name.get(name.as_str()).map(|view| &*view.managed_by);
        let foreign = |name: &&String| {
            owner_of(name).is_some_and(|owner| !owner.is_empty() && owner != label)
        };
        let unmanaged = |name: &&String| owner_of(name) == Some("");

        let others = stored.iter().filter(|view| !is_managed(view));
        let left_running = others
            .filter(|view| !files.contains_key(&view.name))
            .map(|view| (view.name.clone(), view.managed_by.clone()))
            .collect();

        let mut refusals = Vec::new();
        if files.is_empty() && !allowed.empty {
            refusals.push(
                "the directory has no *.yml or *.yaml file (use --allow-empty to delete all \
                 managed configurations)"
                    .to_owned(),
            );
        } else if !files.is_empty()
            && is_mass_deletion(gone.len(), managed.len())
            && !allowed.mass_delete
        {
            refusals.push(format!(
                "{} of {} managed configurations would be deleted (needs --allow-mass-delete)",
                gone.len(),
                managed.len()
            ));
        }
        let foreign = list_names(files.keys().filter(foreign));
        if let Some(names) = foreign {
            refusals.push(format!(
                "others manage {names} (select the owner with --managed-by)"
            ));
        }
        let unmanaged = list_names(files.keys().filter(unmanaged));
        if let Some(names) = unmanaged.filter(|_| !allowed.take_over) {
            refusals.push(format!(
                "the store already has {names} without an owner (use --take-over to replace them)"
            ));
        }

        let deletions = gone.iter().map(|view| ChangeRequest {
            action: Action::Delete,
            name: view.name.clone(),
            value: None,
            if_revision: Some(view.revision),
            if_absent: false,
        });
        let deletions: Vec<ChangeRequest> = deletions.collect();
        let puts = files.into_iter().map(|(name, text)| {
            let revision = by_name.get(name.as_str()).map(|view| view.revision);
            ChangeRequest {
                action: Action::Put,
                name,
                value: Some(text),
                if_revision: revision,
                if_absent: revision.is_none(),
            }
        });
        let mut changes: Vec<ChangeRequest> = puts.chain(deletions).collect();
        changes.sort_by(|a, b| a.name.cmp(&b.name));
        Self {
            batch: BatchRequest {
                managed_by: Some(label.to_owned()),
                changes,
            },
            refusals,
            left_running,
        }
    }

    /// The batch without the changes that the dry run found to have no effect.
    pub(super) fn effective_changes(&self, preview: &BatchView) -> BatchRequest {
        let outcomes = preview.changes.iter().map(|change| change.outcome);
        let changes = self.batch.changes.iter().zip(outcomes);
        BatchRequest {
            managed_by: self.batch.managed_by.clone(),
            changes: changes
                .filter(|(_, outcome)| *outcome != OutcomeView::Unchanged)
                .map(|(change, _)| change.clone())
                .collect(),
        }
    }
}

/// A single deletion is never a mass deletion.
fn is_mass_deletion(deletions: usize, managed: usize) -> bool {
    deletions > DELETIONS_MAX || (deletions > 1 && deletions * 2 > managed)
}

/// Lists the first few names, or returns `None` if there are none.
pub(super) fn list_names<'a>(names: impl Iterator<Item = &'a String>) -> Option<String> {
    let names: Vec<&str> = names.map(String::as_str).collect();
    let shown = names.iter().take(NAMED_MAX).copied().collect::<Vec<_>>();
    let shown = shown.join(", ");
    match names.len().checked_sub(NAMED_MAX) {
        _ if names.is_empty() => None,
        None | Some(0) => Some(shown),
        Some(more) => Some(format!("{shown} and {more} more")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringscrape_api::configs::ChangeView;

    fn stored(names: &[(&str, &str)]) -> Vec<ConfigView> {
        let view = |((name, owner), revision): (&(&str, &str), u64)| ConfigView {
            name: (*name).to_owned(),
            managed_by: (*owner).to_owned(),
            revision,
            ..ConfigView::default()
        };
        names.iter().zip(1..).map(view).collect()
    }

    fn plan(files: &[&str], have: &[(&str, &str)], allowed: Overrides) -> Plan {
        let files = files
            .iter()
            .map(|name| ((*name).to_owned(), format!("text of {name}")));
        Plan::new(files.collect(), &stored(have), "me", allowed)
    }

    fn deleted(plan: &Plan) -> Vec<&str> {
        let changes = plan.batch.changes.iter();
        let deletions = changes.filter(|change| change.action == Action::Delete);
        deletions.map(|change| change.name.as_str()).collect()
    }

    #[test]
    fn changes_are_conditional_and_only_managed_configurations_are_deleted() {
        let have = [("a", "me"), ("b", "me"), ("c", "other"), ("d", "")];
        let plan = plan(&["a", "new"], &have, Overrides::default());
        let seen: Vec<_> = plan
            .batch
            .changes
            .iter()
            .map(|change| {
                (
                    &*change.name,
                    change.action,
                    change.if_revision,
                    change.if_absent,
                )
            })
            .collect();
        let wanted = [
            ("a", Action::Put, Some(1), false),
            ("b", Action::Delete, Some(2), false),
            ("new", Action::Put, None, true),
        ];
        assert_eq!((seen, plan.refusals.len()), (wanted.to_vec(), 0));
        assert!(plan.left_running.keys().eq(["c", "d"]));
        assert_eq!(plan.batch.managed_by.as_deref(), Some("me"));
    }

    #[test]
    fn those_of_others_are_deleted_on_request_under_the_same_safeguards() {
        let have = [("a", "me"), ("b", "me"), ("c", "other"), ("d", "")];
        let allowed = Overrides {
            delete_others: true,
            ..Overrides::default()
        };
        let half = plan(&["a", "b"], &have, allowed);
        assert_eq!(deleted(&half), ["c", "d"]);
        assert!(half.refusals.is_empty() && half.left_running.is_empty());
        assert!(plan(&["a"], &have, allowed).refusals[0].contains("3 of 4"));
    }

    #[test]
    fn an_empty_directory_is_refused_unless_allowed() {
        let have = [("a", "me"), ("b", "me")];
        let refused = plan(&[], &have, Overrides::default()).refusals;
        assert!(refused[0].contains("--allow-empty"), "{refused:?}");
        let allowed = Overrides {
            empty: true,
            ..Overrides::default()
        };
        let plan = plan(&[], &have, allowed);
        assert_eq!((deleted(&plan), plan.refusals.len()), (vec!["a", "b"], 0));
    }

    #[test]
    fn mass_deletions_are_refused_unless_allowed() {
        assert!(
            !is_mass_deletion(1, 1)
                && !is_mass_deletion(2, 4)
                && is_mass_deletion(2, 3)
                && is_mass_deletion(2, 2)
        );
        assert!(
            !is_mass_deletion(20, 1000) && is_mass_deletion(21, 1000) && !is_mass_deletion(0, 0)
        );
        let have = [("a", "me"), ("b", "me"), ("c", "me")];
        let refused = plan(&["a"], &have, Overrides::default()).refusals;
        assert!(refused[0].contains("2 of 3"), "{refused:?}");
        let allowed = Overrides {
            mass_delete: true,
            ..Overrides::default()
        };
        assert!(plan(&["a"], &have, allowed).refusals.is_empty());
    }

    #[test]
    fn what_is_not_ours_is_not_replaced() {
        let have = [("a", "other"), ("b", "")];
        let refused = plan(&["a", "b"], &have, Overrides::default()).refusals;
        assert!(refused[0].contains("manage a"), "{refused:?}");
        assert!(refused[1].contains("--take-over"), "{refused:?}");
        let allowed = Overrides {
            take_over: true,
            ..Overrides::default()
        };
        let of_others = plan(&["a", "b"], &have, allowed);
        assert_eq!(of_others.refusals.len(), 1, "those of others stay theirs");
        assert!(plan(&["b"], &have, allowed).refusals.is_empty());
    }

    #[test]
    fn only_what_differs_is_sent() {
        let plan = plan(&["a", "b"], &[("a", "me")], Overrides::default());
        let change = |name: &str, outcome| ChangeView {
            name: name.to_owned(),
            outcome,
            revision_before: None,
            diff: None,
        };
        let preview = BatchView {
            changes: vec![
                change("a", OutcomeView::Unchanged),
                change("b", OutcomeView::Created),
            ],
            ..BatchView::default()
        };
        let sent = plan.effective_changes(&preview).changes;
        assert_eq!((sent.len(), &*sent[0].name), (1, "b"));
    }
}
