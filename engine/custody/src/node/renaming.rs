//! Tells the other nodes that this disk has come back under a new name, since their fences wait for
//! the former one.

use super::departure::AfterTell;
use super::{Custody, MembersFor};
use crate::effects::Member;
use crate::protocol::{LogId, Notice, Source};

const POLL_MS: u64 = 500;
/// If the former name is still in use after this long, the disk is a copy.
const IN_USE_MS_MAX: u64 = 60_000;

/// A former name that has yet to be announced.
pub(super) struct Renaming {
    pub(super) former: String,
    /// When to look whether that node is gone.
    pub(super) due_ms: u64,
}

impl Custody {
    pub(super) fn announce_name_if_due(&mut self) {
        let is_due = |it: &mut Renaming| it.due_ms <= self.now.monotonic_ms;
        if let Some(Renaming { former, .. }) = self.renaming.take_if(is_due) {
            self.list_members(MembersFor::Renaming(former));
        }
    }

    pub(super) fn announce_name(&mut self, former: String, members: &[Member]) {
        let now_ms = self.now.monotonic_ms;
        let is_in_use = members.iter().any(|it| it.is_running && it.name == former);
        if !is_in_use && members.iter().any(|it| it.is_running) {
            for log in Vec::<LogId>::from_iter(self.logs.keys().cloned()) {
                let [from, to] = [&former, &self.me].map(|node| Source {
                    node: node.clone(),
                    log: log.clone(),
                });
                self.tell_all(Notice::Moved { from, to }, AfterTell::Nothing);
            }
        } else if !is_in_use || now_ms < self.started.monotonic_ms + IN_USE_MS_MAX {
            let due_ms = now_ms + POLL_MS;
            self.renaming = Some(Renaming { former, due_ms });
        }
    }
}
