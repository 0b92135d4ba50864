//! Determines the namespaces and the node that Kubernetes discovery is limited to, from its
//! settings and the pod's environment.

use crate::api::access::SERVICE_ACCOUNT;
use crate::api::read_file;
use crate::selector::is_name;
use ringscrape_discovery::prelude::*;
use std::path::Path;

pub(crate) struct Scope {
    /// The namespaces to discover targets in. A single empty name stands for all namespaces.
    pub(crate) namespaces: Vec<String>,
    pub(crate) own_node: Option<String>,
}

/// Whether an entry of `allowed_files` or a scrape class applies to `namespace`: its `namespaces`
/// list it, or are not set.
pub(crate) fn includes_namespace(settings: &Settings, namespace: &str) -> bool {
    let names = settings.texts("namespaces");
    names.is_empty() || names.iter().any(|name| name == namespace)
}

impl Scope {
    /// Determines the scope, retrying until it succeeds. Meanwhile the source's status shows the
    /// error.
    pub(crate) async fn of(source: &Source) -> Self {
        let mut backoff = Backoff::default();
        loop {
            match Self::read(source).await {
                Ok(scope) => {
                    source.recovered("");
                    return scope;
                }
                Err(error) => {
                    source.failed("", &error);
                    backoff.wait(&error).await;
                }
            }
        }
    }

    async fn read(source: &Source) -> Result<Self> {
        let mut namespaces = source.map("namespaces").texts("names").to_vec();
        if source.map("namespaces").flag("own_namespace") {
            let path = Path::new(SERVICE_ACCOUNT).join("namespace");
            match read_file(&path).await?.trim() {
                "" => return Err(format!("`own_namespace`: {} is empty", path.display()).into()),
                name => namespaces.push(name.to_owned()),
            }
        }
        namespaces.sort_unstable();
        namespaces.dedup();
        if namespaces.first().is_none_or(String::is_empty) {
            namespaces = vec![String::new()];
        }
        let own_node = source
            .flag("own_node")
            .then(|| std::env::var("NODE_NAME").unwrap_or_default());
        if own_node.as_ref().is_some_and(|name| !is_name(name)) {
            return Err(
                "`own_node` needs the variable NODE_NAME: set it from spec.nodeName".into(),
            );
        }
        Ok(Self {
            namespaces,
            own_node,
        })
    }
}
