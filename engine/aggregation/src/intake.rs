//! Decides, before a shard logs a scrape, what downsampling and the rules take of it. Also logs the
//! notes about targets that come and go.

use crate::baseline::Baseline;
use crate::collector::Parcel;
use crate::coverage::{Decisions, Facts, Routes, Standing};
use crate::downsampling::{Kept, Thinning};
use crate::record::{self, Note, Notes};
use crate::rules::Settings;
use ahash::AHashMap;
use ringscrape_model::settings::Endpoint;
use ringscrape_wal::definition::Target;
use ringscrape_wal::log::ShardLog;
use ringscrape_wal::scrape::Scrape;
use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::sync::Arc;

/// How long a handover may take to reach the next owner, and to get its parcels before that.
pub(crate) const HANDOVER_MS: i64 = 2_000;
/// For how long a handed-over target counts here if it is not assigned. The cluster finds out
/// sooner whether it still exists.
const UNASSIGNED_MS: i64 = 15_000;

/// The target of a scrape.
#[derive(Debug, Clone, Copy, Default)]
pub struct Scraped {
    /// A hash of the settings that can rename or reveal its series.
    pub settings: u64,
    /// Its scrape interval.
    pub interval_ms: i64,
    /// Its scrape timeout.
    pub timeout_ms: i64,
    /// Whether it is a second or later replica.
    pub is_replica: bool,
    /// Whether each node scrapes it, so that the inputs of other nodes are not its own.
    pub is_local: bool,
}

/// What is known of one target.
#[derive(Debug, Clone, Default)]
struct Known {
    /// The `Scraped::settings` of the last successful scrape.
    settings: u64,
    standing: Standing,
    /// As in `Facts`.
    usual_for: Option<NonZeroU64>,
    /// Set once a note says that the target has left or is removed. An assignment that begins
    /// before this time cancels the note.
    gone_ms: Option<i64>,
    /// Whether the target's handover has arrived, but its assignment has not.
    is_unassigned: bool,
    /// When the latest such handover arrived.
    arrived_ms: i64,
    /// By `downsampling_interval`.
    thinnings: Vec<(u64, Thinning)>,
}

/// A handover that waits for its parcels.
#[derive(Debug)]
struct Leaving {
    to: Arc<str>,
    scrape: Arc<Scrape>,
    /// `Known::seen_settings`.
    settings: Option<u64>,
    due_ms: i64,
}

/// One shard's decisions.
#[derive(Debug, Default)]
pub struct Intake {
    endpoints: Arc<[Arc<Endpoint>]>,
    routes: Routes,
    /// The serial number of the newest rule.
    serial: u64,
    /// `None` without rules.
    notes: Option<Notes>,
    targets: AHashMap<u64, Known>,
    /// The targets that have been handed over before they were assigned, and when.
    unassigned: VecDeque<(u64, i64)>,
    leaving: Vec<Leaving>,
}

impl Intake {
    /// Applies these settings to the scrapes that are logged from now on.
    pub fn configure(&mut self, settings: &Settings) {
        if self.endpoints != settings.endpoints {
            self.endpoints = settings.endpoints.clone();
            self.routes = Routes::new(&self.endpoints);
        }
        let serial = settings.rules.iter().map(|rule| rule.serial).max();
        if let Some(serial) = serial.filter(|serial| *serial > self.serial) {
            let before = NonZeroU64::new(std::mem::replace(&mut self.serial, serial));
            let usual = self
                .targets
                .values_mut()
                .filter(|own| own.standing == Standing::Usual);
            usual.for_each(|own| (own.standing, own.usual_for) = (Standing::First, before));
        }
        self.notes = serial.map(|_| self.notes.take().unwrap_or_default());
    }

    /// Takes over what a retired shard knew of the targets whose key `is_own`. Call it after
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

    /// Returns the record to append to the `log`, with the decisions in its route. Appends those
    /// that go before it.
    #[inline]
    pub fn decide(
        &mut self,
        mut scrape: Scrape,
        target: impl FnOnce() -> Scraped,
        log: &mut ShardLog,
        now_ms: i64,
    ) -> Scrape {
        let (route, mut decisions) = (scrape.route.clone(), Decisions::default());
        let addressees = self.routes.of(&route);
        let is_shaped = addressees.has_rules || !addressees.intervals.is_empty();
        let is_scrape = is_shaped && scrape.layout.len > 0 && !record::is_zeros(&scrape);
        if scrape.layout.len == 0
            && let Some(known) = self.targets.get_mut(&scrape.target.key)
        {
            // Its series end, so nobody takes it over.
            known.gone_ms = Some(i64::MAX);
        }
        let mut known = is_scrape.then(|| self.targets.entry(scrape.target.key).or_default());
        if addressees.has_rules {
            let target = target();
            let facts = facts(&scrape, target, known.as_deref_mut());
            if let Some(notes) = &self.notes
                && !matches!(facts.standing, Standing::Usual | Standing::Ignored)
                && record::is_up(&scrape)
            {
                let note = Note::Settings(target.settings);
                log.append(notes.record(scrape.target.key, &note, now_ms), now_ms);
            }
            decisions.facts = Some(facts);
        }
        if let Some(known) = known {
            known
                .thinnings
                .retain(|(own_ms, _)| addressees.intervals.contains(own_ms));
            for bit in 0..addressees.intervals.len() {
                let interval_ms = addressees.intervals[bit];
                let kept = known
                    .thinning(interval_ms)
                    .keep(&scrape, interval_ms as i64);
                decisions.thinned |= u64::from(!matches!(kept, Kept::All)) << bit;
                if let Kept::Some(mut part) = kept {
                    let for_part = Decisions {
                        facts: decisions.facts.map(|own| Facts {
                            standing: Standing::Ignored,
                            ..own
                        }),
                        thinned: 0,
                        only_for_ms: Some(interval_ms),
                    };
                    part.route = addressees.state(&route, for_part);
                    // With an id of its own, it does not make the scrape a keyframe.
                    part.target = Target::new(part.target.key, part.target.labels.clone());
                    let id = part.target.id;
                    log.append(Arc::new(part), now_ms);
                    log.forget_target(id);
                }
            }
        }
        scrape.route = addressees.state(&route, decisions);
        scrape
    }

    /// Notes that a target is scraped here from `from_ms` on. It `is_new` if it has just been
    /// discovered, so that no node has scraped it before.
    pub fn assign(
        &mut self,
        (key, from_ms, is_new): (u64, i64, bool),
        log: &mut ShardLog,
        now_ms: i64,
    ) {
        if let Some(known) = self.targets.get_mut(&key) {
            known.is_unassigned = false;
            if known
                .gone_ms
                .take()
                .is_some_and(|gone_ms| from_ms <= gone_ms)
            {
                self.note(key, &Note::Stays, log, now_ms);
            }
        } else if is_new && self.notes.is_some() {
            self.targets.entry(key).or_default().standing = Standing::New;
        }
    }

    /// Takes a target's handover. The target counts here from the time that this names.
    pub fn receive(
        &mut self,
        handover: &Scrape,
        is_assigned: bool,
        log: &mut ShardLog,
        now_ms: i64,
    ) {
        let (key, attached) = (
            handover.target.key,
            self.notes.as_ref().and_then(|_| record::attached(handover)),
        );
        if let Some(known) = self.targets.get_mut(&key) {
            // Another node has scraped the target since, unless the handover is late.
            (known.thinnings).retain(|(_, own)| own.last_ms >= handover.timestamp_ms);
        }
        let Some(note) = attached else {
            return self.note(key, &Note::Moved, log, now_ms);
        };
        let known = self.targets.entry(key).or_default();
        if known.standing != Standing::Usual {
            (known.standing, known.usual_for) = (Standing::First, None);
        }
        if !is_assigned {
            (known.is_unassigned, known.arrived_ms, known.gone_ms) = (true, now_ms, None);
            self.unassigned.push_back((key, now_ms));
        }
        self.note(key, &note, log, now_ms);
    }

    /// Notes that a handover has been [`passed_on`] at `at_ms`, unless its target is scraped here.
    pub fn pass_on(&mut self, key: u64, log: &mut ShardLog, at_ms: i64) {
        let is_expected = |own: &Known| own.is_unassigned || own.standing == Standing::First;
        if self.targets.get(&key).is_some_and(is_expected) {
            self.give_up(key, log, at_ms);
        }
    }

    /// Gives up the handovers whose targets have not been assigned.
    #[inline]
    pub fn expire(&mut self, log: &mut ShardLog, now_ms: i64) {
        let is_due = |(_, at_ms): &mut (u64, i64)| at_ms.abs_diff(now_ms) >= UNASSIGNED_MS as u64;
        while let Some((key, at_ms)) = self.unassigned.pop_front_if(is_due) {
            let is_its = |own: &Known| own.is_unassigned && own.arrived_ms == at_ms;
            if self.targets.get(&key).is_some_and(is_its) {
                self.give_up(key, log, now_ms);
            }
        }
    }

    /// Takes the handover of a target that the node `to` owns from `until_ms` on, and first scrapes
    /// at `next_ms`. `take_handovers` returns it with its parcels.
    pub fn hand_over(
        &mut self,
        (to, scrape): (Arc<str>, Arc<Scrape>),
        (until_ms, next_ms): (i64, i64),
        log: &mut ShardLog,
        now_ms: i64,
    ) {
        let key = scrape.target.key;
        let mut leaving = Leaving {
            to,
            scrape,
            settings: None,
            due_ms: i64::MIN,
        };
        if let Some(known) = self.targets.get_mut(&key) {
            (known.gone_ms, known.usual_for) = (Some(until_ms), None);
            leaving.settings = known.seen_settings();
            known.standing = Standing::First;
        }
        if self.notes.is_some() {
            // The next owner must have the handover before it closes an interval with the target.
            let at_ms = (until_ms.max(now_ms + HANDOVER_MS) + 1).min(next_ms);
            // If it goes without a warning, that slot may have been scraped here already.
            let at_ms = at_ms.max(leaving.scrape.timestamp_ms + 1);
            self.note(key, &Note::Left { at_ms }, log, now_ms);
            leaving.scrape = passed_on(&leaving.scrape, at_ms - 1);
            leaving.due_ms = now_ms + HANDOVER_MS;
        }
        self.leaving.push(leaving);
    }

    /// Notes that a target's series are going to get staleness markers at `at_ms`. Those with
    /// timestamps of their own do only if it `ends_all`.
    pub fn remove(
        &mut self,
        (key, at_ms, ends_all): (u64, i64, bool),
        log: &mut ShardLog,
        now_ms: i64,
    ) {
        if let Some(known) = self.targets.get_mut(&key) {
            known.gone_ms = Some(i64::MAX);
        }
        self.note(key, &Note::Removed { at_ms, ends_all }, log, now_ms);
    }

    /// Notes that a target's assignment has ended without a next owner, as when all nodes stop.
    pub fn disown(&mut self, (key, interval_ms): (u64, i64), log: &mut ShardLog, now_ms: i64) {
        if let Some(known) = self.targets.get_mut(&key) {
            known.gone_ms = Some(now_ms);
            let settings = known.seen_settings();
            self.note(
                key,
                &Note::Unowned {
                    interval_ms,
                    baseline: settings.map_or(Baseline::Unknown, Baseline::Under),
                },
                log,
                now_ms,
            );
        }
    }

    /// Forgets a target that the shard no longer has.
    pub fn forget(&mut self, key: u64, log: &mut ShardLog, now_ms: i64) {
        // Its handover may have come back before its assignment has ended, and waits for the next.
        let is_back = |own: &Known| {
            own.is_unassigned && own.gone_ms.is_none() && own.standing == Standing::First
        };
        if !self.targets.get(&key).is_some_and(is_back) {
            self.give_up(key, log, now_ms);
        }
    }

    fn give_up(&mut self, key: u64, log: &mut ShardLog, now_ms: i64) {
        if self
            .targets
            .remove(&key)
            .is_none_or(|known| known.gone_ms.is_none())
        {
            self.note(key, &Note::Dropped, log, now_ms);
        }
    }

    fn note(&self, key: u64, note: &Note, log: &mut ShardLog, now_ms: i64) {
        if let Some(notes) = &self.notes {
            log.append(notes.record(key, note, now_ms), now_ms);
        }
    }

    /// For `End::leaving`: the targets whose handovers wait for parcels, each with the settings of
    /// a successful scrape that all rules have seen.
    pub fn leaving(&self) -> impl Iterator<Item = (u64, Option<u64>)> {
        let waiting = self.leaving.iter().filter(|own| own.due_ms > i64::MIN);
        waiting.map(|own| (own.scrape.target.key, own.settings))
    }

    /// Takes `Reply::parcels`. A handover that gets none keeps those that it came with.
    pub fn attach(&mut self, parcels: Vec<(u64, Option<Vec<u8>>)>) {
        let parcels = AHashMap::<u64, _>::from_iter(parcels);
        for own in &mut self.leaving {
            if let Some(bytes) = parcels.get(&own.scrape.target.key) {
                own.due_ms = i64::MIN;
                if let Some(bytes) = bytes {
                    record::attach(Arc::make_mut(&mut own.scrape), bytes);
                }
            }
        }
    }

    /// The handovers that have their parcels or can wait no longer, with their next owners.
    #[inline]
    pub fn take_handovers(&mut self, now_ms: i64) -> impl Iterator<Item = (Arc<str>, Arc<Scrape>)> {
        let is_due =
            move |own: &mut Leaving| !(now_ms + 1..=now_ms + HANDOVER_MS).contains(&own.due_ms);
        (self.leaving.extract_if(.., is_due)).map(|own| (own.to, own.scrape))
    }

    /// Whether `expire` and `take_handovers` have nothing to do.
    #[inline]
    pub fn is_at_rest(&self) -> bool {
        self.leaving.is_empty() && self.unassigned.is_empty()
    }

    /// The number of handovers that have not been taken.
    pub fn waiting(&self) -> usize {
        self.leaving.len()
    }

    /// Frees what belongs to routes that are no longer used.
    pub fn sweep(&mut self) {
        self.routes.sweep();
    }
}

impl Known {
    /// The settings of the last successful scrape, if all rules have seen it.
    fn seen_settings(&self) -> Option<u64> {
        (self.standing == Standing::Usual).then_some(self.settings)
    }

    fn thinning(&mut self, interval_ms: u64) -> &mut Thinning {
        let known = self
            .thinnings
            .iter()
            .position(|(own_ms, _)| *own_ms == interval_ms);
        let index = known.unwrap_or_else(|| {
            self.thinnings.reserve_exact(1);
            self.thinnings.push((interval_ms, Thinning::default()));
            self.thinnings.len() - 1
        });
        &mut self.thinnings[index].1
    }
}

/// A handover as its next node must get it, if this one has counted the target until `at_ms`.
pub fn passed_on(handover: &Arc<Scrape>, at_ms: i64) -> Arc<Scrape> {
    let mut handover = handover.clone();
    if let Some(Note::Arrived(bytes)) = record::attached(&handover) {
        let mut parcels = Parcel::decode_all(&bytes);
        parcels.iter_mut().for_each(|(_, own)| own.pass_on(at_ms));
        let bytes = postcard::to_stdvec(&parcels).expect("BUG: a parcel cannot be encoded");
        record::attach(Arc::make_mut(&mut handover), &bytes);
    }
    handover
}

/// `known` is given for a scrape, and not for zeros at start timestamps or for staleness markers.
fn facts(scrape: &Scrape, target: Scraped, known: Option<&mut Known>) -> Facts {
    let usual_for = known.as_ref().and_then(|own| own.usual_for);
    let standing = match known {
        _ if target.is_replica => Standing::Ignored,
        None if scrape.layout.len > 0 => Standing::Ignored,
        None => Standing::Usual,
        Some(known) => {
            let has_succeeded = known.standing == Standing::Usual || usual_for.is_some();
            let standing = match has_succeeded && known.settings != target.settings {
                true => Standing::Changed,
                false => known.standing,
            };
            if record::is_up(scrape) {
                (known.standing, known.settings) = (Standing::Usual, target.settings);
            }
            standing
        }
    };
    Facts {
        interval_ms: target.interval_ms,
        timeout_ms: target.timeout_ms,
        standing,
        is_local: target.is_local,
        settings: None,
        usual_for: usual_for.filter(|_| standing == Standing::First),
    }
}
