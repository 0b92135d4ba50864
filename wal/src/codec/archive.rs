//! Defines the on-disk structs of frame payloads, which rkyv archives and validates.
//!
//! The names and order of the fields define the format: any change needs a new version in
//! FORMAT.md.

use rkyv::rancor;
use rkyv::{Archive, Serialize};

/// An rkyv error without a message; the caller adds the context.
pub(crate) type Failure = rancor::Failure;

#[derive(Archive, Serialize, Debug)]
pub(crate) struct TargetDisk {
    pub(crate) key: u64,
    pub(crate) labels: Vec<(String, String)>,
}

#[derive(Archive, Serialize, Debug)]
pub(crate) struct BlockDisk {
    pub(crate) bytes: Vec<u8>,
    /// The length of each series' encoded labels in `bytes`.
    pub(crate) bytes_len: Vec<u32>,
    /// For each series, the number of target labels that are inserted into its labels.
    pub(crate) holes_len: Vec<u16>,
    /// For each inserted target label, the byte offset in its series at which it goes.
    pub(crate) hole_offset: Vec<u32>,
    /// For each inserted target label, its index in the target's labels.
    pub(crate) hole_label: Vec<u16>,
    pub(crate) families: Vec<FamilyDisk>,
}

#[derive(Archive, Serialize, Debug)]
pub(crate) struct FamilyDisk {
    pub(crate) name: String,
    pub(crate) help: String,
    pub(crate) unit: String,
    pub(crate) kind: u8,
}

#[derive(Archive, Serialize, Debug, Clone, Copy)]
pub(crate) struct RunDisk {
    /// The offset of the frame that defines the block holding these series.
    pub(crate) block: u32,
    pub(crate) from: u32,
    pub(crate) to: u32,
}

#[derive(Archive, Serialize, Debug)]
pub(crate) struct LayoutDisk {
    pub(crate) runs: Vec<RunDisk>,
}

#[derive(Archive, Serialize, Debug)]
pub(crate) struct RouteDisk {
    pub(crate) endpoints: Vec<String>,
}

#[derive(Archive, Serialize, Debug, Default)]
pub(crate) struct RecordDisk {
    pub(crate) timestamp_ms: i64,
    /// The offset of the frame that defines the record's target. `layout` and `route` likewise
    /// point to the frames with its list of series and its set of endpoints.
    pub(crate) target: u32,
    pub(crate) layout: u32,
    pub(crate) route: u32,
    /// The offset of the keyframe, the earlier record that this record's values are encoded as
    /// differences from. It is 0 if this record is itself a keyframe.
    pub(crate) keyframe: u32,
    pub(crate) values: u32,
    /// The number of series that get a staleness marker.
    pub(crate) stale_count: u32,
    pub(crate) codes: Vec<u8>,
    pub(crate) diffs16: Vec<i16>,
    pub(crate) diffs32: Vec<i32>,
    pub(crate) raw: Vec<u64>,
    pub(crate) stale: Vec<RunDisk>,
    pub(crate) sides: Option<SidesDisk>,
}

#[derive(Archive, Serialize, Debug)]
pub(crate) struct SidesDisk {
    pub(crate) timestamps: Vec<SideTimestampDisk>,
    pub(crate) start_timestamps: Vec<SideTimestampDisk>,
    pub(crate) exemplars: Vec<ExemplarDisk>,
    pub(crate) histograms: Vec<SideBytesDisk>,
    pub(crate) skipped: Vec<u32>,
}

#[derive(Archive, Serialize, Debug, Clone, Copy)]
pub(crate) struct SideTimestampDisk {
    pub(crate) timestamp_ms: i64,
    pub(crate) index: u32,
    /// How many of the values after `index` have the same timestamp. Before version 3, these bytes
    /// were zero padding.
    pub(crate) more: u32,
}

#[derive(Archive, Serialize, Debug)]
pub(crate) struct ExemplarDisk {
    pub(crate) timestamp_ms: i64,
    pub(crate) value_bits: u64,
    pub(crate) index: u32,
    pub(crate) labels: Vec<(String, String)>,
}

#[derive(Archive, Serialize, Debug)]
pub(crate) struct SideBytesDisk {
    pub(crate) index: u32,
    pub(crate) bytes: Vec<u8>,
}

#[derive(Archive, Serialize, Debug)]
pub(crate) struct IndexDisk {
    pub(crate) targets: Vec<u32>,
    pub(crate) blocks: Vec<u32>,
    pub(crate) layouts: Vec<u32>,
    pub(crate) keyframes: Vec<u32>,
    pub(crate) routes: Vec<RouteIndexDisk>,
    /// For each target, the frame offsets of its definition and of its last record. The pairs are
    /// sorted.
    pub(crate) last_records: Vec<(u32, u32)>,
    pub(crate) timestamp_ms_min: i64,
    pub(crate) timestamp_ms_max: i64,
}

#[derive(Archive, Serialize, Debug)]
pub(crate) struct RouteIndexDisk {
    pub(crate) route: u32,
    /// The offsets of the records that have this route (set of endpoints), ascending.
    pub(crate) offsets: Vec<u32>,
    /// The sample count of each record.
    pub(crate) samples: Vec<u32>,
}

#[derive(Archive, Serialize, Debug, Default)]
pub(crate) struct StoredRangeMap {
    /// For a segment that was rewritten without the records already sent, the original start offset
    /// of each byte range that was kept, ascending.
    pub(crate) from: Vec<u32>,
    /// The end offset of each kept byte range, in the same order as the start offsets in `from`.
    pub(crate) to: Vec<u32>,
}

/// Reads a payload in place. `bytes` must begin at an address that is a multiple of 16.
macro_rules! access {
    ($type:ty, $bytes:expr) => {
        rkyv::access::<$type, $crate::codec::archive::Failure>($bytes)
            .map_err(|_| $crate::error::DamageKind::Content)
    };
}
pub(crate) use access;

/// Serialises `value` with rkyv and appends it to `out`, whose length must be a multiple of 16.
macro_rules! archive_into {
    ($value:expr, $out:expr) => {
        rkyv::api::high::to_bytes_in::<_, $crate::codec::archive::Failure>($value, $out).is_ok()
    };
}
pub(crate) use archive_into;
