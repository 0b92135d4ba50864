//! Encodes the series of targets for the node that scrapes them next, and decodes them on that
//! node.
//!
//! The encoding is that of a closed WAL segment with one record per target. Its checksums and index
//! detect damage and truncation. Values are omitted, because the next owner only needs the series
//! and their last scrape time.

use crate::codec::record::access_record;
use crate::error::DamageKind;
use crate::format::{FRAMES_START, Kind};
use crate::scrape::Scrape;
use crate::segment::file::{FrameError, ReadBuffer, SegmentFile};
use crate::segment::header::{SegmentHeader, file_name};
use crate::segment::load::Loader;
use crate::segment::writer::{Encoder, SegmentWriter};
use crate::storage::MemoryStorage;
use std::path::Path;
use std::sync::Arc;

/// The segment number in the encoded data, which has the format of a WAL segment. Its value does
/// not matter.
const SEGMENT: u64 = 1;
/// The read-ahead size.
const READ_AHEAD_BYTES: usize = 64 << 10;
/// The size limit of the cache of decoded targets and series labels, in bytes.
const CACHE_BYTES: usize = 64 << 20;

/// The series data received from a target's previous owner is damaged or incomplete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("damaged or incomplete handover ({0:?})")]
pub struct HandoverError(pub DamageKind);

/// Encodes scrapes without their values, so `Scrape::values` may be empty. A scrape too large for
/// the format is skipped.
pub fn encode(scrapes: &[Arc<Scrape>]) -> Vec<u8> {
    let header = SegmentHeader::plain(SEGMENT);
    let mut encoder = Encoder::new();
    let mut writer = SegmentWriter::new(header, Vec::new(), scrapes.len() as u64);
    for scrape in scrapes {
        let plain = Arc::new(Scrape {
            values: vec![0.0; scrape.layout.len as usize],
            ..Scrape::clone(scrape)
        });
        let _ = writer.append(&mut encoder, &plain, 1);
    }
    let _ = writer.finish(&mut encoder);
    writer.take(Vec::new()).1
}

/// Decodes the output of [`encode`]. The decoded `Target`s, `Block`s, `Layout`s and `Route`s get
/// new ids.
///
/// # Errors
/// The bytes are damaged or incomplete.
pub fn decode(bytes: &[u8]) -> Result<Vec<Scrape>, HandoverError> {
    read(bytes).map_err(|fault| match fault {
        FrameError::Damage(kind) => HandoverError(kind),
        // The data is in memory, so an I/O error can only mean a read past its end, that is,
        // truncated data.
        FrameError::Io(_) => HandoverError(DamageKind::TornTail),
    })
}

fn read(bytes: &[u8]) -> Result<Vec<Scrape>, FrameError> {
    let dir = Path::new("");
    let storage = MemoryStorage::new();
    storage.set(&dir.join(file_name(SEGMENT)), bytes.to_vec());
    let file = SegmentFile::open(&storage, dir, SEGMENT)?;
    let mut window = ReadBuffer::new(READ_AHEAD_BYTES);
    let index = file.index(&mut window).map_err(FrameError::Io)?;
    let Some((_, end)) = index else {
        return Err(DamageKind::TornTail.into());
    };
    let mut loader = Loader::new(CACHE_BYTES);
    let mut scrapes = Vec::new();
    let mut offset = FRAMES_START;
    while offset < end {
        let (header, payload) = file.frame(&mut window, offset, end)?;
        if header.kind == Kind::Record {
            let record = access_record(payload)?;
            let scrape = loader.scrape(&file, offset, end, record)?;
            scrapes.push(Scrape {
                target: scrape.target.clone(),
                route: scrape.route.clone(),
                timestamp_ms: scrape.timestamp_ms,
                layout: scrape.layout.clone(),
                values: Vec::new(),
                stale: scrape.stale.clone(),
                sides: scrape.sides.clone(),
            });
        }
        offset += header.frame_bytes();
    }
    Ok(scrapes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::{
        Block, BlockEntry, BlockLabels, Family, Hole, Layout, Route, Run, Target,
    };
    use crate::format::FRAMES_START;
    use crate::frame::FrameHeader;
    use crate::scrape::{OptionalColumns, SideTimestamp};
    use proptest::prelude::*;

    /// An upgraded node must be able to hand targets to an older one.
    #[test]
    fn every_frame_is_of_the_first_version() {
        let mut scrapes = some(&[3, 7], &[0, 1, 1]);
        let timestamps = [0, 1]
            .map(|index| SideTimestamp {
                index,
                timestamp_ms: 5,
            })
            .into();
        Arc::make_mut(&mut scrapes[1]).sides = Some(Box::new(OptionalColumns {
            timestamps,
            ..Default::default()
        }));
        let bytes = encode(&scrapes);
        let mut at = FRAMES_START as usize;
        let mut frames = 0;
        while let Some(header) = bytes.get(at..).and_then(|rest| rest.first_chunk()) {
            let header = FrameHeader::decode(header).unwrap();
            assert_eq!(header.version, 1, "{:?}", header.kind);
            at += header.frame_bytes() as usize;
            frames += 1;
        }
        assert!(frames > 5);
    }

    /// A block of `count` series, each with three label bytes and an insertion point for the
    /// target's first label.
    fn block(count: u32) -> Arc<Block> {
        let entry = |n| BlockEntry {
            bytes_end: n * 3,
            holes_end: n,
        };
        let hole = |n| Hole {
            offset: n * 3 + 1,
            target_label: 0,
        };
        let labels = BlockLabels {
            bytes: (0..count * 3).map(|n| n as u8).collect(),
            entries: (1..=count).map(entry).collect(),
            holes: (0..count).map(hole).collect(),
        };
        let family = Family {
            name: "f".into(),
            ..Family::default()
        };
        Block::new(labels, [family].into())
    }

    fn scrape(number: u64, blocks: &[Arc<Block>], cut: u32) -> Arc<Scrape> {
        let runs: Box<[Run]> = blocks
            .iter()
            .map(|block| Run {
                block: block.clone(),
                from: cut.min(block.labels.count() - 1),
                to: block.labels.count(),
            })
            .collect();
        let layout = Layout::new(runs);
        let len = layout.len;
        let labels = [("instance".into(), number.to_string().into())];
        Arc::new(Scrape {
            target: Target::new(number, labels.into()),
            route: Route::new([]),
            timestamp_ms: number as i64 * 1_000,
            stale: layout.runs[..1].into(),
            layout,
            values: Vec::new(),
            sides: Some(Box::new(OptionalColumns {
                skipped: vec![0, len - 1].into_iter().take(len as usize).collect(),
                ..OptionalColumns::default()
            })),
        })
    }

    /// The comparable parts of a scrape: everything except its ids and values.
    fn plain(scrape: &Scrape) -> impl PartialEq + std::fmt::Debug + use<> {
        let run = |run: &Run| {
            let block = &run.block;
            (block.labels.get(), block.families.clone(), run.from, run.to)
        };
        (
            (scrape.target.key, scrape.target.labels.clone()),
            scrape.route.endpoints.clone(),
            scrape.timestamp_ms,
            scrape.layout.runs.iter().map(run).collect::<Vec<_>>(),
            (scrape.layout.len, scrape.sides.clone()),
            scrape.stale.iter().map(run).collect::<Vec<_>>(),
        )
    }

    fn some(sizes: &[u32], cuts: &[u32]) -> Vec<Arc<Scrape>> {
        let blocks: Vec<_> = sizes.iter().map(|count| block(*count)).collect();
        let numbered = cuts.iter().enumerate();
        numbered
            .map(|(n, cut)| scrape(n as u64 + 1, &blocks, *cut))
            .collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn what_is_handed_over_comes_back(
            sizes in prop::collection::vec(2u32..50, 1..4),
            cuts in prop::collection::vec(0u32..60, 0..8),
        ) {
            let scrapes = some(&sizes, &cuts);
            let read = decode(&encode(&scrapes)).unwrap();
            let expected: Vec<_> = scrapes.iter().map(|scrape| plain(scrape)).collect();
            prop_assert_eq!(read.iter().map(plain).collect::<Vec<_>>(), expected);
            prop_assert!(read.iter().all(|scrape| scrape.values.is_empty()));
            let known = |id| scrapes.iter().any(|scrape| scrape.layout.id == id);
            prop_assert!(read.iter().all(|scrape| !known(scrape.layout.id)));
            // Blocks that the targets shared are still shared after decoding.
            let first = read.first().map(|scrape| scrape.layout.runs[0].block.id);
            prop_assert!(read.iter().all(|s| Some(s.layout.runs[0].block.id) == first));
        }

        #[test]
        fn garbage_is_refused(bytes in prop::collection::vec(any::<u8>(), 0..600)) {
            prop_assert!(decode(&bytes).is_err());
        }

        #[test]
        fn a_damaged_handover_is_refused(
            cuts in prop::collection::vec(0u32..5, 1..4),
            at in any::<prop::sample::Index>(),
            bit in 0u8..8,
        ) {
            let good = encode(&some(&[3, 7], &cuts));
            prop_assert!(decode(&good[..at.index(good.len())]).is_err());
            let mut changed = good.clone();
            let place = at.index(good.len());
            changed[place] ^= 1 << bit;
            // Damage to padding or to one copy of the header is harmless.
            if let Ok(read) = decode(&changed) {
                let expected = decode(&good).unwrap();
                prop_assert_eq!(
                    read.iter().map(plain).collect::<Vec<_>>(),
                    expected.iter().map(plain).collect::<Vec<_>>()
                );
            }
        }
    }
}
