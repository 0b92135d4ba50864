//! Renders metric families as a response body, plain or gzipped.
//!
//! A body starts with a short prefix with the series that counts the target's responses.

use std::io::Write as _;
use std::sync::Arc;

use libdeflater::{CompressionLvl, Compressor};

use crate::gofloat::{write_go_g, write_openmetrics};
use crate::profile::{Family, Kind, scatter};
use crate::scheme::{CYCLE, RESPONSES, Shape, identity, label_hash, law, responses_value, shape};

/// Exposition formats that the simulated targets can serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Format {
    /// Prometheus text 0.0.4.
    Text,
    /// OpenMetrics 1.0.0.
    OpenMetrics,
}

/// How often series are replaced by new ones from one response to the next.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Churn {
    /// The lifetime of a series in responses, at least 1.
    pub(crate) life: u32,
    /// Only every `nth` series is replaced when its lifetime ends. With 1, all series are.
    pub(crate) nth: u32,
}

impl Churn {
    /// Chooses `life` and `nth` so that `percent` of all series are replaced per scrape. Returns
    /// `None` for 0.
    pub(crate) fn from_percent(percent: f64) -> Option<Churn> {
        if percent <= 0.0 {
            return None;
        }
        let life = (100.0 / percent).round().clamp(1.0, 20.0);
        let nth = (100.0 / (percent * life)).round().max(1.0);
        Some(Churn {
            life: life as u32,
            nth: nth as u32,
        })
    }
}

enum Piece {
    /// A family's HELP and TYPE lines as ranges of `text`: first for the text format, then for
    /// OpenMetrics.
    Comments([(u32, u32); 2]),
    /// A sample line. `text` is the range of its name and labels, without the closing brace.
    Sample {
        text: (u32, u32),
        labelled: bool,
        label_hash_sum: u64,
        shape: Shape,
    },
}

/// The exposition text without values, which all simulated targets share and from which bodies are
/// rendered.
pub(crate) struct Skeleton {
    text: Vec<u8>,
    pieces: Vec<Piece>,
    cycle: u32,
    churn: Option<Churn>,
}

/// The bytes of a body that follow the response counter, plain or compressed. Targets that expose
/// the same series share them.
#[derive(Clone)]
pub(crate) struct SharedPart {
    /// Plain text, or a deflate stream when compressed.
    pub(crate) bytes: Arc<[u8]>,
    plain_len: u64,
    crc: u32,
}

impl SharedPart {
    /// The deflate stream of `gzip`, which holds `plain`. `None` unless `gzip` is one member with
    /// the shortest header, as exporters write it.
    pub(crate) fn of_gzip(gzip: &[u8], plain: &[u8]) -> Option<SharedPart> {
        let (stream, trailer) = gzip.get(10..)?.split_last_chunk::<8>()?;
        let crc = crc32fast::hash(plain);
        (gzip[3] == 0 && trailer[..4] == crc.to_le_bytes()).then(|| SharedPart {
            bytes: stream.into(),
            plain_len: plain.len() as u64,
            crc,
        })
    }
}

impl Skeleton {
    /// `cycle` is the number of responses after which bodies repeat, in `1..=CYCLE_MAX`. With churn
    /// it must be a multiple of `churn.life`.
    pub(crate) fn new(families: &[Family], cycle: u32, churn: Option<Churn>) -> Skeleton {
        let mut skeleton = Skeleton {
            text: Vec::new(),
            pieces: Vec::new(),
            cycle,
            churn,
        };
        for family in families {
            let comments = [Format::Text, Format::OpenMetrics].map(|format| {
                let (name, kind) = name_and_type(family, format);
                skeleton.add(|out| write_comments(out, name, family.help, kind))
            });
            skeleton.pieces.push(Piece::Comments(comments));
            for sample in &family.samples {
                let mut sum = label_hash(b"__name__", sample.name.as_bytes());
                let text = skeleton.add(|out| {
                    out.extend_from_slice(sample.name.as_bytes());
                    for (place, (name, value)) in sample.labels.iter().enumerate() {
                        out.push(if place == 0 { b'{' } else { b',' });
                        write_label(out, name, value);
                        sum = sum.wrapping_add(label_hash(name.as_bytes(), value.as_bytes()));
                    }
                });
                skeleton.pieces.push(Piece::Sample {
                    text,
                    labelled: !sample.labels.is_empty(),
                    label_hash_sum: sum,
                    shape: shape(sample.name.as_bytes()),
                });
            }
        }
        skeleton
    }

    fn add(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> (u32, u32) {
        let start = self.text.len() as u32;
        write(&mut self.text);
        (start, self.text.len() as u32)
    }

    /// The number of responses after which the bodies repeat.
    pub(crate) fn cycle(&self) -> u32 {
        self.cycle
    }

    /// Changes the number of responses after which the bodies repeat. This invalidates bodies
    /// rendered earlier.
    pub(crate) fn set_cycle(&mut self, cycle: u32) {
        self.cycle = cycle;
    }

    /// Appends the part of a body that follows the response counter, for position `place` in the
    /// repeating cycle of bodies. With `--unlike`, every series gets the label `host`.
    pub(crate) fn render(&self, place: u32, format: Format, host: Option<&str>, out: &mut Vec<u8>) {
        let host_hash = host.map_or(0, |host| label_hash(b"host", host.as_bytes()));
        let at = |(from, to): (u32, u32)| &self.text[from as usize..to as usize];
        let mut index = 0u32;
        for piece in &self.pieces {
            let (text, mut open, mut sum, shape) = match *piece {
                Piece::Comments(by_format) => {
                    out.extend_from_slice(at(by_format[format as usize]));
                    continue;
                }
                Piece::Sample {
                    text,
                    labelled,
                    label_hash_sum,
                    shape,
                } => (text, labelled, label_hash_sum, shape),
            };
            out.extend_from_slice(at(text));
            if let Some(host) = host {
                out.push(if open { b',' } else { b'{' });
                write_label(out, "host", host);
                sum = sum.wrapping_add(host_hash);
                open = true;
            }
            if let Some(churn) = self.churn.filter(|churn| index.is_multiple_of(churn.nth)) {
                out.push(if open { b',' } else { b'{' });
                let round = (place + index / churn.nth) % self.cycle / churn.life;
                let value = container(index, round);
                write_label(out, "container_id", &value);
                sum = sum.wrapping_add(label_hash(b"container_id", value.as_bytes()));
                open = true;
            }
            out.extend_from_slice(if open { b"} " } else { b" " });
            write_value(law(shape, identity(sum)).at(place), format, out);
            index += 1;
        }
        write_comments(
            out,
            CYCLE,
            "Number of responses after which the bodies repeat.",
            "gauge",
        );
        write_own_series(out, CYCLE, host);
        write_value(f64::from(self.cycle), format, out);
        if format == Format::OpenMetrics {
            out.extend_from_slice(b"# EOF\n");
        }
    }
}

/// Appends the start of response `n` of `target`, which holds only the response counter.
pub(crate) fn prefix(target: u32, n: u64, format: Format, host: Option<&str>, out: &mut Vec<u8>) {
    let family = match format {
        Format::Text => RESPONSES,
        Format::OpenMetrics => RESPONSES.trim_end_matches("_total"),
    };
    let help = "Completed responses, including this one, plus the target number times 1e6.";
    write_comments(out, family, help, "counter");
    write_own_series(out, RESPONSES, host);
    write_value(responses_value(target, n), format, out);
}

/// Writes the name and labels of one of the two series used for verification: the count of
/// responses, or the number of responses after which the bodies repeat.
fn write_own_series(out: &mut Vec<u8>, name: &str, host: Option<&str>) {
    let _ = match host {
        Some(host) => write!(out, "{name}{{host=\"{host}\"}} "),
        None => write!(out, "{name} "),
    };
}

fn write_value(value: f64, format: Format, out: &mut Vec<u8>) {
    match format {
        Format::Text => write_go_g(out, value),
        Format::OpenMetrics => write_openmetrics(out, value),
    }
    out.push(b'\n');
}

/// The value of a target's `host` label under `--unlike`.
pub(crate) fn host(target: u32) -> String {
    let id = scatter(u64::from(target));
    format!(
        "ip-10-{}-{}-{:08x}.eu-west-1.compute.internal",
        id & 255,
        id >> 8 & 255,
        target
    )
}

fn container(index: u32, round: u32) -> String {
    let id = scatter(u64::from(index) << 32 | u64::from(round));
    format!("containerd://{id:016x}{index:08x}")
}

fn write_label(out: &mut Vec<u8>, name: &str, value: &str) {
    debug_assert!(
        !value.contains(['"', '\\', '\n']),
        "BUG: value of {name} needs escaping"
    );
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"=\"");
    out.extend_from_slice(value.as_bytes());
    out.push(b'"');
}

fn write_comments(out: &mut Vec<u8>, name: &str, help: &str, kind: &str) {
    let _ = write!(out, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
}

/// The name and the type that a family has in the `# HELP` and `# TYPE` lines of `format`.
fn name_and_type(family: &Family, format: Format) -> (&str, &str) {
    match (family.kind, format) {
        (Kind::Counter, Format::Text) => (family.name, "counter"),
        (Kind::Counter, Format::OpenMetrics) => (family.name.trim_end_matches("_total"), "counter"),
        (Kind::Gauge, _) => (family.name, "gauge"),
        (Kind::Histogram, _) => (family.name, "histogram"),
        (Kind::Summary, _) => (family.name, "summary"),
        (Kind::Untyped, Format::Text) => (family.name, "untyped"),
        (Kind::Untyped, Format::OpenMetrics) => (family.name, "unknown"),
    }
}

/// Compresses the part of a response body that several targets have in common.
pub(crate) struct Encoder {
    compressor: Compressor,
}

impl Encoder {
    /// Uses compression level 1, so that the simulated targets need little CPU time.
    pub(crate) fn new() -> Encoder {
        Encoder::at_level(1)
    }

    /// `level` is from 1 to 9.
    pub(crate) fn at_level(level: i32) -> Encoder {
        let level = CompressionLvl::new(level).expect("BUG: a compression level was rejected");
        Encoder {
            compressor: Compressor::new(level),
        }
    }

    /// Stores `plain`, the part of a body that several targets have in common, compressed if `gzip`
    /// is set.
    pub(crate) fn encode(&mut self, plain: &[u8], gzip: bool) -> SharedPart {
        let plain_len = plain.len() as u64;
        if !gzip {
            return SharedPart {
                bytes: plain.into(),
                plain_len,
                crc: 0,
            };
        }
        let mut out = vec![0; self.compressor.deflate_compress_bound(plain.len())];
        let length = self
            .compressor
            .deflate_compress(plain, &mut out)
            .expect("BUG: the compressed body does not fit its worst-case buffer");
        SharedPart {
            bytes: out[..length].into(),
            plain_len,
            crc: crc32fast::hash(plain),
        }
    }
}

/// Returns the bytes to send before and after [`SharedPart::bytes`] so that the whole is one gzip
/// member holding `prefix` followed by `rest`.
///
/// `prefix` must be at most 65,535 bytes. The layout is: gzip header (10 bytes), stored block
/// header (5), `prefix`, `rest`, CRC-32 (4), length (4).
pub(crate) fn gzip_around(prefix: &[u8], rest: &SharedPart) -> (Vec<u8>, [u8; 8]) {
    let length = u16::try_from(prefix.len()).expect("BUG: the body prefix exceeds 65,535 bytes");
    let mut before = Vec::with_capacity(15 + prefix.len());
    before.extend_from_slice(&[0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 4, 255]);
    before.push(0);
    before.extend_from_slice(&length.to_le_bytes());
    before.extend_from_slice(&(!length).to_le_bytes());
    before.extend_from_slice(prefix);
    let mut crc = crc32fast::Hasher::new();
    crc.update(prefix);
    crc.combine(&crc32fast::Hasher::new_with_initial_len(
        rest.crc,
        rest.plain_len,
    ));
    let mut after = [0; 8];
    after[..4].copy_from_slice(&crc.finalize().to_le_bytes());
    let total = prefix.len() as u64 + rest.plain_len;
    after[4..].copy_from_slice(&(total as u32).to_le_bytes());
    (before, after)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::portrait::sample_lines;
    use crate::profile::{Profile, families};
    use std::collections::HashSet;
    use std::io::Read as _;

    fn body(skeleton: &Skeleton, place: u32, format: Format, host: Option<&str>) -> String {
        let mut out = Vec::new();
        prefix(7, 1, format, host, &mut out);
        skeleton.render(place, format, host, &mut out);
        String::from_utf8(out).unwrap()
    }

    fn series(body: &str) -> Vec<&str> {
        sample_lines(body).iter().map(|line| line.0).collect()
    }

    #[test]
    fn gzip_member_is_front_and_rest() {
        let skeleton = Skeleton::new(&families(Profile::Node, 300), 256, None);
        let mut rest = Vec::new();
        skeleton.render(3, Format::Text, None, &mut rest);
        let mut first = Vec::new();
        prefix(5, 9, Format::Text, None, &mut first);
        let encoded = Encoder::new().encode(&rest, true);
        let (before, after) = gzip_around(&first, &encoded);
        let member = [&before, &encoded.bytes[..], &after].concat();
        let expected = [first, rest].concat();
        // Decode with both a streaming and a one-shot gzip decoder.
        let mut out = Vec::new();
        flate2::read::GzDecoder::new(&member[..])
            .read_to_end(&mut out)
            .unwrap();
        assert_eq!(out, expected);
        let mut out = vec![0; expected.len()];
        let length = libdeflater::Decompressor::new()
            .gzip_decompress(&member, &mut out)
            .unwrap();
        assert_eq!((length, out), (expected.len(), expected));
    }

    #[test]
    fn formats_expose_the_same_series_and_values() {
        let skeleton = Skeleton::new(&families(Profile::Node, 500), 256, None);
        let text = body(&skeleton, 9, Format::Text, None);
        let open = body(&skeleton, 9, Format::OpenMetrics, None);
        assert_eq!(series(&text), series(&open));
        assert_eq!(series(&text).len(), 502);
        let values = |body| -> Vec<u64> {
            let bits = |(_, value): (&str, &str)| value.parse::<f64>().unwrap().to_bits();
            sample_lines(body).into_iter().map(bits).collect()
        };
        assert_eq!(values(&text), values(&open));
        assert!(open.ends_with("# EOF\n") && !text.contains("EOF"));
        assert!(open.contains("# TYPE node_forks counter\n"));
        assert!(text.contains("# TYPE node_forks_total counter\n"));
        assert!(!open.contains("untyped"));
    }

    #[test]
    fn churn_replaces_the_asked_share() {
        for (percent, expected) in [(5.0, 50.0), (1.0, 10.0), (50.0, 500.0), (0.5, 5.0)] {
            let churn = Churn::from_percent(percent).unwrap();
            let cycle = 256 / churn.life * churn.life;
            let skeleton = Skeleton::new(&families(Profile::Churn, 1000), cycle, Some(churn));
            let mut replaced = 0;
            for place in 0..cycle {
                let next = (place + 1) % cycle;
                let a = body(&skeleton, place, Format::Text, None);
                let b = body(&skeleton, next, Format::Text, None);
                let a: HashSet<_> = series(&a).into_iter().collect();
                replaced += series(&b).iter().filter(|name| !a.contains(*name)).count();
            }
            let mean = replaced as f64 / f64::from(cycle);
            assert!(
                (mean - expected).abs() <= expected * 0.1,
                "{percent}: {mean}"
            );
        }
        assert_eq!(Churn::from_percent(0.0), None);
    }

    #[test]
    fn unlike_targets_share_no_series() {
        let skeleton = Skeleton::new(&families(Profile::Node, 100), 256, None);
        let a = body(&skeleton, 1, Format::Text, Some(&host(1)));
        let b = body(&skeleton, 1, Format::Text, Some(&host(2)));
        let a: HashSet<_> = series(&a).into_iter().collect();
        assert!(series(&b).into_iter().all(|name| !a.contains(name)));
        assert_eq!(a.len(), 102);
    }
}
