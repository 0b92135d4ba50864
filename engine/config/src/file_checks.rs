//! Takes the YAML of a file, and reports mistakes that the readers of its sections accept.
//!
//! Stored configurations skip these checks, so that those already in a store keep running.

use super::remote_write::MAX_SHARDS_DEFAULT;
use super::section::Problems;
use super::units::parse_count;
use super::yaml::{Node, Value};

/// Checks the jobs and endpoints under `root`.
pub(crate) fn check(root: &Node, problems: &Problems) {
    for job in items(root, "scrape_configs") {
        check_urls(job, problems);
        for source in items(job, "http_sd_configs") {
            check_urls(source, problems);
        }
        for group in items(job, "static_configs") {
            if matches!(group.value, Value::Null) {
                problems.add(group.at, "empty entry in `static_configs`");
            }
        }
    }
    for endpoint in items(root, "remote_write") {
        check_urls(endpoint, problems);
        if let Some(queue) = endpoint.child("queue_config") {
            check_queue(queue, problems);
        }
    }
}

fn check_urls(client: &Node, problems: &Problems) {
    for key in ["url", "proxy_url", "token_url"] {
        if let Some(node) = client.child(key)
            && matches!(&node.value, Value::Text(url) if url.contains("${"))
        {
            // The URL is not shown: it may hold a password.
            let message = format!(
                "`{key}` holds a `${{VAR}}`, but variables are replaced in `external_labels` only: \
                 fill it in before the start, with `envsubst` for example"
            );
            problems.add(node.at, message);
        }
    }
    if let Some(oauth2) = client.child("oauth2") {
        check_urls(oauth2, problems);
    }
}

fn check_queue(queue: &Node, problems: &Problems) {
    let count = |key| match queue.child(key)? {
        Node {
            at,
            value: Value::Text(text),
        } => Some((parse_count(text)?, *at)),
        _ => None,
    };
    for key in ["capacity", "min_shards"] {
        if let Some((0, at)) = count(key) {
            problems.add(at, format!("`{key}` must be 1 or more"));
        }
    }
    let max = count("max_shards").map_or(MAX_SHARDS_DEFAULT.into(), |(max, _)| max);
    if let Some((min, at)) = count("min_shards").filter(|(min, _)| *min > max) {
        problems.add(
            at,
            format!("`min_shards` {min} is more than `max_shards`, {max}"),
        );
    }
}

fn items<'a>(node: &'a Node, key: &str) -> &'a [Node] {
    match node.child(key).map(|node| &node.value) {
        Some(Value::List(items)) => items,
        _ => &[],
    }
}
