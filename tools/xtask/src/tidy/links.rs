//! Checks that the relative links of Markdown files lead to files and headings that exist.

use std::collections::{BTreeMap, BTreeSet};

use super::File;

/// `exists` tells whether there is a file or folder at a path, relative to the repository root.
pub(super) fn check(files: &[File], exists: impl Fn(&str) -> bool) -> Vec<String> {
    let pages = Vec::from_iter(files.iter().filter(|file| file.path.ends_with(".md")));
    let anchors_by_path: BTreeMap<&str, BTreeSet<String>> = pages
        .iter()
        .map(|page| (page.path.as_str(), anchors(&page.text)))
        .collect();
    let fault = |page: &str, link: &str| {
        let (relative, anchor) = link.split_once('#').unwrap_or((link, ""));
        let Some(path) = resolve(page, relative) else {
            return Some("it leads out of the repository".to_owned());
        };
        match anchors_by_path.get(path.as_str()) {
            Some(known) if anchor.is_empty() || known.contains(anchor) => None,
            Some(_) => Some(format!("{path} has no such heading")),
            None if exists(&path) => None,
            None => Some(format!("{path} does not exist")),
        }
    };
    let mut complaints = Vec::new();
    for page in pages {
        for (number, line) in prose(&page.text) {
            for link in relative_links(line) {
                if let Some(fault) = fault(&page.path, &link) {
                    complaints.push(format!(
                        "{}:{number}: broken link to {link}: {fault}",
                        page.path
                    ));
                }
            }
        }
    }
    complaints
}

/// The lines outside fenced and indented code blocks, with their numbers.
fn prose(text: &str) -> Vec<(usize, &str)> {
    let mut lines = Vec::new();
    let mut open_fence = None;
    let mut is_in_paragraph = false;
    for (index, line) in text.lines().enumerate() {
        let content = line.trim_start();
        if let Some(fence) = open_fence {
            if content.starts_with(fence) {
                open_fence = None;
            }
        } else if line.starts_with("    ") && !is_in_paragraph {
            continue;
        } else if content.starts_with("```") || content.starts_with("~~~") {
            let info = content.trim_start_matches(['`', '~']);
            open_fence = content.strip_suffix(info);
            is_in_paragraph = false;
        } else {
            is_in_paragraph = !content.is_empty() && !content.starts_with('#');
            lines.push((index + 1, line));
        }
    }
    lines
}

/// The destinations of a line's links, images and link definitions, except for URLs.
fn relative_links(line: &str) -> Vec<String> {
    let text = without_code_spans(line);
    let inline = text.split("](").skip(1);
    let definition = text
        .strip_prefix('[')
        .and_then(|rest| rest.split_once(']'))
        .and_then(|(_label, rest)| rest.strip_prefix(": "));
    inline
        .chain(definition)
        .filter_map(|rest| rest.split([')', ' ']).next())
        .filter(|link| !link.contains(':'))
        .map(str::to_owned)
        .collect()
}

/// A code span ends at as many backticks as began it. Backticks without such an end are text.
fn without_code_spans(line: &str) -> String {
    let mut text = String::new();
    let mut rest = line;
    while let Some(start) = rest.find('`') {
        text += &rest[..start];
        let after = rest[start..].trim_start_matches('`');
        let backticks = &rest[start..rest.len() - after.len()];
        rest = after.split_once(backticks).map_or(after, |(_, tail)| tail);
    }
    text + rest
}

/// The path from the repository root to what `page` links to. `None` if that is outside.
fn resolve(page: &str, relative: &str) -> Option<String> {
    if relative.is_empty() {
        return Some(page.to_owned());
    }
    let mut parts = Vec::new();
    if !relative.starts_with('/') {
        parts.extend(page.split('/'));
        parts.pop();
    }
    for part in relative.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop()?;
            }
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

/// The anchors of a page's headings, and those that it sets with `<a id="...">`.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for (_, line) in prose(text) {
        let ids = line.split("<a id=\"").skip(1);
        anchors.extend(ids.filter_map(|rest| Some(rest.split_once('"')?.0.to_owned())));
        if line.starts_with('#')
            && let Some(title) = line.trim_start_matches('#').strip_prefix(' ')
        {
            // GitHub numbers the repetitions of a heading.
            let first = slug(title);
            let mut anchor = first.clone();
            let mut repetition = 0;
            while !anchors.insert(anchor) {
                repetition += 1;
                anchor = format!("{first}-{repetition}");
            }
        }
    }
    anchors
}

/// The anchor that GitHub gives a heading.
fn slug(title: &str) -> String {
    let mut parts = title.trim().split("](");
    let mut text = parts.next().unwrap_or_default().to_owned();
    text.extend(parts.map(|part| part.split_once(')').map_or(part, |(_link, rest)| rest)));
    text.retain(|letter| letter.is_alphanumeric() || " -_".contains(letter));
    text.to_lowercase().replace(' ', "-")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks `text` as the page `docs/a.md`, beside a README and one picture.
    fn complaints(text: &str) -> Vec<String> {
        let readme = "# Run it\n## Run it\n<a id=\"old\"></a>\n```sh\n# comment\n```\n";
        let files = [("docs/a.md", text), ("README.md", readme)].map(|(path, text)| File {
            path: path.into(),
            text: text.into(),
        });
        check(&files, |path| ["docs", "docs/b.png"].contains(&path))
    }

    #[test]
    fn links_to_what_exists_pass() {
        let text = "# Own\n[a](#own) [`b`](../README.md#run-it) [c](/README.md#run-it-1)\n\
                    ![d](./b.png \"title\") [e](../docs/) [f](../README.md#old)\n\
                    [g](https://example.org/x.md#y) [h](mailto:ann@example.org)\n\
                    [i]: ../README.md\n";
        assert_eq!(complaints(text), [""; 0]);
    }

    #[test]
    fn each_broken_link_is_named_with_its_line() {
        assert_eq!(
            complaints("[a](b.md) [b](#run-it)\n\n[c]: ../../x\n"),
            [
                "docs/a.md:1: broken link to b.md: docs/b.md does not exist",
                "docs/a.md:1: broken link to #run-it: docs/a.md has no such heading",
                "docs/a.md:3: broken link to ../../x: it leads out of the repository",
            ]
        );
        assert_eq!(complaints("[a](../README.md#run-it-2)").len(), 1);
        assert_eq!(complaints("[a](../README.md#comment)").len(), 1);
    }

    #[test]
    fn code_has_no_links() {
        for code in [
            "```\n[a](x)\n```\n",
            "````md\n```\n[a](x)\n````\n",
            "~~~\n[a](x)\n~~~\n",
            "text\n\n    [a](x)\n    [b](x)\n\n",
            "`[a](x)` and `` ` [b](x)`` ",
        ] {
            assert_eq!(complaints(code), [""; 0]);
            assert_eq!(complaints(&format!("{code}[c](x)")).len(), 1, "{code}");
        }
        assert_eq!(complaints("- item\n    [a](x)").len(), 1);
        assert_eq!(complaints("a lone ` [a](x)").len(), 1);
    }

    #[test]
    fn slugs_are_those_of_github() {
        for (title, anchor) in [
            ("Working on a pod's volume", "working-on-a-pods-volume"),
            ("`remote_write[]`: one URL", "remote_write-one-url"),
            ("1. Größe & `--io`", "1-größe----io"),
            ("See [the map](a.md) first ", "see-the-map-first"),
        ] {
            assert_eq!(slug(title), anchor);
        }
    }
}
