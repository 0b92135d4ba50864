//! Handles requests for information about a shard in short time slices between its scrapes, so that
//! no scrape starts late.

mod blocking_fetch;
mod lookup;
mod raw_body;
pub mod requests;
mod series;
pub mod trial_scrape;

use crate::clock;
use crate::delivery::Delivery;
use crate::delivery::aggregating::AggregatorLink;
use crate::scraping::ScrapesView;
use futures_util::future::BoxFuture;
use ringscrape_wal::log::ShardLog;
use std::cell::RefCell;
use std::collections::VecDeque;
use tokio::sync::oneshot;

/// The bounds of a time slice, which otherwise lasts as long as the loop's other work before it. So
/// an idle shard starts its scrapes on time, and a busy one still responds.
const SLICE_US_MIN: u64 = 500;
const SLICE_US_MAX: u64 = 5_000;

/// What a request may read of a shard.
pub(crate) struct ShardView<'a> {
    pub(crate) scrapes: ScrapesView<'a>,
    pub(crate) wal: &'a RefCell<ShardLog>,
    pub(crate) aggregating: &'a AggregatorLink,
    pub(crate) delivery: &'a Delivery,
}

/// A function that does one short step of a request each time it is called.
type StepFn = Box<dyn FnMut(&ShardView) -> StepResult>;

enum StepResult {
    Progressed,
    /// There is nothing to do until the requester wakes the shard.
    Waiting,
    Ended,
}

/// A request on its way to a shard. Its state is created on the shard's thread, so that state need
/// not be `Send`.
pub struct InspectionTask(Box<dyn FnOnce() -> StepFn + Send>);

impl std::fmt::Debug for InspectionTask {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Task")
    }
}

impl InspectionTask {
    /// Creates a task and the receiver of its result. `begin` returns a step function, which is
    /// called until it has a result or the receiver is dropped.
    fn new<T: Send + 'static, Step: FnMut(&ShardView) -> Option<T> + 'static>(
        begin: impl FnOnce() -> Step + Send + 'static,
    ) -> (Self, oneshot::Receiver<T>) {
        let (reply, response) = oneshot::channel();
        (Self::responding(reply, begin), response)
    }

    fn responding<T: Send + 'static, Step: FnMut(&ShardView) -> Option<T> + 'static>(
        reply: oneshot::Sender<T>,
        begin: impl FnOnce() -> Step + Send + 'static,
    ) -> Self {
        let work = move || -> StepFn {
            let mut step = begin();
            let mut reply = Some(reply);
            Box::new(move |shard| {
                if let Some(open) = reply.take().filter(|open| !open.is_closed()) {
                    match step(shard) {
                        Some(result) => drop(open.send(result)),
                        None => reply = Some(open),
                    }
                }
                reply
                    .as_ref()
                    .map_or(StepResult::Ended, |_| StepResult::Progressed)
            })
        };
        Self(Box::new(work))
    }
}

/// Passes requests to one shard.
pub trait Recipient: std::fmt::Debug + Send + Sync {
    /// If the shard has ended, the task is dropped, and with it the sender of the response.
    fn send(&self, task: InspectionTask) -> BoxFuture<'_, ()>;
}

/// A shard's unfinished requests. They take turns, so a short one never waits for a long one.
#[derive(Default)]
pub(crate) struct Inspection(VecDeque<StepFn>);

impl Inspection {
    pub(crate) fn add(&mut self, task: InspectionTask) {
        self.0.push_back((task.0)());
    }

    /// Works for one slice, and returns whether more can be done at once.
    pub(crate) fn work<'a>(
        &mut self,
        turn_began_ms: u64,
        view: impl Fn() -> ShardView<'a>,
    ) -> bool {
        if self.0.is_empty() {
            return false;
        }
        let now_us = clock::monotonic_us();
        let other_us = (now_us / 1_000).saturating_sub(turn_began_ms) * 1_000;
        let until_us = now_us + other_us.clamp(SLICE_US_MIN, SLICE_US_MAX);
        // This many tasks at the back of the queue are known to wait.
        let mut waiting = 0;
        while waiting < self.0.len()
            && let Some(mut work) = self.0.pop_front()
        {
            match work(&view()) {
                StepResult::Progressed => {
                    waiting = 0;
                    self.0.push_back(work);
                }
                StepResult::Waiting => {
                    waiting += 1;
                    self.0.push_back(work);
                }
                StepResult::Ended => {}
            }
            if clock::monotonic_us() >= until_us {
                break;
            }
        }
        waiting < self.0.len()
    }
}
