//! Starts a shard's thread and returns its mailbox.

use crate::compat::ToShard;
use crate::executor::{self, Io, Thread};
use crate::inbox::Order;
use crate::interface::options::ShardOptions;
use crate::interface::{CompactAssignment, FromShard, MAILBOX_MESSAGES_MAX, ShardIndex};
use crate::shard::Shard;
use futures_util::FutureExt;
use std::panic::AssertUnwindSafe;
use std::time::Duration;
use tokio::sync::mpsc;

/// The control loop's handle to a running shard.
pub struct ShardThread {
    /// The channel to the shard.
    pub mailbox: mpsc::Sender<ToShard>,
    orders: mpsc::UnboundedSender<Order>,
    thread: Thread,
}

impl ShardThread {
    /// Starts the thread. It sends `FromShard::Ready` once it runs, and always ends with
    /// `FromShard::Stopped`.
    ///
    /// # Errors
    /// The thread or its io_uring instance cannot be created.
    pub fn start(
        options: ShardOptions,
        reports: mpsc::Sender<(ShardIndex, FromShard)>,
    ) -> Result<Self, String> {
        let (mailbox, messages) = mpsc::channel(MAILBOX_MESSAGES_MAX);
        // `Order` messages are rare or have a place in the mailbox, and the shard takes all of them
        // in each iteration, so the channel needs no bound.
        let (orders, ordered) = mpsc::unbounded_channel();
        let shard = options.shard;
        let exit_reporter = ExitReporter {
            shard,
            reports: reports.clone(),
            reported: false,
        };
        let (io, core) = (options.io, options.core);
        let main = move || async move {
            let mut exit_reporter = exit_reporter;
            let work = async {
                let shard = Shard::open(options, messages, ordered, reports)?;
                shard.run().await
            };
            let result = AssertUnwindSafe(work).catch_unwind().await;
            exit_reporter.report(result.unwrap_or_else(|panic| Err(panic_text(&*panic))));
        };
        let thread = executor::start(io, &format!("shard-{shard}"), core, main)?;
        Ok(Self {
            mailbox,
            orders,
            thread,
        })
    }

    /// The channel for the messages that `ToShard` cannot hold.
    #[doc(hidden)]
    pub fn orders(&self) -> &mpsc::UnboundedSender<Order> {
        &self.orders
    }

    /// Like sending `ToShard::Add`. Does nothing if the shard has ended.
    #[doc(hidden)]
    pub async fn add(&self, assignments: Vec<CompactAssignment>) {
        if let Ok(place) = self.mailbox.reserve().await
            && self.orders.send(Order::Add(assignments)).is_ok()
        {
            place.send(ToShard::Add(Vec::new()));
        }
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

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
    format!(
        "BUG: {}",
        text.unwrap_or_else(|| "panic without a message".to_owned())
    )
}
