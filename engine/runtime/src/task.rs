//! Type-erasing wrappers that run futures and blocking work on tokio.
//!
//! tokio's task code is large and is compiled for each type of task in each crate that starts one.
//! These functions erase the type, so that it is compiled once, here.

use std::future::Future;
use std::pin::{Pin, pin};
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// A task that stays on its thread.
pub type LocalTask = Pin<Box<dyn Future<Output = ()>>>;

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
        tokio::task::spawn_blocking(work);
    }
    let (answer, result) = oneshot::channel();
    erased(Box::new(move || {
        // The caller may have dropped the receiver.
        let _ = answer.send(work());
    }));
    result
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
