//! A queue of password checks that is fair between client networks.
//!
//! Checks from a network with many failed or waiting checks are served last, and are evicted first
//! from a full queue. A semaphore would serve in order of arrival, and so let one client that
//! guesses passwords lock out all users.

use std::collections::HashMap;
use std::net::IpAddr;

pub(super) const WAITING_MAX: usize = 16;
/// Maximum number of networks whose failures are counted.
const NETWORKS_MAX: usize = 1_024;

/// An IPv4 address, or the /64 prefix of an IPv6 address, since one host may own a whole /64.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Network(u64);

impl Network {
    pub(super) fn of(address: IpAddr) -> Self {
        Self(match address.to_canonical() {
            IpAddr::V4(address) => u64::from(address.to_bits()),
            IpAddr::V6(address) => (address.to_bits() >> 64) as u64,
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Admission {
    Queued,
    /// The check was queued by evicting another.
    Replaced,
    Full,
}

pub(super) struct FairQueue<T> {
    /// The waiting checks, oldest first.
    waiting: Vec<(Network, T)>,
    /// Failures of each network since its last success.
    failures: HashMap<Network, usize>,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self {
            waiting: Vec::new(),
            failures: HashMap::new(),
        }
    }
}

impl<T> FairQueue<T> {
    pub(super) fn enqueue(&mut self, from: Network, check: T) -> Admission {
        if self.waiting.len() < WAITING_MAX {
            self.waiting.push((from, check));
            return Admission::Queued;
        }
        // Find the check to evict: the one whose network has the most failed and waiting checks,
        // and the newest if several tie.
        let last = (0..self.waiting.len()).max_by_key(|at| self.penalty(self.waiting[*at].0));
        match last {
            Some(at) if self.penalty(self.waiting[at].0) > self.penalty(from) + 1 => {
                self.waiting.remove(at);
                self.waiting.push((from, check));
                Admission::Replaced
            }
            _ => Admission::Full,
        }
    }

    pub(super) fn next(&mut self) -> Option<(Network, T)> {
        let first = (0..self.waiting.len()).min_by_key(|at| self.penalty(self.waiting[*at].0));
        first.map(|at| self.waiting.remove(at))
    }

    /// Records the result of a check.
    pub(super) fn record_result(&mut self, from: Network, is_right: bool) {
        if is_right {
            self.failures.remove(&from);
            return;
        }
        while self.failures.len() >= NETWORKS_MAX && !self.failures.contains_key(&from) {
            self.failures.retain(|_, count| {
                *count /= 2;
                *count > 0
            });
        }
        *self.failures.entry(from).or_default() += 1;
    }

    fn penalty(&self, network: Network) -> usize {
        let waiting = self.waiting.iter().filter(|entry| entry.0 == network);
        waiting.count() + self.failures.get(&network).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network(address: &str) -> Network {
        Network::of(address.parse().unwrap())
    }

    #[test]
    fn an_ipv6_host_is_one_network() {
        assert_eq!(network("2001:db8::1"), network("2001:db8::ffff:1"));
        assert_ne!(network("2001:db8::1"), network("2001:db8:0:1::1"));
        assert_eq!(network("::ffff:10.0.0.1"), network("10.0.0.1"));
        assert_ne!(network("10.0.0.1"), network("10.0.0.2"));
    }

    #[test]
    fn a_login_overtakes_guesses() {
        let mut queue = FairQueue::default();
        let guesser = network("10.0.0.1");
        let user = network("10.0.0.2");
        for guess in 0..WAITING_MAX {
            assert_eq!(queue.enqueue(guesser, guess), Admission::Queued);
        }
        assert_eq!(queue.enqueue(guesser, 100), Admission::Full);
        assert_eq!(queue.enqueue(user, 101), Admission::Replaced);
        assert_eq!(queue.next(), Some((user, 101)));
        assert_eq!(queue.next(), Some((guesser, 0)), "then the oldest");
        let rest: Vec<usize> = std::iter::from_fn(|| queue.next())
            .map(|(_, check)| check)
            .collect();
        assert_eq!(rest, (1..WAITING_MAX - 1).collect::<Vec<_>>());
    }

    #[test]
    fn wrong_responses_count_until_a_right_one() {
        let mut queue = FairQueue::default();
        let a = network("10.0.0.1");
        let b = network("10.0.0.2");
        queue.record_result(a, false);
        for is_first in [false, true] {
            queue.enqueue(a, "a");
            queue.enqueue(b, "b");
            let first = queue.next().map(|(_, check)| check);
            assert_eq!(first, Some(if is_first { "a" } else { "b" }));
            queue.next();
            queue.record_result(a, true);
        }
    }

    #[test]
    fn few_networks_are_remembered_and_the_worst_for_the_longest() {
        let mut queue = FairQueue::<()>::default();
        let worst = network("10.0.0.1");
        (0..100).for_each(|_| queue.record_result(worst, false));
        for n in 0..3 * NETWORKS_MAX as u32 {
            queue.record_result(Network::of(std::net::Ipv4Addr::from(n).into()), false);
            assert!(queue.failures.len() <= NETWORKS_MAX);
        }
        assert!(queue.penalty(worst) > 1);
    }
}
