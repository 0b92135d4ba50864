//! Encodes the definitions that records refer to (targets, blocks of series, lists of series and
//! sets of endpoints) as frame payloads, compressed where that helps, and decodes them.

use super::archive::{
    ArchivedBlockDisk, ArchivedLayoutDisk, ArchivedRouteDisk, ArchivedTargetDisk, BlockDisk,
    FamilyDisk, LayoutDisk, RouteDisk, RunDisk, TargetDisk, access, archive_into,
};
use crate::definition::{
    Block, BlockEntry, BlockLabels, Family, FamilyKind, Hole, Layout, Route, Target, next_id,
};
use crate::error::DamageKind;
use crate::format::{DEFINITION_BYTES_MAX, FLAG_ZSTD, Kind, VERSION};
use crate::frame::append_frame;
use rkyv::util::AlignedVec;

/// zstd's fastest ordinary level, because scrapes wait while their labels and other definitions are
/// compressed.
const ZSTD_LEVEL: i32 = 1;
/// Payloads below this are not worth the compressor's time (bytes).
const ZSTD_BYTES_MIN: usize = 128;
/// Layouts below this size are not compressed. A target gets a new layout whenever a series comes
/// or goes, and building zstd's entropy tables for a small one takes longer than encoding the
/// scrape.
const ZSTD_LAYOUT_BYTES_MIN: usize = 1 << 10;
/// A zstd block of 128 KiB takes at least 4 bytes, so a higher claimed ratio means damage.
const ZSTD_RATIO_MAX: u64 = 32 << 10;

/// Serialises and compresses the definitions that records refer to, such as targets and series
/// labels. It reuses its buffers.
pub(crate) struct DefinitionEncoder {
    uncompressed: Vec<u8>,
    compressed: Vec<u8>,
    zstd: Option<zstd::bulk::Compressor<'static>>,
}

impl std::fmt::Debug for DefinitionEncoder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DefinitionEncoder").finish_non_exhaustive()
    }
}

impl DefinitionEncoder {
    pub(crate) fn new() -> Self {
        Self {
            uncompressed: Vec::new(),
            compressed: Vec::new(),
            // If no compressor can be allocated, definitions are written uncompressed.
            zstd: zstd::bulk::Compressor::new(ZSTD_LEVEL).ok(),
        }
    }

    pub(crate) fn buffer_bytes(&self) -> usize {
        self.uncompressed.capacity() + self.compressed.capacity()
    }

    /// Appends a frame with the payload that `archive` writes. Returns false and appends nothing if
    /// it is too large.
    pub(crate) fn append(
        &mut self,
        out: &mut Vec<u8>,
        seed: u32,
        kind: Kind,
        seq: u32,
        archive: impl FnOnce(&mut Vec<u8>) -> bool,
    ) -> bool {
        self.uncompressed.clear();
        if !archive(&mut self.uncompressed) || self.uncompressed.len() > DEFINITION_BYTES_MAX {
            self.uncompressed = Vec::new();
            return false;
        }
        let mut compressed = false;
        let bytes_min = match kind {
            Kind::Layout => ZSTD_LAYOUT_BYTES_MIN,
            _ => ZSTD_BYTES_MIN,
        };
        if self.uncompressed.len() >= bytes_min
            && let Some(zstd) = &mut self.zstd
        {
            self.compressed.clear();
            self.compressed
                .reserve(zstd::zstd_safe::compress_bound(self.uncompressed.len()));
            compressed = zstd
                .compress_to_buffer(&self.uncompressed, &mut self.compressed)
                .is_ok_and(|len| len < self.uncompressed.len());
        }
        let (flags, payload) = if compressed {
            (FLAG_ZSTD, &self.compressed)
        } else {
            (0, &self.uncompressed)
        };
        append_frame(out, seed, kind, VERSION, flags, seq, |out| {
            out.extend_from_slice(payload);
            true
        })
    }
}

/// Returns a payload's uncompressed bytes: either `bytes` itself, or `scratch` after decompressing
/// into it.
///
/// # Errors
/// `Content` if the compressed data is malformed.
pub(crate) fn plain_payload<'a>(
    flags: u8,
    bytes: &'a [u8],
    scratch: &'a mut AlignedVec,
) -> Result<&'a [u8], DamageKind> {
    if flags & FLAG_ZSTD == 0 {
        return Ok(bytes);
    }
    let claimed = zstd::zstd_safe::get_frame_content_size(bytes)
        .ok()
        .flatten()
        .filter(|claimed| {
            *claimed <= DEFINITION_BYTES_MAX as u64
                && *claimed <= (bytes.len() as u64).saturating_mul(ZSTD_RATIO_MAX)
        })
        .ok_or(DamageKind::Content)? as usize;
    scratch.clear();
    scratch.resize(claimed, 0);
    let len = crate::zstd_contexts::decompress(bytes, &mut scratch[..])
        .map_err(|_| DamageKind::Content)?;
    Ok(&scratch[..len])
}

pub(crate) fn archive_target(target: &Target, out: &mut Vec<u8>) -> bool {
    let disk = TargetDisk {
        key: target.key,
        labels: target
            .labels
            .iter()
            .map(|(name, value)| (name.to_string(), value.to_string()))
            .collect(),
    };
    archive_into!(&disk, out)
}

pub(crate) fn read_target(bytes: &[u8]) -> Result<Target, DamageKind> {
    let disk = access!(ArchivedTargetDisk, bytes)?;
    let labels: Box<[(Box<str>, Box<str>)]> = disk
        .labels
        .iter()
        .map(|label| (label.0.as_str().into(), label.1.as_str().into()))
        .collect();
    if !labels.windows(2).all(|pair| pair[0].0 < pair[1].0) {
        return Err(DamageKind::Content);
    }
    Ok(Target {
        id: next_id(),
        key: disk.key.to_native(),
        labels,
    })
}

pub(crate) fn archive_route(route: &Route, out: &mut Vec<u8>) -> bool {
    let disk = RouteDisk {
        endpoints: route.endpoints.iter().map(|e| e.to_string()).collect(),
    };
    archive_into!(&disk, out)
}

pub(crate) fn read_route(bytes: &[u8]) -> Result<Route, DamageKind> {
    let disk = access!(ArchivedRouteDisk, bytes)?;
    Ok(Route {
        id: next_id(),
        endpoints: disk.endpoints.iter().map(|e| e.as_str().into()).collect(),
    })
}

/// Serialises a `Layout`, which lists a scrape's series as ranges of series in blocks. For each
/// range, in order, `block_at` holds the frame offset of its block.
pub(crate) fn archive_layout(layout: &Layout, block_at: &[u32], out: &mut Vec<u8>) -> bool {
    debug_assert_eq!(layout.runs.len(), block_at.len());
    let runs = layout.runs.iter().zip(block_at);
    let disk = LayoutDisk {
        runs: runs
            .map(|(run, block)| RunDisk {
                block: *block,
                from: run.from,
                to: run.to,
            })
            .collect(),
    };
    archive_into!(&disk, out)
}

pub(crate) fn read_layout(bytes: &[u8]) -> Result<Vec<RunDisk>, DamageKind> {
    let disk = access!(ArchivedLayoutDisk, bytes)?;
    Ok(disk.runs.iter().map(RunDisk::from).collect())
}

impl From<&super::archive::ArchivedRunDisk> for RunDisk {
    fn from(run: &super::archive::ArchivedRunDisk) -> Self {
        Self {
            block: run.block.to_native(),
            from: run.from.to_native(),
            to: run.to.to_native(),
        }
    }
}

/// Serialises a block. Returns false if more than 65,535 target labels are inserted into one
/// series.
pub(crate) fn archive_block(block: &Block, out: &mut Vec<u8>) -> bool {
    let labels = block.labels.get_for(block.labels.count());
    let count = labels.entries.len();
    let mut disk = BlockDisk {
        bytes: labels.bytes.to_vec(),
        bytes_len: Vec::with_capacity(count),
        holes_len: Vec::with_capacity(count),
        hole_offset: Vec::with_capacity(labels.holes.len()),
        hole_label: Vec::with_capacity(labels.holes.len()),
        families: Vec::with_capacity(block.all_families().count()),
    };
    for index in 0..count {
        let (bytes, holes) = labels.entry(index as u32);
        let Ok(holes_len) = u16::try_from(holes.len()) else {
            return false;
        };
        disk.bytes_len.push(bytes.len() as u32);
        disk.holes_len.push(holes_len);
        for hole in holes {
            disk.hole_offset.push(hole.offset - bytes.start as u32);
            disk.hole_label.push(hole.target_label);
        }
    }
    for family in block.all_families() {
        disk.families.push(FamilyDisk {
            name: family.name.to_string(),
            help: family.help.to_string(),
            unit: family.unit.to_string(),
            kind: family.kind as u8,
        });
    }
    archive_into!(&disk, out)
}

pub(crate) fn read_block(bytes: &[u8]) -> Result<Block, DamageKind> {
    let disk = access!(ArchivedBlockDisk, bytes)?;
    let count = disk.bytes_len.len();
    if disk.holes_len.len() != count
        || disk.hole_offset.len() != disk.hole_label.len()
        || u32::try_from(disk.bytes.len()).is_err()
    {
        return Err(DamageKind::Content);
    }
    let mut entries = Vec::with_capacity(count);
    let mut holes = Vec::with_capacity(disk.hole_offset.len());
    let mut start = 0u32;
    for (bytes_len, holes_len) in disk.bytes_len.iter().zip(disk.holes_len.iter()) {
        let end = start
            .checked_add(bytes_len.to_native())
            .filter(|end| *end as usize <= disk.bytes.len())
            .ok_or(DamageKind::Content)?;
        for _ in 0..holes_len.to_native() {
            let (offset, label) = disk
                .hole_offset
                .get(holes.len())
                .zip(disk.hole_label.get(holes.len()))
                .ok_or(DamageKind::Content)?;
            if offset.to_native() > end - start {
                return Err(DamageKind::Content);
            }
            holes.push(Hole {
                offset: start + offset.to_native(),
                target_label: label.to_native(),
            });
        }
        entries.push(BlockEntry {
            bytes_end: end,
            holes_end: holes.len() as u32,
        });
        start = end;
    }
    if holes.len() != disk.hole_offset.len() {
        return Err(DamageKind::Content);
    }
    Ok(Block {
        id: next_id(),
        labels: BlockLabels {
            bytes: disk.bytes.as_slice().into(),
            entries: entries.into(),
            holes: holes.into(),
        }
        .into(),
        families: disk.families.iter().map(read_family).collect(),
    })
}

fn read_family(disk: &super::archive::ArchivedFamilyDisk) -> Family {
    Family {
        name: disk.name.as_str().into(),
        help: disk.help.as_str().into(),
        unit: disk.unit.as_str().into(),
        kind: match disk.kind {
            1 => FamilyKind::Counter,
            2 => FamilyKind::Gauge,
            3 => FamilyKind::Histogram,
            4 => FamilyKind::GaugeHistogram,
            5 => FamilyKind::Summary,
            6 => FamilyKind::Info,
            7 => FamilyKind::StateSet,
            _ => FamilyKind::Unknown,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload(archive: impl FnOnce(&mut Vec<u8>) -> bool) -> AlignedVec {
        let mut out = Vec::new();
        assert!(archive(&mut out));
        let mut aligned = AlignedVec::new();
        aligned.extend_from_slice(&out);
        aligned
    }

    fn block() -> Block {
        Block {
            id: next_id(),
            labels: BlockLabels {
                bytes: (*b"abcdef").into(),
                entries: [(2, 1), (2, 1), (6, 3)]
                    .map(|(bytes_end, holes_end)| BlockEntry {
                        bytes_end,
                        holes_end,
                    })
                    .into(),
                holes: [(2, 0), (2, 1), (6, 7)]
                    .map(|(offset, target_label)| Hole {
                        offset,
                        target_label,
                    })
                    .into(),
            }
            .into(),
            families: [Family {
                name: "f".into(),
                help: "h\n".into(),
                unit: "s".into(),
                kind: FamilyKind::StateSet,
            }]
            .into(),
        }
    }

    #[test]
    fn a_block_comes_back() {
        let block = block();
        let mut read = read_block(&payload(|out| archive_block(&block, out))).unwrap();
        read.id = block.id;
        assert_eq!(read, block);
    }

    #[test]
    fn cut_or_changed_payloads_never_panic() {
        let bytes = payload(|out| archive_block(&block(), out));
        for cut in 0..bytes.len() {
            let mut aligned: AlignedVec = AlignedVec::new();
            aligned.extend_from_slice(&bytes[..cut]);
            let _ = read_block(&aligned);
        }
        for at in 0..bytes.len() {
            for bit in 0..8 {
                let mut changed = bytes.clone();
                changed[at] ^= 1 << bit;
                if let Ok(block) = read_block(&changed) {
                    let block = block.labels.get();
                    for index in 0..block.entries.len() {
                        let (range, _) = block.entry(index as u32);
                        let _ = &block.bytes[range];
                    }
                }
            }
        }
    }

    #[test]
    fn labels_out_of_order_are_refused() {
        let target = |labels: &[(&str, &str)]| Target {
            id: next_id(),
            key: 9,
            labels: labels
                .iter()
                .map(|(n, v)| ((*n).into(), (*v).into()))
                .collect(),
        };
        let good = payload(|out| archive_target(&target(&[("a", "1"), ("b", "")]), out));
        assert_eq!(read_target(&good).unwrap().labels.len(), 2);
        let bad = payload(|out| archive_target(&target(&[("b", "1"), ("a", "2")]), out));
        assert_eq!(read_target(&bad), Err(DamageKind::Content));
    }

    #[test]
    fn compressed_definitions_come_back() {
        let target = Target {
            id: next_id(),
            key: 1,
            labels: [("a".into(), "x".repeat(10_000).into())].into(),
        };
        let mut encoder = DefinitionEncoder::new();
        let mut out = Vec::new();
        assert!(
            encoder.append(&mut out, 7, Kind::Target, 0, |out| archive_target(
                &target, out
            ))
        );
        assert!(out.len() < 500);
        let header = crate::frame::FrameHeader::decode(out[..16].try_into().unwrap()).unwrap();
        assert_eq!(header.flags, FLAG_ZSTD);
        let payload = &out[16..16 + header.len as usize];
        assert!(header.verify(7, payload));
        assert!(!header.verify(8, payload));
        let mut scratch = AlignedVec::new();
        let uncompressed = plain_payload(header.flags, payload, &mut scratch).unwrap();
        assert_eq!(read_target(uncompressed).unwrap().labels, target.labels);
    }
}
