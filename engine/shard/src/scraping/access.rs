//! Loads a job's credentials, TLS settings and proxies on behalf of a shard.
//!
//! Runs on the control thread, one task per request: shards read no files and fetch no tokens.

use crate::interface::{AccessAnswer, ClientKey};
use ringscrape_client::credentials::Credentials;
use ringscrape_client::proxy::Proxies;
use ringscrape_fetch::Access;
use ringscrape_model::http_client::{Auth, HttpClientConfig, Source};
use ringscrape_runtime::task;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::mpsc;

/// Loads credentials and TLS settings for the shards. All jobs and shards with equal HTTP client
/// settings share one loader, which lives as long as a shard holds it.
#[derive(Debug, Default)]
pub struct AccessLoader {
    sources: HashMap<ClientKey, Weak<Credentials>>,
}

impl AccessLoader {
    /// Loads the client settings for `key` in the background and sends the result to `shard`.
    pub fn ask<M: Send + 'static>(
        &mut self,
        key: ClientKey,
        shard: mpsc::Sender<M>,
        message: fn(AccessAnswer) -> M,
    ) {
        let common = ClientKey {
            needs_tls: false,
            ..key.clone()
        };
        let known = self.sources.get(&common).and_then(Weak::upgrade);
        let source = known.unwrap_or_else(|| {
            let source = Arc::new(Credentials::for_scrapes(
                key.config.clone(),
                key.networks.clone(),
            ));
            self.sources.retain(|_, source| source.strong_count() > 0);
            self.sources.insert(common, Arc::downgrade(&source));
            source
        });
        task::spawn(async move {
            let access = read(&key, &source).await;
            let is_final = access.is_ok() && !may_change(&key.config);
            let response = AccessAnswer {
                key,
                access,
                is_final,
                source,
            };
            // A shard that has ended needs no response.
            let _ = shard.send(message(response)).await;
        });
    }
}

pub(crate) async fn read(key: &ClientKey, source: &Credentials) -> Result<Arc<Access>, String> {
    let proxies = Proxies::new(&key.config.proxy, &|name| std::env::var(name).ok())?;
    let tls = match key.needs_tls {
        true => Some(source.tls().await?),
        false => None,
    };
    let fields = source.fields().await?;
    Ok(Arc::new(Access {
        fields,
        tls,
        proxies,
    }))
}

/// Whether the settings refer to a file or a token server, and so need refreshing.
fn may_change(config: &HttpClientConfig) -> bool {
    let mut sources = match &config.auth {
        None => Vec::new(),
        Some(Auth::Basic { username, password }) => vec![username, password],
        Some(Auth::Authorization { credentials, .. }) => vec![credentials],
        Some(_) => return true,
    };
    sources.extend(config.headers.iter().map(|header| &header.value));
    sources.extend(&config.tls.ca);
    sources.extend(
        config
            .tls
            .identity
            .iter()
            .flat_map(|(cert, key)| [cert, key]),
    );
    sources
        .iter()
        .any(|source| !matches!(source, Source::Inline(_)))
}
