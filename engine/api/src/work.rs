//! Runs the work of requests where it delays neither a scrape nor a probe, and cancels it when the
//! caller disconnects.
//!
//! Handlers and other nodes' requests run on the thread named `request`. They pass slow work
//! through a [`Pool`] to a few helper threads with a low priority.

use ringscrape_model::interrupt::{self, Interrupt, Interrupted};
use ringscrape_runtime::background::Background;
use ringscrape_runtime::task;
use std::sync::OnceLock;
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, oneshot, watch};

/// The pool for building and encoding responses.
pub(crate) static RESPONSE_POOL: Pool = Pool::new(4, None);
/// The pool for work that compiles or applies a caller's selector, rules or search.
pub(crate) static SEARCH_POOL: Pool = Pool::new(2, Some(Duration::from_secs(15)));
/// The pool for checking and showing stored configurations. It has no time limit, because
/// configurations have limits of their own.
pub(crate) static CONFIG_POOL: Pool = Pool::new(2, None);

tokio::task_local! {
    /// A channel that closes when the current handler's caller disconnects.
    static CALLER: watch::Receiver<()>;
}

/// Why work has no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WorkError {
    #[error(transparent)]
    Interrupted(#[from] Interrupted),
    #[error(
        "the search did not end within {0:?}: simplify it, or try again when fewer are running"
    )]
    TooSlow(Duration),
    #[error("BUG: the work on this request has failed; please report the node's log")]
    Failed,
}

/// Starts `task` on the request thread, or on the current thread if the system refuses to create
/// that one.
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    static THREAD: OnceLock<Background> = OnceLock::new();
    let thread = THREAD.get().or_else(|| {
        let started = Background::with_low_priority_helpers("request").ok()?;
        Some(THREAD.get_or_init(|| started))
    });
    let _there = thread.map(Background::enter);
    task::spawn(task::as_request(task));
}

/// Runs `handler` to its end on the request thread. Dropping this future tells the handler that its
/// caller has left.
pub(crate) async fn run_for_caller<T: Send + 'static>(
    handler: impl Future<Output = T> + Send + 'static,
) -> Result<T, WorkError> {
    let (_waits, caller) = watch::channel(());
    let (reply, response) = oneshot::channel();
    spawn(CALLER.scope(caller, async { drop(reply.send(handler.await)) }));
    response.await.or(Err(WorkError::Failed))
}

/// Waits for `step`, and drops it if the handler's caller leaves.
pub(crate) async fn until_caller_leaves<T>(step: impl Future<Output = T>) -> Result<T, WorkError> {
    let Ok(mut caller) = CALLER.try_with(Clone::clone) else {
        return Ok(step.await);
    };
    tokio::select! {
        biased;
        _ = caller.changed() => Err(Interrupted::Raised.into()),
        result = step => Ok(result),
    }
}

/// Returns a function that says whether less than `time_max` has passed, for a search that can
/// return a partial result. Each call is also a point at which the search can be interrupted.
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
    /// The time limit, which includes the wait for a thread. If it is set, the work's regular
    /// expressions are limited too, so that none can overrun it.
    time_max: Option<Duration>,
}

struct InterruptOnDrop(Interrupt);

impl Drop for InterruptOnDrop {
    fn drop(&mut self) {
        self.0.raise();
    }
}

impl Pool {
    const fn new(threads: usize, time_max: Option<Duration>) -> Self {
        let threads = Semaphore::const_new(threads);
        Self { threads, time_max }
    }

    /// Chooses the pool for a request with this selector. A listing without a selector need not
    /// wait for other callers' searches.
    pub(crate) fn for_selector(selector: &str) -> &'static Self {
        if selector == "{}" {
            &RESPONSE_POOL
        } else {
            &SEARCH_POOL
        }
    }

    /// Runs `work` when a thread is free. It is interrupted if the caller leaves, the time is up,
    /// or this future is dropped.
    pub(crate) async fn run<T: Send + 'static>(
        &'static self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, WorkError> {
        // Erase the types, so that `run_erased` is compiled only once.
        let (reply, response) = oneshot::channel();
        self.run_erased(Box::new(|| drop(reply.send(work()))))
            .await?;
        response.await.or(Err(WorkError::Failed))
    }

    async fn run_erased(&'static self, work: Box<dyn FnOnce() + Send>) -> Result<(), WorkError> {
        let interrupt = Interrupt::new(self.time_max.is_some());
        let _raise = InterruptOnDrop(interrupt.clone());
        let running = until_caller_leaves(async {
            let thread = self.threads.acquire().await;
            let ended = task::blocking(move || (interrupt.run(work), drop(thread)).0);
            Ok(ended.await.or(Err(WorkError::Failed))??)
        });
        let Some(time_max) = self.time_max else {
            return running.await?;
        };
        let ended = tokio::time::timeout(time_max, running).await;
        ended.or(Err(WorkError::TooSlow(time_max)))??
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
            result = run_for_caller(POOL.run(work)) => panic!("{result:?}"),
            thread = begun => assert_eq!(thread.unwrap().name(), Some("request-helper")),
        }
        wait_free(&POOL).await;
    }

    #[tokio::test]
    async fn work_ends_when_its_time_is_up() {
        const TIME: Duration = Duration::from_millis(20);
        static POOL: Pool = Pool::new(1, Some(TIME));
        assert_eq!(POOL.run(endless).await, Err(WorkError::TooSlow(TIME)));
        wait_free(&POOL).await;
    }
}
