//! Decides which of this process's files an object may name (`allowed_files`).
//!
//! Paths are compared as text, so a file is allowed only in the spelling that the configuration
//! lists, and `..` cannot escape. Symbolic links are followed when the file is read: Kubernetes
//! mounts tokens and Secrets through them, and objects cannot create any.

use crate::scope::includes_namespace;
use ringscrape_discovery::prelude::*;

pub(super) const KEYS: &[Key] = &[
    key("path", Type::Text, REQUIRED)
        .doc("An absolute path, or `FOLDER/*` for the files directly in a folder."),
    key("namespaces", Type::Texts, "").doc("Only for objects of these namespaces."),
];

/// The keys at which a job's HTTP client may name a file, each with the corresponding field of a
/// Kubernetes object. The configuration parser refuses files anywhere else.
const FILE_KEYS: [(&str, &str); 5] = [
    ("bearer_token_file", "bearerTokenFile"),
    ("authorization.credentials_file", "credentialsFile"),
    ("tls_config.ca_file", "caFile"),
    ("tls_config.cert_file", "certFile"),
    ("tls_config.key_file", "keyFile"),
];

/// The characters that make a path of `file_sd_configs` a pattern.
const WILDCARDS: [char; 4] = ['*', '?', '[', '\\'];

pub(super) fn check(entry: &Check<'_>) {
    for (index, item) in entry.list("allowed_files").iter().enumerate() {
        let path = item.text("path");
        let plain = path.strip_suffix("/*").unwrap_or(path);
        let is_step = |step: &str| !matches!(step, "" | "." | "..") && !step.contains(WILDCARDS);
        let is_valid = plain
            .strip_prefix('/')
            .is_some_and(|rest| rest.split('/').all(is_step));
        if !path.is_empty() && !is_valid {
            let message = format!(
                "`allowed_files`: {path:?} must be an absolute path without `.` and `..`; the only \
                 pattern is `/*` at its end"
            );
            entry.refuse(&format!("allowed_files.{index}.path"), &message);
        }
    }
}

/// The files that the HTTP client of `job` uses, as pairs of a key and a path.
pub(super) fn client_files(job: &Value) -> Vec<(String, String)> {
    let named = FILE_KEYS.iter().filter_map(|(place, _)| {
        let key = place.rsplit('.').next()?;
        Some((key.to_owned(), job.at(place).as_str()?.to_owned()))
    });
    named.collect()
}

/// Fails unless an object of `namespace` may name all files of the HTTP client of `job`.
pub(super) fn check_client_files(
    settings: &Settings,
    namespace: &str,
    job: &Value,
) -> Result<(), String> {
    FILE_KEYS.iter().try_for_each(|(place, field)| {
        let path = job.at(place).as_str();
        path.map_or(Ok(()), |path| {
            check_allowed(settings, namespace, field, path)
        })
    })
}

/// Fails unless an object of `namespace` may name `path`, which it has in `field`.
pub(super) fn check_allowed(
    settings: &Settings,
    namespace: &str,
    field: &str,
    path: &str,
) -> Result<(), String> {
    let is_allowed =
        |item: &Settings| covers(item.text("path"), path) && includes_namespace(item, namespace);
    match settings.list("allowed_files").iter().any(is_allowed) {
        true => Ok(()),
        false => Err(format!(
            "`{field}`: objects may not read ringscrape's files, and \
             `kubernetes_monitors.allowed_files` does not allow {path:?} for namespace \
             {namespace}: add it there, or refer to a Secret"
        )),
    }
}

fn covers(allowed: &str, path: &str) -> bool {
    let Some(folder) = allowed.strip_suffix('*') else {
        return allowed == path;
    };
    path.strip_prefix(folder)
        .is_some_and(|name| !name.is_empty() && !name.starts_with('.') && !name.contains('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_listed_spelling_and_the_files_directly_in_a_folder_are_covered() {
        assert!(covers("/a/token", "/a/token") && covers("/a/*", "/a/token"));
        for path in [
            "/a/token2",
            "/a/token/",
            "/a/token/../key",
            "/a//token",
            "/a/./token",
            "a/token",
            "",
        ] {
            assert!(!covers("/a/token", path), "{path}");
        }
        for path in [
            "/a",
            "/a/",
            "/a/..",
            "/a/../key",
            "/a/..data",
            "/a/b/token",
            "/a//token",
            "/ab/token",
        ] {
            assert!(!covers("/a/*", path), "{path}");
        }
    }
}
