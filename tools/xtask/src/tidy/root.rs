//! Checks that the repository root contains only the allowed files and directories.

/// The entries allowed in the repository root. The list is short because visitors see it first.
const ALLOWED: &[&str] = &[
    "Cargo.lock",
    "Cargo.toml",
    "LICENSE",
    "README.md",
    "bench",
    "cluster",
    "engine",
    "tests",
    "tools",
    "wal",
];

pub(super) fn check(names: impl Iterator<Item = String>) -> Vec<String> {
    names
        .filter(|name| !name.starts_with('.') && name != "target")
        .filter(|name| !ALLOWED.contains(&name.as_str()))
        .map(|name| format!("{name}: not allowed in the root; move it to a subdirectory"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names() {
        let complaints = |names: &[&str]| check(names.iter().map(|name| (*name).to_owned()));
        assert!(complaints(&["engine", "LICENSE", ".ci", "target"]).is_empty());
        assert_eq!(complaints(&["engine", "docs", "Makefile"]).len(), 2);
    }
}
