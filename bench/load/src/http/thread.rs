//! Runs a server on a thread of its own and returns its report when it is stopped.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use crate::error::Error;

/// A running server that ends with a report `R`. Dropping it stops the server.
#[derive(Debug)]
pub(crate) struct ServerThread<R> {
    name: &'static str,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Result<R, Error>>>,
}

impl<R: Send + 'static> ServerThread<R> {
    /// Runs `serve`, whose argument tells it when to stop.
    pub(crate) fn spawn(
        name: &'static str,
        serve: impl FnOnce(&dyn Fn() -> bool) -> Result<R, Error> + Send + 'static,
    ) -> Result<Self, Error> {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let thread = std::thread::Builder::new()
            .name(name.into())
            .spawn(move || serve(&|| stopped.load(Ordering::Relaxed)))
            .map_err(Error::io(format!("start the {name}'s thread")))?;
        let thread = Some(thread);
        Ok(Self { name, stop, thread })
    }

    pub(crate) fn stop(mut self) -> Result<R, Error> {
        self.stop.store(true, Ordering::Relaxed);
        let thread = self
            .thread
            .take()
            .expect("BUG: the server was stopped twice");
        let panicked = |_| Error::Child(format!("the {}'s thread panicked", self.name));
        thread.join().map_err(panicked)?
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }
}

impl<R> Drop for ServerThread<R> {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
