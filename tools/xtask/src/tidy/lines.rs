//! Per-file checks: the header comment, line width, `unsafe` and to-do markers.

use super::File;

/// The maximum line width in characters. Lines with a URL or a string literal may be longer.
const COLUMNS_MAX: usize = 100;
/// Forbidden to-do markers. They are split in two so that this file passes its own check.
const REMINDERS: [&str; 2] = [concat!("TO", "DO"), concat!("FIX", "ME")];
/// The crates that need `unsafe`. All others must forbid it.
const MAY_BE_UNSAFE: [&str; 9] = [
    "engine/base",         // prefetching
    "engine/client",       // a callback of OpenSSL
    "engine/exposition",   // SSE2
    "engine/fetch",        // io_uring buffers and libdeflate
    "engine/model",        // text that is known to be UTF-8
    "engine/remote_write", // BMI2
    "engine/shard",        // tuning glibc's allocator
    "tests",               // namespaces, mounts and seccomp
    "wal",                 // a float that is known to fit an integer
];

pub(super) fn check(file: &File) -> Vec<String> {
    let mut complaints = Vec::new();
    let mut complain = |line: usize, text: String| {
        complaints.push(format!("{}:{line}: {text}", file.path));
    };
    for (index, line) in file.text.lines().enumerate() {
        if let Some(word) = REMINDERS.iter().find(|word| line.contains(**word)) {
            complain(
                index + 1,
                format!("{word}: fix it, or track it outside the code"),
            );
        }
    }
    if !file.path.ends_with(".rs") {
        return complaints;
    }
    if let Some((package, "lib.rs" | "main.rs")) = file.path.split_once("/src/")
        && !MAY_BE_UNSAFE.contains(&package)
        && !file.text.contains("forbid(unsafe_code)")
    {
        complain(1, "add `#![forbid(unsafe_code)]`".to_owned());
    }
    let head = file.text.lines().next().unwrap_or_default();
    if !head.starts_with("//! ") || head.contains("->") {
        complain(
            1,
            "begin with `//! ` and a plain sentence that says what the file is for".to_owned(),
        );
    }
    for (index, line) in file.text.lines().enumerate() {
        let columns = line.chars().count();
        let is_comment = line.trim_start().starts_with("//");
        let may_be_long = line.contains("://") || (!is_comment && line.contains('"'));
        if columns > COLUMNS_MAX && !may_be_long {
            complain(
                index + 1,
                format!("{columns} columns, at most {COLUMNS_MAX}"),
            );
        }
    }
    complaints
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complaints(path: &str, text: &str) -> usize {
        let path = path.to_owned();
        let text = text.to_owned();
        check(&File { path, text }).len()
    }

    #[test]
    fn head() {
        assert_eq!(complaints("a.rs", "//! Head.\n"), 0);
        assert_eq!(complaints("a.rs", "use x;\n"), 1);
        assert_eq!(complaints("a.rs", "\n//! Head.\n"), 1);
        assert_eq!(complaints("a.rs", "//! Text -> samples.\n"), 1);
        assert_eq!(complaints("a.toml", "[package]\n"), 0);
    }

    #[test]
    fn crates_forbid_unsafe_code_unless_listed() {
        let forbidding = "//! Head.\n#![forbid(unsafe_code)]\n";
        assert_eq!(complaints("cluster/src/lib.rs", forbidding), 0);
        assert_eq!(complaints("cluster/src/lib.rs", "//! Head.\n"), 1);
        assert_eq!(complaints("wal/src/lib.rs", "//! Head.\n"), 0);
    }

    #[test]
    fn width() {
        let line = |count: usize| format!("//! {}\n", "é".repeat(count - 4));
        assert_eq!(complaints("a.rs", &line(100)), 0);
        assert_eq!(complaints("a.rs", &line(101)), 1);
        assert_eq!(complaints("a.rs", &line(101).replace("éé", "http://")), 0);
        assert_eq!(complaints("a.md", &line(300)), 0);
        let code = |text: &str| format!("//! Head.\nlet x = {text};\n");
        assert_eq!(
            complaints("a.rs", &code(&format!("\"{}\"", "a".repeat(100)))),
            0
        );
        assert_eq!(complaints("a.rs", &code(&"a".repeat(100))), 1);
    }

    #[test]
    fn reminders() {
        for word in REMINDERS {
            assert_eq!(complaints("a.rs", &format!("//! Head.\n// {word}: x\n")), 1);
            assert_eq!(complaints("a.md", &format!("{word}\n")), 1);
        }
    }
}
