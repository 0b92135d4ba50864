//! Holds a value that the shards read for each request, and that one task at a time renews.
//!
//! Reading does not wait for an async lock. Such a lock passes from task to task in order, so every
//! shard would wait until the shards before it had run their tasks.

use std::sync::{Mutex, MutexGuard, PoisonError};

#[derive(Debug, Default)]
pub(crate) struct Cache<T> {
    value: Mutex<T>,
    renewal: tokio::sync::Mutex<()>,
}

impl<T> Cache<T> {
    /// The value. The guard must not be held across an `await`.
    pub(crate) fn value(&self) -> MutexGuard<'_, T> {
        self.value.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until no other task renews the value. One may have done so meanwhile.
    pub(crate) async fn begin_renewal(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.renewal.lock().await
    }
}
