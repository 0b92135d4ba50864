//! Tests the order in which old logs are sent, and what happens to unreadable ones.

use super::*;
use crate::delivery::feeder::Feeder;
use crate::interface::Channel;
use ringscrape_config::{Config, Endpoint};
use ringscrape_remote_write::internal::EndpointQueue;
use ringscrape_remote_write::{Now, QueueOptions};
use ringscrape_wal::definition::{Layout, Route, Target};
use ringscrape_wal::log::{LogOptions, ShardLog, Write};
use std::os::unix::fs::symlink;
use std::path::PathBuf;

fn old_logs(shard: usize, shard_count: usize, generations: &[u64]) -> OldShardLogs {
    old_logs_in(Path::new("/nowhere"), shard, shard_count, generations)
}

fn old_logs_in(dir: &Path, shard: usize, shard_count: usize, generations: &[u64]) -> OldShardLogs {
    let logs: Vec<OldShardLog> = generations
        .iter()
        .map(|generation| OldShardLog {
            generation: *generation,
            dir: dir.to_owned(),
        })
        .collect();
    let caps = Caps {
        bytes_max: 0,
        age_ms_max: 0,
    };
    // Drop the receiving end, so that every report to the control loop fails.
    let (reports, _) = mpsc::channel(8);
    OldShardLogs::new(
        shard,
        shard_count,
        &logs,
        caps,
        Arc::new(ringscrape_wal::storage::FsStorage),
        reports,
    )
}

/// A record routed to endpoint `e`.
fn record() -> Arc<Scrape> {
    Arc::new(Scrape {
        target: Target::new(1, [].into()),
        route: Route::new(["e"]),
        timestamp_ms: 1,
        layout: Layout::new([].into()),
        values: Vec::new(),
        stale: Box::default(),
        sides: None,
    })
}

/// Creates a log in `dir` with one record for endpoint `e`.
fn log_in(dir: &Path) {
    std::fs::create_dir_all(dir).unwrap();
    let mut log = ShardLog::new(LogOptions::default(), 1);
    log.append(record(), 0);
    log.close();
    let mut file = Vec::new();
    for write in log.take_writes(0) {
        if let Write::Bytes { bytes, .. } = write {
            file.extend(bytes);
        }
    }
    std::fs::write(dir.join("00000000000000000001.wal"), file).unwrap();
}

/// One old log for endpoint `e`, with a simulated clock.
struct Fixture {
    old_logs: OldShardLogs,
    dir: PathBuf,
    now_ms: u64,
    _temp: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Self {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("former-000001/shard-000");
        log_in(&dir);
        let mut old_logs = old_logs_in(&dir, 0, 1, &[1]);
        old_logs.set_endpoints(
            vec![Identities {
                identity: "e".into(),
                ..Identities::default()
            }],
            0,
        );
        Self {
            old_logs,
            dir,
            now_ms: 5,
            _temp: temp,
        }
    }

    /// Advances the clock and runs the maintenance synchronously.
    fn maintain_after(&mut self, ms: u64) {
        self.now_ms += ms;
        let now = Now {
            monotonic_ms: self.now_ms,
            unix_ms: 0,
        };
        let mut live = ShardLog::new(LogOptions::default(), 1);
        if let Some(job) = self.old_logs.take_job(&live, now) {
            self.old_logs.finish_job(job.run(), &mut live, now);
        }
    }

    fn drain(&mut self) {
        let end = self.old_logs.dirs[0].log.as_ref().unwrap().end();
        self.old_logs.advance(0, "e", (end, end));
        self.maintain_after(1_000);
    }

    /// What the endpoint reads or waits for after `stage`, assuming that all other shards have
    /// finished.
    fn next(&mut self, stage: Stage) -> Stage {
        if let Stage::Waiting(generation) = stage {
            self.old_logs.mark_sent_by_all("e".into(), generation);
        }
        self.old_logs.next_stage(stage, "e")
    }
}

#[test]
fn a_directory_that_can_be_read_in_time_comes_first() {
    let mut fixture = Fixture::new();
    let away = fixture.dir.with_extension("away");
    std::fs::rename(&fixture.dir, &away).unwrap();
    std::fs::write(&fixture.dir, "no directory").unwrap();
    for _ in 0..UNREADABLE_WAIT_MS / RETRY_MS {
        fixture.maintain_after(RETRY_MS);
        assert_eq!(fixture.next(Stage::Opening(0)), Stage::Opening(0));
        assert_eq!(fixture.old_logs.unreadable(), 1);
    }
    std::fs::remove_file(&fixture.dir).unwrap();
    std::fs::rename(&away, &fixture.dir).unwrap();
    fixture.maintain_after(RETRY_MS);
    assert_eq!(fixture.next(Stage::Opening(0)), Stage::Reading(0));
    assert_eq!(fixture.old_logs.unreadable(), 0);
}

#[test]
fn a_directory_that_cannot_be_read_is_passed_over_and_sent_when_it_can() {
    let mut fixture = Fixture::new();
    let away = fixture.dir.with_extension("away");
    std::fs::rename(&fixture.dir, &away).unwrap();
    std::fs::write(&fixture.dir, "no directory").unwrap();
    fixture.maintain_after(0);
    fixture.maintain_after(UNREADABLE_WAIT_MS);
    assert_eq!(fixture.next(Stage::Opening(0)), Stage::Waiting(1));
    assert_eq!(fixture.next(Stage::Waiting(1)), Stage::Live);
    assert_eq!(fixture.next(Stage::Live), Stage::Live);
    assert_eq!(
        (fixture.old_logs.unreadable(), fixture.old_logs.dirs_left()),
        (1, 1)
    );

    std::fs::remove_file(&fixture.dir).unwrap();
    std::fs::rename(&away, &fixture.dir).unwrap();
    fixture.maintain_after(RETRY_MS);
    assert_eq!(fixture.old_logs.unreadable(), 0);
    assert_eq!(fixture.next(Stage::Live), Stage::Reading(0));
    fixture.drain();
    assert_eq!(fixture.next(Stage::Reading(0)), Stage::Waiting(1));
    assert_eq!(fixture.next(Stage::Waiting(1)), Stage::Live);
    assert_eq!(fixture.next(Stage::Live), Stage::Live);
    assert!(fixture.old_logs.is_deleted(0) && !fixture.dir.exists());
}

#[test]
fn the_readable_part_of_a_directory_is_sent_and_the_rest_stays() {
    let mut fixture = Fixture::new();
    let broken = fixture.dir.join("00000000000000000002.wal");
    symlink(&broken, &broken).unwrap();
    fixture.maintain_after(0);
    assert_eq!(fixture.next(Stage::Opening(0)), Stage::Opening(0));
    fixture.maintain_after(UNREADABLE_WAIT_MS);
    assert_eq!(fixture.next(Stage::Opening(0)), Stage::Reading(0));
    assert_eq!(fixture.old_logs.unreadable(), 1);
    fixture.drain();
    assert!(fixture.old_logs.is_deleted(0));
    assert_eq!(fixture.old_logs.unreadable(), 1, "until somebody mends it");
    let left: Vec<_> = std::fs::read_dir(&fixture.dir).unwrap().collect();
    assert_eq!(left.len(), 1);
    assert!(broken.symlink_metadata().is_ok());
}

/// A `Feeder` for endpoint `e` that reads the only old log.
fn feeder(old_logs: &OldShardLogs) -> Feeder {
    let text = "remote_write: [{url: 'http://e/'}]";
    let config = Config::parse(Path::new("/r.yml"), text, &|_| None).unwrap();
    let endpoint = Arc::new(Endpoint {
        identity: "e".to_owned(),
        ..Endpoint::clone(&config.remote_write[0])
    });
    let (low_water, highest_sent) = old_logs.cursor(0, "e").unwrap();
    let options = QueueOptions {
        endpoint: endpoint.clone(),
        low_water,
        highest_sent,
        run_start: low_water,
        isolation_requests_per_s: 1.0,
    };
    let queue = EndpointQueue::new(options, &[], (Arc::default(), 1), Now::default());
    let channel = Channel {
        requests: Box::new(mpsc::channel::<ringscrape_remote_write::internal::Outgoing>(1).0),
        answers: mpsc::unbounded_channel().1,
    };
    Feeder::new(
        endpoint,
        queue,
        Stage::Reading(0),
        (&old_logs.storage, old_logs.path(0)),
        channel,
    )
}

#[test]
fn a_segment_that_fails_is_given_up_though_the_log_is_worked_on_meanwhile() {
    let mut fixture = Fixture::new();
    fixture.maintain_after(0);
    let mut feeder = feeder(&fixture.old_logs);
    let broken = fixture.dir.join("00000000000000000001.wal");
    std::fs::remove_file(&broken).unwrap();
    symlink(&broken, &broken).unwrap();
    let live = ShardLog::new(LogOptions::default(), 1);
    let mut turn = |old_logs: &mut OldShardLogs, now_ms: u64| {
        let now = Now {
            monotonic_ms: now_ms,
            unix_ms: 0,
        };
        let polled = feeder.read(&live, old_logs, now, 1, &mut Vec::new());
        let error = feeder.reader.take_error();
        feeder.note_read_error(error.as_ref(), old_logs, now);
        (polled.at_end, feeder.reader.take_damage().len())
    };
    for at_ms in (0..UNREADABLE_WAIT_MS).step_by(MAINTENANCE_INTERVAL_MS as usize) {
        assert_eq!(turn(&mut fixture.old_logs, at_ms), (false, 0));
        let log = fixture.old_logs.dirs[0].log.take();
        assert_eq!(turn(&mut fixture.old_logs, at_ms + 1), (false, 0));
        fixture.old_logs.dirs[0].log = log;
    }
    turn(&mut fixture.old_logs, UNREADABLE_WAIT_MS);
    assert_eq!(
        turn(&mut fixture.old_logs, UNREADABLE_WAIT_MS + 1),
        (true, 1)
    );
    fixture.drain();
    assert!(fixture.old_logs.is_deleted(0));
    let kept = fixture.dir.join("quarantine/00000000000000000001.wal");
    assert!(kept.symlink_metadata().is_ok());
}

#[test]
fn what_is_left_counts_all_logs_also_while_one_is_worked_on() {
    let mut fixture = Fixture::new();
    fixture.maintain_after(0);
    let feeder = feeder(&fixture.old_logs);
    let mut live = ShardLog::new(LogOptions::default(), 1);
    live.adopt(Default::default());
    let begin = live.begin();
    live.cursors_mut().configure(["e"], begin, 0);
    let of_old_logs = feeder.left(&live, &fixture.old_logs);
    assert!(of_old_logs.bytes > 0);
    live.append(record(), 0);
    let of_both = feeder.left(&live, &fixture.old_logs);
    assert!(of_both.bytes > of_old_logs.bytes);
    let log = fixture.old_logs.dirs[0].take_log();
    assert_eq!(feeder.left(&live, &fixture.old_logs), of_both);
    fixture.old_logs.dirs[0].log = log;
    fixture.drain();
    let of_live = feeder.left(&live, &fixture.old_logs);
    assert_eq!(of_live.bytes, of_both.bytes - of_old_logs.bytes);
}

/// The steps (opening or reading a directory, waiting, reading the live log) that an endpoint goes
/// through if the other shards never keep it waiting.
fn stages(old_logs: &mut OldShardLogs) -> Vec<Stage> {
    let mut stage = old_logs.first_stage();
    let mut stages = vec![stage];
    while stage != Stage::Live {
        match stage {
            Stage::Opening(dir) => old_logs.dirs[dir].is_done = true,
            Stage::Waiting(generation) => {
                assert_eq!(
                    old_logs.next_stage(stage, "e"),
                    stage,
                    "waits for the others"
                );
                old_logs.mark_sent_by_all("e".into(), generation);
            }
            _ => {}
        }
        stage = old_logs.next_stage(stage, "e");
        stages.push(stage);
    }
    stages
}

#[test]
fn older_logs_come_first_and_own_logs_last() {
    use Stage::{Live, Opening, Waiting};
    assert_eq!(stages(&mut old_logs(0, 2, &[])), [Live]);
    assert_eq!(
        stages(&mut old_logs(0, 2, &[1, 1, 1, 1])),
        [Opening(0), Opening(1), Waiting(1), Live]
    );
    assert_eq!(
        stages(&mut old_logs(1, 2, &[1, 1, 4, 4, 4])),
        [Opening(0), Waiting(1), Opening(1), Waiting(4), Live]
    );
    // A shard without directories waits for the shards that have some.
    assert_eq!(
        stages(&mut old_logs(5, 6, &[1, 1, 2])),
        [Waiting(1), Waiting(2), Live]
    );
}
