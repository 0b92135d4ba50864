//! Collects the results of steps and tests, and prints their durations and totals.

use std::time::{Duration, Instant};

use crate::junit::{Test, Verdict};
use crate::run::say;

/// How many entries the lists of slowest steps and tests show.
const SLOWEST: usize = 20;

/// A test or step that could not run.
#[derive(Debug)]
struct Skip {
    name: String,
    reason: String,
    /// Whether the kernel lacks or forbids what it needs.
    is_forbidden: bool,
}

/// The results of the steps and tests that have run so far.
#[derive(Debug, Default)]
pub(crate) struct Report {
    passed: usize,
    failures: Vec<String>,
    skipped: Vec<Skip>,
    notes: Vec<String>,
    /// The duration of each step.
    took: Vec<(String, Duration)>,
    tests_took: Vec<(String, Duration)>,
}

impl Report {
    /// Records the result of a step, which fails if there are any `complaints`. They are printed
    /// immediately, and the summary lists the step as failed.
    pub(crate) fn step(&mut self, name: &str, complaints: &[String]) {
        for complaint in complaints {
            say(&format!("{name}: {complaint}"));
        }
        if complaints.is_empty() {
            self.passed += 1;
            say(&format!("{name}: ok"));
        } else {
            self.failures
                .push(format!("{name} ({} problems)", complaints.len()));
        }
    }

    /// Runs a step that later ones need, and returns its value unless it has failed.
    pub(crate) fn attempt<T>(
        &mut self,
        name: &str,
        step: impl FnOnce() -> Result<T, String>,
    ) -> Option<T> {
        let result = self.timed(name, |_| step());
        self.step(name, result.as_ref().err().cloned().as_slice());
        result.ok()
    }

    /// Records the result of a test.
    pub(crate) fn test(&mut self, test: Test) {
        let name = test.name.clone();
        self.tests_took.push((test.name, test.took));
        match test.verdict {
            Verdict::Passed => self.passed += 1,
            Verdict::Failed(cause) => self.failures.push(format!("{name}: {cause}")),
            Verdict::Skipped(reason) => self.skip(&name, &reason),
            Verdict::Forbidden(reason) => self.skipped.push(Skip {
                name,
                reason,
                is_forbidden: true,
            }),
        }
    }

    /// Records a step or test that lacks a program.
    pub(crate) fn skip(&mut self, name: &str, reason: &str) {
        let name = name.to_owned();
        let reason = reason.to_owned();
        self.skipped.push(Skip {
            name,
            reason,
            is_forbidden: false,
        });
    }

    /// Makes a failure of each skip that the kernel has not caused.
    pub(crate) fn fail_skips(&mut self) {
        for Skip { name, reason, .. } in self.skipped.extract_if(.., |skip| !skip.is_forbidden) {
            self.failures
                .push(format!("{name} must run with CI=true: {reason}"));
        }
    }

    /// Adds an informational note to the summary. It does not count as a failure.
    pub(crate) fn note(&mut self, text: &str) {
        self.notes.push(text.to_owned());
    }

    /// Runs a step and records how long it took.
    pub(crate) fn timed<T>(&mut self, name: &str, step: impl FnOnce(&mut Self) -> T) -> T {
        let began = Instant::now();
        let result = step(self);
        self.took.push((name.to_owned(), began.elapsed()));
        result
    }

    /// Runs two sequences of steps at the same time.
    pub(crate) fn side_by_side(
        &mut self,
        first: impl FnOnce(&mut Self),
        second: impl FnOnce(&mut Self) + Send,
    ) {
        let mut other = Self::default();
        std::thread::scope(|scope| {
            scope.spawn(|| second(&mut other));
            first(self);
        });
        self.passed += other.passed;
        self.failures.extend(other.failures);
        self.skipped.extend(other.skipped);
        self.notes.extend(other.notes);
        self.took.extend(other.took);
        self.tests_took.extend(other.tests_took);
    }

    /// How many steps and tests failed.
    pub(crate) fn failed(&self) -> usize {
        self.failures.len()
    }

    /// Prints the summary.
    pub(crate) fn print(&self) {
        print_longest("slowest steps (may overlap)", &self.took);
        print_longest("slowest tests", &self.tests_took);
        say("");
        for note in &self.notes {
            say(&format!("note: {note}"));
        }
        for Skip { name, reason, .. } in &self.skipped {
            say(&format!("skipped: {name}: {reason}"));
        }
        for failure in &self.failures {
            say(&format!("failed: {failure}"));
        }
        say(&self.last_line());
    }

    fn last_line(&self) -> String {
        let passed = self.passed;
        let failed = self.failed();
        let skipped = self.skipped.len();
        format!("{passed} passed, {failed} failed, {skipped} skipped")
    }
}

fn print_longest(title: &str, took: &[(String, Duration)]) {
    let longest = longest(took);
    if !longest.is_empty() {
        say(&format!("\n{title}, in seconds:"));
    }
    for (name, time) in longest {
        say(&format!("{:7.1}  {name}", time.as_secs_f64()));
    }
}

/// Returns the slowest entries, slowest first. Entries under 50 ms are omitted.
fn longest(took: &[(String, Duration)]) -> Vec<&(String, Duration)> {
    let is_worth_a_line = |(_, took): &&(String, Duration)| *took >= Duration::from_millis(50);
    let mut all: Vec<_> = took.iter().filter(is_worth_a_line).collect();
    all.sort_by_key(|(_, time)| std::cmp::Reverse(*time));
    all.truncate(SLOWEST);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test(name: &str, verdict: Verdict) -> Test {
        Test {
            name: name.to_owned(),
            took: Duration::ZERO,
            verdict,
        }
    }

    #[test]
    fn steps_and_tests_are_counted_alike() {
        let mut report = Report::default();
        report.side_by_side(
            |report| {
                report.step("a", &[]);
                report.step("b", &["broken".to_owned(), "worse".to_owned()]);
            },
            |report| {
                report.test(test("c", Verdict::Passed));
                report.test(test("d", Verdict::Failed("late".to_owned())));
            },
        );
        assert_eq!(report.last_line(), "2 passed, 2 failed, 0 skipped");
        assert_eq!(report.failures, ["b (2 problems)", "d: late"]);
    }

    #[test]
    fn a_skipped_test_has_not_passed_and_fails_in_ci_unless_the_kernel_forbids_it() {
        let mut report = Report::default();
        report.test(test("a", Verdict::Skipped("no etcd".to_owned())));
        report.test(test("b", Verdict::Forbidden("no ptrace".to_owned())));
        assert_eq!(report.last_line(), "0 passed, 0 failed, 2 skipped");
        report.fail_skips();
        assert_eq!(report.last_line(), "0 passed, 1 failed, 1 skipped");
        assert_eq!(report.failures, ["a must run with CI=true: no etcd"]);
    }

    #[test]
    fn the_longest_comes_first() {
        let took = [("a", 60), ("b", 0), ("c", 70)];
        let took = took.map(|(name, ms)| (name.to_owned(), Duration::from_millis(ms)));
        let names: Vec<&str> = longest(&took).iter().map(|step| step.0.as_str()).collect();
        assert_eq!(names, ["c", "a"]);
    }
}
