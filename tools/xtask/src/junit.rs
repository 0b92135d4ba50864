//! Reads the results of tests from nextest's JUnit report.

use std::time::Duration;

use roxmltree::{Document, Node};

/// How many characters of a failure's message the closing lines show.
const CAUSE_CHARS: usize = 300;
/// What a test prints before its reason if it cannot run.
const SKIPPED: &str = "skipped: ";
/// The same, if no installation could make it run.
const FORBIDDEN: &str = "skipped by the kernel: ";

/// A test that has run.
#[derive(Debug)]
pub(crate) struct Test {
    /// Its test program and its path there.
    pub(crate) name: String,
    pub(crate) took: Duration,
    pub(crate) verdict: Verdict,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Passed,
    /// It has failed with this message.
    Failed(String),
    /// It lacks something that can be installed.
    Skipped(String),
    /// The kernel lacks or forbids what it needs.
    Forbidden(String),
}

pub(crate) fn read(xml: &str) -> Result<Vec<Test>, roxmltree::Error> {
    let document = Document::parse(xml)?;
    let cases = document.descendants();
    let cases = cases.filter(|node| node.has_tag_name("testcase"));
    Ok(cases.map(test_of).collect())
}

fn test_of(case: Node<'_, '_>) -> Test {
    let attribute = |name| case.attribute(name).unwrap_or_default();
    let program = attribute("classname").trim_start_matches("ringscrape-");
    let seconds = attribute("time").parse().unwrap_or_default();
    Test {
        name: format!("{program} {}", attribute("name")),
        took: Duration::try_from_secs_f64(seconds).unwrap_or_default(),
        verdict: verdict_of(case),
    }
}

fn verdict_of(case: Node<'_, '_>) -> Verdict {
    let children = |tags: [&'static str; 2]| {
        let children = case.children();
        children.filter(move |child| tags.contains(&child.tag_name().name()))
    };
    if let Some(failure) = children(["failure", "error"]).next() {
        let text = failure.text().or(failure.attribute("type"));
        return Verdict::Failed(first_paragraph(text.unwrap_or_default()));
    }
    let reason_after = |prefix: &str| {
        let printed = children(["system-out", "system-err"]).filter_map(|stream| stream.text());
        let mut lines = printed.flat_map(str::lines);
        lines.find_map(|line| line.strip_prefix(prefix).map(str::to_owned))
    };
    let skipped = reason_after(SKIPPED).map(Verdict::Skipped);
    let forbidden = reason_after(FORBIDDEN).map(Verdict::Forbidden);
    skipped.or(forbidden).unwrap_or(Verdict::Passed)
}

/// The start of a panic's message, as one line. CI services often show only the end of a long log.
fn first_paragraph(message: &str) -> String {
    let (_, message) = message.split_once("panicked at ").unwrap_or(("", message));
    let ends = ["stack backtrace:", "note: run with", "---"];
    let is_part = |line: &&str| !line.is_empty() && !ends.iter().any(|end| line.starts_with(end));
    let lines = Vec::from_iter(message.lines().take_while(is_part).map(str::trim));
    lines.join(" ").chars().take(CAUSE_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test_with(content: &str) -> Test {
        let xml = format!(
            "<testsuites><testsuite name='ringscrape-wal::all'>\
             <testcase name='a::b' classname='ringscrape-wal::all' time='1.250'>{content}\
             </testcase></testsuite></testsuites>"
        );
        read(&xml).unwrap().pop().unwrap()
    }

    #[test]
    fn a_test_has_its_program_and_its_time() {
        let test = test_with("<system-out>nothing was skipped: all is well</system-out>");
        assert_eq!(test.name, "wal::all a::b");
        assert_eq!(test.took, Duration::from_millis(1_250));
        assert_eq!(test.verdict, Verdict::Passed);
    }

    #[test]
    fn a_failed_test_has_its_cause() {
        let panic = "<failure type='test failure'>thread 'a::b' (7) panicked at x.rs:1:5:\n\
                     missed\n  left: 5\nstack backtrace:\n 0: f</failure>\
                     <system-err>skipped: no etcd</system-err>";
        for (content, cause) in [
            (panic, "x.rs:1:5: missed left: 5"),
            ("<failure type='test timeout'/>", "test timeout"),
            ("<error type='execution failure'/>", "execution failure"),
        ] {
            assert_eq!(test_with(content).verdict, Verdict::Failed(cause.into()));
        }
    }

    #[test]
    fn a_missing_program_counts_before_a_lack_of_the_kernel() {
        let verdict = |printed| test_with(&format!("<system-err>{printed}</system-err>")).verdict;
        assert_eq!(
            verdict("skipped by the kernel: no IPv6"),
            Verdict::Forbidden("no IPv6".into())
        );
        assert_eq!(
            verdict("skipped by the kernel: no IPv6\nskipped: no etcd"),
            Verdict::Skipped("no etcd".into())
        );
    }
}
