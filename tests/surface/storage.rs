//! Runs the engine on a full disk or a locked directory, and checks that it reports this and loses
//! nothing silently.

use std::ffi::CString;
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use ringscrape_tests::command::{assert_contains, cli, run};
use ringscrape_tests::engine::Running;
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::recorder::{Recorder, Sample};
use ringscrape_tests::{net, wait};

use crate::{LIMIT, one_job, ringscrape, subject};

/// A memory file system of a fixed size; unmounted when dropped.
pub(crate) struct SmallDisk(PathBuf);

impl SmallDisk {
    /// `None`, with the reason printed, where mounting is not permitted.
    pub(crate) fn mount(at: &Path, bytes: u64) -> Option<Self> {
        std::fs::create_dir_all(at).expect("cannot make a directory");
        let target = CString::new(at.as_os_str().as_bytes()).expect("a path without NUL");
        let size = CString::new(format!("size={bytes}")).expect("no NUL");
        // SAFETY: all pointers are to NUL-terminated strings that outlive the call.
        let result = unsafe {
            libc::mount(
                c"tmpfs".as_ptr(),
                target.as_ptr(),
                c"tmpfs".as_ptr(),
                0,
                size.as_ptr().cast(),
            )
        };
        if result == 0 {
            return Some(Self(at.to_owned()));
        }
        let error = std::io::Error::last_os_error();
        eprintln!("skipped by the kernel: cannot mount a small file system: {error}");
        None
    }

    /// Fills all space with one file.
    pub(crate) fn fill(&self) -> PathBuf {
        let path = self.0.join("filler");
        let mut file = std::fs::File::create(&path).expect("cannot create a file");
        let piece = [0; 4096];
        while file.write_all(&piece).is_ok() {}
        while file.write_all(&piece[..1]).is_ok() {}
        path
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let target = CString::new(self.0.as_os_str().as_bytes()).expect("BUG: mounted by it");
        // SAFETY: the pointer is to a NUL-terminated string that outlives the call.
        unsafe { libc::umount2(target.as_ptr(), libc::MNT_DETACH) };
    }
}

#[test]
fn a_full_disk_stops_neither_scraping_nor_sending_and_heals() {
    let Some(engine) = ringscrape() else { return };
    let dir = temp_dir();
    let Some(disk) = SmallDisk::mount(&dir.path().join("data"), 64 << 20) else {
        return;
    };
    let exporter = Exporter::start(|scrape| {
        let mut page = String::new();
        for series in 0..500 {
            let value = scrape.number * 1_000_003 + series;
            page.push_str(&format!("x{{series=\"{series}\"}} {value}.{value}\n"));
        }
        Page::text(page)
    });
    let recorder = Recorder::start();
    let config = one_job(&recorder.url("w"), exporter.address());
    let mut running = Running::start(engine, dir.path(), &config, &[]).ready();
    let is_up = |s: &Sample| s.name() == "up" && s.value() == 1.0;
    let wait_for_more =
        |more: usize| recorder.wait_for("w", recorder.count("w", is_up) + more, is_up);
    wait_for_more(2);
    let filler = disk.fill();
    wait_for_more(8);
    std::fs::remove_file(filler).expect("cannot remove the filler");
    wait_for_more(3);

    wait::until_true("the full disk is logged", LIMIT, || {
        running.process.log().to_lowercase().contains("no space")
    });
    running.wait_for_metric_like(&["wal|log|disk", "fail|error|full|not_durable|refused"]);
    assert_eq!(recorder.violations(), Vec::<String>::new());
    assert!(running.process.terminate(LIMIT).success());
}

/// While the receiver is down and the disk is full, new samples are held only in memory. Once space
/// is freed they must be written, so that they survive a kill.
#[test]
fn what_a_full_disk_did_not_take_is_written_when_space_returns() {
    let Some(engine) = subject() else { return };
    let dir = temp_dir();
    let Some(disk) = SmallDisk::mount(&dir.path().join("data"), 64 << 20) else {
        return;
    };
    let exporter = Exporter::start(|scrape| {
        let mut page = String::new();
        for series in 0..500 {
            let value = scrape.number * 1_000_003 + series;
            page.push_str(&format!("x{{series=\"{series}\"}} {value}\n"));
        }
        Page::text(page)
    });
    let recorder = Recorder::start();
    let config = one_job(&recorder.url("w"), exporter.address());
    let mut running = Running::start(engine, dir.path(), &config, &[]).ready();
    recorder.wait_for("w", 1, |sample| sample.name() == "x");
    recorder.set_unavailable(true);
    let filler = disk.fill();
    running.wait_for_metric("ringscrape_wal_not_durable_records_total", &[], 5.0);
    running.wait_for_metric("ringscrape_remote_storage_left_samples", &[], 2_500.0);
    let address = format!("--address={}", running.address);
    let check = || run(&mut cli(&["cluster", "status", "--check", &address]));
    let failed = || Some(check()).filter(|output| output.text().contains("has a full disk"));
    wait::until_some("the check names the disk", LIMIT, failed).expect(1);
    std::fs::remove_file(filler).expect("cannot remove the filler");
    // All unsent records are rewritten in one step.
    running.wait_for_metric("ringscrape_wal_rewritten_records_total", &[], 1.0);
    let required = exporter.scrapes();
    // Four more scrapes leave enough time for the rewritten records to be synced.
    exporter.wait_for_scrapes(required + 4);
    running.process.kill();
    recorder.set_unavailable(false);

    running.restart();
    let missing = || -> Vec<u64> {
        let arrived = recorder.values("w", "x");
        let is_missing = |number: &u64| !arrived.contains(&(number * 1_000_003));
        (1..=required).filter(is_missing).collect()
    };
    let state = || format!("missing: {:?}", missing());
    wait::until("all scrapes arrive", LIMIT, state, || {
        missing().is_empty().then_some(())
    });
    assert_eq!(recorder.violations(), Vec::<String>::new());
    assert!(running.process.terminate(LIMIT).success());
}

#[test]
fn a_stop_that_loses_samples_to_a_full_disk_fails() {
    let Some(engine) = ringscrape() else { return };
    let dir = temp_dir();
    let Some(disk) = SmallDisk::mount(&dir.path().join("data"), 8 << 20) else {
        return;
    };
    let exporter = Exporter::start(|scrape| {
        let line = |series| format!("x{{series=\"{series}\"}} 0.{}7\n", scrape.number * series);
        Page::text(String::from_iter((0..500).map(line)))
    });
    let recorder = Recorder::start();
    recorder.set_unavailable(true);
    let config = one_job(&recorder.url("w"), exporter.address());
    let flags = ["--shards=1", "--remote.flush-deadline=1s"];
    let mut running = Running::start(engine, dir.path(), &config, &flags).ready();
    disk.fill();
    running.wait_for_metric("ringscrape_wal_not_durable_records_total", &[], 2.0);
    assert_eq!(running.process.terminate(LIMIT).code(), Some(1));
    running.process.wait_for_log("unsent samples are lost");
}

#[test]
fn a_folder_that_turns_read_only_is_reported() {
    let Some(engine) = ringscrape() else { return };
    let dir = temp_dir();
    let Some(disk) = SmallDisk::mount(&dir.path().join("data"), 8 << 20) else {
        return;
    };
    let running = Running::start(engine, dir.path(), "global: {}\n", &["--shards=1"]).ready();
    // A file system with open files cannot be made read-only, but a mount on top of it can.
    let path = CString::new(disk.0.as_os_str().as_bytes()).unwrap();
    let bind = |flags| {
        let path = path.as_ptr();
        let none = std::ptr::null();
        // SAFETY: the path is a NUL-terminated string that outlives the call; the rest may be null.
        let result = unsafe { libc::mount(path, path, none, libc::MS_BIND | flags, none.cast()) };
        assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
    };
    bind(0);
    let on_top = SmallDisk(disk.0.clone());
    bind(libc::MS_REMOUNT | libc::MS_RDONLY);
    running
        .process
        .wait_for_line(&["ERROR", "turned read-only"]);
    let faults = "ringscrape_storage_faults_total";
    running.wait_for_metric(faults, &["cause=\"read_only\""], 1.0);
    drop(on_top);
    running.process.wait_for_log("writable again");
    running.wait_for_metric("ringscrape_storage_usable", &[], 1.0);
}

#[test]
fn a_storage_path_is_held_by_one_process() {
    // The Prometheus agent also reports the lock but does not exit, so test only ringscrape.
    let Some(engine) = ringscrape() else { return };
    let dir = temp_dir();
    let recorder = Recorder::start();
    let config = one_job(&recorder.url("w"), net::free_address());
    let mut first = Running::start(engine, dir.path(), &config, &[]).ready();
    let file = first.config.clone();
    let mut second = Running::start_on(engine, dir.path(), &file, net::free_address(), &[]);
    assert!(
        !second.process.wait(LIMIT).success(),
        "a second process took the same path"
    );
    let log = second.process.log();
    let path = dir.path().join("data");
    assert_contains(&log, "locked by another");
    assert_contains(&log, &path.to_string_lossy());
    assert!(first.process.is_alive());
    first.process.kill();
    // The lock is released when its process dies, even by SIGKILL.
    second.restart();
    assert!(second.process.terminate(LIMIT).success());
}

#[test]
fn a_storage_path_that_cannot_be_written_is_named() {
    let Some(engine) = subject() else { return };
    let dir = temp_dir();
    write_file(
        dir.path().join("data"),
        "a file, where a directory should be",
    );
    let mut running = Running::start(engine, dir.path(), "global: {}\n", &[]);
    assert!(!running.process.wait(LIMIT).success());
    let log = running.process.log();
    let path = dir.path().join("data");
    assert_contains(&log, &path.to_string_lossy());
}

#[test]
fn a_start_names_a_damaged_state_file() {
    let Some(engine) = ringscrape() else { return };
    let dir = temp_dir();
    std::fs::create_dir(dir.path().join("data")).unwrap();
    write_file(dir.path().join("data/endpoints.json"), "{");
    let running = Running::start(engine, dir.path(), "scrape_configs: []", &[]).ready();
    running
        .process
        .wait_for_line(&["cannot read", "endpoints.json"]);
}
