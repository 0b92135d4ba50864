//! A simulated WAL for the queue's tests, and a helper that writes a real WAL to in-memory files.

use super::pushed::parts_of;
use crate::read::source::{LogSource, Next};
use ringscrape_wal::log::{ShardLog, Write};
use ringscrape_wal::outline::Outline;
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::storage::{MemoryStorage, Storage};
use ringscrape_wal::tail::Entry;
use std::path::Path;
use std::sync::Arc;

/// An in-memory WAL. Each simulated start of the process begins a new segment.
#[derive(Default)]
pub(super) struct Wal {
    pub(super) entries: Vec<Entry>,
    pub(super) segment: u64,
    /// Every nth read returns `Pending`, where n is this number. 0 disables that.
    pub(super) pending_every: u64,
    /// Whether each scrape is divided among several records, as if it were pushed.
    pub(super) is_pushed: bool,
    asked: u64,
    /// The segment whose records have been written again, at the same offsets of the next.
    rewritten: Option<u64>,
}

impl Wal {
    pub(super) fn new() -> Self {
        Self {
            segment: 1,
            ..Self::default()
        }
    }

    pub(super) fn end(&self) -> Position {
        self.records_end().max(Position::new(self.segment, 0))
    }

    /// End of the last record.
    pub(super) fn records_end(&self) -> Position {
        self.entries.last().map_or(Position::default(), |e| e.end)
    }

    /// Gives the records of the latest segment new positions, as after a disk failure.
    pub(super) fn rewrite(&mut self) {
        self.rewritten = Some(self.segment);
        for entry in self
            .entries
            .iter_mut()
            .filter(|entry| entry.position.segment == self.segment)
        {
            entry.position.segment += 1;
            entry.end.segment += 1;
        }
        self.segment += 1;
    }

    pub(super) fn append(&mut self, scrape: Scrape) {
        match self.is_pushed {
            true => parts_of(&scrape, self.entries.len()).for_each(|part| self.append_one(part)),
            false => self.append_one(scrape),
        }
    }

    fn append_one(&mut self, scrape: Scrape) {
        let position = self.end();
        let end = Position::new(position.segment, position.offset + 100);
        self.entries.push(Entry {
            position,
            end,
            scrape: Arc::new(scrape),
        });
    }
}

impl LogSource for Wal {
    /// All but the newest record count as being in files.
    fn outline(&mut self, _: Option<usize>, from: Position) -> Option<Outline> {
        let at = self.entries.partition_point(|entry| entry.position < from);
        let entry = self.entries.get(at).filter(|_| at + 1 < self.entries.len());
        let entry = entry.filter(|entry| entry.scrape.route.has("test"));
        entry.map(Outline::of)
    }

    /// Fails for every third record.
    fn read_outlined(&mut self, outline: &Outline, _: bool) -> Option<Next> {
        let at = self
            .entries
            .binary_search_by_key(&outline.position, |entry| entry.position);
        let at = at.ok().filter(|at| at % 3 > 0)?;
        Some(Next::Record(self.entries[at].clone()))
    }

    fn next(&mut self, from: Position) -> Next {
        self.asked += 1;
        if self.pending_every > 0 && self.asked.is_multiple_of(self.pending_every) {
            return Next::Pending;
        }
        let at = self.entries.partition_point(|entry| entry.position < from);
        match self.entries.get(at) {
            None => Next::End,
            Some(entry) if entry.scrape.route.has("test") => Next::Record(entry.clone()),
            Some(entry) => Next::Skip { next: entry.end },
        }
    }
}

/// A WAL that counts the records which `next` returns.
pub(super) struct Counted(pub(super) Wal, pub(super) u64);

impl LogSource for Counted {
    fn place_of(&self, position: Position) -> Position {
        let has_moved = self.0.rewritten == Some(position.segment);
        Position::new(position.segment + u64::from(has_moved), position.offset)
    }

    fn next(&mut self, from: Position) -> Next {
        let next = self.0.next(self.place_of(from));
        self.1 += u64::from(matches!(next, Next::Record(_)));
        next
    }

    fn outline(&mut self, reader: Option<usize>, from: Position) -> Option<Outline> {
        self.0.outline(reader, from)
    }

    fn read_outlined(&mut self, outline: &Outline, is_grouped: bool) -> Option<Next> {
        self.0.read_outlined(outline, is_grouped)
    }
}

pub(super) fn dir() -> &'static Path {
    Path::new("/wal/shard-000")
}

/// Writes and syncs the WAL's pending bytes, as the WAL's I/O code does in production.
pub(super) fn write_out(wal: &mut ShardLog, storage: &MemoryStorage, now_ms: i64) {
    let writes = wal.take_writes(now_ms);
    apply(writes, wal, storage);
}

/// The second half of `write_out`, for a disk that takes its time.
pub(super) fn apply(writes: Vec<Write>, wal: &mut ShardLog, storage: &MemoryStorage) {
    for write in writes {
        if let Write::Bytes {
            segment,
            offset,
            bytes,
        } = write
        {
            let path = dir().join(format!("{segment:020}.wal"));
            storage.write_at(&path, offset.into(), &bytes).unwrap();
            let end = Position::new(segment, offset + bytes.len() as u32);
            wal.written(end);
            wal.synced(end);
        }
    }
}
