//! Runs a tokio runtime on a dedicated, named thread.

use std::io;
use tokio::runtime::{Builder, EnterGuard, Handle};
use tokio::sync::oneshot;

/// A runtime on its own thread. Its tasks end when this is dropped.
#[derive(Debug)]
pub struct Background {
    handle: Handle,
    _stop: oneshot::Sender<()>,
}

impl Background {
    /// Starts the thread.
    ///
    /// # Errors
    /// The operating system could not provide a thread or file descriptors.
    pub fn start(name: &str) -> io::Result<Self> {
        Self::start_from(name, &mut Builder::new_current_thread())
    }

    fn start_from(name: &str, builder: &mut Builder) -> io::Result<Self> {
        let runtime = builder.enable_all().build()?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::Builder::new().name(name.to_owned());
        thread.spawn(move || {
            let _ = crate::task::block_on(&runtime, stopped);
            runtime.shutdown_background();
        })?;
        Ok(Self {
            handle,
            _stop: stop,
        })
    }

    /// Until the guard is dropped, the tasks, sockets and timers that the calling thread creates
    /// belong to this runtime. The guard must not be held across an `await`.
    pub fn enter(&self) -> EnterGuard<'_> {
        self.handle.enter()
    }
}

#[doc(hidden)]
impl Background {
    /// Like [`Background::start`], but its threads for blocking work give way to the process's
    /// other threads.
    pub fn with_low_priority_helpers(name: &str) -> io::Result<Self> {
        let mut builder = Builder::new_current_thread();
        builder.thread_name(format!("{name}-helper"));
        Self::start_from(name, builder.on_thread_start(crate::task::lower_priority))
    }
}
