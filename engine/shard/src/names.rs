//! Caches the addresses that the control thread has resolved, and tracks the scrapes that wait for
//! them.

use crate::mailbox::{Addresses, FromShard, HostPort, ShardIndex};
use std::collections::{HashMap, VecDeque};
use tokio::sync::mpsc;

/// Cached addresses older than this are refreshed in the background.
const ADDRESS_AGE_MS_MAX: u64 = 30_000;
/// How long addresses stay in use while refreshing fails.
const ADDRESS_KEPT_MS_MAX: u64 = 5 * 60_000;
/// How long an unused name stays cached.
const NAME_KEPT_MS_MAX: u64 = 10 * 60_000;

/// A shard's cache of resolved host names.
pub(super) struct HostCache {
    shard: ShardIndex,
    reports: mpsc::Sender<(ShardIndex, FromShard)>,
    by_name: HashMap<HostPort, CachedHost>,
    /// Lookups that did not fit into the control thread's mailbox, oldest first.
    pending: VecDeque<HostPort>,
}

#[derive(Default)]
struct CachedHost {
    addresses: Option<Addresses>,
    /// The time of the last lookup, successful or not.
    looked_up_at_ms: u64,
    /// The time of the last successful lookup.
    known_at_ms: u64,
    used_at_ms: u64,
    asked: bool,
    /// Indexes of the targets whose scrape or redirect waits for the answer.
    waiting: Vec<usize>,
}

impl HostCache {
    pub(super) fn new(shard: ShardIndex, reports: mpsc::Sender<(ShardIndex, FromShard)>) -> Self {
        Self {
            shard,
            reports,
            by_name: HashMap::new(),
            pending: VecDeque::new(),
        }
    }

    /// Returns the cached addresses of a name, or makes target `index` wait for them.
    pub(super) fn addresses(
        &mut self,
        name: &HostPort,
        index: usize,
        now_ms: u64,
    ) -> Option<Addresses> {
        let known = self.by_name.entry(name.clone()).or_default();
        let is_old = now_ms.saturating_sub(known.looked_up_at_ms) > ADDRESS_AGE_MS_MAX;
        let addresses = known.addresses.clone();
        match addresses {
            None => self.look_up_for(name, index, now_ms),
            Some(_) if is_old => self.request_lookup(name, now_ms),
            Some(_) => known.used_at_ms = now_ms,
        }
        addresses
    }

    /// Requests a lookup of `name` and makes target `index` wait for it.
    pub(super) fn look_up_for(&mut self, name: &HostPort, index: usize, now_ms: u64) {
        self.request_lookup(name, now_ms);
        if let Some(known) = self.by_name.get_mut(name)
            && !known.waiting.contains(&index)
        {
            known.waiting.push(index);
        }
    }

    fn request_lookup(&mut self, name: &HostPort, now_ms: u64) {
        let known = self.by_name.entry(name.clone()).or_default();
        known.used_at_ms = now_ms;
        if !known.asked {
            known.asked = true;
            self.pending.push_back(name.clone());
            self.ask();
        }
    }

    /// Sends as many pending lookups as fit into the control thread's mailbox.
    pub(super) fn ask(&mut self) {
        while let Some(name) = self.pending.pop_front() {
            let message = (self.shard, FromShard::Resolve(name.clone()));
            if self.reports.try_send(message).is_err() {
                return self.pending.push_front(name);
            }
        }
    }

    /// Whether lookups are waiting to be sent.
    pub(super) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Stores an answer and returns the indexes of the targets that waited for it.
    pub(super) fn answered(
        &mut self,
        name: &HostPort,
        result: &Result<Addresses, String>,
        now_ms: u64,
    ) -> Vec<usize> {
        let Some(known) = self.by_name.get_mut(name) else {
            return Vec::new();
        };
        known.asked = false;
        known.looked_up_at_ms = now_ms;
        match result {
            Ok(addresses) => {
                known.addresses = Some(addresses.clone());
                known.known_at_ms = now_ms;
            }
            // Lookups have failed for so long that the cached addresses may now belong to another
            // host.
            Err(_) if now_ms.saturating_sub(known.known_at_ms) > ADDRESS_KEPT_MS_MAX => {
                known.addresses = None;
            }
            Err(_) => {}
        }
        std::mem::take(&mut known.waiting)
    }

    /// Drops unused names, because redirects can add new ones without limit.
    pub(super) fn sweep(&mut self, now_ms: u64) {
        self.by_name.retain(|_, name| {
            name.asked
                || !name.waiting.is_empty()
                || now_ms.saturating_sub(name.used_at_ms) < NAME_KEPT_MS_MAX
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name() -> HostPort {
        HostPort {
            host: "a".into(),
            port: 1,
        }
    }

    #[test]
    fn one_question_for_all_who_wait_and_old_answers_serve_for_a_while() {
        let (reports, mut asked) = mpsc::channel(8);
        let mut names = HostCache::new(0, reports);
        assert!(names.addresses(&name(), 1, 0).is_none());
        assert!(names.addresses(&name(), 2, 5).is_none());
        assert!(asked.try_recv().is_ok() && asked.try_recv().is_err());
        let addresses: Addresses = ["127.0.0.1:1".parse().unwrap()].into();
        assert_eq!(names.answered(&name(), &Ok(addresses.clone()), 10), [1, 2]);
        assert_eq!(names.addresses(&name(), 1, 20), Some(addresses.clone()));
        assert!(asked.try_recv().is_err());
        // Old addresses are still used, and refreshed.
        assert_eq!(names.addresses(&name(), 1, 40_000), Some(addresses.clone()));
        assert!(asked.try_recv().is_ok());
        let failed = Err("no such host".to_owned());
        assert!(names.answered(&name(), &failed, 40_010).is_empty());
        assert_eq!(names.addresses(&name(), 1, 40_020), Some(addresses));
        names.answered(&name(), &failed, 400_000);
        assert!(names.addresses(&name(), 1, 400_010).is_none());
    }

    #[test]
    fn a_full_mailbox_keeps_questions_in_order_and_names_are_forgotten() {
        let (reports, mut asked) = mpsc::channel(1);
        let mut names = HostCache::new(0, reports);
        for port in 1..=3 {
            names.look_up_for(&HostPort { port, ..name() }, 0, 0);
        }
        assert!(names.has_pending());
        let mut ports = Vec::new();
        while let Ok((_, FromShard::Resolve(name))) = asked.try_recv() {
            ports.push(name.port);
            names.answered(&name, &Err(String::new()), 0);
            names.ask();
        }
        assert_eq!(ports, [1, 2, 3]);
        names.sweep(NAME_KEPT_MS_MAX);
        assert!(names.by_name.is_empty());
    }
}
