//! Answers questions on a shard in short slices between its scrapes, so that none starts late.

mod blocking_fetch;
mod lookup;
pub mod questions;
mod raw_body;
mod series;
pub mod trial_scrape;

use crate::clock;
use crate::delivery::Delivery;
use crate::delivery::aggregating::Aggregating;
use crate::scraping::ScrapesView;
use futures_util::future::BoxFuture;
use ringscrape_wal::log::ShardLog;
use std::cell::RefCell;
use std::collections::VecDeque;
use tokio::sync::oneshot;

/// A slice is as long as the loop's other work before it, within these bounds. So an idle shard
/// stays punctual, and a busy one still answers.
const SLICE_US_MIN: u64 = 500;
const SLICE_US_MAX: u64 = 5_000;

/// What a question may read of a shard.
pub(crate) struct View<'a> {
    pub(crate) scrapes: ScrapesView<'a>,
    pub(crate) log: &'a RefCell<ShardLog>,
    pub(crate) aggregating: &'a Aggregating,
    pub(crate) delivery: &'a Delivery,
}

/// Does one short step.
type Work = Box<dyn FnMut(&View) -> Progress>;

enum Progress {
    Made,
    /// There is nothing to do until the one who has asked wakes the shard.
    Waits,
    Ended,
}

/// Work on its way to a shard. Its state is made there, so it need not be `Send`.
pub struct Task(Box<dyn FnOnce() -> Work + Send>);

impl std::fmt::Debug for Task {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Task")
    }
}

impl Task {
    /// `begin` makes a step, which is repeated until it has a result or nobody waits for that.
    fn new<T: Send + 'static, Step: FnMut(&View) -> Option<T> + 'static>(
        begin: impl FnOnce() -> Step + Send + 'static,
    ) -> (Self, oneshot::Receiver<T>) {
        let (answer, answered) = oneshot::channel();
        (Self::answering(answer, begin), answered)
    }

    fn answering<T: Send + 'static, Step: FnMut(&View) -> Option<T> + 'static>(
        answer: oneshot::Sender<T>,
        begin: impl FnOnce() -> Step + Send + 'static,
    ) -> Self {
        let work = move || -> Work {
            let (mut step, mut answer) = (begin(), Some(answer));
            Box::new(move |shard| {
                if let Some(open) = answer.take().filter(|open| !open.is_closed()) {
                    match step(shard) {
                        Some(result) => drop(open.send(result)),
                        None => answer = Some(open),
                    }
                }
                answer.as_ref().map_or(Progress::Ended, |_| Progress::Made)
            })
        };
        Self(Box::new(work))
    }
}

/// Passes questions to one shard.
pub trait Recipient: std::fmt::Debug + Send + Sync {
    /// If the shard has ended, the task is dropped, and with it the sender of the answer.
    fn send(&self, task: Task) -> BoxFuture<'_, ()>;
}

/// A shard's unfinished work. The tasks take turns, so a short one never waits for a long one.
#[derive(Default)]
pub(crate) struct Inspection(VecDeque<Work>);

impl Inspection {
    pub(crate) fn add(&mut self, task: Task) {
        self.0.push_back((task.0)());
    }

    /// Works for one slice, and returns whether more can be done at once.
    pub(crate) fn work<'a>(&mut self, turn_began_ms: u64, view: impl Fn() -> View<'a>) -> bool {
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
                Progress::Made => {
                    waiting = 0;
                    self.0.push_back(work);
                }
                Progress::Waits => {
                    waiting += 1;
                    self.0.push_back(work);
                }
                Progress::Ended => {}
            }
            if clock::monotonic_us() >= until_us {
                break;
            }
        }
        waiting < self.0.len()
    }
}
