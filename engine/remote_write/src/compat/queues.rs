//! Keeps the released functions that take an `Endpoint`.

use crate::encode::derive::Deriver;
use crate::post::{PostError, Poster};
use crate::queue::{Now, QueueSettings, ShardQueue};
use ringscrape_model::settings::{Endpoint, EndpointConfig};
use ringscrape_wal::scrape::Position;
use std::sync::Arc;

/// A queue's endpoint and starting position in the WAL.
#[derive(Debug, Clone)]
pub struct QueueOptions {
    /// The endpoint's settings.
    pub endpoint: Arc<Endpoint>,
    /// Everything before this position is acknowledged. A new endpoint starts at the WAL's end.
    pub low_water: Position,
    /// The end of the latest record ever put in a request.
    pub highest_sent: Position,
    /// The WAL position at which this process started writing. No earlier process can have sent the
    /// records after it.
    pub run_start: Position,
    /// This shard's rate limit for requests that divide a refused request to find the offending
    /// series: the endpoint's limit divided by the number of shards.
    pub isolation_requests_per_s: f64,
}

impl ShardQueue {
    /// Creates a queue that resumes at the cursor in `options`.
    pub fn new(options: QueueOptions, now: Now) -> Self {
        let settings = QueueSettings {
            endpoint: Arc::new(EndpointConfig::from(&*options.endpoint)),
            low_water: options.low_water,
            highest_sent: options.highest_sent,
            run_start: options.run_start,
            isolation_requests_per_s: options.isolation_requests_per_s,
        };
        Self::open(settings, now)
    }

    /// Applies new settings. Pending batches are retried at once, since the change may be the fix.
    ///
    /// A change to or from OTLP, or of its compression, takes a new queue and is ignored here.
    pub fn reconfigure(&mut self, endpoint: Arc<Endpoint>, now: Now) {
        self.0
            .reconfigure(Arc::new(EndpointConfig::from(&*endpoint)), now);
    }
}

impl Poster {
    /// Prepares the requests to `endpoint`. `version` goes into the `User-Agent` header.
    ///
    /// # Errors
    /// The URL is not http or https, or HTTP does not allow a header.
    pub fn new(endpoint: &Endpoint, version: &str) -> Result<Self, PostError> {
        Self::for_endpoint(&endpoint.into(), version)
    }
}

impl Deriver {
    /// Creates an empty cache that applies the external labels and write relabelling rules of
    /// `endpoint`.
    pub fn new(endpoint: &Endpoint) -> Self {
        Self::for_endpoint(&endpoint.into())
    }
}
