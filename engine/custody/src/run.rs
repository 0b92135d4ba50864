//! Tracks one run of a node: what it learns from the previous run, when it may join the cluster,
//! and what it saves for the next run.

use crate::node::{Custody, PreviousRun};
use ringscrape_cluster::fitness::backlog_monitor::Backlog;
use ringscrape_cluster::state::Event;
use ringscrape_cluster::{Now, Timeline};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::iter::repeat;

/// A node that has crashed this often within `CRASH_WINDOW_MS` is in a crash loop, until it has run
/// for `STABLE_AFTER_MS`.
const CRASH_LOOP_THRESHOLD: usize = 3;
const CRASH_WINDOW_MS: i64 = 300_000;
const STABLE_AFTER_MS: u64 = 30_000;
/// How long a starting node waits for discovery before it joins anyway.
const DISCOVERY_TIMEOUT_MS: u64 = 60_000;
/// How long a starting node waits for the configuration store, and for discovery of the jobs
/// defined there. This timeout is shorter because a stored configuration or a Kubernetes
/// ScrapeConfig may name a service that never responds, which must not keep nodes from joining.
const STORE_TIMEOUT_MS: u64 = 10_000;

/// The content of `runs.json`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedRun {
    name: Option<String>,
    /// Whether the process was still running when it wrote the file. At the next start, this means
    /// that it crashed.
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
    /// How long ago each of the `peers` last had targets.
    peers_ago_ms: Vec<u64>,
    /// The other nodes whose aggregation results may still need staleness markers. See
    /// `Custody::peers_with_results`.
    with_results: BTreeMap<String, i64>,
    /// The backlog reports of dead nodes that this node monitored, if no peer could take them over
    /// when it stopped.
    stranded: Vec<Backlog>,
}

/// One process of a node, from its start to its end.
#[derive(Debug)]
pub struct Run {
    name: String,
    started_ms: u64,
    previous: SavedRun,
    has_joined: bool,
    /// Whether the node has a share of the targets. `None` until it has had one.
    is_scraping: Option<bool>,
    /// Whether the node has kept the targets of its crashed run, and has yet to count their missed
    /// slots.
    has_uncounted_slots: bool,
    /// Whether this run stops together with all other nodes, or after them.
    is_last_to_stop: bool,
    /// The backlog reports of dead nodes, which are saved for the next run.
    stranded_backlogs: Vec<Backlog>,
}

impl Run {
    /// How often `runs.json` is written.
    pub const SAVE_INTERVAL_MS: u64 = 1_000;
    /// How long a failed request counts as recent. That is longer than a stop takes.
    pub const RECENT_FAILURE_MS: u64 = 120_000;

    /// Starts a run, given what the `previous` run has saved. If the disk has no id yet, `random`
    /// becomes its id.
    pub fn new(name: &str, mut previous: SavedRun, random: u64, now: Now) -> Self {
        let recent = now.unix_ms - CRASH_WINDOW_MS..=now.unix_ms;
        previous
            .crashes_ms
            .extend(previous.is_running.then_some(now.unix_ms));
        previous.crashes_ms.retain(|at_ms| recent.contains(at_ms));
        previous.disk.get_or_insert(random);
        Self {
            name: name.to_owned(),
            started_ms: now.monotonic_ms,
            previous,
            has_joined: false,
            is_scraping: None,
            has_uncounted_slots: false,
            is_last_to_stop: false,
            stranded_backlogs: Vec::new(),
        }
    }

    /// What `Custody` needs to know of the previous run. The caller adds the fences and the WAL
    /// moves, which are saved in other files.
    pub fn previous_run(&self) -> PreviousRun {
        let previous = &self.previous;
        let ago_ms = previous.peers_ago_ms.iter().copied().chain(repeat(0));
        PreviousRun {
            name: previous
                .name
                .clone()
                .filter(|_| previous.is_running || previous.has_failures),
            was_last_to_stop: previous.is_last,
            had_failures: previous.has_failures,
            has_crashed: previous.is_running,
            peers: previous.peers.iter().cloned().zip(ago_ms).collect(),
            peers_with_results: previous.with_results.clone(),
            ..PreviousRun::default()
        }
    }

    /// The content to write to `runs.json`. `is_running` is false only for the last write, at a
    /// clean stop.
    pub fn to_saved(
        &self,
        is_running: bool,
        custody: &mut Custody,
        has_failures: bool,
        now: Now,
    ) -> SavedRun {
        let peers = custody.recent_peers(now);
        SavedRun {
            name: Some(self.name.clone()),
            is_running,
            is_last: self.is_last_to_stop,
            disk: self.previous.disk,
            crashes_ms: Vec::from_iter(
                self.previous
                    .crashes_ms
                    .iter()
                    .copied()
                    .filter(|_| is_running),
            ),
            scraping_until_ms: match (is_running, self.is_scraping) {
                (true, None) => self.previous.scraping_until_ms,
                (true, Some(true)) => now.unix_ms,
                _ => 0,
            },
            has_failures,
            peers_ago_ms: peers.values().copied().collect(),
            peers: peers.into_keys().collect(),
            with_results: custody.peers_with_results(now),
            stranded: self.stranded_backlogs.clone(),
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

    /// Whether the node may join the cluster, because it knows its targets or has waited long
    /// enough. `knows_stored` is true if the configuration store has responded, or there is none.
    /// `have_responded` tells whether discovery has responded for all jobs; its argument says
    /// whether to include stored jobs.
    ///
    /// After a crash the node also joins if `has_given_up` says that it has given up all jobs
    /// without a discovery result. It still owns its targets then, and nobody scrapes them while it
    /// waits.
    pub fn may_join(
        &mut self,
        knows_stored: bool,
        have_responded: impl FnOnce(bool) -> bool,
        has_given_up: impl FnOnce() -> bool,
        now: Now,
    ) -> bool {
        let with_stored = self.age_ms(now) < STORE_TIMEOUT_MS;
        self.has_joined = self.has_joined
            || self.age_ms(now) >= DISCOVERY_TIMEOUT_MS
            || (knows_stored || !with_stored) && have_responded(with_stored);
        self.has_joined || knows_stored && self.crashed_ms().is_some() && has_given_up()
    }

    /// Updates from a cluster event whether this node has to count the slots missed since its
    /// crash.
    pub fn on_cluster_event(&mut self, event: &Event) {
        match event {
            Event::Resumed { .. } => self.has_uncounted_slots = true,
            // The nodes that take the targets over count the missed slots.
            Event::Died { .. } => self.has_uncounted_slots = false,
            _ => {}
        }
    }

    /// Records whether the node has its share of the targets. When it first scrapes again after a
    /// crash, returns the time of the crash, from which slots are to be counted as missed.
    pub fn set_ready(&mut self, is_ready: bool) -> Option<i64> {
        let is_scraping = self.has_joined && is_ready;
        if is_scraping || self.is_scraping.is_some() {
            self.is_scraping = Some(is_scraping);
        }
        self.crashed_ms()
            .filter(|_| is_scraping && std::mem::take(&mut self.has_uncounted_slots))
    }

    /// The time of the previous run's crash, to within half a second, if it had targets then.
    fn crashed_ms(&self) -> Option<i64> {
        let until_ms = self.previous.scraping_until_ms;
        (until_ms > 0).then(|| until_ms.saturating_add_unsigned(Self::SAVE_INTERVAL_MS / 2))
    }

    /// Records, when the node stops, whether it is the last one: no other node keeps targets.
    pub fn record_stop(&mut self, timeline: &Timeline) {
        let mut members = timeline.view_at(i64::MAX).members().iter();
        self.is_last_to_stop = members.all(|active| active.name == *timeline.me());
    }

    /// Sets the backlog reports of dead nodes that are saved for the next run.
    pub fn set_stranded_backlogs(&mut self, backlogs: Vec<Backlog>) {
        self.stranded_backlogs = backlogs;
    }

    /// The backlog reports of dead nodes that the previous run has saved.
    pub fn previous_stranded_backlogs(&self) -> Vec<Backlog> {
        self.previous.stranded.clone()
    }

    /// The random number that identifies the node's disk.
    pub fn disk_id(&self) -> u64 {
        self.previous.disk.unwrap_or_default()
    }

    /// How often the node has crashed in the last five minutes.
    pub fn recent_crashes(&self, now: Now) -> usize {
        let crashes = self.previous.crashes_ms.iter();
        crashes
            .filter(|at_ms| **at_ms >= now.unix_ms - CRASH_WINDOW_MS)
            .count()
    }

    /// Whether this run is likely to crash too.
    pub fn is_crash_looping(&self, now: Now) -> bool {
        self.previous.crashes_ms.len() >= CRASH_LOOP_THRESHOLD && self.age_ms(now) < STABLE_AFTER_MS
    }
}
