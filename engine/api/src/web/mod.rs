//! Serves the web UI, whose files are compiled into the binary.
//!
//! The pages load nothing from other hosts and contain no data; their scripts fetch it from the
//! API.

use axum::Router;
use axum::http::{HeaderName, header};
use axum::response::{IntoResponse, Redirect};
use axum::routing::get;

/// Content Security Policy: allows only our own files and API, and forbids framing and form posts.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
                      connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'none'";

const PAGE: &str = include_str!("page.html");
const STYLE: &str = include_str!("style.css");
const RUNBOOKS: &str = include_str!("../../../docs/runbooks.md");
/// The JavaScript modules of the UI, by file name.
const SCRIPTS: &[(&str, &str)] = &[
    ("cardinality.js", include_str!("cardinality.js")),
    ("explain.js", include_str!("explain.js")),
    ("aggregated.js", include_str!("aggregated.js")),
    ("refused.js", include_str!("refused.js")),
    ("routing.js", include_str!("routing.js")),
    ("pushes.js", include_str!("pushes.js")),
    ("graphs.js", include_str!("graphs.js")),
    ("target.js", include_str!("target.js")),
    ("discovery.js", include_str!("discovery.js")),
    ("filter.js", include_str!("filter.js")),
    ("status.js", include_str!("status.js")),
    ("runbooks.js", include_str!("runbooks.js")),
    ("main.js", include_str!("main.js")),
    ("dom.js", include_str!("dom.js")),
    ("overview.js", include_str!("overview.js")),
    ("cluster.js", include_str!("cluster.js")),
    ("targets.js", include_str!("targets.js")),
    ("configs.js", include_str!("configs.js")),
];

pub(crate) fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    let page = || async { file("text/html; charset=utf-8", PAGE) };
    let mut routes = Router::new()
        .route("/", get(page))
        .route("/cluster", get(page))
        .route("/targets", get(page))
        .route("/target", get(page))
        .route("/cardinality", get(page))
        .route("/explain", get(page))
        .route("/configs", get(page))
        .route("/service-discovery", get(page))
        .route("/config", get(page))
        .route("/flags", get(page))
        .route("/runbooks", get(page))
        .route(
            "/web/runbooks.md",
            get(|| async { file("text/plain; charset=utf-8", RUNBOOKS) }),
        )
        // Alloy's path for the cluster page.
        .route(
            "/clustering",
            get(|| async { Redirect::permanent("/cluster") }),
        )
        .route(
            "/web/style.css",
            get(|| async { file("text/css; charset=utf-8", STYLE) }),
        );
    for &(name, text) in SCRIPTS {
        let script = move || async move { file("text/javascript; charset=utf-8", text) };
        routes = routes.route(&format!("/web/{name}"), get(script));
    }
    routes
}

fn file(content_type: &'static str, text: &'static str) -> impl IntoResponse {
    let headers: [(HeaderName, &str); 5] = [
        (header::CONTENT_TYPE, content_type),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-cache"),
    ];
    (headers, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The page must work without the inline code and external files that the policy forbids.
    #[test]
    fn the_page_needs_nothing_that_the_policy_forbids() {
        for forbidden in [
            "style=", "onclick=", "onload=", "<style", "http://", "https://",
        ] {
            assert!(!PAGE.contains(forbidden), "the page has {forbidden}");
        }
        for (name, text) in SCRIPTS {
            for forbidden in [
                "innerHTML",
                "outerHTML",
                "insertAdjacentHTML",
                "document.write",
            ] {
                assert!(!text.contains(forbidden), "{name} uses {forbidden}");
            }
            for import in text
                .lines()
                .filter_map(|line| line.split_once(" from \"./"))
            {
                let file = import.1.trim_end_matches("\";");
                assert!(
                    SCRIPTS.iter().any(|(known, _)| *known == file),
                    "{name}: {file}"
                );
            }
        }
        assert!(!STYLE.contains("@import") && !STYLE.contains("url("));
    }
}
