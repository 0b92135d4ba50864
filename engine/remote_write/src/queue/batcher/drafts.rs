//! Lets the batches of several endpoints have one body, which is encoded once.
//!
//! Each endpoint keeps its own batches, cursor and counts, and none waits for another. The first
//! endpoint to add some samples encodes them into a *draft*, which is a shared request body. The
//! others only check that they would have encoded the same `Chunk`s of records.

use crate::compress::request::{Compressor, Form, OpenRequest, uncompress};
use crate::encode::{Counts, Options};
use crate::queue::cut::Splitter;
use bytes::Bytes;
use ringscrape_wal::definition::Id;
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::tail::Entry;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// How long a draft is kept. An endpoint that lags by more encodes its own, larger batches.
const DRAFT_RETENTION_MS: u64 = 1_000;
const DRAFTS_MAX: usize = 64;
/// The most chunks in a draft. Records whose samples are all dropped by relabelling add a chunk
/// without filling the batch.
const CHUNKS_MAX: usize = 10_000;

/// A range of one record's samples, with the options that affect their encoding.
#[derive(Debug)]
pub(super) struct Chunk {
    scrape: Weak<Scrape>,
    position: Position,
    range: Range<u32>,
    options: (bool, bool, Option<i64>, usize),
}

impl Chunk {
    pub(super) fn new(entry: &Entry, range: Range<u32>, options: Options) -> Self {
        let Options {
            exemplars,
            without_histograms,
            timestamp_ms_min,
            bytes_max,
        } = options;
        // The age limit changes with the clock, so compare it only if it excludes a sample.
        let own = entry
            .scrape
            .sides
            .iter()
            .flat_map(|sides| &sides.timestamps);
        let mut all_ms = own
            .map(|side| side.timestamp_ms)
            .chain([entry.scrape.timestamp_ms]);
        let timestamp_ms_min = timestamp_ms_min.filter(|min| all_ms.any(|at_ms| at_ms < *min));
        Self {
            scrape: Arc::downgrade(&entry.scrape),
            position: entry.position,
            range,
            options: (exemplars, without_histograms, timestamp_ms_min, bytes_max),
        }
    }

    fn start(&self) -> (Position, u32) {
        (self.position, self.range.start)
    }

    fn equals(&self, other: &Self) -> bool {
        self.scrape.ptr_eq(&other.scrape)
            && self.range == other.range
            && self.options == other.options
    }
}

#[derive(Debug)]
struct Draft {
    /// The encoder. The next draft takes it over, to reuse its caches.
    request: Option<OpenRequest>,
    /// Each chunk with its counts, and the uncompressed size of the body up to its end.
    chunks: Vec<(Chunk, Counts, usize)>,
    body: Option<Bytes>,
    added_ms: u64,
}

impl Draft {
    fn request(&mut self) -> &mut OpenRequest {
        self.request
            .as_mut()
            .expect("BUG: an open draft has no request")
    }

    fn finish(&mut self, compressor: &mut Compressor) -> Bytes {
        let body = self
            .body
            .take()
            .unwrap_or_else(|| self.request().finish(compressor));
        self.body.insert(body).clone()
    }
}

/// The latest drafts of one group of endpoints, in one format.
#[derive(Debug)]
pub(super) struct Drafts {
    group: Id,
    form: Form,
    /// Oldest first. Only the last can be open.
    recent: VecDeque<Arc<Mutex<Draft>>>,
}

impl Drafts {
    pub(super) fn new(group: Id, form: Form) -> Self {
        Self {
            group,
            form,
            recent: VecDeque::new(),
        }
    }

    /// Finds the draft that begins with this chunk.
    pub(super) fn find(&mut self, chunk: &Chunk, now_ms: u64) -> Option<SharedBody> {
        while self.recent.len() > DRAFTS_MAX
            || (self.recent.len() > 1
                && lock(&self.recent[0]).added_ms + DRAFT_RETENTION_MS < now_ms)
        {
            self.recent.pop_front();
        }
        let begins = |draft: &&Arc<Mutex<Draft>>| {
            let draft = lock(draft);
            draft.chunks.first().is_some_and(|first| {
                first.0.start() == chunk.start() && first.0.scrape.ptr_eq(&chunk.scrape)
            })
        };
        let draft = self.recent.iter().rev().find(begins)?;
        Some(SharedBody::new(draft.clone(), self))
    }

    /// Begins a draft for this chunk, unless an endpoint that is further ahead has one open. The
    /// open draft of an endpoint that is behind is closed, so that both start their next batch at
    /// the same chunk.
    pub(super) fn begin(
        &mut self,
        chunk: &Chunk,
        compressor: &mut Compressor,
    ) -> Option<SharedBody> {
        let mut request = None;
        if let Some(shared) = self.recent.back() {
            let mut latest = lock(shared);
            let Some((last, ..)) = latest.chunks.last() else {
                return Some(SharedBody::new(shared.clone(), self));
            };
            if latest.body.is_none() && chunk.start() <= last.start() {
                return None;
            }
            latest.finish(compressor);
            request = latest.request.take();
        }
        let draft = Arc::new(Mutex::new(Draft {
            request: request.or_else(|| Some(OpenRequest::new(self.form))),
            chunks: Vec::new(),
            body: None,
            added_ms: 0,
        }));
        self.recent.push_back(draft.clone());
        Some(SharedBody::new(draft, self))
    }

    pub(super) fn sweep(&mut self) {
        if let Some(latest) = self.recent.back() {
            lock(latest).request().sweep();
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.recent
            .back()
            .map_or(0, |latest| lock(latest).request().memory_bytes())
    }
}

/// A batch's view of a draft. The batch consists of the draft's first chunks, usually all of them.
#[derive(Debug)]
pub(super) struct SharedBody {
    draft: Arc<Mutex<Draft>>,
    pub(super) group: Id,
    pub(super) form: Form,
    chunks: usize,
    pub(super) raw_len: usize,
}

impl SharedBody {
    fn new(draft: Arc<Mutex<Draft>>, of: &Drafts) -> Self {
        Self {
            draft,
            group: of.group,
            form: of.form,
            chunks: 0,
            raw_len: 0,
        }
    }

    /// Whether this chunk is the draft's next one, or can be appended as such.
    pub(super) fn accepts(&self, chunk: &Chunk) -> bool {
        let draft = lock(&self.draft);
        let has_capacity = draft.body.is_none() && self.chunks < CHUNKS_MAX;
        draft
            .chunks
            .get(self.chunks)
            .map_or(has_capacity, |next| next.0.equals(chunk))
    }

    /// Adds a chunk for which `accepts` is true. Calls `encode` unless another endpoint has already
    /// encoded the chunk.
    pub(super) fn add(
        &mut self,
        chunk: Chunk,
        now_ms: u64,
        encode: impl FnOnce(&mut OpenRequest) -> Counts,
    ) -> Counts {
        let mut draft = lock(&self.draft);
        if self.chunks == draft.chunks.len() {
            let counts = encode(draft.request());
            let raw_len = draft.request().raw_len();
            // Leading chunks without samples are not part of a batch.
            if counts.samples == 0 && self.chunks == 0 {
                return counts;
            }
            draft.chunks.push((chunk, counts, raw_len));
            draft.added_ms = now_ms;
        }
        let (_, counts, raw_len) = draft.chunks[self.chunks];
        self.chunks += 1;
        self.raw_len = raw_len;
        counts
    }

    /// Whether the draft has no samples after those of the batch.
    pub(super) fn covers_draft(&self) -> bool {
        let draft = lock(&self.draft);
        draft.chunks[self.chunks..]
            .iter()
            .all(|(_, counts, _)| counts.samples == 0)
    }

    /// Closes the draft, and returns a body with its first `samples`, which are those of the batch.
    pub(super) fn finish(&self, samples: u32, compressor: &mut Compressor) -> Bytes {
        let body = lock(&self.draft).finish(compressor);
        if self.covers_draft() {
            return body;
        }
        let raw = uncompress(&body, self.form.compression);
        let mut cut = Splitter::new(&raw, self.form.message);
        for _ in 0..samples {
            cut.next()
                .expect("BUG: a draft has fewer samples than its batch");
            cut.put(0);
        }
        compressor.compress_message(&cut.finish()[0], self.form)
    }
}

/// Locks without contention, as all queues run on one shard. The mutex only keeps them `Send`.
pub(super) fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
