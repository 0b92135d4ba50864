//! Runs `ringscrape load listed`, which takes a long list of targets through changes and reloads.

use ringscrape_tests::command::{cli, run};

#[test]
#[ignore = "takes minutes"]
fn a_long_list_of_targets_takes_under_700_bytes_for_each() {
    let flags = ["--targets=20000", "--targets=100000"];
    let sources = ["--source=file", "--source=kubernetes"];
    let output = run(cli(&["load", "listed"]).args(flags).args(sources)).expect(0);
    let resident_mb = |count: u32| -> u32 {
        let title = format!("| {count} in a file: first list |");
        let row = output.stdout.lines().find(|row| row.starts_with(&title));
        let cell = row.and_then(|row| row.split(" | ").nth(3));
        cell.and_then(|cell| cell.parse().ok()).expect("a size")
    };
    let added_mb = resident_mb(100_000) - resident_mb(20_000);
    assert!(added_mb < 56, "{}", output.stdout);
}

#[test]
fn targets_beyond_the_loopback_network_are_refused() {
    for ip in ["126.255.255.255", "127.255.255.0"] {
        let output = run(&mut cli(&[
            "load",
            "listed",
            "--first-ip",
            ip,
            "--program=/missing",
        ]));
        output.expect_message(1, "must lie within 127.0.0.0/8");
    }
}
