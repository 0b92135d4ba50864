//! Runs commands and flags as users type them, and checks their output and effect.

use ringscrape_tests::command::{Output, assert_contains, cli, run};
use ringscrape_tests::engine::Running;
use ringscrape_tests::exporter::Exporter;
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::recorder::Recorder;
use tempfile::TempDir;

use crate::{LIMIT, one_job, ringscrape};

/// Runs `ringscrape check` in a directory.
fn check(dir: &TempDir, line: &str) -> Output {
    run(cli(&["check"]).args(line.split(' ')).current_dir(dir))
}

fn write(dir: &TempDir, name: &str, text: &str) {
    write_file(dir.path().join(name), text);
}

const JOB: &str = "scrape_configs:\n- job_name: a\n  scrape_interval: 10m\n  \
                   file_sd_configs: [{files: [t.yml]}]\n  \
                   relabel_configs: [{source_labels: [__address__], regex: 'b:1', action: drop}]\n";

#[test]
fn check_config_reports_errors_and_lint_findings() {
    let dir = temp_dir();
    write(&dir, "good.yml", JOB);
    write(&dir, "t.yml", "- targets: ['a:1', 'b:1']\n");
    write(&dir, "bad.yml", "nothing: 1\n");
    check(&dir, "config good.yml").expect(0);
    let both = check(&dir, "config good.yml bad.yml").expect_message(1, "bad.yml:1:1");
    assert_contains(&both.stderr, "ok: good.yml");
    check(&dir, "config --lint=all --lint-fatal good.yml")
        .expect_message(3, "is scraped every 10m");
    // A broken target file must not fail the check, which may gate the start of a service.
    write(&dir, "t.yml", "- targets: [");
    check(&dir, "config good.yml").expect_message(0, "t.yml: ");
    check(&dir, "config --lint-fatal good.yml").expect(3);
}

#[test]
fn the_version_names_the_commit() {
    let printed = run(&mut cli(&["--version"])).expect(0).stdout;
    let commit = printed
        .strip_prefix(concat!("ringscrape ", env!("CARGO_PKG_VERSION"), " ("))
        .expect(&printed);
    let commit = commit.strip_suffix(")\n").expect(&printed);
    let mut git = std::process::Command::new("git");
    match git.args(["rev-parse", "--verify", "HEAD"]).output() {
        Ok(head) if head.status.success() => {
            assert!(commit.len() >= 7 && commit.bytes().all(|byte| byte.is_ascii_hexdigit()));
        }
        _ => assert_eq!(
            commit,
            option_env!("RINGSCRAPE_COMMIT").unwrap_or("unknown")
        ),
    }
}

#[test]
fn bash_completes_flags_and_man_pages_describe_them() {
    let dir = temp_dir();
    let script = run(&mut cli(&["generate", "completions", "bash"])).expect(0);
    let typed = "COMP_WORDS=(ringscrape run --wal.s); COMP_CWORD=2\n\
                 _ringscrape ringscrape --wal.s run; echo ${COMPREPLY[@]}";
    write(&dir, "complete.sh", &format!("{}\n{typed}", script.stdout));
    let mut bash = std::process::Command::new("bash");
    let completed = run(bash.arg(dir.path().join("complete.sh"))).expect(0);
    assert_eq!(completed.stdout, "--wal.sync\n");

    run(cli(&["generate", "man", "man1"]).current_dir(&dir)).expect(0);
    let page = std::fs::read_to_string(dir.path().join("man1/ringscrape-run.1"));
    assert_contains(&page.expect("a page for `run`"), "wal.sync");
    let onto_a_file = run(cli(&["generate", "man", "complete.sh"]).current_dir(&dir));
    onto_a_file.expect_message(1, "cannot write to complete.sh");
}

#[test]
fn a_printed_configuration_hides_the_secrets_of_discovery() {
    let dir = temp_dir();
    let config = serde_json::json!({"scrape_configs": [{"job_name": "a", "ovhcloud_sd_configs": [
        {"service": "vps", "application_key": "a", "application_secret": "hush",
            "consumer_key": "hush"}]}]});
    write(&dir, "c.yml", &config.to_string());
    let out = check(&dir, "config --print c.yml").stdout;
    assert_contains(&out, "consumer_key");
    assert!(!out.contains("hush"), "{out}");
}

#[test]
fn check_service_discovery_shows_targets_and_what_was_dropped() {
    let dir = temp_dir();
    write(&dir, "c.yml", JOB);
    write(&dir, "t.yml", "- targets: ['a:1', 'b:1']\n");
    let out = check(&dir, "service-discovery c.yml a").expect(0).stdout;
    let list: serde_json::Value = serde_json::from_str(&out).expect("it is JSON");
    assert_eq!(list[0]["labels"]["instance"], "a:1");
    assert_eq!(list[1]["discoveredLabels"]["__address__"], "b:1");
    assert_eq!(list[1]["labels"], serde_json::json!({}));
    let cause = serde_json::json!({"rule": 1, "action": "drop", "sourceLabels": ["__address__"],
        "value": "b:1", "regex": "b:1"});
    assert_eq!(list[1]["droppedBy"], cause);
    write(
        &dir,
        "all.yml",
        &format!("{JOB}- {{job_name: b, file_sd_configs: [{{files: [c.yml]}}]}}\n"),
    );
    let all = check(&dir, "service-discovery all.yml").expect(1);
    assert_eq!(all.stdout, out);
    assert_contains(&all.stderr, "file_sd_configs (c.yml) of job b: ");
    check(&dir, "service-discovery c.yml b").expect_message(1, "no job \"b\"; its jobs are: a");
}

#[test]
fn a_changed_configuration_is_taken_up_by_itself() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::counting();
    let recorder = Recorder::start();
    let dir = temp_dir();
    let config = one_job(&recorder.url("w"), exporter.address());
    let flags = [
        "--config.auto-reload",
        "--config.auto-reload-interval=100ms",
        "--agent",
    ];
    let mut running = Running::start(engine, dir.path(), &config, &flags).ready();
    let address = running.address;
    for what in ["healthy", "ready"] {
        check(&dir, &format!("{what} --url=http://{address}")).expect(0);
    }
    let other = config.replace("job_name: one", "job_name: two");
    write_file(&running.config, other);
    recorder.wait_for("w", 1, |sample| sample.label("job") == Some("two"));
    running.process.wait_for_log("--agent has no effect here");
    assert!(running.process.terminate(LIMIT).success());
    check(&dir, &format!("ready --url=http://{address}")).expect(1);
}

#[test]
fn strict_mode_refuses_server_settings() {
    let Some(engine) = ringscrape() else { return };
    let dir = temp_dir();
    let config = "rule_files: [a.yml]\n";
    let mut running = Running::start(engine, dir.path(), config, &["--config.strict"]);
    assert!(!running.process.wait(LIMIT).success());
    let log = running.process.wait_for_log("rules are not evaluated");
    assert_contains(&log, "--config.strict");
    let mut running = Running::start(engine, dir.path(), "", &["--storage.tsdb.path=x"]);
    assert_eq!(running.process.wait(LIMIT).code(), Some(2));
    assert_contains(&running.process.log(), "--storage.path");
}
