//! Holds the points of one record, and writes them to requests in slices.
//!
//! A slice is a range of the record's samples, as for remote write, but ends only where no point
//! has samples on both sides.

use super::catalog::{Catalog, TargetAttributes};
use super::request::{OtlpRequest, PointPath, Writer};
use super::wire::{DataType, OpenMessage, attributes_field, put_attribute};
use crate::encode::{Counts, tail_from};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// About the size of the tag and the length of a message.
const FRAME_BYTES: usize = 4;

/// Why a sample is in no point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Omission {
    Relabelled,
    TooOld,
    Malformed,
    Unsupported,
}

#[derive(Debug)]
pub(super) struct Point {
    /// The positions of its first and last sample.
    pub(super) first: u32,
    pub(super) last: u32,
    pub(super) samples: u32,
    pub(super) metric: u32,
    pub(super) catalog: u32,
    pub(super) set: u32,
    pub(super) bound: u32,
    /// Where its fields other than attributes are in `PointPlan::values`.
    pub(super) values: Range<usize>,
    pub(super) time_ns: u64,
    pub(super) exemplars: u32,
    pub(super) is_native: bool,
    /// Whether it is a single series that could not be combined with the rest of its family.
    pub(super) is_plain: bool,
}

#[derive(Debug)]
pub(super) struct Metric {
    pub(super) scope: u32,
    pub(super) data_type: DataType,
    /// Where its fields other than data are in `PointPlan::heads`.
    pub(super) head: Range<usize>,
}

/// The OTLP points of one record, ready to be written to requests.
#[derive(Debug, Default)]
pub(crate) struct PointPlan {
    /// The positions that are not written yet.
    pub(super) unwritten_positions: Range<u32>,
    /// In the order of their first samples.
    pub(super) points: Vec<Point>,
    pub(super) values: Vec<u8>,
    pub(super) metrics: Vec<Metric>,
    pub(super) heads: Vec<u8>,
    /// Each scope's resource and head.
    pub(super) scopes: Vec<(u32, Vec<u8>)>,
    pub(super) resources: Vec<Vec<u8>>,
    /// By resource: the labels that its points get as attributes, because the resource's identity
    /// was removed.
    pub(super) identities: BTreeMap<u32, Vec<(&'static str, String)>>,
    /// The samples that are in no point, sorted by position.
    pub(super) omitted: Vec<(u32, Omission)>,
    pub(super) catalogs: Vec<Arc<Catalog>>,
    pub(super) target: TargetAttributes,
}

/// The size of a slice.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SliceSize {
    pub(crate) points: u32,
    pub(crate) bytes: usize,
}

/// What has become of the samples of a slice.
#[derive(Debug, Default)]
pub(crate) struct Written {
    pub(crate) counts: Counts,
    /// The samples that were sent as single series instead of as part of a point.
    pub(crate) plain: u32,
    /// The samples that OTLP cannot carry.
    pub(crate) unsupported: u32,
}

impl PointPlan {
    /// The position at which the next slice begins.
    pub(crate) fn next_position(&self) -> u32 {
        self.unwritten_positions.start
    }

    fn unwritten(&self) -> &[Point] {
        tail_from(&self.points, self.unwritten_positions.start, |point| {
            point.first
        })
    }

    /// The size of the longest next slice within `limit`, or else of the shortest.
    pub(crate) fn measure(&self, limit: SliceSize) -> SliceSize {
        let mut size = SliceSize::default();
        let mut fitting = SliceSize::default();
        let mut reach = 0;
        let mut has_metric = vec![false; self.metrics.len()];
        let mut has_scope = vec![false; self.scopes.len()];
        for point in self.unwritten() {
            if point.first > reach {
                fitting = size;
            }
            reach = reach.max(point.last);
            let catalog = &self.catalogs[point.catalog as usize];
            let bound = catalog.bounds.get(point.bound as usize);
            let bound = bound.map_or(0, |bound| bound.label.bytes);
            let attributes = catalog.sets[point.set as usize].bytes + bound + self.target.bytes;
            for (name, value) in self.identity(point.metric) {
                size.bytes += 3 * FRAME_BYTES + name.len() + value.len();
            }
            size.points += 1;
            size.bytes += FRAME_BYTES + attributes as usize + point.values.len();
            if !std::mem::replace(&mut has_metric[point.metric as usize], true) {
                let is_known = &mut has_scope[self.metrics[point.metric as usize].scope as usize];
                let was_known = std::mem::replace(is_known, true);
                for head in &self.path(point.metric).heads[if was_known { 2 } else { 0 }..] {
                    size.bytes += FRAME_BYTES + head.len();
                }
            }
            if fitting.points > 0 && (size.points > limit.points || size.bytes > limit.bytes) {
                return fitting;
            }
        }
        size
    }

    #[inline]
    fn identity(&self, metric: u32) -> &[(&'static str, String)] {
        if self.identities.is_empty() {
            return &[];
        }
        let (resource, _) = &self.scopes[self.metrics[metric as usize].scope as usize];
        self.identities.get(resource).map_or(&[], Vec::as_slice)
    }

    fn path(&self, metric: u32) -> PointPath<'_> {
        let Metric {
            scope,
            data_type,
            head,
        } = &self.metrics[metric as usize];
        let (resource, scope) = &self.scopes[*scope as usize];
        let resource = &self.resources[*resource as usize];
        PointPath {
            heads: [resource, scope, &self.heads[head.clone()], data_type.head()],
            data_field: data_type.field(),
        }
    }

    /// Appends the next slice, whose size is from `measure`.
    pub(crate) fn write(&mut self, size: SliceSize, to: &mut OtlpRequest) -> Written {
        let (points, rest) = self.unwritten().split_at(size.points as usize);
        let end = rest
            .first()
            .map_or(self.unwritten_positions.end, |next| next.first);
        let written = self.count(points, end);
        let mut writer = Writer::default();
        let out = &mut to.raw;
        out.reserve(size.bytes);
        for of_metric in self.by_metric(points).chunk_by(|a, b| a.metric == b.metric) {
            let path = self.path(of_metric[0].metric);
            let field = attributes_field(path.data_field);
            writer.enter(path, out);
            for point in of_metric {
                let catalog = &self.catalogs[point.catalog as usize];
                let message = OpenMessage::new(out, 1, 2);
                let attributes = catalog.sets[point.set as usize].attributes;
                for (name, value) in self.identity(point.metric) {
                    put_attribute(out, field, name, value);
                }
                catalog.put(attributes, &self.target, field, out);
                if let Some(bound) = catalog.bounds.get(point.bound as usize) {
                    catalog.put(bound.label.attributes, &self.target, field, out);
                }
                out.extend_from_slice(&self.values[point.values.clone()]);
                message.close(out);
                to.samples.push(point.samples);
            }
        }
        writer.leave(0, out);
        self.unwritten_positions.start = written.counts.end;
        written
    }

    /// Sorts points by resource, scope and metric, each in the order in which it first appears.
    fn by_metric<'a>(&self, points: &'a [Point]) -> Vec<&'a Point> {
        let mut places = vec![0; self.metrics.len()];
        let mut used = Vec::new();
        for metric in points.iter().map(|point| point.metric as usize) {
            used.extend((places[metric] == 0).then_some(metric));
            places[metric] += 1;
        }
        used.sort_by_key(|metric| {
            let scope = self.metrics[*metric].scope;
            (self.scopes[scope as usize].0, scope)
        });
        let mut next = 0;
        for metric in used {
            next += std::mem::replace(&mut places[metric], next);
        }
        let mut sorted = Vec::from_iter(points);
        for point in points {
            sorted[places[point.metric as usize]] = point;
            places[point.metric as usize] += 1;
        }
        sorted
    }

    fn count(&self, points: &[Point], end: u32) -> Written {
        let mut written = Written::default();
        let mut newest_ns = 0;
        let counts = &mut written.counts;
        counts.end = end;
        for point in points {
            counts.samples += point.samples;
            counts.exemplars += point.exemplars;
            counts.histograms += u32::from(point.is_native);
            written.plain += u32::from(point.is_plain);
            newest_ns = newest_ns.max(point.time_ns);
        }
        counts.timestamp_ms_newest = (newest_ns / 1_000_000) as i64;
        let omitted = tail_from(&self.omitted, self.unwritten_positions.start, |entry| {
            entry.0
        });
        for (_, omission) in omitted.iter().take_while(|entry| entry.0 < end) {
            *match omission {
                Omission::Relabelled => &mut counts.relabel_dropped,
                Omission::TooOld => &mut counts.too_old,
                Omission::Malformed => &mut counts.malformed,
                Omission::Unsupported => &mut written.unsupported,
            } += 1;
        }
        written
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.points)
            + size_of_val(&*self.omitted)
            + self.values.len()
            + self.heads.len()
    }
}
