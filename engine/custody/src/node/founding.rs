//! Keeps a cluster's first owner from overtaking the logs of nodes that it does not know yet.
//!
//! With a new disk, it knows only the nodes that were running at its start. So its log remembers
//! the place of the *founding*, over restarts and adoptions. Until the first samples from there on
//! are sent, each node that returns gets a fence at that place.

use super::asking::SILENCE_MS_MAX;
use super::unannounced::Logs;
use super::{Custody, OWN};
use crate::arrivals::Peers;
use crate::effects::{Member, Reply, ShardQuestion};
use crate::fences::{GONE_MS, Place, START_MS, by_shard};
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
            let (places, new) = (self.logs[&id].foundings.places.clone(), new.clone());
            self.with_unsent_start(&id.clone(), move |this, is_unsent| {
                if is_unsent {
                    this.with_all_logs(move |this, mut logs| {
                        logs.retain(|log, _| new.contains_key(&log.node));
                        this.close_all_at(&id, &places, &logs);
                    });
                }
            });
        }
    }

    fn close_all_at(&mut self, id: &LogId, places: &[Place], logs: &Logs) {
        for place in places {
            for log in logs.clone() {
                self.close_at(
                    id,
                    place,
                    log,
                    by_shard(&[EVERY_TARGET], place.1.len()),
                    true,
                );
            }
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
        for fence in self.fences(&OWN).filter(|one| Some(one.id) == first) {
            if fence.opened.is_none() && stopping.contains(fence.source.node.as_str()) {
                let until_ms = until_ms.min(fence.answered_ms + SILENCE_MS_MAX);
                fence.patient_until_ms = fence.patient_until_ms.max(until_ms);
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
            self.with_unsent_start(&id.clone(), move |this, is_unsent| {
                if let Some(log) = this.logs.get_mut(&id) {
                    let kept_ms = if is_unsent { GONE_MS } else { KEPT_MS };
                    log.foundings.are_sent = !is_unsent;
                    if log.foundings.latest_ms() < Some(now.unix_ms - kept_ms) {
                        log.foundings.places.clear();
                    }
                }
                this.save(&id);
            });
        }
    }

    /// If a log has a founding, tells `then` whether its first samples may be unsent.
    fn with_unsent_start(
        &mut self,
        id: &LogId,
        then: impl FnOnce(&mut Self, bool) + Send + 'static,
    ) {
        let log = &self.logs[id];
        let Some(since_ms) = log.foundings.latest_ms() else {
            return;
        };
        let is_first = |id| log.foundings.places.iter().any(|place| place.0 == id);
        if log
            .fences
            .iter()
            .any(|it| is_first(it.id) && it.is_for_all())
        {
            return then(self, true);
        }
        let was_unsent = !log.foundings.are_sent;
        self.ask_shards(id, ShardQuestion::Behind(since_ms), move |this, reply| {
            let is_unsent = match reply {
                // Shards that are starting have no endpoints yet.
                Reply::ShardStates(all) if all.iter().all(|one| !one.endpoints.is_empty()) => {
                    receivers::has_unsent_start(&all, since_ms, this.now.unix_ms)
                }
                _ => was_unsent,
            };
            then(this, is_unsent);
        });
    }
}
