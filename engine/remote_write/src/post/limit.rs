//! Enforces one endpoint's limit on requests in flight, and its `Retry-After`, for all shards.
//!
//! Any shard may use the whole limit, and requests beyond it wait in order. The thread on which a
//! request ends hands its permit to the next request, so no coordinating thread is needed.

use super::PosterReply;
use super::pace::{Ended, Load, Pace};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};

#[derive(Debug)]
pub(super) struct ConcurrencyLimit {
    began: Instant,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    pace: Pace,
    shards: Vec<mpsc::UnboundedSender<PosterReply>>,
    in_flight: usize,
    waiting: VecDeque<oneshot::Sender<Permit>>,
}

/// The right to have one request in flight. Dropping it passes it on.
#[derive(Debug)]
pub(super) struct Permit {
    limit: Arc<ConcurrencyLimit>,
    outcome: Ended,
}

impl State {
    fn notify_shards(&self) {
        let bound = self.pace.bound();
        for shard in &self.shards {
            // Ignore the error: a shard that has stopped need not know.
            let _ = shard.send(PosterReply::Allowance {
                requests: bound,
                bound,
            });
        }
    }
}

impl ConcurrencyLimit {
    /// Creates the limit, and tells `shards` of it whenever it changes.
    pub(super) fn new(pace: Pace, shards: Vec<mpsc::UnboundedSender<PosterReply>>) -> Arc<Self> {
        let state = State {
            pace,
            shards,
            in_flight: 0,
            waiting: VecDeque::new(),
        };
        state.notify_shards();
        Arc::new(Self {
            began: Instant::now(),
            state: Mutex::new(state),
        })
    }

    /// Waits for a permit. The request may be sent after `wait_for_pause_end`.
    pub(super) async fn permit(self: &Arc<Self>) -> Permit {
        let (waiter, granted) = oneshot::channel();
        self.state().waiting.push_back(waiter);
        self.grant();
        granted.await.expect("BUG: a waiting request was forgotten")
    }

    /// Waits until the start time of `permit` has come, and no `Retry-After` is in force.
    pub(super) async fn wait_for_pause_end(&self, permit: Option<&Permit>) {
        let start_us = permit.map_or(0, |permit| permit.outcome.started_us);
        loop {
            let paused_until_us = self.state().pace.paused_until_us().max(start_us);
            match paused_until_us.saturating_sub(self.now_us()) {
                0 => return,
                paused_us => tokio::time::sleep(Duration::from_micros(paused_us)).await,
            }
        }
    }

    /// Gives permits to the first waiting requests, as far as the limit allows.
    fn grant(self: &Arc<Self>) {
        while let Some((waiter, permit)) = self.next_grant() {
            // The lock must not be held here: if the request was cancelled, dropping its permit
            // takes the lock.
            let _ = waiter.send(permit);
        }
    }

    fn next_grant(self: &Arc<Self>) -> Option<(oneshot::Sender<Permit>, Permit)> {
        let state = &mut *self.state();
        // During a pause, permits are given out for its end, and their holders wait for that.
        let started_us = self.now_us().max(state.pace.next_start_us());
        if !state.pace.may_start(started_us, state.in_flight) {
            return None;
        }
        let waiter = state.waiting.pop_front()?;
        state.in_flight += 1;
        state.pace.started(started_us, state.in_flight);
        let outcome = Ended {
            started_us,
            ended_us: started_us,
            bytes: 0,
            load: Load::Unknown,
            retry_after_us: None,
        };
        let limit = self.clone();
        Some((waiter, Permit { limit, outcome }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now_us(&self) -> u64 {
        self.began.elapsed().as_micros() as u64
    }
}

impl Permit {
    /// Passes the permit on, and adjusts the limit to the response to a body of this size.
    pub(super) fn end(mut self, bytes: u64, load: Load, retry_after_us: Option<u64>) {
        self.outcome.bytes = bytes;
        self.outcome.load = load;
        self.outcome.retry_after_us = retry_after_us;
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        {
            let state = &mut *self.limit.state();
            self.outcome.ended_us = self.limit.now_us();
            state.in_flight -= 1;
            let bound = state.pace.bound();
            state.pace.ended(self.outcome);
            if state.pace.bound() != bound {
                state.notify_shards();
            }
        }
        self.limit.grant();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::Pin;
    use std::task::{Context, Poll, Waker};

    fn poll<F: Future>(future: &mut Pin<Box<F>>) -> Option<F::Output> {
        match future
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
        {
            Poll::Ready(output) => Some(output),
            Poll::Pending => None,
        }
    }

    #[test]
    fn permits_pass_in_order_and_cancelled_requests_lose_none() {
        let limit = ConcurrencyLimit::new(Pace::new(1, 1), Vec::new());
        let [mut a, mut b, mut c, mut d, mut e] = [(); 5].map(|()| Box::pin(limit.permit()));
        let first = poll(&mut a).expect("nothing is in flight");
        for waiting in [&mut b, &mut c, &mut d, &mut e] {
            assert!(poll(waiting).is_none());
        }
        // `b` is cancelled before it gets the permit, and `c` after.
        drop(b);
        first.end(1, Load::Fine, None);
        assert!(poll(&mut e).is_none() && poll(&mut d).is_none());
        drop(c);
        assert!(poll(&mut e).is_none());
        drop(poll(&mut d).expect("it is the next"));
        assert!(poll(&mut e).is_some());
        assert_eq!(limit.state().in_flight, 0);
    }
}
