//! Holds the points of one record, and writes them to requests in slices.
//!
//! A slice is a range of the record's samples, as for remote write, but ends only where no point
//! has samples on both sides.

use super::catalog::{Catalog, TargetAttributes};
use super::request::{Path, Points, Writer};
use super::wire::{Open, Shape, attributes_field, put_attribute};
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
    /// Where its fields other than attributes are in `Plan::values`.
    pub(super) values: Range<usize>,
    pub(super) time_ns: u64,
    pub(super) exemplars: u32,
    pub(super) is_native: bool,
    /// Whether it stands for a series that should have been a part of a point.
    pub(super) is_plain: bool,
}

#[derive(Debug)]
pub(super) struct Metric {
    pub(super) scope: u32,
    pub(super) shape: Shape,
    /// Where its fields other than data are in `Plan::heads`.
    pub(super) head: Range<usize>,
}

#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// The positions that are not written yet.
    pub(super) left: Range<u32>,
    /// In the order of their first samples.
    pub(super) points: Vec<Point>,
    pub(super) values: Vec<u8>,
    pub(super) metrics: Vec<Metric>,
    pub(super) heads: Vec<u8>,
    /// Each scope's resource and head.
    pub(super) scopes: Vec<(u32, Vec<u8>)>,
    pub(super) resources: Vec<Vec<u8>>,
    /// By resource: the labels that its points have in place of its identity.
    pub(super) identities: BTreeMap<u32, Vec<(&'static str, String)>>,
    /// By position.
    pub(super) omitted: Vec<(u32, Omission)>,
    pub(super) catalogs: Vec<Arc<Catalog>>,
    pub(super) target: TargetAttributes,
}

/// The size of a slice.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Size {
    pub(crate) points: u32,
    pub(crate) bytes: usize,
}

/// What has become of the samples of a slice.
#[derive(Debug, Default)]
pub(crate) struct Written {
    pub(crate) counts: Counts,
    /// Those that went as plain series.
    pub(crate) plain: u32,
    /// Those that OTLP cannot carry.
    pub(crate) unsupported: u32,
}

impl Plan {
    /// The position at which the next slice begins.
    pub(crate) fn next(&self) -> u32 {
        self.left.start
    }

    fn unwritten(&self) -> &[Point] {
        tail_from(&self.points, self.left.start, |point| point.first)
    }

    /// The size of the longest next slice within `limit`, or else of the shortest.
    pub(crate) fn measure(&self, limit: Size) -> Size {
        let (mut size, mut fitting, mut reach) = (Size::default(), Size::default(), 0);
        let mut has_metric = vec![false; self.metrics.len()];
        let mut has_scope = vec![false; self.scopes.len()];
        for point in self.unwritten() {
            if point.first > reach {
                fitting = size;
            }
            reach = reach.max(point.last);
            let catalog = &self.catalogs[point.catalog as usize];
            let bound = catalog.bounds.get(point.bound as usize);
            let bound = bound.map_or(0, |one| one.label.bytes);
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

    fn path(&self, metric: u32) -> Path<'_> {
        let Metric { scope, shape, head } = &self.metrics[metric as usize];
        let (resource, scope) = &self.scopes[*scope as usize];
        let resource = &self.resources[*resource as usize];
        Path {
            heads: [resource, scope, &self.heads[head.clone()], shape.head()],
            data_field: shape.field(),
        }
    }

    /// Appends the next slice, whose size is from `measure`.
    pub(crate) fn write(&mut self, size: Size, to: &mut Points) -> Written {
        let (points, rest) = self.unwritten().split_at(size.points as usize);
        let end = rest.first().map_or(self.left.end, |next| next.first);
        let written = self.count(points, end);
        let (mut writer, out) = (Writer::default(), &mut to.raw);
        out.reserve(size.bytes);
        for of_metric in self.by_metric(points).chunk_by(|a, b| a.metric == b.metric) {
            let path = self.path(of_metric[0].metric);
            let field = attributes_field(path.data_field);
            writer.enter(path, out);
            for point in of_metric {
                let (catalog, message) =
                    (&self.catalogs[point.catalog as usize], Open::new(out, 1, 2));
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
        self.left.start = written.counts.end;
        written
    }

    /// Sorts points by resource, scope and metric, each in the order in which it first appears.
    fn by_metric<'a>(&self, points: &'a [Point]) -> Vec<&'a Point> {
        let (mut places, mut used) = (vec![0; self.metrics.len()], Vec::new());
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
        let (mut written, mut newest_ns) = (Written::default(), 0);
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
        let omitted = tail_from(&self.omitted, self.left.start, |one| one.0);
        for (_, omission) in omitted.iter().take_while(|one| one.0 < end) {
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
