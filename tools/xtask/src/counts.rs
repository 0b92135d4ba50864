//! Parses the output of a test binary into test results and durations.

use std::time::Duration;

/// How many characters of a panic message the closing lines show.
const CAUSE_CHARS: usize = 300;

/// What a test prints before its reason if it cannot run.
const SKIPPED: &str = "skipped: ";
/// The same, if no installation could make it run.
const FORBIDDEN: &str = "skipped by the kernel: ";

/// A test or step that could not run.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Skip {
    pub(crate) name: String,
    pub(crate) reason: String,
    /// Whether the kernel lacks or forbids what it needs.
    pub(crate) is_forbidden: bool,
}

/// Test results collected from libtest's output.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) passed: usize,
    pub(crate) ignored: usize,
    pub(crate) failed: Vec<String>,
    pub(crate) skipped: Vec<Skip>,
    /// The name and duration of each test for which libtest printed a time.
    pub(crate) took: Vec<(String, Duration)>,
    /// How many failed tests of the current test binary have been identified by name in its output.
    named: usize,
    /// Tests that were reported as slow and have not ended since.
    unfinished: Vec<String>,
}

impl Counts {
    /// Parses the output of libtest with `--show-output`. Also returns it without what the tests
    /// that did not fail have printed.
    pub(crate) fn read(output: &str) -> (Self, String) {
        let (mut counts, mut rest) = (Self::default(), String::new());
        let (mut is_shown, mut test) = (false, None);
        for line in output.lines() {
            // This title comes before the tests' output, and again before the list of their names.
            if line == "successes:" {
                is_shown = !is_shown;
            } else if !is_shown {
                counts.take(line);
                rest.extend([line, "\n"]);
            } else if let Some(title) = line.strip_suffix(" stdout ----") {
                test = title.strip_prefix("---- ");
            } else if let Some(reason) = line.strip_prefix(SKIPPED).or(line.strip_prefix(FORBIDDEN))
                && let Some(name) = test.map(|name| format!("test {name}"))
                && counts
                    .skipped
                    .last()
                    .is_none_or(|last| last.name != name || last.is_forbidden)
            {
                counts.skipped.pop_if(|last| last.name == name);
                counts.skipped.push(Skip {
                    name,
                    reason: reason.to_owned(),
                    is_forbidden: line.starts_with(FORBIDDEN),
                });
            }
        }
        counts.passed = counts.passed.saturating_sub(counts.skipped.len());
        counts.add_causes(&rest);
        (counts, rest)
    }

    /// Parses the next line of libtest's output.
    pub(crate) fn take(&mut self, line: &str) {
        if let Some((name, result)) = line
            .strip_prefix("test ")
            .and_then(|line| line.rsplit_once(" ... "))
        {
            let (result, time) = result.split_once(" <").unwrap_or((result, ""));
            self.unfinished.retain(|slow| slow != name);
            if result == "FAILED" {
                self.failed.push(format!("test {name}"));
                self.named += 1;
            }
            let seconds = time.strip_suffix("s>").and_then(|time| time.parse().ok());
            let took = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
            self.took.extend(took.map(|took| (name.to_owned(), took)));
        } else if let Some(rest) = line.strip_prefix("test result: ") {
            let number = |word: &str| -> usize {
                let before = rest.split(word).next().unwrap_or_default().trim_end();
                before
                    .rsplit(' ')
                    .next()
                    .and_then(|n| n.parse().ok())
                    .unwrap_or(0)
            };
            self.passed += number("passed");
            self.ignored += number("ignored");
            // A test's own output can garble its result line, so trust the summary's failure count.
            for _ in self.named..number("failed") {
                self.failed.push("an unidentified test".to_owned());
            }
            self.named = 0;
        } else if let Some((name, _)) = line
            .strip_prefix("test ")
            .and_then(|line| line.split_once(" has been running for over "))
        {
            self.unfinished.push(name.to_owned());
        }
    }

    /// Adds the place and message of its panic in `output` to each failed test. CI services often
    /// show only the end of a long log.
    fn add_causes(&mut self, output: &str) {
        for failure in &mut self.failed {
            let name = failure.strip_prefix("test ");
            if let Some(cause) = name.and_then(|name| panic_of(name, output)) {
                *failure += &format!(": {cause}");
            }
        }
    }

    /// Marks the tests that were still running as failed. Call this after killing their binary.
    pub(crate) fn fail_unfinished(&mut self) {
        let named = |name| format!("test {name} did not end");
        self.failed.extend(self.unfinished.drain(..).map(named));
    }
}

/// The start of a test's panic message, as one line.
fn panic_of(test: &str, output: &str) -> Option<String> {
    let (_, rest) = output.split_once(&format!("thread '{test}' "))?;
    let (_, rest) = rest.split_once("panicked at ")?;
    let ends = ["stack backtrace:", "note: run with", "---"];
    let is_part = |line: &&str| !line.is_empty() && !ends.iter().any(|end| line.starts_with(end));
    let lines = Vec::from_iter(rest.lines().take_while(is_part).map(str::trim));
    Some(lines.join(" ").chars().take(CAUSE_CHARS).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_libtest_are_counted() {
        let mut counts = Counts::default();
        for line in [
            "test a::b ... ok <1.250s>",
            "test c ... FAILED <0.000s>",
            "test result: FAILED. 12 passed; 2 failed; 3 ignored; 0 measured; 0 filtered out",
            "test d ... ok",
            "test e ... FAILED",
            "test result: FAILED. 5 passed; 1 failed; 0 ignored; 0 measured; 6 filtered out",
        ] {
            counts.take(line);
        }
        assert_eq!((counts.passed, counts.ignored), (17, 3));
        let failed = ["test c", "an unidentified test", "test e"];
        assert_eq!(counts.failed, failed);
        let took = [("a::b", 1_250), ("c", 0)];
        let took = took.map(|(name, ms)| (name.to_owned(), Duration::from_millis(ms)));
        assert_eq!(counts.took, took);
    }

    #[test]
    fn failed_tests_get_their_own_panic_messages() {
        let output = "test a ... FAILED\ntest ab ... FAILED\ntest c ... FAILED\n\
            thread 'ab' (8) panicked at x.rs:2:5:\nlate\n--- last output of etcd:\nready\n\n\
            thread 'a' (7) panicked at x.rs:1:5:\nmissed\n  left: 5\nstack backtrace:\n 0: f\n";
        let mut counts = Counts::default();
        output.lines().for_each(|line| counts.take(line));
        counts.add_causes(output);
        let failed = [
            "test a: x.rs:1:5: missed left: 5",
            "test ab: x.rs:2:5: late",
            "test c",
        ];
        assert_eq!(counts.failed, failed);
    }

    #[test]
    fn tests_that_did_not_end_are_named() {
        let mut counts = Counts::default();
        counts.take("test slow has been running for over 60 seconds");
        counts.take("test a::stuck has been running for over 60 seconds");
        counts.take("test slow ... ok <61.000s>");
        counts.fail_unfinished();
        assert_eq!(counts.failed, ["test a::stuck did not end"]);
    }
}
