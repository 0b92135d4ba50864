//! Names the late targets to other nodes, and saves their positions with the cursor.
//!
//! A target that is held or catching up keeps the cursor far behind. Its part tells the next run
//! where the other targets were. A release that ignores it sends all from the cursor on again.
//!
//! Release 0.2.0 could defer single series, and listed their label hashes after the target's key.
//! Their whole target is late then. The parts are kept as `inherited …` until the cursor has passed
//! them, because those series must not share a request with samples that the receiver has already.

use super::EndpointQueue;
use super::saved::{LATE, late_name, part};
use super::tenant::Tenant;
use crate::queue::Now;
use crate::queue::fences::targets_entry;
use crate::queue::reader::Reader;
use crate::queue::sender::Unsent;
use crate::queue::stream::Stream;
use ahash::AHashMap;
use ringscrape_wal::cursor::Part;
use ringscrape_wal::scrape::Position;
use std::collections::{BTreeMap, BTreeSet};

const INHERITED: &str = "inherited ";
/// How often the parts are worked out, which takes a look at each unacknowledged record.
const SAVE_MS: u64 = 1_000;

/// What a queue tells of its late targets.
#[derive(Debug, Default)]
pub(super) struct Late {
    /// Their entry in what is lacking, and how many the streams had when that was made.
    entry: Option<String>,
    count: usize,
    inherited: Vec<Part>,
    due_ms: u64,
}

impl Late {
    pub(super) fn entry(&self) -> Option<&str> {
        self.entry.as_deref()
    }
}

/// The part of a late target, as it was saved.
struct Place<'a> {
    part: &'a Part,
    /// The end of the part's name.
    numbers: &'a str,
    target: u64,
    /// The label hashes of its series. There are none if it is for all that are in no other part.
    series: Vec<u64>,
}

impl<'a> Place<'a> {
    /// `prefix` is what the name has before its numbers.
    fn parse(part: &'a Part, prefix: &str) -> Option<Self> {
        let numbers = part.name.strip_prefix(prefix)?;
        let words = numbers.split(' ').skip(1);
        match &Vec::from_iter(words.flat_map(|word| u64::from_str_radix(word, 16)))[..] {
            // With a 0 or a single number, release 0.2.0 has noted metrics and counts.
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
    /// Lets the targets flow again that have caught up. Returns the position before which all but
    /// the late ones are acknowledged, and the oldest unacknowledged record of each of those.
    fn review_late(&mut self, dealt: Position) -> (Position, BTreeMap<u64, Position>) {
        let flow = self.sending();
        // Nothing is saved by naming what has not been overtaken.
        let mut flowing = self.head(dealt).min(flow.highest_sent());
        let mut late = BTreeMap::new();
        for (target, position) in self.unfenced_places().chain(self.lanes.places(true)) {
            let oldest = match target.filter(|key| flow.is_late(*key)) {
                Some(key) => late.entry(key).or_insert(position),
                None => &mut flowing,
            };
            *oldest = position.min(*oldest);
        }
        let is_behind = |key| late.get(&key).is_some_and(|oldest| *oldest < flowing);
        self.batches.closed.retain_late(is_behind);
        late.retain(|key, _| self.sending().is_late(*key));
        (flowing, late)
    }

    /// Moves the head on to where the other targets were, and leaves a lane for the late ones.
    fn restore_late(&mut self, places: &[Place<'_>]) {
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
        for Place { part, target, .. } in places.iter().filter(|it| it.part.low_water < head) {
            let from = part.low_water.max(start);
            let oldest = targets.entry(*target).or_insert(from);
            *oldest = from.min(*oldest);
        }
        self.batches.closed.hold(targets.keys().copied());
        self.lanes.split_targets(targets);
    }
}

/// For each target with such `places`, which of its series are unsent from where on.
fn unsent_series(places: &[&Place<'_>]) -> AHashMap<u64, Unsent> {
    let mut targets = AHashMap::new();
    for place in places {
        let unsent = targets.entry(place.target).or_insert_with(|| Unsent {
            named: AHashMap::new(),
            others: place.part.highest_sent,
        });
        let from = place.part.low_water;
        match &place.series[..] {
            [] => unsent.others = from.min(unsent.others),
            series => unsent.named.extend(series.iter().map(|hash| (*hash, from))),
        }
    }
    targets
}

impl EndpointQueue {
    pub(super) fn has_late(&self) -> bool {
        self.streams().any(|stream| stream.sending().has_late())
    }

    /// The name of the tenant's own part, which is empty without tenants.
    fn owner(&self, tenant: &Tenant) -> String {
        let tenants = self.routing.tenants.as_ref();
        tenants.map_or_else(String::new, |all| format!("{}={}", all.label, tenant.id))
    }

    /// Lists the late targets for fences, and works out their parts if that is due.
    pub(super) fn note_late(&mut self, now: Now) {
        let count = |queue: &Self| queue.streams().map(|it| it.sending().late().len()).sum();
        let before: usize = count(self);
        let is_due = now.monotonic_ms >= self.late.due_ms || self.is_flushing || before == 0;
        if is_due && (before > 0 || self.saved.has_late()) {
            self.late.due_ms = now.monotonic_ms + SAVE_MS;
            self.save_late();
        }
        // Between two saves they only become more.
        if before != self.late.count || before != count(self) {
            let keys = BTreeSet::from_iter(self.streams().flat_map(|it| it.sending().late()));
            self.late.entry = targets_entry(&keys);
            self.late.count = count(self);
        }
    }

    fn save_late(&mut self) {
        let mut parts = Vec::new();
        for index in 0..self.tenants.len() {
            let owner = self.owner(&self.tenants[index]);
            let streams = self.tenants[index].streams.iter_mut().enumerate();
            for (number, stream) in streams.filter(|(_, stream)| stream.sending().has_late()) {
                let (flowing, late) = stream.review_late(self.dealer.head);
                for (target, oldest) in late {
                    parts.push(part(late_name(&owner, number, target), (oldest, flowing)));
                }
            }
        }
        let (low_water, _) = self.cursor();
        let is_needed = |old: &Part| !parts.is_empty() && low_water < old.highest_sent;
        self.late.inherited.retain(is_needed);
        parts.extend_from_slice(&self.late.inherited);
        self.saved.set_late(parts);
    }

    /// Gives each stream the late targets that the `parts` have in its range.
    pub(super) fn restore_late(&mut self, parts: &[Part]) {
        self.late = Late::default();
        for index in 0..self.tenants.len() {
            let owner = self.owner(&self.tenants[index]);
            let [mut late, mut inherited] = [LATE, INHERITED].map(|word| {
                let prefix = format!("{owner} {word}");
                let places = parts.iter().map(|it| Place::parse(it, prefix.trim_start()));
                Vec::from_iter(places.flatten())
            });
            for stream in &mut self.tenants[index].streams {
                let is_own = |place: &mut Place<'_>| place.part.low_water < stream.range.end;
                let late = Vec::from_iter(late.extract_if(.., is_own));
                let inherited = Vec::from_iter(inherited.extract_if(.., is_own));
                stream.restore_late(&late);
                let with_series = late.iter().filter(|place| !place.series.is_empty());
                let targets = BTreeSet::from_iter(with_series.map(|place| place.target));
                let old = late.iter().filter(|place| targets.contains(&place.target));
                let old = Vec::from_iter(old.chain(&inherited));
                stream.batches.closed.inherit(unsent_series(&old));
                self.late.inherited.extend(old.iter().map(|place| {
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
