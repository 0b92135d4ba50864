//! Keeps, compressed, the sample lines that cannot be rebuilt from their labels, such as those that
//! relabelling has dropped.

use super::RC_BYTES;
use std::cell::RefCell;
use std::rc::Rc;
use zstd::bulk::{Compressor, Decompressor};

/// A chunk ends once it has this many bytes, which bounds the time to read any one line.
const CHUNK_BYTES: usize = 16 << 10;
/// A smaller chunk is not compressed.
const COMPRESSED_BYTES_MIN: usize = 256;
const ZSTD_LEVEL: i32 = 1;

thread_local! {
    /// The `Chunk::bytes` that were read last, and their text. Lines are mostly read in order.
    static LATEST: RefCell<(Rc<[u8]>, Vec<u8>)> = RefCell::default();
    static COMPRESSOR: RefCell<Option<Compressor<'static>>> =
        Compressor::new(ZSTD_LEVEL).ok().into();
    static DECOMPRESSOR: RefCell<Decompressor<'static>> = RefCell::default();
}

/// The lines of a block that are stored as text, each from its metric name up to its value.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct Verbatim {
    lines: Box<[Line]>,
    chunks: Box<[Chunk]>,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Line {
    /// The index in the block.
    entry: u32,
    /// The end in the text of all lines.
    end: u32,
    /// The length of the name and labels.
    series_len: u32,
}

/// A group of whole lines that is compressed as a unit.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Chunk {
    /// The range in the text of all lines.
    start: u32,
    end: u32,
    /// The text, which is compressed if it is shorter than `start..end`.
    bytes: Rc<[u8]>,
}

#[derive(Debug, Default)]
pub(super) struct VerbatimBuilder {
    lines: Vec<Line>,
    chunks: Vec<Chunk>,
    /// The lines that are in no chunk yet.
    text: Vec<u8>,
    end: u32,
}

impl VerbatimBuilder {
    /// Adds a line. `entry` must be above all earlier ones.
    pub(super) fn push(&mut self, entry: u32, text: &[u8], series_len: u32) {
        self.text.extend_from_slice(text);
        self.end += text.len() as u32;
        self.lines.push(Line {
            entry,
            end: self.end,
            series_len,
        });
        if self.text.len() >= CHUNK_BYTES {
            self.end_chunk();
        }
    }

    pub(super) fn finish(mut self) -> Verbatim {
        if !self.text.is_empty() {
            self.end_chunk();
        }
        Verbatim {
            lines: self.lines.into(),
            chunks: self.chunks.into(),
        }
    }

    fn end_chunk(&mut self) {
        let compressed = Some(&self.text)
            .filter(|text| text.len() >= COMPRESSED_BYTES_MIN)
            .and_then(|text| {
                COMPRESSOR.with_borrow_mut(|compressor| compressor.as_mut()?.compress(text).ok())
            })
            .filter(|bytes| bytes.len() < self.text.len());
        self.chunks.push(Chunk {
            start: self.end - self.text.len() as u32,
            end: self.end,
            bytes: compressed.as_deref().unwrap_or(&self.text).into(),
        });
        self.text.clear();
    }
}

impl Verbatim {
    /// Appends line `entry` if it is here, and returns the length of its name and labels.
    pub(super) fn append(&self, entry: u32, out: &mut Vec<u8>) -> Option<u32> {
        let lines = &self.lines;
        let place = lines.binary_search_by_key(&entry, |line| line.entry).ok()?;
        let start = place.checked_sub(1).map_or(0, |before| lines[before].end);
        let chunk = &self.chunks[self.chunks.partition_point(|chunk| chunk.end <= start)];
        let range = (start - chunk.start) as usize..(lines[place].end - chunk.start) as usize;
        chunk.read(|text| out.extend_from_slice(&text[range]));
        Some(lines[place].series_len)
    }

    /// The bytes that the text takes.
    pub(super) fn text_bytes(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.bytes.len()).sum()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let chunks = self.chunks.len() * (size_of::<Chunk>() + RC_BYTES);
        size_of_val(&*self.lines) + chunks + self.text_bytes()
    }
}

impl Chunk {
    fn read(&self, reader: impl FnOnce(&[u8])) {
        let len = (self.end - self.start) as usize;
        if self.bytes.len() == len {
            return reader(&self.bytes);
        }
        LATEST.with_borrow_mut(|(bytes, text)| {
            if !Rc::ptr_eq(bytes, &self.bytes) {
                *text = DECOMPRESSOR
                    .with_borrow_mut(|zstd| zstd.decompress(&self.bytes, len))
                    .expect("BUG: cannot decompress the stored lines");
                *bytes = self.bytes.clone();
            }
            reader(text);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn lines_come_back_in_any_order(
            words in prop::collection::vec(
                (prop::collection::vec(any::<u8>(), 1..300), prop_oneof![Just(1), 1..80_usize]),
                0..20,
            ),
            reads in prop::collection::vec(0..42_u32, 60),
        ) {
            let lines = Vec::from_iter(words.iter().map(|(word, times)| word.repeat(*times)));
            let mut builder = VerbatimBuilder::default();
            for (index, line) in (0..).zip(&lines) {
                builder.push(2 * index, line, index);
            }
            let verbatim = builder.finish();
            for entry in reads {
                let mut text = Vec::new();
                let read = verbatim.append(entry, &mut text).map(|len| (len, &text));
                let line = lines.get(entry as usize / 2).filter(|_| entry % 2 == 0);
                prop_assert_eq!(read, line.map(|line| (entry / 2, line)));
            }
        }
    }
}
