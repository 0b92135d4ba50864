//! Nests points in an uncompressed request, and takes such a request apart again.
//!
//! A point is inside four messages: resource, scope, metric and data. Each is written as its *head*
//! followed by its children, so a part of a request only has to copy the heads above its points.

use super::meaning::MetricMapping;
use super::origins::{self, identity, is_origin_label, resource_head, scope_head};
use super::values::{nanoseconds, put_times};
use super::wire::{
    DataType, OpenMessage, attribute, attributes_field, number, parts, put_attribute, put_fixed,
    tag, text,
};
use crate::encode::wire::{put_bytes, put_label};
use ringscrape_exposition::protobuf::Fields;
use ringscrape_wal::scrape::STALE_NAN_BITS;
use std::ops::RangeInclusive;

/// An uncompressed request.
#[derive(Debug, Default)]
pub(crate) struct OtlpRequest {
    pub(crate) raw: Vec<u8>,
    /// The number of samples in each point, which cannot be read from the point itself.
    pub(crate) samples: Vec<u32>,
}

/// The heads of the messages around a point. Heads are compared by address.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PointPath<'a> {
    pub(super) heads: [&'a [u8]; 4],
    /// The field of `Metric` that has the data.
    pub(super) data_field: u8,
}

/// Begins and ends the messages around points.
#[derive(Debug, Default)]
pub(super) struct Writer<'a>(Vec<(&'a [u8], OpenMessage)>);

impl<'a> Writer<'a> {
    /// Prepares for points at `path`.
    pub(super) fn enter(&mut self, path: PointPath<'a>, out: &mut Vec<u8>) {
        let both = self.0.iter().zip(path.heads);
        let kept = both.take_while(|(open, head)| std::ptr::eq(open.0, *head));
        let kept = kept.count();
        self.leave(kept, out);
        let frames = [(1, 3), (2, 3), (2, 2), (path.data_field, 2)];
        for (head, (field, capacity)) in path.heads.into_iter().zip(frames).skip(kept) {
            self.0.push((head, OpenMessage::new(out, field, capacity)));
            out.extend_from_slice(head);
        }
    }

    /// Ends all messages but the outermost `kept`.
    pub(super) fn leave(&mut self, kept: usize, out: &mut Vec<u8>) {
        let inner = self.0.drain(kept..);
        inner.rev().for_each(|(_, open)| open.close(out));
    }
}

/// A message's head, and its children, which have one of these `fields`.
fn open(message: &[u8], fields: RangeInclusive<u8>) -> (&[u8], u8, impl Iterator<Item = &[u8]>) {
    let mut all = Fields::new(message);
    let next_field = |all: &Fields<'_>| all.rest().first().map(|tag| tag >> 3);
    while next_field(&all).is_some_and(|field| !fields.contains(&field)) {
        all.next();
    }
    let field = next_field(&all).unwrap_or(0);
    let head = &message[..message.len() - all.rest().len()];
    (head, field, parts(all.rest(), field))
}

/// The points of a request that this crate has written.
fn points(raw: &[u8]) -> impl Iterator<Item = (PointPath<'_>, &[u8])> {
    parts(raw, 1).flat_map(|resource| {
        let (resource, _, scopes) = open(resource, 2..=2);
        scopes.flat_map(move |scope| {
            let (scope, _, metrics) = open(scope, 2..=2);
            metrics.flat_map(move |metric| {
                let (metric, data_field, mut data) = open(metric, 5..=11);
                let (data, _, points) = open(data.next().unwrap_or_default(), 1..=1);
                let heads = [resource, scope, metric, data];
                points.map(move |point| (PointPath { heads, data_field }, point))
            })
        })
    })
}

/// The resources of a request that this crate has written, each with a hash of its job and
/// instance.
pub(crate) fn resources(raw: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    parts(raw, 1).map(|resource| (origins::hash(origins::identity_of(resource), 0), resource))
}

/// A request with the staleness marker of one gauge.
pub(crate) fn stale_marker_request(labels: &[(&str, &str)], timestamp_ms: i64) -> Vec<u8> {
    let data_type = DataType::Gauge;
    let mut metric = Vec::new();
    let mut point = Vec::new();
    for (name, value) in labels.iter().filter(|label| !is_origin_label(label.0)) {
        match *name {
            "__name__" => MetricMapping::plain(value).put_head(false, &mut metric),
            _ => put_attribute(&mut point, attributes_field(data_type.field()), name, value),
        }
    }
    put_fixed(&mut point, 4, STALE_NAN_BITS);
    let time_ns = nanoseconds(timestamp_ms).unwrap_or(0);
    put_times(data_type, None, time_ns, true, &mut point);
    let resource = resource_head(identity(labels), &[]);
    let scope = scope_head(labels);
    let heads = [&resource, &scope, &metric, data_type.head()];
    let mut writer = Writer::default();
    let mut out = Vec::new();
    let data_field = data_type.field();
    writer.enter(PointPath { heads, data_field }, &mut out);
    put_bytes(&mut out, tag(1), &point);
    writer.leave(0, &mut out);
    out
}

/// Iterates over the points of a request, and copies each to one of two others.
pub(crate) struct PointSplitter<'a> {
    points: Box<dyn Iterator<Item = (PointPath<'a>, &'a [u8])> + 'a>,
    current: (PointPath<'a>, &'a [u8]),
    labels: Vec<u8>,
    /// How many bytes of `labels` come from the path.
    path_labels_len: usize,
    parts: [(Writer<'a>, Vec<u8>); 2],
}

impl<'a> PointSplitter<'a> {
    pub(crate) fn new(raw: &'a [u8]) -> Self {
        Self {
            points: Box::new(points(raw)),
            current: Default::default(),
            labels: Vec::new(),
            path_labels_len: 0,
            parts: Default::default(),
        }
    }

    /// Advances to the next point. Returns its labels in the encoding of remote write 1.0, with the
    /// name of its metric.
    pub(crate) fn next(&mut self) -> Option<&[u8]> {
        let (path, point) = self.points.next()?;
        let [resource, scope, metric, _] = path.heads;
        if !std::ptr::eq(metric, self.current.0.heads[2]) {
            self.labels.clear();
            put_label(&mut self.labels, "__name__", text(metric, 1));
            origins::put_labels(resource, scope, &mut self.labels);
            self.path_labels_len = self.labels.len();
        }
        self.current = (path, point);
        self.labels.truncate(self.path_labels_len);
        for (name, value) in parts(point, attributes_field(path.data_field)).map(attribute) {
            put_label(&mut self.labels, name, value);
        }
        Some(&self.labels)
    }

    /// The current point's type, which is 0 for a gauge, and its timestamp.
    pub(crate) fn kind_and_time(&self) -> (u8, i64) {
        let (path, point) = self.current;
        (
            path.data_field.saturating_sub(DataType::Gauge.field()),
            (number(point, 3) / 1_000_000) as i64,
        )
    }

    pub(crate) fn put(&mut self, part: usize) {
        let (writer, out) = &mut self.parts[part];
        writer.enter(self.current.0, out);
        put_bytes(out, tag(1), self.current.1);
    }

    pub(crate) fn finish(self) -> [Vec<u8>; 2] {
        self.parts.map(|(mut writer, mut out)| {
            writer.leave(0, &mut out);
            out
        })
    }
}
