//! Schedules the requests in which remote write 1.0 sends metadata, one at a time.

use super::ids::RequestId;
use crate::compress::request::{Compression, Compressor, Message};
use crate::encode::metadata::Metadata;
use bytes::Bytes;
use ringscrape_model::settings::EndpointConfig;

/// Metadata is first sent this long after the start, or after its interval if that is shorter.
const FIRST_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct MetadataRequests {
    interval_ms: u64,
    due_ms: Option<u64>,
    /// Bodies, each with its number of metric families.
    ready: Vec<(Bytes, u32)>,
    in_flight: Option<(RequestId, u32)>,
}

impl MetadataRequests {
    /// Starts the schedule, at a start or a reload.
    pub(super) fn configure(&mut self, endpoint: &EndpointConfig, now_ms: u64) {
        self.interval_ms = endpoint.metadata_interval_ms.max(1);
        let due_ms = now_ms + self.interval_ms.min(FIRST_MS);
        self.due_ms = endpoint.send_metadata.then_some(due_ms);
    }

    /// When the next round of requests is due.
    pub(super) fn due_ms(&self) -> Option<u64> {
        self.due_ms
    }

    /// If a round is due, makes its requests. They replace any that are still unsent.
    pub(super) fn prepare(&mut self, metadata: &mut Metadata, message: Message, now_ms: u64) {
        if self.due_ms.is_none_or(|due_ms| due_ms > now_ms) {
            return;
        }
        let interval_ms = match metadata.is_empty() {
            // No scrape has provided metadata yet, so check again soon.
            true => self.interval_ms.min(FIRST_MS),
            false => self.interval_ms,
        };
        self.due_ms = Some(now_ms + interval_ms);
        self.ready.clear();
        metadata.end_round();
        // Remote write 2.0 sends metadata with each series.
        if message == Message::V1 {
            for (raw, families) in metadata.requests() {
                // Metadata is rare and small, so it always uses snappy, and keeps no buffers.
                let body = Compressor::new().compress(&raw, Compression::Snappy);
                self.ready.push((body, families));
            }
        }
    }

    /// Puts the next request in flight, unless one is. Returns its id, from `new_id`, and its body.
    pub(super) fn start(
        &mut self,
        new_id: impl FnOnce() -> RequestId,
    ) -> Option<(RequestId, Bytes)> {
        if self.is_in_flight() {
            return None;
        }
        let (body, families) = self.ready.pop()?;
        let id = new_id();
        self.in_flight = Some((id, families));
        Some((id, body))
    }

    pub(super) fn is_in_flight(&self) -> bool {
        self.in_flight.is_some()
    }

    /// If `id` is the request in flight, ends it and returns its number of metric families.
    pub(super) fn end(&mut self, id: RequestId) -> Option<u32> {
        let (_, families) = self.in_flight.take_if(|(have, _)| *have == id)?;
        Some(families)
    }
}
