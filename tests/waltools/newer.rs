//! Tests that what a newer release has stored outlasts a run of this one, and can then be sent.

use std::fs;
use std::time::Duration;

use crc32c::{crc32c, crc32c_append};
use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::files::write_file;
use ringscrape_tests::recorder::Recorder;
use ringscrape_tests::wait;

const LIMIT: Duration = Duration::from_secs(60);
const SEGMENT: &str = "wal/shard-000/00000000000000000001.wal";
const NEWER: u8 = 9;

fn raise_headers(segment: &mut [u8]) {
    for header in segment[..128].chunks_mut(64) {
        header[8] = NEWER;
        let crc = crc32c(&header[..60]);
        header[60..].copy_from_slice(&crc.to_le_bytes());
    }
}

fn raise_records(segment: &mut [u8]) {
    let seed = crc32c_append(crc32c(&segment[24..32]), &segment[16..24]);
    let mut at = 128;
    while let Some(len) = segment[at..].first_chunk() {
        let len = 16 + u32::from_le_bytes(*len) as usize;
        let frame = &mut segment[at..at + len];
        if frame[8] == 5 {
            frame[9] = NEWER;
            frame[4..8].fill(0);
            let crc = crc32c_append(seed, frame);
            frame[4..8].copy_from_slice(&crc.to_le_bytes());
        }
        at += len.next_multiple_of(16);
    }
}

/// A stopped process with a backlog, and with the checkpoint of a rule.
fn stopped(recorder: &Recorder) -> Running {
    let exporter = crate::noisy_exporter(2);
    let config = format!(
        "global: {{scrape_interval: 500ms}}\n\
         remote_write: [{{url: '{}', queue_config: {{batch_send_deadline: 100ms}}, \
         aggregation: {{rules: [{{match: x, interval: 1s, outputs: [total]}}]}}}}]\n\
         scrape_configs: [{{job_name: one, static_configs: [{{targets: ['{}']}}]}}]\n",
        recorder.url("w"),
        exporter.address()
    );
    recorder.set_unavailable(true);
    let mut running = Running::start_temp(Engine::Ringscrape, &config, &["--shards=1"]).ready();
    write_file(running.dir().join("send.yml"), config);
    running.wait_for_metric("ringscrape_scrapes_total", &["ok"], 3.0);
    assert!(running.process.terminate(LIMIT).success());
    recorder.set_unavailable(false);
    running
}

#[test]
fn a_segment_with_a_newer_header_or_newer_records_is_kept_for_wal_send() {
    for raise in [raise_headers, raise_records] {
        let recorder = Recorder::start();
        let mut running = stopped(&recorder);
        let data = running.dir().join("data");
        let readable = fs::read(data.join(SEGMENT)).unwrap();
        let mut bytes = readable.clone();
        raise(&mut bytes);
        fs::write(data.join(SEGMENT), &bytes).unwrap();
        running.restart();
        running
            .process
            .wait_for_line(&["a newer ringscrape wrote", SEGMENT]);
        recorder.wait_for("w", 3, |sample| sample.name() == "up");
        assert!(running.process.terminate(LIMIT).success());
        assert!(recorder.values("w", "number").is_empty());
        let newer = data.join("newer");
        assert_eq!(fs::read(newer.join(SEGMENT)).unwrap(), bytes);

        // To the newer release, the file is as readable as this one.
        fs::write(newer.join(SEGMENT), readable).unwrap();
        let config = format!("--config.file={}/send.yml", running.dir().display());
        crate::wal(&["send", &config], &newer).expect(0);
        assert!(recorder.values("w", "number").len() >= 3);
    }
}

#[test]
fn newer_cursors_checkpoints_and_state_files_are_kept_and_named() {
    let recorder = Recorder::start();
    let mut running = stopped(&recorder);
    let data = running.dir().join("data");
    let files = fs::read_dir(data.join("aggregation")).unwrap();
    let mut names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
    let checkpoint = format!(
        "aggregation/{}",
        names.find(|name| name.len() == 16).unwrap()
    );
    let files = [
        ("wal/shard-000/cursors", "RSCRCUR1\x09\0\0\0"),
        (&checkpoint, "ringscrape aggregation\x09"),
        ("aggregation/rules.json", r#"{"version": 9}"#),
        ("destinations.json", r#"{"version": 9}"#),
    ];
    for (name, content) in files {
        write_file(data.join(name), content);
    }
    running.restart();
    for (name, content) in files {
        running
            .process
            .wait_for_line(&["a newer ringscrape wrote", name]);
        let is_replaced = || fs::read(data.join(name)).unwrap_or_default() != content.as_bytes();
        wait::until_true("the file is replaced", LIMIT, is_replaced);
        let kept = fs::read_to_string(data.join("newer").join(name)).unwrap();
        assert_eq!(kept, content);
    }
}
