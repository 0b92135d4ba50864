//! Validates requested changes against the stored configurations, and previews their effect.

use super::jobs::JobIndex;
use super::scrub;
use super::view::{Action, BatchRequest, ChangeView, OutcomeView};
use super::{Service, names};
use ringscrape_config::yaml;
use ringscrape_store::{Change, Condition, Configs, Origin, Outcome, StoredConfig};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// Maximum length of `managed_by`, in bytes.
const MANAGED_BY_BYTES_MAX: usize = 256;

/// A requested change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RequestedChange {
    pub(super) name: Arc<str>,
    pub(super) operation: Operation,
    pub(super) condition: Condition,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Operation {
    Put {
        text: Arc<str>,
        /// The tool that manages the configuration; `None` keeps the stored value.
        managed_by: Option<String>,
    },
    Delete,
}

/// Why one of the changes cannot be made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ChangeError {
    pub(super) name: Arc<str>,
    pub(super) kind: ChangeErrorKind,
    pub(super) reason: String,
}

impl ChangeError {
    fn new(name: &Arc<str>, kind: ChangeErrorKind, reason: String) -> Self {
        let name = name.clone();
        Self { name, kind, reason }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ChangeErrorKind {
    Invalid,
    Conflict,
    Missing,
}

/// Checks a value of `managed_by`.
pub(super) fn check_managed_by(label: &str) -> Result<(), String> {
    if label.len() > MANAGED_BY_BYTES_MAX || label.chars().any(char::is_control) {
        return Err(format!(
            "managed_by has control characters or more than {MANAGED_BY_BYTES_MAX} bytes"
        ));
    }
    Ok(())
}

/// Converts a batch request into changes, or returns the faults of its malformed entries.
pub(super) fn from_batch(batch: BatchRequest) -> Result<Vec<RequestedChange>, Vec<ChangeError>> {
    let mut faults = Vec::new();
    let mut requested = Vec::with_capacity(batch.changes.len());
    for change in batch.changes {
        let name: Arc<str> = change.name.into();
        let mut complain = |text: &str| {
            faults.push(ChangeError::new(
                &name,
                ChangeErrorKind::Invalid,
                text.into(),
            ))
        };
        if let Err(reason) = names::check(&name) {
            complain(&reason);
        }
        let condition = match (change.if_revision, change.if_absent) {
            (None, false) => Condition::None,
            (None, true) => Condition::Absent,
            (Some(revision), false) => Condition::Revision(revision),
            (Some(_), true) => {
                complain("if_revision and if_absent cannot both be set");
                continue;
            }
        };
        let what = match (change.action, change.value) {
            (Action::Put, Some(text)) => Operation::Put {
                text: text.into(),
                managed_by: batch.managed_by.clone(),
            },
            (Action::Delete, None) => Operation::Delete,
            (Action::Put, None) => {
                complain("a put needs a value");
                continue;
            }
            (Action::Delete, Some(_)) => {
                complain("a delete must not have a value");
                continue;
            }
        };
        requested.push(RequestedChange {
            name,
            operation: what,
            condition,
        });
    }
    match faults.is_empty() {
        true => Ok(requested),
        false => Err(faults),
    }
}

/// Checks that the submitted configurations are valid, that job names stay unique, and that the
/// store has capacity for them.
pub(super) fn check(
    requested: &[RequestedChange],
    configs: &Configs,
    index: &mut JobIndex,
    service: &Service,
) -> Vec<ChangeError> {
    index.update(configs, &service.rules);
    let mut faults = Vec::new();
    let mut complain = |requested: &RequestedChange, reason: String| {
        faults.push(ChangeError::new(
            &requested.name,
            ChangeErrorKind::Invalid,
            reason,
        ));
    };
    let mut touched = HashSet::<&str>::new();
    let mut taken = HashMap::<String, &str>::new();
    let mut parsed = Vec::new();
    for change in requested {
        if !touched.insert(&change.name) {
            complain(
                change,
                "the batch changes this configuration twice".to_owned(),
            );
        }
        let Operation::Put { text, .. } = &change.operation else {
            continue;
        };
        match jobs(service, &change.name, text) {
            Ok(jobs) => parsed.push((change, jobs)),
            Err(reason) => complain(change, reason),
        }
    }
    for (change, jobs) in parsed {
        for job in jobs {
            let stored = index
                .configs_defining(&job)
                .find(|name| !touched.contains(&***name));
            let holder = if let Some(name) = stored {
                Some(format!("configuration {name:?} has it"))
            } else {
                let in_batch = taken.get(&job).filter(|name| **name != &*change.name);
                in_batch.map(|name| format!("configuration {name:?} of the batch has it"))
            };
            if let Some(holder) = holder {
                let reason = format!(
                    "failed to check uniqueness of config: found multiple scrape configs in \
                     config store with job name {job:?}: {holder}"
                );
                complain(change, reason);
            }
            taken.entry(job).or_insert(&change.name);
        }
    }
    let stored = configs.by_name.len();
    let is_new = |change: &&RequestedChange| {
        matches!(change.operation, Operation::Put { .. })
            && !configs.by_name.contains_key(&change.name)
    };
    let goes = |change: &&RequestedChange| {
        matches!(change.operation, Operation::Delete) && configs.by_name.contains_key(&change.name)
    };
    let left = stored.saturating_sub(requested.iter().filter(goes).count());
    if let max @ 1.. = service.configs_max {
        let capacity = (max as usize).saturating_sub(left);
        for change in requested.iter().filter(is_new).skip(capacity) {
            complain(
                change,
                format!("the store is at its limit of {max} configs"),
            );
        }
    }
    faults
}

/// Validates a configuration and returns its job names, or the reason it cannot be stored.
fn jobs(service: &Service, name: &Arc<str>, text: &Arc<str>) -> Result<Vec<String>, String> {
    ringscrape_model::interrupt::check();
    if text.len() as u64 > service.config_bytes_max {
        return Err(format!(
            "the config has {} bytes, at most {} are allowed",
            text.len(),
            service.config_bytes_max
        ));
    }
    yaml::parse(text).map_err(|(at, message)| {
        format!(
            "could not unmarshal config: line {}, column {}: {message}",
            at.line, at.column
        )
    })?;
    let found = service.rules.jobs(name, text);
    found.map_err(|problems| format!("failed to validate config: {}", problems.join("; ")))
}

/// Computes the outcome of each change without applying it, for a dry run.
pub(super) fn preview(
    requested: &[RequestedChange],
    configs: &Configs,
) -> Result<Vec<ChangeView>, Vec<ChangeError>> {
    let mut views = Vec::with_capacity(requested.len());
    let mut faults = Vec::new();
    for change in requested {
        let stored = configs.by_name.get(&change.name);
        let revision = stored.map(|stored| stored.revision);
        let holds = match change.condition {
            Condition::None => true,
            Condition::Absent => revision.is_none(),
            Condition::Present => revision.is_some(),
            Condition::Revision(requested) => revision == Some(requested),
        };
        let mut complain = |kind, reason| faults.push(ChangeError::new(&change.name, kind, reason));
        if !holds {
            complain(
                ChangeErrorKind::Conflict,
                conflict_message(&change.name, revision),
            );
            continue;
        }
        let (outcome, diff) = match (&change.operation, stored) {
            (Operation::Delete, None) => {
                let reason = format!("configuration {} does not exist", change.name);
                complain(ChangeErrorKind::Missing, reason);
                continue;
            }
            (Operation::Delete, Some(_)) => (OutcomeView::Deleted, None),
            (Operation::Put { .. }, None) => (OutcomeView::Created, None),
            (Operation::Put { text, managed_by }, Some(stored)) => {
                compare(stored, text, managed_by.as_deref())
            }
        };
        views.push(ChangeView {
            name: change.name.to_string(),
            outcome,
            revision_before: revision,
            diff,
        });
    }
    match faults.is_empty() {
        true => Ok(views),
        false => Err(faults),
    }
}

fn compare(
    stored: &StoredConfig,
    text: &str,
    managed_by: Option<&str>,
) -> (OutcomeView, Option<String>) {
    let before = &stored.origin.managed_by;
    if *stored.text != *text {
        let diff = scrub::redacted_diff(&stored.name, &stored.text, text);
        return (OutcomeView::Updated, Some(diff));
    }
    match managed_by.filter(|label| label != before) {
        None => (OutcomeView::Unchanged, None),
        Some(label) => {
            let diff = format!("managed_by is {before:?}, becomes {label:?}\n");
            (OutcomeView::Updated, Some(diff))
        }
    }
}

pub(super) fn conflict_message(name: &str, revision: Option<u64>) -> String {
    match revision {
        Some(revision) => {
            format!("configuration {name} was changed meanwhile: its revision is {revision}")
        }
        None => format!("configuration {name} no longer exists"),
    }
}

/// Whether this is a put that keeps the stored `managed_by`.
fn keeps_managed_by(requested_change: &RequestedChange) -> bool {
    matches!(&requested_change.operation, Operation::Put { managed_by, .. } if managed_by.is_none())
}

/// Whether a put that keeps `managed_by` expects a revision that is not in this node's cache, so
/// that the store must be read first.
pub(super) fn is_cache_behind(requested: &[RequestedChange], configs: &Configs) -> bool {
    requested
        .iter()
        .filter(|change| keeps_managed_by(change))
        .any(|change| {
            let known = configs
                .by_name
                .get(&change.name)
                .map(|stored| stored.revision);
            match change.condition {
                Condition::None | Condition::Absent => false,
                Condition::Present => known.is_none(),
                Condition::Revision(revision) => known != Some(revision),
            }
        })
}

/// Whether a write that failed with a conflict can be retried. It can if the failed condition is
/// not the caller's own, but the one added to preserve the stored `managed_by`. `revision` is the
/// revision currently stored.
pub(super) fn may_try_again(
    requested: &[RequestedChange],
    name: &str,
    revision: Option<u64>,
) -> bool {
    let mut requested = requested.iter();
    requested.any(|change| {
        let is_open = match change.condition {
            Condition::None => true,
            Condition::Present => revision.is_some(),
            Condition::Absent | Condition::Revision(_) => false,
        };
        *change.name == *name && is_open && keeps_managed_by(change)
    })
}

/// The condition to send to the store. A put without `managed_by` copies that field from the stored
/// configuration, so it also requires that the stored revision has not changed since.
fn store_condition(change: &RequestedChange, before: Option<&StoredConfig>) -> Condition {
    match (change.condition, before) {
        (Condition::None | Condition::Present, Some(stored)) if keeps_managed_by(change) => {
            Condition::Revision(stored.revision)
        }
        (Condition::None, None) if keeps_managed_by(change) => Condition::Absent,
        (condition, _) => condition,
    }
}

/// Converts the requested changes to the store's type.
pub(super) fn for_store(
    requested: &[RequestedChange],
    configs: &Configs,
    changed_by: &str,
    changed_ms: i64,
) -> Vec<Change> {
    let change = |change: &RequestedChange| match &change.operation {
        Operation::Delete => Change::Delete {
            name: change.name.clone(),
            condition: change.condition,
        },
        Operation::Put { text, managed_by } => {
            let before = configs.by_name.get(&change.name).map(|stored| &**stored);
            let label = before.map(|stored| stored.origin.managed_by.clone());
            Change::Put {
                name: change.name.clone(),
                text: text.clone(),
                origin: Origin {
                    managed_by: managed_by.clone().or(label).unwrap_or_default(),
                    changed_by: changed_by.to_owned(),
                    changed_ms,
                },
                condition: store_condition(change, before),
            }
        }
    };
    requested.iter().map(change).collect()
}

/// Converts the outcomes that the store reports to their JSON representation.
pub(super) fn outcome_views(
    requested: &[RequestedChange],
    configs: &Configs,
    outcomes: &[Outcome],
) -> Vec<ChangeView> {
    let view = |(change, outcome): (&RequestedChange, &Outcome)| ChangeView {
        name: change.name.to_string(),
        outcome: match outcome {
            Outcome::Created => OutcomeView::Created,
            Outcome::Updated => OutcomeView::Updated,
            Outcome::Unchanged => OutcomeView::Unchanged,
            Outcome::Deleted => OutcomeView::Deleted,
        },
        revision_before: match outcome {
            Outcome::Created => None,
            _ => configs
                .by_name
                .get(&change.name)
                .map(|stored| stored.revision),
        },
        diff: None,
    };
    requested.iter().zip(outcomes).map(view).collect()
}
