//! Starts tasks of the control plane.

use std::future::Future;
use std::pin::Pin;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// As `tokio::spawn`, for a task whose result nobody takes.
///
/// Boxing gives all tasks one type, so that tokio's task code is compiled only once.
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    let task: Pin<Box<dyn Future<Output = ()> + Send>> = Box::pin(task);
    tokio::spawn(task)
}

/// As `tokio::task::spawn_local`, for a task whose result nobody takes.
pub fn spawn_local(task: impl Future<Output = ()> + 'static) -> JoinHandle<()> {
    let task: Pin<Box<dyn Future<Output = ()>>> = Box::pin(task);
    tokio::task::spawn_local(task)
}

/// Like `tokio::task::spawn_blocking`, boxed as in [`spawn`]. The receiver fails if `work` panics.
pub fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> oneshot::Receiver<T> {
    let (answer, result) = oneshot::channel();
    let work: Box<dyn FnOnce() + Send> = Box::new(move || {
        // The caller may have dropped the receiver.
        let _ = answer.send(work());
    });
    tokio::task::spawn_blocking(work);
    result
}
