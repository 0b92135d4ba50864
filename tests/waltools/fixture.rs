//! Generates a storage directory whose WAL holds scrapes with known times and values.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_wal::cursor::CursorSet;
use ringscrape_wal::definition::{
    Block, BlockEntry, BlockLabels, Hole, Layout, Route, Run, Target, next_id,
};
use ringscrape_wal::format::CURSOR_FILE;
use ringscrape_wal::log::{LogOptions, ShardLog, Write};
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::storage::{FsStorage, Storage};
use tempfile::TempDir;

/// Time of the first scrape, milliseconds since the Unix epoch: 2023-11-14T22:13:20Z.
pub(crate) const BEGIN_MS: i64 = 1_700_000_000_000;

/// A storage path with one shard, in segments of ten scrapes.
pub(crate) struct Fixture {
    dir: TempDir,
    /// The position of each scrape, in order.
    pub(crate) positions: Vec<Position>,
}

impl Fixture {
    /// Writes `scrapes` scrapes, 10 s apart, alternating between `host-0` and `host-1` of job
    /// `node`. Each has the series `up` and `load`. All go to endpoint `first`; those of `host-1`
    /// also to `second`.
    pub(crate) fn new(scrapes: u32) -> Self {
        let dir = temp_dir();
        let shard = dir.path().join("wal/shard-000");
        std::fs::create_dir_all(&shard).expect("cannot make a directory");
        let mut wal = ShardLog::new(
            LogOptions {
                salt: 5,
                ..LogOptions::default()
            },
            1,
        );
        wal.adopt(Default::default());
        let targets = [target(0), target(1)];
        let routes = [route(&["first"]), route(&["first", "second"])];
        let layout = layout();
        let mut positions = Vec::new();
        for number in 0..scrapes {
            let at_ms = BEGIN_MS + 10_000 * i64::from(number);
            let which = number as usize % 2;
            positions.push(wal.append(
                Arc::new(Scrape {
                    target: targets[which].clone(),
                    route: routes[which].clone(),
                    timestamp_ms: at_ms,
                    layout: layout.clone(),
                    values: vec![1.0, f64::from(number) + 0.5],
                    stale: [].into(),
                    sides: None,
                }),
                at_ms,
            ));
            if number % 10 == 9 {
                wal.close();
            }
        }
        wal.close();
        for write in wal.take_writes(BEGIN_MS) {
            if let Write::Bytes {
                segment,
                offset,
                bytes,
            } = write
            {
                let path = shard.join(format!("{segment:020}.wal"));
                let written = FsStorage.write_at(&path, u64::from(offset), &bytes);
                written.expect("cannot write a segment");
            }
        }
        Self { dir, positions }
    }

    /// The storage path.
    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }

    /// The file of a segment.
    pub(crate) fn segment(&self, number: u64) -> PathBuf {
        self.path().join(format!("wal/shard-000/{number:020}.wal"))
    }

    /// Saves the endpoints' positions in the WAL (cursors), each given as (endpoint, acknowledged
    /// position, highest sent position).
    pub(crate) fn save_cursors(&self, cursors: &[(&str, Position, Position)]) {
        let mut set = CursorSet::default();
        for (endpoint, low_water, highest_sent) in cursors {
            set.add(endpoint, *low_water);
            set.advance(endpoint, *low_water, *highest_sent);
        }
        let slot = set.encode().expect("few cursors");
        let path = self.path().join("wal/shard-000").join(CURSOR_FILE);
        let written = FsStorage.write_at(&path, slot.offset, &slot.bytes);
        written.expect("cannot write cursors");
    }

    /// Flips one bit at `offset` in a segment file.
    pub(crate) fn damage(&self, segment: u64, offset: u32) {
        let path = self.segment(segment);
        let mut bytes = std::fs::read(&path).expect("a segment");
        bytes[offset as usize] ^= 1;
        write_file(&path, bytes);
    }
}

fn target(number: u32) -> Arc<Target> {
    Arc::new(Target {
        id: next_id(),
        key: u64::from(number) + 1,
        labels: [
            ("instance".into(), format!("host-{number}").into()),
            ("job".into(), "node".into()),
        ]
        .into(),
    })
}

fn route(endpoints: &[&str]) -> Arc<Route> {
    Arc::new(Route {
        id: next_id(),
        endpoints: endpoints.iter().map(|name| (*name).into()).collect(),
    })
}

/// The list of a target's series as the WAL stores it: `up` and `load`, each carrying both target
/// labels.
fn layout() -> Arc<Layout> {
    let mut bytes = Vec::new();
    let mut entries = Vec::new();
    let mut holes = Vec::new();
    for name in ["up", "load"] {
        let mut label = vec![0x0a, 8];
        label.extend_from_slice(b"__name__");
        label.extend_from_slice(&[0x12, name.len() as u8]);
        label.extend_from_slice(name.as_bytes());
        bytes.extend_from_slice(&[0x0a, label.len() as u8]);
        bytes.extend(label);
        holes.extend([0, 1].map(|target_label| Hole {
            offset: bytes.len() as u32,
            target_label,
        }));
        entries.push(BlockEntry {
            bytes_end: bytes.len() as u32,
            holes_end: holes.len() as u32,
        });
    }
    let block = Arc::new(Block {
        id: next_id(),
        labels: BlockLabels {
            bytes: bytes.into(),
            entries: entries.into(),
            holes: holes.into(),
        }
        .into(),
        families: [].into(),
    });
    Arc::new(Layout {
        id: next_id(),
        runs: [Run {
            block,
            from: 0,
            to: 2,
        }]
        .into(),
        len: 2,
    })
}
