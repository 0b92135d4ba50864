//! Sends requests to the Kubernetes API with the current credentials.
//!
//! Each watch has its own client, and so its own connection, because an API server limits the
//! number of streams per connection.

use super::access::Cluster;
use crate::objects::json::OBJECT_BYTES_MAX;
use bytes::Bytes;
use ringscrape_discovery::prelude::*;

pub(super) const JSON: &str = "application/json";
/// The idle timeout before and during a response, except for watches.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(30);

pub(crate) struct ApiClient {
    cluster: Arc<Cluster>,
    api: Api,
    /// The HTTP client settings that the current API client was built with; `None` forces a
    /// rebuild.
    http: Option<Arc<HttpClientConfig>>,
}

impl ApiClient {
    pub(super) fn new(cluster: Arc<Cluster>, source: &Source) -> Self {
        Self {
            cluster,
            api: source.api("").timeout(SILENCE_MAX),
            http: None,
        }
    }

    /// Makes the next request open a new connection, which a load balancer may route to a healthy
    /// server.
    pub(crate) fn disconnect(&mut self) {
        self.http = None;
    }

    /// Sends a GET request and returns the response with its body unread. Empty parameters are left
    /// out.
    pub(super) async fn open(
        &mut self,
        path: &str,
        query: &[(&str, &str)],
        accept: &str,
    ) -> Result<Response> {
        let login = self.cluster.login().await?;
        if self.http.as_ref() != Some(&login.http) {
            self.api = self.api.through(Client::new(
                login.http.clone(),
                self.cluster.access.networks.clone(),
            ));
            self.http = Some(login.http.clone());
        }
        let api = self.api.at(&login.server).header("Accept", accept);
        let response = api.open(api.request(path, query)?).await;
        if response
            .as_ref()
            .is_err_and(|error| error.status == Some(401))
        {
            self.cluster.forget(&login).await;
        }
        response
    }

    /// Gets one object.
    pub(crate) async fn get(&mut self, path: &str) -> Result<Value> {
        let (mut response, mut body) = (self.open(path, &[], JSON).await?, Vec::new());
        let read = tokio::time::timeout(SILENCE_MAX, response.read(&mut body, OBJECT_BYTES_MAX));
        read.await.map_err(|_| silent(SILENCE_MAX))??;
        Ok(
            serde_json::from_slice(&body)
                .map_err(|cause| format!("{path} is not JSON: {cause}"))?,
        )
    }
}

/// Reads the next chunk of a body. Yields to other discovery tasks first, as a list request can
/// take many seconds.
pub(super) async fn next_chunk(
    response: &mut Response,
    silence_max: Duration,
) -> Result<Option<Bytes>> {
    tokio::task::yield_now().await;
    let chunk = tokio::time::timeout(silence_max, response.chunk()).await;
    Ok(chunk.map_err(|_| silent(silence_max))??)
}

fn silent(time: Duration) -> String {
    format!("the API server has sent nothing for {time:?}")
}
