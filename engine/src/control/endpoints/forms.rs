//! Saves the remote-write version and compression that each endpoint accepts, so that a restart
//! does not retry a protocol that the receiver has rejected.
//!
//! Runs on the control thread; the file is written on the runtime's blocking threads.

use crate::storage::{read_json, replace_file};
use crate::task;
use ringscrape_config::Endpoint;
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
const KEPT_MS: i64 = 30 * 24 * 3_600_000;

/// The protocol that one endpoint accepts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Accepted {
    remote_write_2: bool,
    zstd: bool,
    since_ms: i64,
}

/// The content of `endpoints.json`: each endpoint's accepted protocol, under the string that
/// [`key`] makes from its settings.
type Saved = BTreeMap<String, Accepted>;

/// The negotiated protocol of every endpoint.
#[derive(Debug, Default)]
pub(super) struct Forms {
    known: Saved,
    updates: Option<mpsc::UnboundedSender<(String, Form)>>,
}

impl Forms {
    /// Reads the file and starts the task that updates it.
    pub(super) fn open(storage_path: &Path) -> Self {
        let path = storage_path.join(FILE);
        let mut known: Saved = read_json(&path);
        let oldest_ms = clock::now_ms() - KEPT_MS;
        known.retain(|_, accepted| accepted.since_ms > oldest_ms);
        let (updates, accepted) = mpsc::unbounded_channel();
        task::spawn(save_updates(path, known.clone(), accepted));
        Self {
            known,
            updates: Some(updates),
        }
    }

    /// The protocol that an endpoint accepted before this start.
    pub(super) fn of(&self, endpoint: &Endpoint) -> Option<Form> {
        let accepted = self.known.get(&key(endpoint))?;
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
    pub(super) fn subscribe(&self, endpoint: &Endpoint, poster: &mut Poster) {
        if let Some(updates) = &self.updates {
            poster.tell_form(key(endpoint), self.of(endpoint), updates.clone());
        }
    }
}

/// An endpoint's key in the file: the settings that affect negotiation, without credentials.
fn key(endpoint: &Endpoint) -> String {
    let (message, compression) = (endpoint.protobuf_message, endpoint.compression);
    let (identity, url) = (&endpoint.identity, endpoint.display_url());
    format!("{identity} {url} {message:?} {compression:?}")
}

async fn save_updates(
    path: PathBuf,
    mut all: Saved,
    mut updates: mpsc::UnboundedReceiver<(String, Form)>,
) {
    while let Some((key, form)) = updates.recv().await {
        let accepted = Accepted {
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

    fn endpoint(settings: &str) -> Arc<Endpoint> {
        let text = format!("remote_write: [{{url: 'http://u:secret@r/'{settings}}}]");
        let config = Config::parse(Path::new("/r.yml"), &text, &|_| None).unwrap();
        config.remote_write[0].clone()
    }

    #[tokio::test]
    async fn what_was_learned_is_there_after_a_restart_with_the_same_settings() {
        let dir = tempfile::tempdir().unwrap();
        let forms = Forms::open(dir.path());
        let same = endpoint("");
        assert_eq!(forms.of(&same), None);
        let form = Form::v1(Compression::Snappy);
        let updates = forms.updates.as_ref().unwrap();
        updates.send((key(&same), form)).unwrap();
        let file = dir.path().join(FILE);
        while !file.exists() {
            tokio::task::yield_now().await;
        }
        assert!(!std::fs::read_to_string(&file).unwrap().contains("secret"));
        let next = Forms::open(dir.path());
        assert_eq!(next.of(&same), Some(form));
        assert_eq!(next.of(&endpoint(", compression: zstd")), None);
        std::fs::write(&file, "{").unwrap();
        assert_eq!(Forms::open(dir.path()).of(&same), None);
    }
}
