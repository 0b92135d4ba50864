//! Runs a shard's tasks on a dedicated thread.
//!
//! The main task, which is the shard's loop, and the tasks that post requests run on tokio. The
//! tasks that work on the WAL run on glommio if the kernel allows io_uring, otherwise on tokio with
//! blocking file I/O. Their functions here (`spawn`, `sleep` and so on) detect which it is.

mod heartbeat;
pub(crate) mod probe;
mod sleeper;
mod uring;

pub(crate) use sleeper::Sleeper;

use futures_util::FutureExt;
use glommio::ExecutorJoinHandle;
use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::Pid;
use ringscrape_runtime::task::{self, LocalTask};
use std::any::Any;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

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
    probe::uring_refused_for(1)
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

/// Runs the future that `main` returns as the main task of a new thread, pinned to `core` if given.
///
/// # Errors
/// The thread or its io_uring instance cannot be created.
pub(crate) fn start<F: Future<Output = ()> + 'static>(
    io: Io,
    name: &str,
    core: Option<usize>,
    main: impl FnOnce() -> F + Send + 'static,
) -> Result<Thread, String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .on_thread_unpark(sleeper::after_wait)
        .build()
        .map_err(|error| error.to_string())?;
    // The main task polls channels without awaiting them, so tokio's cooperative scheduling must
    // not make them report that they are empty.
    let main =
        move || -> LocalTask { Box::pin(tokio::task::coop::unconstrained(async { main().await })) };
    match io {
        Io::Uring => uring::start(name, core, runtime, main)
            .map(Thread::Uring)
            .map_err(|error| format!("{error}; try --io=epoll to run without io_uring")),
        Io::Epoll => {
            let run = move || {
                if let Some(core) = core {
                    pin_to(core);
                }
                let tasks = tokio::task::LocalSet::new();
                task::block_on(&runtime, tasks.run_until(main()));
                drop(tasks);
                // A hung read of a file with credentials must not delay the exit.
                runtime.shutdown_background();
            };
            let thread = std::thread::Builder::new().name(name.to_owned()).spawn(run);
            Ok(Thread::Epoll(thread.map_err(|error| error.to_string())?))
        }
    }
}

/// Pins the calling thread. If the core is no longer available, the thread stays unpinned.
fn pin_to(core: usize) {
    let mut set = CpuSet::new();
    if set.set(core).is_ok() {
        let _ = sched_setaffinity(Pid::from_raw(0), &set);
    }
}

/// Whether this thread's tasks that work on the WAL run on tokio.
pub(crate) fn is_on_tokio() -> bool {
    !uring::is_uring_thread() && tokio::runtime::Handle::try_current().is_ok()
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

/// Starts a task that works on the WAL. It makes progress only if the main task calls `run_tasks`.
/// If it panics, so does the main task's next sleep.
pub(crate) fn spawn(task: impl Future<Output = ()> + 'static) -> Task {
    // Boxed, so that glommio's task code is compiled once.
    let task: LocalTask = Box::pin(async {
        // Without this, tokio would continue without the task, and glommio would exit without
        // telling the main task.
        if let Err(panic) = AssertUnwindSafe(task).catch_unwind().await {
            sleeper::forward_panic(panic);
        }
    });
    match is_on_tokio() {
        true => Task::Epoll(task::spawn_local(task)),
        false => Task::Uring(uring::spawn(task)),
    }
}

/// Lets the spawned tasks run and collects their I/O completions. Only the main task may call it.
pub(crate) async fn run_tasks() {
    match is_on_tokio() {
        true => tokio::task::yield_now().await,
        false => uring::give_turn().await,
    }
}

/// Yields from a spawned task to the other tasks of this thread.
pub(crate) async fn yield_now() {
    match is_on_tokio() {
        true => tokio::task::yield_now().await,
        false => glommio::executor().yield_task_queue_now().await,
    }
}

/// Puts a spawned task to sleep.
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
        let work = || {
            uring::name_helper();
            catch_unwind(AssertUnwindSafe(work))
        };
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

/// Runs `test` as a spawned task of a new thread, and returns its result.
#[cfg(test)]
pub(crate) fn run_test<T: Send + 'static, F: Future<Output = T> + 'static>(
    io: Io,
    test: impl FnOnce() -> F + Send + 'static,
) -> T {
    let (done, ended) = std::sync::mpsc::channel();
    let main = move || async move {
        let sleeper = Sleeper::new().expect("a timer");
        let mut task = spawn(async move { done.send(test().await).expect("the test waits") });
        while !task.has_ended() {
            run_tasks().await;
            let slept = sleeper.sleep(Duration::from_millis(1), true).await;
            slept.expect("a timer");
        }
    };
    let thread = start(io, "test", None, main).expect("a thread");
    assert_eq!(thread.io(), io);
    thread.join();
    ended
        .try_recv()
        .unwrap_or_else(|_| panic!("failed on {io:?}"))
}

/// The error with which a thread ends after this panic.
pub(crate) fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
    format!(
        "BUG: {}",
        text.unwrap_or_else(|| "panic without a message".to_owned())
    )
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use nix::sys::pthread::{pthread_kill, pthread_self};
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
    use std::sync::{Arc, mpsc};
    use tokio::io::AsyncReadExt;

    const HOUR: Duration = Duration::from_secs(3600);

    pub(crate) fn allowed_backends() -> Vec<Io> {
        let Some(reason) = uring_refused() else {
            return vec![Io::Uring, Io::Epoll];
        };
        eprintln!("skipped by the kernel: {reason}");
        vec![Io::Epoll]
    }

    #[test]
    fn blocking_work_runs_on_another_thread() {
        for io in allowed_backends() {
            let (here, there) = run_test(io, || async {
                sleep(Duration::from_millis(5)).await;
                let there = blocking(|| std::thread::current().id()).await;
                (std::thread::current().id(), there)
            });
            assert_ne!(here, there);
        }
    }

    #[test]
    fn a_thread_runs_unpinned_if_its_core_has_gone() {
        for io in allowed_backends() {
            let (done, ended) = mpsc::channel();
            let main = move || async move { done.send(()).unwrap() };
            let thread = start(io, "test", Some(CpuSet::count() - 1), main);
            thread.expect("a thread").join();
            assert_eq!(ended.try_recv(), Ok(()), "{io:?}");
        }
    }

    #[test]
    fn a_panic_in_blocking_work_reaches_its_task() {
        for io in allowed_backends() {
            let result = run_test(io, || async {
                let failing = AssertUnwindSafe(blocking::<()>(|| panic!("on purpose")));
                let has_panicked = failing.catch_unwind().await.is_err();
                (has_panicked, blocking(|| 7).await)
            });
            assert_eq!(result, (true, 7), "{io:?}");
        }
    }

    #[test]
    fn a_panic_in_a_task_reaches_the_main_task() {
        for io in allowed_backends() {
            let (done, ended) = mpsc::channel();
            let main = move || async move {
                let mut task = spawn(async {
                    blocking(|| ()).await;
                    panic!("on purpose")
                });
                while !task.has_ended() {
                    run_tasks().await;
                }
                let sleeper = Sleeper::new().unwrap();
                let sleep = AssertUnwindSafe(sleeper.sleep(Duration::ZERO, false));
                let panic = sleep.catch_unwind().await.unwrap_err();
                done.send(*panic.downcast::<&str>().unwrap()).unwrap();
            };
            start(io, "test", None, main).expect("a thread").join();
            assert_eq!(ended.try_recv(), Ok("on purpose"), "{io:?}");
        }
    }

    #[test]
    fn sockets_are_served_during_a_sleep_and_a_message_ends_it() {
        for io in allowed_backends() {
            let (mut near, far) = std::os::unix::net::UnixStream::pair().unwrap();
            far.set_nonblocking(true).unwrap();
            let (done, ended) = mpsc::channel();
            let main = move || async move {
                let (reply, mut response) = tokio::sync::oneshot::channel();
                task::spawn(async move {
                    let mut far = tokio::net::UnixStream::from_std(far).unwrap();
                    reply.send(far.read_u8().await.unwrap()).unwrap();
                });
                let sleeper = Sleeper::new().unwrap();
                // An expired timer must not disturb the next sleep.
                let short = Duration::from_micros(1);
                sleeper.sleep(short, false).await.unwrap();
                done.send(0).unwrap();
                loop {
                    if let Some(byte) = futures_util::future::poll_immediate(&mut response).await {
                        return done.send(byte.unwrap()).unwrap();
                    }
                    sleeper.sleep(HOUR, false).await.unwrap();
                }
            };
            let thread = start(io, "test", None, main).expect("a thread");
            let next = || ended.recv_timeout(Duration::from_secs(120));
            assert_eq!(next(), Ok(0), "{io:?}");
            std::io::Write::write_all(&mut near, &[7]).unwrap();
            assert_eq!(next(), Ok(7), "{io:?}");
            thread.join();
        }
    }

    /// Signal handler that stalls the interrupted thread, to simulate the kernel descheduling it.
    extern "C" fn deschedule(_signal: libc::c_int) {
        std::thread::sleep(Duration::from_millis(6));
    }

    #[test]
    fn glommio_goes_on_wherever_it_is_descheduled() {
        if let Some(reason) = uring_refused() {
            return eprintln!("skipped by the kernel: {reason}");
        }
        let (turn, turns) = mpsc::sync_channel(1);
        let stop = Arc::new(AtomicBool::new(false));
        let is_stopped = stop.clone();
        let main = move || async move {
            let _helped = spawn(async {
                loop {
                    blocking(|| ()).await;
                }
            });
            while !is_stopped.load(Relaxed) {
                let _is_full = turn.try_send(pthread_self());
                run_tasks().await;
            }
        };
        // SAFETY: the handler only sleeps, and no other test uses this signal.
        unsafe { libc::signal(libc::SIGUSR1, deschedule as *const () as libc::sighandler_t) };
        let thread = start(Io::Uring, "test", None, main).expect("a thread");
        let next_turn = || turns.recv_timeout(Duration::from_secs(60)).expect("a turn");
        for round in 0..400 {
            // Wait for three loop iterations, because the first two may predate the last signal.
            let id = [next_turn(), next_turn(), next_turn()][0];
            // Vary the delay. About one signal in a hundred arrives just after glommio has set its
            // preemption timer.
            std::thread::sleep(Duration::from_micros(round % 100));
            pthread_kill(id, nix::sys::signal::SIGUSR1).expect("the thread runs");
        }
        stop.store(true, Relaxed);
        thread.join();
    }
}
