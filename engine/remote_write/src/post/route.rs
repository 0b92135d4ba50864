//! Lets the engine choose how each request reaches the receiver, such as through another node.

use super::{EndpointClient, Poster};
use crate::queue::outgoing::OutgoingRequest;
use crate::queue::retry::SendResult;
use std::pin::Pin;
use std::sync::Arc;

/// A request in progress.
pub type Posting = Pin<Box<dyn Future<Output = SendResult> + Send>>;

/// A way of delivering requests to the receiver: directly, or through another node.
pub trait Route: std::fmt::Debug + Send + Sync {
    /// Posts one request, without retries.
    fn post(self: Arc<Self>, request: OutgoingRequest) -> Posting;
}

impl Route for EndpointClient {
    fn post(self: Arc<Self>, request: OutgoingRequest) -> Posting {
        Box::pin(async move { EndpointClient::post(&self, request).await })
    }
}

#[doc(hidden)]
impl Poster {
    /// The route from this process straight to the receiver.
    pub fn direct_route(&self) -> Arc<dyn Route> {
        self.call.clone()
    }

    /// Makes all requests take `route`.
    pub fn set_route(&mut self, route: Arc<dyn Route>) {
        self.route = Some(route);
    }
}
