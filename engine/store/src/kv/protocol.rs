//! Defines what a key-value server must offer to hold configurations: snapshots, conditional
//! transactions and a watch.

use super::keys::{Key, Keys};
use super::value;
use crate::driver::Publisher;
use crate::{Configs, StoreError};
use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

pub(crate) type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
pub(crate) type Reply<'a, T> = Boxed<'a, Result<T, Failure>>;

/// A client of etcd or Consul.
pub(crate) trait Server: Send + Sync {
    /// The value of the `store` setting, for metrics.
    fn kind(&self) -> &'static str;

    fn keys(&self) -> &Keys;

    fn limits(&self) -> Limits;

    /// Reads all keys below the prefix at one revision.
    fn list(&self) -> Reply<'_, Listing>;

    /// Reads some keys at one revision. Returns that revision and one item per key.
    fn get<'a>(&'a self, keys: &'a [String]) -> Reply<'a, (u64, Vec<Option<VersionedValue>>)>;

    /// Runs a transaction. Returns the revision of its writes, or `None` if a check failed.
    fn commit<'a>(
        &'a self,
        checks: &'a [Check],
        operations: &'a [Operation],
        retry: Retry,
    ) -> Reply<'a, Option<u64>>;

    /// Reports each new state and each loss of the connection. Never ends.
    fn watch<'a>(&'a self, observer: &'a Observer) -> Boxed<'a, ()>;
}

/// The size limits of one transaction on a server with default settings.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) changes: usize,
    pub(crate) bytes: usize,
    /// The size limit of a single change. A larger one is refused without asking the server.
    pub(crate) change_bytes: usize,
}

pub(crate) struct VersionedValue {
    pub(crate) value: Vec<u8>,
    pub(crate) revision: u64,
}

pub(crate) enum Check {
    /// The key was last written at this revision; 0 means that it does not exist.
    At(String, u64),
    /// No configuration was written after this revision.
    NoPutSince(u64),
}

pub(crate) enum Operation {
    Put(String, Vec<u8>),
    Delete(String),
    DeletePrefix(String),
}

/// Under which conditions a failed request may be sent again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Retry {
    /// Retry after any failure that may be temporary, because the request is idempotent.
    Always,
    IfUnsent,
}

impl Retry {
    pub(crate) fn allows(self, failure: &Failure) -> bool {
        matches!(
            (failure, self),
            (Failure::Unreachable(_), _) | (Failure::OutcomeUnknown(_), Self::Always)
        )
    }
}

/// Why a request has no result.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Failure {
    /// The request was not executed.
    #[error("{0}")]
    Unreachable(String),
    /// The request may have been executed.
    #[error("{0}")]
    OutcomeUnknown(String),
    #[error("the revision was compacted")]
    Compacted,
    /// The request or its response is over a limit.
    #[error("{0}")]
    TooLarge(String),
    /// The request was not executed, and repeating it will not help.
    #[error("{0}")]
    Refused(String),
    /// The request was not executed, because its token is missing or has expired.
    #[error("{0}")]
    Unauthenticated(String),
}

impl Failure {
    /// Converts the failure of a write, where a lost response leaves the outcome unknown.
    pub(super) fn after_write(self) -> StoreError {
        match self {
            Self::OutcomeUnknown(text) => StoreError::Unconfirmed(text),
            failure => failure.into(),
        }
    }
}

/// Converts the failure of a request that cannot have changed any configuration.
impl From<Failure> for StoreError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Refused(text) | Failure::Unauthenticated(text) | Failure::TooLarge(text) => {
                Self::Refused(text)
            }
            failure => Self::NotConnected(failure.to_string()),
        }
    }
}

/// All keys below the prefix at one revision.
#[derive(Default)]
pub(crate) struct Listing {
    pub(crate) configs: Configs,
    /// Whether a batch is committed but not yet copied to the keys of its configurations.
    pub(crate) is_pending: bool,
    /// The revision of the key `changed`, which is rewritten with every change.
    pub(super) changed_revision: u64,
    /// The ids of the large batches that have temporary keys in the store.
    pub(crate) batches: BTreeSet<String>,
}

impl Listing {
    pub(crate) fn put(&mut self, key: Key<'_>, value: &[u8], revision: u64) {
        match key {
            Key::Config(name) => {
                let config = value::read(name, value, revision);
                self.configs
                    .by_name
                    .insert(config.name.clone(), Arc::new(config));
            }
            Key::Pending => self.is_pending = true,
            Key::Changed => self.changed_revision = revision,
            Key::Part(id) => drop(self.batches.insert(id.to_owned())),
            Key::Other => {}
        }
    }

    pub(crate) fn delete(&mut self, key: Key<'_>) {
        match key {
            Key::Config(name) => drop(self.configs.by_name.remove(name)),
            Key::Pending => self.is_pending = false,
            Key::Changed => self.changed_revision = 0,
            Key::Part(id) => drop(self.batches.remove(id)),
            Key::Other => {}
        }
    }
}

/// Publishes the results of a watch, skipping states in which a batch is only partly applied.
pub(crate) struct Observer {
    pub(super) publisher: Publisher,
    pub(super) is_pending: AtomicBool,
}

impl Observer {
    pub(crate) fn update(&self, listing: &Listing) {
        self.is_pending.store(listing.is_pending, Relaxed);
        if !listing.is_pending {
            self.publisher
                .publish_configs(Arc::new(listing.configs.clone()));
        }
    }

    /// Records that a batch is committed but not fully applied, so that the watch can skip listing
    /// keys whose state would not be published.
    pub(crate) fn batch_is_pending(&self) {
        self.is_pending.store(true, Relaxed);
    }

    pub(crate) fn disconnected(&self, reason: String) {
        self.is_pending.store(false, Relaxed);
        self.publisher.mark_disconnected(reason);
    }
}
