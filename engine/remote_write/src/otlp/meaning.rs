//! Maps a series name to its OTLP metric, using the families that the series' own record declares.

use super::wire::{DataType, put_attribute, tag};
use crate::encode::families::Role;
use crate::encode::wire::put_bytes;
use ringscrape_base::series::AUTOMATIC_NAMES;
use ringscrape_wal::definition::{Family, FamilyKind};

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

/// How the series of one name map to an OTLP metric.
#[derive(Debug, Clone, Copy)]
pub(super) struct MetricMapping<'a> {
    /// The series' name as it is sent.
    pub(super) name: &'a str,
    /// The name of its point's metric.
    pub(super) metric: &'a str,
    pub(super) kind: FamilyKind,
    pub(super) role: Role,
    family: Option<&'a Family>,
}

impl<'a> MetricMapping<'a> {
    /// `found` is what `Families::find` says of the name before write relabelling.
    pub(super) fn new(
        [original, name]: [&'a str; 2],
        found: Option<(&'a Family, Role, &str)>,
    ) -> Self {
        let Some((family, role, ending)) = found else {
            let mut plain = Self::plain(name);
            if AUTOMATIC_NAMES.contains(&original) {
                plain.kind = FamilyKind::Gauge;
            }
            return plain;
        };
        let metric = name.strip_suffix(ending).filter(|stem| !stem.is_empty());
        Self {
            name,
            metric: metric.unwrap_or(name),
            kind: family.kind,
            role: metric.map_or(Role::Unsupported, |_| role),
            family: Some(family),
        }
    }

    /// The mapping of a series without a family.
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

    /// The data type of a float sample that forms a point by itself.
    pub(super) fn single_point_type(&self, is_stale: bool) -> Option<DataType> {
        match self.kind {
            _ if self.role != Role::Value => None,
            FamilyKind::Unknown | FamilyKind::Gauge => Some(DataType::Gauge),
            FamilyKind::Counter => Some(DataType::Counter),
            FamilyKind::Info | FamilyKind::StateSet => Some(DataType::Sum),
            FamilyKind::Histogram => is_stale.then_some(DataType::Exponential),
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
