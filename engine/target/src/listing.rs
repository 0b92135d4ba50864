//! Keeps the outcome of relabelling each discovered target of a job, in the order of discovery, and
//! finds out what an update changes.
//!
//! Discovery reports all groups again whenever one changes, but unchanged groups and chunks of
//! objects are the same `Arc`s. So the outcomes are kept in parts, one for each of these. An update
//! looks only into the parts that are new, and relabels only those of their targets that were in no
//! part that has gone.

use crate::objects::Chunk;
use crate::outcome::{LargeTarget, Outcome, Outcomes};
use crate::relabeller::{BuildOptions, Relabeller};
use crate::settings::{Settings, SettingsChange};
use crate::size::JobCapacity;
use crate::{CompactTarget, Discovered, TargetGroup, parallel};
use ahash::{AHashMap, AHashSet};
use ringscrape_config::ScrapeConfig;
use ringscrape_model::labels::Labels;
use std::sync::Arc;

/// A larger group is split into parts, so that several threads can relabel it.
const PART_TARGETS_MAX: usize = 256;
/// Another thread is started only for at least this many items.
const ITEMS_PER_THREAD_MIN: usize = 2_000;

/// The outcomes of all discovered targets of a job. It is immutable.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    /// `None` before the first update.
    settings: Option<Settings>,
    groups: Vec<Arc<TargetGroup>>,
    parts: Vec<Part>,
    /// The large targets (see `size`) that fit into the job's capacity.
    admitted_large: AHashMap<Discovered, Outcome>,
    pub(crate) dropped_count: u64,
    pub(crate) failed_count: u64,
}

/// Some consecutive targets or objects, with one outcome for each.
#[derive(Debug, Clone)]
pub(crate) struct Part {
    pub(crate) input: PartInput,
    pub(crate) outcomes: Outcomes,
    pub(crate) dropped: u32,
    pub(crate) failed: u32,
    pub(crate) has_large: bool,
}

#[derive(Clone)]
pub(crate) enum PartInput {
    /// The targets of a group from this position on.
    Listed(Arc<TargetGroup>, u32),
    Objects(Chunk),
}

/// Identifies a target or an object, whichever part it is in.
#[derive(PartialEq, Eq, Hash)]
enum Item<'a> {
    /// The target's own labels and those of its group.
    Listed(&'a Labels, &'a Labels),
    /// The object's address. Objects are immutable.
    Object(usize),
}

/// The targets that an update removes and adds. They may have equal keys.
#[derive(Debug, Default)]
pub(crate) struct Delta {
    pub(crate) removed: Vec<Arc<CompactTarget>>,
    pub(crate) added: Vec<Arc<CompactTarget>>,
    /// The number of targets and objects that were relabelled.
    pub(crate) relabelled: usize,
}

/// A part whose outcomes have to be found.
struct PendingPart<'a> {
    /// Its position among all parts.
    position: usize,
    input: PartInput,
    /// Each item's outcome in the previous listing. May be empty if none has one.
    previous_outcomes: Vec<Option<&'a Outcome>>,
}

impl PartInput {
    fn all_of(group: &Arc<TargetGroup>) -> impl Iterator<Item = Self> {
        let starts = (0..group.targets.len() as u32).step_by(PART_TARGETS_MAX);
        let chunks = group.objects.iter().flat_map(|list| &list.chunks);
        let listed = starts.map(|start| Self::Listed(group.clone(), start));
        listed.chain(chunks.cloned().map(Self::Objects))
    }

    fn id(&self) -> (usize, u32) {
        match self {
            Self::Listed(group, start) => (Arc::as_ptr(group).addr(), *start),
            Self::Objects(chunk) => (Arc::as_ptr(chunk).addr(), 0),
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::Listed(group, start) => {
                PART_TARGETS_MAX.min(group.targets.len() - *start as usize)
            }
            Self::Objects(chunk) => chunk.len(),
        }
    }

    fn item(&self, index: usize) -> Item<'_> {
        match self {
            Self::Listed(group, start) => {
                Item::Listed(&group.targets[*start as usize + index], &group.labels)
            }
            Self::Objects(chunk) => Item::Object(Arc::as_ptr(&chunk[index]).addr()),
        }
    }

    /// The number of targets that an item has before relabelling.
    pub(crate) fn target_count(&self, index: usize) -> usize {
        match self {
            Self::Listed(..) => 1,
            Self::Objects(chunk) => chunk[index].target_count(),
        }
    }

    /// The `nth` target of an item.
    pub(crate) fn discovered(&self, index: usize, nth: usize) -> Discovered {
        match self {
            Self::Listed(group, start) => {
                Discovered::of_group(&group.targets[*start as usize + index], &group.labels)
            }
            Self::Objects(chunk) => Discovered::of_object(&chunk[index], nth),
        }
    }

    fn relabel(&self, index: usize, relabeller: &mut Relabeller<'_>) -> Outcome {
        match self {
            Self::Listed(..) => relabeller.target(&self.discovered(index, 0)),
            Self::Objects(chunk) => relabeller.object(&chunk[index]),
        }
    }
}

impl std::fmt::Debug for PartInput {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{} items", self.len())
    }
}

impl<'a> PendingPart<'a> {
    fn previous_outcomes(&self, index: usize) -> Option<&'a Outcome> {
        self.previous_outcomes.get(index).copied().flatten()
    }

    fn finish(&self, difference: SettingsChange, relabeller: &mut Relabeller<'_>) -> Part {
        let outcome = |index| match self.previous_outcomes(index) {
            None => self.input.relabel(index, relabeller),
            Some(before) if difference == SettingsChange::None => before.clone(),
            Some(before) if difference == SettingsChange::Scraping => {
                relabeller.with_current_settings(before)
            }
            Some(before) => match self.input.relabel(index, relabeller) {
                fresh if difference == SettingsChange::Rules && fresh.is_equivalent(before) => {
                    before.clone()
                }
                fresh => fresh,
            },
        };
        let outcomes = Outcomes::from_fn(self.input.len(), outcome);
        let mut dropped = 0;
        let mut failed = 0;
        let mut has_large = false;
        for (index, outcome) in outcomes.iter().enumerate() {
            dropped += (self.input.target_count(index) - outcome.kept_indices().count()) as u32;
            for outcome in outcome.as_slice() {
                failed += u32::from(matches!(outcome, Outcome::Failed(_)));
                has_large |= matches!(outcome, Outcome::LargeTarget(_));
            }
        }
        Part {
            input: self.input.clone(),
            outcomes,
            dropped,
            failed,
            has_large,
        }
    }
}

impl Delta {
    fn remove(&mut self, outcome: &Outcome) {
        self.removed.extend(outcome.targets().cloned());
    }

    fn add(&mut self, outcome: &Outcome) {
        self.added.extend(outcome.targets().cloned());
    }
}

impl Listing {
    /// The job's settings without its discovery sources.
    pub(crate) fn config(&self) -> Option<&Arc<ScrapeConfig>> {
        self.settings.as_ref().map(|settings| &settings.config)
    }

    /// Whether the outcomes are valid for these settings.
    pub(crate) fn is_valid_for(&self, given: &Arc<ScrapeConfig>) -> bool {
        self.settings
            .as_ref()
            .is_some_and(|settings| settings.are_valid_for(given))
    }

    /// Whether the listing was built from exactly these `Arc`s of groups, with these options.
    pub(crate) fn is_built_from(&self, options: BuildOptions, groups: &[Arc<TargetGroup>]) -> bool {
        self.settings
            .as_ref()
            .is_some_and(|settings| settings.options == options)
            && self
                .groups
                .iter()
                .map(Arc::as_ptr)
                .eq(groups.iter().map(Arc::as_ptr))
    }

    /// The listing of `groups` under these settings, and how its targets differ from this one's.
    pub(crate) fn updated(
        &self,
        given: &Arc<ScrapeConfig>,
        options: BuildOptions,
        groups: &[Arc<TargetGroup>],
        threads: usize,
    ) -> (Self, Delta) {
        let (settings, difference) = Settings::after(self.settings.as_ref(), given, options);
        let mut delta = Delta::default();
        let (mut parts, pending) = self.match_parts(groups, difference, &mut delta);
        let mut built = 0;
        for pending in &pending {
            let all = pending.input.len();
            let known = pending.previous_outcomes.iter().flatten().count();
            let (changed, relabelled) = match difference {
                SettingsChange::None => (all - known, all - known),
                SettingsChange::Scraping => (all, all - known),
                SettingsChange::Rules | SettingsChange::Other => (all, all),
            };
            built += changed;
            delta.relabelled += relabelled;
        }
        let finished = parallel::map(
            &pending,
            threads.min(built / ITEMS_PER_THREAD_MIN),
            || settings.relabeller(),
            |relabeller, pending| pending.finish(difference, relabeller),
        );
        for (pending, part) in pending.into_iter().zip(finished) {
            for (index, outcome) in part.outcomes.iter().enumerate() {
                let before = pending
                    .previous_outcomes(index)
                    .unwrap_or(&Outcome::Dropped);
                if !outcome.is_clone_of(before) {
                    delta.remove(before);
                    delta.add(outcome);
                }
            }
            parts[pending.position] = Some(part);
        }
        // Unlike `flatten`, this reuses the vector's memory.
        let parts: Vec<Part> = parts.into_iter().map_while(|part| part).collect();
        let mut listing = Self {
            dropped_count: parts.iter().map(|part| u64::from(part.dropped)).sum(),
            failed_count: parts.iter().map(|part| u64::from(part.failed)).sum(),
            settings: None,
            groups: groups.to_vec(),
            parts,
            admitted_large: AHashMap::new(),
        };
        let known = (difference == SettingsChange::None).then_some(&self.admitted_large);
        listing.admit_large(&settings, known, &mut delta);
        for (discovered, outcome) in &self.admitted_large {
            let stays = listing.admitted_large.get(discovered);
            if !stays.is_some_and(|stays| stays.is_clone_of(outcome)) {
                delta.remove(outcome);
            }
        }
        listing.settings = Some(settings);
        (listing, delta)
    }

    /// Splits `groups` into parts, and pairs their items with this listing's. Returns all parts,
    /// with `None` in place of the pending ones. Adds the targets that have gone to `delta`.
    fn match_parts(
        &self,
        groups: &[Arc<TargetGroup>],
        difference: SettingsChange,
        delta: &mut Delta,
    ) -> (Vec<Option<Part>>, Vec<PendingPart<'_>>) {
        let positions = self.parts.iter().enumerate();
        let mut by_id = AHashMap::from_iter(positions.map(|(at, part)| (part.input.id(), at)));
        let mut has_gone = vec![true; self.parts.len()];
        let mut parts = Vec::new();
        let mut pending = Vec::new();
        for input in groups.iter().flat_map(PartInput::all_of) {
            let known = by_id.remove(&input.id()).map(|at| {
                has_gone[at] = false;
                &self.parts[at]
            });
            let stays = known.filter(|_| difference == SettingsChange::None);
            if stays.is_none() {
                let before = known.iter().flat_map(|part| part.outcomes.iter().map(Some));
                pending.push(PendingPart {
                    position: parts.len(),
                    input,
                    previous_outcomes: before.collect(),
                });
            }
            parts.push(stays.cloned());
        }
        drop(by_id);
        let gone = self.parts.iter().zip(has_gone);
        let gone = Vec::from_iter(gone.filter_map(|(part, has_gone)| has_gone.then_some(part)));
        match_items(&gone, &mut pending, delta);
        parts.shrink_to_fit();
        (parts, pending)
    }

    /// Builds the large targets (see `size`) that fit into the job's capacity, in the order in
    /// which they are listed.
    fn admit_large(
        &mut self,
        settings: &Settings,
        known: Option<&AHashMap<Discovered, Outcome>>,
        delta: &mut Delta,
    ) {
        let mut capacity = JobCapacity::new(&settings.config);
        let mut keys = AHashSet::new();
        let parts = self.parts.iter().filter(|part| part.has_large);
        for outcome in parts.flat_map(Part::each) {
            let Outcome::LargeTarget(large) = outcome else {
                continue;
            };
            if keys.contains(&large.common_key) {
                continue;
            } else if capacity.reserve(large.added_bytes).is_err() {
                self.failed_count += 1;
                continue;
            }
            keys.insert(large.common_key);
            let known = known.and_then(|known| known.get(&large.discovered));
            let outcome = known.cloned().unwrap_or_else(|| {
                let outcome = settings.relabeller().large_target(&large.discovered);
                delta.add(&outcome);
                outcome
            });
            self.admitted_large
                .insert(large.discovered.clone(), outcome);
        }
    }

    /// The outcome of a large target, if it fits into the job's capacity.
    pub(crate) fn admitted(&self, large: &LargeTarget) -> Option<&Outcome> {
        self.admitted_large.get(&large.discovered)
    }

    pub(crate) fn parts(&self) -> &[Part] {
        &self.parts
    }

    /// The large targets that fit into the job's capacity. The parts do not hold them.
    pub(crate) fn large_targets(&self) -> impl Iterator<Item = &Arc<CompactTarget>> {
        self.admitted_large.values().flat_map(Outcome::targets)
    }

    /// All valid targets in order, duplicates included.
    pub(crate) fn targets(&self) -> impl Iterator<Item = &Arc<CompactTarget>> {
        let each = self.parts.iter().flat_map(Part::each);
        let mut seen = AHashSet::new();
        let each = each.filter_map(move |outcome| match outcome {
            // A large target that is listed twice is built only once.
            Outcome::LargeTarget(large) => self
                .admitted(large)
                .filter(|_| seen.insert(large.common_key)),
            other => Some(other),
        });
        each.flat_map(Outcome::targets)
    }

    /// Each group, with the parts of its listed targets and those of its objects.
    pub(crate) fn by_group(&self) -> impl Iterator<Item = (&TargetGroup, &[Part], &[Part])> {
        let mut rest = &self.parts[..];
        self.groups.iter().map(move |group| {
            let (listed, objects);
            (listed, rest) = rest.split_at(group.targets.len().div_ceil(PART_TARGETS_MAX));
            let chunks = group.objects.as_ref().map_or(0, |list| list.chunks.len());
            (objects, rest) = rest.split_at(chunks);
            (&**group, listed, objects)
        })
    }
}

impl Part {
    /// One outcome for each replica of a target that was not dropped.
    pub(crate) fn each(&self) -> impl Iterator<Item = &Outcome> {
        self.outcomes.iter().flat_map(Outcome::as_slice)
    }
}

/// Gives the items of new parts the outcomes that they had in the parts that have `gone`. Adds the
/// targets of the remaining outcomes to `delta`.
fn match_items<'a>(gone: &[&'a Part], pending: &mut [PendingPart<'a>], delta: &mut Delta) {
    let count = gone.iter().map(|part| part.outcomes.len()).sum();
    if count == 0 {
        return;
    }
    let items = || {
        gone.iter().flat_map(|part| {
            let outcomes = part.outcomes.iter().enumerate();
            outcomes.map(|(index, outcome)| (part.input.item(index), outcome))
        })
    };
    let mut by_item = AHashMap::with_capacity(count);
    for (item, outcome) in items() {
        // The same target may be listed twice.
        if let Some(twin) = by_item.insert(item, outcome) {
            delta.remove(twin);
        }
    }
    for PendingPart {
        input,
        previous_outcomes: before,
        ..
    } in pending
        .iter_mut()
        .filter(|pending| pending.previous_outcomes.is_empty())
    {
        before.extend((0..input.len()).map(|index| by_item.remove(&input.item(index))));
    }
    by_item
        .into_values()
        .for_each(|outcome| delta.remove(outcome));
}
