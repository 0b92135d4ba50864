//! Decides what a node makes of its previous run, when it joins, and what it leaves to its next.

use crate::node::{Custody, Earlier};
use ringscrape_cluster::fitness::witness::Backlog;
use ringscrape_cluster::state::Event;
use ringscrape_cluster::{Now, Timeline};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::iter::repeat;

/// A node that has crashed this often within `CRASHES_KEPT_MS` is in a crash loop, until it has run
/// for `STABLE_AFTER_MS`.
const LOOP_CRASHES: usize = 3;
const CRASHES_KEPT_MS: i64 = 300_000;
const STABLE_AFTER_MS: u64 = 30_000;
/// How long a starting node waits for discovery before it joins anyway.
const DISCOVERY_TIMEOUT_MS: u64 = 60_000;
/// How long a starting node waits for the configuration store, and for discovery of the jobs
/// defined there. This timeout is shorter because a stored configuration may name a service that
/// never answers, and must not keep nodes from joining. So may a Kubernetes ScrapeConfig.
const STORE_TIMEOUT_MS: u64 = 10_000;

/// The content of `runs.json`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedRun {
    name: Option<String>,
    is_running: bool,
    /// Whether the run stopped together with all other nodes, or after them.
    is_last: bool,
    /// A random number, by which peers tell whether the node has come back with its disk.
    disk: Option<u64>,
    /// When the process was started again after each recent crash.
    crashes_ms: Vec<i64>,
    /// The latest time at which the node is known to have scraped; 0 if it had no share of the
    /// targets.
    scraping_until_ms: i64,
    /// Whether a request had to be repeated recently.
    has_failures: bool,
    /// The other nodes that had targets recently.
    peers: Vec<String>,
    /// How long ago each of them last did.
    peers_ago_ms: Vec<u64>,
    /// See `Custody::with_results`.
    with_results: BTreeMap<String, i64>,
    /// The backlogs of dead nodes, if no peer was there to take them at the stop.
    stranded: Vec<Backlog>,
}

/// One process of a node, from its start to its end.
#[derive(Debug)]
pub struct Run {
    name: String,
    started_ms: u64,
    before: SavedRun,
    has_joined: bool,
    /// Whether the node has a share of the targets. `None` until it has had one.
    is_scraping: Option<bool>,
    /// Whether it has kept the targets of a crashed run, and has yet to count their missed slots.
    has_gap: bool,
    is_last: bool,
    stranded: Vec<Backlog>,
}

impl Run {
    /// How often the file is to be written.
    pub const WRITE_PAUSE_MS: u64 = 1_000;
    /// How long a failed request counts as recent. That is longer than a stop takes.
    pub const RECENT_MS: u64 = 120_000;

    /// Follows the run that has saved `before`. A new disk gets the number `random`.
    pub fn new(name: &str, mut before: SavedRun, random: u64, now: Now) -> Self {
        let recent = now.unix_ms - CRASHES_KEPT_MS..=now.unix_ms;
        (before.crashes_ms).extend(before.is_running.then_some(now.unix_ms));
        before.crashes_ms.retain(|at_ms| recent.contains(at_ms));
        before.disk.get_or_insert(random);
        Self {
            name: name.to_owned(),
            started_ms: now.monotonic_ms,
            before,
            has_joined: false,
            is_scraping: None,
            has_gap: false,
            is_last: false,
            stranded: Vec::new(),
        }
    }

    /// What `Custody` needs to know of the previous run, but for what other files have.
    pub fn earlier(&self) -> Earlier {
        let before = &self.before;
        let ago_ms = before.peers_ago_ms.iter().copied().chain(repeat(0));
        Earlier {
            name: (before.name.clone()).filter(|_| before.is_running || before.has_failures),
            was_last: before.is_last,
            had_failures: before.has_failures,
            has_crashed: before.is_running,
            peers: before.peers.iter().cloned().zip(ago_ms).collect(),
            with_results: before.with_results.clone(),
            ..Earlier::default()
        }
    }

    /// What to write to the file while the process `is_running`, or else at a clean stop.
    pub fn saved(
        &self,
        is_running: bool,
        custody: &mut Custody,
        has_failures: bool,
        now: Now,
    ) -> SavedRun {
        let peers = custody.peers(now);
        SavedRun {
            name: Some(self.name.clone()),
            is_running,
            is_last: self.is_last,
            disk: self.before.disk,
            crashes_ms: Vec::from_iter(
                self.before
                    .crashes_ms
                    .iter()
                    .copied()
                    .filter(|_| is_running),
            ),
            scraping_until_ms: match (is_running, self.is_scraping) {
                (true, None) => self.before.scraping_until_ms,
                (true, Some(true)) => now.unix_ms,
                _ => 0,
            },
            has_failures,
            peers_ago_ms: peers.values().copied().collect(),
            peers: peers.into_keys().collect(),
            with_results: custody.with_results(now),
            stranded: self.stranded.clone(),
        }
    }

    fn age_ms(&self, now: Now) -> u64 {
        now.monotonic_ms.saturating_sub(self.started_ms)
    }

    /// How long it is until the next timeout of `may_join`. `None` once that wait is over.
    pub fn join_wait_ms(&self, now: Now) -> Option<u64> {
        let timeout_ms = match self.age_ms(now) {
            ..STORE_TIMEOUT_MS => STORE_TIMEOUT_MS,
            _ => DISCOVERY_TIMEOUT_MS,
        };
        (!self.has_joined).then(|| timeout_ms.saturating_sub(self.age_ms(now)))
    }

    /// Whether the node knows its targets or has waited long enough. It `knows_stored` if the store
    /// has answered, or there is none. `have_answered` is told whether stored jobs count.
    ///
    /// After a crash it does not wait for silent jobs that it `has_given_up`. It still owns its
    /// targets then, and nobody scrapes them meanwhile.
    pub fn may_join(
        &mut self,
        knows_stored: bool,
        have_answered: impl FnOnce(bool) -> bool,
        has_given_up: impl FnOnce() -> bool,
        now: Now,
    ) -> bool {
        let with_stored = self.age_ms(now) < STORE_TIMEOUT_MS;
        self.has_joined = self.has_joined
            || self.age_ms(now) >= DISCOVERY_TIMEOUT_MS
            || (knows_stored || !with_stored) && have_answered(with_stored);
        self.has_joined || knows_stored && self.crashed_ms().is_some() && has_given_up()
    }

    /// Takes note of what has happened in the cluster.
    pub fn note_event(&mut self, event: &Event) {
        match event {
            Event::Resumed { .. } => self.has_gap = true,
            // The nodes that take the targets over count the missed slots.
            Event::Died { .. } => self.has_gap = false,
            _ => {}
        }
    }

    /// Records whether the node has its share of the targets. Once after a crash, returns the time
    /// since which their slots are to be counted as missed.
    pub fn set_ready(&mut self, is_ready: bool) -> Option<i64> {
        let is_scraping = self.has_joined && is_ready;
        if is_scraping || self.is_scraping.is_some() {
            self.is_scraping = Some(is_scraping);
        }
        self.crashed_ms()
            .filter(|_| is_scraping && std::mem::take(&mut self.has_gap))
    }

    /// The time of the previous run's crash, to within half a second, if it had targets then.
    fn crashed_ms(&self) -> Option<i64> {
        let until_ms = self.before.scraping_until_ms;
        (until_ms > 0).then(|| until_ms.saturating_add_unsigned(Self::WRITE_PAUSE_MS / 2))
    }

    /// Records, at a stop, whether no other node goes on.
    pub fn stop(&mut self, timeline: &Timeline) {
        let mut members = timeline.view_at(i64::MAX).members().iter();
        self.is_last = members.all(|one| one.name == *timeline.me());
    }

    /// Leaves the backlogs of dead nodes to the next run.
    pub fn leave_stranded(&mut self, backlogs: Vec<Backlog>) {
        self.stranded = backlogs;
    }

    /// Those that the previous run has left.
    pub fn stranded_before(&self) -> Vec<Backlog> {
        self.before.stranded.clone()
    }

    /// The number that names the node's disk.
    pub fn disk(&self) -> u64 {
        self.before.disk.unwrap_or_default()
    }

    /// How often the node has crashed in the last five minutes.
    pub fn recent_crashes(&self, now: Now) -> usize {
        let crashes = self.before.crashes_ms.iter();
        crashes
            .filter(|at_ms| **at_ms >= now.unix_ms - CRASHES_KEPT_MS)
            .count()
    }

    /// Whether this run is likely to crash too.
    pub fn is_crash_looping(&self, now: Now) -> bool {
        self.before.crashes_ms.len() >= LOOP_CRASHES && self.age_ms(now) < STABLE_AFTER_MS
    }
}
