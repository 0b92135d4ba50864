//! Declares silent members dead ("forgets" them) without a quorum, on an operator's command or
//! after a timeout.
//!
//! The result is an ordinary crash entry (a declaration that a node is dead), which states how many
//! members this node really reaches. If the silent members were only cut off by a partition, the
//! declarations of the partition's larger side overrule this one when the partition heals.

use crate::now::Now;
use crate::state::{Event, State};

/// Silent members are declared dead by timeout only if this node reaches at least `1 /
/// LOAD_FACTOR_MAX` of the members. Otherwise a few nodes cut off from a large cluster would take
/// over all its targets and collapse under the load.
const LOAD_FACTOR_MAX: usize = 5;

/// Why a member cannot be declared dead on an operator's command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ForgetError {
    /// The membership table has no member of the given name.
    #[error("the cluster has no member of that name; `ringscrape cluster status` lists them")]
    Unknown,
    /// The name is that of the node that received the command.
    #[error("that node received this command; stop or drain it instead")]
    ThisNode,
    /// The member is still reachable.
    #[error("it still responds; stop or drain it instead")]
    StillAnswers,
}

impl State {
    /// Sets how long a node that has lost the quorum waits before it declares silent members dead.
    /// With 0, the initial value, it does so only on an operator's command ([`State::forget`]).
    pub fn set_forget_after_ms(&mut self, after_ms: u64) {
        self.quorum.set_forget_after_ms(after_ms);
    }

    /// Declares a silent member dead. Does nothing if it is dead already, or has left.
    ///
    /// # Errors
    /// The name is not that of another member, or the member still responds.
    pub fn forget(&mut self, name: &str, now: Now) -> Result<(), ForgetError> {
        self.detect_pause(now);
        if *name == *self.own.name {
            return Err(ForgetError::ThisNode);
        }
        if self.table.member(name).is_none() || !self.may_gossip() {
            return Err(ForgetError::Unknown);
        }
        let Some(member) = self.live_members(now).find(|member| *member.name == *name) else {
            return Ok(());
        };
        let silent = [self.silence(member, now).ok_or(ForgetError::StillAnswers)?];
        let counted = self.quorum_members(now);
        let poll = self.choose_poll(&counted, &silent, self.grace_ms(now), now);
        let crash = self.crash_entry(&counted, &poll, &silent[0], now);
        self.events.push(Event::Forgot {
            name: crash.name.clone(),
            by_command: true,
        });
        self.record_crash(crash, now);
        self.settle_all(true, now);
        Ok(())
    }

    /// Whether a member that has been silent for `quiet_ms` is declared dead without a quorum or an
    /// operator's command.
    ///
    /// Only a node that scrapes may make this declaration. A node's declarations are overruled by
    /// declaring that node dead, which never happens to a node that does not scrape. Its
    /// declarations would thus evict a healthy majority when the partition heals.
    pub(super) fn is_forget_due(&self, quiet_ms: u64, reached: usize, of: usize, now: Now) -> bool {
        self.quorum.is_forget_timeout_reached(quiet_ms)
            && reached * LOAD_FACTOR_MAX >= of
            && self.is_member_scraping(now)
    }
}
