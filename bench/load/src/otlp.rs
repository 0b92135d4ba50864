//! Translates an OTLP request to remote write 1.0, as a collector would, for the receivers that
//! verify only that.

use crate::protobuf::{Field, Reader};
use crate::scheme::STALE_NAN;
use ringscrape_base::varint::put_varint;

/// The first bytes of gzip. No request of remote write begins like this.
const GZIP: [u8; 3] = [0x1f, 0x8b, 8];
const PLAIN_BYTES_MAX: u32 = 128 << 20;

/// The uncompressed `WriteRequest` for a body with gzip. Returns `None` for any other body, and if
/// it has exponential histograms or summaries.
pub fn as_remote_write(body: &[u8]) -> Option<Vec<u8>> {
    let len = u32::from_le_bytes(*body.strip_prefix(&GZIP)?.last_chunk()?);
    let mut plain = vec![0; len.min(PLAIN_BYTES_MAX) as usize];
    let mut out = Vec::new();
    libdeflater::Decompressor::new()
        .gzip_decompress(body, &mut plain)
        .ok()?;
    for resource in parts(&plain, 1) {
        let of_resource = parts(resource, 1).flat_map(|attributes| labels(attributes, 1));
        let of_resource = Vec::from_iter(of_resource.filter_map(|(name, value)| match name {
            b"service.name" => Some((&b"job"[..], value)),
            b"service.instance.id" => Some((&b"instance"[..], value)),
            _ => None,
        }));
        for metric in parts(resource, 2).flat_map(|scope| parts(scope, 2)) {
            let name = parts(metric, 1).next()?;
            let histogram = parts(metric, 9).next();
            let (attributes, flags) = if histogram.is_some() { (9, 10) } else { (7, 8) };
            let data = histogram.or_else(|| parts(metric, 5).chain(parts(metric, 7)).next())?;
            for point in parts(data, 1) {
                let own = Vec::from_iter(labels(point, attributes).chain(of_resource.clone()));
                let is_stale = number(point, flags).is_some_and(|flags| flags & 1 == 1);
                let at_ms = number(point, 3)? / 1_000_000;
                let samples = match histogram {
                    Some(_) => histogram_samples(point),
                    None => vec![("", None, number(point, 4).or(is_stale.then_some(0))?)],
                };
                for (suffix, bound, bits) in samples {
                    let name = [name, suffix.as_bytes()].concat();
                    let mut all = [&own[..], &[(&b"__name__"[..], &name[..])]].concat();
                    all.extend(bound.iter().map(|bound| (&b"le"[..], bound.as_bytes())));
                    all.sort_unstable();
                    let bits = if is_stale { STALE_NAN } else { bits };
                    put(&mut out, 1, &series(&all, bits, at_ms));
                }
            }
        }
    }
    Some(out)
}

/// For each series of a histogram's point, the end of its name, its `le` and its value's bits.
fn histogram_samples(point: &[u8]) -> Vec<(&'static str, Option<String>, u64)> {
    let words = |field| parts(point, field).flat_map(|packed| packed.as_chunks().0);
    let bounds = words(7).map(|word| f64::from_le_bytes(*word).to_string());
    let mut samples = Vec::new();
    let mut below = 0.0_f64;
    for (count, bound) in words(6).zip(bounds.chain(["+Inf".to_owned()])) {
        below += u64::from_le_bytes(*count) as f64;
        samples.push(("_bucket", Some(bound), below.to_bits()));
    }
    let count = number(point, 4).unwrap_or(0) as f64;
    samples.extend(number(point, 5).map(|sum| ("_sum", None, sum)));
    samples.push(("_count", None, count.to_bits()));
    samples
}

fn series(labels: &[(&[u8], &[u8])], bits: u64, at_ms: u64) -> Vec<u8> {
    let mut series = Vec::new();
    let mut inner = Vec::new();
    for (name, value) in labels {
        put(&mut inner, 1, name);
        put(&mut inner, 2, value);
        put(&mut series, 1, &inner);
        inner.clear();
    }
    let mut sample = [&[0x09][..], &bits.to_le_bytes(), &[0x10]].concat();
    put_varint(&mut sample, at_ms);
    put(&mut series, 2, &sample);
    series
}

fn fields(message: &[u8], number: u64) -> impl Iterator<Item = Field<'_>> {
    let mut reader = Reader(message);
    let all = std::iter::from_fn(move || reader.field().ok()?);
    all.filter_map(move |(field_number, field)| (field_number == number).then_some(field))
}

fn parts(message: &[u8], number: u64) -> impl Iterator<Item = &[u8]> {
    fields(message, number).filter_map(|field| match field {
        Field::Bytes(bytes) => Some(bytes),
        _ => None,
    })
}

fn number(message: &[u8], number: u64) -> Option<u64> {
    match fields(message, number).next()? {
        Field::Varint(value) | Field::Fixed64(value) => Some(value),
        _ => None,
    }
}

fn labels(message: &[u8], number: u64) -> impl Iterator<Item = (&[u8], &[u8])> {
    parts(message, number).filter_map(|pair| {
        parts(pair, 1)
            .next()
            .zip(parts(parts(pair, 2).next()?, 1).next())
    })
}

fn put(out: &mut Vec<u8>, number: u8, content: &[u8]) {
    out.push(number << 3 | 2);
    put_varint(out, content.len() as u64);
    out.extend_from_slice(content);
}
