//! Checks that the version is a new one, and that the manual names releases by their versions.

use super::File;

/// The only page that may name the commit of a release.
const TABLE: &str = "engine/docs/compatibility.md";

pub(super) fn check<'a>(
    version: &str,
    commits: impl Iterator<Item = &'a str>,
    files: &[File],
) -> Vec<String> {
    let table = files.iter().filter(|file| file.path == TABLE);
    let rows = Vec::from_iter(table.flat_map(|file| file.text.lines()));
    let mut complaints = Vec::new();
    for commit in commits {
        match rows
            .iter()
            .find(|row| row.starts_with('|') && row.contains(commit))
        {
            None => complaints.push(format!("{TABLE}: add the release {commit} to the table")),
            Some(row) if row.split_whitespace().any(|word| word == version) => {
                complaints.push(format!(
                    "Cargo.toml: raise the version, since {commit} is {version}"
                ));
            }
            Some(_) => {}
        }
        let pages = files
            .iter()
            .filter(|file| file.path.ends_with(".md") && file.path != TABLE);
        for page in pages.filter(|page| page.text.contains(commit)) {
            complaints.push(format!("{}: name {commit} by its version", page.path));
        }
    }
    complaints
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_released_version_and_a_commit_on_another_page_are_refused() {
        let complaints = |version, commit, page: &str| {
            let files = [(TABLE, "| late 0.1.1 | `abc1234` |"), ("README.md", page)];
            let files = files.map(|(path, text)| File {
                path: path.into(),
                text: text.into(),
            });
            check(version, [commit].into_iter(), &files).join("\n")
        };
        assert_eq!(complaints("0.2.0", "abc1234", ""), "");
        assert!(complaints("0.1.1", "abc1234", "").contains("raise the version"));
        assert!(complaints("0.2.0", "abc1234", "since abc1234").starts_with("README.md"));
        assert!(complaints("0.2.0", "def5678", "").contains("add the release"));
    }
}
