//! Checks that each workspace crate depends on exactly the workspace crates listed in `MAY_USE`.

use serde_json::Value;

/// Our crates in data flow order, each with the crates that it may depend on (including dev and
/// build dependencies). Before adding a dependency, consider moving the item you need to `base`.
const MAY_USE: &[(&str, &str)] = &[
    ("base", ""),
    ("wire", ""),
    ("wal", "base"),
    ("cluster", "base"),
    ("model", ""),
    ("runtime", ""),
    ("dns", "runtime"),
    ("client", "model runtime dns"),
    ("config", "base model"),
    ("target", "cluster model config"),
    ("discovery", "base model runtime client config target wire"),
    (
        "providers",
        "model runtime dns client config discovery wire",
    ),
    ("kubernetes", "model runtime config target discovery"),
    ("gossip", "cluster runtime dns"),
    ("assignment", "cluster"),
    ("exposition", "base model"),
    ("fetch", "model client exposition"),
    ("scrape", "base wal model exposition"),
    ("aggregation", "wal model config exposition"),
    (
        "push",
        "wal model config assignment exposition aggregation wire",
    ),
    ("remote-write", "base wal model client exposition wire"),
    (
        "shard",
        "wal cluster model runtime dns client config target assignment exposition fetch scrape \
         aggregation push remote-write",
    ),
    (
        "custody",
        "wal cluster model config assignment aggregation remote-write",
    ),
    ("server", "runtime client config"),
    ("store", "cluster model runtime client config gossip"),
    ("service", "base model client config store"),
    ("metrics", "wal model discovery remote-write shard"),
    (
        "api",
        "wal cluster model runtime config target discovery push shard server store service \
         metrics",
    ),
    (
        "engine",
        "wal cluster model runtime client config target discovery providers kubernetes gossip \
         assignment exposition fetch scrape remote-write shard custody server store service \
         metrics api",
    ),
    ("load", "base"),
    (
        "ringscrape",
        "wal model client config target discovery kubernetes exposition remote-write shard api \
         runtime engine load",
    ),
    ("micro", "base wal cluster engine"),
    ("tests", "wal cluster wire"),
    (
        "simulator",
        "base wal cluster model config assignment aggregation push remote-write shard custody \
         load wire",
    ),
    ("xtask", ""),
];

/// The crates that `name` may use; `None` if it is not one of ours.
fn may_use(name: &str) -> Option<Vec<&'static str>> {
    let (_, allowed) = MAY_USE.iter().find(|(known, _)| *known == name)?;
    Some(allowed.split_whitespace().collect())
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
            complaints.push(format!("package {name}: add it to MAY_USE in {}", file!()));
            continue;
        };
        let dependencies = package["dependencies"].as_array().into_iter().flatten();
        let used: Vec<&str> = dependencies.map(short_name).collect();
        for used in &used {
            if may_use(used).is_some() && !allowed.contains(used) {
                complaints.push(format!(
                    "package {name} must not use {used}: {} allows only [{}]",
                    file!(),
                    allowed.join(", ")
                ));
            }
        }
        for unused in allowed.iter().filter(|allowed| !used.contains(allowed)) {
            complaints.push(format!(
                "package {name} does not use {unused}: remove the entry from {}",
                file!()
            ));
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
    fn other_dependencies_than_the_listed_ones_are_reported() {
        let base = "ringscrape-base";
        assert_eq!(complaints("ringscrape-wal", &[base, "serde"]), 0);
        assert_eq!(
            complaints("ringscrape-wal", &[base, "ringscrape-engine"]),
            1
        );
        assert_eq!(complaints("ringscrape-wal", &[]), 1);
        // `exposition` may not use `wal`, although `wal` is earlier in the data flow, so that
        // dependency is reported.
        let exposition = [base, "ringscrape-model", "ringscrape-wal"];
        assert_eq!(complaints("ringscrape-exposition", &exposition), 1);
        assert_eq!(complaints("newcomer", &[]), 1);
    }

    #[test]
    fn crates_use_only_those_earlier_in_the_data_flow() {
        for (index, (name, allowed)) in MAY_USE.iter().enumerate() {
            for used in allowed.split_whitespace() {
                let is_earlier = MAY_USE[..index].iter().any(|(other, _)| *other == used);
                assert!(is_earlier, "{name} uses {used}");
            }
        }
    }
}
