//! Tells the other nodes that this disk has come back under a new node name, since their fences
//! wait for the former name.

use super::departure::AfterBroadcast;
use super::{Custody, MemberListPurpose};
use crate::effects::Member;
use crate::protocol::{StopNotice, WalId, WalLocation};

const POLL_MS: u64 = 500;
/// If the former name is still in use after this long, this disk is a copy of that node's, and no
/// rename is announced.
const NAME_IN_USE_MS_MAX: u64 = 60_000;

/// A former name that has yet to be announced.
pub(super) struct PendingRename {
    pub(super) former_name: String,
    /// When to check next whether the node with the former name is gone.
    pub(super) due_ms: u64,
}

impl Custody {
    pub(super) fn announce_name_if_due(&mut self) {
        let is_due = |renaming: &mut PendingRename| renaming.due_ms <= self.now.monotonic_ms;
        if let Some(PendingRename { former_name, .. }) = self.renaming.take_if(is_due) {
            self.list_members(MemberListPurpose::Renaming(former_name));
        }
    }

    pub(super) fn announce_name(&mut self, former_name: String, members: &[Member]) {
        let now_ms = self.now.monotonic_ms;
        let is_in_use = members
            .iter()
            .any(|member| member.is_running && member.name == former_name);
        if !is_in_use && members.iter().any(|member| member.is_running) {
            for wal in Vec::<WalId>::from_iter(self.wals.keys().cloned()) {
                let [from, to] = [&former_name, &self.node_name].map(|node| WalLocation {
                    node: node.clone(),
                    log: wal.clone(),
                });
                self.broadcast_notice(StopNotice::Moved { from, to }, AfterBroadcast::Nothing);
            }
        } else if !is_in_use || now_ms < self.started.monotonic_ms + NAME_IN_USE_MS_MAX {
            let due_ms = now_ms + POLL_MS;
            self.renaming = Some(PendingRename {
                former_name,
                due_ms,
            });
        }
    }
}
