//! Reports the late targets to other nodes, and saves their positions with the cursor.
//!
//! A target is *late* while it is held, because its requests keep failing, or is catching up after
//! that. It keeps the cursor far behind. So a named *part* of the cursor tells the next run where
//! the other targets were. A release that ignores this part resends everything from the cursor on.
//!
//! Release 0.2.0 could defer single series, and listed their label hashes after the target's key.
//! In that case the whole target counts as late. Such parts are kept as `inherited …` until the
//! cursor has passed them, because those series must not share a request with samples that the
//! receiver has already.

use super::EndpointQueue;
use super::checkpoint::{LATE_KEYWORD, late_part_name, part};
use super::tenant::Tenant;
use crate::queue::Now;
use crate::queue::fences::targets_entry;
use crate::queue::reader::Reader;
use crate::queue::sender::DeferredSeries;
use crate::queue::stream::Stream;
use ahash::AHashMap;
use ringscrape_wal::cursor::Part;
use ringscrape_wal::scrape::Position;
use std::collections::{BTreeMap, BTreeSet};

const INHERITED: &str = "inherited ";
/// How often the cursor parts are recomputed, which visits every unacknowledged record.
const SAVE_MS: u64 = 1_000;

/// What a queue reports and saves about its late targets.
#[derive(Debug, Default)]
pub(super) struct LateTargets {
    /// The entry that names them in a list of unacknowledged tenants, and their number when the
    /// entry was built.
    entry: Option<String>,
    count: usize,
    inherited: Vec<Part>,
    due_ms: u64,
}

impl LateTargets {
    pub(super) fn entry(&self) -> Option<&str> {
        self.entry.as_deref()
    }
}

/// A parsed cursor part of a late target.
struct LatePart<'a> {
    part: &'a Part,
    /// The numbers at the end of the part's name.
    numbers: &'a str,
    target: u64,
    /// The label hashes of its series. Empty if it covers all series that no other part names.
    series: Vec<u64>,
}

impl<'a> LatePart<'a> {
    /// `prefix` is what the name has before its numbers.
    fn parse(part: &'a Part, prefix: &str) -> Option<Self> {
        let numbers = part.name.strip_prefix(prefix)?;
        let words = numbers.split(' ').skip(1);
        match &Vec::from_iter(words.flat_map(|word| u64::from_str_radix(word, 16)))[..] {
            // Release 0.2.0 used names with a 0 or a single number for other data. Skip those.
            [labels, target, series @ ..] if *labels != 0 => Some(Self {
                part,
                numbers,
                target: *target,
                series: series.into(),
            }),
            _ => None,
        }
    }
}

impl Stream {
    /// Clears the late state of targets that have caught up. Returns the position before which all
    /// other targets are acknowledged, and the oldest unacknowledged record of each late target.
    fn update_late_targets(&mut self, dispatched: Position) -> (Position, BTreeMap<u64, Position>) {
        let flow = self.flow();
        // A target is only worth naming as late if later records of other targets have been sent.
        let mut flowing = self.head(dispatched).min(flow.highest_sent());
        let mut late = BTreeMap::new();
        for (target, position) in self
            .unfenced_positions()
            .chain(self.lanes.target_positions(true))
        {
            let oldest = match target.filter(|key| flow.is_late(*key)) {
                Some(key) => late.entry(key).or_insert(position),
                None => &mut flowing,
            };
            *oldest = position.min(*oldest);
        }
        let is_behind = |key| late.get(&key).is_some_and(|oldest| *oldest < flowing);
        self.batches.flow.retain_late(is_behind);
        late.retain(|key, _| self.flow().is_late(*key));
        (flowing, late)
    }

    /// Moves the head on to where the other targets were, and leaves a lane for the late ones.
    fn restore_late(&mut self, places: &[LatePart<'_>]) {
        let start = self.range.start;
        let mut parts = places.iter().map(|place| place.part);
        let first = parts.find(|part| part.low_water <= start && start < part.highest_sent);
        let Some(head) = first.map(|part| part.highest_sent) else {
            return;
        };
        self.lanes.map_positions(|position| position.max(head));
        if let Some(reader) = &mut self.reader {
            **reader = Reader::new(head);
        }
        let mut targets = BTreeMap::new();
        for LatePart { part, target, .. } in
            places.iter().filter(|place| place.part.low_water < head)
        {
            let from = part.low_water.max(start);
            let oldest = targets.entry(*target).or_insert(from);
            *oldest = from.min(*oldest);
        }
        self.batches.flow.hold_targets(targets.keys().copied());
        self.lanes.split_targets(targets);
    }
}

/// For each target in these cursor parts, the positions from which its series are unsent.
fn unsent_series(places: &[&LatePart<'_>]) -> AHashMap<u64, DeferredSeries> {
    let mut targets = AHashMap::new();
    for place in places {
        let unsent = targets
            .entry(place.target)
            .or_insert_with(|| DeferredSeries {
                by_series: AHashMap::new(),
                others: place.part.highest_sent,
            });
        let from = place.part.low_water;
        match &place.series[..] {
            [] => unsent.others = from.min(unsent.others),
            series => unsent
                .by_series
                .extend(series.iter().map(|hash| (*hash, from))),
        }
    }
    targets
}

impl EndpointQueue {
    pub(super) fn has_late_targets(&self) -> bool {
        self.streams()
            .any(|stream| stream.flow().has_late_targets())
    }

    /// The name of the tenant's own cursor part, which is empty without tenants.
    fn tenant_part_name(&self, tenant: &Tenant) -> String {
        let tenants = self.routing.tenants.as_ref();
        tenants.map_or_else(String::new, |all| format!("{}={}", all.label, tenant.id))
    }

    /// Updates the list of late targets for other nodes' fences, and their cursor parts if due.
    pub(super) fn refresh_late_targets(&mut self, now: Now) {
        let count = |queue: &Self| {
            queue
                .streams()
                .map(|stream| stream.flow().late_targets().len())
                .sum()
        };
        let before: usize = count(self);
        let is_due =
            now.monotonic_ms >= self.late_targets.due_ms || self.is_flushing || before == 0;
        if is_due && (before > 0 || self.checkpoint.has_late()) {
            self.late_targets.due_ms = now.monotonic_ms + SAVE_MS;
            self.save_late();
        }
        // Between two saves the late targets only increase, so comparing counts detects any change.
        if before != self.late_targets.count || before != count(self) {
            let keys = BTreeSet::from_iter(
                self.streams()
                    .flat_map(|stream| stream.flow().late_targets()),
            );
            self.late_targets.entry = targets_entry(&keys);
            self.late_targets.count = count(self);
        }
    }

    fn save_late(&mut self) {
        let mut parts = Vec::new();
        for index in 0..self.tenants.len() {
            let owner = self.tenant_part_name(&self.tenants[index]);
            let streams = self.tenants[index].streams.iter_mut().enumerate();
            for (number, stream) in streams.filter(|(_, stream)| stream.flow().has_late_targets()) {
                let (flowing, late) = stream.update_late_targets(self.dispatcher.head);
                for (target, oldest) in late {
                    parts.push(part(
                        late_part_name(&owner, number, target),
                        (oldest, flowing),
                    ));
                }
            }
        }
        let (low_water, _) = self.cursor();
        let is_needed = |old: &Part| !parts.is_empty() && low_water < old.highest_sent;
        self.late_targets.inherited.retain(is_needed);
        parts.extend_from_slice(&self.late_targets.inherited);
        self.checkpoint.set_late(parts);
    }

    /// Gives each stream the late targets that the `parts` have in its range.
    pub(super) fn restore_late(&mut self, parts: &[Part]) {
        self.late_targets = LateTargets::default();
        for index in 0..self.tenants.len() {
            let owner = self.tenant_part_name(&self.tenants[index]);
            let [mut late, mut inherited] = [LATE_KEYWORD, INHERITED].map(|word| {
                let prefix = format!("{owner} {word}");
                let places = parts
                    .iter()
                    .map(|part| LatePart::parse(part, prefix.trim_start()));
                Vec::from_iter(places.flatten())
            });
            for stream in &mut self.tenants[index].streams {
                let is_own = |place: &mut LatePart<'_>| place.part.low_water < stream.range.end;
                let late = Vec::from_iter(late.extract_if(.., is_own));
                let inherited = Vec::from_iter(inherited.extract_if(.., is_own));
                stream.restore_late(&late);
                let with_series = late.iter().filter(|place| !place.series.is_empty());
                let targets = BTreeSet::from_iter(with_series.map(|place| place.target));
                let old = late.iter().filter(|place| targets.contains(&place.target));
                let old = Vec::from_iter(old.chain(&inherited));
                stream.batches.flow.inherit_deferred(unsent_series(&old));
                self.late_targets.inherited.extend(old.iter().map(|place| {
                    Part {
                        name: format!("{owner} {INHERITED}{}", place.numbers)
                            .trim_start()
                            .into(),
                        ..*place.part
                    }
                }));
            }
        }
    }
}
