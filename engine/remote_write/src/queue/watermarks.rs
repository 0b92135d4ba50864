//! Decides how far a queue with a backlog may go, given how far the other queues have got.
//!
//! A *store* is one tenant of one receiver. It may refuse samples that are much older than the
//! newest that it has of any series. So each queue publishes its *watermark*, the time of its
//! oldest unsent record, and takes no record that is more than `LEAD_MS` ahead of the slowest
//! watermark.
//!
//! A watermark that stands still may belong to a stuck queue, or the receiver may be down. To tell
//! which, the waiting queues now and then send one record as a *probe*. Only if that succeeds do
//! they stop waiting for the watermark.

use super::Now;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Samples younger than this are not a backlog. No queue waits at a store that has accepted such
/// samples.
pub(super) const FRESH_AGE_MS: i64 = 5 * 60_000;
/// How far a queue may be ahead of the slowest watermark.
pub(super) const LEAD_MS: i64 = 15 * 60_000;
/// A limit moves by this much at once, so that scrapes can still be merged into large requests.
pub(super) const STRIDE_MS: i64 = 5 * 60_000;
/// Prometheus refuses samples this much older than its newest one, so waiting for them is useless.
const TOO_OLD_MS: i64 = 60 * 60_000;
/// How long a probe may be sent once it is due.
pub(super) const PROBE_MS: u64 = 1_000;
/// How often the interval between probes may double during an outage.
const DOUBLINGS_MAX: u32 = 4;
/// How long the watermark of a silent node or a stopped queue counts. It may be restarting or
/// moving.
const LINGER_MS: u64 = 60_000;
/// The key for the watermarks that concern all stores.
const EVERY_STORE: u64 = 0;

/// What nodes tell each other about a store: its key, the node's slowest watermark,
/// `Store::newest_ms` and `Store::ignore_before_ms`.
pub type WatermarkReport = (u64, Option<i64>, i64, i64);

/// The watermarks of a process and its peers. Clones refer to the same state.
#[derive(Debug, Clone, Default)]
pub struct Watermarks(Arc<Mutex<Stores>>);

#[derive(Debug, Default)]
pub(super) struct Stores {
    by_key: BTreeMap<u64, Store>,
    members: u64,
    sweep_at_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Owner {
    Registration(u64),
    Peer(Arc<str>),
}

#[derive(Debug, Default)]
struct Store {
    /// Each watermark with the monotonic time until which it counts.
    watermarks: BTreeMap<Owner, (i64, u64)>,
    /// How far the foremost queue had read when the store last accepted samples from it.
    newest_ms: i64,
    /// Watermarks older than this are no longer waited for.
    ignore_before_ms: i64,
    /// The slowest watermark and `newest_ms` at the last decision.
    last_decided: (i64, i64),
    /// The monotonic time at which these last changed, or of the last probe.
    since_ms: u64,
    probes: u32,
    /// Whether the store has accepted newer samples after a probe, while the slowest watermark has
    /// not moved.
    has_probe_succeeded: bool,
}

/// A queue's registration with `Watermarks`, which ends when it is dropped.
#[derive(Debug)]
pub struct Registration {
    pub(super) watermarks: Watermarks,
    pub(super) id: u64,
}

/// How far the queues of a store may go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SendLimit {
    pub(super) until_ms: i64,
    /// Whether a queue that has nothing to send before `until_ms` may send its oldest record as a
    /// probe.
    pub(super) may_probe: bool,
    /// Whether the limit is likely to move soon.
    pub(super) is_moving: bool,
}

impl Store {
    fn is_current(&self, now: Now) -> bool {
        self.newest_ms >= now.unix_ms.saturating_sub(FRESH_AGE_MS)
    }

    /// The watermarks that are worth waiting for.
    fn active_watermarks(&self, now: Now) -> impl Iterator<Item = (&Owner, i64)> {
        let from_ms = self
            .newest_ms
            .saturating_sub(TOO_OLD_MS)
            .max(self.ignore_before_ms);
        let all = self
            .watermarks
            .iter()
            .filter(move |(_, (watermark_ms, until_ms))| {
                *watermark_ms >= from_ms && now.monotonic_ms < *until_ms && !self.is_current(now)
            });
        all.map(|(owner, (watermark_ms, _))| (owner, *watermark_ms))
    }

    fn decide(&mut self, slowest_ms: i64, retry_window_ms: u64, now_ms: u64) -> SendLimit {
        let until_ms = (slowest_ms - slowest_ms % STRIDE_MS).saturating_add(LEAD_MS);
        let wait_ms = retry_window_ms.saturating_mul(1 << self.probes.min(DOUBLINGS_MAX));
        if self.last_decided != (slowest_ms, self.newest_ms) {
            self.has_probe_succeeded =
                self.last_decided.0 == slowest_ms && (self.has_probe_succeeded || self.probes > 0);
            self.last_decided = (slowest_ms, self.newest_ms);
            self.since_ms = now_ms;
            self.probes = 0;
        } else if now_ms.saturating_sub(self.since_ms) >= wait_ms {
            match self.has_probe_succeeded && self.newest_ms > until_ms {
                true => self.ignore_before_ms = until_ms,
                false => {
                    self.since_ms = now_ms;
                    self.probes += 1;
                }
            }
        }
        let is_moving = now_ms < self.since_ms + PROBE_MS;
        SendLimit {
            until_ms,
            may_probe: is_moving && self.probes > 0,
            is_moving,
        }
    }
}

impl Stores {
    /// Sets a member's watermark at the store `key`. If the member `is_stopping`, the watermark
    /// stays for `LINGER_MS`.
    pub(super) fn set_watermark(
        &mut self,
        id: u64,
        is_stopping: bool,
        key: u64,
        watermark_ms: Option<i64>,
        now: Now,
    ) {
        if now.monotonic_ms >= self.sweep_at_ms {
            self.sweep_at_ms = now.monotonic_ms + LINGER_MS;
            self.by_key.retain(|_, store| {
                store
                    .watermarks
                    .retain(|_, (_, until_ms)| now.monotonic_ms < *until_ms);
                // A queue that has only new samples waits without a watermark.
                let is_awaited = now.monotonic_ms < store.since_ms + FRESH_AGE_MS as u64;
                !store.watermarks.is_empty() || store.is_current(now) || is_awaited
            });
        }
        let watermarks = &mut self.by_key.entry(key).or_default().watermarks;
        let until_ms = is_stopping.then_some(now.monotonic_ms + LINGER_MS);
        match watermark_ms {
            Some(at_ms) => watermarks.insert(
                Owner::Registration(id),
                (at_ms, until_ms.unwrap_or(u64::MAX)),
            ),
            None => watermarks.remove(&Owner::Registration(id)),
        };
    }

    /// Notes that the store has accepted samples up to `newest_ms`. Returns the newest of all
    /// queues.
    pub(super) fn note_accepted(&mut self, key: u64, newest_ms: i64, now: Now) -> i64 {
        let store = self.by_key.entry(key).or_default();
        // The clock may have been set back.
        store.newest_ms = store.newest_ms.max(newest_ms).min(now.unix_ms);
        store.ignore_before_ms = store.ignore_before_ms.min(store.newest_ms);
        store.newest_ms
    }

    /// The limit at the store `key`, if it has one. The watermarks under the key of its `receiver`
    /// are those of unread records, which may be for any tenant. Within `retry_window_ms` of a
    /// receiver's return, every queue has made another attempt.
    pub(super) fn limit(
        &mut self,
        receiver: u64,
        key: u64,
        retry_window_ms: u64,
        now: Now,
    ) -> Option<SendLimit> {
        let store = self
            .by_key
            .get(&key)
            .filter(|store| !store.is_current(now))?;
        let slowest_of = |key: u64| {
            let watermarks = self
                .by_key
                .get(&key)?
                .active_watermarks(now)
                .map(|(_, at_ms)| at_ms);
            watermarks
                .filter(|at_ms| *at_ms >= store.ignore_before_ms)
                .min()
        };
        let known_ms = [key, receiver].into_iter().filter_map(slowest_of).min()?;
        let slowest_ms = slowest_of(EVERY_STORE).unwrap_or(known_ms);
        Some(
            self.by_key
                .get_mut(&key)?
                .decide(slowest_ms, retry_window_ms, now.monotonic_ms),
        )
    }
}

impl Watermarks {
    pub(super) fn lock(&self) -> MutexGuard<'_, Stores> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn join(&self) -> Registration {
        let mut stores = self.lock();
        stores.members += 1;
        let watermarks = self.clone();
        let id = stores.members;
        Registration { watermarks, id }
    }

    /// Makes all backlogs wait until the result is dropped, because an older one may yet be found.
    pub fn hold_all_backlogs(&self) -> Registration {
        let member = self.join();
        self.lock()
            .set_watermark(member.id, false, EVERY_STORE, Some(0), Now::default());
        member
    }

    /// What this node knows of the stores for which any node has a backlog.
    pub fn reports(&self, now: Now) -> Vec<WatermarkReport> {
        let stores = self.lock();
        let behind = stores
            .by_key
            .iter()
            .filter(|(_, store)| !store.watermarks.is_empty());
        Vec::from_iter(behind.map(|(key, store)| {
            let own = store
                .active_watermarks(now)
                .filter(|(owner, _)| matches!(owner, Owner::Registration(_)));
            let watermark_ms = own.map(|(_, at_ms)| at_ms).min();
            (*key, watermark_ms, store.newest_ms, store.ignore_before_ms)
        }))
    }

    /// Replaces what is known of the watermarks of another `node`.
    pub fn update_from_peer(&self, node: &str, reports: &[WatermarkReport], now: Now) {
        let mut stores = self.lock();
        let owner = Owner::Peer(node.into());
        for store in stores.by_key.values_mut() {
            store.watermarks.remove(&owner);
        }
        for &(key, watermark_ms, newest_ms, ignore_before_ms) in reports {
            let store = stores.by_key.entry(key).or_default();
            let watermark = |at_ms| (owner.clone(), (at_ms, now.monotonic_ms + LINGER_MS));
            store.watermarks.extend(watermark_ms.map(watermark));
            store.ignore_before_ms = store.ignore_before_ms.max(ignore_before_ms);
            stores.note_accepted(key, newest_ms, now);
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let own = Owner::Registration(self.id);
        for store in self.watermarks.lock().by_key.values_mut() {
            store
                .watermarks
                .retain(|owner, (_, until_ms)| *owner != own || *until_ms < u64::MAX);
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

    fn queue(watermarks: &Watermarks, key: u64, watermark_ms: i64) -> Registration {
        let member = watermarks.join();
        watermarks
            .lock()
            .set_watermark(member.id, false, key, Some(watermark_ms), at(0));
        member
    }

    /// A store with one queue at the first hour, and one at the ninth.
    fn slow_and_fast() -> (Watermarks, [Registration; 2]) {
        let watermarks = Watermarks::default();
        let queues = [HOUR, 9 * HOUR].map(|at_ms| queue(&watermarks, KEYS.1, at_ms));
        (watermarks, queues)
    }

    fn limit(watermarks: &Watermarks, second: u64) -> Option<SendLimit> {
        watermarks.lock().limit(KEYS.0, KEYS.1, 45_000, at(second))
    }

    fn awaited(watermarks: &Watermarks, second: u64) -> Option<i64> {
        limit(watermarks, second).map(|limit| limit.until_ms - LEAD_MS)
    }

    #[test]
    fn the_slowest_watermark_of_the_same_store_sets_the_limit() {
        let (watermarks, [slow, fast]) = slow_and_fast();
        let _other_tenant = queue(&watermarks, 3, 1);
        assert_eq!(awaited(&watermarks, 0), Some(HOUR));
        drop(slow);
        assert_eq!(awaited(&watermarks, 0), Some(9 * HOUR));
        let unread = queue(&watermarks, KEYS.0, 2 * HOUR);
        assert_eq!(awaited(&watermarks, 0), Some(2 * HOUR));
        let _opening = watermarks.hold_all_backlogs();
        assert_eq!(awaited(&watermarks, 0), Some(0));
        drop((unread, fast));
        assert_eq!(awaited(&watermarks, 0), None);
    }

    #[test]
    fn nobody_waits_for_what_is_overtaken_or_at_a_current_store() {
        let (watermarks, _queues) = slow_and_fast();
        let _late = queue(&watermarks, KEYS.1, 24 * HOUR - 2 * LEAD_MS);
        watermarks.lock().note_accepted(KEYS.1, 3 * HOUR, at(0));
        assert_eq!(awaited(&watermarks, 0), Some(9 * HOUR));
        // A time from before the clock was set back does not keep the store current.
        watermarks.lock().note_accepted(KEYS.1, 99 * HOUR, at(0));
        assert_eq!(awaited(&watermarks, 300), None);
        assert!(awaited(&watermarks, 301).is_some());
    }

    #[test]
    fn an_outage_gives_up_no_watermark_and_has_few_tries() {
        let (watermarks, _queues) = slow_and_fast();
        let probes = (0..2_200).filter(|second| limit(&watermarks, *second).unwrap().may_probe);
        assert_eq!(Vec::from_iter(probes), [45, 135, 315, 675, 1_395, 2_115]);
        // The receiver returns for a moment.
        watermarks
            .lock()
            .note_accepted(KEYS.1, HOUR + LEAD_MS, at(2_200));
        assert!((2_200..9_000).all(|second| awaited(&watermarks, second) == Some(HOUR)));
    }

    #[test]
    fn a_watermark_is_given_up_if_it_stands_although_a_try_has_passed() {
        let (watermarks, _queues) = slow_and_fast();
        assert!((0..=45).all(|second| awaited(&watermarks, second) == Some(HOUR)));
        watermarks
            .lock()
            .note_accepted(KEYS.1, HOUR + LEAD_MS + 1, at(46));
        assert!((46..=91).all(|second| awaited(&watermarks, second) == Some(HOUR)));
        assert_eq!(awaited(&watermarks, 92), Some(9 * HOUR));
    }

    #[test]
    fn a_silent_node_and_a_stopped_queue_count_for_a_minute() {
        let (peer, [slow, _fast]) = slow_and_fast();
        let watermarks = Watermarks::default();
        watermarks.update_from_peer("peer", &peer.reports(at(0)), at(0));
        assert_eq!(watermarks.reports(at(0)), [(KEYS.1, None, 0, 0)]);
        assert_eq!(
            [59, 60].map(|s| awaited(&watermarks, s)),
            [Some(HOUR), None]
        );
        peer.lock()
            .set_watermark(slow.id, true, KEYS.1, Some(HOUR), at(0));
        drop(slow);
        assert_eq!(
            [59, 60].map(|s| awaited(&peer, s)),
            [HOUR, 9 * HOUR].map(Some)
        );
    }

    #[test]
    fn a_peer_may_name_any_time() {
        for ms in [i64::MIN, -1, i64::MAX] {
            let watermarks = Watermarks::default();
            watermarks.update_from_peer(
                "peer",
                &[(KEYS.1, Some(ms), 0, ms), (KEYS.0, Some(ms), ms, ms)],
                at(0),
            );
            assert!(limit(&watermarks, 0).is_none_or(|limit| limit.until_ms == i64::MAX));
        }
    }
}
