//! Saves the remote-write version and compression that each endpoint accepts, so that a restart
//! does not retry a protocol that the receiver has rejected.
//!
//! Runs on the control thread; the file is written on the runtime's blocking threads.

use crate::storage::{read_json, replace_file};
use crate::task;
use ringscrape_config::EndpointConfig;
use ringscrape_remote_write::internal::Form;
use ringscrape_remote_write::post::Poster;
use ringscrape_remote_write::{Compression, Message};
use ringscrape_runtime::clock;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use tokio::sync::mpsc;
use tracing::warn;

/// The file's name in the storage directory.
const FILE: &str = "endpoints.json";
/// After this time the protocol is negotiated again, in case the receiver was upgraded.
const RENEGOTIATE_AFTER_MS: i64 = 30 * 24 * 3_600_000;

/// The protocol that one endpoint accepts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct AcceptedProtocol {
    remote_write_2: bool,
    zstd: bool,
    since_ms: i64,
}

/// The content of `endpoints.json`: each endpoint's accepted protocol, under the string that
/// [`key`] makes from its settings.
type SavedProtocols = BTreeMap<String, AcceptedProtocol>;

/// The negotiated protocol of every endpoint.
#[derive(Debug, Default)]
pub(super) struct NegotiatedProtocols {
    at_startup: SavedProtocols,
    updates: Option<mpsc::UnboundedSender<(String, Form)>>,
}

impl NegotiatedProtocols {
    /// Reads the file and starts the task that updates it.
    pub(super) fn open(storage_path: &Path) -> Self {
        let path = storage_path.join(FILE);
        let mut known: SavedProtocols = read_json(&path);
        let oldest_ms = clock::now_ms() - RENEGOTIATE_AFTER_MS;
        known.retain(|_, accepted| accepted.since_ms > oldest_ms);
        let (updates, accepted) = mpsc::unbounded_channel();
        task::spawn(save_updates(path, known.clone(), accepted));
        Self {
            at_startup: known,
            updates: Some(updates),
        }
    }

    /// The protocol that an endpoint accepted before this start.
    pub(super) fn saved_protocol(&self, endpoint: &EndpointConfig) -> Option<Form> {
        let accepted = self.at_startup.get(&key(endpoint))?;
        Some(Form {
            message: match accepted.remote_write_2 {
                true => Message::V2,
                false => Message::V1,
            },
            compression: match accepted.zstd {
                true => Compression::Zstd,
                false => Compression::Snappy,
            },
        })
    }

    /// Subscribes to the protocol that `poster`, the endpoint's sending task, negotiates with the
    /// receiver.
    pub(super) fn subscribe(&self, endpoint: &EndpointConfig, poster: &mut Poster) {
        if let Some(updates) = &self.updates {
            poster.tell_form(
                key(endpoint),
                self.saved_protocol(endpoint),
                updates.clone(),
            );
        }
    }
}

/// An endpoint's key in the file: the settings that affect negotiation, without credentials.
fn key(endpoint: &EndpointConfig) -> String {
    let message = endpoint.protobuf_message;
    let compression = endpoint.compression;
    let identity = &endpoint.identity;
    let url = endpoint.display_url();
    format!("{identity} {url} {message:?} {compression:?}")
}

async fn save_updates(
    path: PathBuf,
    mut all: SavedProtocols,
    mut updates: mpsc::UnboundedReceiver<(String, Form)>,
) {
    while let Some((key, form)) = updates.recv().await {
        let accepted = AcceptedProtocol {
            remote_write_2: form.message == Message::V2,
            zstd: form.compression == Compression::Zstd,
            since_ms: clock::now_ms(),
        };
        all.insert(key, accepted);
        // Serialising a map with string keys cannot fail.
        let text = serde_json::to_vec_pretty(&all).unwrap_or_default();
        if let Err(error) = replace_file(path.clone(), text).await {
            warn!(
                %error,
                "cannot save the endpoints' protocols; they will be negotiated again on restart"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringscrape_config::Config;
    use std::sync::Arc;

    fn endpoint(settings: &str) -> Arc<EndpointConfig> {
        let text = format!("remote_write: [{{url: 'http://u:secret@r/'{settings}}}]");
        let config = Config::parse(Path::new("/r.yml"), &text, &|_| None).unwrap();
        config.endpoints()[0].clone()
    }

    #[tokio::test]
    async fn what_was_learned_is_there_after_a_restart_with_the_same_settings() {
        let dir = tempfile::tempdir().unwrap();
        let forms = NegotiatedProtocols::open(dir.path());
        let same = endpoint("");
        assert_eq!(forms.saved_protocol(&same), None);
        let form = Form::v1(Compression::Snappy);
        let updates = forms.updates.as_ref().unwrap();
        updates.send((key(&same), form)).unwrap();
        let file = dir.path().join(FILE);
        while !file.exists() {
            tokio::task::yield_now().await;
        }
        assert!(!std::fs::read_to_string(&file).unwrap().contains("secret"));
        let next = NegotiatedProtocols::open(dir.path());
        assert_eq!(next.saved_protocol(&same), Some(form));
        assert_eq!(next.saved_protocol(&endpoint(", compression: zstd")), None);
        std::fs::write(&file, "{").unwrap();
        assert_eq!(
            NegotiatedProtocols::open(dir.path()).saved_protocol(&same),
            None
        );
    }
}
