//! Gathers the samples of one record into points, wherever in the record a point's series are.
//!
//! The staleness marker of a histogram that this process has never sent becomes one point of the
//! declared type, as in the collector.

mod resources;

use super::catalog::{Catalog, CatalogSeries, Catalogs, TargetAttributes, intern};
use super::endings::{LastEncoding, LastEncodings, TargetEncodings};
use super::meaning::MetricMapping;
use super::native;
use super::plan::{Metric, Omission, Point, PointPlan};
use super::values::{PointValues, nanoseconds, put_exemplar, put_times};
use super::wire::{DataType, attributes_field, part, put_attribute, put_fixed};
use crate::encode::families::{Families, Role};
use crate::encode::{TargetLabels, positions, tail_from, take};
use ahash::{AHashMap, AHashSet};
use resources::{InfoSource, Resource};
use ringscrape_base::series::AUTOMATIC_NAMES;
use ringscrape_model::otlp::Conversion;
use ringscrape_wal::definition::{Block, FamilyKind, Route};
use ringscrape_wal::scrape::{OptionalColumns, STALE_NAN_BITS, Scrape};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const TARGET_INFO: &str = "target_info";
/// Buffers are preallocated for records of up to this many samples.
const SAMPLES_RESERVED: usize = 1 << 13;

/// What decides a record's points, apart from its labels.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Options<'a> {
    pub(crate) conversion: &'a Conversion,
    /// The position of the first sample that is not in a batch yet.
    pub(crate) from: u32,
    pub(crate) exemplars: bool,
    pub(crate) help: bool,
    pub(crate) timestamp_ms_min: Option<i64>,
}

/// The emptied buffers of the latest record. Allocating new ones each time would fragment the heap.
#[derive(Debug, Default)]
pub(crate) struct Buffers {
    plan: PointPlan,
    samples: Vec<(u32, Sample)>,
}

impl Buffers {
    /// Keeps the buffers of a plan that has been written, unless they are unusually large.
    pub(crate) fn reuse(&mut self, mut plan: PointPlan) {
        if plan.points.len() <= SAMPLES_RESERVED {
            plan.points.clear();
            plan.values.clear();
            plan.heads.clear();
            let spare = &mut self.plan;
            spare.points = plan.points;
            spare.values = plan.values;
            spare.heads = plan.heads;
        }
    }
}

/// Makes the points of a record. `relabelled` is as `template` in `encode::encode`.
pub(crate) fn gather(
    scrape: &Scrape,
    labels: &TargetLabels,
    options: Options<'_>,
    (kept, endings, spare): (&mut Catalogs, &mut LastEncodings, &mut Buffers),
    relabelled: &mut dyn FnMut(&Arc<Block>) -> Option<Arc<Block>>,
) -> PointPlan {
    let target = TargetAttributes::new(labels);
    let live = scrape.layout.runs.iter().map(|run| (run, false));
    let count = scrape.layout.runs.len().min(1 << 8);
    let mut known = AHashMap::with_capacity(count);
    let mut blocks = Vec::with_capacity(count);
    let mut catalogs = Vec::with_capacity(count);
    let runs = live.chain(scrape.stale.iter().map(|run| (run, true)));
    let catalog_of_run = Vec::from_iter(runs.map(|(run, is_stale)| {
        intern(&mut known, (run.block.id, is_stale), &mut catalogs, || {
            blocks.push((&*run.block, is_stale));
            let sent = relabelled(&run.block);
            let sent = sent.as_ref().unwrap_or(&run.block);
            kept.get(&run.block, sent, labels, &target, options.conversion)
        })
    }));
    catalogs.iter().for_each(|catalog| catalog.prefetch());
    let no_sides = OptionalColumns::default();
    let mut gatherer = Gatherer {
        options,
        sides: scrape.sides.as_deref().unwrap_or(&no_sides),
        target: &target,
        catalogs: &catalogs,
        names: Names::new(&blocks, &catalogs, scrape.route.has(Route::PUSHED)),
        groups: Groups::default(),
        known: PlanIndexes::default(),
        infos: Vec::new(),
        timestamped_info: match &options.conversion.resource {
            None => InfoSource::Inherited,
            Some(own) if own.separates_timestamped => InfoSource::Timestamped,
            Some(_) => InfoSource::Current,
        },
        up: None,
        start_ms: options
            .conversion
            .start_time_metrics
            .first()
            .and_then(|_| page_start_ms(scrape, &catalogs, &catalog_of_run)),
        endings: endings.take(scrape.target.key, scrape.timestamp_ms),
        at_ms: scrape.timestamp_ms,
        bounds: Arc::default(),
        plan: std::mem::take(&mut spare.plan),
    };
    gatherer.groups.samples = std::mem::take(&mut spare.samples);
    gatherer.reserve(positions(scrape) as usize);
    gatherer.read(scrape, &catalog_of_run);
    spare.samples = gatherer.add_groups();
    gatherer.add_resources(&scrape.target, endings);
    endings.put_back(scrape.target.key, gatherer.endings);
    let mut plan = gatherer.plan;
    plan.points.sort_by_key(|point| point.first);
    plan.catalogs = catalogs;
    plan.target = target;
    plan.unwritten_positions = options.from..positions(scrape);
    plan
}

#[derive(Debug, Clone, Copy)]
struct Sample {
    position: u32,
    catalog: u32,
    /// Its `name` is an index into `Names::all`.
    series: CatalogSeries,
    time_ns: u64,
    bits: u64,
    /// `InfoSource::Inherited` if the sample has a timestamp of its own.
    info: InfoSource,
}

impl Sample {
    fn is_stale(&self) -> bool {
        self.bits == STALE_NAN_BITS
    }
}

struct NameInfo<'a> {
    mapping: MetricMapping<'a>,
    /// If a point can consist of several series, an id that all their names share.
    stem: Option<u32>,
    is_automatic: bool,
    /// The latest point's scope and shape, and its metric.
    latest: Option<((u32, DataType), u32)>,
}

/// The names of all catalogs.
struct Names<'a> {
    all: Vec<NameInfo<'a>>,
    /// The index in `all` at which the names of each catalog begin.
    starts: Vec<u32>,
    /// Whether a `target_info` may be going stale, so that staleness markers need the previous
    /// resource.
    may_end_info: bool,
    may_have_info: bool,
    /// Whether the record has live series other than the automatic ones, such as `up`.
    has_scraped_series: bool,
}

impl<'a> Names<'a> {
    /// A pushed record may miss a part of a histogram, or its `target_info`. So each of its series
    /// becomes a point of its own.
    fn new(blocks: &[(&'a Block, bool)], catalogs: &'a [Arc<Catalog>], is_pushed: bool) -> Self {
        let [live, stale] = [false, true].map(|is_stale| {
            let own = blocks
                .iter()
                .zip(catalogs)
                .filter(|(entry, _)| entry.1 == is_stale);
            let mut families = Families::of(own.clone().map(|(entry, _)| entry.0).collect());
            families.resolve_conflicts(
                own.map(|(entry, catalog)| (entry.0, catalog.names().map(|name| name[0]))),
            );
            families
        });
        let mut all =
            Vec::with_capacity(catalogs.iter().map(|catalog| catalog.names().len()).sum());
        let mut starts = Vec::with_capacity(catalogs.len());
        let mut may_end_info = false;
        let mut has_scraped_series = is_pushed;
        let mut bare = Vec::new();
        let mut with_total = AHashSet::new();
        for (catalog, &(_, is_stale)) in catalogs.iter().zip(blocks) {
            starts.push(all.len() as u32);
            for names in catalog.names() {
                may_end_info |= is_stale && names[1] == TARGET_INFO;
                let former = is_stale.then(|| stale.find(names[0])).flatten();
                let found = former.or_else(|| live.find(names[0]));
                let found = found.filter(|(_, role, _)| !is_pushed || *role == Role::Value);
                if let Some((family, Role::Value, _)) = found
                    && family.kind == FamilyKind::Counter
                {
                    if *family.name != *names[0] {
                        with_total.insert(&*family.name);
                    } else if !names[0].ends_with("_total") {
                        bare.push((all.len(), names));
                    }
                }
                let is_automatic = AUTOMATIC_NAMES.contains(&names[0]);
                has_scraped_series |= !is_stale && !is_automatic;
                all.push(NameInfo {
                    mapping: MetricMapping::new(names, found),
                    stem: None,
                    is_automatic,
                    latest: None,
                });
            }
        }
        // In OpenMetrics, Go declares a gauge `x` and a counter `x_total` under the same name. A
        // scrape that was not written for an OTLP endpoint has only the counter's family.
        for (index, [logged, name]) in bare {
            if with_total.contains(logged) {
                all[index].mapping = MetricMapping::plain(name);
                all[index].mapping.kind = FamilyKind::Gauge;
            }
        }
        let has_created = all.iter().any(|name| name.mapping.role == Role::Created);
        let mut stems = AHashMap::new();
        for (NameInfo { mapping, stem, .. }, number) in all.iter_mut().zip(0..) {
            let is_multi_series = match mapping.role {
                Role::Value => has_created && mapping.kind == FamilyKind::Counter,
                role => role != Role::Unsupported,
            };
            *stem = is_multi_series.then(|| *stems.entry(mapping.stem()).or_insert(number));
        }
        Self {
            may_have_info: !is_pushed && all.iter().any(|name| name.mapping.name == TARGET_INFO),
            all,
            starts,
            may_end_info,
            has_scraped_series,
        }
    }
}

/// What a point's samples have in common: stem, labels and time, and whether they are stale.
type PointKey = ((u32, u64, u64), bool);

/// The samples that may share their point with others.
#[derive(Default)]
struct Groups {
    indexes: AHashMap<PointKey, u32>,
    keys: Vec<PointKey>,
    /// Each sample with the index of its key.
    samples: Vec<(u32, Sample)>,
}

impl Groups {
    #[inline]
    fn add(&mut self, key: PointKey, sample: Sample) {
        let index = match self.samples.last() {
            Some((index, _)) if self.keys[*index as usize] == key => *index,
            _ => intern(&mut self.indexes, key, &mut self.keys, || key),
        };
        self.samples.push((index, sample));
    }
}

/// Lookup tables for the resources, scopes and metrics that the plan has so far.
#[derive(Default)]
struct PlanIndexes<'a> {
    resources: AHashMap<Resource<'a>, u32>,
    resources_in_order: Vec<Resource<'a>>,
    scopes: AHashMap<(u64, InfoSource), u32>,
    latest_scope: Option<((u32, u32, InfoSource), u32)>,
    metrics: AHashMap<(u32, DataType, &'a str), u32>,
}

struct Gatherer<'a> {
    options: Options<'a>,
    sides: &'a OptionalColumns,
    target: &'a TargetAttributes,
    catalogs: &'a [Arc<Catalog>],
    names: Names<'a>,
    groups: Groups,
    known: PlanIndexes<'a>,
    /// The samples of `target_info`, each with whether it may be sent.
    infos: Vec<(Sample, bool)>,
    /// The `target_info` to use for series that have their own timestamps.
    timestamped_info: InfoSource,
    up: Option<Sample>,
    /// The start time for the points that have none of their own.
    start_ms: Option<i64>,
    endings: TargetEncodings,
    at_ms: i64,
    /// The latest custom bounds, which the remembered encodings of a family share.
    bounds: Arc<[u8]>,
    plan: PointPlan,
}

impl<'a> Gatherer<'a> {
    /// Preallocates for a typical record with this many samples, because growing is far slower.
    fn reserve(&mut self, samples: usize) {
        let names = self.names.all.len();
        let samples = samples.min(SAMPLES_RESERVED);
        self.known.metrics.reserve(names);
        self.plan.metrics.reserve(names);
        self.plan.heads.reserve(160 * names.min(samples));
        self.plan.points.reserve(samples);
        self.plan.values.reserve(24 * samples);
        self.groups.samples.reserve(samples);
    }

    fn read(&mut self, scrape: &Scrape, catalog_of_run: &[u32]) {
        let sides = self.sides;
        let values = &scrape.values;
        let mut skipped = &sides.skipped[..];
        let mut timestamps = &sides.timestamps[..];
        let mut histograms = &sides.histograms[..];
        let mut positions = 0..;
        let runs = scrape.layout.runs.iter().chain(&scrape.stale);
        for (run, &catalog) in runs.zip(catalog_of_run) {
            let all = &self.catalogs[catalog as usize].series;
            for (entry, position) in (run.from..run.to).zip(&mut positions) {
                let own = take(&mut timestamps, position, |side| side.index);
                let timestamp_ms = own.map_or(scrape.timestamp_ms, |side| side.timestamp_ms);
                let histogram = take(&mut histograms, position, |side| side.index);
                let is_stale = position >= scrape.layout.len;
                if take(&mut skipped, position, |index| *index).is_some() {
                    self.add_unsent_info(catalog, entry, is_stale);
                    continue;
                }
                let bits = match is_stale {
                    false => values.get(position as usize).map(|value| value.to_bits()),
                    true => Some(STALE_NAN_BITS),
                };
                let series = all.get(entry as usize);
                let series = series.filter(|series| series.name != CatalogSeries::MALFORMED);
                let omission = match (series.copied().zip(bits), nanoseconds(timestamp_ms)) {
                    (None, _) => Omission::Malformed,
                    (Some((series, _)), _) if series.name == CatalogSeries::NONE => {
                        Omission::Relabelled
                    }
                    _ if Some(timestamp_ms) < self.options.timestamp_ms_min => Omission::TooOld,
                    (_, None) => Omission::Unsupported,
                    (Some((mut series, bits)), Some(time_ns)) => {
                        series.name += self.names.starts[catalog as usize];
                        let sample = Sample {
                            position,
                            catalog,
                            series,
                            time_ns,
                            bits,
                            info: own.map_or(InfoSource::Current, |_| InfoSource::Inherited),
                        };
                        self.add(sample, histogram.map(|side| &*side.bytes));
                        continue;
                    }
                };
                self.add_unsent_info(catalog, entry, is_stale);
                self.plan.omitted.push((position, omission));
            }
        }
    }

    #[inline]
    fn add(&mut self, sample: Sample, histogram: Option<&[u8]>) {
        let NameInfo { mapping, stem, .. } = &self.names.all[sample.series.name as usize];
        if self.names.may_have_info && mapping.name == TARGET_INFO && histogram.is_none() {
            return self
                .infos
                .push((sample, sample.position >= self.options.from));
        }
        match (histogram, *stem) {
            _ if sample.position < self.options.from => {}
            (Some(histogram), _) => self.add_native(sample, histogram),
            (None, None) => match self.last_encoding(&sample) {
                Some(LastEncoding::Native(data_type, bounds)) => {
                    let data_type = *data_type;
                    let is_plain = mapping.role != Role::Value;
                    native::put_marker(data_type, &bounds.clone(), &mut self.plan.values);
                    self.add_point(sample, &[(0, sample)], data_type, is_plain, None);
                }
                Some(LastEncoding::Unsent) => self.omit(sample),
                _ => self.add_single(sample),
            },
            (None, Some(stem)) => {
                let catalog = &self.catalogs[sample.catalog as usize];
                let mut labels = catalog.sets[sample.series.set as usize].hash;
                if !matches!(mapping.role, Role::Bucket | Role::Quantile)
                    && let Some(bound) = catalog.bounds.get(sample.series.bound as usize)
                {
                    labels = labels.wrapping_add(bound.label.hash);
                }
                let key = ((stem, labels, sample.time_ns), sample.is_stale());
                self.groups.add(key, sample);
            }
        }
    }

    fn mapping(&self, sample: &Sample) -> &MetricMapping<'a> {
        &self.names.all[sample.series.name as usize].mapping
    }

    /// The key in `endings` of the point that a sample is, or is a part of.
    fn encoding_key(&self, sample: &Sample) -> u64 {
        let mapping = self.mapping(sample);
        let catalog = &self.catalogs[sample.catalog as usize];
        let kind = (mapping.kind as u64) << 1 | u64::from(mapping.role == Role::Value);
        let labels = catalog.sets[sample.series.set as usize].hash;
        xxh3_64_with_seed(mapping.metric.as_bytes(), labels ^ kind)
    }

    /// Remembers how a sample was encoded. `None` means that this follows from its family.
    #[inline]
    fn remember_encoding(&mut self, sample: &Sample, ending: Option<LastEncoding>) {
        match ending {
            _ if sample.is_stale() => None,
            Some(own) => self
                .endings
                .insert(self.encoding_key(sample), (own, self.at_ms)),
            None if self.endings.is_empty() => None,
            None => self.endings.remove(&self.encoding_key(sample)),
        };
    }

    /// For a staleness marker, how the series' last sample was encoded.
    #[inline(always)]
    fn last_encoding(&self, sample: &Sample) -> Option<&LastEncoding> {
        let key =
            (sample.is_stale() && !self.endings.is_empty()).then(|| self.encoding_key(sample))?;
        Some(&self.endings.get(&key)?.0)
    }

    fn omit(&mut self, sample: Sample) {
        self.plan
            .omitted
            .push((sample.position, Omission::Unsupported));
    }

    fn add_native(&mut self, mut sample: Sample, histogram: &[u8]) {
        let start = self.plan.values.len();
        let Some(data_type) = native::put(histogram, &mut self.plan.values) else {
            self.remember_encoding(&sample, Some(LastEncoding::Unsent));
            return self.omit(sample);
        };
        let ending =
            (self.mapping(&sample).single_point_type(true) != Some(data_type)).then(|| {
                let bounds = part(&self.plan.values[start..], 7);
                if *self.bounds != *bounds {
                    self.bounds = bounds.into();
                }
                LastEncoding::Native(data_type, self.bounds.clone())
            });
        self.remember_encoding(&sample, ending);
        // An imported histogram is a staleness marker if its sum is one.
        sample.bits = super::wire::number(histogram, 3);
        let is_plain = self.mapping(&sample).role != Role::Value;
        self.add_point(sample, &[(0, sample)], data_type, is_plain, None)
            .is_native = true;
    }

    /// Adds a float as a point by itself. It becomes a plain gauge if it should have been part of a
    /// larger point.
    fn add_single(&mut self, sample: Sample) {
        let data_type = self.mapping(&sample).single_point_type(sample.is_stale());
        if data_type != Some(DataType::Exponential) {
            put_fixed(&mut self.plan.values, 4, sample.bits);
        }
        let is_plain = data_type.is_none();
        let data_type = data_type.unwrap_or(DataType::Gauge);
        // A scraped page or an imported record may have buckets without declaring their histogram.
        let mapping = self.mapping(&sample);
        let is_bucket = sample.series.bound != CatalogSeries::NONE
            && mapping.kind == FamilyKind::Unknown
            && mapping.name.ends_with("_bucket");
        self.add_point(sample, &[(0, sample)], data_type, is_plain, None)
            .is_plain |= is_bucket;
    }

    /// Adds a series that cannot form a point with its family. Its bound is formatted as receivers
    /// format those of points, so that it stays the same series, unless two bounds would become
    /// equal.
    fn add_part(&mut self, mut sample: Sample, keeps_spelling: bool) {
        let bounds = &self.catalogs[sample.catalog as usize].bounds;
        if let Some(bound) = bounds.get(sample.series.bound as usize)
            && let Some(name) = self.mapping(&sample).role.bound_name()
            && (bound.value.is_finite() && !keeps_spelling)
        {
            let field = attributes_field(DataType::Gauge.field());
            put_attribute(&mut self.plan.values, field, name, &bound.value.to_string());
            sample.series.bound = CatalogSeries::NONE;
        }
        self.add_single(sample);
    }

    /// Makes points of the grouped samples, and returns their emptied buffer.
    fn add_groups(&mut self) -> Vec<(u32, Sample)> {
        let mut groups = std::mem::take(&mut self.groups);
        let mut lines = PointValues::default();
        if !groups.samples.is_sorted_by_key(|(index, _)| *index) {
            groups.samples.sort_by_key(|(index, _)| *index);
        }
        for group in groups.samples.chunk_by(|a, b| a.0 == b.0) {
            let (point, is_stale) = groups.keys[group[0].0 as usize];
            let mut named = group[0].1;
            lines.clear();
            for (_, sample) in group {
                let bounds = &self.catalogs[sample.catalog as usize].bounds;
                let bound = bounds.get(sample.series.bound as usize);
                let role = self.mapping(sample).role;
                let is_blank = is_stale && role != Role::Value;
                let value = f64::from_bits(if is_blank { 0 } else { sample.bits });
                lines.add(role, bound.map_or(f64::NAN, |bound| bound.value), value);
                if role == Role::Value {
                    named = *sample;
                }
            }
            let data_type = match self.mapping(&named).kind {
                FamilyKind::Histogram => DataType::Histogram,
                FamilyKind::Summary => DataType::Summary,
                _ => DataType::Counter,
            };
            // A stale point would also end those of its series that are still live.
            let has_live_series = is_stale && groups.indexes.contains_key(&(point, false));
            let is_plain = has_live_series
                || self.last_encoding(&named).is_some()
                || lines.put(data_type, &mut self.plan.values).is_none();
            self.remember_encoding(&named, is_plain.then_some(LastEncoding::Plain));
            if is_plain {
                for (_, sample) in group {
                    self.add_part(*sample, lines.has_duplicate);
                }
                continue;
            }
            if matches!(self.mapping(&named).role, Role::Bucket | Role::Quantile) {
                named.series.bound = CatalogSeries::NONE;
            }
            self.add_point(named, group, data_type, false, lines.start_ms());
        }
        groups.samples.clear();
        groups.samples.shrink_to(SAMPLES_RESERVED);
        groups.samples
    }

    /// Completes the point of `samples`, whose numbers have just been encoded. It has the name and
    /// labels of `named`.
    #[inline(always)]
    fn add_point(
        &mut self,
        named: Sample,
        samples: &[(u32, Sample)],
        data_type: DataType,
        is_plain: bool,
        created_ms: Option<i64>,
    ) -> &mut Point {
        let metric = self.metric(&named, data_type, is_plain);
        let sides = self.sides;
        let PointPlan { values, points, .. } = &mut self.plan;
        let mut start_ms = created_ms;
        if !sides.start_timestamps.is_empty() || self.start_ms.is_some() {
            let mut starts = tail_from(&sides.start_timestamps, named.position, |side| side.index);
            let start = take(&mut starts, named.position, |side| side.index);
            let of_page = self.start_ms.filter(|_| data_type != DataType::Gauge);
            start_ms = start.map(|side| side.timestamp_ms).or(start_ms).or(of_page);
        }
        put_times(data_type, start_ms, named.time_ns, named.is_stale(), values);
        let mut exemplars = 0;
        if self.options.exemplars && !sides.exemplars.is_empty() {
            for (_, sample) in samples {
                let mut left = tail_from(&sides.exemplars, sample.position, |side| side.index);
                while let Some(exemplar) = take(&mut left, sample.position, |side| side.index) {
                    exemplars += u32::from(put_exemplar(data_type, exemplar, values));
                }
            }
        }
        let first = samples[0].1.position;
        points.push(Point {
            first,
            last: samples[samples.len() - 1].1.position,
            samples: samples.len() as u32,
            metric,
            catalog: named.catalog,
            set: named.series.set,
            bound: named.series.bound,
            values: points.last().map_or(0, |before| before.values.end)..values.len(),
            time_ns: named.time_ns,
            exemplars,
            is_native: false,
            is_plain,
        });
        points.last_mut().expect("BUG: a point is gone")
    }

    #[inline(always)]
    fn metric(&mut self, sample: &Sample, data_type: DataType, is_plain: bool) -> u32 {
        let scope = self.scope(sample);
        match &self.names.all[sample.series.name as usize].latest {
            Some((latest, metric)) if *latest == (scope, data_type) && !is_plain => *metric,
            _ => self.intern_metric(sample.series.name, scope, data_type, is_plain),
        }
    }

    #[inline(never)]
    fn intern_metric(&mut self, name: u32, scope: u32, data_type: DataType, is_plain: bool) -> u32 {
        let name = &mut self.names.all[name as usize];
        let mut mapping = match is_plain {
            true => MetricMapping::plain(name.mapping.name),
            false => name.mapping,
        };
        // A result of aggregation is declared by its output, whatever its inputs are.
        if matches!(data_type, DataType::Histogram | DataType::Exponential) {
            mapping.kind = FamilyKind::Histogram;
        }
        let PointPlan { metrics, heads, .. } = &mut self.plan;
        let key = (scope, data_type, mapping.metric);
        let metric = intern(&mut self.known.metrics, key, metrics, || {
            let start = heads.len();
            mapping.put_head(self.options.help, heads);
            let head = start..heads.len();
            Metric {
                scope,
                data_type,
                head,
            }
        });
        name.latest = (!is_plain).then_some(((scope, data_type), metric));
        metric
    }
}

/// The start time of a scraped page, from the first of `start_time_metrics` that it has exactly
/// once.
fn page_start_ms(scrape: &Scrape, catalogs: &[Arc<Catalog>], of_run: &[u32]) -> Option<i64> {
    let mut found = Vec::new();
    let mut position = 0;
    for (run, catalog) in scrape.layout.runs.iter().zip(of_run) {
        let starts = catalogs[*catalog as usize].start_time_series.iter();
        let own = starts.filter(|(_, entry)| (run.from..run.to).contains(entry));
        found.extend(own.map(|(rank, entry)| (*rank, position + entry - run.from)));
        position += run.to.saturating_sub(run.from);
    }
    found.sort_unstable();
    let only = found
        .chunk_by(|a, b| a.0 == b.0)
        .find(|group| group.len() == 1)?;
    let seconds = scrape.values.get(only[0].1 as usize)?;
    Some((seconds * 1e3).round() as i64).filter(|ms| *ms > 0)
}
