//! Serves the routes under the path prefix set by `--web.external-url` and `--web.route-prefix`.

use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use url::Url;

/// The path prefix of the API and UI, both in incoming requests and as browsers see it. Defaults to
/// `/`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mount {
    /// The path prefix of incoming requests, without a trailing `/`.
    route_prefix: String,
    /// The path prefix that browsers use when they go through a reverse proxy.
    external_path: String,
    /// Scheme, host and port of the proxy.
    external_origin: Option<String>,
}

impl Mount {
    /// Parses `--web.external-url` and `--web.route-prefix`. As in Prometheus, the route prefix
    /// defaults to the external URL's path, and the URL may be just a path.
    ///
    /// # Errors
    /// `external_url` is not a valid URL.
    pub fn new(external_url: Option<&str>, route_prefix: Option<&str>) -> Result<Self, String> {
        let (external_origin, external_path) = match external_url {
            None | Some("") => (None, None),
            Some(path) if !path.contains([':', '"', '\'']) => (None, Some(normalised(path))),
            Some(text) => {
                let url = Url::parse(text).ok().filter(Url::has_host).ok_or_else(|| {
                    format!("--web.external-url: {text:?} is not a URL like https://host/agent")
                })?;
                let origin = url.origin().ascii_serialization();
                (
                    url.origin().is_tuple().then_some(origin),
                    Some(normalised(url.path())),
                )
            }
        };
        let route_prefix = route_prefix.filter(|text| !text.is_empty()).map(normalised);
        let route_prefix = route_prefix.or(external_path.clone()).unwrap_or_default();
        Ok(Self {
            external_path: external_path.unwrap_or(route_prefix.clone()),
            route_prefix,
            external_origin,
        })
    }

    /// The path under which all routes are served.
    pub fn route_prefix(&self) -> &str {
        &self.route_prefix
    }

    /// Returns a router that serves `routes` under the path prefix.
    pub fn apply(&self, routes: Router) -> Router {
        if *self == Self::default() {
            return routes;
        }
        let mount = self.clone();
        Router::new().fallback(move |request| mount.serve(routes, request))
    }

    async fn serve(self, routes: Router, mut request: Request) -> Response {
        let uri = request.uri();
        let whole = uri.path_and_query().map_or("", |whole| whole.as_str());
        let rest = whole.strip_prefix(&self.route_prefix);
        let rest = rest.filter(|rest| rest.starts_with('/'));
        let mut response = match rest.and_then(|rest| rest.parse().ok()) {
            Some(rest) => {
                *request.uri_mut() = rest;
                // A request from the origin of `--web.external-url` is same-origin, whatever `Host`
                // the proxy sends. Remove its `Origin` header to skip the CSRF check.
                let origin = request.headers().get(header::ORIGIN);
                if origin
                    .zip(self.external_origin)
                    .is_some_and(|(a, b)| *a == b)
                {
                    request.headers_mut().remove(header::ORIGIN);
                }
                let Ok(response) = TowerToHyperService::new(routes).call(request).await;
                response
            }
            None if ["/", &self.route_prefix].contains(&uri.path()) => {
                (StatusCode::FOUND, [(header::LOCATION, "/")]).into_response()
            }
            None => {
                let text = format!(
                    "all paths begin with {}/ on this server\n",
                    self.route_prefix
                );
                (StatusCode::NOT_FOUND, text).into_response()
            }
        };
        if let Some(location) = response.headers_mut().get_mut(header::LOCATION)
            && location.as_bytes().starts_with(b"/")
            && let Ok(moved) =
                HeaderValue::try_from([self.external_path.as_bytes(), location.as_bytes()].concat())
        {
            *location = moved;
        }
        response
    }
}

/// Normalises a path to have a leading `/` and no trailing one. The root becomes empty.
fn normalised(path: &str) -> String {
    match path.trim_matches('/') {
        "" => String::new(),
        path => format!("/{path}"),
    }
}
