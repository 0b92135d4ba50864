//! The table of a shard's targets: applies assignments and tracks each target's lifecycle.

use super::clients::{Client, Clients};
use super::costs::Costs;
use crate::budget::Claim;
use crate::mailbox::{Addresses, Assignment, CostReport, ForcedError, HostPort, Until};
use crate::recent::Recent;
use crate::schedule::{SlotProgress, Timer};
use crate::status::{Health, TargetMetadata, TargetStatus};
use ringscrape_cluster::now::CLOCK_WAIT_MS_MAX;
use ringscrape_cluster::slot::Slots;
use ringscrape_fetch::{FetchRequest, Phase, RequestSettings};
use ringscrape_scrape::TargetState;
use ringscrape_target::Target;
use ringscrape_wal::definition::{self as wal, Route};
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// The table is shrunk only after more than this many removals; fewer would free too little memory.
const SHRUNK_MIN: usize = 100;

/// One target of the shard.
pub(super) struct TargetEntry {
    pub(super) target: Arc<Target>,
    pub(super) route: Arc<Route>,
    pub(super) forced_error: Option<ForcedError>,
    /// The state kept between scrapes. Like `request` and `host`, it is created on first use, so
    /// that adding many targets delays no scrape.
    state: Option<Box<TargetState>>,
    pub(super) slots: Slots,
    pub(super) progress: SlotProgress,
    /// This shard runs the target's scrapes that are scheduled from this time on.
    pub(super) from_ms: i64,
    pub(super) lifecycle: Lifecycle,
    /// When a crashed previous owner was last known to be alive. Cleared at the first scrape.
    pub(super) owner_crashed_ms: Option<i64>,
    /// Whether a scrape came due while scraping was paused.
    pub(super) was_paused: bool,
    /// The target's timer: the timeout of its running scrape, or else the time of its next scrape,
    /// handover or removal. `None` while scraping is paused.
    pub(super) timer: Option<Timer>,
    pub(super) request: Option<Arc<FetchRequest>>,
    pub(super) host: Option<Host>,
    /// The HTTP client (credentials, TLS, proxy); `None` for plain HTTP without such settings.
    pub(super) client: Option<Client>,
    pub(super) running: Option<Box<RunningScrape>>,
    pub(super) health: Health,
    pub(super) last_error: String,
    pub(super) last_scrape_ms: Option<i64>,
    pub(super) last_duration_s: f64,
    /// Start of the last scrape on the monotonic clock; 0 before the first.
    pub(super) last_start_us: u64,
    /// The number of series in the last scrape, including automatic ones such as `up`.
    pub(super) series: u32,
    /// The size of the last body and its series, by which the memory budget ranks targets.
    pub(super) held_bytes: u64,
    /// A scrape that needs no more memory than this is the last to fail for lack of it.
    pub(super) usual_bytes: u64,
    pub(super) recent: Recent,
}

/// A target's lifecycle state on this shard.
///
/// ```text
///            last slot over, target moves          `until_ms` passes
/// Ending ---------------------------------> Leaving ----------------> dropped
///   |  last slot over, target is gone               1.1 slots later
///   +-------------------------------------> Removed ----------------> markers, dropped
/// ```
///
/// A new assignment leads from every state to `Assigned` or `Ending`. A removal leads from every
/// state to `Removed`, or drops the target at once if it moves. `lifecycle.rs` has the transitions.
#[derive(Debug)]
pub(super) enum Lifecycle {
    /// Scraped at every scheduled time, with no end planned.
    Assigned,
    /// Scraped at the scheduled times before `until`. After the last of these scrapes,
    /// `replacement`, if set, becomes the target's assignment.
    Ending {
        until: Until,
        replacement: Option<Box<Assignment>>,
    },
    /// The target's last scrape on this node is over. Another node owns it from `until_ms` on.
    Leaving {
        until_ms: i64,
        next_owner: Option<Arc<str>>,
        is_handed_over: bool,
    },
    /// No longer scraped. Unless it comes back, its series get staleness markers with the timestamp
    /// `stale_at_ms`. That is `None` if another target continues them.
    Removed { stale_at_ms: Option<i64> },
}

impl Lifecycle {
    fn assigned_until(until: Option<Until>) -> Self {
        until.map_or(Self::Assigned, |until| Self::Ending {
            until,
            replacement: None,
        })
    }

    /// The planned end of the assignment. This shard does not run scrapes that are scheduled from
    /// this time on.
    pub(super) fn until_ms(&self) -> Option<i64> {
        match self {
            Self::Ending { until, .. } => Some(until.at_ms),
            Self::Leaving { until_ms, .. } => Some(*until_ms),
            Self::Assigned | Self::Removed { .. } => None,
        }
    }

    pub(super) fn is_past_last_slot(&self) -> bool {
        matches!(self, Self::Leaving { .. })
    }

    pub(super) fn is_removed(&self) -> bool {
        matches!(self, Self::Removed { .. })
    }
}

/// The host that a scrape connects to.
pub(super) enum Host {
    /// The target's URL contains an IP address.
    Address(Addresses),
    /// The URL has a host name, which must be resolved.
    Name(HostPort),
}

/// A scrape that has started and is not yet logged.
pub(super) struct RunningScrape {
    /// The timestamp of the scrape's samples.
    pub(super) timestamp_ms: i64,
    /// When the scrape started, on the monotonic clock.
    pub(super) started_us: u64,
    /// Reads the body. Set when the response head arrives.
    pub(super) reader: Option<ringscrape_scrape::BodyReader>,
    /// The memory that `reader` may use.
    pub(super) claim: Claim,
    /// Set while the fetch cannot start for lack of credentials.
    pub(super) waits_for: Option<Phase>,
    pub(super) name: NameState,
    pub(super) body_start: crate::recent::BodyStart,
}

/// What a running scrape needs if it connects to a host name.
#[derive(Default)]
pub(super) struct NameState {
    /// The name that the fetch began with. The target's may change while it runs.
    pub(super) own: Option<HostPort>,
    /// The name whose lookup the fetch waits for.
    pub(super) awaited: Option<HostPort>,
    /// Why the fetch uses addresses whose TTL has passed, if DNS is the cause.
    pub(super) dns_failure: Option<Arc<str>>,
    /// Whether the target's timer is set to check the fetch's progress, and not to its timeout.
    pub(super) is_check_due: bool,
    /// How many addresses the name has, and how often one was given up because it did not answer.
    pub(super) addresses: usize,
    pub(super) given_up: usize,
}

impl TargetEntry {
    /// Whether this node, and no other, scrapes the target now. This is false for an assignment
    /// that has not begun: the target may have moved away from this node and be about to move back.
    pub(super) fn is_scraped_here(&self, now_ms: i64) -> bool {
        self.from_ms <= now_ms && !self.lifecycle.is_past_last_slot()
    }

    pub(super) fn state(&mut self) -> &mut TargetState {
        self.state.get_or_insert_with(|| {
            let logged = wal::Target::new(self.target.key.0, self.target.labels.to_pairs());
            Box::new(TargetState::new(logged, self.target.rules()))
        })
    }

    /// The state kept between scrapes, if there has been one.
    pub(super) fn known_state(&self) -> Option<&TargetState> {
        self.state.as_deref()
    }

    /// Forgets when the target's series were last written.
    pub(super) fn forget_times(&mut self) {
        if let Some(state) = &mut self.state {
            state.forget_times();
        }
    }

    /// The target's status for the API, or `None` if it has been removed.
    fn status(&self) -> Option<TargetStatus> {
        (!self.lifecycle.is_removed()).then(|| TargetStatus {
            target: self.target.clone(),
            health: self.health,
            last_error: self.last_error.clone(),
            last_scrape_ms: self.last_scrape_ms,
            last_duration_s: self.last_duration_s,
        })
    }
}

/// All targets of one shard.
#[derive(Default)]
pub(super) struct Targets {
    pub(super) slab: slab::Slab<TargetEntry>,
    by_key: HashMap<u64, usize>,
    /// Finds targets by placement key (the hash that decides a target's owner). Has only targets
    /// whose placement key differs from their own key, and one target per placement key.
    by_placement_key: HashMap<u64, usize>,
    costs: Costs,
    pub(super) clients: Clients,
    settings: Vec<Arc<RequestSettings>>,
    /// Targets removed since the table was last shrunk.
    removed: usize,
}

impl Targets {
    /// The index of the target with this key.
    pub(super) fn find(&self, key: u64) -> Option<usize> {
        self.by_key.get(&key).copied()
    }

    /// The index of a target with this placement key (the hash that decides a target's owner).
    fn find_by_placement_key(&self, placement_key: u64) -> Option<usize> {
        let known = self
            .by_placement_key
            .get(&placement_key)
            .or_else(|| self.by_key.get(&placement_key));
        let has_place = |index: &usize| {
            let entry = self.slab.get(*index);
            entry.is_some_and(|entry| entry.target.spot.key.0 == placement_key)
        };
        known.copied().filter(has_place)
    }

    fn index_placement_key(&mut self, index: usize) {
        let target = &self.slab[index].target;
        if target.spot.key != target.key {
            self.by_placement_key.insert(target.spot.key.0, index);
        }
    }

    /// Adds a target, or updates the one with the same key and keeps its series. Returns its index,
    /// and whether its next scrape must be scheduled anew (unless one is running).
    pub(super) fn add(&mut self, assignment: Assignment, now_ms: i64) -> (usize, bool) {
        let Some(index) = self.find(assignment.target.key.0) else {
            return (self.insert(assignment), true);
        };
        if let Lifecycle::Ending { replacement, .. } = &mut self.slab[index].lifecycle
            && let Some(due) = replacement.take_if(|next| next.slots.from_ms <= now_ms)
        {
            // The queued assignment should have begun already, but the previous assignment's last
            // scrape is still running. Apply it now, so that the new one does not overwrite it.
            let from_ms = due.slots.from_ms;
            self.replace(index, *due, from_ms);
        }
        let from_ms = assignment.slots.from_ms;
        match &mut self.slab[index].lifecycle {
            Lifecycle::Ending { until, replacement } if until.at_ms == from_ms => {
                *replacement = Some(Box::new(assignment));
                return (index, false);
            }
            // The new assignment directly follows the old one, whose last scrape is already over,
            // so apply it now instead of queueing it.
            Lifecycle::Leaving { until_ms, .. } if *until_ms == from_ms => {
                self.replace(index, assignment, from_ms)
            }
            _ => self.replace(index, assignment, now_ms),
        }
        (index, true)
    }

    /// Applies a new assignment to a target. If its scheduled scrape times change, the new schedule
    /// starts at `now_ms`.
    pub(super) fn replace(&mut self, index: usize, assignment: Assignment, now_ms: i64) {
        let (target, own) = (assignment.target, assignment.slots);
        let entry = &mut self.slab[index];
        let slots = target.slots();
        let rescheduled = entry.slots != slots;
        entry.slots = slots;
        let back = entry.lifecycle.is_removed();
        // When a removed target returns, the scrapes that were due in its absence do not count as
        // missed, unless it is taken over from a crashed node.
        let first_ms = match (rescheduled || back) && !own.after_crash {
            true => own.from_ms.max(now_ms),
            false => own.from_ms,
        };
        // An assignment that was made before the clock was set back may not have begun.
        let was_far_ahead = entry.from_ms > now_ms.saturating_add(CLOCK_WAIT_MS_MAX);
        let is_anew = rescheduled || own.after_crash || was_far_ahead;
        if entry.from_ms > now_ms.max(own.from_ms) && entry.running.is_none() && !is_anew {
            // An assignment that has not begun now starts earlier, so the slots that it would have
            // skipped are its own. Those of an earlier assignment must not be scraped again.
            entry.progress = match entry.last_scrape_ms {
                Some(last_ms) => SlotProgress::after(&entry.slots, last_ms),
                None => SlotProgress::starting_at(&entry.slots, first_ms),
            };
        }
        entry.progress = entry
            .progress
            .no_earlier_than(&entry.slots, is_anew, first_ms);
        if let Some(state) = &mut entry.state {
            state.set_rules(target.rules());
        }
        entry.host = None;
        entry.client = self.clients.of(&target, false);
        entry.target = target;
        entry.route = assignment.route;
        entry.forced_error = assignment.forced_error;
        entry.request = None;
        entry.from_ms = own.from_ms;
        entry.lifecycle = Lifecycle::assigned_until(own.until);
        if own.after_crash {
            entry.owner_crashed_ms = Some(own.from_ms);
        }
        self.index_placement_key(index);
    }

    fn insert(&mut self, assignment: Assignment) -> usize {
        let (target, own) = (assignment.target, assignment.slots);
        let key = target.key.0;
        let slots = target.slots();
        let index = self.slab.insert(TargetEntry {
            state: None,
            progress: SlotProgress::starting_at(&slots, own.from_ms),
            from_ms: own.from_ms,
            lifecycle: Lifecycle::assigned_until(own.until),
            owner_crashed_ms: own.after_crash.then_some(own.from_ms),
            was_paused: false,
            slots,
            timer: None,
            host: None,
            client: self.clients.of(&target, false),
            request: None,
            target,
            route: assignment.route,
            forced_error: assignment.forced_error,
            running: None,
            health: Health::Unknown,
            last_error: String::new(),
            last_scrape_ms: None,
            last_duration_s: 0.0,
            last_start_us: 0,
            series: 0,
            held_bytes: 0,
            usual_bytes: 0,
            recent: Recent::default(),
        });
        self.by_key.insert(key, index);
        self.index_placement_key(index);
        index
    }

    pub(super) fn remove(&mut self, index: usize) {
        let entry = self.slab.remove(index);
        self.removed += 1;
        self.costs.forget(index);
        self.by_key.remove(&entry.target.key.0);
        if self.by_placement_key.get(&entry.target.spot.key.0) == Some(&index) {
            self.by_placement_key.remove(&entry.target.spot.key.0);
        }
    }

    /// Shrinks the table if many targets were removed, and returns whether it did.
    pub(super) fn shrink_if_sparse(&mut self) -> bool {
        let shrunk = self.removed > SHRUNK_MIN && self.removed > self.slab.len() / 8;
        if shrunk {
            self.removed = 0;
            self.slab.shrink_to_fit();
            self.by_key.shrink_to_fit();
        }
        shrunk
    }

    /// The metric metadata of all targets, except those of configurations stored through the API:
    /// the API never reveals anything from these targets' responses.
    pub(super) fn metadata(&self) -> Vec<TargetMetadata> {
        let shown = self.slab.iter().filter_map(|(_, entry)| {
            let target = entry.status()?.target;
            let blocks = entry.state.as_ref()?.blocks();
            (!target.scrape_config.rules.is_stored()).then_some(TargetMetadata { target, blocks })
        });
        shown.collect()
    }

    /// State of all targets, for the API.
    pub(super) fn statuses(&self) -> Vec<TargetStatus> {
        let slots = self.slab.iter().map(|(_, entry)| entry);
        slots.filter_map(TargetEntry::status).collect()
    }

    /// State of the targets with these keys, for the API. Unknown keys are ignored.
    pub(super) fn statuses_of(&self, keys: &[u64]) -> Vec<TargetStatus> {
        let slots = keys.iter().filter_map(|key| self.find(*key));
        slots
            .filter_map(|index| self.slab[index].status())
            .collect()
    }

    /// Records a target's cost (samples per second) after a successful scrape.
    pub(super) fn record_cost(&mut self, index: usize, samples: u32) {
        let target = &self.slab[index].target;
        self.costs
            .set(index, target.job, samples, target.interval_ms);
    }

    /// Reports the targets' costs in samples per second. Removed targets are not listed.
    pub(super) fn costs(&mut self, placement_keys: &[u64]) -> CostReport {
        let (mut report, mut expensive) = self.costs.report();
        let asked = placement_keys
            .iter()
            .filter_map(|placement_key| self.find_by_placement_key(*placement_key));
        expensive.extend(asked.filter_map(|index| Some((index, self.costs.of(index)?))));
        expensive.sort_unstable_by_key(|(index, _)| *index);
        expensive.dedup_by_key(|(index, _)| *index);
        let stays = expensive.into_iter().filter_map(|(index, samples_per_s)| {
            let entry = self.slab.get(index)?;
            let stays = !entry.lifecycle.is_removed();
            stays.then(|| (entry.target.clone(), samples_per_s))
        });
        report.expensive = stays.collect();
        report
    }

    /// An estimate of the table's memory.
    pub(super) fn memory_bytes(&self) -> usize {
        let of_one = size_of::<TargetEntry>()
            + size_of::<TargetState>()
            + size_of::<FetchRequest>()
            + size_of::<wal::Target>();
        self.slab.capacity() * of_one + self.by_key.capacity() * size_of::<(u64, usize)>()
    }

    /// Returns a target's HTTP request, built on first use. Targets with equal request settings
    /// share one copy of them.
    pub(super) fn request(&mut self, index: usize) -> Result<Arc<FetchRequest>, String> {
        let TargetEntry {
            target, request, ..
        } = &mut self.slab[index];
        if let Some(request) = request {
            return Ok(request.clone());
        }
        let fresh = RequestSettings::new(&target.scrape_config.rules, target.timeout_ms);
        let settings = match self.settings.iter().find(|have| ***have == fresh) {
            Some(settings) => settings.clone(),
            None => {
                self.settings
                    .retain(|settings| Arc::strong_count(settings) > 1);
                let settings = Arc::new(fresh);
                self.settings.push(settings.clone());
                settings
            }
        };
        let url = target.url_parts();
        FetchRequest::new(&url.authority, &url.path_and_query, settings)
            .map(|made| request.insert(Arc::new(made)).clone())
            .map_err(|error| error.to_string())
    }
}

impl Host {
    /// Parses `host` as an IP address, which needs no lookup, or else keeps it as a name.
    pub(super) fn new(host: &str, port: u16) -> Host {
        match host.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(ip) => Host::Address([SocketAddr::new(ip, port)].into()),
            Err(_) => Host::Name(HostPort {
                host: host.into(),
                port,
            }),
        }
    }
}
