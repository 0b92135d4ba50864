//! Decodes pushed requests one at a time, and returns the records that each shard has to append.

use crate::body::Decompressor;
use crate::decode::{DecodedSeries, MemoryLeft, Metadata, Sample, Visitor, decode};
use crate::exemplars::{Attempt, PendingExemplars};
use crate::hasher::Hasher;
use crate::labels::{ExtraLabels, Labels};
use crate::metadata::{FamilyCache, family_bytes, family_keys};
use crate::records::{RECORD_BYTES, RecordBuilder};
use crate::table::{BLOCK_BYTES, SERIES_BYTES, SeriesHash, SeriesPosition, SeriesTable};
use crate::{Destination, Form, Part, Refusal};
use ahash::{AHashMap, RandomState};
use ringscrape_assignment::shard_of;
use ringscrape_wal::definition::{Family, Route};
use std::collections::BTreeMap;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// The labels that identify a source, whose series share records. `__replica__` is included because
/// a record must not mix the replicas of an HA pair.
const SOURCE_LABELS: [&str; 3] = ["job", "instance", "__replica__"];
/// Series without `instance` are spread over this many sources, so that they can be sent in
/// concurrent requests.
const STRIPES: u64 = 16;
/// The end of the year 9999. A later timestamp cannot be in milliseconds, and is refused.
const TIMESTAMP_MS_MAX: u64 = 253_402_300_800_000;
/// For how long after a start or a change of the shard count senders may repeat requests that the
/// previous shards wrote but did not acknowledge.
const REPEAT_WINDOW_MS: u64 = 10 * 60_000;
/// For how long after its last push a tenant counts towards `max_tenants`. This is a little longer
/// than an endpoint's queue remembers a tenant.
const TENANT_RETENTION_MS: u64 = 16 * 60_000;
const FAMILIES_BYTES_MAX: usize = 32 << 20;

/// A request as it has arrived.
#[derive(Debug, Default)]
#[allow(missing_docs)]
pub struct Push {
    pub body: Vec<u8>,
    pub format: Form,
    /// Empty if the request names no tenant, or if the tenant header is not trusted.
    pub tenant: String,
    pub extra_labels: ExtraLabels,
}

/// The numbers of samples and exemplars in a request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Counts {
    pub floats: u64,
    pub histograms: u64,
    pub exemplars: u64,
    /// The number of invalid samples, which are left out.
    pub invalid: u64,
    /// What is wrong with the first invalid sample.
    pub problem: Option<String>,
}

/// A decoded request. It may be acknowledged once each part is written.
#[derive(Debug)]
#[allow(missing_docs)]
pub struct DecodedPush {
    /// The request's records, by shard number.
    pub parts: BTreeMap<usize, Part>,
    pub counts: Counts,
}

/// Turns pushed requests into records. It holds the caches that all pushes of a process share.
#[derive(Default)]
pub struct Relay {
    decompressor: Decompressor,
    caches: Caches,
    destination: Destination,
    /// The usual route, and the route for a request that may repeat one from before the current
    /// shards started.
    routes: Option<[Arc<Route>; 2]>,
    /// When the present shards began to take pushes.
    shards_started_ms: i64,
    /// When each tenant has last pushed.
    tenants: AHashMap<String, i64>,
}

#[derive(Default)]
struct Caches {
    hasher: Hasher,
    metadata_hasher: RandomState,
    table: SeriesTable,
    families: FamilyCache,
    exemplars: PendingExemplars,
}

impl Relay {
    /// Sets where the next requests go.
    pub fn set_destination(&mut self, destination: &Destination, now_ms: i64) {
        if self.destination == *destination {
            return;
        } else if self.destination.shard_count != destination.shard_count {
            self.shards_started_ms = now_ms;
        }
        self.destination = destination.clone();
        self.routes = Some([false, true].map(|may_repeat| destination.route(may_repeat)));
        // The cached targets were built with the previous destination's tenant labels.
        (self.caches.table, self.caches.families) = Default::default();
    }

    /// Decodes a request into records, using at most about `free_bytes` of memory.
    ///
    /// # Errors
    /// The whole request is refused. Individual invalid series are no error, and only show in the
    /// counts.
    pub fn decode_push(
        &mut self,
        push: &Push,
        free_bytes: usize,
        now_ms: i64,
    ) -> Result<DecodedPush, Refusal> {
        let routes = self.routes.clone().ok_or(Refusal::NotReady)?;
        self.admit(&push.tenant, now_ms)?;
        let taken = self.read(push, &routes, free_bytes, now_ms);
        // A body with another `Content-Type` is accepted as remote write only if it decodes and has
        // samples.
        let is_foreign = match &taken {
            Ok(DecodedPush { counts, .. }) => {
                counts.floats + counts.histograms + counts.invalid == 0
            }
            Err(refusal) => matches!(refusal, Refusal::Malformed(_)),
        };
        match is_foreign && push.format.has_other_content_type {
            true => Err(Refusal::unsupported_content_type()),
            false => taken,
        }
    }

    fn read(
        &mut self,
        push: &Push,
        routes: &[Arc<Route>; 2],
        free_bytes: usize,
        now_ms: i64,
    ) -> Result<DecodedPush, Refusal> {
        let body = self
            .decompressor
            .decompress(&push.body, push.format, free_bytes)?;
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
        let mut reading = RequestReader {
            caches,
            destination: &self.destination,
            tenant: (&push.tenant, tenant_hash),
            extra_labels: &push.extra_labels,
            salt,
            records: RecordBuilder::default(),
            counts: Counts::default(),
            previous: SeriesPosition::default(),
            newest_ms: i64::MIN,
            attempt,
            sorted_labels: Vec::new(),
            source_labels: Vec::new(),
        };
        let decoded = decode(
            body,
            push.format.is_v2,
            MemoryLeft(free_bytes - body.len()),
            &mut reading,
        );
        let RequestReader {
            records,
            counts,
            newest_ms,
            ..
        } = reading;
        // Finish the new blocks even if decoding has failed, so that the caches stay consistent.
        caches.table.seal();
        let families = caches
            .families
            .finish(&self.destination, &push.tenant, &routes[0], now_ms);
        decoded?;

        let may_repeat = newest_ms <= self.shards_started_ms
            && now_ms.abs_diff(self.shards_started_ms) < REPEAT_WINDOW_MS;
        let records = records.finish(&mut caches.table, &routes[usize::from(may_repeat)], now_ms);
        let id = attempt.body_hash ^ u128::from(routes[0].id.get());
        let mut parts = BTreeMap::<usize, Part>::new();
        let with_samples = records.len();
        for (index, record) in records.into_iter().chain(families).enumerate() {
            let part = parts
                .entry(shard_of(record.target.key, self.destination.shard_count))
                .or_default();
            part.request_hash = id;
            part.sample_record_count += usize::from(index < with_samples);
            part.records.push(Arc::new(record));
        }
        Ok(DecodedPush { parts, counts })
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
            self.caches.families = FamilyCache::default();
        }
    }

    /// Frees what is no longer used. Call it every few seconds.
    pub fn sweep(&mut self, now_ms: i64) {
        self.decompressor = Decompressor::default();
        let new_keys = std::mem::take(&mut self.caches.families.new_keys);
        if !new_keys.is_empty() {
            self.caches.table.invalidate_for_families(&new_keys);
        }
        self.caches.table.sweep(now_ms);
        self.caches.exemplars.expire(now_ms);
        self.tenants
            .retain(|_, pushed_ms| now_ms.abs_diff(*pushed_ms) < TENANT_RETENTION_MS);
    }

    /// The number of series in the cache.
    pub fn series(&self) -> usize {
        self.caches.table.series()
    }

    /// An estimate of the caches' memory.
    pub fn bytes(&self) -> usize {
        self.caches.table.bytes() + self.caches.families.bytes
    }

    /// The number of exemplars that were dropped because no sample of their series came in time, or
    /// too many were waiting.
    pub fn exemplars_dropped(&self) -> u64 {
        self.caches.exemplars.dropped
    }
}

/// The request that is being decoded.
struct RequestReader<'a> {
    caches: &'a mut Caches,
    destination: &'a Destination,
    /// The tenant's id and its hash.
    tenant: (&'a str, u128),
    extra_labels: &'a ExtraLabels,
    /// Mixed into series hashes, to distinguish equal series of requests with another tenant or
    /// other extra labels.
    salt: u128,
    records: RecordBuilder,
    counts: Counts,
    /// The position of the previous series in the table, from which the next one is predicted.
    previous: SeriesPosition,
    newest_ms: i64,
    attempt: Attempt,
    /// A reused buffer for a series' sorted labels.
    sorted_labels: Vec<u8>,
    /// A reused buffer for the labels that identify a series' source.
    source_labels: Vec<u8>,
}

impl RequestReader<'_> {
    /// The slow path for a series that is not the predicted one: finds it in the table, or adds it.
    /// Returns `None` if the series is invalid.
    #[inline(never)]
    fn look_up(
        &mut self,
        encoded: &[u8],
        hash: u128,
        wire_hash: u64,
        series: &DecodedSeries<'_>,
        memory_left: &mut MemoryLeft,
    ) -> Result<Option<SeriesPosition>, Refusal> {
        let table = &mut self.caches.table;
        if let Some(place) = table
            .find(hash.into())
            .filter(|at| table.has_wire_hash(*at, wire_hash))
        {
            return Ok(Some(place));
        }
        let mut labels = Labels::read(encoded)?;
        labels.encode(&mut self.sorted_labels);
        let hash = SeriesHash::from(self.caches.hasher.hash(&self.sorted_labels) ^ self.salt);
        if labels.add_extra(self.extra_labels) {
            labels.encode(&mut self.sorted_labels);
        }
        let family = family_of(labels.get("__name__"), series);
        if let Some(place) = table.find(hash) {
            if !series.samples.is_empty() {
                table.update_wire_hash(place, wire_hash, family);
            }
            return Ok(Some(place));
        } else if let Some(problem) = labels.problem(self.sorted_labels.len()) {
            self.skip_invalid(series.samples.len(), &labels, problem);
            return Ok(None);
        }
        let keys = (family.is_none() && self.destination.needs_families)
            .then(|| family_keys(self.tenant.1, labels.get("__name__")));
        let family = family.or_else(|| self.caches.families.find(keys?).cloned());
        let missing = keys.filter(|_| family.is_none());
        // The labels are copied once more for the WAL, and once for relabelling.
        memory_left.take(
            SERIES_BYTES + 3 * self.sorted_labels.len() + family.as_ref().map_or(0, family_bytes),
        )?;
        put_source(&mut self.source_labels, self.tenant.0, &labels);
        let target = || {
            self.destination
                .target(xxh3_64(&self.source_labels), self.tenant.0)
        };
        let source_hash = self.caches.hasher.hash(&self.source_labels);
        let place = table.insert(
            source_hash,
            target,
            hash,
            wire_hash,
            &self.sorted_labels,
            family,
        );
        if let Some(keys) = missing {
            table.note_missing_family(place, keys);
        }
        memory_left.take(if place.index == 0 { BLOCK_BYTES } else { 0 })?;
        Ok(Some(place))
    }

    /// Adds a sample to the request's records. Returns the memory of a new record if the sample has
    /// started one, or else 0.
    #[inline(always)]
    fn add(&mut self, place: SeriesPosition, labels: &[u8], sample: Sample) -> usize {
        match sample.histogram {
            Some(_) => self.counts.histograms += 1,
            None => self.counts.floats += 1,
        }
        self.newest_ms = self.newest_ms.max(sample.timestamp_ms);
        RECORD_BYTES
            * usize::from(
                self.records
                    .add(&mut self.caches.table, place, labels.len(), sample),
            )
    }

    #[cold]
    fn skip_invalid(&mut self, samples: usize, labels: &Labels<'_>, problem: &str) {
        self.counts.invalid += samples as u64;
        self.counts
            .problem
            .get_or_insert_with(|| format!("the series {} {problem}", labels.abbreviated()));
    }

    fn add_exemplars(
        &mut self,
        place: SeriesPosition,
        series: &mut DecodedSeries<'_>,
        has_samples: bool,
    ) {
        let table = &mut self.caches.table;
        let waiting = &mut self.caches.exemplars;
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
                .for_each(|exemplar| waiting.add(hash, exemplar, self.attempt));
        }
    }
}

impl Visitor for RequestReader<'_> {
    #[inline(always)]
    fn try_predicted_series(&mut self, labels: &[u8], sample: Sample) -> Option<usize> {
        let wire_hash = (self.caches.hasher.hash(labels) ^ self.salt) as u64;
        self.previous = self.caches.table.next(self.previous, wire_hash)?;
        let bytes = self.add(self.previous, labels, sample);
        if !self.caches.exemplars.is_empty() {
            self.add_exemplars(self.previous, &mut DecodedSeries::default(), true);
        }
        Some(bytes)
    }

    fn series(
        &mut self,
        labels: &[u8],
        series: &mut DecodedSeries<'_>,
        memory_left: &mut MemoryLeft,
    ) -> Result<(), Refusal> {
        let is_misdated =
            |sample: &mut Sample| sample.timestamp_ms.unsigned_abs() >= TIMESTAMP_MS_MAX;
        for _ in series.samples.extract_if(.., is_misdated) {
            series
                .invalid
                .push("has a timestamp that is not in milliseconds");
        }
        if let Some(problem) = series.invalid.first() {
            self.skip_invalid(series.invalid.len(), &Labels::read(labels)?, problem);
        }
        let has_samples = !series.samples.is_empty();
        if !has_samples && series.exemplars.is_empty() {
            return Ok(());
        }
        let hash = self.caches.hasher.hash(labels) ^ self.salt;
        let of_metadata = series
            .metadata
            .map_or(0, |metadata| self.caches.metadata_hasher.hash_one(metadata));
        let wire_hash = hash as u64 ^ of_metadata ^ u64::from(series.is_interleaved);
        let place = match self.caches.table.next(self.previous, wire_hash) {
            None => self.look_up(labels, hash, wire_hash, series, memory_left)?,
            next => next,
        };
        let Some(place) = place else { return Ok(()) };
        self.previous = place;
        // Floats and histograms come in separate lists, so merge them into timestamp order.
        series.samples.sort_by_key(|sample| sample.timestamp_ms);
        for sample in series.samples.drain(..) {
            memory_left.take(self.add(place, labels, sample))?;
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
        memory_left: &mut MemoryLeft,
    ) -> Result<(), Refusal> {
        if !name.is_empty() {
            let caches = &mut *self.caches;
            let family = metadata.family(name);
            memory_left.take(3 * family_bytes(&family))?;
            let hash =
                caches.hasher.hash(name) ^ u128::from(caches.metadata_hasher.hash_one(metadata));
            if self.destination.needs_families {
                let [key, _] = family_keys(self.tenant.1, name);
                caches.families.store(key, &family);
            }
            caches.families.add(hash ^ self.tenant.1, family);
        }
        Ok(())
    }
}

fn family_of(metric: &[u8], series: &DecodedSeries<'_>) -> Option<Family> {
    let metadata = series.metadata?;
    let is_native = series
        .samples
        .iter()
        .any(|sample| sample.histogram.is_some());
    Some(metadata.family(if is_native {
        metric
    } else {
        metadata.family_name(metric)
    }))
}

/// Writes the bytes that identify a series' source. Their hash must stay the same in later
/// releases, or new samples could overtake a backlog.
fn put_source(out: &mut Vec<u8>, tenant: &str, labels: &Labels<'_>) {
    out.clear();
    out.extend_from_slice(tenant.as_bytes());
    for name in SOURCE_LABELS {
        // The separator 0xff never occurs in UTF-8.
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
