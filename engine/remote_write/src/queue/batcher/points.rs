//! Adds records to the open batch of an endpoint that takes OTLP.

use super::Batcher;
use super::drafts::lock;
use super::open_batch::AddedSamples;
use crate::encode::positions;
use crate::otlp::catalog::Catalogs;
use crate::otlp::endings::LastEncodings;
use crate::otlp::gather::{Buffers, Options, gather};
use crate::otlp::plan::{PointPlan, SliceSize};
use crate::queue::Now;
use crate::queue::causes::Cause;
use crate::queue::read_point::ReadPoint;
use crate::queue::sender::Sender;
use ringscrape_model::otlp::Encoding;
use ringscrape_wal::scrape::Position;
use ringscrape_wal::tail::Entry;

/// The most partly encoded records to keep. Tenants and lanes take turns, and each may have stopped
/// in the middle of a record.
const PARTIAL_PLANS_MAX: usize = 8;

/// Identifies a record by position, target and time, as positions repeat in different WALs.
type RecordKey = (Position, u64, i64);

/// The batcher's caches and buffers for OTLP.
#[derive(Debug, Default)]
pub(super) struct OtlpState {
    pub(super) catalogs: Catalogs,
    endings: LastEncodings,
    buffers: Buffers,
    /// The records that did not fit into a batch, oldest first.
    partial_plans: Vec<(RecordKey, PointPlan)>,
}

impl OtlpState {
    fn take(&mut self, record: RecordKey, from: u32) -> Option<PointPlan> {
        let at = self
            .partial_plans
            .iter()
            .position(|entry| entry.0 == record)?;
        Some(self.partial_plans.remove(at).1).filter(|plan| plan.next_position() == from)
    }

    fn keep(&mut self, record: RecordKey, plan: PointPlan) {
        if self.partial_plans.len() == PARTIAL_PLANS_MAX {
            self.partial_plans.remove(0);
        }
        self.partial_plans.push((record, plan));
    }

    /// Frees the buffers, the saved plans and the outdated cache entries.
    pub(super) fn sweep(&mut self) {
        self.partial_plans.clear();
        self.buffers = Buffers::default();
        self.catalogs.sweep();
        self.endings.sweep();
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let plans = self
            .partial_plans
            .iter()
            .map(|(_, plan)| plan.memory_bytes());
        self.catalogs.memory_bytes() + self.endings.memory_bytes() + plans.sum::<usize>()
    }
}

impl Batcher {
    /// Like `add`, for the samples from the position `from` on.
    pub(super) fn add_points(
        &mut self,
        entry: &Entry,
        round: Position,
        from: u32,
        encoding: Encoding,
        sender: &mut Sender,
        now: Now,
    ) -> (ReadPoint, u32) {
        let position = entry.position;
        let scrape = &*entry.scrape;
        let key = entry.scrape.target.key;
        let deriver = self.sharing.deriver.clone();
        let deriver = &mut *lock(&deriver);
        let target = deriver.target_of(scrape, position);
        let record = (position, key, scrape.timestamp_ms);
        let mut plan = self.otlp.take(record, from).unwrap_or_else(|| {
            let options = Options {
                from,
                conversion: &self.endpoint.conversion,
                exemplars: self.endpoint.send_exemplars,
                help: self.endpoint.send_metadata,
                timestamp_ms_min: sender.timestamp_ms_min(now),
            };
            let otlp = &mut self.otlp;
            let kept = (&mut otlp.catalogs, &mut otlp.endings, &mut otlp.buffers);
            gather(scrape, &target.labels, options, kept, &mut |block| {
                deriver.block(block, &target)
            })
        });
        let points = sender.size_limit().batch_samples();
        let bytes = sender.size_limit().batch_bytes();
        let mut size = plan.measure(SliceSize { points, bytes });
        // As in `add`, fill the batch with a part of the record if it already has this target.
        let capacity = points.saturating_sub(self.open.series());
        if (points.div_ceil(4)..size.points).contains(&capacity)
            && positions(scrape) <= points
            && self.open.targets().contains_key(&key)
        {
            size = plan.measure(SliceSize {
                points: capacity,
                bytes,
            });
        }
        let fits =
            self.open.series() + size.points <= points && self.open.raw_len() + size.bytes <= bytes;
        if !fits && size.points > 0 && !self.open.is_empty() {
            self.otlp.keep(record, plan);
            self.open.mark_full();
            return (ReadPoint::within(entry, from), 0);
        }
        let request = self.open.points_mut(encoding);
        let before = request.samples.len();
        let written = plan.write(size, request);
        let counts = written.counts;
        let unsupported = written.unsupported;
        let is_last = counts.end >= positions(scrape);
        if let added @ [_, ..] = &request.samples[before..] {
            let added = AddedSamples {
                target_key: key,
                replica: deriver.replica(scrape, &target),
                position,
                end: entry.end,
                round,
                series: added.len() as u32,
                samples: added.iter().sum(),
                is_continuation: from > 0,
                route: &scrape.route,
                timestamp_ms: scrape.timestamp_ms,
                timestamp_ms_newest: counts.timestamp_ms_newest,
                now_ms: now.monotonic_ms,
            };
            self.open.add(added);
            self.open.check_full(sender.size_limit());
        }
        let counters = sender.counters();
        counters.sent_as_plain += u64::from(written.plain);
        counters.drop_samples(Cause::NotInOtlp, unsupported.into());
        let outcome = (counts, unsupported);
        self.count_samples(scrape, from, (deriver, &target), outcome, sender, now);
        if is_last {
            self.otlp.buffers.reuse(plan);
            return (ReadPoint::at(entry.end), counts.end - from);
        }
        if !self.open.is_empty() {
            self.open.mark_full();
        }
        self.otlp.keep(record, plan);
        (ReadPoint::within(entry, counts.end), counts.end - from)
    }
}
