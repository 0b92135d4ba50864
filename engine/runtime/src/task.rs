//! Type-erasing wrappers that run futures and blocking work on tokio.
//!
//! tokio's task code is large and is compiled for each type of task in each crate that starts one.
//! These functions erase the type, so that it is compiled once, here.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// The nice value of low-priority threads. Such a thread gets a fifth of a core when it competes
/// with a normal thread.
const NICENESS: i32 = 6;

/// A task that stays on its thread.
pub type LocalTask = Pin<Box<dyn Future<Output = ()>>>;

thread_local! {
    static IS_IN_REQUEST: Cell<bool> = const { Cell::new(false) };
}

/// Whether this thread is working for a web request, so that a panic would fail only that.
#[doc(hidden)]
pub fn is_in_request() -> bool {
    IS_IN_REQUEST.get()
}

/// Marks `task` and its blocking work as a web request. The tasks that it spawns are not marked.
#[doc(hidden)]
pub fn as_request(task: impl Future<Output = ()> + Send) -> impl Future<Output = ()> + Send {
    let mut task = Box::pin(task);
    poll_fn(move |context| marked(true, || task.as_mut().poll(context)))
}

fn marked<T>(is_request: bool, work: impl FnOnce() -> T) -> T {
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            IS_IN_REQUEST.set(self.0);
        }
    }
    let _restore = Restore(IS_IN_REQUEST.replace(is_request));
    work()
}

/// Like `tokio::spawn`, for a task that returns no value.
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    fn erased(task: Pin<Box<dyn Future<Output = ()> + Send>>) -> JoinHandle<()> {
        tokio::spawn(task)
    }
    erased(Box::pin(task))
}

/// Like `tokio::task::spawn_local`, for a task that returns no value.
pub fn spawn_local(task: impl Future<Output = ()> + 'static) -> JoinHandle<()> {
    fn erased(task: LocalTask) -> JoinHandle<()> {
        tokio::task::spawn_local(task)
    }
    erased(Box::pin(task))
}

/// Like `tokio::task::spawn_blocking`. The receiver returns an error if `work` panics.
pub fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> oneshot::Receiver<T> {
    fn erased(work: Box<dyn FnOnce() + Send>) {
        let is_request = is_in_request();
        tokio::task::spawn_blocking(move || marked(is_request, work));
    }
    let (reply, result) = oneshot::channel();
    erased(Box::new(move || {
        // The caller may have dropped the receiver.
        let _ = reply.send(work());
    }));
    result
}

/// Runs `work` on a thread called `name` that gives way to the process's other threads, as do those
/// that it starts. Blocks until it is done.
#[doc(hidden)]
pub fn with_low_priority<T: Send>(name: &str, work: impl Fn() -> T + Sync) -> T {
    // A thread cannot raise its priority again, so use a new thread.
    let lowered = || {
        lower_priority();
        work()
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name(name.into());
        match thread
            .spawn_scoped(scope, lowered)
            .map(|handle| handle.join())
        {
            Ok(result) => result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            Err(_) => work(),
        }
    })
}

pub(crate) fn lower_priority() {
    // If that is refused, the work is done all the same.
    let _ = rustix::process::nice(NICENESS);
}

/// Like `Runtime::block_on`, but compiled only once for all types of future.
pub fn block_on<T>(runtime: &Runtime, future: impl Future<Output = T>) -> T {
    fn erased(runtime: &Runtime, future: Pin<&mut dyn Future<Output = ()>>) {
        runtime.block_on(future);
    }
    // Box the future, or the `async` block below would keep two copies of it on the stack.
    let future = Box::pin(future);
    let mut output = None;
    erased(runtime, pin!(async { output = Some(future.await) }));
    output.expect("BUG: block_on returned before its future finished")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_work_and_its_threads_get_the_low_priority() {
        let niceness = || rustix::process::getpriority_process(None).unwrap();
        let before = niceness();
        let within = with_low_priority("test", || std::thread::spawn(niceness).join().unwrap());
        assert_eq!((niceness(), within), (before, (before + NICENESS).min(19)));
    }
}
