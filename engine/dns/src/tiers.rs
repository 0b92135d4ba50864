//! Limits the queries in flight, each of which holds sockets, so that those without an answer do
//! not hold up the others.
//!
//! A query starts in the quick tier and may stay there only briefly. Then it moves to the slow
//! tier. If that is full, the query is cancelled, and starts again when either tier has capacity.

use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// How long a query may stay in the quick tier. It is not sent again within this time.
const QUICK_TIER_TIMEOUT: Duration = Duration::from_millis(250);

/// The concurrency limits of the quick and the slow tier. Each permit stands for a socket.
#[derive(Debug)]
pub(crate) struct Tiers {
    quick: Semaphore,
    slow: Semaphore,
}

impl Tiers {
    /// Tiers whose queries hold `sockets_max` sockets when both are full.
    pub(crate) fn new(sockets_max: u64) -> Self {
        let tier = || Semaphore::new(sockets_max as usize / 2);
        Self {
            quick: tier(),
            slow: tier(),
        }
    }

    /// Runs a query that holds up to `sockets` sockets. It may have to be started more than once.
    pub(crate) async fn run<F: Future>(&self, sockets: u32, start: impl Fn() -> F) -> F::Output {
        let mut quick = self.quick.acquire_many(sockets).await.ok();
        let mut pause = QUICK_TIER_TIMEOUT;
        loop {
            if let Some(quick) = quick {
                // Boxed, so that a query is small while it waits for capacity.
                let mut query = Box::pin(start());
                if let Ok(result) = timeout(QUICK_TIER_TIMEOUT, &mut query).await {
                    return result;
                }
                drop(quick);
                if let Ok(_slow) = self.slow.try_acquire_many(sockets) {
                    return query.await;
                }
            }
            if let Ok(_slow) = timeout(pause, self.slow.acquire_many(sockets)).await {
                return Box::pin(start()).await;
            }
            pause = pause.saturating_mul(2);
            // This never takes the place of a new query that waits.
            quick = self.quick.try_acquire_many(sockets).ok();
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
    async fn queries_without_an_answer_are_bounded_and_do_not_stop_others() {
        let tiers = Tiers::new(16);
        let in_flight = Rc::new(());
        let most = Cell::new(0);
        let silent = || async {
            let _held = in_flight.clone();
            most.set(most.get().max(Rc::strong_count(&in_flight) - 1));
            pending::<()>().await;
        };
        // The first query is lost, at a time when the slow tier is full.
        let starts = Cell::new(0);
        let answered = || async {
            if starts.replace(starts.get() + 1) == 0 {
                pending::<()>().await;
            }
        };
        tokio::select! {
            biased;
            _ = join_all((0..12).map(|_| tiers.run(2, silent))) => panic!("there is no answer"),
            () = tiers.run(2, answered) => {}
        }
        assert_eq!((most.get(), starts.get()), (8, 2));
    }
}
