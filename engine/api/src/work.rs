//! Runs the work of requests where it holds up neither a scrape nor a probe, and ends it when the
//! caller goes.
//!
//! Handlers and other nodes' questions run on the thread `request`. What takes them long goes
//! through a [`Pool`] to that thread's helpers, which are few and have a low priority.

use ringscrape_model::interrupt::{self, Interrupt, Interrupted};
use ringscrape_runtime::background::Background;
use ringscrape_runtime::task;
use std::sync::OnceLock;
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, oneshot, watch};

/// For putting answers together and encoding them.
pub(crate) static ANSWERS: Pool = Pool::new(4, None);
/// For all that compiles or applies a caller's selector, rules or search.
pub(crate) static SEARCHES: Pool = Pool::new(2, Some(Duration::from_secs(15)));
/// For checking and showing stored configurations, which have limits of their own.
pub(crate) static CONFIGS: Pool = Pool::new(2, None);

tokio::task_local! {
    /// Is closed when the caller goes.
    static CALLER: watch::Receiver<()>;
}

/// Why work has no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unfinished {
    #[error(transparent)]
    Interrupted(#[from] Interrupted),
    #[error(
        "the search did not end within {0:?}: simplify it, or try again when fewer are running"
    )]
    TooSlow(Duration),
    #[error("BUG: the work on this request has failed; please report the node's log")]
    Failed,
}

/// Starts `task` on the thread of requests, or on this one while the system grants no other.
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    static THREAD: OnceLock<Background> = OnceLock::new();
    let thread = THREAD.get().or_else(|| {
        let started = Background::with_low_priority_helpers("request").ok()?;
        Some(THREAD.get_or_init(|| started))
    });
    let _there = thread.map(Background::enter);
    task::spawn(task::as_request(task));
}

/// Runs `handler` to its end on the thread of requests. Its caller goes by dropping this future.
pub(crate) async fn for_caller<T: Send + 'static>(
    handler: impl Future<Output = T> + Send + 'static,
) -> Result<T, Unfinished> {
    let ((_waits, caller), (answer, answered)) = (watch::channel(()), oneshot::channel());
    spawn(CALLER.scope(caller, async { drop(answer.send(handler.await)) }));
    answered.await.or(Err(Unfinished::Failed))
}

/// Waits for `step`, and drops it if the handler's caller goes.
pub(crate) async fn while_wanted<T>(step: impl Future<Output = T>) -> Result<T, Unfinished> {
    let Ok(mut caller) = CALLER.try_with(Clone::clone) else {
        return Ok(step.await);
    };
    tokio::select! {
        biased;
        _ = caller.changed() => Err(Interrupted::Raised.into()),
        result = step => Ok(result),
    }
}

/// A clock for a search that has something to say when `time_max` has passed. The search can also
/// be interrupted wherever it looks at the clock.
pub(crate) fn has_time(time_max: Duration) -> impl Fn() -> bool {
    let began = Instant::now();
    move || {
        interrupt::check();
        began.elapsed() < time_max
    }
}

/// The threads for one kind of work, so that it waits for no other kind.
pub(crate) struct Pool {
    threads: Semaphore,
    /// Includes the wait for a thread. To keep it, the work's expressions are limited too.
    time_max: Option<Duration>,
}

struct RaiseOnDrop(Interrupt);

impl Drop for RaiseOnDrop {
    fn drop(&mut self) {
        self.0.raise();
    }
}

impl Pool {
    const fn new(threads: usize, time_max: Option<Duration>) -> Self {
        let threads = Semaphore::const_new(threads);
        Self { threads, time_max }
    }

    /// A plain listing need not wait for the searches of others.
    pub(crate) fn for_selector(selector: &str) -> &'static Self {
        if selector == "{}" {
            &ANSWERS
        } else {
            &SEARCHES
        }
    }

    /// Runs `work` when a thread is free. It is interrupted if the caller goes, the time is up, or
    /// this future is dropped.
    pub(crate) async fn run<T: Send + 'static>(
        &'static self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Unfinished> {
        // Erasing the types has the rest compiled only once.
        let (answer, answered) = oneshot::channel();
        self.run_erased(Box::new(|| drop(answer.send(work()))))
            .await?;
        answered.await.or(Err(Unfinished::Failed))
    }

    async fn run_erased(&'static self, work: Box<dyn FnOnce() + Send>) -> Result<(), Unfinished> {
        let interrupt = Interrupt::new(self.time_max.is_some());
        let _raise = RaiseOnDrop(interrupt.clone());
        let running = while_wanted(async {
            let thread = self.threads.acquire().await;
            let ended = task::blocking(move || (interrupt.run(work), drop(thread)).0);
            Ok(ended.await.or(Err(Unfinished::Failed))??)
        });
        let Some(time_max) = self.time_max else {
            return running.await?;
        };
        let ended = tokio::time::timeout(time_max, running).await;
        ended.or(Err(Unfinished::TooSlow(time_max)))??
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endless() {
        loop {
            interrupt::check();
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    async fn wait_free(pool: &Pool) {
        let free = tokio::time::timeout(Duration::from_secs(60), pool.threads.acquire());
        assert!(free.await.is_ok(), "the work goes on");
    }

    #[tokio::test]
    async fn work_runs_on_a_helper_and_ends_when_the_caller_goes() {
        static POOL: Pool = Pool::new(1, None);
        let (begins, begun) = oneshot::channel();
        let work = || {
            begins.send(std::thread::current()).unwrap();
            endless();
        };
        tokio::select! {
            result = for_caller(POOL.run(work)) => panic!("{result:?}"),
            thread = begun => assert_eq!(thread.unwrap().name(), Some("request-helper")),
        }
        wait_free(&POOL).await;
    }

    #[tokio::test]
    async fn work_ends_when_its_time_is_up() {
        const TIME: Duration = Duration::from_millis(20);
        static POOL: Pool = Pool::new(1, Some(TIME));
        assert_eq!(POOL.run(endless).await, Err(Unfinished::TooSlow(TIME)));
        wait_free(&POOL).await;
    }
}
