//! What many jobs have to tell the shards -> few messages.
//!
//! A shard looks at its messages at its ticks and holds few of them, and the control loop waits
//! while there is no room: ten thousand jobs that each send their own would keep it for a second.

use super::Control;
use super::jobs::Change;
use crate::discovery::JobUpdate;
use ringscrape_shard::clock;
use ringscrape_shard::mailbox::{TARGETS_PER_MESSAGE_MAX, ToShard};
use std::collections::HashSet;
use tracing::warn;

/// The same changes, put together. Of each, targets are removed before others are added, so one
/// that removes what another one has added stays behind it.
pub(super) fn merged(changes: Vec<Change>) -> Vec<Change> {
    if changes.len() < 2 {
        return changes;
    }
    let mut merged = Vec::<Change>::new();
    let mut added = HashSet::new();
    for change in changes {
        let mut removed = change.iter().flat_map(|(removed, _)| removed);
        let is_apart = removed.any(|one| added.contains(&one.key));
        if is_apart {
            added.clear();
        }
        added.extend(
            (change.iter()).flat_map(|(_, added)| added.iter().map(|one| one.target.key.0)),
        );
        match merged.last_mut().filter(|_| !is_apart) {
            Some(last) => {
                for (all, one) in last.iter_mut().zip(change) {
                    all.0.extend(one.0);
                    all.1.extend(one.1);
                }
            }
            None => merged.push(change),
        }
    }
    merged
}

impl Control {
    /// Tells the shards what differs.
    pub(super) async fn send(&mut self, changes: Vec<Change>) {
        if changes.is_empty() {
            return;
        }
        for change in merged(changes) {
            for (shard, (removed, added)) in change.into_iter().enumerate() {
                let mailbox = &self.shards[shard].mailbox;
                for keys in removed.chunks(TARGETS_PER_MESSAGE_MAX) {
                    let _ = mailbox.send(ToShard::Remove(keys.to_vec())).await;
                }
                let mut added = added.into_iter().peekable();
                while added.peek().is_some() {
                    let part = added.by_ref().take(TARGETS_PER_MESSAGE_MAX).collect();
                    let _ = mailbox.send(ToShard::Add(part)).await;
                }
            }
        }
        self.warn_if_too_many();
    }

    /// Takes over what discovery says.
    pub(super) async fn take_updates(&mut self, updates: Vec<JobUpdate>) {
        let mut touched = Vec::new();
        for update in updates {
            touched.extend(self.jobs.find_targets(update));
        }
        touched.sort_unstable();
        touched.dedup();
        let changes = self.jobs.reconcile(&touched, clock::now_ms());
        self.send(changes).await;
        self.wish().await;
    }

    fn warn_if_too_many(&mut self) {
        let (limit, _) = crate::metrics::nofile_limits();
        let targets = self.jobs.active_count() as u64;
        let usable = limit.saturating_sub(crate::run::FILES_RESERVED);
        if targets > usable && self.figures.first_time_too_many(targets) {
            warn!(
                targets,
                limit,
                "more targets than open files allow: connections beyond the limit are closed \
                 after each scrape, and scrapes may fail; raise the limit (ulimit -n, or \
                 LimitNOFILE= in a systemd unit) above the number of targets"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::jobs::Jobs;
    use super::super::jobs::tests::{configured, found};
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    const JOBS: [&str; 4] = ["a", "b", "c", "d"];

    /// What a shard has after these changes: by key, which of all additions.
    fn told(shard: &mut BTreeMap<u64, (i64, bool)>, changes: &[Change]) {
        for (removed, added) in changes.iter().flatten() {
            for one in removed {
                shard.remove(&one.key);
            }
            for one in added {
                let what = (one.slots.from_ms, one.forced_error.is_some());
                shard.insert(one.target.key.0, what);
            }
        }
    }

    #[test]
    fn what_many_jobs_have_to_tell_is_one_change() {
        let mut jobs = Jobs::new(2);
        let names: Vec<String> = (0..100).map(|n| format!("job{n}")).collect();
        let all: Vec<_> = names.iter().map(|name| configured(name, None)).collect();
        jobs.apply(&all, 0, 0);
        let updates = names.iter().flat_map(|name| jobs.update(found(name, 3), 1));
        let updates: Vec<Change> = updates.collect();
        assert_eq!(updates.len(), 100);
        let [change] = &merged(updates)[..] else {
            panic!("more than one");
        };
        let added: usize = change.iter().map(|(_, added)| added.len()).sum();
        assert_eq!(added, 300);
        assert_eq!(merged(jobs.apply(&[], 0, 2)).len(), 1);
    }

    proptest! {
        /// Two jobs are of one configuration, which has too many targets at times: then an update
        /// of one tells of the other, too.
        #[test]
        fn put_together_they_say_the_same(
            steps in prop::collection::vec((0..JOBS.len(), 0..4_usize), 1..20)
        ) {
            let mut jobs = Jobs::new(2);
            let of = [None, Some("x"), Some("x"), None];
            let all: Vec<_> = JOBS.iter().zip(of).map(|(job, of)| configured(job, of)).collect();
            jobs.apply(&all, 3, 0);
            let mut changes = Vec::new();
            for (now_ms, (job, targets)) in (1..).zip(steps) {
                changes.extend(jobs.update(found(JOBS[job], targets), now_ms));
            }
            let (mut one_by_one, mut together) = (BTreeMap::new(), BTreeMap::new());
            told(&mut one_by_one, &changes);
            told(&mut together, &merged(changes));
            prop_assert_eq!(one_by_one, together);
        }
    }
}
