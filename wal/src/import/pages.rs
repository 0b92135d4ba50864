//! Parses the 32 KiB pages of a Prometheus WAL into decompressed records, and reports damaged
//! ranges.
//!
//! A page holds fragments, each with a big-endian header: type, length (2 bytes) and CRC-32C (4
//! bytes) of the data. Type 0 ends the page; 1 is a whole record; 2, 3 and 4 are a record's first,
//! middle and last parts. Bit 3 of the type marks snappy compression (block format), and bit 4
//! zstd. A record may continue in the next page, but not in the next file.

use std::io::Read;

/// Size of a page; the last one of a file may be shorter.
pub const PAGE_BYTES: usize = 32 << 10;
/// The size limit of a decompressed record.
const RECORD_BYTES_MAX: usize = 128 << 20;
const HEADER_BYTES: usize = 7;
const TYPE_MASK: u8 = 7;
const FLAG_SNAPPY: u8 = 8;
const FLAG_ZSTD: u8 = 16;

/// One result of reading a page.
#[derive(Debug, PartialEq, Eq)]
pub enum Item<'a> {
    /// A record, uncompressed.
    Record(&'a [u8]),
    /// A range that had to be skipped.
    Damage(PageDamage),
}

/// A damaged byte range of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageDamage {
    /// First byte, from the start of the file.
    pub from: u64,
    /// The offset just past the last damaged byte.
    pub to: u64,
    /// The kind of damage.
    pub fault: PageFault,
}

/// Why a range of a file cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PageFault {
    /// A fragment's header has an unknown type, or a length that extends past the page.
    Header,
    /// A fragment's checksum does not match.
    Checksum,
    /// A record without its beginning or its end.
    Incomplete,
    /// A record that cannot be decompressed, or is larger than 128 MiB.
    Compression,
}

impl PageFault {
    /// A short description for reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Header => "header",
            Self::Checksum => "checksum",
            Self::Incomplete => "incomplete record",
            Self::Compression => "compression",
        }
    }
}

/// Reads the pages of one file in order.
#[derive(Debug, Default)]
pub struct Pages {
    /// The fragments of the unfinished record, concatenated.
    fragments: Vec<u8>,
    /// The file offset at which the unfinished record began.
    record_start_offset: Option<u64>,
    /// Whether the rest of a damaged record is being skipped.
    skipping: bool,
    plain: Vec<u8>,
}

impl Pages {
    /// Reads the page that begins at `offset` of the file.
    pub fn page(&mut self, page: &[u8], offset: u64, each: &mut dyn FnMut(Item<'_>)) {
        let mut at = 0;
        let mut was_bad = false;
        let place = |from: usize, to: usize, fault| {
            Item::Damage(PageDamage {
                from: offset + from as u64,
                to: offset + to as u64,
                fault,
            })
        };
        while at < page.len() {
            let rest = &page[at..];
            if rest[0] & TYPE_MASK == 0 {
                // An unfinished record must continue at the start of the next page, without
                // padding.
                if let Some(from) = self.record_start_offset {
                    self.discard_record();
                    each(incomplete(from, offset + at as u64));
                }
                if rest.iter().any(|byte| *byte != 0) {
                    self.discard_record();
                    each(place(at, page.len(), PageFault::Header));
                }
                return;
            }
            let fragment = parse(rest);
            let Some((kind, data, checksum)) = fragment else {
                self.discard_record();
                each(place(at, page.len(), PageFault::Header));
                return;
            };
            let end = at + HEADER_BYTES + data.len();
            if crc32c::crc32c(data) != checksum {
                self.discard_record();
                // The fragment's length may be damaged too. If the previous fragment was also bad,
                // skip the rest of the page.
                let to = if was_bad { page.len() } else { end };
                each(place(at, to, PageFault::Checksum));
                if was_bad {
                    return;
                }
                was_bad = true;
                at = end;
                continue;
            }
            was_bad = false;
            self.fragment(kind, data, offset + at as u64, offset + end as u64, each);
            at = end;
        }
    }

    /// Handles the end of the file, reporting an unfinished record as damage.
    pub fn end(&mut self, offset: u64, each: &mut dyn FnMut(Item<'_>)) {
        if let Some(from) = self.record_start_offset.take() {
            each(incomplete(from, offset));
        }
        self.fragments.clear();
        self.skipping = false;
    }

    fn discard_record(&mut self) {
        self.fragments.clear();
        self.record_start_offset = None;
        self.skipping = true;
    }

    fn fragment(
        &mut self,
        kind: u8,
        data: &[u8],
        from: u64,
        to: u64,
        each: &mut dyn FnMut(Item<'_>),
    ) {
        let is_first = matches!(kind & TYPE_MASK, 1 | 2);
        if is_first {
            self.skipping = false;
            if let Some(record_start_offset) = self.record_start_offset.replace(from) {
                each(incomplete(record_start_offset, from));
            }
            self.fragments.clear();
        } else if self.record_start_offset.is_none() {
            if !self.skipping {
                each(incomplete(from, to));
            }
            self.skipping = true;
            return;
        }
        if matches!(kind & TYPE_MASK, 2 | 3) {
            self.fragments.extend_from_slice(data);
            return;
        }
        let record_start_offset = self.record_start_offset.take().unwrap_or(from);
        let whole = match self.fragments.is_empty() {
            true => data,
            false => {
                self.fragments.extend_from_slice(data);
                &self.fragments
            }
        };
        match uncompressed(kind, whole, &mut self.plain) {
            Some(record) => each(Item::Record(record)),
            None => each(Item::Damage(PageDamage {
                from: record_start_offset,
                to,
                fault: PageFault::Compression,
            })),
        }
        self.fragments.clear();
    }
}

fn incomplete<'a>(from: u64, to: u64) -> Item<'a> {
    Item::Damage(PageDamage {
        from,
        to,
        fault: PageFault::Incomplete,
    })
}

/// Type, data and checksum of the fragment that `bytes` begin with.
fn parse(bytes: &[u8]) -> Option<(u8, &[u8], u32)> {
    let (header, rest) = bytes.split_first_chunk::<HEADER_BYTES>()?;
    let len = usize::from(u16::from_be_bytes([header[1], header[2]]));
    let checksum = u32::from_be_bytes([header[3], header[4], header[5], header[6]]);
    let is_known = header[0] & TYPE_MASK <= 4
        && header[0] & !(TYPE_MASK | FLAG_SNAPPY | FLAG_ZSTD) == 0
        && header[0] & (FLAG_SNAPPY | FLAG_ZSTD) != (FLAG_SNAPPY | FLAG_ZSTD);
    is_known.then_some((header[0], rest.get(..len)?, checksum))
}

fn uncompressed<'a>(kind: u8, bytes: &'a [u8], plain: &'a mut Vec<u8>) -> Option<&'a [u8]> {
    plain.clear();
    if kind & FLAG_SNAPPY != 0 {
        let len = snap::raw::decompress_len(bytes).ok()?;
        // In snappy, three bytes expand to at most 64. Reject a claimed length that is impossible
        // or too large before allocating memory for it.
        if len > RECORD_BYTES_MAX || len / 32 > bytes.len() {
            return None;
        }
        plain.resize(len, 0);
        snap::raw::Decoder::new().decompress(bytes, plain).ok()?;
    } else if kind & FLAG_ZSTD != 0 {
        let decoder = zstd::stream::read::Decoder::with_buffer(bytes).ok()?;
        let mut limited = decoder.take(RECORD_BYTES_MAX as u64 + 1);
        limited.read_to_end(plain).ok()?;
        if plain.len() > RECORD_BYTES_MAX {
            return None;
        }
    } else {
        return Some(bytes);
    }
    Some(plain)
}
