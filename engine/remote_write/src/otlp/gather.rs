//! Gathers the samples of one record into points, wherever in the record a point's series are.

mod resources;

use super::catalog::{Catalog, Catalogs, Series, TargetAttributes, intern};
use super::endings::{Ending, Endings, OfTarget};
use super::meaning::Meaning;
use super::native;
use super::plan::{Metric, Omission, Plan, Point};
use super::values::{Lines, nanoseconds, put_exemplar, put_times};
use super::wire::{Shape, attributes_field, part, put_attribute, put_fixed};
use crate::encode::families::{Families, Role};
use crate::encode::{TargetLabels, positions, tail_from, take};
use ahash::{AHashMap, AHashSet};
use resources::{Info, Resource};
use ringscrape_base::series::AUTOMATIC_NAMES;
use ringscrape_model::otlp::Conversion;
use ringscrape_wal::definition::{Block, FamilyKind, Route};
use ringscrape_wal::scrape::{OptionalColumns, STALE_NAN_BITS, Scrape};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const TARGET_INFO: &str = "target_info";
/// Buffers are made ready for records of up to this size.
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

/// The emptied buffers of the latest record. New ones would each land in another gap of the heap,
/// and keep all those in memory.
#[derive(Debug, Default)]
pub(crate) struct Buffers {
    plan: Plan,
    samples: Vec<(u32, Sample)>,
}

impl Buffers {
    /// Keeps those of a plan that has been written, unless they are unusually large.
    pub(crate) fn reuse(&mut self, mut plan: Plan) {
        if plan.points.len() <= SAMPLES_RESERVED {
            plan.points.clear();
            plan.values.clear();
            plan.heads.clear();
            let spare = &mut self.plan;
            (spare.points, spare.values, spare.heads) = (plan.points, plan.values, plan.heads);
        }
    }
}

/// Makes the points of a record. `relabelled` is as `template` in `encode::encode`.
pub(crate) fn gather(
    (scrape, labels): (&Scrape, &TargetLabels),
    options: Options<'_>,
    (kept, endings, spare): (&mut Catalogs, &mut Endings, &mut Buffers),
    relabelled: &mut dyn FnMut(&Arc<Block>) -> Option<Arc<Block>>,
) -> Plan {
    let target = TargetAttributes::new(labels);
    let live = scrape.layout.runs.iter().map(|run| (run, false));
    let count = scrape.layout.runs.len().min(1 << 8);
    let mut known = AHashMap::with_capacity(count);
    let (mut blocks, mut catalogs) = (Vec::with_capacity(count), Vec::with_capacity(count));
    let runs = live.chain(scrape.stale.iter().map(|run| (run, true)));
    let catalog_of_run = Vec::from_iter(runs.map(|(run, is_stale)| {
        intern(&mut known, (run.block.id, is_stale), &mut catalogs, || {
            blocks.push((&*run.block, is_stale));
            let sent = relabelled(&run.block);
            let sent = sent.as_ref().unwrap_or(&run.block);
            kept.get((&run.block, sent), (labels, &target), options.conversion)
        })
    }));
    catalogs.iter().for_each(|own| own.prefetch());
    let no_sides = OptionalColumns::default();
    let mut gatherer = Gatherer {
        options,
        sides: scrape.sides.as_deref().unwrap_or(&no_sides),
        target: &target,
        catalogs: &catalogs,
        names: Names::new(&blocks, &catalogs, scrape.route.has(Route::PUSHED)),
        groups: Groups::default(),
        known: Known::default(),
        infos: Vec::new(),
        timestamped: match &options.conversion.resource {
            None => Info::Inherited,
            Some(own) if own.separates_timestamped => Info::Timestamped,
            Some(_) => Info::Current,
        },
        up: None,
        start_ms: (options.conversion.start_time_metrics.first())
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
    (plan.catalogs, plan.target) = (catalogs, target);
    plan.left = options.from..positions(scrape);
    plan
}

#[derive(Debug, Clone, Copy)]
struct Sample {
    position: u32,
    catalog: u32,
    /// Its `name` is an index into `Names::all`.
    series: Series,
    time_ns: u64,
    bits: u64,
    /// `Inherited` if it has a timestamp of its own.
    info: Info,
}

impl Sample {
    fn is_stale(&self) -> bool {
        self.bits == STALE_NAN_BITS
    }
}

struct Name<'a> {
    meaning: Meaning<'a>,
    /// If a point can have several series, a number that all their names have.
    stem: Option<u32>,
    is_automatic: bool,
    /// The latest point's scope and shape, and its metric.
    latest: Option<((u32, Shape), u32)>,
}

/// The names of all catalogs.
struct Names<'a> {
    all: Vec<Name<'a>>,
    /// Where those of each catalog begin.
    starts: Vec<u32>,
    /// Whether a `target_info` may end, so that markers need the resource as it was.
    may_end_info: bool,
    may_have_info: bool,
    /// Whether there are live series beside the automatic ones.
    has_page: bool,
}

impl<'a> Names<'a> {
    /// A pushed record may lack a part of a histogram, or its `target_info`. So each of its series
    /// stands alone.
    fn new(blocks: &[(&'a Block, bool)], catalogs: &'a [Arc<Catalog>], is_pushed: bool) -> Self {
        let [live, stale] = [false, true].map(|is_stale| {
            let own = blocks
                .iter()
                .zip(catalogs)
                .filter(|(one, _)| one.1 == is_stale);
            let mut families = Families::of(own.clone().map(|(one, _)| one.0).collect());
            families.settle(own.map(|(one, catalog)| (one.0, catalog.names().map(|it| it[0]))));
            families
        });
        let mut all = Vec::with_capacity(catalogs.iter().map(|own| own.names().len()).sum());
        let (mut starts, mut may_end_info) = (Vec::with_capacity(catalogs.len()), false);
        let mut has_page = is_pushed;
        let (mut bare, mut with_total) = (Vec::new(), AHashSet::new());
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
                has_page |= !is_stale && !is_automatic;
                all.push(Name {
                    meaning: Meaning::new(names, found),
                    stem: None,
                    is_automatic,
                    latest: None,
                });
            }
        }
        // In OpenMetrics, Go declares a gauge `x` and a counter `x_total` under the same name.
        // A scrape that was not logged for OTLP has only the counter's family.
        for (index, [logged, name]) in bare {
            if with_total.contains(logged) {
                all[index].meaning = Meaning::plain(name);
                all[index].meaning.kind = FamilyKind::Gauge;
            }
        }
        let has_created = all.iter().any(|name| name.meaning.role == Role::Created);
        let mut stems = AHashMap::new();
        for (Name { meaning, stem, .. }, number) in all.iter_mut().zip(0..) {
            let has_company = match meaning.role {
                Role::Value => has_created && meaning.kind == FamilyKind::Counter,
                role => role != Role::Misfit,
            };
            *stem = has_company.then(|| *stems.entry(meaning.stem()).or_insert(number));
        }
        Self {
            may_have_info: !is_pushed && all.iter().any(|name| name.meaning.name == TARGET_INFO),
            all,
            starts,
            may_end_info,
            has_page,
        }
    }
}

/// What a point's samples have in common: stem, labels and time, and whether they are stale.
type Key = ((u32, u64, u64), bool);

/// The samples that may share their point with others.
#[derive(Default)]
struct Groups {
    indexes: AHashMap<Key, u32>,
    keys: Vec<Key>,
    /// Each with the index of its key.
    samples: Vec<(u32, Sample)>,
}

impl Groups {
    #[inline]
    fn add(&mut self, key: Key, sample: Sample) {
        let index = match self.samples.last() {
            Some((index, _)) if self.keys[*index as usize] == key => *index,
            _ => intern(&mut self.indexes, key, &mut self.keys, || key),
        };
        self.samples.push((index, sample));
    }
}

/// The indexes of what the plan has so far.
#[derive(Default)]
struct Known<'a> {
    resources: AHashMap<Resource<'a>, u32>,
    resources_in_order: Vec<Resource<'a>>,
    scopes: AHashMap<(u64, Info), u32>,
    latest_scope: Option<((u32, u32, Info), u32)>,
    metrics: AHashMap<(u32, Shape, &'a str), u32>,
}

struct Gatherer<'a> {
    options: Options<'a>,
    sides: &'a OptionalColumns,
    target: &'a TargetAttributes,
    catalogs: &'a [Arc<Catalog>],
    names: Names<'a>,
    groups: Groups,
    known: Known<'a>,
    /// The samples of `target_info`, each with whether it may be sent.
    infos: Vec<(Sample, bool)>,
    /// For the series with their own timestamps.
    timestamped: Info,
    up: Option<Sample>,
    /// For the points that have no start time of their own.
    start_ms: Option<i64>,
    endings: OfTarget,
    at_ms: i64,
    /// The latest custom bounds, which the endings of a family share.
    bounds: Arc<[u8]>,
    plan: Plan,
}

impl<'a> Gatherer<'a> {
    /// Makes room for a usual record of so many samples, because growing takes far longer.
    fn reserve(&mut self, samples: usize) {
        let (names, samples) = (self.names.all.len(), samples.min(SAMPLES_RESERVED));
        self.known.metrics.reserve(names);
        self.plan.metrics.reserve(names);
        self.plan.heads.reserve(160 * names.min(samples));
        self.plan.points.reserve(samples);
        self.plan.values.reserve(24 * samples);
        self.groups.samples.reserve(samples);
    }

    fn read(&mut self, scrape: &Scrape, catalog_of_run: &[u32]) {
        let (sides, values) = (self.sides, &scrape.values);
        let (mut skipped, mut timestamps) = (&sides.skipped[..], &sides.timestamps[..]);
        let (mut histograms, mut positions) = (&sides.histograms[..], 0..);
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
                    false => values.get(position as usize).map(|one| one.to_bits()),
                    true => Some(STALE_NAN_BITS),
                };
                let series = all.get(entry as usize);
                let series = series.filter(|one| one.name != Series::MALFORMED);
                let omission = match (series.copied().zip(bits), nanoseconds(timestamp_ms)) {
                    (None, _) => Omission::Malformed,
                    (Some((series, _)), _) if series.name == Series::NONE => Omission::Relabelled,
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
                            info: own.map_or(Info::Current, |_| Info::Inherited),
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
        let Name { meaning, stem, .. } = &self.names.all[sample.series.name as usize];
        if self.names.may_have_info && meaning.name == TARGET_INFO && histogram.is_none() {
            return (self.infos).push((sample, sample.position >= self.options.from));
        }
        match (histogram, *stem) {
            _ if sample.position < self.options.from => {}
            (Some(histogram), _) => self.add_native(sample, histogram),
            (None, None) => match self.ending(&sample) {
                Some(Ending::Native(shape, bounds)) => {
                    let kind = (*shape, meaning.role != Role::Value);
                    native::put_marker(kind.0, &bounds.clone(), &mut self.plan.values);
                    self.add_point(sample, &[(0, sample)], kind, None);
                }
                Some(Ending::Unsent) => self.omit(sample),
                _ => self.add_alone(sample),
            },
            (None, Some(stem)) => {
                let catalog = &self.catalogs[sample.catalog as usize];
                let mut labels = catalog.sets[sample.series.set as usize].hash;
                if !matches!(meaning.role, Role::Bucket | Role::Quantile)
                    && let Some(bound) = catalog.bounds.get(sample.series.bound as usize)
                {
                    labels = labels.wrapping_add(bound.label.hash);
                }
                let key = ((stem, labels, sample.time_ns), sample.is_stale());
                self.groups.add(key, sample);
            }
        }
    }

    fn meaning(&self, sample: &Sample) -> &Meaning<'a> {
        &self.names.all[sample.series.name as usize].meaning
    }

    /// The key in `endings` of the point that a sample is, or is a part of.
    fn ending_key(&self, sample: &Sample) -> u64 {
        let meaning = self.meaning(sample);
        let catalog = &self.catalogs[sample.catalog as usize];
        let kind = (meaning.kind as u64) << 1 | u64::from(meaning.role == Role::Value);
        let labels = catalog.sets[sample.series.set as usize].hash;
        xxh3_64_with_seed(meaning.metric.as_bytes(), labels ^ kind)
    }

    /// Notes how a sample went. `None` says that its family tells that.
    #[inline]
    fn note(&mut self, sample: &Sample, ending: Option<Ending>) {
        match ending {
            _ if sample.is_stale() => None,
            Some(own) => (self.endings).insert(self.ending_key(sample), (own, self.at_ms)),
            None if self.endings.is_empty() => None,
            None => self.endings.remove(&self.ending_key(sample)),
        };
    }

    /// For a staleness marker, what was noted of the last sample.
    #[inline(always)]
    fn ending(&self, sample: &Sample) -> Option<&Ending> {
        let key =
            (sample.is_stale() && !self.endings.is_empty()).then(|| self.ending_key(sample))?;
        Some(&self.endings.get(&key)?.0)
    }

    fn omit(&mut self, sample: Sample) {
        (self.plan.omitted).push((sample.position, Omission::Unsupported));
    }

    fn add_native(&mut self, mut sample: Sample, histogram: &[u8]) {
        let start = self.plan.values.len();
        let Some(shape) = native::put(histogram, &mut self.plan.values) else {
            self.note(&sample, Some(Ending::Unsent));
            return self.omit(sample);
        };
        let ending = (self.meaning(&sample).shape_alone(true) != Some(shape)).then(|| {
            let bounds = part(&self.plan.values[start..], 7);
            if *self.bounds != *bounds {
                self.bounds = bounds.into();
            }
            Ending::Native(shape, self.bounds.clone())
        });
        self.note(&sample, ending);
        // An imported histogram is a staleness marker if its sum is one.
        sample.bits = super::wire::number(histogram, 3);
        let is_plain = self.meaning(&sample).role != Role::Value;
        self.add_point(sample, &[(0, sample)], (shape, is_plain), None)
            .is_native = true;
    }

    /// Adds a float as a point by itself, which is a plain one if it should have been a part.
    fn add_alone(&mut self, sample: Sample) {
        let shape = self.meaning(&sample).shape_alone(sample.is_stale());
        if shape != Some(Shape::Exponential) {
            put_fixed(&mut self.plan.values, 4, sample.bits);
        }
        let kind = (shape.unwrap_or(Shape::Gauge), shape.is_none());
        // A page or an imported record may not declare a bucket's histogram.
        let meaning = self.meaning(&sample);
        let is_bucket = sample.series.bound != Series::NONE
            && meaning.kind == FamilyKind::Unknown
            && meaning.name.ends_with("_bucket");
        self.add_point(sample, &[(0, sample)], kind, None).is_plain |= is_bucket;
    }

    /// Adds a series that makes no point with its family. Its bound is spelled as receivers spell
    /// those of points, so that it stays the same series, unless two would become equal.
    fn add_part(&mut self, mut sample: Sample, keeps_spelling: bool) {
        let bounds = &self.catalogs[sample.catalog as usize].bounds;
        if let Some(bound) = bounds.get(sample.series.bound as usize)
            && let Some(name) = self.meaning(&sample).role.bound_name()
            && (bound.value.is_finite() && !keeps_spelling)
        {
            let field = attributes_field(Shape::Gauge.field());
            put_attribute(&mut self.plan.values, field, name, &bound.value.to_string());
            sample.series.bound = Series::NONE;
        }
        self.add_alone(sample);
    }

    /// Returns their emptied buffer.
    fn add_groups(&mut self) -> Vec<(u32, Sample)> {
        let (mut groups, mut lines) = (std::mem::take(&mut self.groups), Lines::default());
        if !groups.samples.is_sorted_by_key(|(index, _)| *index) {
            groups.samples.sort_by_key(|(index, _)| *index);
        }
        for group in groups.samples.chunk_by(|a, b| a.0 == b.0) {
            let ((point, is_stale), mut named) = (groups.keys[group[0].0 as usize], group[0].1);
            lines.clear();
            for (_, sample) in group {
                let bounds = &self.catalogs[sample.catalog as usize].bounds;
                let bound = bounds.get(sample.series.bound as usize);
                let role = self.meaning(sample).role;
                let is_blank = is_stale && role != Role::Value;
                let value = f64::from_bits(if is_blank { 0 } else { sample.bits });
                lines.add(role, bound.map_or(f64::NAN, |one| one.value), value);
                if role == Role::Value {
                    named = *sample;
                }
            }
            let shape = match self.meaning(&named).kind {
                FamilyKind::Histogram => Shape::Histogram,
                FamilyKind::Summary => Shape::Summary,
                _ => Shape::Counter,
            };
            // A stale point would also end those of its series that go on.
            let goes_on = is_stale && groups.indexes.contains_key(&(point, false));
            let is_plain = goes_on
                || self.ending(&named).is_some()
                || lines.put(shape, &mut self.plan.values).is_none();
            self.note(&named, is_plain.then_some(Ending::Plain));
            if is_plain {
                for (_, sample) in group {
                    self.add_part(*sample, lines.has_one_twice);
                }
                continue;
            }
            if matches!(self.meaning(&named).role, Role::Bucket | Role::Quantile) {
                named.series.bound = Series::NONE;
            }
            self.add_point(named, group, (shape, false), lines.start_ms());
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
        (shape, is_plain): (Shape, bool),
        created_ms: Option<i64>,
    ) -> &mut Point {
        let metric = self.metric(&named, shape, is_plain);
        let (sides, Plan { values, points, .. }) = (self.sides, &mut self.plan);
        let mut start_ms = created_ms;
        if !sides.start_timestamps.is_empty() || self.start_ms.is_some() {
            let mut starts = tail_from(&sides.start_timestamps, named.position, |side| side.index);
            let start = take(&mut starts, named.position, |side| side.index);
            let of_page = self.start_ms.filter(|_| shape != Shape::Gauge);
            start_ms = start.map(|side| side.timestamp_ms).or(start_ms).or(of_page);
        }
        put_times(shape, (start_ms, named.time_ns), named.is_stale(), values);
        let mut exemplars = 0;
        if self.options.exemplars && !sides.exemplars.is_empty() {
            for (_, sample) in samples {
                let mut left = tail_from(&sides.exemplars, sample.position, |side| side.index);
                while let Some(one) = take(&mut left, sample.position, |side| side.index) {
                    exemplars += u32::from(put_exemplar(shape, one, values));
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
    fn metric(&mut self, sample: &Sample, shape: Shape, is_plain: bool) -> u32 {
        let scope = self.scope(sample);
        match &self.names.all[sample.series.name as usize].latest {
            Some((latest, metric)) if *latest == (scope, shape) && !is_plain => *metric,
            _ => self.other_metric(sample.series.name, scope, shape, is_plain),
        }
    }

    #[inline(never)]
    fn other_metric(&mut self, name: u32, scope: u32, shape: Shape, is_plain: bool) -> u32 {
        let name = &mut self.names.all[name as usize];
        let mut meaning = match is_plain {
            true => Meaning::plain(name.meaning.name),
            false => name.meaning,
        };
        // A result of aggregation is declared by its output, whatever its inputs are.
        if matches!(shape, Shape::Histogram | Shape::Exponential) {
            meaning.kind = FamilyKind::Histogram;
        }
        let Plan { metrics, heads, .. } = &mut self.plan;
        let key = (scope, shape, meaning.metric);
        let metric = intern(&mut self.known.metrics, key, metrics, || {
            let start = heads.len();
            meaning.put_head(self.options.help, heads);
            let head = start..heads.len();
            Metric { scope, shape, head }
        });
        name.latest = (!is_plain).then_some(((scope, shape), metric));
        metric
    }
}

/// The start time of a page, from the first of `start_time_metrics` that it has exactly once.
fn page_start_ms(scrape: &Scrape, catalogs: &[Arc<Catalog>], of_run: &[u32]) -> Option<i64> {
    let (mut found, mut position) = (Vec::new(), 0);
    for (run, catalog) in scrape.layout.runs.iter().zip(of_run) {
        let starts = catalogs[*catalog as usize].starts.iter();
        let own = starts.filter(|(_, entry)| (run.from..run.to).contains(entry));
        found.extend(own.map(|(rank, entry)| (*rank, position + entry - run.from)));
        position += run.to.saturating_sub(run.from);
    }
    found.sort_unstable();
    let only = found.chunk_by(|a, b| a.0 == b.0).find(|it| it.len() == 1)?;
    let seconds = scrape.values.get(only[0].1 as usize)?;
    Some((seconds * 1e3).round() as i64).filter(|ms| *ms > 0)
}
