//! Defines the constants of the on-disk format that FORMAT.md describes.

/// The version of the segment format, and of every frame kind except records.
pub const VERSION: u8 = 1;
/// The format version of a segment that was rewritten without the records that no endpoint needs
/// any more.
pub const THINNED_VERSION: u8 = 2;
/// First bytes of a segment file.
pub const SEGMENT_MAGIC: [u8; 8] = *b"RSCRWAL1";
/// Last bytes of a closed segment file.
pub const TRAILER_MAGIC: [u8; 8] = *b"RSCREND1";
/// The magic byte at offset 11 of every frame header.
pub const FRAME_MAGIC: u8 = 0xa7;
/// Size of one copy of the segment header (bytes); the file begins with two.
pub const SEGMENT_HEADER_BYTES: usize = 64;
/// Offset of the first frame.
pub const FRAMES_START: u32 = 128;
/// Size of a frame header, and the alignment of frames and payloads (bytes).
pub const FRAME_ALIGN: usize = 16;
/// Size of the trailer frame with its header (bytes).
pub const TRAILER_FRAME_BYTES: u32 = 32;
/// The largest decompressed payload of a `Target`, `Block`, `Layout`, `Route` or `Index` frame
/// (bytes). A larger one is not written.
pub const DEFINITION_BYTES_MAX: usize = 256 << 20;
/// Largest payload of any frame (bytes). A larger one is not written.
pub const PAYLOAD_BYTES_MAX: usize = 1 << 30;
/// Largest offset of a frame's end (bytes).
pub const SEGMENT_BYTES_LIMIT: u32 = 0xf000_0000;
/// The largest file size that readers consider.
pub const FILE_BYTES_LIMIT: u32 = 0xffff_0000;
/// The frame header flag that marks the payload as zstd data that includes its decompressed size.
pub const FLAG_ZSTD: u8 = 1;
/// The initial size of each of the cursor file's two slots. Each slot holds a copy of all
/// endpoints' positions, and they are written alternately. This is also the offset of the second
/// slot.
pub const CURSOR_SLOT_BYTES: usize = 1 << 20;
/// How many times the size of the cursor file's slots may double to fit many endpoints.
pub const CURSOR_SLOT_DOUBLINGS_MAX: u32 = 6;
/// The name of the file in a shard's directory that stores the endpoints' positions in the WAL
/// (cursors).
pub const CURSOR_FILE: &str = "cursors";
/// The name of the temporary file that is written to test whether the disk works again after a
/// failure.
pub const TRIAL_FILE: &str = "trial";
/// The name of the subdirectory that keeps damaged bytes for inspection.
pub const QUARANTINE_DIR: &str = "quarantine";
/// The first bytes of each of the cursor file's two slots.
pub const CURSOR_MAGIC: [u8; 8] = *b"RSCRCUR1";

const _: () = assert!(2 * SEGMENT_HEADER_BYTES == FRAMES_START as usize);
const _: () = assert!(SEGMENT_HEADER_BYTES.is_multiple_of(FRAME_ALIGN));

/// What a frame holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Kind {
    /// A target's labels and the stable hash that identifies it.
    Target = 1,
    /// The labels and metric metadata of a group of series.
    Block = 2,
    /// The series of a scrape, as ranges of series in blocks.
    Layout = 3,
    /// A set of endpoints.
    Route = 4,
    /// The samples of one scrape.
    Record = 5,
    /// The segment's index, written after its last record.
    Index = 6,
    /// The last frame of a file, which points to the index.
    Trailer = 7,
    /// In a segment that was rewritten without the records already sent, lists the original byte
    /// ranges that the file still holds. It is not part of the segment's frame sequence.
    Map = 8,
}

/// One more than the highest `Kind`.
pub const KINDS: usize = 9;

impl Kind {
    /// The newest format version of this kind of frame. Older versions can still be read.
    pub fn version(self) -> u8 {
        match self {
            // Version 2 can encode a value's difference from its base value in units of 0.001.
            // In version 3, neighbours can share an explicit timestamp.
            Self::Record => 3,
            _ => VERSION,
        }
    }

    /// The kind numbered `byte`.
    pub fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Target,
            2 => Self::Block,
            3 => Self::Layout,
            4 => Self::Route,
            5 => Self::Record,
            6 => Self::Index,
            7 => Self::Trailer,
            8 => Self::Map,
            _ => return None,
        })
    }
}
