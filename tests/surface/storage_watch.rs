//! Deletes or replaces the storage folder of a running process, and checks that this is reported
//! and that the backlog survives.

use std::fs;
use std::path::Path;
use std::process::Command;

use ringscrape_tests::engine::{Running, ringscrape as program};
use ringscrape_tests::exporter::Exporter;
use ringscrape_tests::files::temp_dir;
use ringscrape_tests::recorder::Recorder;
use ringscrape_tests::{net, wait};

use crate::{LIMIT, one_job, ringscrape};

const FAULTS: &str = "ringscrape_storage_faults_total";
const RESTORED: &str = "the WAL is on the disk again";

/// Deletes a directory, even if the process makes new files in it meanwhile.
fn delete(path: &Path) {
    let gone = tempfile::tempdir_in(path.parent().expect("it has one")).expect("a directory");
    fs::rename(path, gone.path().join("gone")).expect("cannot move it");
}

/// Does `harm` to the folder while it holds a backlog of two runs, and kills the process once it
/// has recovered. The next run must send every scrape, and know the stored configurations.
fn survives(cause: &str, harm: impl Fn(&Path)) {
    let Some(engine) = ringscrape() else { return };
    let dir = temp_dir();
    let exporter = Exporter::counting();
    let recorder = Recorder::start();
    recorder.set_unavailable(true);
    let config = one_job(&recorder.url("w"), exporter.address())
        + "scraping_service: {enabled: true, kvstore: {store: local}}\n";
    let flags = ["--shards=1", "--remote.flush-deadline=1s"];
    let mut running = Running::start(engine, dir.path(), &config, &flags).ready();
    let store = |running: &Running, name| running.put_config(name, "scrape_configs: []\n").status;
    assert_eq!(store(&running, "before"), 201);
    // Waits for two more scrapes, and returns how many of this run's are synced to the disk.
    let wait_for_sync = |running: &Running| {
        let more = |name, labels, count: f64| {
            running.wait_for_metric(name, labels, running.metric(name, labels) + count)
        };
        let scrapes = more("ringscrape_scrapes_total", &["result=\"ok\""], 2.0);
        more("ringscrape_wal_syncs_total", &[], 3.0);
        scrapes as usize
    };
    let mut required = wait_for_sync(&running);
    running.process.kill();
    let first_run = exporter.scrapes();
    running.restart();
    running.process.wait_for_log("WAL opened");
    wait_for_sync(&running);

    harm(&dir.path().join("data"));
    running.wait_for_metric(FAULTS, &[&format!("cause=\"{cause}\"")], 1.0);
    running.process.wait_for_line(&["ERROR", "while in use"]);
    running.process.wait_for_log(RESTORED);
    assert_eq!(store(&running, "after"), 201);
    let mut second = Running::start_on(
        engine,
        dir.path(),
        &running.config,
        net::free_address(),
        &[],
    );
    second.process.wait_for_log("locked by another");
    assert!(!second.process.wait(LIMIT).success());
    let of_second_run = wait_for_sync(&running);
    required += of_second_run;
    assert_eq!(
        running.metric("ringscrape_wal_lost_samples_total", &[]),
        0.0
    );
    running.process.kill();
    let both_runs = exporter.scrapes();

    recorder.set_unavailable(false);
    running.restart();
    // Samples are sent in order, so the backlog is complete once a new one arrives.
    recorder.wait_for("w", 1, |sample| {
        sample.name() == "x" && sample.value() > both_runs as f64
    });
    let mut arrived = recorder.values("w", "x");
    arrived.dedup();
    let count = |from, to| arrived.iter().filter(|n| (from..=to).contains(*n)).count();
    assert!(count(1, both_runs) >= required, "{required}: {arrived:?}");
    assert!(
        count(first_run + 1, both_runs) >= of_second_run,
        "{arrived:?}"
    );
    assert_eq!(
        [store(&running, "before"), store(&running, "after")],
        [200; 2]
    );
    assert_eq!(running.metric(FAULTS, &[]), 0.0);
}

#[test]
fn a_deleted_folder_is_written_anew_with_its_backlog() {
    survives("deleted", delete);
}

#[test]
fn a_folder_that_is_swapped_for_another_is_written_anew() {
    survives("replaced", |data| {
        let other = data.with_extension("other");
        let shard = other.join("wal/shard-000");
        fs::create_dir_all(&shard).unwrap();
        fs::create_dir(other.join("service")).unwrap();
        fs::write(other.join("lock"), "").unwrap();
        fs::write(other.join("wal/shards"), "7 2\n").unwrap();
        fs::write(shard.join(format!("{:020}.wal", 1)), [7; 500]).unwrap();
        let [a, b] = [data, &other]
            .map(|path| std::ffi::CString::new(path.as_os_str().as_encoded_bytes()).unwrap());
        let here = libc::AT_FDCWD;
        let swap = libc::RENAME_EXCHANGE;
        // SAFETY: both pointers are to NUL-terminated strings that outlive the call.
        let result = unsafe { libc::renameat2(here, a.as_ptr(), here, b.as_ptr(), swap) };
        assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
        let aside = data.join(format!("wal/shard-000.replaced/{:020}.wal", 1));
        wait::until_true("the other log is set aside", LIMIT, || aside.exists());
    });
}

#[test]
fn deleted_segments_are_written_anew() {
    survives("log_files", |data| {
        let entries = fs::read_dir(data.join("wal/shard-000")).unwrap();
        let paths = entries.map(|entry| entry.unwrap().path());
        let segments = paths.filter(|path| path.extension().is_some_and(|end| end == "wal"));
        for path in Vec::from_iter(segments) {
            fs::remove_file(path).unwrap();
        }
    });
}

#[test]
fn a_folder_that_cannot_be_made_again_stops_no_sending_and_fails_a_stop_that_loses_samples() {
    let Some(engine) = ringscrape() else { return };
    let dir = temp_dir();
    let exporter = Exporter::counting();
    let recorder = Recorder::start();
    let config = one_job(&recorder.url("w"), exporter.address());
    // The storage path is a link, so that a file can take its place in one step.
    let data = dir.path().join("data");
    let link = dir.path().join("link");
    fs::create_dir(dir.path().join("real")).unwrap();
    std::os::unix::fs::symlink("real", &data).unwrap();
    let flags = ["--shards=1", "--remote.flush-deadline=1s"];
    let mut running = Running::start(engine, dir.path(), &config, &flags).ready();
    recorder.wait_for("w", 1, |sample| sample.name() == "x");
    std::os::unix::fs::symlink("config.yml", &link).unwrap();
    fs::rename(link, data).unwrap();

    running
        .process
        .wait_for_log("cannot write the storage folder anew");
    running
        .process
        .wait_for_log("files of the WAL were deleted");
    wait::until_true("it is shown as unusable", LIMIT, || {
        running
            .metrics()
            .contains("\nringscrape_storage_usable 0\n")
    });
    let scrapes = exporter.scrapes() as f64;
    recorder.wait_for("w", 1, |sample| {
        sample.name() == "x" && sample.value() > scrapes
    });
    recorder.set_unavailable(true);
    exporter.wait_for_scrapes(exporter.scrapes() + 3);
    assert_eq!(running.process.terminate(LIMIT).code(), Some(1));
    running.process.wait_for_log("unsent samples are lost");
}

#[test]
fn segments_that_were_not_open_are_counted_as_lost_and_the_others_are_sent() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::counting();
    let recorder = Recorder::start();
    recorder.set_unavailable(true);
    let config = one_job(&recorder.url("w"), exporter.address());
    // With this limit four segments are kept open. Each run writes one.
    let mut command = Command::new("sh");
    command
        .args(["-c", "ulimit -n 400; exec \"$@\"", "sh"])
        .arg(program());
    command.args(["run", "--shards=1", "--remote.flush-deadline=1s"]);
    let mut running = Running::start_command(engine, command, &config).ready();
    let mut scrapes_by_run = Vec::new();
    for _ in 0..4 {
        running.wait_for_metric("ringscrape_scrapes_total", &["result=\"ok\""], 1.0);
        assert!(running.process.terminate(LIMIT).success());
        scrapes_by_run.push(exporter.scrapes());
        running.restart();
    }
    running.process.wait_for_log("WAL opened");
    let syncs = "ringscrape_wal_syncs_total";
    running.wait_for_metric(syncs, &[], running.metric(syncs, &[]) + 3.0);

    delete(&running.dir().join("data"));
    running.wait_for_metric(
        "ringscrape_wal_lost_samples_total",
        &["cause=\"deleted\""],
        1.0,
    );
    running.process.wait_for_log(RESTORED);
    let scrapes = exporter.scrapes() as f64;
    recorder.set_unavailable(false);
    recorder.wait_for("w", 1, |sample| {
        sample.name() == "x" && sample.value() > scrapes
    });
    let arrived = recorder.values("w", "x");
    for run in scrapes_by_run.windows(2) {
        let is_of_run = |number: &u64| run[0] < *number && *number <= run[1];
        assert!(arrived.iter().any(is_of_run), "{run:?}: {arrived:?}");
    }
    assert!(running.process.terminate(LIMIT).success());
}
