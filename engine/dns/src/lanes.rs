//! Limits the lookups in flight, each of which holds sockets, so that those without an answer do
//! not hold up the others.
//!
//! A lookup starts in the quick lane and may stay there only briefly. Then it moves to the slow
//! lane. If that is full, the lookup is cancelled, and starts again when either lane has room.

use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// How long a lookup may stay in the quick lane. No query is sent again within this time.
const QUICK: Duration = Duration::from_millis(250);
/// The most sockets that lookups are meant to hold.
const SOCKETS_MAX: u64 = 16_384;
/// The sockets of a lookup in the quick lane: an A and an AAAA query to two name servers.
const SOCKETS_OF_QUICK: u64 = 4;
/// The sockets of a lookup in the slow lane, where each query is sent three times.
const SOCKETS_OF_SLOW: u64 = 3 * SOCKETS_OF_QUICK;

#[derive(Debug)]
pub(crate) struct Lanes {
    quick: Semaphore,
    slow: Semaphore,
}

impl Lanes {
    /// Lanes whose lookups hold about an eighth of `files_max` descriptors when both are full.
    pub(crate) fn new(files_max: u64) -> Self {
        let half = (files_max / 8).min(SOCKETS_MAX) / 2;
        let lane = |sockets: u64| Semaphore::new((half / sockets).max(4) as usize);
        Self {
            quick: lane(SOCKETS_OF_QUICK),
            slow: lane(SOCKETS_OF_SLOW),
        }
    }

    /// Runs a lookup, which `start` may have to start more than once.
    pub(crate) async fn run<F: Future>(&self, start: impl Fn() -> F) -> F::Output {
        let mut quick = self.quick.acquire().await.ok();
        let mut pause = QUICK;
        loop {
            if let Some(quick) = quick {
                // Boxed, so that a lookup is small while it waits for room.
                let mut lookup = Box::pin(start());
                if let Ok(result) = timeout(QUICK, &mut lookup).await {
                    return result;
                }
                drop(quick);
                if let Ok(_slow) = self.slow.try_acquire() {
                    return lookup.await;
                }
            }
            if let Ok(_slow) = timeout(pause, self.slow.acquire()).await {
                return Box::pin(start()).await;
            }
            pause = pause.saturating_mul(2);
            // This never takes the place of a new lookup that waits.
            quick = self.quick.try_acquire().ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;
    use std::cell::Cell;
    use std::future::pending;
    use std::rc::Rc;

    #[tokio::test]
    async fn lookups_without_an_answer_are_bounded_and_do_not_stop_others() {
        let lanes = Lanes::new(0);
        let (in_flight, most) = (Rc::new(()), Cell::new(0));
        let silent = || async {
            let _held = in_flight.clone();
            most.set(most.get().max(Rc::strong_count(&in_flight) - 1));
            pending::<()>().await;
        };
        // The first query is lost, at a time when the slow lane is full.
        let starts = Cell::new(0);
        let answered = || async {
            if starts.replace(starts.get() + 1) == 0 {
                pending::<()>().await;
            }
        };
        tokio::select! {
            biased;
            _ = join_all((0..12).map(|_| lanes.run(silent))) => panic!("there is no answer"),
            () = lanes.run(answered) => {}
        }
        assert_eq!((most.get(), starts.get()), (8, 2));
    }
}
