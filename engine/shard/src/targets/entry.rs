//! What a shard keeps of one target: its schedule, its lifecycle and the state of its scrapes.

use super::clients::Client;
use super::parts::{ConnectionSettings, OnDemand, Problems};
use super::recent::{BodyStart, RecentScrapes};
use super::schedule::{SlotProgress, Timer};
use crate::interface::status::{Health, TargetMetadata, TargetStatus};
use crate::interface::{CompactAssignment, HostPort, Until};
use crate::memory::budget::MemoryClaim;
use ringscrape_cluster::slot::Slots;
use ringscrape_fetch::Phase;
use ringscrape_scrape::TargetState;
use ringscrape_target::CompactTarget;
use ringscrape_wal::definition::{self as wal, Route};
use std::num::NonZeroU64;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, LazyLock};

/// A target with fewer series and a longer interval than these frees, between its scrapes,
/// everything that can be rebuilt from its labels and URL. That saves a third of its memory.
const SMALL_TARGET_SERIES: u32 = 100;
const SMALL_TARGET_INTERVAL_MS: u64 = 10_000;
/// For how long after a slot has ended its scrape may still be made up. This bounds the error of
/// the scrape's timestamp.
const MAKE_UP_MS_MAX: i64 = 5_000;

/// One target of the shard. It dereferences to its [`Activity`], which is allocated when it is
/// first written. So adding many targets delays no scrape.
pub(crate) struct TargetEntry {
    pub(crate) target: Arc<CompactTarget>,
    pub(crate) route: Arc<Route>,
    pub(crate) slots: Slots,
    pub(crate) progress: SlotProgress,
    /// This shard runs the target's scrapes that are scheduled from this time on.
    pub(crate) from_ms: i64,
    pub(crate) lifecycle: Lifecycle,
    /// Whether a scrape came due while scraping was paused.
    pub(crate) was_paused: bool,
    /// Whether a change of the shard count may have delayed the target's scrapes. Until one starts
    /// on time, a scrape that runs into the next slot does not cancel that slot, and a slot that
    /// has already ended is made up.
    pub(crate) is_catching_up: bool,
    /// The target's timer: the timeout of its running scrape, or else the time of its next scrape,
    /// handover or removal. `None` while a due scrape waits to start, or scraping is paused.
    pub(crate) timer: Option<Timer>,
    activity: Option<Box<Activity>>,
}

/// The state that most targets need only from their first scrape on.
pub(crate) struct Activity {
    /// The state kept between scrapes. It is created on first use.
    state: Option<TargetState>,
    /// The target's id in the WAL, kept here while the target's labels are freed from `state`.
    freed_target_id: Option<wal::Id>,
    pub(crate) connection: OnDemand<ConnectionSettings>,
    pub(crate) problems: OnDemand<Problems>,
    pub(crate) running: Option<Box<RunningScrape>>,
    pub(crate) health: Health,
    pub(crate) last_start: Option<ScrapeStart>,
    pub(crate) last_duration_s: f64,
    /// The number of series in the last scrape, including automatic ones such as `up`.
    pub(crate) series: u32,
    /// The size of the last body and its series, by which the memory budget ranks targets.
    pub(crate) held_bytes: u64,
    /// The memory that the target's scrapes usually need. A scrape within this amount is the last
    /// to fail when memory is short.
    pub(crate) usual_bytes: u64,
    pub(crate) recent: RecentScrapes,
}

/// When a scrape began.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ScrapeStart {
    pub(crate) timestamp_ms: i64,
    pub(crate) monotonic_us: NonZeroU64,
}

const NO_ACTIVITY: Activity = Activity {
    state: None,
    freed_target_id: None,
    connection: OnDemand::NONE,
    problems: OnDemand::NONE,
    running: None,
    health: Health::Unknown,
    last_start: None,
    last_duration_s: 0.0,
    series: 0,
    held_bytes: 0,
    usual_bytes: 0,
    recent: RecentScrapes::NONE,
};

impl Deref for TargetEntry {
    type Target = Activity;

    fn deref(&self) -> &Activity {
        self.activity.as_deref().unwrap_or(const { &NO_ACTIVITY })
    }
}

impl DerefMut for TargetEntry {
    fn deref_mut(&mut self) -> &mut Activity {
        self.activity.get_or_insert_with(|| Box::new(NO_ACTIVITY))
    }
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
/// state to `Removed`, or drops the target at once if it moves. `scraping` has the transitions.
#[derive(Debug)]
pub(crate) enum Lifecycle {
    /// Scraped at every scheduled time, with no end planned.
    Assigned,
    Ending(Box<PlannedEnd>),
    Leaving(Box<Departure>),
    /// No longer scraped. Unless it comes back, its series get staleness markers with the timestamp
    /// `stale_at_ms`. That is `None` if another target continues them.
    Removed {
        stale_at_ms: Option<i64>,
    },
}

/// The target is scraped at the scheduled times before `until`. After the last of these scrapes,
/// `replacement`, if set, becomes its assignment.
#[derive(Debug)]
pub(crate) struct PlannedEnd {
    pub(crate) until: Until,
    pub(crate) replacement: Option<Box<CompactAssignment>>,
}

/// The target's last scrape on this node is over. Another node owns it from `until_ms` on.
#[derive(Debug)]
pub(crate) struct Departure {
    pub(crate) until_ms: i64,
    pub(crate) next_owner: Option<Arc<str>>,
    pub(crate) is_handed_over: bool,
    /// Whether the handover has not reached the next owner.
    pub(crate) has_failed: bool,
}

impl Lifecycle {
    fn assigned_until(until: Option<Until>) -> Self {
        let replacement = None;
        let end = until.map(|until| Box::new(PlannedEnd { until, replacement }));
        end.map_or(Self::Assigned, Self::Ending)
    }

    /// The planned end of the assignment. This shard does not run scrapes that are scheduled from
    /// this time on.
    pub(crate) fn until_ms(&self) -> Option<i64> {
        match self {
            Self::Ending(end) => Some(end.until.at_ms),
            Self::Leaving(departure) => Some(departure.until_ms),
            Self::Assigned | Self::Removed { .. } => None,
        }
    }

    pub(crate) fn is_past_last_slot(&self) -> bool {
        matches!(self, Self::Leaving { .. })
    }

    pub(crate) fn is_removed(&self) -> bool {
        matches!(self, Self::Removed { .. })
    }
}

/// A scrape that has started and has not been appended to the WAL yet.
pub(crate) struct RunningScrape {
    /// The timestamp of the scrape's samples.
    pub(crate) timestamp_ms: i64,
    /// When the scrape started, on the monotonic clock.
    pub(crate) started_us: u64,
    /// The value of `Scrapes::body_check_us` when the scrape started.
    pub(crate) body_check_us: u64,
    /// Reads the body. Set when the response head arrives. Boxed, because it is large and thousands
    /// of scrapes may be waiting for theirs.
    pub(crate) reader: Option<Box<ringscrape_scrape::BodyReader>>,
    /// The memory that `reader` may use.
    pub(crate) claim: MemoryClaim,
    /// Set while the fetch cannot start for lack of credentials.
    pub(crate) waits_for: Option<Phase>,
    pub(crate) lookup: LookupState,
    pub(crate) body_start: BodyStart,
    /// The versions of the target that were replaced while the scrape was running.
    pub(crate) replaced: Vec<Arc<CompactTarget>>,
}

/// What a running scrape needs if it connects to a host name.
#[derive(Default)]
pub(crate) struct LookupState {
    /// The host name that the fetch began with. The target's host may change while the fetch runs.
    pub(crate) host: Option<HostPort>,
    /// The name whose lookup the fetch waits for.
    pub(crate) awaited: Option<HostPort>,
    /// Why the fetch uses addresses whose TTL has passed, if DNS is the cause.
    pub(crate) dns_failure: Option<Arc<str>>,
    /// Whether the target's timer is set to check the fetch's progress, and not to its timeout.
    pub(crate) is_check_due: bool,
    /// How many addresses the name has, and how often one was given up because it did not respond.
    pub(crate) addresses: usize,
    pub(crate) attempts_timed_out: usize,
}

impl TargetEntry {
    /// The last millisecond of the next slot, if that slot has ended unscraped because of a change
    /// of the shard count, and is to be made up. `None` after a pause or a crash, when another node
    /// may have scraped it.
    pub(crate) fn missed_slot_end_ms(&self, now_ms: i64) -> Option<i64> {
        if !self.is_catching_up || self.was_paused || self.problems.owner_crashed_ms.is_some() {
            return None;
        }
        let next = self.progress.next(&self.slots, now_ms - MAKE_UP_MS_MAX);
        Some(self.slots.time_ms(next.number + 1) - 1).filter(|end_ms| *end_ms < now_ms)
    }

    pub(crate) fn new(assignment: CompactAssignment, client: Option<Client>) -> Self {
        let slots = assignment.target.slots();
        let mut entry = Self {
            target: assignment.target.clone(),
            route: assignment.route.clone(),
            slots,
            progress: SlotProgress::starting_at(&slots, assignment.slots.from_ms),
            from_ms: assignment.slots.from_ms,
            lifecycle: Lifecycle::Assigned,
            was_paused: false,
            is_catching_up: false,
            timer: None,
            activity: None,
        };
        entry.assign(assignment, client);
        entry
    }

    /// Applies all of an assignment but the target's scrape times.
    pub(crate) fn assign(&mut self, assignment: CompactAssignment, client: Option<Client>) {
        let own = assignment.slots;
        let forced_error = assignment.forced_error;
        if self.state.is_some() {
            self.state().set_rules(assignment.target.rules());
            if assignment.target.attributes() != self.target.attributes() {
                self.state().replace_target(wal_target(&assignment.target));
            }
        }
        if self.has_activity() {
            self.connection = OnDemand::NONE;
        }
        if client.is_some() {
            self.connection.client = client;
        }
        if forced_error.is_some() || self.problems.forced_error.is_some() {
            self.problems.forced_error = forced_error.map(Box::new);
        }
        if own.after_crash {
            self.problems.owner_crashed_ms = Some(own.from_ms);
        }
        let before = std::mem::replace(&mut self.target, assignment.target);
        if self.has_activity()
            && let Some(running) = &mut self.running
        {
            running.replaced.push(before);
        }
        self.route = assignment.route;
        self.from_ms = own.from_ms;
        self.lifecycle = Lifecycle::assigned_until(own.until);
    }

    /// Whether the target's `Activity` has been allocated.
    pub(crate) fn has_activity(&self) -> bool {
        self.activity.is_some()
    }

    /// Whether this node, and no other, scrapes the target now. This is false for an assignment
    /// that has not begun: the target may have moved away from this node and be about to move back.
    pub(crate) fn is_scraped_here(&self, now_ms: i64) -> bool {
        let has_ended = self.lifecycle.is_past_last_slot() || self.lifecycle.is_removed();
        self.from_ms <= now_ms && !has_ended
    }

    /// The timestamp of the last scrape that has begun.
    pub(crate) fn last_scrape_ms(&self) -> Option<i64> {
        self.last_start.map(|start| start.timestamp_ms)
    }

    pub(crate) fn state(&mut self) -> &mut TargetState {
        let activity = self.activity.get_or_insert_with(|| Box::new(NO_ACTIVITY));
        let key = self.target.key.0;
        let labels = &self.target.labels;
        let fresh = || TargetState::new(wal_target(&self.target), self.target.rules());
        let state = activity.state.get_or_insert_with(fresh);
        if let Some(id) = activity.freed_target_id.take() {
            let labels = labels.to_pairs();
            state.replace_target(Arc::new(wal::Target { id, key, labels }));
        }
        state
    }

    /// Frees what the target does not need until its next scrape.
    pub(crate) fn free_idle_state(&mut self) {
        static PLACEHOLDER: LazyLock<Arc<wal::Target>> =
            LazyLock::new(|| wal::Target::new(0, Box::default()));
        let is_small = self.series < SMALL_TARGET_SERIES
            && self.slots.interval_ms() > SMALL_TARGET_INTERVAL_MS;
        // A target that stores attributes keeps its labels, because rebuilding the attributes for
        // each scrape would take too long.
        let is_small = is_small && !self.target.scrape_config.rules.settings().stores_attributes;
        let activity = &mut **self;
        activity.problems.free_if_empty();
        let Some(state) = &mut activity.state else {
            return;
        };
        state.free_unused();
        if is_small && activity.freed_target_id.is_none() {
            activity.freed_target_id = Some(state.replace_target(PLACEHOLDER.clone()).id);
            if activity.connection.client.is_none() {
                activity.connection = OnDemand::NONE;
            }
        }
    }

    /// The state kept between scrapes, if there has been one. It may lack the target's labels.
    pub(crate) fn known_state(&self) -> Option<&TargetState> {
        self.state.as_ref()
    }

    /// The series that the target's series limit has admitted, if it has a limit and has been
    /// scraped.
    pub(crate) fn admitted(&self) -> Option<&ringscrape_scrape::admission::AdmissionState> {
        self.known_state()?.admitted()
    }

    /// Forgets when the target's series were last written.
    pub(crate) fn forget_times(&mut self) {
        if self.state.is_some() {
            self.state().forget_times();
        }
    }

    /// The target's metric metadata, unless its configuration was stored through the API, which
    /// never reveals anything from such a target's responses.
    pub(crate) fn metadata(&self) -> Option<TargetMetadata> {
        let blocks = self.known_state()?.blocks();
        let target = self.status()?.target;
        (!target.scrape_config.rules.is_stored()).then_some(TargetMetadata { target, blocks })
    }

    /// The target's status for the API, or `None` if it has been removed.
    pub(crate) fn status(&self) -> Option<TargetStatus> {
        (!self.lifecycle.is_removed()).then(|| TargetStatus {
            target: Arc::new(self.target.to_target()),
            health: self.health,
            last_error: self.problems.last_error.clone(),
            last_scrape_ms: self.last_scrape_ms(),
            last_duration_s: self.last_duration_s,
        })
    }
}

/// The target as stored in the WAL.
fn wal_target(target: &CompactTarget) -> Arc<wal::Target> {
    let mut labels = target.labels.to_pairs().into_vec();
    for (name, value) in target.attributes() {
        let name = format!("{}{name}", wal::Target::ATTRIBUTE_PREFIX);
        labels.push((name.into(), value.into()));
    }
    wal::Target::new(target.key.0, labels.into())
}
