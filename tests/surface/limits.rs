//! Checks that limits belong to the process, however many and uneven its shards are.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use ringscrape_tests::engine::{Engine, Running, ringscrape, sum_of_metric};
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::recorder::{Recorder, ScriptedResponse};
use ringscrape_tests::wait;

use crate::LIMIT;
use crate::storage::SmallDisk;

const MIB: f64 = 1_048_576.0;
const DISK_BYTES: &str = "ringscrape_wal_disk_bytes";
const NOT_DURABLE: &str = "ringscrape_wal_not_durable_records_total";

/// One target whose scrapes take 80 kB each, and a receiver that is down.
struct Outage(Exporter, Recorder);

impl Outage {
    fn new() -> Self {
        let line = |page, n| format!("x{{n=\"{n}\"}} {}\n", f64::from(page + 20 * n).sqrt());
        let page = |page| String::from_iter((0..10_000).map(|n| line(page, n)));
        let pages = Vec::from_iter((0..17).map(page));
        let exporter =
            Exporter::start(move |scrape| Page::text(&*pages[scrape.number as usize % 17]));
        let recorder = Recorder::start();
        recorder.set_unavailable(true);
        Self(exporter, recorder)
    }

    fn config(&self, queue: &str) -> String {
        format!(
            "global: {{scrape_interval: 200ms}}\n\
             scrape_configs: [{{job_name: j, static_configs: [{{targets: ['{}']}}]}}]\n\
             remote_write: [{{name: main, url: '{}', queue_config: {{{queue}}}}}]",
            self.0.address(),
            self.1.url("w")
        )
    }
}

fn lost(metrics: &str) -> f64 {
    sum_of_metric(metrics, "ringscrape_wal_lost_samples_total", &[])
        + sum_of_metric(
            metrics,
            "prometheus_remote_storage_samples_dropped_total",
            &[],
        )
}

/// Fills a cap of 3 MB, a part of it with another number of shards, which is then deleted first.
fn fill_cap(flag: &str, queue: &str) {
    let outage = Outage::new();
    let dir = temp_dir();
    let start = |shards| {
        Running::start(
            Engine::Ringscrape,
            dir.path(),
            &outage.config(queue),
            &[shards, flag],
        )
        .ready()
    };
    let mut running = start("--shards=7");
    running.wait_for_metric(DISK_BYTES, &[], MIB);
    assert_eq!(lost(&running.metrics()), 0.0);
    running.process.kill();

    let running = start("--shards=8");
    let metrics = wait::until_some("the cap deletes samples", LIMIT, || {
        Some(running.metrics()).filter(|metrics| lost(metrics) > 0.0)
    });
    let bytes = sum_of_metric(&metrics, DISK_BYTES, &[]);
    assert!((2.5 * MIB..6.0 * MIB).contains(&bytes), "{bytes}");
    assert!(sum_of_metric(&metrics, "ringscrape_wal_cap_ratio", &[]) > 0.7);
    // Its last segment may be small enough to stay in the space that whole segments leave.
    let former = dir.path().join("data/wal/former-000001");
    let has_second = |shard| {
        former
            .join(format!("shard-{shard:03}/{:020}.wal", 2))
            .exists()
    };
    wait::until_true("the oldest segments have gone", LIMIT, || {
        !(0..7).any(has_second)
    });
}

#[test]
fn one_shard_may_use_all_of_the_retention() {
    fill_cap("--storage.retention-bytes=3MB", "");
}

#[test]
fn one_shard_may_use_all_of_max_disk_usage() {
    fill_cap("--storage.retention-bytes=0", "max_disk_usage: 3MB");
}

#[test]
fn one_shard_may_use_all_buffers_and_writes_them_into_less_room_than_they_take() {
    let outage = Outage::new();
    let dir = temp_dir();
    let Some(disk) = SmallDisk::mount(&dir.path().join("data"), 3 << 20) else {
        return;
    };
    // An eighth of this is 2 MiB for each shard.
    let flags = ["--shards=16", "--memory.limit=256MB"];
    let running =
        Running::start(Engine::Ringscrape, dir.path(), &outage.config(""), &flags).ready();
    running.wait_for_metric(DISK_BYTES, &[], 1.0);
    let filler = disk.fill();
    running.wait_for_metric("ringscrape_memory_bytes", &["wal_tail"], 3.5 * MIB);
    assert_eq!(lost(&running.metrics()), 0.0);

    std::fs::remove_file(filler).unwrap();
    assert_eq!(
        running.reload(&outage.config("max_disk_usage: 1MB")).status,
        200
    );
    wait::until_true("new records are written", 2 * LIMIT, || {
        let before = running.metric(NOT_DURABLE, &[]);
        outage.0.wait_for_scrapes(outage.0.scrapes() + 8);
        running.metric(NOT_DURABLE, &[]) == before
    });
}

#[test]
fn a_tenant_on_one_shard_may_use_the_requests_that_the_others_leave() {
    let counts = Arc::<[AtomicUsize; 2]>::default();
    let seen = counts.clone();
    let recorder = Recorder::judging(move |_| {
        let [now, most] = &*seen;
        most.fetch_max(now.fetch_add(1, Relaxed) + 1, Relaxed);
        std::thread::sleep(Duration::from_millis(200));
        now.fetch_sub(1, Relaxed);
        ScriptedResponse::status(204)
    });
    let bed = Outage(Outage::new().0, recorder);
    let config = bed.config("max_shards: 8, max_samples_per_send: 500");
    let config = config.replace("name: main", "tenant: {label: job}");
    let _running = Running::start_temp(Engine::Ringscrape, &config, &["--shards=8"]);
    wait::until_true("it has half of the requests", LIMIT, || {
        counts[1].load(Relaxed) == 4
    });
}

#[test]
fn a_process_begins_with_the_shards_that_it_needs_and_can_afford() {
    let first = |needed: &str, flags: &[&str]| {
        let dir = temp_dir();
        std::fs::create_dir(dir.path().join("data")).unwrap();
        write_file(dir.path().join("data/shards-needed.json"), needed);
        let running = Running::start(Engine::Ringscrape, dir.path(), "{}", flags).ready();
        running.wait_for_metric("ringscrape_shards", &[], 1.0)
    };
    assert_eq!(first("damaged", &["--shards.max=192"]), 2.0);
    assert_eq!(first("4", &["--shards.max=192"]), 4.0);
    assert_eq!(
        first("64", &["--shards.max=192", "--memory.limit=100MB"]),
        3.0
    );
    assert_eq!(first("64", &["--shards=5", "--memory.limit=100MB"]), 5.0);

    let mut command = Command::new(ringscrape());
    command.env("GOMAXPROCS", "1");
    let running = Running::start_command(Engine::Ringscrape, command, "{}").ready();
    assert_eq!(running.wait_for_metric("ringscrape_shards", &[], 1.0), 1.0);
}

#[test]
#[ignore = "runs five agents for half a minute"]
fn the_comparison_of_settings_verifies_the_samples_of_each() {
    let arguments = "load compare --agent ringscrape --scenario company-settings --side-by-side \
                     --targets 30 --scrape-interval 5s --warmup 10s --windows 1 --window-seconds 10";
    let output = Command::new(ringscrape())
        .args(arguments.split(' '))
        .output()
        .unwrap();
    let table = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && table.contains("| snappy 2.0 | OTLP |"),
        "{table}"
    );
}
