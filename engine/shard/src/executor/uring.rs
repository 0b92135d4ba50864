//! Runs a shard on glommio, which is kept from sleeping: the shard sleeps in tokio, and gives
//! glommio a turn while the WAL has work.
//!
//! glommio 0.9 cannot wait for tokio's sockets, and its sleep costs an interrupt on every core. Its
//! preemption timer is set never to expire, because that can send it to sleep too; see `heartbeat`.

use super::heartbeat;
use glommio::{ExecutorJoinHandle, LocalExecutorBuilder, Placement};
use ringscrape_runtime::task::LocalTask;
use std::cell::Cell;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;
use tokio::runtime::Runtime;

/// Size of the buffers registered with the executor's io_uring rings. It can be small, because the
/// WAL writes through the page cache.
const IO_MEMORY_BYTES: usize = 64 << 10;
/// Queue depth of the executor's io_uring rings. Only the WAL's few tasks use them, and glommio
/// allocates 1.3 KiB for each entry. It also preempts after this many completions in one turn.
pub(super) const RING_DEPTH: usize = 32;
const NEVER: Duration = Duration::from_secs(100 * 365 * 24 * 3600);
/// The most times that one turn of glommio submits file operations. It submits again whenever some
/// have completed at once.
const ROUNDS_MAX: usize = 4;

thread_local! {
    /// Whether this thread was started by `start`.
    static IS_URING_THREAD: Cell<bool> = const { Cell::new(false) };
    /// Whether `name_helper` was called on this thread.
    static IS_NAMED: Cell<bool> = const { Cell::new(false) };
    /// Whether the main task waits for glommio to have a turn.
    static WANTS_TURN: Cell<bool> = const { Cell::new(false) };
    /// Whether another task has run since this was last cleared.
    static HAS_RUN: Cell<bool> = const { Cell::new(false) };
}

/// Runs the main task that `main` returns on a new thread. It runs within `runtime`.
pub(super) fn start(
    name: &str,
    core: Option<usize>,
    runtime: Runtime,
    main: impl FnOnce() -> LocalTask + Send + 'static,
) -> Result<ExecutorJoinHandle<()>, String> {
    let run = move || async move {
        IS_URING_THREAD.set(true);
        // glommio would panic if it could not pin the thread.
        if let Some(core) = core {
            super::pin_to(core);
        }
        let _heartbeat = heartbeat::start();
        let mut main = main();
        while !run_until_turn(&runtime, &mut main) {
            turn().await;
        }
        runtime.shutdown_background();
    };
    LocalExecutorBuilder::new(Placement::Unbound)
        .name(name)
        .io_memory(IO_MEMORY_BYTES)
        .ring_depth(RING_DEPTH)
        .preempt_timer(NEVER)
        .spawn(run)
        .map_err(|error| error.to_string())
}

pub(super) fn is_uring_thread() -> bool {
    IS_URING_THREAD.get()
}

/// Names the calling thread, which is glommio's helper thread. It has inherited the shard's name,
/// so tools would count its work as the shard's.
pub(super) fn name_helper() {
    if !IS_NAMED.replace(true) {
        // Without `/proc` it keeps its name, which does no harm.
        let _ = std::fs::write("/proc/thread-self/comm", "log-helper");
    }
}

/// Starts a task, which runs in glommio's turns.
pub(super) fn spawn(mut task: LocalTask) -> glommio::Task<()> {
    glommio::spawn_local(poll_fn(move |context| {
        HAS_RUN.set(true);
        task.as_mut().poll(context)
    }))
}

/// Suspends the main task for one turn of glommio.
pub(super) async fn give_turn() {
    WANTS_TURN.set(true);
    // No waker is needed: the main task is polled again after the turn.
    let mut is_over = false;
    poll_fn(|_| match std::mem::replace(&mut is_over, true) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    })
    .await;
}

/// Runs `main` and tokio's tasks until `main` gives glommio a turn. Returns whether it has ended.
fn run_until_turn(runtime: &Runtime, main: &mut LocalTask) -> bool {
    runtime.block_on(poll_fn(|context| match main.as_mut().poll(context) {
        Poll::Ready(()) => Poll::Ready(true),
        Poll::Pending if WANTS_TURN.take() => Poll::Ready(false),
        Poll::Pending => Poll::Pending,
    }))
}

/// Runs the tasks that are ready, and submits the file operations that they start.
async fn turn() {
    let run_tasks = async || glommio::executor().yield_task_queue_now().await;
    run_tasks().await;
    for _ in 0..ROUNDS_MAX {
        HAS_RUN.set(false);
        poll_rings().await;
        run_tasks().await;
        if !HAS_RUN.get() {
            return;
        }
    }
}

/// Makes glommio submit operations and collect completions. It does so only when no task is ready.
async fn poll_rings() {
    let mut is_over = false;
    poll_fn(|context| {
        if std::mem::replace(&mut is_over, true) {
            return Poll::Ready(());
        }
        heartbeat::wake_at_next_poll(context.waker());
        Poll::Pending
    })
    .await;
}
