//! Leaves out the series that belong to the other URLs of an entry with `urls`.
//!
//! A series' *key* is the sum of the hashes of its labels that count, so it does not matter whether
//! a label comes from the target. Each URL scores the key, and the highest scores win (rendezvous
//! hashing). The hashes must never change, because all nodes have to agree.
//!
//! A record's route names the URLs that compete for it, and their `Division`. So whatever changes,
//! all of them divide a backlog in the same way, however far each has got. If the labels that
//! counted can no longer be made, each sends the whole record.
//!
//! An endpoint that has taken over another's backlog sends that one's share too, and passes over
//! what either had acknowledged.

use super::TargetLabels;
use super::generations::Generations;
use super::wire::get_label;
use ringscrape_model::division::Division;
use ringscrape_model::routing::split_member;
use ringscrape_model::settings::Endpoint;
use ringscrape_wal::cursor::acknowledged_in;
use ringscrape_wal::definition::{Block, BlockEntry, BlockLabels, Hole, Id, Prefer, Route, Target};
use ringscrape_wal::scrape::Position;
use std::ops::Range;
use std::sync::{Arc, Weak};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Approximate size limits of the two caches.
const KEYS_BYTES_MAX: usize = 64 << 20;
const SHARES_BYTES_MAX: usize = 256 << 20;

/// A block's id, and the shape of the targets for which it was relabelled.
type Relabelled = (Id, u32);

/// Decides which series of a record an endpoint sends.
#[derive(Debug, Default, Hash)]
struct Contest {
    /// `None` if the record is not divided.
    division: Option<Division>,
    /// The hashes of the URLs that compete.
    urls: Vec<u64>,
    /// Those whose shares are the endpoint's, its own first, and whether each still lacks its
    /// share.
    duties: Vec<(u64, bool)>,
}

/// The keys of a relabelled block's series, without what the target's labels add.
#[derive(Debug)]
struct Keys {
    /// For each series that the rules keep, the sum of its own labels and an index into `holes`.
    /// Only one entry if all are equal.
    series: Box<[(u64, u32)]>,
    /// The different sets of target labels that count.
    holes: Vec<Vec<u16>>,
    /// The series that the rules drop, ascending.
    dropped: Box<[u32]>,
}

/// A block with only this URL's series, and the target for which it was made, if it matters.
type Share = (Arc<Block>, Option<Weak<Target>>);

/// One endpoint's filter.
#[derive(Debug)]
pub(crate) struct Spreader {
    endpoint: Endpoint,
    /// The endpoint's identity, followed by its former ones, and how far each is acknowledged.
    identities: Vec<(String, Position)>,
    /// The route for which `contest` was made, and how many identities had acknowledged its record.
    followed: Option<(Id, usize)>,
    contest: Contest,
    /// The hash of the contest's division.
    division: u64,
    keys: Generations<(Relabelled, u64), Arc<Keys>>,
    shares: Generations<(Relabelled, Option<u64>), Share>,
}

impl Spreader {
    /// Returns `None` unless the endpoint is one of several URLs, or `former` tells of a takeover.
    pub(crate) fn new(endpoint: &Endpoint, former: &[Box<str>]) -> Option<Self> {
        let is_heir = former.iter().any(|one| acknowledged_in(one).is_some());
        (is_heir || endpoint.routing().spread.is_some()).then(|| {
            let mut spreader = Self {
                endpoint: endpoint.clone(),
                identities: Vec::new(),
                followed: None,
                contest: Contest::configured(endpoint, true),
                division: 0,
                keys: Generations::new(KEYS_BYTES_MAX),
                shares: Generations::new(SHARES_BYTES_MAX),
            };
            spreader.set_former(endpoint, former);
            spreader
        })
    }

    /// Takes the endpoint's settings, and its entries of `CursorSet::inheritance`.
    pub(crate) fn set_former(&mut self, endpoint: &Endpoint, former: &[Box<str>]) {
        let ahead = Vec::from_iter(former.iter().filter_map(|one| acknowledged_in(one)));
        let with_position = |identity: &str| {
            let until = ahead.iter().find(|(one, _)| *one == identity);
            (
                identity.to_owned(),
                until.map_or_else(Position::default, |one| one.1),
            )
        };
        let all = std::iter::once(&*endpoint.identity).chain(former.iter().map(|one| &**one));
        self.identities = all.map(with_position).collect();
        if self.endpoint != *endpoint {
            self.endpoint = endpoint.clone();
        }
        self.followed = None;
    }

    /// How many identities have acknowledged the record at `position`. Records of one route for
    /// which this is equal are divided alike.
    pub(crate) fn acknowledgements(&self, position: Position) -> usize {
        let all = self.identities.iter();
        all.filter(|(_, until)| position < *until).count()
    }

    /// Prepares for the record at `position`, which was logged for these endpoints.
    pub(crate) fn follow(&mut self, route: &Route, position: Position) {
        let followed = Some((route.id, self.acknowledgements(position)));
        if std::mem::replace(&mut self.followed, followed) == followed {
            return;
        }
        let is_named = |one: &&(String, Position)| route.identities().any(|to| **to == *one.0);
        let named = self.identities.iter().filter(is_named);
        let duties = Vec::from_iter(named.map(|(one, until)| (&**one, position >= *until)));
        self.contest = match duties.first() {
            Some((own, _)) => {
                let stated = |(name, _)| Division::in_route(&route.endpoints, name);
                let division = split_member(own).and_then(stated);
                let division = division.or_else(|| Division::of(&self.endpoint));
                let division = division.filter(|one| one.can_be_repeated_by(&self.endpoint));
                Contest::among(&duties, &route.endpoints, division)
            }
            // The record is sent because of `start_at: oldest`, or is imported.
            None => Contest::configured(&self.endpoint, position >= self.identities[0].1),
        };
        self.division = hasher().hash_one(&self.contest.division);
    }

    /// Returns the relabelled `block` without the series of other URLs. A changed one has a new id.
    pub(crate) fn share(
        &mut self,
        (block, shape): (Arc<Block>, u32),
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
            [(own, _)] if self.contest.wins(own.wrapping_add(sum(&keys.holes[0]))) => return block,
            [_] => (Vec::new(), None),
            _ => {
                let sums = Vec::from_iter(keys.holes.iter().map(sum));
                let variant = hasher().hash_one((&sums, &self.contest));
                (sums, Some(variant))
            }
        };
        let cached = ((block.id, shape), variant);
        if let Some((share, _)) = self.shares.get(&cached) {
            return share;
        }
        let mut series = keys.series.iter().filter(|_| variant.is_some());
        let wins =
            |(own, holes): &(u64, u32)| self.contest.wins(own.wrapping_add(sums[*holes as usize]));
        let share = only(&block.labels.get(), || series.next().is_some_and(wins));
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
        (block, shape): (&Block, u32),
        target: &TargetLabels,
        range: Range<u32>,
    ) -> u32 {
        let keys = self.keys(block, shape, target);
        let before = |end: u32| keys.dropped.partition_point(|index| *index < end);
        (before(range.end) - before(range.start)) as u32
    }

    fn keys(&mut self, block: &Block, shape: u32, target: &TargetLabels) -> Arc<Keys> {
        let cached = ((block.id, shape), self.division);
        self.keys.get(&cached).unwrap_or_else(|| {
            let division = self.contest.division.as_ref();
            let counts = |name: &str| division.is_some_and(|one| one.counts(name));
            let keys = Arc::new(Keys::new(&block.labels.get(), target, &counts));
            let bytes = 128 + size_of_val(&*keys.series) + size_of_val(&*keys.dropped);
            self.keys.insert(cached, keys.clone(), bytes);
            keys
        })
    }

    /// Keeps what is cached for the blocks that `lives` accepts and for targets that still exist.
    pub(crate) fn retain(&mut self, lives: &dyn Fn(&Relabelled) -> bool) {
        self.keys.retain(&|(key, _), _| lives(key));
        self.shares.retain(&|(key, _), (share, source)| {
            if share.labels.is_compressed() {
                share.labels.compress(Prefer::Size);
            }
            lives(key) && source.as_ref().is_none_or(|one| one.strong_count() > 0)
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
pub fn is_for<'a>(endpoint: &Endpoint, labels: impl Iterator<Item = (&'a str, &'a str)>) -> bool {
    Division::of(endpoint).is_none_or(|division| {
        let counting = labels.filter(|(name, _)| division.counts(name));
        let key = counting.map(hash).fold(0, u64::wrapping_add);
        Contest::configured(endpoint, true).wins(key)
    })
}

fn hasher() -> ahash::RandomState {
    ahash::RandomState::with_seeds(1, 2, 3, 4)
}

impl Contest {
    /// The contest that the endpoint's present settings describe.
    fn configured(endpoint: &Endpoint, is_due: bool) -> Self {
        let spread = endpoint.routing().spread.as_ref();
        let members = spread.map_or(&[][..], |spread| &spread.members);
        Self::among(
            &[(&endpoint.identity, is_due)],
            members,
            Division::of(endpoint),
        )
    }

    /// The contest of those of `all` that belong to the entry of the first of `duties`. An identity
    /// from the time when the entry had a single `url` has no competitors.
    fn among(duties: &[(&str, bool)], all: &[impl AsRef<str>], division: Option<Division>) -> Self {
        let Some((entry, _)) = split_member(duties[0].0) else {
            return Self {
                duties: vec![(0, duties[0].1)],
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
            urls: all.iter().filter_map(|one| url(one.as_ref())).collect(),
            duties: duties.iter().filter_map(duty).collect(),
        }
    }

    fn wins(&self, key: u64) -> bool {
        let Some(division) = &self.division else {
            return self.duties.iter().any(|(_, is_due)| *is_due);
        };
        let score = |url: u64| xxh3_64_with_seed(&key.to_le_bytes(), url);
        let gets = |(url, _): &&(u64, bool)| {
            let own = score(*url);
            let better = self.urls.iter().filter(|other| score(**other) > own);
            better.count() < division.copies as usize
        };
        // With several copies, the receiver may have a series of the other's share already.
        self.duties
            .iter()
            .find(gets)
            .is_some_and(|(_, is_due)| *is_due)
    }
}

impl Keys {
    fn new(block: &BlockLabels, target: &TargetLabels, counts: &dyn Fn(&str) -> bool) -> Self {
        let (mut series, mut sets, mut dropped) = (Vec::new(), Vec::<Vec<u16>>::new(), Vec::new());
        let is_counting = |hole: &u16| target.get(*hole).is_some_and(|one| counts(one.0));
        let counting = Vec::from_iter((0..target.ends.len() as u16).filter(is_counting));
        let mut set = Vec::new();
        for index in 0..block.entries.len() as u32 {
            let (range, holes) = block.entry(index);
            if range.is_empty() && holes.is_empty() {
                dropped.push(index);
                continue;
            }
            let (bytes, mut at) = (&block.bytes[range], 0);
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
        if series.iter().all(|one| *one == series[0]) {
            series.truncate(1);
        }
        Self {
            series: series.into(),
            holes: sets,
            dropped: dropped.into(),
        }
    }
}

/// The series of a histogram or summary count as having the name of their family.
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
fn only(block: &BlockLabels, mut is_kept: impl FnMut() -> bool) -> Arc<Block> {
    let (mut bytes, mut holes) = (Vec::new(), Vec::new());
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
        let division = Division::in_route(&[format!("\0spread n {copies},0,0").into()], "n");
        let contest = |url: &u32| Contest::among(&[(&identity(url), true)], &all, division.clone());
        let wins = |url: &u32| contest(url).wins(key);
        urls.iter().copied().filter(wins).collect()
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
