//! Runs a shard's tasks on a dedicated thread: on glommio if the kernel allows io_uring, otherwise
//! on tokio with blocking file I/O.
//!
//! The task functions here (`spawn`, `sleep` and so on) detect which executor the caller runs on.

mod awake;
mod probe;

use awake::MainTask;
use glommio::{ExecutorJoinHandle, LocalExecutorBuilder, Placement};
use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::Pid;
use ringscrape_runtime::task::{self, LocalTask};
use std::any::Any;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::{Arc, Mutex, mpsc};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// Size of the buffers registered with the executor's io_uring rings. It can be small, because the
/// log writes through the page cache.
const IO_MEMORY_BYTES: usize = 128 << 10;
/// Queue depth of the executor's io_uring rings. Scrape sockets do not use these rings.
const RING_DEPTH: usize = 256;
/// glommio's preemption interval: how long a task may run before it should yield to others.
const PREEMPT: Duration = Duration::from_millis(5);
/// How long an executor may take to start its task.
const START_TIMEOUT: Duration = Duration::from_secs(1);
/// How many executors to try before giving up on starting the shard.
const STARTS_MAX: usize = 20;

/// The I/O backend of the shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Io {
    /// Sockets and files use io_uring.
    #[default]
    Uring,
    /// Sockets use epoll, and files use blocking calls on helper threads.
    Epoll,
}

impl Io {
    /// The name used in flags, logs and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Uring => "uring",
            Self::Epoll => "epoll",
        }
    }

    /// Chooses io_uring if the kernel allows it. Otherwise returns epoll and the reason.
    pub fn find() -> (Self, Option<String>) {
        match uring_refused() {
            None => (Self::Uring, None),
            Some(reason) => (Self::Epoll, Some(reason)),
        }
    }
}

/// Why this process cannot use io_uring, or `None` if it can.
pub fn uring_refused() -> Option<String> {
    uring_refused_for(1, false)
}

/// Like [`uring_refused`], for this many shards, which may be pinned to cores.
#[doc(hidden)]
pub fn uring_refused_for(shards: usize, are_pinned: bool) -> Option<String> {
    probe::run(RING_DEPTH as u32, shards, are_pinned).err()
}

/// The handle of a running executor thread.
pub(crate) enum Thread {
    Uring(ExecutorJoinHandle<()>),
    Epoll(std::thread::JoinHandle<()>),
}

impl Thread {
    pub(crate) fn io(&self) -> Io {
        match self {
            Self::Uring(_) => Io::Uring,
            Self::Epoll(_) => Io::Epoll,
        }
    }

    /// Waits until the thread has ended, normally or by a panic.
    pub(crate) fn join(self) {
        match self {
            Self::Uring(thread) => drop(thread.join()),
            Self::Epoll(thread) => drop(thread.join()),
        }
    }
}

/// Runs the future that `main` returns on a new thread, pinned to `core` if given.
///
/// # Errors
/// The thread or its io_uring instance cannot be created.
pub(crate) fn start<F: Future<Output = ()> + 'static>(
    io: Io,
    name: &str,
    core: Option<usize>,
    main: impl FnOnce() -> F + Send + 'static,
) -> Result<Thread, String> {
    match io {
        Io::Uring => {
            let thread = start_glommio(name, core, main);
            thread.map_err(|error| format!("{error}; try --io=epoll to run without io_uring"))
        }
        Io::Epoll => {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_time()
                .build()
                .map_err(|error| error.to_string())?;
            let run = move || {
                if let Some(core) = core {
                    pin_to(core);
                }
                let tasks = tokio::task::LocalSet::new();
                task::block_on(&runtime, tasks.run_until(async move { main().await }));
            };
            let thread = std::thread::Builder::new().name(name.to_owned()).spawn(run);
            Ok(Thread::Epoll(thread.map_err(|error| error.to_string())?))
        }
    }
}

/// Runs `main` on a new glommio executor. The glommio bug described in the `awake` module can stall
/// an executor before its first poll, when there is no waker yet to wake it. So this keeps starting
/// executors until one of them picks up `main`.
fn start_glommio<F: Future<Output = ()> + 'static>(
    name: &str,
    core: Option<usize>,
    main: impl FnOnce() -> F + Send + 'static,
) -> Result<Thread, String> {
    let task = MainTask::watched()?;
    let main = Arc::new(Mutex::new(Some((task, main))));
    let (started, starts) = mpsc::channel();
    let mut threads = Vec::new();
    while threads.len() < STARTS_MAX {
        let mut start = Start {
            number: threads.len(),
            has_begun: false,
            started: started.clone(),
        };
        let mine = main.clone();
        let placement = core.map_or(Placement::Unbound, Placement::Fixed);
        let thread = LocalExecutorBuilder::new(placement)
            .name(name)
            .io_memory(IO_MEMORY_BYTES)
            .ring_depth(RING_DEPTH)
            .preempt_timer(PREEMPT)
            .spawn(move || async move {
                let main = mine.lock().ok().and_then(|mut main| main.take());
                start.has_begun = main.is_some();
                drop(start);
                if let Some((task, main)) = main {
                    task.run(main()).await;
                }
            });
        threads.push(thread.map_err(|error| error.to_string())?);
        match starts.recv_timeout(START_TIMEOUT) {
            Ok((number, true)) => return Ok(Thread::Uring(threads.swap_remove(number))),
            // An executor reports `false` if it did not pick up `main`, which also happens if
            // another executor was faster. So this is only a failure if `main` has not been picked
            // up at all.
            Ok((_, false)) if main.lock().is_ok_and(|main| main.is_some()) => {
                return Err("the shard's executor did not start".to_owned());
            }
            _ => {}
        }
    }
    Err("the shard's executor stalled on every start attempt".to_owned())
}

/// Reports, when dropped, whether an executor has started its task.
struct Start {
    number: usize,
    has_begun: bool,
    started: mpsc::Sender<(usize, bool)>,
}

impl Drop for Start {
    fn drop(&mut self) {
        // The channel is closed if another executor has already picked up the task.
        let _ = self.started.send((self.number, self.has_begun));
    }
}

/// Pins the calling thread. If the core is no longer available, the thread stays unpinned.
fn pin_to(core: usize) {
    let mut set = CpuSet::new();
    if set.set(core).is_ok() {
        let _ = sched_setaffinity(Pid::from_raw(0), &set);
    }
}

/// Whether the calling task runs on tokio.
pub(crate) fn is_on_tokio() -> bool {
    tokio::runtime::Handle::try_current().is_ok()
}

/// A task spawned on the current thread.
pub(crate) enum Task {
    Uring(glommio::Task<()>),
    Epoll(tokio::task::JoinHandle<()>),
}

impl Task {
    pub(crate) fn has_ended(&mut self) -> bool {
        let mut context = Context::from_waker(Waker::noop());
        match self {
            Self::Uring(task) => matches!(Pin::new(task).poll(&mut context), Poll::Ready(())),
            Self::Epoll(task) => task.is_finished(),
        }
    }

    /// Detaches the task, so that it keeps running in the background.
    pub(crate) fn detach(self) {
        if let Self::Uring(task) = self {
            let _running = task.detach();
        }
    }
}

/// Starts a task on this thread.
pub(crate) fn spawn(task: impl Future<Output = ()> + 'static) -> Task {
    // Boxed, so that glommio's task code is compiled once.
    let task: LocalTask = Box::pin(task);
    match is_on_tokio() {
        true => Task::Epoll(task::spawn_local(task)),
        false => Task::Uring(glommio::spawn_local(task)),
    }
}

/// Yields to the other tasks of this thread and collects their I/O completions.
pub(crate) async fn yield_now() {
    match is_on_tokio() {
        true => tokio::task::yield_now().await,
        false => glommio::executor().yield_task_queue_now().await,
    }
}

/// Sleeps without blocking the thread.
pub(crate) async fn sleep(time: Duration) {
    match is_on_tokio() {
        true => tokio::time::sleep(time).await,
        false => {
            glommio::timer::sleep(time).await;
        }
    }
}

/// Runs blocking work on another thread.
///
/// # Panics
/// If `work` panics.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let done = blocking_erased(Box::new(move || Box::new(work()))).await;
    *done.downcast().expect("BUG: wrong result type from `work`")
}

type AnyResult = Box<dyn Any + Send>;

/// Not generic, so that the task code of both executors is compiled once.
async fn blocking_erased(work: Box<dyn FnOnce() -> AnyResult + Send>) -> AnyResult {
    if !is_on_tokio() {
        // A panic would end glommio's only helper thread, and this task would wait for ever.
        let work = || catch_unwind(AssertUnwindSafe(work));
        let done = glommio::executor().spawn_blocking(work).await;
        return done.unwrap_or_else(|panic| resume_unwind(panic));
    }
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        // The runtime is shutting down, so nobody waits for this task.
        Err(_) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use nix::sys::pthread::{pthread_kill, pthread_self};
    use std::cell::Cell;
    use std::rc::Rc;
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    fn allowed_backends() -> Vec<Io> {
        let Some(reason) = uring_refused() else {
            return vec![Io::Uring, Io::Epoll];
        };
        eprintln!("skipped: {reason}");
        vec![Io::Epoll]
    }

    #[test]
    fn tasks_run_beside_each_other_on_both() {
        for io in allowed_backends() {
            let (done, ended) = mpsc::channel();
            let main = move || async move {
                let count = Rc::new(Cell::new(0));
                let (slow, here) = (count.clone(), std::thread::current().id());
                let mut task = spawn(async move {
                    sleep(Duration::from_millis(5)).await;
                    let there = blocking(|| std::thread::current().id()).await;
                    assert_ne!(here, there);
                    slow.set(slow.get() + 1);
                });
                while !task.has_ended() {
                    yield_now().await;
                }
                done.send(count.get()).expect("the test waits");
            };
            let thread = start(io, "test", None, main).expect("a thread");
            assert_eq!(thread.io(), io);
            assert_eq!(ended.recv_timeout(Duration::from_secs(20)), Ok(1), "{io:?}");
            thread.join();
        }
    }

    #[test]
    fn a_panic_in_blocking_work_reaches_its_task() {
        for io in allowed_backends() {
            let (done, ended) = mpsc::channel();
            let main = move || async move {
                let failing = AssertUnwindSafe(blocking::<()>(|| panic!("on purpose")));
                let has_panicked = failing.catch_unwind().await.is_err();
                let next = blocking(|| 7).await;
                done.send((has_panicked, next)).expect("the test waits");
            };
            let thread = start(io, "test", None, main).expect("a thread");
            let result = ended.recv_timeout(Duration::from_secs(60));
            assert_eq!(result, Ok((true, 7)), "{io:?}");
            thread.join();
        }
    }

    /// Signal handler that stalls the interrupted thread, to simulate the kernel descheduling it.
    extern "C" fn deschedule(_signal: libc::c_int) {
        std::thread::sleep(PREEMPT + Duration::from_millis(1));
    }

    #[test]
    fn glommio_goes_on_wherever_it_is_descheduled() {
        if let Some(reason) = uring_refused() {
            return eprintln!("skipped: {reason}");
        }
        let (turn, turns) = mpsc::sync_channel(1);
        let stop = Arc::new(AtomicBool::new(false));
        let is_stopped = stop.clone();
        let main = move || async move {
            while !is_stopped.load(Relaxed) {
                let _is_full = turn.try_send(pthread_self());
                sleep(Duration::from_micros(20)).await;
            }
        };
        // SAFETY: the handler only sleeps, and no other test uses this signal.
        unsafe { libc::signal(libc::SIGUSR1, deschedule as *const () as libc::sighandler_t) };
        let thread = start(Io::Uring, "test", None, main).expect("a thread");
        let next_turn = || turns.recv_timeout(Duration::from_secs(60)).expect("a turn");
        for round in 0..400 {
            // Wait for three loop iterations, because the first two may predate the last signal.
            let id = [next_turn(), next_turn(), next_turn()][0];
            // Vary the delay. About one signal in a hundred arrives at the point in glommio's loop
            // where being descheduled stalls the executor.
            std::thread::sleep(Duration::from_micros(round % 100));
            pthread_kill(id, nix::sys::signal::SIGUSR1).expect("the thread runs");
        }
        stop.store(true, Relaxed);
        thread.join();
    }
}
