//! Keeps a cluster's first owner from overtaking the logs of nodes that it does not know yet.
//!
//! With a new disk, it knows only the nodes that were running at its start. So its log remembers
//! the place of the *founding*, over restarts and adoptions. Until the first samples from there on
//! are sent, each node that returns gets a fence at that place.

use super::unannounced::Logs;
use super::{Custody, LogsFor, OWN, Pending};
use crate::arrivals::Peers;
use crate::effects::{Member, Reply, ShardQuestion};
use crate::fences::{Basis, GONE_MS, Place, SILENCE_MS_MAX, START_MS, by_shard};
use crate::marks::time_of;
use crate::protocol::LogId;
use crate::receivers;
use ringscrape_remote_write::internal::EVERY_TARGET;
use std::collections::BTreeSet;

/// A log keeps its first foundings and its latest, so many in all.
const FOUNDINGS_MAX: usize = 8;
/// For this long, an endpoint or a tenant may still get its first sample.
const KEPT_MS: i64 = 3_600_000;
/// The pause between two looks at the queues grows from the first value to the second.
const PAUSE_MS: (u64, u64) = (1_000, 30_000);

/// The places at which a log's node has become a first owner, oldest first.
#[derive(Default)]
pub(super) struct Foundings {
    places: Vec<Place>,
    /// Whether the receivers have taken first samples, so that a later run has nothing to guard.
    are_sent: bool,
    look_ms: u64,
}

impl Foundings {
    pub(super) fn new(places: Vec<Place>) -> Self {
        Self {
            places,
            ..Self::default()
        }
    }

    pub(super) fn unsent(&self) -> &[Place] {
        if self.are_sent { &[] } else { &self.places }
    }

    pub(super) fn due_ms(&self) -> Option<u64> {
        (!self.places.is_empty()).then_some(self.look_ms)
    }

    fn latest_ms(&self) -> Option<i64> {
        Some(time_of(self.places.last()?.0)? as i64)
    }
}

/// Why it is asked whether a log's first samples may be unsent.
#[derive(Debug)]
pub(super) enum StartFor {
    /// These peers have just become known, and may need fences at these places.
    Newcomers(Peers, Vec<Place>),
    /// The foundings are reviewed at this time on the wall clock.
    Review(i64),
}

impl Custody {
    pub(super) fn note_founding(&mut self, place: Place) {
        let mut places = self.own().foundings.unsent().to_vec();
        if places.last().is_none_or(|last| last.0 != place.0) {
            places.truncate(FOUNDINGS_MAX - 1);
            places.push(place);
            self.own().foundings = Foundings::new(places);
            self.save(&OWN);
        }
    }

    /// Closes the fences for the peers that were not `known` a moment ago.
    pub(super) fn follow_newcomers(&mut self, known: &Peers) {
        let mut new = self.peers(self.now);
        new.retain(|node, _| !known.contains_key(node));
        for id in self.log_ids().into_iter().filter(|_| !new.is_empty()) {
            let places = self.logs[&id].foundings.places.clone();
            self.check_start(id, StartFor::Newcomers(new.clone(), places));
        }
    }

    pub(super) fn close_all_at(&mut self, id: &LogId, places: &[Place], logs: &Logs) {
        for place in places {
            let targets = by_shard(&[EVERY_TARGET], place.1.len());
            self.close_at(id, place, logs, &targets, Basis::Guess);
        }
    }

    /// The last owners answer nothing while they flush their backlogs, but gossip still hears them.
    pub(super) fn wait_for_last_owners(&mut self, members: &[Member]) {
        let (first, until_ms) = (self.first_fences, self.now.monotonic_ms + START_MS);
        let running = members.iter().filter(|one| one.is_running);
        let mut stopping = BTreeSet::from_iter(running.map(|one| one.name.as_str()));
        // A node seems to run for a while after it has announced its end.
        for (_, notice) in self.notices() {
            stopping.remove(notice.node());
        }
        for wait in self.waits(&OWN).filter(|one| Some(one.id) == first) {
            if wait.is_closed() && stopping.contains(wait.source.node.as_str()) {
                let until_ms = until_ms.min(wait.answered_ms + SILENCE_MS_MAX);
                wait.patient_until_ms = wait.patient_until_ms.max(until_ms);
            }
        }
    }

    /// Keeps the foundings saved only while they matter, and forgets them in the end.
    pub(super) fn review_foundings_if_due(&mut self) {
        let (now, mut due) = (self.now, Vec::new());
        for (id, log) in &mut self.logs {
            let own = &mut log.foundings;
            if own.due_ms().is_some_and(|at_ms| at_ms <= now.monotonic_ms) {
                let age_ms = now.unix_ms.abs_diff(own.latest_ms().unwrap_or(0));
                own.look_ms = now.monotonic_ms + (age_ms / 8).clamp(PAUSE_MS.0, PAUSE_MS.1);
                due.push(id.clone());
            }
        }
        for id in due {
            self.check_start(id, StartFor::Review(now.unix_ms));
        }
    }

    /// If a log has a founding, finds out whether its first samples may be unsent.
    fn check_start(&mut self, id: LogId, then: StartFor) {
        let log = &self.logs[&id];
        let Some(since_ms) = log.foundings.latest_ms() else {
            return;
        };
        let is_first = |id| log.foundings.places.iter().any(|place| place.0 == id);
        if log
            .waits
            .iter()
            .any(|it| is_first(it.id) && it.is_for_all())
        {
            return self.use_start(id, true, then);
        }
        let pending = Pending::Start {
            log: id.clone(),
            since_ms,
            was_unsent: !log.foundings.are_sent,
            then,
        };
        self.ask_shards(&id, ShardQuestion::Behind(since_ms), pending);
    }

    /// `None` if the shards cannot tell. Those that are starting have no endpoints yet.
    pub(super) fn is_start_unsent(&self, since_ms: i64, reply: Reply) -> Option<bool> {
        match reply {
            Reply::ShardStates(all) if all.iter().all(|one| !one.endpoints.is_empty()) => Some(
                receivers::has_unsent_start(&all, since_ms, self.now.unix_ms),
            ),
            _ => None,
        }
    }

    pub(super) fn use_start(&mut self, id: LogId, is_unsent: bool, purpose: StartFor) {
        match purpose {
            StartFor::Newcomers(peers, places) if is_unsent => {
                self.list_all_logs(LogsFor::Newcomers(id, peers, places));
            }
            StartFor::Newcomers(..) => {}
            StartFor::Review(at_ms) => {
                if let Some(log) = self.logs.get_mut(&id) {
                    let kept_ms = if is_unsent { GONE_MS } else { KEPT_MS };
                    log.foundings.are_sent = !is_unsent;
                    if log.foundings.latest_ms() < Some(at_ms - kept_ms) {
                        log.foundings.places.clear();
                    }
                }
                self.save(&id);
            }
        }
    }
}
