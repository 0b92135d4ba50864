//! Tests the sending of sealed WALs, with real files and a simulated clock and receiver.

use super::old_wals::UNREADABLE_WAIT_MS;
use super::{Delivery, SharedDelivery};
use crate::executor::Io;
use crate::interface::stats::ShardStats;
use crate::interface::{Channel, FromShard, Link, ShardIndex};
use crate::log::SyncPolicy;
use crate::{OldShardLog, ShardOptions};
use ringscrape_assignment::shard_of;
use ringscrape_config::Config;
use ringscrape_remote_write::internal::{EVERY_TARGET, FenceWait};
use ringscrape_remote_write::internal::{OutgoingRequest, Written};
use ringscrape_remote_write::post::PosterReply;
use ringscrape_remote_write::{DropCause, Message, Now, SendResult};
use ringscrape_wal::definition::{Block, BlockEntry, BlockLabels, Layout, Route, Run, Target};
use ringscrape_wal::error::WriteFailure;
use ringscrape_wal::log::{LogOptions, ShardLog, Write};
use ringscrape_wal::recovery::segment_path;
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::storage::FsStorage;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::mpsc;

const START_MS: i64 = 1_700_000_000_000;
const LIVE_SEGMENT: u64 = 100;
const TENANTS: &str = "tenant: {label: job}";

/// A scrape of a target of `job`. A request is recognised by its number of samples.
fn record(key: u64, job: &str, samples: u32) -> Arc<Scrape> {
    let series = |index: u32| {
        [
            b"\x0a\x0d\x0a\x08__name__\x12\x01".as_slice(),
            &[b'a' + index as u8],
        ]
        .concat()
    };
    let entry = |index: u32| BlockEntry {
        bytes_end: 15 * index,
        holes_end: 0,
    };
    let labels = BlockLabels {
        bytes: (0..samples).flat_map(series).collect(),
        entries: (1..=samples).map(entry).collect(),
        holes: [].into(),
    };
    let run = Run {
        block: Block::new(labels, [].into()),
        from: 0,
        to: samples,
    };
    Arc::new(Scrape {
        target: Target::new(key, [("job".into(), job.into())].into()),
        route: Route::new(["e"]),
        timestamp_ms: START_MS + i64::from(samples),
        layout: Layout::new([run].into()),
        values: vec![Default::default(); samples as usize],
        stale: Box::default(),
        sides: None,
    })
}

struct Shard {
    delivery: Delivery,
    wal: ShardLog,
    requests: mpsc::Receiver<OutgoingRequest>,
    responses: mpsc::UnboundedSender<PosterReply>,
    reports: mpsc::Receiver<(ShardIndex, FromShard)>,
}

struct Node {
    root: tempfile::TempDir,
    former: Vec<OldShardLog>,
    shards: Vec<Shard>,
    now_ms: u64,
    /// The tenant whose requests fail; empty for an endpoint without tenants.
    failing: Option<&'static str>,
    /// The samples of each accepted request.
    received: Vec<u32>,
}

impl Node {
    fn new() -> Self {
        Self {
            root: tempfile::tempdir().unwrap(),
            former: Vec::new(),
            shards: Vec::new(),
            now_ms: 1,
            failing: None,
            received: Vec::new(),
        }
    }

    fn now(&self) -> Now {
        Now {
            monotonic_ms: self.now_ms,
            unix_ms: START_MS + self.now_ms as i64,
        }
    }

    /// Adds a sealed WAL of one segment. Returns its directory and the position after each record.
    fn seal(
        &mut self,
        generation: u64,
        segment: u64,
        records: &[Arc<Scrape>],
    ) -> (PathBuf, Vec<Position>) {
        let mut wal = ShardLog::new(LogOptions::default(), segment);
        let append = |record: &Arc<Scrape>| {
            wal.append(record.clone(), record.timestamp_ms);
            wal.end()
        };
        let ends = records.iter().map(append).collect();
        (self.seal_wal(generation, segment, wal), ends)
    }

    /// Adds a WAL whose only file is `segment` as a sealed one, and returns its directory.
    fn seal_wal(&mut self, generation: u64, segment: u64, mut wal: ShardLog) -> PathBuf {
        let shard = self
            .former
            .iter()
            .filter(|wal| wal.generation == generation)
            .count();
        let dir = self
            .root
            .path()
            .join(format!("former-{generation:06}/shard-{shard:03}"));
        std::fs::create_dir_all(&dir).unwrap();
        wal.close();
        let mut file = Vec::new();
        for write in wal.take_writes(0) {
            if let Write::Bytes { bytes, .. } = write {
                file.extend(bytes);
            }
        }
        std::fs::write(segment_path(&dir, segment), file).unwrap();
        self.former.push(OldShardLog {
            generation,
            dir: dir.clone(),
        });
        dir
    }

    /// The delivery of a shard that has no endpoints yet, and the channel of its reports.
    fn delivery(
        &self,
        shard: usize,
        shard_count: usize,
        wal: &ShardLog,
        commons: &SharedDelivery,
    ) -> (Delivery, mpsc::Receiver<(ShardIndex, FromShard)>) {
        let options = ShardOptions {
            shard,
            shard_count,
            io: Io::Epoll,
            core: None,
            former: self.former.clone().into(),
            storage_path: self.root.path().to_owned(),
            sync: SyncPolicy::Never,
            retention_bytes_max: 0,
            retention_age_ms_max: 0,
            connections_max: 1,
            standstill_ms: 0,
        };
        let (reporting, reports) = mpsc::channel(64);
        let storage = Arc::new(FsStorage);
        let delivery = Delivery::new(&options, storage, wal.end(), reporting, commons.clone());
        (delivery, reports)
    }

    /// Starts the shards, with an endpoint that has these `keys`.
    fn start(&mut self, shard_count: usize, keys: &str) {
        let text = format!(
            "remote_write: [{{name: e, url: 'http://e/', metadata_config: {{send: false}}, {keys}}}]"
        );
        let config = Config::parse(Path::new("/r.yml"), &text, &|_| None).unwrap();
        let commons = SharedDelivery::default();
        for shard in 0..shard_count {
            let mut wal = ShardLog::new(LogOptions::default(), LIVE_SEGMENT);
            wal.adopt(Default::default());
            let (mut delivery, reports) = self.delivery(shard, shard_count, &wal, &commons);
            let (offered, requests) = mpsc::channel::<OutgoingRequest>(64);
            let (responses, response) = mpsc::unbounded_channel();
            delivery.queue_endpoints(vec![Link {
                endpoint: config.endpoints()[0].clone(),
                channel: Some(Channel {
                    requests: Box::new(offered),
                    responses: response,
                }),
                form: None,
            }]);
            delivery.apply_endpoints(&mut wal, self.now());
            self.shards.push(Shard {
                delivery,
                wal,
                requests,
                responses,
                reports,
            });
        }
    }

    fn scrape(&mut self, key: u64, job: &str, samples: u32) {
        let shard = shard_of(key, self.shards.len());
        self.shards[shard].wal.append(record(key, job, samples), 0);
    }

    /// Returns the samples of the requests that are accepted in this time.
    fn run(&mut self, ms: u64) -> Vec<u32> {
        for _ in 0..ms / 100 {
            self.now_ms += 100;
            let now = self.now();
            for shard in self.shards.iter_mut().rev() {
                shard.delivery.poll(&mut shard.wal, u64::MAX, now);
                while let Some(job) = shard.delivery.take_job(&shard.wal, now) {
                    shard.delivery.finish_job(job.run(), &mut shard.wal, now);
                }
                while let Ok(OutgoingRequest {
                    tenant, request, ..
                }) = shard.requests.try_recv()
                {
                    let fails = self.failing == Some(tenant.as_deref().unwrap_or(""));
                    self.received
                        .extend(Some(request.samples).filter(|count| !fails && *count > 0));
                    let result = SendResult::Status {
                        code: if fails { 503 } else { 204 },
                        retry_after_ms: None,
                        reason: String::new(),
                        written: (request.form.message == Message::V2).then(|| Written {
                            samples: request.samples.into(),
                            histograms: 0,
                            exemplars: 0,
                        }),
                    };
                    let response = PosterReply::Ended {
                        id: request.id,
                        result,
                        elapsed_us: 1,
                    };
                    shard.responses.send(response).unwrap();
                }
            }
        }
        std::mem::take(&mut self.received)
    }

    fn stats(&self) -> ShardStats {
        let Shard { delivery, wal, .. } = &self.shards[0];
        let mut stats = ShardStats::default();
        delivery.add_stats(&mut stats, wal, self.now().unix_ms);
        stats
    }

    fn is_drained(&self) -> bool {
        self.stats().endpoints[0].is_drained
    }

    fn has_reported_sent(&mut self) -> bool {
        let mut reports = std::iter::from_fn(|| self.shards[0].reports.try_recv().ok());
        reports.any(|(_, report)| matches!(report, FromShard::OldLogsSent { .. }))
    }

    fn hold_back(&mut self, targets: &[Arc<[u64]>], from: &[Position]) {
        for shard in &mut self.shards {
            shard.delivery.hold_back(1, targets, Some(from), &shard.wal);
        }
    }

    fn lacks(&mut self, mark: &[Position]) -> bool {
        let now = self.now();
        self.shards.iter_mut().any(|shard| {
            let unacknowledged = shard.delivery.unacknowledged(
                &[awaited(mark.to_vec())],
                &shard.wal,
                &|_| false,
                now,
            );
            !unacknowledged.unwrap()[0].is_empty()
        })
    }
}

#[test]
fn a_targets_samples_keep_their_order_over_several_generations() {
    for keys in ["", TENANTS] {
        for shard_count in [1, 2, 5] {
            let mut node = Node::new();
            node.seal(1, 1, &[]);
            node.seal(1, 1, &[record(7, "a", 1)]);
            node.seal(2, 5, &[record(7, "a", 2)]);
            node.seal(4, 9, &[]);
            node.seal(4, 9, &[record(7, "a", 3)]);
            node.start(shard_count, keys);
            node.scrape(7, "a", 4);
            assert_eq!(
                node.run(10_000),
                [1, 2, 3, 4],
                "{shard_count} shards, {keys}"
            );
            assert!(node.former.iter().all(|wal| !wal.dir.exists()));
            assert!(node.is_drained() && node.has_reported_sent());
        }
    }
}

#[test]
fn a_mark_among_records_that_were_only_in_memory_waits_for_their_copies() {
    let mut wal = ShardLog::new(LogOptions::default(), 1);
    wal.write_failed(WriteFailure::NoSpace);
    wal.append(record(7, "a", 1), 0);
    let mark = [wal.end()];
    wal.resume(0);
    let mut node = Node::new();
    node.seal_wal(1, wal.end().segment, wal);
    node.start(2, "");
    node.failing = Some("");
    node.run(2_000);
    assert!(node.lacks(&mark));
    node.failing = None;
    assert_eq!(node.run(60_000), [1]);
    assert!(!node.lacks(&mark));
}

#[test]
fn a_mark_in_a_lost_segment_does_not_wait_behind_the_fence_of_a_later_start() {
    for keys in ["", TENANTS] {
        let mut node = Node::new();
        node.start(1, keys);
        let start = Position::new(LIVE_SEGMENT, 0);
        node.hold_back(&[[EVERY_TARGET].into()], &[start]);
        node.scrape(7, "a", 1);
        assert_eq!(node.run(10_000), [0; 0]);
        let now = node.now();
        let Shard { delivery, wal, .. } = &mut node.shards[0];
        let marks = [1, 2].map(|fences_below| FenceWait {
            fences_below,
            ..awaited(vec![wal.end()])
        });
        let unacknowledged = delivery.unacknowledged(&marks, wal, &|_| false, now);
        let waits = Vec::from_iter(unacknowledged.unwrap().iter().map(|all| !all.is_empty()));
        assert_eq!(waits, [false, true], "{keys}");
    }
}

#[test]
fn a_failing_tenant_holds_up_only_its_own_samples() {
    let mut node = Node::new();
    node.seal(1, 1, &[record(1, "a", 1), record(2, "b", 11)]);
    node.seal(2, 5, &[record(1, "a", 2), record(2, "b", 12)]);
    node.start(3, TENANTS);
    node.scrape(1, "a", 3);
    node.scrape(2, "b", 13);
    node.failing = Some("a");
    assert_eq!(node.run(10_000), [11, 12, 13]);
    node.failing = None;
    assert_eq!(node.run(60_000), [1, 2, 3]);
}

#[test]
fn counters_and_the_backlog_cover_all_wals() {
    let mut node = Node::new();
    node.seal(1, 1, &[record(1, "a", 1)]);
    node.seal(1, 1, &[record(2, "a", 2)]);
    node.start(1, "");
    node.failing = Some("");
    node.run(2_000);
    let endpoint = node.stats().endpoints.remove(0);
    assert!(endpoint.left.bytes > 0);
    assert!(endpoint.lag_ms > 1_000);
    assert!(endpoint.answer.is_some());
    node.scrape(1, "a", 4);
    assert!(node.stats().endpoints[0].left.bytes > endpoint.left.bytes);
    node.failing = None;
    node.run(60_000);
    let endpoint = node.stats().endpoints.remove(0);
    assert_eq!((endpoint.stats.samples_sent, endpoint.left.samples), (7, 0));
}

#[test]
fn a_new_shard_shows_the_counters_of_the_retired_one_before_it_has_endpoints() {
    let mut node = Node::new();
    node.start(1, "");
    node.scrape(7, "a", 3);
    assert_eq!(node.run(10_000), [3]);
    let now = node.now();
    let old = &mut node.shards[0];
    let retired = old.delivery.retire(&old.wal, now);

    let mut wal = ShardLog::new(LogOptions::default(), LIVE_SEGMENT + 1);
    let (mut new, _reports) = node.delivery(0, 2, &wal, &SharedDelivery::default());
    new.inherit(&[&retired], &wal);
    let stats = new.endpoint_stats(&wal, now.unix_ms);
    assert_eq!(stats[0].stats.samples_sent, 3);
    assert_eq!(new.routing_stats(now)[0].books.acknowledged, 3);

    // A reload may have removed the endpoint meanwhile.
    wal.adopt(Default::default());
    new.queue_endpoints(Vec::new());
    new.apply_endpoints(&mut wal, now);
    assert!(new.endpoint_stats(&wal, now.unix_ms).is_empty());
}

#[test]
fn a_fence_and_a_mark_outlive_their_shard_count() {
    for (keys, shard_count) in [("", 1), ("", 2), ("", 3), (TENANTS, 3)] {
        let mut node = Node::new();
        node.seal(1, 1, &[record(7, "a", 1)]);
        let (_, empty) = node.seal(2, 5, &[record(8, "a", 0)]);
        let (_, ends) = node.seal(2, 5, &[record(7, "a", 2), record(7, "a", 3)]);
        node.start(shard_count, keys);
        let before = [empty[0], ends[0]];
        let after = [empty[0], ends[1]];
        node.hold_back(&[[].into(), [7].into()], &before);
        node.scrape(7, "a", 4);
        assert!(node.lacks(&before));
        assert_eq!(node.run(10_000), [1, 2]);
        // Or two nodes that have both changed their count would wait for each other.
        assert!(!node.lacks(&before) && !node.lacks(&[Position::new(1, u32::MAX)]));
        assert!(
            node.lacks(&after) && node.lacks(&vec![Position::new(LIVE_SEGMENT, 0); shard_count])
        );
        let now = node.now();
        node.shards
            .iter_mut()
            .for_each(|shard| shard.delivery.release(1, &[], now));
        assert_eq!(node.run(10_000), [3, 4]);
        assert!(!node.lacks(&after));
    }
}

#[test]
fn a_late_fence_takes_failed_requests_back_also_after_the_shards_have_grown() {
    for (keys, failing) in [("", ""), (TENANTS, "a")] {
        for shard_count in [1, 2, 64] {
            let mut node = Node::new();
            if shard_count > 1 {
                node.seal(1, 1, &[record(7, "a", 1)]);
            }
            node.start(shard_count, keys);
            node.scrape(7, "a", 2);
            node.failing = Some(failing);
            node.run(10_000);
            let all = Arc::from([ringscrape_remote_write::internal::EVERY_TARGET]);
            node.hold_back(&vec![all; shard_count], &[Position::new(1, 0)]);
            node.run(1_000);
            node.failing = None;
            assert_eq!(node.run(60_000), [0; 0], "{shard_count} shards, {keys}");
            let now = node.now();
            node.shards
                .iter_mut()
                .for_each(|shard| shard.delivery.release(1, &[], now));
            assert_eq!(node.run(10_000), [1, 2][usize::from(shard_count == 1)..]);
        }
    }
}

#[test]
fn a_fence_holds_in_later_logs_when_its_own_is_gone() {
    let mut node = Node::new();
    node.seal(2, 9, &[record(7, "a", 1)]);
    node.start(3, "");
    node.hold_back(&[[].into(), [7].into()], &[Position::new(5, 64); 2]);
    assert!(node.run(5_000).is_empty());
    let mut node = Node::new();
    node.start(3, "");
    node.hold_back(&[[].into(), [7].into()], &[Position::new(5, 64); 2]);
    node.scrape(7, "a", 1);
    node.scrape(8, "a", 2);
    assert_eq!(node.run(5_000), [2]);
}

#[test]
fn held_samples_are_a_backlog_at_a_stop_even_if_they_are_dated_ahead() {
    for ahead_ms in [0, 60_000] {
        let mut node = Node::new();
        node.start(1, "");
        node.hold_back(&[[7].into()], &[Position::new(LIVE_SEGMENT, 0)]);
        let held = Scrape {
            timestamp_ms: START_MS + ahead_ms,
            ..Scrape::clone(&record(7, "a", 1))
        };
        node.shards[0].wal.append(held.into(), 0);
        node.shards[0].delivery.flush();
        assert!(node.run(1_000).is_empty());
        assert!(node.stats().endpoints[0].has_backlog(), "{ahead_ms}");

        let now = node.now();
        node.shards[0].delivery.release(1, &[], now);
        assert_eq!(node.run(1_000), [1]);
        assert!(!node.stats().endpoints[0].has_backlog());
    }
}

#[test]
fn a_log_that_shares_its_numbers_with_the_live_one_is_older_than_any_fence() {
    let mut node = Node::new();
    node.seal(1, LIVE_SEGMENT + 5, &[record(7, "a", 1)]);
    node.start(1, "");
    node.hold_back(&[[7].into()], &[Position::new(LIVE_SEGMENT, 0)]);
    node.scrape(7, "a", 2);
    assert_eq!(node.run(5_000), [1]);
}

/// An hour's window, and one that the samples from `START_MS` have left after a minute.
const WINDOWS: [(&str, bool); 2] = [
    ("fresh_first: {out_of_order_time_window: 1h}", true),
    ("fresh_first: {out_of_order_time_window: 1m}", false),
];

impl Node {
    /// Scrapes a target each second for half a minute. Returns whether a request was accepted.
    fn sends_new_scrapes(&mut self) -> bool {
        let mut accepted = Vec::new();
        for _ in 0..30 {
            let scrape = Scrape {
                timestamp_ms: self.now().unix_ms,
                ..Scrape::clone(&record(7, "a", 2))
            };
            self.shards[0].wal.append(Arc::new(scrape), 0);
            accepted.extend(self.run(1_000));
        }
        !accepted.is_empty()
    }
}

#[test]
fn new_samples_pass_a_sealed_wal_only_if_the_window_will_take_that() {
    for (keys, passes) in WINDOWS {
        let mut node = Node::new();
        node.seal(1, 1, &[record(8, "a", 1)]);
        node.start(1, keys);
        // Only the sealed WAL's target waits for another node.
        node.hold_back(&[[8].into()], &[Position::new(1, 0)]);
        node.run(60_000);
        assert_eq!(node.sends_new_scrapes(), passes, "{keys}");
    }
}

#[test]
fn new_samples_pass_a_previous_owner_only_if_the_window_will_take_its_backlog() {
    for (keys, passes) in WINDOWS {
        let [mut previous, mut node] = [Node::new(), Node::new()];
        previous.start(1, keys);
        previous.failing = Some("");
        previous.scrape(7, "a", 1);
        previous.run(60_000);
        let now = previous.now();
        let Shard { delivery, wal, .. } = &mut previous.shards[0];
        let unacknowledged =
            delivery.unacknowledged(&[awaited(vec![wal.end()])], wal, &|_| false, now);
        node.now_ms = previous.now_ms;
        node.start(1, keys);
        node.hold_back(&[[7].into()], &[Position::new(LIVE_SEGMENT, 0)]);
        node.shards[0]
            .delivery
            .release(1, &unacknowledged.unwrap()[0], now);
        assert_eq!(node.sends_new_scrapes(), passes, "{keys}");
    }
}

#[test]
fn an_endpoints_limits_apply_to_sealed_wals() {
    let mut node = Node::new();
    let records = Vec::from_iter((0..5).map(|key| record(key, "a", 3)));
    let (dir, _) = node.seal(1, 1, &[record(9, "a", 1)]);
    let (later, _) = node.seal(2, 5, &records);
    node.start(1, "queue_config: {sample_age_limit: 10s}");
    node.failing = Some("");
    node.run(15_000);
    let stats = node.stats().endpoints.remove(0).stats;
    assert_eq!(stats.samples_dropped[DropCause::TooOld as usize], 16);
    assert!(!dir.exists() && !later.exists());
}

/// A node with one sample in a sealed WAL and two in the live one, and the former's directory.
fn with_one_sealed_wal() -> (Node, PathBuf) {
    let mut node = Node::new();
    let (dir, _) = node.seal(1, 1, &[record(7, "a", 1)]);
    node.start(1, "");
    node.scrape(7, "a", 2);
    (node, dir)
}

/// Makes a directory unreadable until the result is called.
fn hide(dir: PathBuf) -> impl FnOnce() {
    let away = dir.with_extension("away");
    std::fs::rename(&dir, &away).unwrap();
    std::fs::write(&dir, "no directory").unwrap();
    move || {
        std::fs::remove_file(&dir).unwrap();
        std::fs::rename(&away, &dir).unwrap();
    }
}

#[test]
fn a_directory_that_can_be_read_in_time_comes_first() {
    let (mut node, dir) = with_one_sealed_wal();
    let restore = hide(dir);
    assert!(node.run(UNREADABLE_WAIT_MS - 1_000).is_empty());
    assert_eq!(node.stats().former_unreadable, 1);
    restore();
    assert_eq!(node.run(15_000), [1, 2]);
    assert_eq!(node.stats().former_unreadable, 0);
}

#[test]
fn a_directory_that_cannot_be_read_is_passed_over_and_sent_when_it_can() {
    let (mut node, dir) = with_one_sealed_wal();
    let restore = hide(dir.clone());
    assert_eq!(node.run(UNREADABLE_WAIT_MS + 15_000), [2]);
    let stats = node.stats();
    assert_eq!((stats.former_unreadable, stats.former_dirs), (1, 1));
    assert!(!node.is_drained() && !node.has_reported_sent());
    restore();
    assert_eq!(node.run(15_000), [1]);
    assert!(node.is_drained() && node.has_reported_sent() && !dir.exists());
}

#[test]
fn the_readable_part_of_a_directory_is_sent_and_the_rest_stays() {
    let (mut node, dir) = with_one_sealed_wal();
    let broken = segment_path(&dir, 2);
    symlink(&broken, &broken).unwrap();
    assert!(node.run(UNREADABLE_WAIT_MS).is_empty());
    assert_eq!(node.run(15_000), [1, 2]);
    assert_eq!(node.stats().former_unreadable, 1, "until somebody mends it");
    assert!(!node.is_drained() && !node.has_reported_sent());
    assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 1);
    assert!(broken.symlink_metadata().is_ok());
}

#[test]
fn a_segment_that_fails_after_it_was_opened_is_given_up() {
    let (mut node, dir) = with_one_sealed_wal();
    node.run(100);
    let broken = segment_path(&dir, 1);
    std::fs::remove_file(&broken).unwrap();
    symlink(&broken, &broken).unwrap();
    assert!(node.run(UNREADABLE_WAIT_MS).is_empty());
    assert_eq!(node.run(5_000), [2]);
    assert!(
        segment_path(&dir.join("quarantine"), 1)
            .symlink_metadata()
            .is_ok()
    );
}

impl Node {
    /// Appends one sample a minute for each target, given with its shard, job and first minute, and
    /// lets the ten hours pass that this takes.
    fn append_backlog(&mut self, targets: &[(usize, u64, &str, i64)]) {
        for minute in 0..600 {
            for &(shard, key, job, _) in targets.iter().filter(|target| target.3 <= minute) {
                let timestamp_ms = START_MS + minute * 60_000;
                let scrape = Scrape {
                    timestamp_ms,
                    ..Scrape::clone(&record(key, job, 1))
                };
                self.shards[shard]
                    .wal
                    .append(Arc::new(scrape), timestamp_ms);
            }
        }
        self.now_ms += 600 * 60_000;
    }

    /// The scraped samples that are accepted in this time. A canary is none.
    fn samples_in(&mut self, ms: u64) -> u64 {
        let sent = |node: &Self| -> u64 {
            let outlets = node.shards.iter().flat_map(|shard| &shard.delivery.senders);
            outlets.map(|outlet| outlet.stats().samples_sent).sum()
        };
        let before = sent(self);
        self.run(ms);
        sent(self) - before
    }

    /// Two shards with backlogs: one for two targets of job `a`, of which one waits at a fence,
    /// and one for a target of `job`.
    fn with_fenced_backlog(keys: &str, job: &str) -> Self {
        let mut node = Self::new();
        node.start(2, keys);
        node.hold_back(&[[7].into(), [].into()], &[Position::default(); 2]);
        node.append_backlog(&[(0, 7, "a", 0), (0, 8, "a", 0), (1, 9, job, 0)]);
        node
    }
}

#[test]
fn backlogs_wait_for_one_at_a_fence_and_then_go_with_it() {
    let version_2 = "protobuf_message: io.prometheus.write.v2.Request";
    for keys in ["", TENANTS, version_2, "protocol: otlp/http"] {
        let mut node = Node::with_fenced_backlog(keys, "a");
        let early = node.samples_in(30_000);
        assert!((20..=32).contains(&early), "{early} {keys}");
        let now = node.now();
        node.shards[0].delivery.release(1, &[], now);
        let soon = node.samples_in(500);
        assert!(soon < 300, "{soon} {keys}");
        assert_eq!(early + soon + node.samples_in(40_000), 1_800, "{keys}");
    }
}

#[test]
fn a_backlog_that_stands_still_is_left_behind() {
    for keys in ["", TENANTS] {
        let mut node = Node::with_fenced_backlog(keys, "a");
        assert_eq!(node.samples_in(120_000), 1_200, "{keys}");
    }
}

#[test]
fn neither_other_tenants_nor_fresh_first_wait_for_a_backlog() {
    for keys in [TENANTS, WINDOWS[0].0] {
        let mut node = Node::with_fenced_backlog(keys, "b");
        assert!(node.samples_in(30_000) >= 600, "{keys}");
    }
}

#[test]
fn a_shard_with_only_new_samples_waits_when_the_receiver_returns() {
    for (keys, failing) in [("", ""), (TENANTS, "a")] {
        let mut node = Node::new();
        node.start(2, keys);
        node.append_backlog(&[(0, 7, "a", 0), (1, 8, "a", 599)]);
        node.failing = Some(failing);
        node.run(200_000);
        node.failing = None;
        let mut all = 0;
        for _ in 0..400 {
            all += node.samples_in(100);
            let young = node.shards[1].delivery.senders[0].stats().samples_sent;
            assert!(young == 0 || all > 580, "{all} {keys}");
        }
        assert_eq!(all, 601, "{keys}");
    }
}

fn awaited(ends: Vec<Position>) -> FenceWait {
    FenceWait {
        ends,
        fences_below: u64::MAX,
        targets: None,
    }
}
