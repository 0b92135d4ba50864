//! The configuration API: HTTP access to the stored configurations of the scraping service.
//!
//! Paths, methods, envelopes and status codes are those of Grafana Agent 0.4x in scraping service
//! mode, so its clients work. Added are revisions, conditions, paging, batches, dry runs, tokens
//! and an audit log: see `engine/docs/config-api.md`.

mod access;
mod access_file;
mod audit;
mod body;
mod changes;
mod cluster_status;
mod conditions;
mod instances;
mod jobs;
mod lists;
mod names;
mod reads;
mod responses;
mod routes;
mod scrub;
mod status;
#[cfg(test)]
mod tests;
pub mod trial;
mod view;
mod writes;
mod yaml_text;

pub use access::Access;
pub(super) use routes::routes;
pub use scrub::without_secrets;
pub use view::*;
pub use yaml_text::text as yaml_text;

use jobs::JobIndex;
use ringscrape_service::reader::Reader;
use ringscrape_store::StoreHandle;
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Mutex;

/// Whether the request is allowed to see the contents of stored configurations.
pub(crate) async fn may_read_texts(
    context: &crate::Context,
    parts: &axum::http::request::Parts,
) -> bool {
    context.options.reads_configs && reads::authorize_read(context, parts).await.is_ok()
}

/// Whether the caller may see the series of all stored configurations and monitors: it has the role
/// `write` or, without a tokens file, is on this host.
pub(crate) async fn is_administrator(
    context: &crate::Context,
    parts: &axum::http::request::Parts,
) -> bool {
    let allows = |access: &Access| access.allow(parts, Role::Write, false).is_ok();
    match crate::query(&context.queries, crate::ControlRequest::Service).await {
        Some(Some(service)) => allows(&service.access),
        Some(None) => allows(&Access::default()),
        None => false,
    }
}

/// Checks a configuration's syntax, which does not depend on any node's settings.
///
/// # Errors
/// The text is not a YAML mapping.
pub fn check_syntax(text: &str) -> Result<(), String> {
    scrub::scrubbed("", text).map(|_| ())
}

/// A caller's permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Role {
    /// May list and read configurations.
    Read,
    /// May list, read and change configurations.
    Write,
}

/// Validates the text of a configuration.
pub trait Validate: Debug + Send + Sync {
    /// Returns the configuration's job names, which must not clash with those in the node's
    /// configuration file. Results are cached.
    ///
    /// # Errors
    /// All the problems found in the configuration.
    fn jobs(&self, name: &Arc<str>, text: &Arc<str>) -> Result<Vec<String>, Vec<String>>;
}

impl Validate for Reader {
    fn jobs(&self, name: &Arc<str>, text: &Arc<str>) -> Result<Vec<String>, Vec<String>> {
        let read = self
            .try_out(name, text)
            .map_err(|problems| problems.to_vec());
        Ok(read?.job_names().map(str::to_owned).collect())
    }
}

/// The scraping service, as the control loop hands it to the API.
#[derive(Debug, Clone)]
pub struct Service {
    /// Where configurations are stored.
    pub store: StoreHandle,
    /// The validator. It stays the same `Arc` as long as the rules do not change.
    pub rules: Arc<dyn Validate>,
    /// Who may use the API.
    pub access: Arc<Access>,
    /// Whether clients may read the YAML of stored configurations, with secrets redacted.
    pub is_readable: bool,
    /// Whether the cluster's own nodes hold the store, rather than an external service.
    pub is_embedded: bool,
    /// Maximum size of one configuration, in bytes.
    pub config_bytes_max: u64,
    /// Maximum number of configurations; 0 means no limit.
    pub configs_max: u64,
}

/// Counts the changes made through this node.
#[derive(Debug, Default)]
pub struct Counters {
    created: AtomicU64,
    updated: AtomicU64,
    deleted: AtomicU64,
}

impl Counters {
    /// The counts of created, updated and deleted configurations. Unchanged puts count as updates.
    pub fn read(&self) -> [u64; 3] {
        [&self.created, &self.updated, &self.deleted]
            .map(|atomic_u_64| atomic_u_64.load(Ordering::Relaxed))
    }
}

/// State shared by all requests to the configuration API.
#[derive(Debug, Default)]
pub struct Shared {
    /// Changes that were made through this node.
    pub counters: Counters,
    /// Locked during a change, so that two requests cannot claim the same job name.
    jobs: Arc<Mutex<JobIndex>>,
}
