//! Declares silent members dead without a quorum, on an operator's command or after a timeout.
//!
//! The result is an ordinary crash entry that states the true size of this node's side. If the
//! members were only cut off, the larger side's entries void it when the partition heals.

use crate::now::Now;
use crate::state::{Event, State};

/// The timeout applies only if at least one in this many members is reached. A few nodes cut off
/// from a large cluster would otherwise collapse under the whole cluster's load.
const LOAD_FACTOR_MAX: usize = 5;

/// Why a member cannot be forgotten.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ForgetError {
    /// The table has no such member.
    #[error("the cluster has no member of that name; `ringscrape cluster status` lists them")]
    Unknown,
    /// The name is that of the node that received the command.
    #[error("it is the node that was asked; stop or drain it instead")]
    ThisNode,
    /// The member is still reachable.
    #[error("it still answers; stop or drain it instead")]
    StillAnswers,
}

impl State {
    /// Sets how long an isolated node waits before it forgets silent members. With 0, the initial
    /// value, it waits for [`State::forget`].
    pub fn set_forget_after_ms(&mut self, after_ms: u64) {
        self.quorum.set_forget_after_ms(after_ms);
    }

    /// Declares a silent member dead. Does nothing if it is dead already, or has left.
    ///
    /// # Errors
    /// The name is not that of another member, or the member still answers.
    pub fn forget(&mut self, name: &str, now: Now) -> Result<(), ForgetError> {
        self.detect_pause(now);
        if *name == *self.own.name {
            return Err(ForgetError::ThisNode);
        }
        if self.table.member(name).is_none() || !self.may_gossip() {
            return Err(ForgetError::Unknown);
        }
        let Some(member) = self.living(now).find(|member| *member.name == *name) else {
            return Ok(());
        };
        let silent = [self.silence(member, now).ok_or(ForgetError::StillAnswers)?];
        let counted = self.counted(now);
        let poll = self.choose_poll(&counted, &silent, self.grace_ms(now), now);
        let crash = self.accusation(&counted, &poll, &silent[0], now);
        self.events.push(Event::Forgot {
            name: crash.name.clone(),
            by_command: true,
        });
        self.record_crash(crash, now);
        self.settle_all(true, now);
        Ok(())
    }

    /// Whether a member that has been silent for `quiet_ms` is forgotten without a command.
    ///
    /// Only an active node forgets by timeout. Nobody declares an inactive node dead, so nothing
    /// would void its crash entries, and it would evict a healthy majority when the partition
    /// heals.
    pub(super) fn is_forget_due(&self, quiet_ms: u64, reached: usize, of: usize, now: Now) -> bool {
        self.quorum.is_out_of_patience(quiet_ms)
            && reached * LOAD_FACTOR_MAX >= of
            && self.is_member_scraping(now)
    }
}
