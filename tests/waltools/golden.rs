//! Runs each `wal` command on a generated WAL, and compares its output word for word.

use std::path::Path;

use ringscrape_tests::command::assert_contains;
use ringscrape_tests::files::{temp_dir, write_file};

use crate::fixture::{BEGIN_MS, Fixture};
use crate::{json, printed, wal};

/// 30 scrapes in 3 segments. Endpoint `first` has acknowledged 15 of the scrapes; endpoint `second`
/// has no saved position.
fn fixture() -> Fixture {
    let log = Fixture::new(30);
    log.save_cursors(&[("first", log.positions[15], log.positions[18])]);
    log
}

#[test]
fn stats_as_a_table() {
    let text = printed(&["stats"], fixture().path(), 0);
    // Leave sizes out of the comparison: they depend on the encoding of values, which these tests
    // are not about.
    let text: String = text
        .lines()
        .map(|line| {
            let mut words: Vec<&str> = line.split_ascii_whitespace().collect();
            if let Some(at) = words.iter().position(|word| *word == "KiB") {
                words[at - 1] = "N";
            }
            if let Some(at) = words.iter().position(|word| *word == "bytes") {
                words[at - 1] = "N";
            }
            words.join(" ") + "\n"
        })
        .collect();
    assert_eq!(
        text,
        "\
WAL in DIR
1 shard, 3 segments, N KiB on disk, 30 scrapes, 60 samples, N bytes a sample
from 2023-11-14T22:13:20.000Z to 2023-11-14T22:18:10.000Z

FROM SAMPLES in 1m0s each
2023-11-14T22:13:00.000Z 8 ###########################
2023-11-14T22:14:00.000Z 12 ########################################
2023-11-14T22:15:00.000Z 12 ########################################
2023-11-14T22:16:00.000Z 12 ########################################
2023-11-14T22:17:00.000Z 12 ########################################
2023-11-14T22:18:00.000Z 4 ##############

JOB INSTANCE SERIES SCRAPES SAMPLES BYTES OLDEST NEWEST
node host-0 2 15 30 N KiB 2023-11-14T22:13:20.000Z 2023-11-14T22:18:00.000Z
node host-1 2 15 30 N KiB 2023-11-14T22:13:30.000Z 2023-11-14T22:18:10.000Z

ENDPOINT UNSENT SAMPLES ON THE WAY BEHIND DONE IN OLDEST UNSENT STATE
first N KiB 30 6 2m20s - 2023-11-14T22:15:50.000Z configured
second N KiB 30 0 4m40s - 2023-11-14T22:13:30.000Z no cursor: gets all

no damage
"
    );
}

#[test]
fn stats_as_json_are_the_same_from_any_folder() {
    let log = fixture();
    let stats = json(&["stats"], log.path(), 0);
    assert_eq!(stats["samples"], 60);
    assert_eq!(stats["segments"], 3);
    assert_eq!(stats["in_use_by"], serde_json::Value::Null);
    assert_eq!(stats["by_time"]["slot_seconds"], 60);
    assert_eq!(stats["by_time"]["slots"][1]["samples"], 12);
    assert_eq!(stats["targets"][1]["instance"], "host-1");
    assert_eq!(stats["targets"][1]["series"], 2);
    let first = &stats["endpoints"][0];
    assert_eq!(first["endpoint"], "first");
    assert_eq!(first["unsent"]["samples"], 30);
    assert_eq!(first["unsent"]["oldest"], "2023-11-14T22:15:50.000Z");
    assert_eq!(first["unacknowledged_samples"], 6);
    assert_eq!(first["behind_seconds"], 140.0);
    let low_water = log.positions[15];
    let low_water = format!("{}:{}", low_water.segment, low_water.offset);
    assert_eq!(first["cursors"][0]["low_water"], low_water);
    for folder in ["wal", "wal/shard-000"] {
        let there = json(&["stats"], &log.path().join(folder), 0);
        assert_eq!(there["endpoints"], stats["endpoints"], "{folder}");
    }
}

#[test]
fn verify_locates_and_explains_damage() {
    let log = fixture();
    let text = printed(&["verify"], log.path(), 0);
    assert_contains(&text, "30 scrapes, 60 samples read\nno damage\n");

    let record = log.positions[12];
    log.damage(record.segment, record.offset + 20);
    let report = json(&["verify"], log.path(), 1);
    assert_eq!(report["sound"], false);
    let place = &report["damage"][0];
    assert_eq!(place["from"], record.offset);
    assert_eq!(place["kind"], "checksum");
    let file = place["file"].as_str().expect("a path");
    assert_eq!(file, "DIR/wal/shard-000/00000000000000000002.wal");
    let text = printed(&["verify"], log.path(), 1);
    assert!(!text.contains("bug"), "{text}");
    assert_contains(&text, "checksum: the data here is lost");
    assert_contains(&text, "29 scrapes");
    // `wal verify` is read-only: it moves no damaged file to the quarantine directory.
    assert!(!log.path().join("wal/shard-000/quarantine").exists());
}

#[test]
fn verify_tells_kinds_of_damage_apart() {
    let log = fixture();
    write_file(log.segment(1), [7; 999]);
    let bytes = std::fs::read(log.segment(3)).expect("a segment");
    let last = log.positions[29].offset as usize;
    write_file(log.segment(3), &bytes[..last + 7]);
    write_file(log.path().join("wal/shard-000/cursors"), [9; 100]);
    let report = json(&["verify"], log.path(), 1);
    let kinds: Vec<_> = (0..2)
        .map(|at| report["damage"][at]["kind"].clone())
        .collect();
    assert_eq!(kinds, ["header", "torn tail"]);
    assert_eq!(report["damaged_cursors"].as_array().map(Vec::len), Some(1));
    assert_eq!(report["records"], 19);
}

#[test]
fn a_path_without_a_log_is_refused() {
    let dir = temp_dir();
    for path in [dir.path(), Path::new("/nonexistent/data")] {
        for command in ["stats", "verify", "dump"] {
            let output = wal(&[command], path).expect_message(3, &path.to_string_lossy());
            assert_contains(&output.stderr, "give the folder of --storage.path");
        }
    }
}

#[test]
fn dump_prints_what_was_asked_for() {
    let log = fixture();
    let dump = |more: &[&str]| printed(&[&["dump"], more].concat(), log.path(), 0);
    assert_eq!(
        dump(&["--name=load", "--instance=host-1", "--limit=2"]),
        "load{instance=\"host-1\",job=\"node\"} 1.5 2023-11-14T22:13:30.000Z\n\
         load{instance=\"host-1\",job=\"node\"} 3.5 2023-11-14T22:13:50.000Z\n"
    );
    assert_eq!(dump(&[]).lines().count(), 60);
    assert_eq!(dump(&["--job=other"]), "");
    assert_eq!(dump(&["--label=instance=host-0"]).lines().count(), 30);
    let since = format!("--since={}", BEGIN_MS / 1_000 + 100);
    let until = format!("--until={}", BEGIN_MS / 1_000 + 120);
    assert_eq!(
        dump(&[&since, &until]),
        "up{instance=\"host-0\",job=\"node\"} 1 2023-11-14T22:15:00.000Z\n\
         load{instance=\"host-0\",job=\"node\"} 10.5 2023-11-14T22:15:00.000Z\n\
         up{instance=\"host-1\",job=\"node\"} 1 2023-11-14T22:15:10.000Z\n\
         load{instance=\"host-1\",job=\"node\"} 11.5 2023-11-14T22:15:10.000Z\n"
    );
    let lines = dump(&["--output=json", "--limit=1"]);
    let sample: serde_json::Value = serde_json::from_str(lines.trim()).expect("JSON");
    assert_eq!(sample["labels"]["__name__"], "up");
    assert_eq!(sample["value"], "1");
    assert_eq!(sample["timestamp_ms"], BEGIN_MS);
    assert_eq!(sample["shard"], "shard-000");
}

#[test]
fn cut_says_first_what_it_removes_and_then_does() {
    let log = fixture();
    // This time falls within the second segment.
    let before = format!("--before={}", BEGIN_MS / 1_000 + 170);
    let plan = json(&["cut", &before], log.path(), 1);
    assert_eq!(plan["done"], false);
    assert_eq!(plan["removed"]["samples"], 34);
    assert_eq!(plan["files"].as_array().map(Vec::len), Some(1));
    assert_eq!(plan["lost"][0]["samples"], 4);
    assert_eq!(plan["lost"][1]["endpoint"], "second");
    assert_eq!(plan["lost"][1]["samples"], 16);
    assert!(log.segment(1).exists());
    let text = printed(&["cut", &before], log.path(), 1);
    assert!(
        text.ends_with("nothing was changed: add --yes to do it\n"),
        "{text}"
    );

    let text = printed(&["cut", &before, "--yes"], log.path(), 0);
    assert_contains(&text, "removed 1 segment,");
    assert!(!log.segment(1).exists() && log.segment(2).exists());
    let stats = json(&["stats"], log.path(), 0);
    assert_eq!(stats["samples"], 40);
    // Record 17 is the first one at or after the `--before` time.
    assert_eq!(stats["endpoints"][0]["unsent"]["samples"], 26);
    assert_eq!(stats["endpoints"][1]["unsent"]["samples"], 14);
    assert_eq!(
        stats["endpoints"][0]["unsent"]["oldest"],
        "2023-11-14T22:16:10.000Z"
    );
}

#[test]
fn cut_takes_damage_or_one_segment() {
    let log = fixture();
    let bytes = std::fs::read(log.segment(3)).expect("a segment");
    let last = log.positions[29].offset as usize;
    write_file(log.segment(3), &bytes[..last + 7]);
    write_file(log.segment(1), [7; 999]);
    log.damage(2, log.positions[12].offset + 20);
    let done = json(&["cut", "--damaged", "--yes"], log.path(), 0);
    assert_eq!(done["damage_removed"].as_array().map(Vec::len), Some(2));
    assert_eq!(done["damage_left"][0]["kind"], "checksum");
    let quarantine = log.path().join("wal/shard-000/quarantine");
    assert!(quarantine.join("00000000000000000001.wal").exists());
    let report = json(&["verify"], log.path(), 1);
    assert_eq!(report["damage"].as_array().map(Vec::len), Some(1));

    let text = printed(
        &["cut", "--segment=shard-000/2", "--keep", "--yes"],
        log.path(),
        0,
    );
    assert_contains(&text, "9 scrapes, 18 samples");
    assert!(quarantine.join("00000000000000000002.wal").exists());
    assert_eq!(json(&["verify"], log.path(), 0)["records"], 9);
    for (segment, said) in [("shard-009/1", "no shard"), ("shard-000/77", "00077.wal")] {
        let output = wal(&["cut", &format!("--segment={segment}")], log.path());
        assert_contains(&output.stderr, said);
    }
}

#[test]
fn a_cut_is_refused_without_a_part_or_below_the_storage_path() {
    let log = fixture();
    wal(&["cut", "--yes"], log.path()).expect(2);
    let shard = log.path().join("wal/shard-000");
    wal(&["cut", "--damaged", "--yes"], &shard).expect_message(3, "--storage.path");
}

#[test]
fn the_log_of_a_former_number_of_shards_counts() {
    let log = fixture();
    let wal = log.path().join("wal");
    std::fs::create_dir(wal.join("former-000001")).expect("a folder");
    std::fs::rename(wal.join("shard-000"), wal.join("former-000001/shard-001")).expect("moved");
    std::fs::create_dir(wal.join("shard-000")).expect("a folder");
    let stats = json(&["stats"], log.path(), 0);
    assert_eq!(stats["shards"][0]["shard"], "former-000001/shard-001");
    assert_eq!(stats["shards"][1]["shard"], "shard-000");
    assert_eq!(stats["endpoints"][0]["unsent"]["samples"], 30);
    assert_eq!(json(&["verify"], log.path(), 0)["records"], 30);
    let arguments = ["cut", "--segment=former-000001/shard-001/1", "--yes"];
    assert_eq!(json(&arguments, log.path(), 0)["removed"]["records"], 10);
}
