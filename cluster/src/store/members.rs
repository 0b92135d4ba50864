//! Derives from the membership table which members count towards the store's write quorum (the
//! voters), and counts their acknowledgements.

use crate::absences;
use crate::state::{MemberState, Snapshot};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How long a member still counts towards the store's write quorum after it was declared dead.
pub const MEMORY_MS: i64 = 60 * 60 * 1_000;

/// The members that count towards the store's write quorum (the voters), and the reachable peers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Members {
    /// The voters: a write needs a majority of these members.
    pub counted: BTreeSet<Arc<str>>,
    /// How many voters seem reachable.
    pub present: usize,
    /// The other members that seem reachable, whether voters or not.
    pub others: Vec<Arc<str>>,
    /// The voters that have not been declared dead.
    pub living: BTreeSet<Arc<str>>,
    /// The members that have left gracefully, or are dead and replaced.
    pub left: BTreeSet<Arc<str>>,
}

impl Members {
    /// Derives the voters from a snapshot; `None` if this node has not found its cluster yet.
    pub fn of(snapshot: &Snapshot, now_ms: i64) -> Option<Self> {
        snapshot.founder?;
        let mut members = Self::default();
        for status in &snapshot.members {
            let member = &status.member;
            let is_counted = match status.state {
                MemberState::Active | MemberState::Leaving | MemberState::Suspect => true,
                MemberState::Joining | MemberState::Left => false,
                MemberState::Dead => snapshot.crashes.iter().any(|crash| {
                    let crash = &crash.crash;
                    crash.name == member.name
                        && crash.incarnation == member.incarnation
                        && crash.made_ms.saturating_add(MEMORY_MS) > now_ms
                }),
            };
            let is_present = matches!(
                status.state,
                MemberState::Active | MemberState::Leaving | MemberState::Joining
            );
            if member.name != snapshot.me && status.state == MemberState::Left {
                members.left.insert(member.name.clone());
            }
            if is_counted && status.state != MemberState::Dead {
                members.living.insert(member.name.clone());
            }
            if is_counted {
                members.counted.insert(member.name.clone());
                members.present += usize::from(is_present);
            }
            if is_present && member.name != snapshot.me {
                members.others.push(member.name.clone());
            }
        }
        members.drop_replaced(snapshot, now_ms);
        Some(members)
    }

    /// Removes voters that are voted out, as far as new members have joined to replace them. The
    /// number of voters never falls this way, or a cluster that splits twice could have two
    /// majorities.
    fn drop_replaced(&mut self, snapshot: &Snapshot, now_ms: i64) {
        let mut dead = Vec::new();
        let mut absent_ms = Vec::new();
        let mut declarations = Vec::new();
        for status in snapshot
            .members
            .iter()
            .filter(|member| self.counted.contains(&member.member.name))
        {
            let name = &status.member.name;
            let incarnation = status.member.incarnation;
            let valid = snapshot
                .crashes
                .iter()
                .filter(|crash| crash.is_valid)
                .map(|crash| &crash.crash);
            let own = valid.filter(|crash| crash.name == *name && crash.incarnation == incarnation);
            declarations.extend(own.clone().map(|crash| (crash.made_ms, crash.side.members)));
            let dead_ms = own.map(|crash| crash.until_ms).min();
            dead.extend(dead_ms.map(|ms| (ms, name)));
            let is_suspect = status.state == MemberState::Suspect;
            absent_ms.extend(dead_ms.or(is_suspect.then_some(status.last_contact_ms.unwrap_or(0))));
        }
        let verdict = absences::voted_out(absent_ms, declarations, now_ms);
        dead.retain(|(ms, name)| Some(*ms) <= verdict.until_ms && **name != snapshot.me);
        dead.sort_unstable();
        dead.truncate(self.counted.len().saturating_sub(verdict.voters_max));
        for (_, name) in dead {
            self.counted.remove(name);
            self.left.insert(name.clone());
        }
    }

    /// The number of voters that make a majority.
    pub fn majority(&self) -> usize {
        self.counted.len() / 2 + 1
    }

    /// Whether a majority of the voters seems reachable.
    pub fn is_majority_present(&self) -> bool {
        !self.counted.is_empty() && self.present >= self.majority()
    }

    /// Starts a vote without acknowledgements.
    pub fn ballot(&self) -> Ballot {
        Ballot {
            counted: self.counted.clone(),
            given: BTreeSet::new(),
        }
    }
}

/// The members that recently counted towards the write quorum (the voters). They are kept on disk
/// so that a node restarted alone does not take itself for a majority.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Remembered {
    /// When each member last counted towards the quorum and was not dead, by this node's clock.
    last_ms: BTreeMap<Arc<str>, i64>,
}

impl Remembered {
    /// Restores the recent quorum members from the result of [`Self::list`].
    pub fn of(list: &[(Arc<str>, i64)]) -> Self {
        let last_ms = list.iter().cloned().collect();
        Self { last_ms }
    }

    /// The recent quorum members, each with the time at which it last counted towards the quorum
    /// and was not dead.
    pub fn list(&self) -> Vec<(Arc<str>, i64)> {
        let all = self.last_ms.iter();
        all.map(|(name, ms)| (name.clone(), *ms)).collect()
    }

    /// Records the current quorum members, and adds to `members` those of the last hour that have
    /// not left gracefully. Returns whether the set of recorded names changed.
    pub fn complete(&mut self, members: &mut Members, me: &Arc<str>, now_ms: i64) -> bool {
        let before: Vec<Arc<str>> = self.last_ms.keys().cloned().collect();
        for name in &members.living {
            self.last_ms.insert(name.clone(), now_ms);
        }
        self.last_ms.retain(|name, last_ms| {
            // If the clock was set back, the recorded time may be in the future; cap it at now.
            *last_ms = (*last_ms).min(now_ms);
            !members.left.contains(name) && last_ms.saturating_add(MEMORY_MS) > now_ms
        });
        for name in self.last_ms.keys() {
            if members.counted.insert(name.clone()) {
                let is_present = name == me || members.others.contains(name);
                members.present += usize::from(is_present);
            }
        }
        !self.last_ms.keys().eq(&before)
    }
}

/// The acknowledgements of one request.
#[derive(Debug, Clone)]
pub struct Ballot {
    counted: BTreeSet<Arc<str>>,
    given: BTreeSet<Arc<str>>,
}

impl Ballot {
    /// Counts a member's acknowledgement. Repeats and non-voters are ignored.
    pub fn give(&mut self, name: &Arc<str>) {
        if self.counted.contains(name) {
            self.given.insert(name.clone());
        }
    }

    /// Whether a majority has acknowledged.
    pub fn is_won(&self) -> bool {
        self.given.len() > self.counted.len() / 2
    }

    /// The number of acknowledgements, as text for an error message.
    pub fn score(&self) -> String {
        format!(
            "{} of {} members, {} are needed",
            self.given.len(),
            self.counted.len(),
            self.counted.len() / 2 + 1
        )
    }
}
