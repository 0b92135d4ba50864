//! Compares the output and exit codes of `check metrics` with those of promtool.

use std::io::{Seek, Write};
use std::path::Path;
use std::process::Command;

use ringscrape_tests::command::{assert_contains, run};
use ringscrape_tests::debian;
use ringscrape_tests::engine::ringscrape;

const GOOD: &str = "# HELP h_seconds A.\n# TYPE h_seconds histogram\n\
    h_seconds_bucket{le=\"+Inf\"} 1\nh_seconds_sum 1\nh_seconds_count 1\n\
    # HELP c_total B.\n# TYPE c_total counter\nc_total 1\n# TYPE empty gauge\n";
const WITH_FINDINGS: &str = "# TYPE a_counter counter\na_counter{le=\"1\",myLabel=\"x\"} 1\n\
    # TYPE b_total gauge\nb_total{quantile=\"1\"} 1\n# TYPE c_sum gauge\nc_sum 1\n\
    # TYPE d_bucket gauge\nd_bucket 1\ne:inCamel 1\nf_ms 1\ng_kilobits 1\nh_hours_total 1\n";

/// Runs `check metrics` on `body`. Returns the exit code, stdout with whitespace normalised, and
/// stderr.
fn check(program: &Path, flags: &[&str], body: &str) -> (Option<i32>, String, String) {
    let mut input = tempfile::tempfile().expect("cannot make a temporary file");
    input
        .write_all(body.as_bytes())
        .and_then(|()| input.rewind())
        .expect("cannot write a file");
    let mut command = Command::new(program);
    let output = run(command.args(["check", "metrics"]).args(flags).stdin(input));
    let table: Vec<_> = output.stdout.split_whitespace().collect();
    (output.code, table.join(" "), output.stderr)
}

#[test]
fn findings_table_and_exit_codes_are_those_of_promtool() {
    let Some(promtool) = debian::program("promtool", "prometheus") else {
        return;
    };
    let both = |flags, body| [ringscrape(), &promtool].map(|path| check(path, flags, body));
    let [ours, theirs] = both(&[], WITH_FINDINGS);
    assert_eq!(ours, theirs);
    assert_eq!(ours.0, Some(3));
    let [ours, theirs] = both(&["--extended"], GOOD);
    assert_eq!((ours.0, ours.1), (Some(0), theirs.1));
    for bad in [
        "a{ 1\n",
        "a 1",
        "a 1\n# TYPE a gauge\n",
        "# HELP a x\n# HELP a y\n",
        "# TYPE a histogram\na_bucket{le=\"x\"} 1\n",
    ] {
        let [ours, theirs] = both(&[], bad);
        assert_eq!((ours.0, theirs.0), (Some(1), Some(1)), "{bad}");
        assert_contains(&ours.2, "line ");
    }
}

#[test]
fn findings_can_be_left_out_and_openmetrics_has_its_own_suffixes() {
    let code = |flags: &[&str], body| check(ringscrape(), flags, body).0;
    assert_eq!(code(&["--lint=none", "--extended"], WITH_FINDINGS), Some(0));
    assert_eq!(code(&["--lint=none"], "a 1\n# TYPE a gauge"), Some(0));
    assert_eq!(code(&["--lint=none"], "a{ 1\n"), Some(1));
    let counter = "# HELP a A.\n# TYPE a counter\na_total 1\na_created 1\n# EOF\n";
    assert_eq!(code(&["--openmetrics"], counter), Some(0));
    let (_, _, said) = check(ringscrape(), &[], "# HELP a A.\na 1\na 2\n");
    assert_eq!(said, "a metric not unique\n");
}
