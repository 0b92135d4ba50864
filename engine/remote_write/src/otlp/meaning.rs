//! Finds what the series of one name are to OTLP, from the families that their own record declares.

use super::wire::{Shape, put_attribute, tag};
use crate::encode::wire::put_bytes;
use ahash::AHashMap;
use ringscrape_base::prefetch::prefetch;
use ringscrape_base::series::AUTOMATIC_NAMES;
use ringscrape_wal::definition::{Block, Family, FamilyKind};

/// A help text or unit is cut to this size, because each resource and scope repeats it.
const TEXT_BYTES_MAX: usize = 2 << 10;

#[rustfmt::skip]
const UNITS: [(&str, &str); 26] = [
    ("days", "d"), ("hours", "h"), ("minutes", "min"), ("seconds", "s"), ("milliseconds", "ms"),
    ("microseconds", "us"), ("nanoseconds", "ns"), ("bytes", "By"), ("kibibytes", "KiBy"),
    ("mebibytes", "MiBy"), ("gibibytes", "GiBy"), ("tebibytes", "TiBy"), ("kilobytes", "kBy"),
    ("megabytes", "MBy"), ("gigabytes", "GBy"), ("terabytes", "TBy"), ("meters", "m"),
    ("volts", "V"), ("amperes", "A"), ("joules", "J"), ("watts", "W"), ("grams", "g"),
    ("celsius", "Cel"), ("hertz", "Hz"), ("ratio", "1"), ("percent", "%"),
];

/// What a series gives to its point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// All of it. For a histogram, that is a native one.
    Value,
    Bucket,
    Quantile,
    Sum,
    Count,
    Created,
    /// It is one of several, but OTLP has no point for them, or its new name does not say which.
    Misfit,
}

/// The families of some blocks, by name.
#[derive(Default)]
pub(super) struct Families<'a> {
    by_name: AHashMap<&'a str, &'a Family>,
    /// Those whose name one of another type has taken. They still have their endings.
    hidden: AHashMap<&'a str, &'a Family>,
}

impl<'a> Families<'a> {
    /// A block keeps the families of lines that its page no longer has, so the newest one counts.
    pub(super) fn of(mut blocks: Vec<&'a Block>) -> Self {
        blocks.sort_unstable_by_key(|block| block.id);
        let all = blocks.iter().flat_map(|block| block.all_families());
        let mut by_name =
            AHashMap::with_capacity(all.clone().inspect(|own| prefetch(*own)).count());
        for family in all.clone() {
            prefetch(&*family.name);
            prefetch(&*family.help);
        }
        let mut hidden = AHashMap::new();
        for family in all {
            let older: Option<&Family> = by_name.insert(&*family.name, family);
            match older.filter(|own| own.kind != family.kind && own.kind != FamilyKind::Unknown) {
                // A HELP apart from its TYPE declares no type.
                Some(own) if family.kind == FamilyKind::Unknown => by_name.insert(&own.name, own),
                Some(own) => hidden.insert(&*own.name, own),
                None => None,
            };
        }
        Self { by_name, hidden }
    }

    /// Gives a name with two types that of the newest block that has such a series. Rules may have
    /// dropped the other family's series. `blocks` lists each with the names of its series.
    pub(super) fn settle(
        &mut self,
        blocks: impl Iterator<Item = (&'a Block, impl Iterator<Item = &'a str>)>,
    ) {
        if self.hidden.is_empty() {
            return;
        }
        let all = blocks.flat_map(|(block, names)| names.map(move |name| (block, name)));
        let mut disputed = Vec::from_iter(all.filter(|(_, name)| self.hidden.contains_key(name)));
        disputed.sort_by_key(|(block, _)| block.id);
        for (block, name) in disputed {
            let is_it = |own: &&Family| *own.name == *name && own.kind != FamilyKind::Unknown;
            if let Some(own) = block.all_families().filter(is_it).last()
                && let Some(other) = self.by_name.insert(name, own)
                && other.kind != own.kind
            {
                self.hidden.insert(name, other);
            }
        }
    }

    /// The family of a series, its role in that, and the ending of its name that tells the role.
    pub(super) fn find(&self, name: &'a str) -> Option<(&'a Family, Role, &'a str)> {
        let Some(&family) = self.by_name.get(name) else {
            return self.find_by_stem(name);
        };
        let whole = Some((family, Role::Value, ""));
        match family.kind {
            FamilyKind::Summary => Some((family, Role::Quantile, "")),
            FamilyKind::Unknown if name.ends_with("_total") => self.find_by_stem(name).or(whole),
            _ => whole,
        }
    }

    fn find_by_stem(&self, name: &'a str) -> Option<(&'a Family, Role, &'a str)> {
        use FamilyKind::{Counter, GaugeHistogram, Histogram, Info, Summary};
        let (stem, ending) = name.split_at(name.rfind('_')?);
        let with_role = |family: &'a Family| {
            let role = match (family.kind, ending) {
                (Counter, "_total") | (Info, "_info") => return Some((family, Role::Value, "")),
                (Histogram, "_bucket") => Role::Bucket,
                (Histogram | Summary, "_sum") => Role::Sum,
                (Histogram | Summary, "_count") => Role::Count,
                (Counter | Histogram | Summary, "_created") => Role::Created,
                (GaugeHistogram, "_bucket" | "_gsum" | "_gcount" | "_sum" | "_count") => {
                    Role::Misfit
                }
                _ => return None,
            };
            Some((family, role, ending))
        };
        with_role(self.by_name.get(stem)?).or_else(|| with_role(self.hidden.get(stem)?))
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Meaning<'a> {
    /// The series' name as it is sent.
    pub(super) name: &'a str,
    /// The name of its point's metric.
    pub(super) metric: &'a str,
    pub(super) kind: FamilyKind,
    pub(super) role: Role,
    family: Option<&'a Family>,
}

impl<'a> Meaning<'a> {
    /// `found` is what `Families::find` says of the name before write relabelling.
    pub(super) fn new(
        [logged, name]: [&'a str; 2],
        found: Option<(&'a Family, Role, &str)>,
    ) -> Self {
        let Some((family, role, ending)) = found else {
            let mut plain = Self::plain(name);
            if AUTOMATIC_NAMES.contains(&logged) {
                plain.kind = FamilyKind::Gauge;
            }
            return plain;
        };
        let metric = name.strip_suffix(ending).filter(|stem| !stem.is_empty());
        Self {
            name,
            metric: metric.unwrap_or(name),
            kind: family.kind,
            role: metric.map_or(Role::Misfit, |_| role),
            family: Some(family),
        }
    }

    /// That of a series without a family.
    pub(super) fn plain(name: &'a str) -> Self {
        Self {
            name,
            metric: name,
            kind: FamilyKind::Unknown,
            role: Role::Value,
            family: None,
        }
    }

    /// What all series of one point have in common, apart from their labels.
    pub(super) fn stem(&self) -> (&'a str, FamilyKind) {
        let is_counter = (self.kind, self.role) == (FamilyKind::Counter, Role::Value);
        let stem = self.metric.strip_suffix("_total").filter(|_| is_counter);
        (stem.unwrap_or(self.metric), self.kind)
    }

    /// The shape of a float that is a point by itself.
    pub(super) fn shape_alone(&self, is_stale: bool) -> Option<Shape> {
        match self.kind {
            _ if self.role != Role::Value => None,
            FamilyKind::Unknown | FamilyKind::Gauge => Some(Shape::Gauge),
            FamilyKind::Counter => Some(Shape::Counter),
            FamilyKind::Info | FamilyKind::StateSet => Some(Shape::Sum),
            FamilyKind::Histogram => is_stale.then_some(Shape::Exponential),
            FamilyKind::GaugeHistogram | FamilyKind::Summary => None,
        }
    }

    /// Appends the fields of a `Metric` that precede its data.
    pub(super) fn put_head(&self, with_help: bool, out: &mut Vec<u8>) {
        put_bytes(out, tag(1), self.metric.as_bytes());
        if let Some(Family { help, unit, .. }) = self.family {
            let [help, unit] =
                [help, unit].map(|text| &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]);
            if with_help && !help.is_empty() {
                put_bytes(out, tag(2), help.as_bytes());
            }
            if !unit.is_empty() {
                let short = UNITS.iter().find(|(word, _)| *word == unit);
                put_bytes(out, tag(3), short.map_or(unit, |both| both.1).as_bytes());
            }
        }
        put_attribute(out, 12, "prometheus.type", self.kind.name());
    }
}
