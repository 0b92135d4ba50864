//! Sends requests to the Kubernetes API with the current credentials, over connections that all
//! clients of one [`Cluster`] share.

use super::access::{Cluster, Connections};
use crate::objects::splitter::OBJECT_BYTES_MAX;
use bytes::Bytes;
use flate2::write::MultiGzDecoder;
use ringscrape_discovery::prelude::*;
use ringscrape_model::http_client::{Auth, Source as Credential};
use std::io::Write;
use std::sync::Weak;

pub(super) const JSON: &str = "application/json";
/// The idle timeout before and during a response, except for watches.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How much compressed data is inflated at a time. The output is at most a thousand times as large.
const GZIP_STEP_BYTES: usize = 4 << 10;

pub(super) struct ApiClient {
    cluster: Arc<Cluster>,
    source: Source,
    /// The connections that the last request used.
    last_connections: Weak<Connections>,
}

impl ApiClient {
    pub(super) fn new(cluster: Arc<Cluster>, source: &Source) -> Self {
        Self {
            cluster,
            source: source.clone(),
            last_connections: Weak::new(),
        }
    }

    /// Makes the next request of any client open a new connection, which a load balancer may route
    /// to a healthy server. Has no effect if that has happened since this client's last request.
    pub(super) fn disconnect(&self) {
        self.cluster.disconnect(&self.last_connections);
    }

    /// How many clients share the connections, each with one request or watch at a time.
    pub(super) fn count(&self) -> usize {
        Arc::strong_count(&self.cluster)
    }

    /// Whether the last request went over connections that new requests no longer use.
    pub(super) fn uses_retired_connections(&self) -> bool {
        self.last_connections.strong_count() == 0
    }

    /// Sends a GET request and returns the response with its body unread. Empty parameters are left
    /// out.
    pub(super) async fn open(
        &mut self,
        path: &str,
        query: &[(&str, &str)],
        accept: &str,
        encoding: &str,
    ) -> Result<Response> {
        let login = self.cluster.login().await?;
        let mut http = HttpClientConfig::clone(&login.http);
        let token = take_token(&mut http);
        let api = {
            let connections = self.cluster.connections(http, &self.source);
            self.last_connections = Arc::downgrade(&connections);
            connections.api.at(&login.server)
        };
        let api = api.timeout(IDLE_TIMEOUT).header("Accept", accept);
        let api = api.header("Accept-Encoding", encoding);
        let api = api.header("Authorization", token.expose());
        let response = api.open(api.request(path, query)?).await;
        if response
            .as_ref()
            .is_err_and(|error| error.status == Some(401))
        {
            self.cluster.discard_login(&login).await;
        }
        response
    }

    /// Gets one object.
    pub(super) async fn get(&mut self, path: &str) -> Result<Vec<u8>> {
        let mut response = self.open(path, &[], JSON, "").await?;
        let mut body = Vec::new();
        let read = tokio::time::timeout(IDLE_TIMEOUT, response.read(&mut body, OBJECT_BYTES_MAX));
        read.await
            .map_err(|_| idle_timeout_message(IDLE_TIMEOUT))??;
        Ok(body)
    }
}

/// Removes an inline token from `http` and returns it as the value of `Authorization`, so that a
/// new token of a credential plugin needs no new connections.
fn take_token(http: &mut HttpClientConfig) -> Secret {
    let Some(Auth::Authorization {
        kind,
        credentials: Credential::Inline(token),
    }) = &http.auth
    else {
        return Secret::default();
    };
    let header = Secret::new(format!("{kind} {}", token.expose()).trim_end());
    http.auth = None;
    header
}

/// The body of a list, which the server compresses if it is large.
pub(super) struct ListBody {
    response: Response,
    gzip: Option<MultiGzDecoder<Vec<u8>>>,
    unread: Bytes,
}

impl ListBody {
    pub(super) fn new(response: Response) -> Self {
        let is_gzip = response.header("content-encoding") == Some("gzip");
        let gzip = is_gzip.then(|| MultiGzDecoder::new(Vec::new()));
        let unread = Bytes::new();
        Self {
            response,
            gzip,
            unread,
        }
    }

    pub(super) fn is_compressed(&self) -> bool {
        self.gzip.is_some()
    }

    /// Reads the next chunk, which may be empty. Yields to other discovery tasks first, as a list
    /// request can take many seconds.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>> {
        let damaged = |error| format!("the compressed list is damaged: {error}");
        tokio::task::yield_now().await;
        if self.unread.is_empty() {
            let chunk = tokio::time::timeout(IDLE_TIMEOUT, self.response.chunk()).await;
            let Some(chunk) = chunk.map_err(|_| idle_timeout_message(IDLE_TIMEOUT))?? else {
                let rest = self.gzip.take().map(MultiGzDecoder::finish).transpose();
                return Ok(rest.map_err(damaged)?.map(Bytes::from));
            };
            self.unread = chunk;
        }
        let Some(gzip) = &mut self.gzip else {
            return Ok(Some(std::mem::take(&mut self.unread)));
        };
        let step = self.unread.split_to(self.unread.len().min(GZIP_STEP_BYTES));
        gzip.write_all(&step).map_err(damaged)?;
        // Flush the decoder, because a streamed list ends before its response does.
        gzip.flush().map_err(damaged)?;
        Ok(Some(std::mem::take(gzip.get_mut()).into()))
    }
}

pub(super) fn idle_timeout_message(time: Duration) -> String {
    format!("the API server has sent nothing for {time:?}")
}
