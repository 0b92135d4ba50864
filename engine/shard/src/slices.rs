//! Runs long work on a shard in short slices between its scrapes, so that none starts late.

use crate::{Shard, clock};
use std::collections::VecDeque;
use tokio::sync::oneshot;

/// A slice is as long as the loop's other work before it, within these bounds. So an idle shard
/// stays punctual, and a busy one still answers.
const SLICE_US_MIN: u64 = 500;
const SLICE_US_MAX: u64 = 5_000;

/// Does one short step, and returns whether the work has ended.
type Work = Box<dyn FnMut(&Shard) -> bool>;

/// Work on its way to a shard. Its state is made there, so it need not be `Send`.
pub struct Task(Box<dyn FnOnce() -> Work + Send>);

impl std::fmt::Debug for Task {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Task")
    }
}

impl Task {
    /// `begin` makes a step, which is repeated until it has a result or nobody waits for that.
    pub(super) fn new<T: Send + 'static, Step: FnMut(&Shard) -> Option<T> + 'static>(
        begin: impl FnOnce() -> Step + Send + 'static,
    ) -> (Self, oneshot::Receiver<T>) {
        let (answer, answered) = oneshot::channel();
        let work = move || -> Work {
            let (mut step, mut answer) = (begin(), Some(answer));
            Box::new(move |shard| {
                if let Some(open) = answer.take().filter(|open| !open.is_closed()) {
                    match step(shard) {
                        Some(result) => drop(open.send(result)),
                        None => answer = Some(open),
                    }
                }
                answer.is_none()
            })
        };
        (Self(Box::new(work)), answered)
    }
}

/// A shard's unfinished work. The tasks take turns, so a short one never waits for a long one.
#[derive(Default)]
pub(super) struct Slices(VecDeque<Work>);

impl Slices {
    pub(super) fn add(&mut self, task: Task) {
        self.0.push_back((task.0)());
    }
}

impl Shard {
    /// Works for one slice, and returns whether work is left.
    pub(super) fn work_a_slice(&mut self) -> bool {
        if self.slices.0.is_empty() {
            return false;
        }
        let now_us = clock::monotonic_us();
        let other_us = (now_us / 1_000).saturating_sub(self.turn_began_ms) * 1_000;
        let until_us = now_us + other_us.clamp(SLICE_US_MIN, SLICE_US_MAX);
        while let Some(mut work) = self.slices.0.pop_front() {
            if !work(self) {
                self.slices.0.push_back(work);
            }
            if clock::monotonic_us() >= until_us {
                break;
            }
        }
        !self.slices.0.is_empty()
    }
}
