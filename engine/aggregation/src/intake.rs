//! Decides, before a shard appends a scrape to its WAL, what downsampling keeps of the scrape and
//! which rules take it. Also appends the notes about targets that arrive and leave.

use crate::baseline::Baseline;
use crate::collector::StateSnapshot;
use crate::coverage::{RouteCache, ScrapeFacts, ScrapeHistory, ShapingDecisions};
use crate::downsampling::{Downsampler, KeptSamples};
use crate::record::{self, Note, NoteBuilder};
use crate::rules::Settings;
use ahash::AHashMap;
use ringscrape_model::settings::EndpointConfig;
use ringscrape_wal::definition::Target;
use ringscrape_wal::log::ShardLog;
use ringscrape_wal::scrape::Scrape;
use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::sync::Arc;

/// The longest time that a handover waits for its snapshots. It is also the time allowed for a
/// handover to reach the next owner.
pub(crate) const HANDOVER_TIMEOUT_MS: i64 = 2_000;
/// For how long a target counts on this node after its handover has arrived, if no assignment
/// follows. The cluster needs less time to find out whether the target still exists.
const UNASSIGNED_TIMEOUT_MS: i64 = 15_000;

/// What the intake needs to know about the target of a scrape.
#[derive(Debug, Clone, Copy, Default)]
pub struct Scraped {
    /// A hash of the settings that can rename the target's series or expose additional ones.
    pub settings: u64,
    /// Its scrape interval.
    pub interval_ms: i64,
    /// Its scrape timeout.
    pub timeout_ms: i64,
    /// Whether it is a second or later replica.
    pub is_replica: bool,
    /// Whether the target's job is not clustered. Every node then scrapes the target itself, and no
    /// state moves between nodes.
    pub is_local: bool,
}

/// What is known of one target.
#[derive(Debug, Clone, Default)]
struct TargetState {
    /// The `Scraped::settings` of the last successful scrape.
    settings: u64,
    history: ScrapeHistory,
    /// See `ScrapeFacts::usual_for`.
    usual_for: Option<NonZeroU64>,
    /// Set once a note says that the target has left or is removed. An assignment that begins by
    /// this time cancels that note.
    gone_ms: Option<i64>,
    /// Whether the target's handover has arrived, but its assignment has not.
    is_unassigned: bool,
    /// When a handover last arrived ahead of the target's assignment.
    arrived_ms: i64,
    /// The timestamp of the scrape that was handed over, until the target is scraped here.
    handed_over_ms: Option<i64>,
    /// The downsampling state for each `downsampling_interval`, in ms.
    downsamplers: Vec<(u64, Downsampler)>,
}

/// A handover that waits for its snapshots.
#[derive(Debug)]
struct PendingHandover {
    to: Arc<str>,
    scrape: Arc<Scrape>,
    /// The target's `TargetState::seen_settings` when it left.
    settings: Option<u64>,
    /// When to stop waiting for the snapshots. `i64::MIN` means that the handover can be sent now.
    due_ms: i64,
}

/// Decides how one shard's scrapes are downsampled and aggregated, and tracks the targets for that
/// purpose.
#[derive(Debug, Default)]
pub struct Intake {
    endpoints: Arc<[Arc<EndpointConfig>]>,
    routes: RouteCache,
    /// The serial number of the newest rule.
    newest_serial: u64,
    /// `None` without rules.
    notes: Option<NoteBuilder>,
    targets: AHashMap<u64, TargetState>,
    /// The key and arrival time of each handover that came before its target's assignment, oldest
    /// first.
    unassigned: VecDeque<(u64, i64)>,
    leaving: Vec<PendingHandover>,
}

impl Intake {
    /// Applies these settings to the scrapes that are appended from now on.
    pub fn configure(&mut self, settings: &Settings) {
        if self.endpoints != settings.endpoints {
            self.endpoints = settings.endpoints.clone();
            self.routes = RouteCache::new(&self.endpoints);
        }
        let serial = settings.rules.iter().map(|rule| rule.serial).max();
        if let Some(serial) = serial.filter(|serial| *serial > self.newest_serial) {
            let before = NonZeroU64::new(std::mem::replace(&mut self.newest_serial, serial));
            let usual = self
                .targets
                .values_mut()
                .filter(|known| known.history == ScrapeHistory::Usual);
            usual.for_each(|known| {
                known.history = ScrapeHistory::First;
                known.usual_for = before;
            });
        }
        self.notes = serial.map(|_| self.notes.take().unwrap_or_default());
    }

    /// Copies a retired shard's state for the targets that `is_own` selects by key. Call it after
    /// `configure`.
    #[doc(hidden)]
    pub fn inherit(&mut self, old: &Self, is_own: &dyn Fn(u64) -> bool) {
        let known = old.targets.iter().filter(|(key, _)| is_own(**key));
        self.targets
            .extend(known.map(|(key, known)| (*key, known.clone())));
        self.unassigned
            .extend(old.unassigned.iter().filter(|(key, _)| is_own(*key)));
    }

    /// Whether any endpoint has a rule.
    pub fn has_rules(&self) -> bool {
        self.notes.is_some()
    }

    /// Returns the scrape with the downsampling and aggregation decisions added to its route, for
    /// the caller to append. Any records that must precede the scrape are appended to `wal` here.
    #[inline]
    pub fn decide(
        &mut self,
        mut scrape: Scrape,
        target: impl FnOnce() -> Scraped,
        wal: &mut ShardLog,
        now_ms: i64,
    ) -> Scrape {
        let route = scrape.route.clone();
        let mut decisions = ShapingDecisions::default();
        let addressees = self.routes.endpoints_of(&route);
        let is_shaped = addressees.has_rules || !addressees.intervals.is_empty();
        let is_scrape = is_shaped && scrape.layout.len > 0 && !record::is_start_zeros(&scrape);
        if scrape.layout.len == 0
            && let Some(known) = self.targets.get_mut(&scrape.target.key)
        {
            // The record has only staleness markers, so the target has ended and will get no next
            // owner.
            known.gone_ms = Some(i64::MAX);
        }
        let mut known = is_scrape.then(|| self.targets.entry(scrape.target.key).or_default());
        if addressees.has_rules {
            let target = target();
            let facts = facts(&scrape, target, known.as_deref_mut());
            if let Some(notes) = &self.notes
                && !matches!(
                    facts.standing,
                    ScrapeHistory::Usual | ScrapeHistory::Ignored
                )
                && record::is_up(&scrape)
            {
                let note = Note::Settings(target.settings);
                wal.append(notes.record(scrape.target.key, &note, now_ms), now_ms);
            }
            decisions.facts = Some(facts);
        }
        if let Some(known) = known {
            known
                .downsamplers
                .retain(|(own_ms, _)| addressees.intervals.contains(own_ms));
            for bit in 0..addressees.intervals.len() {
                let interval_ms = addressees.intervals[bit];
                let kept = known
                    .downsampler(interval_ms)
                    .keep(&scrape, interval_ms as i64);
                decisions.dropped_by_mask |= u64::from(!matches!(kept, KeptSamples::All)) << bit;
                if let KeptSamples::Some(mut part) = kept {
                    let for_part = ShapingDecisions {
                        facts: decisions.facts.map(|facts| ScrapeFacts {
                            standing: ScrapeHistory::Ignored,
                            ..facts
                        }),
                        dropped_by_mask: 0,
                        partial_for_interval_ms: Some(interval_ms),
                    };
                    part.route = addressees.route_with(&route, for_part);
                    // The partial record gets a new target id. Otherwise its different layout would
                    // force the WAL to store the full scrape as a keyframe.
                    part.target = Target::new(part.target.key, part.target.labels.clone());
                    let id = part.target.id;
                    wal.append(Arc::new(part), now_ms);
                    wal.forget_target(id);
                }
            }
        }
        scrape.route = addressees.route_with(&route, decisions);
        scrape
    }

    /// Records that this node scrapes a target from `from_ms` on. `is_new` means that the target
    /// has just been discovered, so no node has scraped it before.
    pub fn assign(
        &mut self,
        (key, from_ms, is_new): (u64, i64, bool),
        wal: &mut ShardLog,
        now_ms: i64,
    ) {
        if let Some(known) = self.targets.get_mut(&key) {
            known.is_unassigned = false;
            if known
                .gone_ms
                .take()
                .is_some_and(|gone_ms| from_ms <= gone_ms)
            {
                self.append_note(key, &Note::Stays, wal, now_ms);
            }
        } else if is_new && self.notes.is_some() {
            self.targets.entry(key).or_default().history = ScrapeHistory::New;
        }
    }

    /// Handles an incoming handover. The target counts on this node from the time stated in the
    /// handover's snapshots.
    pub fn receive_handover(
        &mut self,
        handover: &Scrape,
        is_assigned: bool,
        wal: &mut ShardLog,
        now_ms: i64,
    ) {
        let key = handover.target.key;
        let attached = self
            .notes
            .as_ref()
            .and_then(|_| record::attached_note(handover));
        if let Some(known) = self.targets.get_mut(&key) {
            // Another node has scraped the target in the meantime, so the downsampling state is
            // outdated, unless it is newer than the handover.
            known
                .downsamplers
                .retain(|(_, thinning)| thinning.last_ms >= handover.timestamp_ms);
        }
        let Some(note) = attached else {
            return self.append_note(key, &Note::Moved, wal, now_ms);
        };
        let known = self.targets.entry(key).or_default();
        if known.history != ScrapeHistory::Usual {
            known.handed_over_ms = Some(handover.timestamp_ms);
            known.history = ScrapeHistory::First;
            known.usual_for = None;
        }
        if !is_assigned {
            known.is_unassigned = true;
            known.arrived_ms = now_ms;
            known.gone_ms = None;
            self.unassigned.push_back((key, now_ms));
        }
        self.append_note(key, &note, wal, now_ms);
    }

    /// Records that a received handover was forwarded to another node at `at_ms` (see
    /// [`forwarded_handover`]). Does nothing if this node is scraping the target.
    pub fn note_forwarded(&mut self, key: u64, wal: &mut ShardLog, at_ms: i64) {
        let is_expected =
            |known: &TargetState| known.is_unassigned || known.history == ScrapeHistory::First;
        if self.targets.get(&key).is_none_or(is_expected) {
            self.drop_target(key, wal, at_ms);
        }
    }

    /// Drops the targets whose handover arrived, but which were not assigned to this node in time.
    #[inline]
    pub fn expire_unassigned(&mut self, wal: &mut ShardLog, now_ms: i64) {
        let is_due =
            |(_, at_ms): &mut (u64, i64)| at_ms.abs_diff(now_ms) >= UNASSIGNED_TIMEOUT_MS as u64;
        while let Some((key, at_ms)) = self.unassigned.pop_front_if(is_due) {
            let is_its = |known: &TargetState| known.is_unassigned && known.arrived_ms == at_ms;
            if self.targets.get(&key).is_some_and(is_its) {
                self.drop_target(key, wal, now_ms);
            }
        }
    }

    /// Starts handing a target over to the node `to`, which owns it from `until_ms` and first
    /// scrapes it at `next_ms`. `take_handovers` returns the handover once its snapshots are
    /// attached.
    pub fn hand_over(
        &mut self,
        (to, scrape): (Arc<str>, Arc<Scrape>),
        (until_ms, next_ms): (i64, i64),
        wal: &mut ShardLog,
        now_ms: i64,
    ) {
        let key = scrape.target.key;
        let mut leaving = PendingHandover {
            to,
            scrape,
            settings: None,
            due_ms: i64::MIN,
        };
        if let Some(known) = self.targets.get_mut(&key) {
            known.gone_ms = Some(until_ms);
            known.usual_for = None;
            leaving.settings = known.seen_settings();
            known.history = ScrapeHistory::First;
        }
        if self.notes.is_some() {
            // The next owner must have the handover before it closes an interval with the target.
            let at_ms = (until_ms.max(now_ms + HANDOVER_TIMEOUT_MS) + 1).min(next_ms);
            // If the target moves without advance notice, this node may already have scraped the
            // slot at `next_ms`.
            let at_ms = at_ms.max(leaving.scrape.timestamp_ms + 1);
            self.append_note(key, &Note::Left { at_ms }, wal, now_ms);
            leaving.scrape = forwarded_handover(&leaving.scrape, at_ms - 1);
            leaving.due_ms = now_ms + HANDOVER_TIMEOUT_MS;
        }
        self.leaving.push(leaving);
    }

    /// Records that a target's series will get staleness markers at `at_ms`. Series with their own
    /// timestamps get them only if `ends_all` is set.
    pub fn remove(
        &mut self,
        (key, at_ms, ends_all): (u64, i64, bool),
        wal: &mut ShardLog,
        now_ms: i64,
    ) {
        if let Some(known) = self.targets.get_mut(&key) {
            known.gone_ms = Some(i64::MAX);
        }
        self.append_note(key, &Note::Removed { at_ms, ends_all }, wal, now_ms);
    }

    /// Handles an assignment that is withdrawn without a handover. If the target has not been
    /// scraped here yet, its previous owner sends its state to the next owner too, but only until
    /// the next slot. After that, no other node can count the target.
    pub fn withdraw(&mut self, (key, interval_ms): (u64, i64), wal: &mut ShardLog, now_ms: i64) {
        let known = self.targets.get(&key);
        let is_only_copy = known
            .filter(|known| known.gone_ms.is_none() && !known.is_unassigned)
            .and_then(|known| known.handed_over_ms)
            .is_some_and(|last_ms| last_ms <= now_ms - interval_ms);
        if is_only_copy {
            self.note_unowned((key, interval_ms), wal, now_ms);
        }
    }

    /// Notes that a target's assignment has ended without a next owner, as when all nodes stop.
    pub fn note_unowned(
        &mut self,
        (key, interval_ms): (u64, i64),
        wal: &mut ShardLog,
        now_ms: i64,
    ) {
        if let Some(known) = self.targets.get_mut(&key) {
            known.gone_ms = Some(now_ms);
            let settings = known.seen_settings();
            self.append_note(
                key,
                &Note::Unowned {
                    interval_ms,
                    baseline: settings.map_or(Baseline::Unknown, Baseline::Under),
                },
                wal,
                now_ms,
            );
        }
    }

    /// Forgets a target that the shard no longer has.
    pub fn forget(&mut self, key: u64, wal: &mut ShardLog, now_ms: i64) {
        // Keep a target that was handed back to this node before its old assignment ended: it is
        // waiting for a new assignment.
        let is_back = |known: &TargetState| {
            known.is_unassigned && known.gone_ms.is_none() && known.history == ScrapeHistory::First
        };
        if !self.targets.get(&key).is_some_and(is_back) {
            self.drop_target(key, wal, now_ms);
        }
    }

    fn drop_target(&mut self, key: u64, wal: &mut ShardLog, now_ms: i64) {
        if self
            .targets
            .remove(&key)
            .is_none_or(|known| known.gone_ms.is_none())
        {
            self.append_note(key, &Note::Dropped, wal, now_ms);
        }
    }

    fn append_note(&self, key: u64, note: &Note, wal: &mut ShardLog, now_ms: i64) {
        if let Some(notes) = &self.notes {
            wal.append(notes.record(key, note, now_ms), now_ms);
        }
    }

    /// The targets whose handovers wait for snapshots, for `End::leaving`. Each comes with
    /// the settings hash of its last successful scrape, if all rules have seen that scrape.
    pub fn leaving(&self) -> impl Iterator<Item = (u64, Option<u64>)> {
        let waiting = self
            .leaving
            .iter()
            .filter(|leaving| leaving.due_ms > i64::MIN);
        waiting.map(|leaving| (leaving.scrape.target.key, leaving.settings))
    }

    /// Attaches `Reply::snapshots` to the waiting handovers. A handover that gets `None` keeps any
    /// snapshots that it already carries.
    pub fn attach(&mut self, snapshots: Vec<(u64, Option<Vec<u8>>)>) {
        let snapshots = AHashMap::<u64, _>::from_iter(snapshots);
        for leaving in &mut self.leaving {
            if let Some(bytes) = snapshots.get(&leaving.scrape.target.key) {
                leaving.due_ms = i64::MIN;
                if let Some(bytes) = bytes {
                    record::attach(Arc::make_mut(&mut leaving.scrape), bytes);
                }
            }
        }
    }

    /// The handovers that have their snapshots or can wait no longer, with their next owners.
    #[inline]
    pub fn take_handovers(&mut self, now_ms: i64) -> impl Iterator<Item = (Arc<str>, Arc<Scrape>)> {
        let is_due = move |leaving: &mut PendingHandover| {
            !(now_ms + 1..=now_ms + HANDOVER_TIMEOUT_MS).contains(&leaving.due_ms)
        };
        self.leaving
            .extract_if(.., is_due)
            .map(|leaving| (leaving.to, leaving.scrape))
    }

    /// Whether `expire` and `take_handovers` have nothing to do.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.leaving.is_empty() && self.unassigned.is_empty()
    }

    /// The number of handovers that `take_handovers` has not returned yet.
    pub fn pending_handovers(&self) -> usize {
        self.leaving.len()
    }

    /// Frees the cache entries of routes that are no longer used.
    pub fn sweep(&mut self) {
        self.routes.sweep();
    }
}

impl TargetState {
    /// The settings hash of the last successful scrape, if all rules have seen that scrape.
    fn seen_settings(&self) -> Option<u64> {
        (self.history == ScrapeHistory::Usual).then_some(self.settings)
    }

    fn downsampler(&mut self, interval_ms: u64) -> &mut Downsampler {
        let known = self
            .downsamplers
            .iter()
            .position(|(own_ms, _)| *own_ms == interval_ms);
        let index = known.unwrap_or_else(|| {
            self.downsamplers.reserve_exact(1);
            self.downsamplers
                .push((interval_ms, Downsampler::default()));
            self.downsamplers.len() - 1
        });
        &mut self.downsamplers[index].1
    }
}

/// Returns the handover to send to the next node, updated to say that this node has counted the
/// target until `at_ms`.
pub fn forwarded_handover(handover: &Arc<Scrape>, at_ms: i64) -> Arc<Scrape> {
    let mut handover = handover.clone();
    if let Some(Note::Arrived(bytes)) = record::attached_note(&handover) {
        let mut snapshots = StateSnapshot::decode_all(&bytes);
        snapshots
            .iter_mut()
            .for_each(|(_, snapshot)| snapshot.mark_forwarded(at_ms));
        let bytes = postcard::to_vec(&snapshots).expect("BUG: a snapshot cannot be encoded");
        record::attach(Arc::make_mut(&mut handover), &bytes);
    }
    handover
}

/// Derives a record's `ScrapeFacts`, and updates the target's state after a successful scrape.
/// `known` is `None` for a record that holds only start-timestamp zeros or staleness markers.
fn facts(scrape: &Scrape, target: Scraped, known: Option<&mut TargetState>) -> ScrapeFacts {
    let usual_for = known.as_ref().and_then(|known| known.usual_for);
    let standing = match known {
        _ if target.is_replica => ScrapeHistory::Ignored,
        None if scrape.layout.len > 0 => ScrapeHistory::Ignored,
        None => ScrapeHistory::Usual,
        Some(known) => {
            known.handed_over_ms = None;
            let has_succeeded = known.history == ScrapeHistory::Usual || usual_for.is_some();
            let standing = match has_succeeded && known.settings != target.settings {
                true => ScrapeHistory::Changed,
                false => known.history,
            };
            if record::is_up(scrape) {
                known.history = ScrapeHistory::Usual;
                known.settings = target.settings;
            }
            standing
        }
    };
    ScrapeFacts {
        interval_ms: target.interval_ms,
        timeout_ms: target.timeout_ms,
        standing,
        is_local: target.is_local,
        settings: None,
        usual_for: usual_for.filter(|_| standing == ScrapeHistory::First),
    }
}
