//! Starts a shard's thread and returns its mailbox.

use crate::executor::{self, Io, Thread, panic_text};
use crate::inbox::{Inbox, InspectSender, Mailbox, Message};
use crate::interface::options::ShardOptions;
use crate::interface::{FromShard, MAILBOX_MESSAGES_MAX, ShardIndex};
use crate::shard::Shard;
use crate::shared::Shared;
use futures_util::FutureExt;
use std::panic::AssertUnwindSafe;
use std::time::Duration;
use tokio::sync::mpsc;

/// The control loop's handle to a running shard.
pub struct ShardHandle {
    /// The channel to the shard.
    pub mailbox: Mailbox,
    /// Sends inspection requests to `mailbox` without ever filling it.
    pub requests: InspectSender,
    thread: Thread,
}

impl ShardHandle {
    /// Starts the thread. It sends `FromShard::Ready` once it runs, and always ends with
    /// `FromShard::Stopped`. It takes the few `first` messages before it does anything else.
    ///
    /// # Errors
    /// The thread or its io_uring instance cannot be created.
    pub fn start(
        options: ShardOptions,
        shared: Shared,
        reports: mpsc::Sender<(ShardIndex, FromShard)>,
        first: impl IntoIterator<Item = Message>,
    ) -> Result<Self, String> {
        let (mailbox, inbox) = mpsc::channel(MAILBOX_MESSAGES_MAX);
        for message in first {
            mailbox
                .try_send(message)
                .map_err(|error| error.to_string())?;
        }
        let thread = start(options, shared, Box::new(inbox), reports)?;
        Ok(Self {
            requests: InspectSender::new(&mailbox),
            mailbox,
            thread,
        })
    }

    /// The shard's I/O backend.
    pub fn io(&self) -> Io {
        self.thread.io()
    }

    /// Waits for the thread to exit.
    pub fn join(self) {
        self.thread.join();
    }
}

pub(crate) fn start(
    options: ShardOptions,
    shared: Shared,
    inbox: Box<dyn Inbox>,
    reports: mpsc::Sender<(ShardIndex, FromShard)>,
) -> Result<Thread, String> {
    let shard = options.shard;
    let exit_reporter = ExitReporter {
        shard,
        reports: reports.clone(),
        reported: false,
    };
    let io = options.io;
    let core = options.core;
    let main = move || async move {
        let mut exit_reporter = exit_reporter;
        let work = async {
            let shard = Shard::open(options, shared, inbox, reports)?;
            shard.run().await
        };
        let result = AssertUnwindSafe(work).catch_unwind().await;
        exit_reporter.report(result.unwrap_or_else(|panic| Err(panic_text(&*panic))));
    };
    executor::start(io, &format!("shard-{shard}"), core, main)
}

/// Reports the shard's exit, even if the executor dies before it has run anything.
struct ExitReporter {
    shard: ShardIndex,
    reports: mpsc::Sender<(ShardIndex, FromShard)>,
    reported: bool,
}

impl ExitReporter {
    fn report(&mut self, result: Result<(), String>) {
        self.reported = true;
        // The loop below ends, because the control loop keeps reading until it has this message.
        let mut message = (self.shard, FromShard::Stopped(result));
        while let Err(mpsc::error::TrySendError::Full(back)) = self.reports.try_send(message) {
            message = back;
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

impl Drop for ExitReporter {
    fn drop(&mut self) {
        if !self.reported {
            let reason = "its executor did not start; try --io=epoll to run without io_uring";
            self.report(Err(reason.to_owned()));
        }
    }
}
