//! Access to the Kubernetes API: lists and watches objects, and keeps them in up-to-date tables.

pub(crate) mod access;
mod client;
mod exec;
mod kubeconfig;
mod list_reader;
pub(crate) mod reflector;
pub(crate) mod registry;
pub(crate) mod store;

use ringscrape_model::http_client::{HttpClientConfig, Secret, Source};
use ringscrape_runtime::task;
use std::sync::Arc;
use std::time::Duration;

/// The address of an API server and how to authenticate there.
#[derive(Clone)]
struct Login {
    server: String,
    http: Arc<HttpClientConfig>,
    /// How long the credentials may be used before they must be obtained again.
    lifetime: Duration,
}

/// Wraps `text` as a credential given inline instead of in a file, or returns `None` if it is
/// empty.
fn inline(text: String) -> Option<Source> {
    (!text.is_empty()).then(|| Source::Inline(Secret::new(text)))
}

pub(crate) async fn read_file(path: &std::path::Path) -> Result<String, String> {
    let owned = path.to_owned();
    let text = task::blocking(move || ringscrape_config::text::read_small(owned)).await;
    let text = text.unwrap_or_else(|cause| Err(std::io::Error::other(cause)));
    text.map_err(|cause| format!("cannot read {}: {cause}", path.display()))
}
