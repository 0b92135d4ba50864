//! Takes one request after another, and returns the records that each shard has to append.

use crate::body::Inflater;
use crate::decode::{Metadata, Room, Sample, Series, Visitor, decode};
use crate::exemplars::{Attempt, Waiting};
use crate::hasher::Hasher;
use crate::labels::{ExtraLabels, Labels};
use crate::metadata::{Families, family_bytes, family_keys};
use crate::records::{RECORD_BYTES, Records};
use crate::table::{BLOCK_BYTES, Place, SERIES_BYTES, SeriesHash, Table};
use crate::{Destination, Form, Part, Refusal};
use ahash::{AHashMap, RandomState};
use ringscrape_assignment::shard_of;
use ringscrape_wal::definition::{Family, Route};
use std::collections::BTreeMap;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// The labels that identify a source. A record must not mix the replicas of an HA pair.
const SOURCE_LABELS: [&str; 3] = ["job", "instance", "__replica__"];
/// Series without `instance` are spread over this many sources, whose requests can be concurrent.
const STRIPES: u64 = 16;
/// The end of the year 9999. A later timestamp is in another unit.
const TIMESTAMP_MS_MAX: u64 = 253_402_300_800_000;
/// For how long senders may repeat what earlier shards have written but not acknowledged.
const REPEATS_MS: u64 = 10 * 60_000;
/// For how long a tenant counts towards `max_tenants`, which is a little longer than for a queue.
const TENANT_MS: u64 = 16 * 60_000;
const FAMILIES_BYTES_MAX: usize = 32 << 20;

/// A request as it has arrived.
#[derive(Debug, Default)]
#[allow(missing_docs)]
pub struct Push {
    pub body: Vec<u8>,
    pub form: Form,
    /// Empty if it has none, or if its header is not trusted.
    pub tenant: String,
    pub extra_labels: ExtraLabels,
}

/// What a request has.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Counts {
    pub floats: u64,
    pub histograms: u64,
    pub exemplars: u64,
    /// The samples that are left out, and what is wrong with the first.
    pub invalid: u64,
    pub problem: Option<String>,
}

/// A decoded request. It may be acknowledged once each part is written.
#[derive(Debug)]
#[allow(missing_docs)]
pub struct Taken {
    /// By shard.
    pub parts: BTreeMap<usize, Part>,
    pub counts: Counts,
}

/// The state that all pushes of a process share.
#[derive(Default)]
pub struct Relay {
    inflater: Inflater,
    caches: Caches,
    destination: Destination,
    /// The usual route, and that of a request which may be a repetition.
    routes: Option<[Arc<Route>; 2]>,
    /// When the present shards began to take pushes.
    opened_ms: i64,
    /// When each tenant has last pushed.
    tenants: AHashMap<String, i64>,
}

#[derive(Default)]
struct Caches {
    hasher: Hasher,
    metadata_hasher: RandomState,
    table: Table,
    families: Families,
    exemplars: Waiting,
}

impl Relay {
    /// Sets where the next requests go.
    pub fn set_destination(&mut self, destination: &Destination, now_ms: i64) {
        if self.destination == *destination {
            return;
        } else if self.destination.shard_count != destination.shard_count {
            self.opened_ms = now_ms;
        }
        self.destination = destination.clone();
        self.routes = Some([false, true].map(|may_repeat| destination.route(may_repeat)));
        // Their targets have the former labels for tenants.
        (self.caches.table, self.caches.families) = Default::default();
    }

    /// Decodes a request, which may take about `room_bytes` of memory.
    ///
    /// # Errors
    /// None of it can be written. Single invalid series only show in the counts.
    pub fn take(&mut self, push: &Push, room_bytes: usize, now_ms: i64) -> Result<Taken, Refusal> {
        let routes = self.routes.clone().ok_or(Refusal::NotReady)?;
        self.admit(&push.tenant, now_ms)?;
        let taken = self.read(push, &routes, room_bytes, now_ms);
        // Only samples show that a body of another type is remote write.
        let is_foreign = match &taken {
            Ok(Taken { counts, .. }) => counts.floats + counts.histograms + counts.invalid == 0,
            Err(refusal) => matches!(refusal, Refusal::Malformed(_)),
        };
        match is_foreign && push.form.has_other_type {
            true => Err(Refusal::other_type()),
            false => taken,
        }
    }

    fn read(
        &mut self,
        push: &Push,
        routes: &[Arc<Route>; 2],
        room_bytes: usize,
        now_ms: i64,
    ) -> Result<Taken, Refusal> {
        let body = self.inflater.inflate(&push.body, push.form, room_bytes)?;
        let caches = &mut self.caches;
        caches.table.request = caches.table.request.wrapping_add(1);
        let tenant_hash = caches.hasher.hash(push.tenant.as_bytes()).rotate_left(1);
        let extra_hash = caches.hasher.hash(&push.extra_labels.encoded());
        let salt = tenant_hash ^ extra_hash.rotate_left(2);
        let attempt = Attempt {
            body_hash: caches.hasher.hash(&push.body) ^ salt,
            number: caches.table.request,
            at_ms: now_ms,
        };
        let mut reading = Reading {
            caches,
            destination: &self.destination,
            tenant: (&push.tenant, tenant_hash),
            extra_labels: &push.extra_labels,
            salt,
            records: Records::default(),
            counts: Counts::default(),
            previous: Place::default(),
            newest_ms: i64::MIN,
            attempt,
            sorted: Vec::new(),
            source: Vec::new(),
        };
        let decoded = decode(
            body,
            push.form.is_v2,
            Room(room_bytes - body.len()),
            &mut reading,
        );
        let Reading {
            records,
            counts,
            newest_ms,
            ..
        } = reading;
        // A request that fails must leave the caches whole.
        caches.table.seal();
        let families =
            (caches.families).finish((&self.destination, &push.tenant), &routes[0], now_ms);
        decoded?;

        let may_repeat =
            newest_ms <= self.opened_ms && now_ms.abs_diff(self.opened_ms) < REPEATS_MS;
        let records = records.finish(&mut caches.table, &routes[usize::from(may_repeat)], now_ms);
        let id = attempt.body_hash ^ u128::from(routes[0].id.get());
        let (mut parts, with_samples) = (BTreeMap::<usize, Part>::new(), records.len());
        for (index, record) in records.into_iter().chain(families).enumerate() {
            let part = parts
                .entry(shard_of(record.target.key, self.destination.shard_count))
                .or_default();
            part.id = id;
            part.with_samples += usize::from(index < with_samples);
            part.records.push(Arc::new(record));
        }
        Ok(Taken { parts, counts })
    }

    fn admit(&mut self, tenant: &str, now_ms: i64) -> Result<(), Refusal> {
        self.destination.check(tenant)?;
        let count = self.tenants.len();
        match (self.tenants.get_mut(tenant), self.destination.tenants_max) {
            (Some(pushed_ms), _) => *pushed_ms = now_ms,
            (None, Some(max)) if count >= max => return Err(Refusal::Tenants),
            (None, Some(_)) => _ = self.tenants.insert(tenant.to_owned(), now_ms),
            (None, None) => {}
        }
        Ok(())
    }

    /// Keeps the caches within about `bytes_max`. Call it after each request.
    pub fn shrink_to(&mut self, bytes_max: usize) {
        self.caches.table.shrink_to(bytes_max);
        let families_bytes_max = FAMILIES_BYTES_MAX.min(bytes_max / 4);
        if self.caches.families.is_full(families_bytes_max) {
            self.caches.families = Families::default();
        }
    }

    /// Frees what is no longer used. Call it every few seconds.
    pub fn sweep(&mut self, now_ms: i64) {
        self.inflater = Inflater::default();
        let new_keys = std::mem::take(&mut self.caches.families.new_keys);
        if !new_keys.is_empty() {
            self.caches.table.renew_for(&new_keys);
        }
        self.caches.table.sweep(now_ms);
        self.caches.exemplars.expire(now_ms);
        self.tenants
            .retain(|_, pushed_ms| now_ms.abs_diff(*pushed_ms) < TENANT_MS);
    }

    /// The number of series in the cache.
    pub fn series(&self) -> usize {
        self.caches.table.series()
    }

    /// An estimate of the caches' memory.
    pub fn bytes(&self) -> usize {
        self.caches.table.bytes() + self.caches.families.bytes
    }

    /// The number of exemplars that have waited in vain for a sample of their series.
    pub fn exemplars_dropped(&self) -> u64 {
        self.caches.exemplars.dropped
    }
}

/// The request that is being decoded.
struct Reading<'a> {
    caches: &'a mut Caches,
    destination: &'a Destination,
    /// With its hash.
    tenant: (&'a str, u128),
    extra_labels: &'a ExtraLabels,
    /// What tells the request's series from equal ones with another tenant or other extra labels.
    salt: u128,
    records: Records,
    counts: Counts,
    previous: Place,
    newest_ms: i64,
    attempt: Attempt,
    /// Buffers for a series' sorted labels, and for the labels of its source.
    sorted: Vec<u8>,
    source: Vec<u8>,
}

impl Reading<'_> {
    /// Finds or adds a series that does not follow the previous one. Returns `None` if it is
    /// invalid.
    #[inline(never)]
    fn look_up(
        &mut self,
        (encoded, hash, spelling): (&[u8], u128, u64),
        series: &Series<'_>,
        room: &mut Room,
    ) -> Result<Option<Place>, Refusal> {
        let table = &mut self.caches.table;
        if let Some(place) = table
            .find(hash.into())
            .filter(|at| table.has_spelling(*at, spelling))
        {
            return Ok(Some(place));
        }
        let mut labels = Labels::read(encoded)?;
        labels.encode(&mut self.sorted);
        let hash = SeriesHash::from(self.caches.hasher.hash(&self.sorted) ^ self.salt);
        if labels.set(self.extra_labels) {
            labels.encode(&mut self.sorted);
        }
        let family = family_of(labels.get("__name__"), series);
        if let Some(place) = table.find(hash) {
            if !series.samples.is_empty() {
                table.respell(place, spelling, family);
            }
            return Ok(Some(place));
        } else if let Some(problem) = labels.problem(self.sorted.len()) {
            self.leave_out(series.samples.len(), &labels, problem);
            return Ok(None);
        }
        let keys = (family.is_none() && self.destination.needs_families)
            .then(|| family_keys(self.tenant.1, labels.get("__name__")));
        let family = family.or_else(|| self.caches.families.find(keys?).cloned());
        let lacking = keys.filter(|_| family.is_none());
        // The labels are copied once more for the log, and once for relabelling.
        room.take(SERIES_BYTES + 3 * self.sorted.len() + family.as_ref().map_or(0, family_bytes))?;
        put_source(&mut self.source, self.tenant.0, &labels);
        let target = || {
            self.destination
                .target(xxh3_64(&self.source), self.tenant.0)
        };
        let source = (self.caches.hasher.hash(&self.source), target);
        let place = table.insert(source, (hash, spelling), &self.sorted, family);
        if let Some(keys) = lacking {
            table.note_lacking(place, keys);
        }
        room.take(if place.index == 0 { BLOCK_BYTES } else { 0 })?;
        Ok(Some(place))
    }

    /// Returns the memory of the record that the sample has begun, if any.
    #[inline(always)]
    fn add(&mut self, place: Place, labels: &[u8], sample: Sample) -> usize {
        match sample.histogram {
            Some(_) => self.counts.histograms += 1,
            None => self.counts.floats += 1,
        }
        self.newest_ms = self.newest_ms.max(sample.timestamp_ms);
        RECORD_BYTES
            * usize::from(
                self.records
                    .add(&mut self.caches.table, (place, labels.len()), sample),
            )
    }

    #[cold]
    fn leave_out(&mut self, samples: usize, labels: &Labels<'_>, problem: &str) {
        self.counts.invalid += samples as u64;
        (self.counts.problem)
            .get_or_insert_with(|| format!("the series {} {problem}", labels.shown()));
    }

    fn add_exemplars(&mut self, place: Place, series: &mut Series<'_>, has_samples: bool) {
        let (table, waiting) = (&mut self.caches.table, &mut self.caches.exemplars);
        let hash = table.entry(place).0.hash;
        if has_samples && let Some(mut earlier) = waiting.take(hash, self.attempt) {
            self.records.attach(table, place, &mut earlier);
        }
        if !series.exemplars.is_empty() {
            self.counts.exemplars += series.exemplars.len() as u64;
            self.records.attach(table, place, &mut series.exemplars);
            series
                .exemplars
                .drain(..)
                .for_each(|one| waiting.add(hash, one, self.attempt));
        }
    }
}

impl Visitor for Reading<'_> {
    #[inline(always)]
    fn expected(&mut self, labels: &[u8], sample: Sample) -> Option<usize> {
        let spelling = (self.caches.hasher.hash(labels) ^ self.salt) as u64;
        self.previous = self.caches.table.next(self.previous, spelling)?;
        let bytes = self.add(self.previous, labels, sample);
        if !self.caches.exemplars.is_empty() {
            self.add_exemplars(self.previous, &mut Series::default(), true);
        }
        Some(bytes)
    }

    fn series(
        &mut self,
        labels: &[u8],
        series: &mut Series<'_>,
        room: &mut Room,
    ) -> Result<(), Refusal> {
        let is_misdated = |one: &mut Sample| one.timestamp_ms.unsigned_abs() >= TIMESTAMP_MS_MAX;
        for _ in series.samples.extract_if(.., is_misdated) {
            series
                .invalid
                .push("has a timestamp that is not in milliseconds");
        }
        if let Some(problem) = series.invalid.first() {
            self.leave_out(series.invalid.len(), &Labels::read(labels)?, problem);
        }
        let has_samples = !series.samples.is_empty();
        if !has_samples && series.exemplars.is_empty() {
            return Ok(());
        }
        let hash = self.caches.hasher.hash(labels) ^ self.salt;
        let of_metadata = series
            .metadata
            .map_or(0, |own| self.caches.metadata_hasher.hash_one(own));
        let spelling = hash as u64 ^ of_metadata ^ u64::from(series.is_interleaved);
        let place = match self.caches.table.next(self.previous, spelling) {
            None => self.look_up((labels, hash, spelling), series, room)?,
            next => next,
        };
        let Some(place) = place else { return Ok(()) };
        self.previous = place;
        // Floats and histograms come in separate lists.
        series.samples.sort_by_key(|one| one.timestamp_ms);
        for sample in series.samples.drain(..) {
            room.take(self.add(place, labels, sample))?;
        }
        if !series.exemplars.is_empty() || !self.caches.exemplars.is_empty() {
            self.add_exemplars(place, series, has_samples);
        }
        Ok(())
    }

    fn family(
        &mut self,
        name: &[u8],
        metadata: Metadata<'_>,
        room: &mut Room,
    ) -> Result<(), Refusal> {
        if !name.is_empty() {
            let (caches, family) = (&mut *self.caches, metadata.family(name));
            room.take(3 * family_bytes(&family))?;
            let hash =
                caches.hasher.hash(name) ^ u128::from(caches.metadata_hasher.hash_one(metadata));
            if self.destination.needs_families {
                let [key, _] = family_keys(self.tenant.1, name);
                caches.families.keep(key, &family);
            }
            caches.families.add(hash ^ self.tenant.1, family);
        }
        Ok(())
    }
}

fn family_of(metric: &[u8], series: &Series<'_>) -> Option<Family> {
    let metadata = series.metadata?;
    let is_native = series.samples.iter().any(|one| one.histogram.is_some());
    Some(metadata.family(if is_native {
        metric
    } else {
        metadata.family_name(metric)
    }))
}

/// Writes what identifies a series' source. Its hash must stay the same in later releases, or new
/// samples could overtake a backlog.
fn put_source(out: &mut Vec<u8>, tenant: &str, labels: &Labels<'_>) {
    out.clear();
    out.extend_from_slice(tenant.as_bytes());
    for name in SOURCE_LABELS {
        // No text has this byte.
        out.push(0xff);
        out.extend_from_slice(labels.get(name));
    }
    out.push(0xff);
    if !labels.get("__replica__").is_empty() {
        out.extend_from_slice(labels.get("cluster"));
    }
    if labels.get("instance").is_empty() {
        out.push((xxh3_64(labels.get("__name__")) % STRIPES) as u8);
    }
}
