//! Says from when a target counts on its new owner, if the previous one could not hand it over.
//!
//! Queries see a silent node's last results until they are ended. So these stand for its targets
//! until the new owners have scraped them all. Each node works that time out alike, and the sum
//! over the nodes is briefly old, but neither too low nor too high.

use crate::LOOKBACK_MS;

/// For how long results wait for the inputs that another node has.
pub(crate) const RETURN_MS: i64 = 30_000;
/// How long a node may take from its start to its first answer.
const START_MS: i64 = 5_000;

/// What a node knows of the targets that have changed their owners without a handover.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Takeovers {
    /// How long it takes at most until a crashed node's targets have new owners.
    pub delay_ms: i64,
    /// When the cluster got owners after a time without any. It is `i64::MAX` while there are none,
    /// and 0 if this node knows of no such time.
    pub founded_ms: i64,
    /// Whether other nodes had targets before that.
    pub had_peers: bool,
    /// Whether this node's previous run has crashed.
    pub has_crashed: bool,
    /// When a node last lost its targets without a handover.
    pub left_ms: i64,
    /// The nodes that have lost their targets that way and are not running, each with the time.
    pub absent: Vec<(String, i64)>,
    /// The nodes that have said that they stop, after their targets had moved as agreed.
    pub stopped: Vec<String>,
}

impl Takeovers {
    /// The time by which targets have new owners, if their node lost them at `left_ms`.
    pub(crate) fn owned_ms(&self, left_ms: i64) -> i64 {
        match self.was_among_last(left_ms) || self.founded_ms == i64::MAX {
            true => self.founded_ms,
            false => left_ms + self.delay_ms,
        }
    }

    /// Whether a node that has had targets until `left_ms` had nobody to hand them over to.
    pub(crate) fn was_among_last(&self, left_ms: i64) -> bool {
        (left_ms..=left_ms + LOOKBACK_MS).contains(&self.founded_ms)
    }

    /// Whether several nodes have all stopped, and wait for a process that started at this time.
    pub(crate) fn is_resumed(&self, started_ms: i64) -> bool {
        self.had_peers && self.is_back_in_time(started_ms)
    }

    /// Whether a process has started so soon after a planned stop of all nodes that no peer ends
    /// its results.
    pub(crate) fn is_back_in_time(&self, started_ms: i64) -> bool {
        !self.has_crashed
            && (started_ms + START_MS - RETURN_MS..i64::MAX).contains(&self.founded_ms)
    }

    /// Whether any of the nodes that stopped last is not back.
    pub(crate) fn lacks_nodes(&self) -> bool {
        (self.absent.iter()).any(|(_, left_ms)| self.was_among_last(*left_ms))
    }

    /// When a node last lost inputs, as far as a process that started at `started_ms` can know.
    pub(crate) fn lost_ms(&self, started_ms: i64) -> i64 {
        let is_planned = self.is_resumed(started_ms) && self.was_among_last(self.left_ms);
        let of_others = (self.absent.iter().map(|(_, left_ms)| *left_ms))
            .chain((!is_planned).then_some(self.left_ms))
            .filter(|_| self.founded_ms < i64::MAX);
        of_others.fold(if self.has_crashed { started_ms } else { 0 }, i64::max)
    }

    /// By when all targets without a handover have had new owners, for one scraped at `scraped_ms`.
    pub(crate) fn latest_ms(&self, scraped_ms: i64) -> i64 {
        let founded_ms =
            Some(self.founded_ms).filter(|at_ms| self.had_peers && *at_ms <= scraped_ms);
        let owned_ms = Some(self.owned_ms(self.left_ms)).filter(|at_ms| *at_ms < i64::MAX);
        founded_ms.max(owned_ms).unwrap_or(0)
    }

    /// When the cluster had its first owners ever, if no node has crashed since.
    pub(crate) fn first_start_ms(&self) -> Option<i64> {
        let is_first = !self.had_peers && self.left_ms == 0 && self.founded_ms < i64::MAX;
        is_first.then_some(self.founded_ms)
    }

    /// For how long after `owned_ms` the previous owner's `sum` stands for a target: until its
    /// first scrape, unless that result has left the lookback by then.
    pub(crate) fn wait_ms(&self, scrape_interval_ms: i64, rule_interval_ms: i64) -> i64 {
        scrape_interval_ms.min(LOOKBACK_MS - rule_interval_ms - self.delay_ms - 1)
    }
}
