//! Puts control characters and line feeds into files, labels and responses, and checks that no
//! command and no log format passes them on.

use ringscrape_tests::command::{assert_contains, cli, run};
use ringscrape_tests::engine::Running;
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::recorder::Recorder;

use super::ringscrape;

/// Clears the screen in two ways, rings the bell and begins a line, as written in quoted YAML.
const STEERING: &str = r"\e[2J\x9b2J\a\nforged";

#[track_caller]
fn assert_is_text(output: &str) {
    assert_contains(output, "forged");
    let is_raw = |character: char| character.is_control() && character != '\n';
    assert!(
        !output.contains(is_raw) && !output.contains("\nforged"),
        "{output:?}"
    );
}

#[test]
fn commands_escape_what_they_quote_from_files() {
    let Some(_) = ringscrape() else { return };
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, text: String| std::fs::write(folder.path().join(name), text).unwrap();
    write("keys.yml", format!("\"{STEERING}\": 1\nother: 1\n"));
    let source = format!("file_sd_configs: [{{files: [\"{STEERING}.json\"]}}]");
    let group = "static_configs: [{targets: [a, a]}]";
    write(
        "job.yml",
        format!("scrape_configs: [{{job_name: \"{STEERING}\", {source}, {group}}}]"),
    );
    write("\u{1b}\nforged.yml", "[".to_owned());
    for (line, lines) in [
        ("check config keys.yml", Some(2)),
        ("check web-config keys.yml", Some(2)),
        ("check service-discovery keys.yml", Some(2)),
        ("run --config.file=keys.yml", Some(2)),
        ("wal import . --since=1h --config.file=keys.yml", Some(2)),
        ("wal send . --config.file=keys.yml", Some(2)),
        ("check config --print job.yml", None),
        ("check service-discovery job.yml", None),
        (
            "convert vmagent -promscrape.config=keys.yml -remoteWrite.url=http://r/",
            None,
        ),
        ("config-sync .", Some(1)),
    ] {
        let words = Vec::from_iter(line.split(' '));
        let output = run(cli(&words).current_dir(&folder)).text();
        assert_is_text(&output);
        assert!(
            lines.is_none_or(|count| output.lines().count() == count),
            "{output}"
        );
    }
}

#[test]
fn the_log_and_commands_escape_labels() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::start(|_| Page::text("m 1\n"));
    let receiver = Recorder::start();
    receiver.set_unavailable(true);
    let target = exporter.address().to_string();
    let url = receiver.url("w");
    let config = format!(
        "remote_write: [{{url: '{url}'}}]
scrape_configs:
- job_name: \"{STEERING}\"
  scrape_interval: 1s
  static_configs: [{{targets: ['{target}'], labels: {{\"{STEERING}\": \"{STEERING}\"}}}}]
  file_sd_configs: [{{files: ['*.json']}}]
"
    );
    for format in [
        "--log.format=human",
        "--log.format=logfmt",
        "--log.format=json",
    ] {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("\u{1b}\u{9b}\nforged.json"), "x").unwrap();
        let mut node = Running::start(engine, folder.path(), &config, &[format]).ready();
        node.process.wait_for_log("forged.json");
        if format.ends_with("human") {
            node.wait_for_metric("prometheus_remote_storage_samples_retried_total", &[], 1.0);
            let address = format!("--address=http://{}", node.address);
            let data = folder.path().join("data").display().to_string();
            for words in [
                &["explain", &address][..],
                &["explain", "--output=json", &address],
                &["cluster", "owner", &target, &address],
                &["cluster", "targets", &address],
            ] {
                assert_is_text(&run(&mut cli(words)).expect(0).text());
            }
            ringscrape_tests::wait::until_true("a scrape is on disk", super::LIMIT, || {
                run(&mut cli(&["wal", "dump", &data]))
                    .stdout
                    .contains("forged")
            });
            node.process.kill();
            for command in ["stats", "dump"] {
                assert_is_text(&run(&mut cli(&["wal", command, &data])).expect(0).text());
            }
        }
        assert_is_text(&node.process.log());
    }
}
