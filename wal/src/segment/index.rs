//! Builds a segment's index from its frames, and encodes and decodes it.

use crate::codec::archive::{ArchivedIndexDisk, IndexDisk, RouteIndexDisk, access, archive_into};
use crate::codec::record::RecordSummary;
use crate::error::DamageKind;
use crate::format::Kind;
use ahash::AHashMap;
use ringscrape_base::varint::put_varint;
use std::collections::BTreeMap;

/// The most records for which an index reserves memory in advance.
const RESERVED_RECORDS_MAX: u64 = 1 << 16;
/// The typical size of one record's entry in `PackedRecords`.
const TYPICAL_RECORD_BYTES: usize = 4;

/// The index of a segment. All offsets are frame offsets, in ascending order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Index {
    /// The frames that define targets.
    pub targets: Vec<u32>,
    /// The frames that define blocks (groups of series with their labels).
    pub blocks: Vec<u32>,
    /// The frames that define layouts (lists of the series in a scrape).
    pub layouts: Vec<u32>,
    /// The records that are keyframes, whose values do not depend on an earlier record.
    pub keyframes: Vec<u32>,
    /// The records grouped by route (the set of endpoints that they are for), in the order in which
    /// the routes are defined.
    pub routes: Vec<RouteIndex>,
    /// For each target, the frame offsets of its definition and of its last record. The pairs are
    /// sorted.
    pub last_records: Vec<(u32, u32)>,
    /// Earliest time of a record, milliseconds since the Unix epoch; `i64::MAX` without records.
    pub timestamp_ms_min: i64,
    /// Latest time of a record; `i64::MIN` without records.
    pub timestamp_ms_max: i64,
}

/// The records in a segment that have the same route, that is, are for the same set of endpoints.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteIndex {
    /// The offset of the frame that lists the endpoints these records are for.
    pub route: u32,
    /// The offsets of the records for this set of endpoints, ascending.
    pub offsets: Vec<u32>,
    /// The number of samples (values and staleness markers) in each record of `offsets`.
    pub samples: Vec<u32>,
}

impl Index {
    /// Number of records.
    pub fn records(&self) -> u64 {
        self.routes
            .iter()
            .map(|route| route.offsets.len() as u64)
            .sum()
    }

    /// Number of samples in the records that begin at or after `offset`.
    pub fn samples_from(&self, offset: u32) -> u64 {
        self.routes
            .iter()
            .map(|route| route.samples_from(offset))
            .sum()
    }

    /// Serialises the index and appends it to `out`.
    pub(crate) fn archive(&self, out: &mut Vec<u8>) -> bool {
        let disk = IndexDisk {
            targets: self.targets.clone(),
            blocks: self.blocks.clone(),
            layouts: self.layouts.clone(),
            keyframes: self.keyframes.clone(),
            routes: self
                .routes
                .iter()
                .map(|route| RouteIndexDisk {
                    route: route.route,
                    offsets: route.offsets.clone(),
                    samples: route.samples.clone(),
                })
                .collect(),
            last_records: self.last_records.clone(),
            timestamp_ms_min: self.timestamp_ms_min,
            timestamp_ms_max: self.timestamp_ms_max,
        };
        archive_into!(&disk, out)
    }

    /// Deserialises and validates an index.
    pub(crate) fn read(bytes: &[u8]) -> Result<Self, DamageKind> {
        let disk = access!(ArchivedIndexDisk, bytes)?;
        let list = |column: &[rkyv::rend::u32_le]| -> Result<Vec<u32>, DamageKind> {
            let list: Vec<u32> = column.iter().map(|offset| offset.to_native()).collect();
            if list.is_sorted() {
                Ok(list)
            } else {
                Err(DamageKind::Content)
            }
        };
        let mut routes = Vec::with_capacity(disk.routes.len());
        for route in disk.routes.iter() {
            if route.offsets.len() != route.samples.len() {
                return Err(DamageKind::Content);
            }
            routes.push(RouteIndex {
                route: route.route.to_native(),
                offsets: list(&route.offsets)?,
                samples: route
                    .samples
                    .iter()
                    .map(|count| count.to_native())
                    .collect(),
            });
        }
        Ok(Self {
            targets: list(&disk.targets)?,
            blocks: list(&disk.blocks)?,
            layouts: list(&disk.layouts)?,
            keyframes: list(&disk.keyframes)?,
            routes,
            last_records: disk
                .last_records
                .iter()
                .map(|pair| (pair.0.to_native(), pair.1.to_native()))
                .collect(),
            timestamp_ms_min: disk.timestamp_ms_min.to_native(),
            timestamp_ms_max: disk.timestamp_ms_max.to_native(),
        })
    }
}

impl RouteIndex {
    /// The number of samples in the records for this set of endpoints that begin at or after
    /// `offset`.
    pub fn samples_from(&self, offset: u32) -> u64 {
        let first = self.offsets.partition_point(|record| *record < offset);
        self.samples[first..]
            .iter()
            .map(|count| u64::from(*count))
            .sum()
    }

    /// The offset of the first record for this set of endpoints at or after `offset`.
    pub fn next(&self, offset: u32) -> Option<u32> {
        let first = self.offsets.partition_point(|record| *record < offset);
        self.offsets.get(first).copied()
    }
}

/// Collects an index while frames are written or scanned, in order.
#[derive(Debug)]
pub(crate) struct IndexBuilder {
    targets: Vec<u32>,
    blocks: Vec<u32>,
    layouts: Vec<u32>,
    keyframes: Vec<u32>,
    routes: BTreeMap<u32, PackedRecords>,
    last_records: AHashMap<u32, u32>,
    timestamp_ms_min: i64,
    timestamp_ms_max: i64,
    records: u64,
    samples: u64,
    /// The estimated number of records.
    expected_records: usize,
}

impl IndexBuilder {
    pub(crate) fn new() -> Self {
        Self {
            targets: Vec::new(),
            blocks: Vec::new(),
            layouts: Vec::new(),
            keyframes: Vec::new(),
            routes: BTreeMap::new(),
            last_records: AHashMap::new(),
            timestamp_ms_min: i64::MAX,
            timestamp_ms_max: i64::MIN,
            records: 0,
            samples: 0,
            expected_records: 0,
        }
    }

    /// Like `new`, with memory reserved for `expected` records.
    pub(crate) fn for_records(expected: u64) -> Self {
        let expected = expected.min(RESERVED_RECORDS_MAX) as usize;
        Self {
            keyframes: Vec::with_capacity(expected / 8),
            expected_records: expected,
            ..Self::new()
        }
    }

    pub(crate) fn definition(&mut self, kind: Kind, offset: u32) {
        match kind {
            Kind::Target => self.targets.push(offset),
            Kind::Block => self.blocks.push(offset),
            Kind::Layout => self.layouts.push(offset),
            Kind::Route => {
                self.route(offset);
            }
            Kind::Record | Kind::Index | Kind::Trailer | Kind::Map => {}
        }
    }

    pub(crate) fn record(&mut self, offset: u32, record: &RecordSummary) {
        self.last_records.insert(record.references.target, offset);
        self.add(offset, record);
    }

    /// Like `record`, for a caller that passes each target's last record to `finish_with`.
    pub(crate) fn add(&mut self, offset: u32, record: &RecordSummary) {
        if record.references.keyframe == 0 {
            self.keyframes.push(offset);
        }
        let route = self.route(record.references.route);
        route.push(offset, record.samples);
        self.timestamp_ms_min = self.timestamp_ms_min.min(record.timestamp_ms);
        self.timestamp_ms_max = self.timestamp_ms_max.max(record.timestamp_ms);
        self.records += 1;
        self.samples += u64::from(record.samples);
    }

    pub(crate) fn records(&self) -> u64 {
        self.records
    }

    pub(crate) fn samples(&self) -> u64 {
        self.samples
    }

    pub(crate) fn timestamp_ms_max(&self) -> i64 {
        self.timestamp_ms_max
    }

    pub(crate) fn finish(mut self) -> Index {
        let last_records = self.last_records.drain().collect();
        self.finish_with(last_records)
    }

    pub(crate) fn finish_with(self, mut last_records: Vec<(u32, u32)>) -> Index {
        last_records.sort_unstable();
        let routes = self.routes.into_iter();
        Index {
            targets: self.targets,
            blocks: self.blocks,
            layouts: self.layouts,
            keyframes: self.keyframes,
            routes: routes.map(|(at, records)| records.unpack(at)).collect(),
            last_records,
            timestamp_ms_min: self.timestamp_ms_min,
            timestamp_ms_max: self.timestamp_ms_max,
        }
    }

    fn route(&mut self, offset: u32) -> &mut PackedRecords {
        let expected = self.expected_records / (self.routes.len() + 1);
        self.routes.entry(offset).or_insert_with(|| PackedRecords {
            bytes: Vec::with_capacity(expected * TYPICAL_RECORD_BYTES),
            ..PackedRecords::default()
        })
    }
}

/// The records of one route while their segment is open, which can be more than a million.
#[derive(Debug, Default)]
struct PackedRecords {
    /// Two varints for each record: its distance from the one before, and its samples.
    bytes: Vec<u8>,
    count: usize,
    last_offset: u32,
}

impl PackedRecords {
    fn push(&mut self, offset: u32, samples: u32) {
        let distance = offset.wrapping_sub(std::mem::replace(&mut self.last_offset, offset));
        put_varint(&mut self.bytes, distance.into());
        put_varint(&mut self.bytes, samples.into());
        self.count += 1;
    }

    fn unpack(self, route: u32) -> RouteIndex {
        let varints = self.bytes.split_inclusive(|byte| *byte < 0x80);
        let add = |value: u32, byte: &u8| value << 7 | u32::from(byte & 0x7f);
        let mut numbers = varints.map(|varint| varint.iter().rfold(0, add));
        let mut index = RouteIndex {
            route,
            offsets: Vec::with_capacity(self.count),
            samples: Vec::with_capacity(self.count),
        };
        let mut offset = 0_u32;
        while let Some((distance, samples)) = numbers.next().zip(numbers.next()) {
            offset = offset.wrapping_add(distance);
            index.offsets.push(offset);
            index.samples.push(samples);
        }
        index
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn packed_records_come_back(numbers: Vec<(u32, u32, u32)>) {
            let sized = numbers.iter().map(|(a, b, shift)| (a >> (shift % 32), b >> (shift % 31)));
            let (offsets, samples): (Vec<u32>, Vec<u32>) = sized.clone().unzip();
            let mut packed = PackedRecords::default();
            sized.for_each(|(offset, samples)| packed.push(offset, samples));
            prop_assert_eq!(packed.unpack(7), RouteIndex { route: 7, offsets, samples });
        }
    }
}
