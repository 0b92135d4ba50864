//! Leaves out the series that belong to the other URLs of a `remote_write` entry with `urls`.
//!
//! A series' *key* is the sum of the hashes of the labels by which series are divided, so it does
//! not matter whether a label comes from the target. Each URL scores the key, and the highest
//! scores win (rendezvous hashing). The hashes must never change, because all nodes have to agree.
//!
//! A record's route names the URLs that compete for it, and their `Division`. So all of them divide
//! a backlog in the same way, whatever the configuration changes and however far each has got. If
//! the labels that it was divided by can no longer be computed, each URL sends the whole record.
//!
//! An endpoint that has taken over another's backlog sends that endpoint's share too, and skips
//! what either had acknowledged.

use super::TargetLabels;
use super::generations::GenerationalCache;
use super::wire::get_label;
use ringscrape_model::division::SeriesDivision;
use ringscrape_model::routing::split_member;
use ringscrape_model::settings::EndpointConfig;
use ringscrape_wal::cursor::parse_acknowledged;
use ringscrape_wal::definition::{Block, BlockEntry, BlockLabels, Hole, Id, Prefer, Route, Target};
use ringscrape_wal::scrape::Position;
use std::ops::Range;
use std::sync::{Arc, Weak};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Approximate size limits of the two caches.
const KEYS_BYTES_MAX: usize = 64 << 20;
const SHARES_BYTES_MAX: usize = 256 << 20;

/// A block's id, and the shape of the targets for which it was relabelled.
type RelabelledKey = (Id, u32);

/// Decides which series of a record an endpoint sends.
#[derive(Debug, Default, Hash)]
struct Assignment {
    /// `None` if the record is not divided.
    division: Option<SeriesDivision>,
    /// The hashes of the URLs that compete.
    urls: Vec<u64>,
    /// The URLs whose shares this endpoint sends, its own first, each with whether its share of the
    /// record is still unacknowledged.
    own_urls: Vec<(u64, bool)>,
}

/// The keys of a relabelled block's series, without what the target's labels add.
#[derive(Debug)]
struct SeriesKeys {
    /// For each series that the rules keep, the sum of its own labels' hashes and an index into
    /// `holes`. There is only one entry if all are equal.
    series: Box<[(u64, u32)]>,
    /// The distinct sets of target labels that are part of a key.
    holes: Vec<Vec<u16>>,
    /// The series that the rules drop, ascending.
    dropped: Box<[u32]>,
}

/// A block with only this URL's series, and the target for which it was made if it depends on the
/// target.
type FilteredBlock = (Arc<Block>, Option<Weak<Target>>);

/// Filters out the series that belong to an endpoint's other URLs.
#[derive(Debug)]
pub(crate) struct Spreader {
    endpoint: EndpointConfig,
    /// The endpoint's identity, followed by its former ones, and how far each is acknowledged.
    identities: Vec<(String, Position)>,
    /// The route for which `assignment` was made, and how many identities had acknowledged its
    /// record.
    prepared_for: Option<(Id, usize)>,
    assignment: Assignment,
    /// The hash of `Assignment::division`.
    division: u64,
    keys: GenerationalCache<(RelabelledKey, u64), Arc<SeriesKeys>>,
    shares: GenerationalCache<(RelabelledKey, Option<u64>), FilteredBlock>,
}

impl Spreader {
    /// Returns `None` unless the endpoint is one of several URLs, or `former` shows that it has
    /// taken over a backlog.
    pub(crate) fn new(endpoint: &EndpointConfig, former: &[Box<str>]) -> Option<Self> {
        let has_taken_over = former
            .iter()
            .any(|identity| parse_acknowledged(identity).is_some());
        (has_taken_over || endpoint.routing.spread.is_some()).then(|| {
            let mut spreader = Self {
                endpoint: endpoint.clone(),
                identities: Vec::new(),
                prepared_for: None,
                assignment: Assignment::configured(endpoint, true),
                division: 0,
                keys: GenerationalCache::new(KEYS_BYTES_MAX),
                shares: GenerationalCache::new(SHARES_BYTES_MAX),
            };
            spreader.set_former_identities(endpoint, former);
            spreader
        })
    }

    /// Takes the endpoint's settings, and its entries of `CursorSet::inherited_entries`.
    pub(crate) fn set_former_identities(&mut self, endpoint: &EndpointConfig, former: &[Box<str>]) {
        let ahead = Vec::from_iter(
            former
                .iter()
                .filter_map(|identity| parse_acknowledged(identity)),
        );
        let with_position = |identity: &str| {
            let until = ahead.iter().find(|(name, _)| *name == identity);
            (
                identity.to_owned(),
                until.map_or_else(Position::default, |entry| entry.1),
            )
        };
        let all =
            std::iter::once(&*endpoint.identity).chain(former.iter().map(|identity| &**identity));
        self.identities = all.map(with_position).collect();
        if self.endpoint != *endpoint {
            self.endpoint = endpoint.clone();
        }
        self.prepared_for = None;
    }

    /// How many identities have acknowledged the record at `position`. Records of one route for
    /// which this is equal are divided alike.
    pub(crate) fn acknowledged_count(&self, position: Position) -> usize {
        let all = self.identities.iter();
        all.filter(|(_, until)| position < *until).count()
    }

    /// Prepares for the record at `position`, which was written for the endpoints in `route`.
    pub(crate) fn prepare_for(&mut self, route: &Route, position: Position) {
        let prepared_for = Some((route.id, self.acknowledged_count(position)));
        if std::mem::replace(&mut self.prepared_for, prepared_for) == prepared_for {
            return;
        }
        let is_named = |entry: &&(String, Position)| route.identities().any(|to| **to == *entry.0);
        let named = self.identities.iter().filter(is_named);
        let own_urls =
            Vec::from_iter(named.map(|(identity, until)| (&**identity, position >= *until)));
        self.assignment = match own_urls.first() {
            Some((own, _)) => {
                let stated = |(name, _)| SeriesDivision::in_route(&route.endpoints, name);
                let division = split_member(own).and_then(stated);
                let division = division.or_else(|| SeriesDivision::of(&self.endpoint));
                let division =
                    division.filter(|division| division.is_reproducible_by(&self.endpoint));
                Assignment::among(&own_urls, &route.endpoints, division)
            }
            // The record is sent because of `start_at: oldest`, or is imported.
            None => Assignment::configured(&self.endpoint, position >= self.identities[0].1),
        };
        self.division = hasher().hash_one(&self.assignment.division);
    }

    /// Returns the relabelled `block` without the series of other URLs. A changed one has a new id.
    pub(crate) fn share(
        &mut self,
        block: Arc<Block>,
        shape: u32,
        target: &TargetLabels,
        source: Option<&Weak<Target>>,
    ) -> Arc<Block> {
        let keys = self.keys(&block, shape, target);
        let sum = |holes: &Vec<u16>| {
            let labels = holes.iter().filter_map(|hole| target.get(*hole));
            labels.map(hash).fold(0, u64::wrapping_add)
        };
        let (sums, variant) = match &*keys.series {
            [] => return block,
            [(own, _)]
                if self
                    .assignment
                    .is_assigned(own.wrapping_add(sum(&keys.holes[0]))) =>
            {
                return block;
            }
            [_] => (Vec::new(), None),
            _ => {
                let sums = Vec::from_iter(keys.holes.iter().map(sum));
                let variant = hasher().hash_one((&sums, &self.assignment));
                (sums, Some(variant))
            }
        };
        let cached = ((block.id, shape), variant);
        if let Some((share, _)) = self.shares.get(&cached) {
            return share;
        }
        let mut series = keys.series.iter().filter(|_| variant.is_some());
        let is_assigned = |(own_sum, holes): &(u64, u32)| {
            self.assignment
                .is_assigned(own_sum.wrapping_add(sums[*holes as usize]))
        };
        let share = filter_block(&block.labels.get(), || {
            series.next().is_some_and(is_assigned)
        });
        if block.labels.is_compressed() {
            share.labels.compress(Prefer::Speed);
        }
        let source = source.filter(|_| variant.is_some()).cloned();
        let bytes = size_of::<Block>() + share.labels.memory_bytes();
        self.shares.insert(cached, (share.clone(), source), bytes);
        share
    }

    /// How many of the relabelled `block`'s series in `range` the rules have dropped.
    pub(crate) fn dropped_by_rules(
        &mut self,
        block: &Block,
        shape: u32,
        target: &TargetLabels,
        range: Range<u32>,
    ) -> u32 {
        let keys = self.keys(block, shape, target);
        let before = |end: u32| keys.dropped.partition_point(|index| *index < end);
        (before(range.end) - before(range.start)) as u32
    }

    fn keys(&mut self, block: &Block, shape: u32, target: &TargetLabels) -> Arc<SeriesKeys> {
        let cached = ((block.id, shape), self.division);
        self.keys.get(&cached).unwrap_or_else(|| {
            let division = self.assignment.division.as_ref();
            let counts =
                |name: &str| division.is_some_and(|division| division.is_deciding_label(name));
            let keys = Arc::new(SeriesKeys::new(&block.labels.get(), target, &counts));
            let bytes = 128 + size_of_val(&*keys.series) + size_of_val(&*keys.dropped);
            self.keys.insert(cached, keys.clone(), bytes);
            keys
        })
    }

    /// Keeps what is cached for the blocks that `lives` accepts and for targets that still exist.
    pub(crate) fn retain(&mut self, lives: &dyn Fn(&RelabelledKey) -> bool) {
        self.keys.retain(&|(key, _), _| lives(key));
        self.shares.retain(&|(key, _), (share, source)| {
            if share.labels.is_compressed() {
                share.labels.compress(Prefer::Size);
            }
            lives(key)
                && source
                    .as_ref()
                    .is_none_or(|target| target.strong_count() > 0)
        });
    }

    pub(crate) fn has_grown(&self) -> bool {
        self.keys.has_grown() || self.shares.has_grown()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.keys.cost() + self.shares.cost()
    }
}

/// Whether a series with these final labels goes to `endpoint` rather than only to other URLs.
pub fn is_series_for<'a>(
    endpoint: &EndpointConfig,
    labels: impl Iterator<Item = (&'a str, &'a str)>,
) -> bool {
    SeriesDivision::of(endpoint).is_none_or(|division| {
        let counting = labels.filter(|(name, _)| division.is_deciding_label(name));
        let key = counting.map(hash).fold(0, u64::wrapping_add);
        Assignment::configured(endpoint, true).is_assigned(key)
    })
}

fn hasher() -> ahash::RandomState {
    ahash::RandomState::with_seeds(1, 2, 3, 4)
}

impl Assignment {
    /// The assignment that the endpoint's current settings describe.
    fn configured(endpoint: &EndpointConfig, is_due: bool) -> Self {
        let spread = endpoint.routing.spread.as_ref();
        let members = spread.map_or(&[][..], |spread| &spread.members);
        Self::among(
            &[(&endpoint.identity, is_due)],
            members,
            SeriesDivision::of(endpoint),
        )
    }

    /// The assignment among those identities in `all` that belong to the same `remote_write` entry
    /// as the first of `own_urls`. An identity from the time when the entry had a single `url` has
    /// no competitors.
    fn among(
        own_urls: &[(&str, bool)],
        all: &[impl AsRef<str>],
        division: Option<SeriesDivision>,
    ) -> Self {
        let Some((entry, _)) = split_member(own_urls[0].0) else {
            return Self {
                own_urls: vec![(0, own_urls[0].1)],
                ..Self::default()
            };
        };
        let url = |identity: &str| {
            let (name, url) = split_member(identity)?;
            (name == entry).then(|| xxh3_64(url.as_bytes()))
        };
        let duty = |(identity, is_due): &(&str, bool)| Some((url(identity)?, *is_due));
        Self {
            division,
            urls: all
                .iter()
                .filter_map(|identity| url(identity.as_ref()))
                .collect(),
            own_urls: own_urls.iter().filter_map(duty).collect(),
        }
    }

    fn is_assigned(&self, key: u64) -> bool {
        let Some(division) = &self.division else {
            return self.own_urls.iter().any(|(_, is_due)| *is_due);
        };
        let score = |url: u64| xxh3_64_with_seed(&key.to_le_bytes(), url);
        let gets = |(url, _): &&(u64, bool)| {
            let own = score(*url);
            let better = self.urls.iter().filter(|other| score(**other) > own);
            better.count() < division.copies as usize
        };
        // With several copies, a series can be in several of these shares. The first decides, as
        // the receiver may have the series already.
        self.own_urls
            .iter()
            .find(gets)
            .is_some_and(|(_, is_due)| *is_due)
    }
}

impl SeriesKeys {
    fn new(block: &BlockLabels, target: &TargetLabels, counts: &dyn Fn(&str) -> bool) -> Self {
        let mut series = Vec::new();
        let mut sets = Vec::<Vec<u16>>::new();
        let mut dropped = Vec::new();
        let is_counting = |hole: &u16| target.get(*hole).is_some_and(|label| counts(label.0));
        let counting = Vec::from_iter((0..target.ends.len() as u16).filter(is_counting));
        let mut set = Vec::new();
        for index in 0..block.entries.len() as u32 {
            let (range, holes) = block.entry(index);
            if range.is_empty() && holes.is_empty() {
                dropped.push(index);
                continue;
            }
            let bytes = &block.bytes[range];
            let mut at = 0;
            let labels = std::iter::from_fn(|| get_label(bytes, &mut at).ok());
            let labels = labels.filter(|(name, _)| counts(name));
            let own = labels.map(hash).fold(0, u64::wrapping_add);
            set.clear();
            set.extend(holes.iter().map(|hole| hole.target_label));
            set.retain(|hole| counting.contains(hole));
            let known = sets.iter().position(|known| *known == set);
            series.push((own, known.unwrap_or(sets.len()) as u32));
            if known.is_none() {
                sets.push(set.clone());
            }
        }
        if series.iter().all(|entry| *entry == series[0]) {
            series.truncate(1);
        }
        Self {
            series: series.into(),
            holes: sets,
            dropped: dropped.into(),
        }
    }
}

/// The hash of a label. The series of a histogram or summary are hashed under their family's name.
fn hash((name, value): (&str, &str)) -> u64 {
    let mut family = value;
    let suffixes = [
        "_bucket", "_sum", "_count", "_created", "_total", "_gsum", "_gcount",
    ];
    // A family's own name may end like this too, so all such endings are removed.
    while name == "__name__"
        && let Some(rest) = suffixes.iter().find_map(|end| family.strip_suffix(end))
    {
        family = rest;
    }
    xxh3_64_with_seed(family.as_bytes(), xxh3_64(name.as_bytes()))
}

/// A copy of `block` in which series are dropped. `is_kept` is asked for each that has labels.
fn filter_block(block: &BlockLabels, mut is_kept: impl FnMut() -> bool) -> Arc<Block> {
    let mut bytes = Vec::new();
    let mut holes = Vec::new();
    let mut entries = Vec::with_capacity(block.entries.len());
    for index in 0..block.entries.len() as u32 {
        let (range, own) = block.entry(index);
        if !(range.is_empty() && own.is_empty()) && is_kept() {
            holes.extend(own.iter().map(|hole| Hole {
                offset: hole.offset - range.start as u32 + bytes.len() as u32,
                ..*hole
            }));
            bytes.extend_from_slice(&block.bytes[range]);
        }
        entries.push(BlockEntry {
            bytes_end: bytes.len() as u32,
            holes_end: holes.len() as u32,
        });
    }
    let labels = BlockLabels {
        bytes: bytes.into(),
        entries: entries.into(),
        holes: holes.into(),
    };
    Block::new(labels, Box::default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn winners(urls: &[u32], copies: u32, key: u64) -> Vec<u32> {
        let identity = |url: &u32| format!("n http://{url}/");
        let all = Vec::from_iter(urls.iter().map(identity));
        let division = SeriesDivision::in_route(&[format!("\0spread n {copies},0,0").into()], "n");
        let assignment =
            |url: &u32| Assignment::among(&[(&identity(url), true)], &all, division.clone());
        let is_assigned = |url: &u32| assignment(url).is_assigned(key);
        urls.iter().copied().filter(is_assigned).collect()
    }

    #[test]
    fn shares_are_even_and_only_those_of_a_removed_url_move() {
        let mut counts = [0; 5];
        for pod in 0..5_000 {
            let key = hash(("pod", &pod.to_string()));
            let before = winners(&[0, 1, 2, 3, 4], 2, key);
            let after = winners(&[4, 3, 1, 0], 2, key);
            assert_eq!((before.len(), after.len()), (2, 2));
            assert!(before.iter().all(|url| *url == 2 || after.contains(url)));
            before.iter().for_each(|url| counts[*url as usize] += 1);
        }
        assert!(counts.iter().all(|count| (1_850..2_150).contains(count)));
    }

    #[test]
    fn the_choice_never_changes() {
        let of_pod = |pod| winners(&[0, 1, 2, 3, 4], 1, hash(("pod", pod)))[0];
        assert_eq!(
            ["a", "b", "c", "d", "e", "f"].map(of_pod),
            [4, 2, 3, 2, 1, 0]
        );
    }
}
