//! Measures each endpoint's backlog against its own size and age limits (caps), and decides which
//! segments it must skip.
//!
//! Only closed segments count. A segment's size counts towards an endpoint in proportion to the
//! samples in it that are for that endpoint, so records for other endpoints do not count.

use super::ShardLog;
use crate::caps::{Cap, CapUse};
use crate::quota::Measure;
use crate::scrape::Position;
use crate::segments::{SegmentInfo, start_of};
use crate::share::Owner;
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// Segments are sized so that this many fit within the smallest size limit.
const SEGMENTS_PER_CAP: u64 = 8;
/// A segment is never closed below this size just to fit a size limit.
const SEGMENT_BYTES_MIN: u64 = 256 << 10;

/// The limits on one endpoint's backlog in this WAL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointCap {
    /// The endpoint's identity.
    pub endpoint: Box<str>,
    /// The endpoint's previous identities, whose records count as its own.
    pub former: Vec<Box<str>>,
    /// The limit on the bytes of unacknowledged segments, counting only this endpoint's share of
    /// each.
    pub bytes_max: Option<u64>,
    /// The endpoint skips a segment once the segment's newest record is older than this.
    pub age_ms_max: Option<i64>,
}

impl EndpointCap {
    pub(crate) fn measure(&self) -> Measure {
        Measure::BacklogOf(self.endpoint.clone())
    }
}

/// A segment whose samples have not yet been counted by endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Uncounted {
    /// Sequence number of the segment.
    pub segment: u64,
    /// One record filter for each endpoint whose samples must be counted. Pass the list to
    /// `share::samples_for`.
    pub owners: Vec<Owner>,
    endpoints: Vec<Box<str>>,
}

/// A segment that an endpoint skips because its backlog exceeds its own size or age limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cut {
    /// The endpoint's identity.
    pub endpoint: Box<str>,
    /// Which limit was exceeded: `EndpointBytes` or `EndpointAge`.
    pub cap: Cap,
    /// Sequence number of the segment.
    pub segment: u64,
    /// The offset from which to count lost samples. Earlier records are acknowledged, or were
    /// already put in a request and are counted by the sender.
    pub from: u32,
    /// A filter for the endpoint's records. Pass it to `share::samples_for` to count the lost
    /// samples.
    pub owner: Owner,
    /// The segment's total number of samples, which is used as the loss if the segment cannot be
    /// read.
    pub samples_max: u64,
}

/// The samples that an endpoint lost because its backlog exceeded its own size or age limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loss {
    /// The endpoint's identity.
    pub endpoint: Box<str>,
    /// The size or age limit that was exceeded.
    pub cap: Cap,
    /// The position at which the endpoint continues.
    pub until: Position,
    /// The number of samples lost.
    pub samples: u64,
}

/// The size and age limits on the backlogs of all endpoints.
#[derive(Debug)]
pub(super) struct EndpointCaps {
    all: Vec<CappedEndpoint>,
    losses: Vec<Loss>,
    /// The smallest of these size limits and that of the whole WAL.
    smallest_bytes: Option<u64>,
}

#[derive(Debug)]
struct CappedEndpoint {
    cap: EndpointCap,
    /// The endpoint's samples in each segment counted so far.
    samples: BTreeMap<u64, u64>,
}

impl EndpointCaps {
    /// Creates the initial state: no endpoint has limits of its own, and only the whole WAL's size
    /// limit applies.
    pub(super) fn none(retention_bytes_max: Option<u64>) -> Self {
        Self {
            all: Vec::new(),
            losses: Vec::new(),
            smallest_bytes: retention_bytes_max,
        }
    }

    /// The size from which a segment may be closed early, so that several segments of each of
    /// `writers` WALs fit within the smallest size limit.
    pub(super) fn segment_bytes(&self, writers: u64) -> u64 {
        self.smallest_bytes.map_or(u64::MAX, |max| {
            (max / writers / SEGMENTS_PER_CAP).max(SEGMENT_BYTES_MIN)
        })
    }
}

impl ShardLog {
    /// Replaces the size and age limits of all endpoints' backlogs.
    pub fn set_endpoint_caps(&mut self, caps: Vec<EndpointCap>) {
        let mut before = std::mem::take(&mut self.endpoint_caps.all);
        let all = caps.into_iter().map(|cap| {
            let is_same = |endpoint: &CappedEndpoint| {
                endpoint.cap.endpoint == cap.endpoint && endpoint.cap.former == cap.former
            };
            let samples = match before.iter().position(is_same) {
                Some(index) => before.swap_remove(index).samples,
                None => BTreeMap::new(),
            };
            CappedEndpoint { cap, samples }
        });
        self.endpoint_caps.all = all.collect();
        let caps = self
            .endpoint_caps
            .all
            .iter()
            .filter_map(|endpoint| endpoint.cap.bytes_max);
        self.endpoint_caps.smallest_bytes = caps.chain(self.options.retention_bytes_max).min();
    }

    /// The next segment whose samples must be counted per endpoint, to enforce the endpoints' size
    /// limits. Pass the counts to `counted`, then call this again.
    pub fn uncounted(&self) -> Option<Uncounted> {
        let mut found: Option<Uncounted> = None;
        let all = self.endpoint_caps.all.iter();
        for endpoint in all.filter(|endpoint| endpoint.cap.bytes_max.is_some()) {
            let Some(cursor) = self.cursors.get(&endpoint.cap.endpoint) else {
                continue;
            };
            let is_unknown = |info: &&SegmentInfo| !endpoint.samples.contains_key(&info.segment);
            let Some(info) = self.segments_from(cursor.low_water).find(is_unknown) else {
                continue;
            };
            let found = found.get_or_insert_with(|| Uncounted {
                segment: info.segment,
                owners: Vec::new(),
                endpoints: Vec::new(),
            });
            if found.segment == info.segment {
                found.owners.push(self.owner(&endpoint.cap));
                found.endpoints.push(endpoint.cap.endpoint.clone());
            }
        }
        found
    }

    /// Stores how many samples of the segment in `asked` are for each endpoint. `samples` is in the
    /// order of `asked.owners`.
    pub fn counted(&mut self, asked: &Uncounted, samples: &[u64]) {
        for (endpoint, samples) in asked.endpoints.iter().zip(samples) {
            let mut all = self.endpoint_caps.all.iter_mut();
            if let Some(capped_endpoint) =
                all.find(|capped_endpoint| capped_endpoint.cap.endpoint == *endpoint)
            {
                capped_endpoint.samples.insert(asked.segment, *samples);
            }
        }
    }

    /// Advances each endpoint whose backlog exceeds its own size or age limit past its oldest
    /// segments, and returns the skipped segments. The caller must count their samples and report
    /// them with `lost` before any file is deleted.
    pub fn cut(&mut self, now_ms: i64) -> Vec<Cut> {
        let mut cuts = Vec::new();
        for endpoint in &self.endpoint_caps.all {
            let Some(cursor) = self.cursors.get(&endpoint.cap.endpoint) else {
                continue;
            };
            let mut bytes = self.bytes_from(endpoint, cursor.low_water);
            let bytes_max = endpoint.cap.bytes_max.map(|max| {
                let sizes = self
                    .segments_from(cursor.low_water)
                    .map(|info| (info.last_ms(), endpoint.bytes_of(info)));
                self.quota
                    .allowance(endpoint.cap.measure(), bytes, sizes.collect(), max)
            });
            for info in self.segments_from(cursor.low_water) {
                let is_over = bytes_max.is_some_and(|max| bytes > max);
                let is_old = |max| now_ms.saturating_sub(info.last_ms()) > max;
                let cap = match is_over {
                    true => Cap::EndpointBytes,
                    false if endpoint.cap.age_ms_max.is_some_and(is_old) => Cap::EndpointAge,
                    false => break,
                };
                bytes -= endpoint.bytes_of(info);
                let sent = cursor.highest_sent.max(cursor.low_water);
                cuts.push(Cut {
                    endpoint: endpoint.cap.endpoint.clone(),
                    cap,
                    segment: info.segment,
                    from: match info.segment.cmp(&sent.segment) {
                        Ordering::Less => info.data_end,
                        Ordering::Equal => sent.offset,
                        Ordering::Greater => 0,
                    },
                    owner: self.owner(&endpoint.cap),
                    samples_max: info.samples,
                });
            }
        }
        for cut in &cuts {
            let next = start_of(cut.segment + 1);
            self.cursors.advance(&cut.endpoint, next, next);
        }
        for endpoint in &mut self.endpoint_caps.all {
            let low_water = self
                .cursors
                .get(&endpoint.cap.endpoint)
                .map(|at| at.low_water);
            endpoint.samples = endpoint
                .samples
                .split_off(&low_water.map_or(0, |at| at.segment));
        }
        cuts
    }

    /// Records how many samples an endpoint lost by skipping the segment that `cut` describes.
    pub fn lost(&mut self, cut: &Cut, samples: u64) {
        self.endpoint_caps.losses.push(Loss {
            endpoint: cut.endpoint.clone(),
            cap: cut.cap,
            until: start_of(cut.segment + 1),
            samples,
        });
    }

    /// Adds the lost `samples` of a cut that was reported to `lost` before they had been counted.
    #[doc(hidden)]
    pub fn count_skipped(&mut self, cut: &Cut, samples: u64) {
        self.endpoint_caps.losses.push(Loss {
            endpoint: cut.endpoint.clone(),
            cap: cut.cap,
            until: Position::default(),
            samples,
        });
    }

    /// Returns the endpoints' sample losses since the last call, so that they can be passed to the
    /// endpoints' senders.
    pub fn take_losses(&mut self) -> Vec<Loss> {
        std::mem::take(&mut self.endpoint_caps.losses)
    }

    /// Appends to `uses` how close each endpoint's backlog is to its own size and age limits.
    pub(super) fn add_endpoint_uses(&self, now_ms: i64, uses: &mut Vec<CapUse>) {
        for endpoint in &self.endpoint_caps.all {
            let Some(cursor) = self.cursors.get(&endpoint.cap.endpoint) else {
                continue;
            };
            let mut add = |cap, used: f64, max: f64| {
                uses.push(CapUse {
                    endpoint: endpoint.cap.endpoint.clone(),
                    cap,
                    ratio: used / max.max(1.0),
                });
            };
            if let Some(max) = endpoint.cap.bytes_max {
                let bytes = self.bytes_from(endpoint, cursor.low_water)
                    + self.quota.others_bytes(&endpoint.cap.measure());
                add(Cap::EndpointBytes, bytes as f64, max as f64);
            }
            if let Some(max) = endpoint.cap.age_ms_max {
                let oldest = self.segments_from(cursor.low_water).next();
                let age_ms = oldest.map_or(0, |info| now_ms.saturating_sub(info.last_ms()));
                add(Cap::EndpointAge, age_ms.max(0) as f64, max as f64);
            }
        }
    }

    /// The size of an endpoint's records from `from` on, as a fraction of the endpoint's own size
    /// limit.
    pub(super) fn endpoint_bytes_ratio(&self, endpoint: &str, from: Position) -> Option<f64> {
        let mut capped = self.endpoint_caps.all.iter();
        let endpoint = capped.find(|capped_endpoint| *capped_endpoint.cap.endpoint == *endpoint)?;
        Some(self.bytes_from(endpoint, from) as f64 / endpoint.cap.bytes_max?.max(1) as f64)
    }

    /// The closed segments that have records from `low_water` on, oldest first.
    fn segments_from(&self, low_water: Position) -> impl Iterator<Item = &SegmentInfo> {
        self.segments
            .iter_from(low_water.segment)
            .take_while(|info| info.settled && !info.open)
            .filter(move |info| {
                info.segment > low_water.segment || info.data_end > low_water.offset
            })
    }

    fn bytes_from(&self, endpoint: &CappedEndpoint, low_water: Position) -> u64 {
        match endpoint.cap.bytes_max {
            Some(_) => self
                .segments_from(low_water)
                .map(|info| endpoint.bytes_of(info))
                .sum(),
            None => 0,
        }
    }

    fn owner(&self, cap: &EndpointCap) -> Owner {
        let mut names = vec![cap.endpoint.clone()];
        names.extend_from_slice(&cap.former);
        Owner {
            names,
            all_until: self
                .cursors
                .backfill_until(&cap.endpoint)
                .unwrap_or_default(),
        }
    }
}

impl CappedEndpoint {
    /// The endpoint's share of a segment's bytes. It is 0 until the endpoint's samples in the
    /// segment have been counted.
    fn bytes_of(&self, info: &SegmentInfo) -> u64 {
        let own = self.samples.get(&info.segment).copied().unwrap_or(0);
        let own = own.min(info.samples);
        u64::from(info.bytes) * own / info.samples.max(1)
    }
}
