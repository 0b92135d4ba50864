//! The assignment that a running engine gives its shards, with the target in compact form.

use crate::mailbox::{Assignment, ForcedError, OwnSlots};
use ringscrape_target::CompactTarget;
use ringscrape_wal::definition::Route;
use std::sync::Arc;

/// Its fields are those of [`Assignment`].
#[derive(Debug, Clone)]
#[allow(missing_docs)]
pub struct CompactAssignment {
    pub target: Arc<CompactTarget>,
    pub route: Arc<Route>,
    pub forced_error: Option<ForcedError>,
    pub slots: OwnSlots,
}

impl From<Assignment> for CompactAssignment {
    fn from(assignment: Assignment) -> Self {
        Self {
            target: Arc::new(CompactTarget::from(&*assignment.target)),
            route: assignment.route,
            forced_error: assignment.forced_error,
            slots: assignment.slots,
        }
    }
}
