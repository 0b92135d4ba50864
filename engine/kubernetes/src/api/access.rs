//! Finds the API server's address and credentials, from `api_server`, `kubeconfig_file` or the
//! pod's service account.

use super::{Login, kubeconfig};
use ringscrape_discovery::prelude::{
    Api, Arc, Client, Duration, HttpClientConfig, Source, host_port, lock,
};
use ringscrape_model::http_client::{self, Auth};
use ringscrape_model::networks::Networks;
use std::path::Path;
use std::sync::Weak;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// Where Kubernetes puts `token`, `ca.crt` and `namespace` in each pod.
pub(crate) const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The settings that decide which objects a discovery source may see. Sources share data only if
/// all of these are equal.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Access {
    api_server: String,
    kubeconfig_file: String,
    http: Arc<HttpClientConfig>,
    networks: Option<Arc<Networks>>,
}

impl Access {
    pub(super) fn of(source: &Source) -> Self {
        Self {
            api_server: server_url(source.text("api_server"), source.http()),
            kubeconfig_file: source.text("kubeconfig_file").to_owned(),
            http: source.http().clone(),
            networks: source.networks(),
        }
    }

    async fn login(&self) -> Result<Login, String> {
        if !self.api_server.is_empty() {
            Ok(Login {
                server: self.api_server.clone(),
                http: self.http.clone(),
                lifetime: Duration::MAX,
            })
        } else if !self.kubeconfig_file.is_empty() {
            let login = kubeconfig::login(Path::new(&self.kubeconfig_file)).await;
            login.map_err(|cause| format!("`kubeconfig_file` {}: {cause}", self.kubeconfig_file))
        } else {
            in_cluster().ok_or_else(|| {
                "KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT are not set: outside a pod, \
                 give `api_server` or `kubeconfig_file`"
                    .to_owned()
            })
        }
    }
}

/// Turns `api_server`, which may be a bare `host:port`, into a URL.
pub(crate) fn server_url(text: &str, http: &HttpClientConfig) -> String {
    match text.is_empty() || text.contains("://") {
        true => text.to_owned(),
        false if http.tls == http_client::TlsConfig::default() => format!("http://{text}"),
        false => format!("https://{text}"),
    }
}

/// Builds the API server's address and credentials from the pod's service account. The token and CA
/// are passed as files, so the client picks up changes to them.
fn in_cluster() -> Option<Login> {
    let host = std::env::var("KUBERNETES_SERVICE_HOST").ok()?;
    let port = std::env::var("KUBERNETES_SERVICE_PORT")
        .ok()?
        .parse()
        .ok()?;
    let file = |name| http_client::Source::File {
        key: name,
        path: Path::new(SERVICE_ACCOUNT).join(name),
    };
    let mut http = HttpClientConfig::default();
    http.tls.ca = Some(file("ca.crt"));
    http.auth = Some(Auth::bearer(file("token")));
    Some(Login {
        server: format!("https://{}", host_port(&host, port)),
        http: Arc::new(http),
        lifetime: Duration::MAX,
    })
}

/// An API server, accessed as one user. All its clients share their credentials, so that a
/// credential plugin runs only once for all of them, and their connections.
pub(crate) struct Cluster {
    access: Access,
    login: Mutex<Option<(Instant, Login)>>,
    connections: std::sync::Mutex<Option<Arc<Connections>>>,
}

/// An HTTP client with its connection pool. Responses in progress stay readable after it is
/// dropped.
pub(super) struct Connections {
    http: Arc<HttpClientConfig>,
    pub(super) api: Api,
}

impl Cluster {
    pub(super) fn new(access: Access) -> Self {
        Self {
            access,
            login: Mutex::default(),
            connections: std::sync::Mutex::default(),
        }
    }

    /// The connections for a request with the settings `http`.
    pub(super) fn connections(&self, http: HttpClientConfig, source: &Source) -> Arc<Connections> {
        let mut current = lock(&self.connections);
        current.take_if(|known| *known.http != http);
        let connect = || {
            let http = Arc::new(http);
            let client = Client::new(http.clone(), self.access.networks.clone());
            let api = source.api_on("", client.for_long_responses());
            Arc::new(Connections { http, api })
        };
        current.get_or_insert_with(connect).clone()
    }

    /// Sends no more requests over the connections that have `failed`.
    pub(super) fn disconnect(&self, failed: &Weak<Connections>) {
        lock(&self.connections).take_if(|known| Arc::as_ptr(known) == failed.as_ptr());
    }

    pub(super) async fn login(&self) -> Result<Login, String> {
        let mut cached = self.login.lock().await;
        if let Some((at, login)) = &*cached
            && at.elapsed() < login.lifetime
        {
            return Ok(login.clone());
        }
        let login = self.access.login().await?;
        *cached = Some((Instant::now(), login.clone()));
        Ok(login)
    }

    /// Forgets credentials that the server has refused.
    pub(super) async fn discard_login(&self, refused: &Login) {
        self.login
            .lock()
            .await
            .take_if(|(_, login)| login.http == refused.http);
    }
}
