//! Keeps the released way to post the requests of all shards through one channel.

use crate::post::{Poster, PosterReply};
use crate::queue::Request;
use crate::queue::outgoing::OutgoingRequest;
use std::pin::Pin;
use tokio::sync::mpsc;

/// A request from a shard.
#[derive(Debug)]
pub struct ShardRequest {
    /// Index of the shard.
    pub shard: usize,
    /// The request to send.
    pub request: Request,
    /// Has no effect, because any shard may use the whole limit on requests in flight.
    pub backlog_samples: u64,
}

impl Poster {
    /// Posts the requests of all shards on the calling runtime, until all senders of `requests` are
    /// dropped and every request has completed.
    ///
    /// `shards[i]` receives the results of shard `i`. Requests that exceed the limit on requests in
    /// flight wait here in order. If the future is cancelled, it is unknown whether the requests in
    /// flight arrived.
    pub fn run(
        self,
        requests: mpsc::Receiver<ShardRequest>,
        shards: Vec<mpsc::UnboundedSender<PosterReply>>,
    ) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let poster = self.share(shards);
        let has_tenants = poster.has_tenants();
        let open = move |request: ShardRequest| {
            (
                request.shard,
                OutgoingRequest::unframed(request.request, has_tenants),
            )
        };
        Box::pin(poster.post_all(requests, open, false))
    }
}
