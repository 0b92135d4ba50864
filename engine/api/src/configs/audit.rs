//! Audit log of changes to stored configurations: who changed what, and with what outcome.

use super::access::Caller;
use super::changes::{Operation, RequestedChange};
use super::view::{ChangeView, OutcomeView};
use ringscrape_store::StoreError;
use tracing::info;

fn outcome_name(outcome: OutcomeView) -> &'static str {
    match outcome {
        OutcomeView::Created => "created",
        OutcomeView::Updated => "updated",
        OutcomeView::Unchanged => "unchanged",
        OutcomeView::Deleted => "deleted",
    }
}

/// Logs each change of a batch that the store has applied.
pub(super) fn log_applied(caller: &Caller, changes: &[ChangeView], revision: u64) {
    for change in changes {
        info!(
            target: "audit",
            who = caller.name,
            from = caller.address,
            certificate = caller.certificate.as_deref(),
            config = change.name,
            outcome = outcome_name(change.outcome),
            revision_before = change.revision_before.unwrap_or(0),
            revision,
            "audit: configuration changed"
        );
    }
}

/// Logs each change of a batch that the store has refused or not confirmed.
pub(super) fn log_failed(caller: &Caller, wanted: &[RequestedChange], error: &StoreError) {
    for change in wanted {
        info!(
            target: "audit",
            who = caller.name,
            from = caller.address,
            certificate = caller.certificate.as_deref(),
            config = &*change.name,
            action = match change.operation {
                Operation::Put { .. } => "put",
                Operation::Delete => "delete",
            },
            %error,
            "audit: configuration not changed, or change not confirmed"
        );
    }
}
