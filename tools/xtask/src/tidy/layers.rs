//! Takes `cargo metadata` and reports dependencies between our packages that point the wrong way.

use serde_json::Value;

/// The packages of the product along the data flow; each may use only those before it.
const ROOMS: &[&str] = &[
    "wal",
    "cluster",
    "model",
    "runtime",
    "dns",
    "client",
    "config",
    "target",
    "discovery",
    "providers",
    "kubernetes",
    "gossip",
    "assignment",
    "exposition",
    "fetch",
    "scrape",
    "remote-write",
    "shard",
    "server",
    "store",
    "service",
    "metrics",
    "api",
    "engine",
];

/// Packages that may use only the ones named, wherever they stand.
const ONLY: &[(&str, &[&str])] = &[
    ("cluster", &[]),
    ("model", &[]),
    ("exposition", &["model", "wal"]),
    ("scrape", &["model", "exposition", "wal"]),
    ("load", &[]),
    ("micro", &["engine", "cluster", "wal"]),
    ("ringscrape", &["engine", "model", "wal", "load"]),
    ("tests", &["engine", "cluster", "wal", "load"]),
    ("assignment", &["cluster"]),
    ("simulator", &["cluster", "assignment"]),
    ("backtrace", &[]),
    ("xtask", &[]),
];

/// What a package may use, in any kind of dependency; `None` if it is not one of ours.
fn may_use(name: &str) -> Option<&'static [&'static str]> {
    match ONLY.iter().find(|(known, _)| *known == name) {
        Some((_, allowed)) => Some(allowed),
        None => Some(&ROOMS[..ROOMS.iter().position(|room| *room == name)?]),
    }
}

fn short_name(package: &Value) -> &str {
    let name = package["name"].as_str().unwrap_or_default();
    name.strip_prefix("ringscrape-").unwrap_or(name)
}

pub(super) fn check(metadata: &Value) -> Vec<String> {
    let mut complaints = Vec::new();
    for package in metadata["packages"].as_array().into_iter().flatten() {
        let name = short_name(package);
        let Some(allowed) = may_use(name) else {
            complaints.push(format!("package {name}: give it a place in {}", file!()));
            continue;
        };
        let dependencies = package["dependencies"].as_array().into_iter().flatten();
        for used in dependencies.map(short_name) {
            if may_use(used).is_some() && !allowed.contains(&used) {
                complaints.push(format!(
                    "package {name} must not use {used}: dependencies follow the data flow \
                     (engine/README.md), so it may use only [{}]",
                    allowed.join(", ")
                ));
            }
        }
    }
    complaints
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complaints(name: &str, uses: &[&str]) -> usize {
        let dependencies: Vec<Value> = uses
            .iter()
            .map(|used| serde_json::json!({"name": used, "kind": "dev"}))
            .collect();
        let package = serde_json::json!({"name": name, "dependencies": dependencies});
        check(&serde_json::json!({"packages": [package]})).len()
    }

    #[test]
    fn directions() {
        assert_eq!(
            complaints("ringscrape-engine", &["ringscrape-wal", "serde"]),
            0
        );
        assert_eq!(complaints("ringscrape-wal", &["ringscrape-engine"]), 1);
        assert_eq!(complaints("ringscrape-wal", &["ringscrape-cluster"]), 1);
        assert_eq!(complaints("ringscrape-load", &["ringscrape-engine"]), 1);
        assert_eq!(complaints("ringscrape-engine", &["ringscrape-load"]), 1);
        assert_eq!(complaints("ringscrape-fetch", &["ringscrape-shard"]), 1);
        assert_eq!(complaints("newcomer", &[]), 1);
    }
}
