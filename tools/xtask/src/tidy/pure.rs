//! Checks that code listed as pure uses no async runtime, socket, file or clock.
//!
//! This lets fuzzers, property tests and simulations run that code unchanged.

use super::{File, code_end, is_test_file};

/// The files (`x.rs`) and directories (`x/`) that must not use a runtime, socket, file or clock.
const PURE: &[&str] = &[
    "cluster/src/",
    "engine/aggregation/src/",
    "engine/assignment/src/",
    "engine/base/src/",
    "engine/custody/src/",
    "engine/exposition/src/",
    "engine/fetch/src/channel.rs",
    "engine/fetch/src/route.rs",
    "engine/fetch/src/tls.rs",
    "engine/fetch/src/tls/",
    "engine/fetch/src/tunnel.rs",
    "engine/model/src/",
    "engine/push/src/",
    "engine/remote_write/src/compress/",
    "engine/remote_write/src/encode/",
    "engine/remote_write/src/otlp/",
    "engine/remote_write/src/post/pace.rs",
    "engine/remote_write/src/post/renewal.rs",
    "engine/remote_write/src/queue/",
    "engine/remote_write/src/read/source.rs",
    "engine/scrape/src/",
    "engine/shard/src/memory/budget/ledger.rs",
    "engine/shard/src/targets/costs.rs",
    "engine/shard/src/targets/schedule/",
    "engine/api/src/configs/access_file.rs",
    "engine/api/src/configs/changes.rs",
    "engine/api/src/configs/conditions.rs",
    "engine/api/src/configs/jobs.rs",
    "engine/api/src/configs/lists.rs",
    "engine/api/src/configs/names.rs",
    "engine/api/src/configs/scrub.rs",
    "engine/api/src/configs/view.rs",
    "engine/api/src/configs/yaml_text.rs",
    "engine/src/control/costs/",
    "engine/src/control/jobs/unstable.rs",
    "engine/src/control/sources/service/order.rs",
    "engine/server/src/identity.rs",
    "engine/service/src/apply.rs",
    "engine/service/src/claims.rs",
    "engine/service/src/instance.rs",
    "engine/service/src/reader.rs",
    "engine/service/src/status.rs",
    "engine/store/src/kv/keys.rs",
    "engine/store/src/kv/value.rs",
    "engine/store/src/etcd/wire.rs",
    "engine/store/src/frames.rs",
    "engine/store/src/plan.rs",
    "engine/store/src/record.rs",
    "engine/kubernetes/src/objects/",
    "engine/target/src/",
    "wal/src/codec/",
    "wal/src/definition.rs",
    "wal/src/format.rs",
    "wal/src/frame.rs",
    "wal/src/import/bytes.rs",
    "wal/src/import/histogram.rs",
    "wal/src/import/pages.rs",
    "wal/src/import/record.rs",
    "wal/src/import/scrapes.rs",
    "wal/src/scrape.rs",
    "wal/src/tools/labels.rs",
    "wal/src/tools/survey.rs",
];

/// Names that pure code must not use. For address types, use `core::net` instead of `std::net`.
const BANNED: &[&str] = &[
    "glommio",
    "tokio",
    "std::net",
    "std::fs",
    "Instant::now",
    "SystemTime",
];

pub(super) fn check(files: &[File]) -> Vec<String> {
    check_against(files, PURE)
}

fn check_against(files: &[File], pure: &[&str]) -> Vec<String> {
    let covers = |entry: &str, path: &str| match entry.strip_suffix('/') {
        Some(_) => path.starts_with(entry),
        None => path == entry,
    };
    let mut complaints = Vec::new();
    for entry in pure {
        if !files.iter().any(|file| covers(entry, &file.path)) {
            complaints.push(format!(
                "{entry}: listed in `PURE` in tidy/pure.rs, but does not exist"
            ));
        }
    }
    for file in files {
        let is_pure = pure.iter().any(|entry| covers(entry, &file.path));
        if !is_pure || !file.path.ends_with(".rs") || is_test_file(&file.path) {
            continue;
        }
        for (index, line) in file.text.lines().take(code_end(&file.text)).enumerate() {
            if line.trim_start().starts_with("//") {
                continue;
            }
            for word in BANNED.iter().filter(|word| line.contains(**word)) {
                let at = index + 1;
                complaints.push(format!("{}:{at}: pure code must not use {word}", file.path));
            }
        }
    }
    complaints
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complaints(path: &str, text: &str) -> usize {
        let file = File {
            path: path.to_owned(),
            text: text.to_owned(),
        };
        check_against(&[file], &["a/pure.rs", "b/"]).len() - 1
    }

    #[test]
    fn banned_words_in_code() {
        for word in BANNED {
            assert_eq!(
                complaints("a/pure.rs", &format!("use {word};\n")),
                1,
                "{word}"
            );
        }
        assert_eq!(complaints("b/c/d.rs", "use std::net::TcpStream;\n"), 1);
        assert_eq!(complaints("b/c.rs", "use core::net::IpAddr;\n"), 0);
        assert_eq!(complaints("b/c.rs", "// as tokio does\n"), 0);
        assert_eq!(
            complaints("b/c.rs", "#[cfg(test)]\nmod tests {\nuse std::fs;\n"),
            0
        );
        assert_eq!(complaints("b/c/tests.rs", "use std::fs;\n"), 0);
    }

    #[test]
    fn entries_without_a_file_are_named() {
        assert_eq!(check_against(&[], &["a.rs", "b/"]).len(), 2);
        let other = File {
            path: "c/impure.rs".to_owned(),
            text: "use std::fs;\n".to_owned(),
        };
        assert!(check_against(&[other], &[]).is_empty());
    }
}
