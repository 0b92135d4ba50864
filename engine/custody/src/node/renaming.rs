//! Tells the other nodes that this disk has come back under a new name, since their fences wait for
//! the former one.

use super::Custody;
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
        let Some(Renaming { former, .. }) = self.renaming.take_if(is_due) else {
            return;
        };
        self.with_members(|this, members| {
            let (members, now_ms) = (members.unwrap_or_default(), this.now.monotonic_ms);
            let is_in_use = members.iter().any(|it| it.is_running && it.name == former);
            if !is_in_use && members.iter().any(|it| it.is_running) {
                for log in Vec::<LogId>::from_iter(this.logs.keys().cloned()) {
                    let [from, to] = [&former, &this.me].map(|node| Source {
                        node: node.clone(),
                        log: log.clone(),
                    });
                    this.tell_all(Notice::Moved { from, to }, |_, _| {});
                }
            } else if !is_in_use || now_ms < this.started.monotonic_ms + IN_USE_MS_MAX {
                let due_ms = now_ms + POLL_MS;
                this.renaming = Some(Renaming { former, due_ms });
            }
        });
    }
}
