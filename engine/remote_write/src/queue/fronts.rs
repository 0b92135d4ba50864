//! Decides how far a queue with a backlog may go, given how far the other queues have got.
//!
//! A *store* is one tenant of one receiver. It may refuse samples that are much older than the
//! newest that it has of any series. So each queue tells its *front*, the time of its oldest unsent
//! record, and takes no record that is more than `LEAD_MS` ahead of the slowest front.
//!
//! A front that stands still may be stuck, or the receiver may be down. To tell which, the waiting
//! queues now and then *try* one record. Only if that passes is the front given up.

use super::Now;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Younger samples are no backlog, and nobody waits at a store that has taken such samples.
pub(super) const CURRENT_MS: i64 = 5 * 60_000;
pub(super) const LEAD_MS: i64 = 15 * 60_000;
/// A limit moves by this much at once, so that scrapes can still be merged into large requests.
pub(super) const STRIDE_MS: i64 = 5 * 60_000;
/// Waiting cannot save what is this much older than the newest sample in Prometheus.
const OVERTAKEN_MS: i64 = 60 * 60_000;
pub(super) const TRY_MS: u64 = 1_000;
/// Tries become rare in an outage.
const DOUBLINGS_MAX: u32 = 4;
/// How long the front of a silent node or a stopped queue counts. It may be restarting or moving.
const LINGER_MS: u64 = 60_000;
/// The key for the fronts that concern all stores.
const EVERY_STORE: u64 = 0;

/// What nodes tell each other of a store: its key, their slowest front, `Store::newest_ms` and
/// `Store::given_up_ms`.
pub type Standing = (u64, Option<i64>, i64, i64);

/// The fronts of a process and its peers. Clones refer to the same state.
#[derive(Debug, Clone, Default)]
pub struct Fronts(Arc<Mutex<Stores>>);

#[derive(Debug, Default)]
pub(super) struct Stores {
    by_key: BTreeMap<u64, Store>,
    members: u64,
    sweep_at_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Owner {
    Member(u64),
    Peer(Arc<str>),
}

#[derive(Debug, Default)]
struct Store {
    /// Each front with the monotonic time until which it counts.
    fronts: BTreeMap<Owner, (i64, u64)>,
    /// How far the foremost queue had read when the store last took samples from it.
    newest_ms: i64,
    /// Older fronts do not count.
    given_up_ms: i64,
    /// The slowest front and `newest_ms` at the last decision.
    seen: (i64, i64),
    /// The monotonic time of their last change, or of the last try.
    since_ms: u64,
    tries: u32,
    /// Whether the store has taken newer samples after a try, and the slowest front has not moved.
    has_passed: bool,
}

/// A queue's place among the fronts, which ends when it is dropped.
#[derive(Debug)]
pub struct Member {
    pub(super) fronts: Fronts,
    pub(super) id: u64,
}

/// How far the queues of a store may go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Limit {
    pub(super) until_ms: i64,
    /// Whether a queue that has nothing to send before that may send its oldest record.
    pub(super) may_try: bool,
    /// Whether it is likely to move soon.
    pub(super) is_moving: bool,
}

impl Store {
    fn is_current(&self, now: Now) -> bool {
        self.newest_ms >= now.unix_ms.saturating_sub(CURRENT_MS)
    }

    /// The fronts that are worth waiting for.
    fn counting(&self, now: Now) -> impl Iterator<Item = (&Owner, i64)> {
        let from_ms = (self.newest_ms.saturating_sub(OVERTAKEN_MS)).max(self.given_up_ms);
        let all = self.fronts.iter().filter(move |(_, (front_ms, until_ms))| {
            *front_ms >= from_ms && now.monotonic_ms < *until_ms && !self.is_current(now)
        });
        all.map(|(owner, (front_ms, _))| (owner, *front_ms))
    }

    fn decide(&mut self, slowest_ms: i64, patience_ms: u64, now_ms: u64) -> Limit {
        let until_ms = (slowest_ms - slowest_ms % STRIDE_MS).saturating_add(LEAD_MS);
        let wait_ms = patience_ms.saturating_mul(1 << self.tries.min(DOUBLINGS_MAX));
        if self.seen != (slowest_ms, self.newest_ms) {
            self.has_passed = self.seen.0 == slowest_ms && (self.has_passed || self.tries > 0);
            (self.seen, self.since_ms, self.tries) = ((slowest_ms, self.newest_ms), now_ms, 0);
        } else if now_ms.saturating_sub(self.since_ms) >= wait_ms {
            match self.has_passed && self.newest_ms > until_ms {
                true => self.given_up_ms = until_ms,
                false => (self.since_ms, self.tries) = (now_ms, self.tries + 1),
            }
        }
        let is_moving = now_ms < self.since_ms + TRY_MS;
        Limit {
            until_ms,
            may_try: is_moving && self.tries > 0,
            is_moving,
        }
    }
}

impl Stores {
    /// Sets a member's front at the store `key`. If it `is_stopping`, the front outlasts it.
    pub(super) fn tell(
        &mut self,
        (id, is_stopping): (u64, bool),
        key: u64,
        front_ms: Option<i64>,
        now: Now,
    ) {
        if now.monotonic_ms >= self.sweep_at_ms {
            self.sweep_at_ms = now.monotonic_ms + LINGER_MS;
            self.by_key.retain(|_, store| {
                (store.fronts).retain(|_, (_, until_ms)| now.monotonic_ms < *until_ms);
                // A queue that has only new samples waits without a front.
                let is_awaited = now.monotonic_ms < store.since_ms + CURRENT_MS as u64;
                !store.fronts.is_empty() || store.is_current(now) || is_awaited
            });
        }
        let fronts = &mut self.by_key.entry(key).or_default().fronts;
        let until_ms = is_stopping.then_some(now.monotonic_ms + LINGER_MS);
        match front_ms {
            Some(at_ms) => fronts.insert(Owner::Member(id), (at_ms, until_ms.unwrap_or(u64::MAX))),
            None => fronts.remove(&Owner::Member(id)),
        };
    }

    /// Notes that the store has taken samples up to `newest_ms`. Returns the newest of all queues.
    pub(super) fn note_taken(&mut self, key: u64, newest_ms: i64, now: Now) -> i64 {
        let store = self.by_key.entry(key).or_default();
        // The clock may have been set back.
        store.newest_ms = store.newest_ms.max(newest_ms).min(now.unix_ms);
        store.given_up_ms = store.given_up_ms.min(store.newest_ms);
        store.newest_ms
    }

    /// The limit at the store `key`, if it has one. The fronts under the key of its `receiver` are
    /// those of unread records, which may be for any tenant. Within `patience_ms` of a receiver's
    /// return, every queue has made another attempt.
    pub(super) fn limit(
        &mut self,
        (receiver, key): (u64, u64),
        patience_ms: u64,
        now: Now,
    ) -> Option<Limit> {
        let store = self.by_key.get(&key).filter(|one| !one.is_current(now))?;
        let slowest_of = |key: u64| {
            let fronts = self.by_key.get(&key)?.counting(now).map(|(_, at_ms)| at_ms);
            fronts.filter(|at_ms| *at_ms >= store.given_up_ms).min()
        };
        let known_ms = [key, receiver].into_iter().filter_map(slowest_of).min()?;
        let slowest_ms = slowest_of(EVERY_STORE).unwrap_or(known_ms);
        Some((self.by_key.get_mut(&key)?).decide(slowest_ms, patience_ms, now.monotonic_ms))
    }
}

impl Fronts {
    pub(super) fn lock(&self) -> MutexGuard<'_, Stores> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn join(&self) -> Member {
        let mut stores = self.lock();
        stores.members += 1;
        let (fronts, id) = (self.clone(), stores.members);
        Member { fronts, id }
    }

    /// Makes all backlogs wait until the result is dropped, because an older one may yet be found.
    pub fn expect_more(&self) -> Member {
        let member = self.join();
        (self.lock()).tell((member.id, false), EVERY_STORE, Some(0), Now::default());
        member
    }

    /// What this node knows of the stores for which any node has a backlog.
    pub fn standings(&self, now: Now) -> Vec<Standing> {
        let stores = self.lock();
        let behind = (stores.by_key.iter()).filter(|(_, store)| !store.fronts.is_empty());
        Vec::from_iter(behind.map(|(key, store)| {
            let own = (store.counting(now)).filter(|(owner, _)| matches!(owner, Owner::Member(_)));
            let front_ms = own.map(|(_, at_ms)| at_ms).min();
            (*key, front_ms, store.newest_ms, store.given_up_ms)
        }))
    }

    /// Replaces what is known of the fronts of another `node`.
    pub fn hear(&self, node: &str, standings: &[Standing], now: Now) {
        let (mut stores, owner) = (self.lock(), Owner::Peer(node.into()));
        for store in stores.by_key.values_mut() {
            store.fronts.remove(&owner);
        }
        for &(key, front_ms, newest_ms, given_up_ms) in standings {
            let store = stores.by_key.entry(key).or_default();
            let front = |at_ms| (owner.clone(), (at_ms, now.monotonic_ms + LINGER_MS));
            store.fronts.extend(front_ms.map(front));
            store.given_up_ms = store.given_up_ms.max(given_up_ms);
            stores.note_taken(key, newest_ms, now);
        }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        let own = Owner::Member(self.id);
        for store in self.fronts.lock().by_key.values_mut() {
            (store.fronts).retain(|owner, (_, until_ms)| *owner != own || *until_ms < u64::MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;
    const KEYS: (u64, u64) = (1, 2);

    fn at(second: u64) -> Now {
        Now {
            monotonic_ms: second * 1_000,
            unix_ms: 24 * HOUR + second as i64 * 1_000,
        }
    }

    fn queue(fronts: &Fronts, key: u64, front_ms: i64) -> Member {
        let member = fronts.join();
        fronts
            .lock()
            .tell((member.id, false), key, Some(front_ms), at(0));
        member
    }

    /// A store with one queue at the first hour, and one at the ninth.
    fn slow_and_fast() -> (Fronts, [Member; 2]) {
        let fronts = Fronts::default();
        let queues = [HOUR, 9 * HOUR].map(|at_ms| queue(&fronts, KEYS.1, at_ms));
        (fronts, queues)
    }

    fn limit(fronts: &Fronts, second: u64) -> Option<Limit> {
        fronts.lock().limit(KEYS, 45_000, at(second))
    }

    fn awaited(fronts: &Fronts, second: u64) -> Option<i64> {
        limit(fronts, second).map(|limit| limit.until_ms - LEAD_MS)
    }

    #[test]
    fn the_slowest_front_of_the_same_store_sets_the_limit() {
        let (fronts, [slow, fast]) = slow_and_fast();
        let _other_tenant = queue(&fronts, 3, 1);
        assert_eq!(awaited(&fronts, 0), Some(HOUR));
        drop(slow);
        assert_eq!(awaited(&fronts, 0), Some(9 * HOUR));
        let unread = queue(&fronts, KEYS.0, 2 * HOUR);
        assert_eq!(awaited(&fronts, 0), Some(2 * HOUR));
        let _opening = fronts.expect_more();
        assert_eq!(awaited(&fronts, 0), Some(0));
        drop((unread, fast));
        assert_eq!(awaited(&fronts, 0), None);
    }

    #[test]
    fn nobody_waits_for_what_is_overtaken_or_at_a_current_store() {
        let (fronts, _queues) = slow_and_fast();
        let _late = queue(&fronts, KEYS.1, 24 * HOUR - 2 * LEAD_MS);
        fronts.lock().note_taken(KEYS.1, 3 * HOUR, at(0));
        assert_eq!(awaited(&fronts, 0), Some(9 * HOUR));
        // A time from before the clock was set back does not keep the store current.
        fronts.lock().note_taken(KEYS.1, 99 * HOUR, at(0));
        assert_eq!(awaited(&fronts, 300), None);
        assert!(awaited(&fronts, 301).is_some());
    }

    #[test]
    fn an_outage_gives_up_no_front_and_has_few_tries() {
        let (fronts, _queues) = slow_and_fast();
        let tries = (0..2_200).filter(|second| limit(&fronts, *second).unwrap().may_try);
        assert_eq!(Vec::from_iter(tries), [45, 135, 315, 675, 1_395, 2_115]);
        // The receiver returns for a moment.
        fronts.lock().note_taken(KEYS.1, HOUR + LEAD_MS, at(2_200));
        assert!((2_200..9_000).all(|second| awaited(&fronts, second) == Some(HOUR)));
    }

    #[test]
    fn a_front_is_given_up_if_it_stands_although_a_try_has_passed() {
        let (fronts, _queues) = slow_and_fast();
        assert!((0..=45).all(|second| awaited(&fronts, second) == Some(HOUR)));
        fronts.lock().note_taken(KEYS.1, HOUR + LEAD_MS + 1, at(46));
        assert!((46..=91).all(|second| awaited(&fronts, second) == Some(HOUR)));
        assert_eq!(awaited(&fronts, 92), Some(9 * HOUR));
    }

    #[test]
    fn a_silent_node_and_a_stopped_queue_count_for_a_minute() {
        let ((peer, [slow, _fast]), fronts) = (slow_and_fast(), Fronts::default());
        fronts.hear("peer", &peer.standings(at(0)), at(0));
        assert_eq!(fronts.standings(at(0)), [(KEYS.1, None, 0, 0)]);
        assert_eq!([59, 60].map(|s| awaited(&fronts, s)), [Some(HOUR), None]);
        peer.lock().tell((slow.id, true), KEYS.1, Some(HOUR), at(0));
        drop(slow);
        assert_eq!(
            [59, 60].map(|s| awaited(&peer, s)),
            [HOUR, 9 * HOUR].map(Some)
        );
    }

    #[test]
    fn a_peer_may_name_any_time() {
        for ms in [i64::MIN, -1, i64::MAX] {
            let fronts = Fronts::default();
            fronts.hear(
                "peer",
                &[(KEYS.1, Some(ms), 0, ms), (KEYS.0, Some(ms), ms, ms)],
                at(0),
            );
            assert!(limit(&fronts, 0).is_none_or(|limit| limit.until_ms == i64::MAX));
        }
    }
}
