//! Lets one task wake another task of the same thread, through a flag that can be awaited.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::task::{Poll, Waker};

/// A gate that lets one waiting task pass each time it is opened.
#[derive(Debug, Default)]
pub(super) struct Gate {
    open: Cell<bool>,
    waiting: RefCell<Option<Waker>>,
}

impl Gate {
    /// Wakes the waiting task, or lets the next one pass.
    pub(super) fn open(&self) {
        self.open.set(true);
        if let Some(waker) = self.waiting.take() {
            waker.wake();
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.open.get()
    }

    /// Waits until the gate is open, then closes it again.
    pub(super) async fn wait(&self) {
        poll_fn(|context| {
            if self.open.take() {
                return Poll::Ready(());
            }
            self.waiting.replace(Some(context.waker().clone()));
            Poll::Pending
        })
        .await;
    }
}
