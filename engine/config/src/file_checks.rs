//! Checks that apply only to configuration files. Configurations in the scraping service's store
//! are exempt, so that those stored earlier keep running.

use super::features::Features;
use super::remote_write::MAX_SHARDS_DEFAULT;
use super::units::parse_count;
use super::yaml::{At, Node, Value};
use std::path::Path;

/// Returns a message for each setting that Prometheus rejects but ringscrape ignores. These are
/// warnings, not errors, so that files which an earlier ringscrape release accepts still load.
pub(crate) fn ignored_settings(path: &Path, root: &Node, features: Features) -> Vec<String> {
    let mut found = Vec::new();
    if !features.expands_env {
        for job in items(root, "scrape_configs") {
            check_urls(job, &mut found);
            for source in items(job, "http_sd_configs") {
                check_urls(source, &mut found);
            }
        }
        for endpoint in items(root, "remote_write") {
            check_urls(endpoint, &mut found);
        }
    }
    for job in items(root, "scrape_configs") {
        for group in items(job, "static_configs") {
            if matches!(group.value, Value::Null) {
                let phrase = "an empty entry in `static_configs` is ignored";
                found.push((group.at, phrase.to_owned()));
            }
        }
    }
    for endpoint in items(root, "remote_write") {
        if let Some(queue) = endpoint.child("queue_config") {
            check_queue(queue, &mut found);
        }
    }
    let path = path.display();
    let with_place = |(At { line, column }, phrase)| format!("{phrase} ({path}:{line}:{column})");
    found.into_iter().map(with_place).collect()
}

fn check_urls(client: &Node, found: &mut Vec<(At, String)>) {
    for key in ["url", "proxy_url", "token_url"] {
        if let Some(node) = client.child(key)
            && matches!(&node.value, Value::Text(url) if url.contains("${"))
        {
            // The URL is not shown: it may hold a password.
            let message = format!(
                "`{key}` holds a `${{VAR}}`, which stays as it is without --config.expand-env"
            );
            found.push((node.at, message));
        }
    }
    if let Some(oauth2) = client.child("oauth2") {
        check_urls(oauth2, found);
    }
}

fn check_queue(queue: &Node, found: &mut Vec<(At, String)>) {
    let count = |key| match queue.child(key)? {
        Node {
            at,
            value: Value::Text(text),
        } => Some((parse_count(text)?, *at)),
        _ => None,
    };
    for key in ["capacity", "min_shards"] {
        if let Some((0, at)) = count(key) {
            found.push((
                at,
                format!("`{key}: 0` is ignored, as it must be 1 or more"),
            ));
        }
    }
    let max = count("max_shards").map_or(MAX_SHARDS_DEFAULT.into(), |(max, _)| max);
    if let Some((min, at)) = count("min_shards").filter(|(min, _)| *min > max) {
        let phrase = format!("`min_shards: {min}` is lowered to `max_shards`, which is {max}");
        found.push((at, phrase));
    }
}

fn items<'a>(node: &'a Node, key: &str) -> &'a [Node] {
    match node.child(key).map(|node| &node.value) {
        Some(Value::List(items)) => items,
        _ => &[],
    }
}
