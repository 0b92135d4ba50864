//! Tests that a deleted or replaced storage folder is noticed and written anew.

use super::*;

const KEPT: [&str; 5] = [
    "incarnation",
    "service/local",
    "wal/shards",
    "wal/former-000001/shard-000/cursors",
    "adopted/01/wal/shard-000/cursors",
];

fn write(folder: &Path, name: &str, text: &str) {
    let path = folder.join(name);
    fs::create_dir_all(path.parent().expect("it has one")).expect("a directory");
    fs::write(path, text).expect("a file");
}

fn watched(path: &Path) -> Arc<WatchedFolder> {
    let folder = WatchedFolder::new(Storage::lock(path).expect("it is free"));
    folder.set_open_files_max(4);
    for name in KEPT
        .into_iter()
        .chain(["had-peers", "wal/shard-000/cursors"])
    {
        write(path, name, name);
    }
    folder.claim().expect("it is intact");
    folder
}

#[test]
fn hidden_files_and_what_was_set_aside_are_not_kept_open() {
    let dir = tempfile::tempdir().unwrap();
    for name in [
        ".nfs01",
        "service/.nfs02",
        "service/a.2.replaced",
        "service/a",
    ] {
        write(dir.path(), name, "");
    }
    assert_eq!(list(dir.path(), 9).0, [dir.path().join("service/a")]);
}

#[test]
fn a_deleted_folder_gets_its_lock_and_files_back() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("data");
    let folder = watched(&path);
    // The process deletes one file by itself; another goes first when the folder is deleted.
    fs::remove_file(path.join("had-peers")).unwrap();
    folder.claim().unwrap();
    fs::remove_file(path.join("incarnation")).unwrap();
    folder.claim().unwrap();
    assert_eq!(folder.times_deleted.load(Relaxed), 0);
    fs::remove_dir_all(&path).unwrap();
    folder.claim().unwrap();
    for name in KEPT {
        assert_eq!(fs::read_to_string(path.join(name)).unwrap(), name);
    }
    assert!(!path.join("had-peers").exists() && !path.join("wal/shard-000").exists());
    assert!(Storage::lock(&path).is_err());
    for part in ["wal", "service"] {
        fs::remove_dir_all(path.join(part)).unwrap();
        folder.claim().unwrap();
        assert!(KEPT.iter().all(|name| path.join(name).exists()), "{part}");
    }
    assert_eq!(folder.times_deleted.load(Relaxed), 3);
}

#[test]
fn after_a_quiet_time_the_next_check_notices_a_new_file_and_a_deletion() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("data");
    let folder = watched(&path);
    let mut seen = CheckHistory::default();
    let mut check_after = |change: &dyn Fn()| {
        while seen.unchanged_checks <= THOROUGH_AFTER_CHANGE {
            folder.check_if_changed(&mut seen);
        }
        // The times of files advance in ticks.
        std::thread::sleep(Duration::from_millis(20));
        change();
        folder.check_if_changed(&mut seen);
    };
    let new = "adopted/01/wal/shard-000/new-file";
    check_after(&|| write(&path, new, new));
    assert!(
        folder
            .handles
            .lock()
            .unwrap()
            .files
            .contains_key(&path.join(new))
    );
    for (before, name) in (0..).zip(["lock", "wal/shards", "service", ""]) {
        let gone = path.join(name);
        check_after(&|| {
            fs::remove_file(&gone)
                .or_else(|_| fs::remove_dir_all(&gone))
                .unwrap()
        });
        assert_eq!(folder.times_deleted.load(Relaxed), before + 1, "{name}");
        assert!(gone.exists() && path.join(new).exists(), "{name}");
    }
}

#[test]
fn the_shards_learn_of_a_file_that_is_deleted_from_a_wal() {
    let dir = tempfile::tempdir().unwrap();
    let folder = watched(dir.path());
    let mut seen = CheckHistory::default();
    let mut changes_after = |checks| {
        (0..checks).for_each(|_| folder.check_if_changed(&mut seen));
        folder.changes()
    };
    let before = changes_after(5);
    assert_eq!(changes_after(5), before);
    fs::remove_file(dir.path().join("wal/shard-000/cursors")).unwrap();
    assert_eq!(changes_after(1), before + 1);
}

#[test]
fn checks_stay_thorough_if_other_files_hide_the_wals() {
    let dir = tempfile::tempdir().unwrap();
    let folder = watched(dir.path());
    let mut seen = CheckHistory::default();
    (0..20).for_each(|number| write(dir.path(), &format!("stray-{number}"), ""));
    (0..10).for_each(|_| folder.check_if_changed(&mut seen));
    assert_eq!(folder.changes(), 10);
}

#[test]
fn checks_stay_thorough_while_a_directory_cannot_be_read() {
    let dir = tempfile::tempdir().unwrap();
    let folder = watched(dir.path());
    let mut seen = CheckHistory::default();
    fs::remove_dir_all(dir.path().join("adopted")).unwrap();
    std::os::unix::fs::symlink("adopted", dir.path().join("adopted")).unwrap();
    (0..10).for_each(|_| folder.check_if_changed(&mut seen));
    assert_eq!(seen.unchanged_checks, 0);
}

#[test]
fn a_folder_that_another_process_has_locked_is_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("data");
    let folder = watched(&path);
    fs::rename(&path, dir.path().join("moved")).unwrap();
    let other = Storage::lock(&path).unwrap();
    write(&path, "wal/shards", "other");
    assert_eq!(folder.claim().unwrap_err().kind(), ErrorKind::ResourceBusy);
    assert!(!folder.is_usable.load(Relaxed) && !path.join("incarnation").exists());
    // A child that another test is starting may hold a copy of the descriptor for a moment.
    other.lock.unlock().unwrap();
    folder.claim().unwrap();
    let read = |name| fs::read_to_string(path.join(name)).unwrap();
    assert_eq!(read("wal/shards"), "wal/shards");
    assert_eq!(read("wal/shards.replaced"), "other");
    assert_eq!(folder.times_replaced.load(Relaxed), 1);
    assert!(folder.is_usable.load(Relaxed));
}

#[test]
fn the_shards_share_the_open_segments_by_how_many_they_have() {
    let top = tempfile::tempdir().unwrap();
    let folder = watched(top.path());
    folder.set_open_files_max(100);
    let asked = [("a", 10), ("b", 90), ("b", 990), ("a", 10)];
    let allowed = asked.map(|(dir, segments)| folder.open_files_max(Path::new(dir), segments));
    assert_eq!(allowed, [100, 90, 99, OPEN_SEGMENTS_MIN]);
}
