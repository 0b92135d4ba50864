//! Checks that a day's backlog arrives whole at a Prometheus without an out-of-order window.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use ringscrape_tests::command::{cli, run};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::node::{self, Node};
use ringscrape_tests::prometheus::Prometheus;
use ringscrape_tests::wait;
use ringscrape_wal::definition::{Block, BlockEntry, BlockLabels, Layout, Route, Run, Target};
use ringscrape_wal::log::{LogOptions, ShardLog, Write};
use ringscrape_wal::recovery::segment_path;
use ringscrape_wal::scrape::Scrape;
use ringscrape_wal::storage::{FsStorage, Storage};

const LIMIT: Duration = Duration::from_secs(180);

fn config(receiver: &Prometheus, keys: &str) -> String {
    let url = format!("http://{}/api/v1/write", receiver.address);
    format!("remote_write: [{{name: store, url: '{url}', {keys}}}]")
}

/// This many series of the metric `backlog`, with labels that no other target has.
fn layout(target: u64, series: u32) -> Arc<Layout> {
    let mut bytes = Vec::new();
    let mut entries = Vec::new();
    for number in 0..series {
        for (name, value) in [
            ("__name__", "backlog"),
            ("id", &format!("{target}-{number}")),
        ] {
            bytes.extend([0x0a, (4 + name.len() + value.len()) as u8]);
            for (tag, text) in [(0x0a, name), (0x12, value)] {
                bytes.extend([tag, text.len() as u8].into_iter().chain(text.bytes()));
            }
        }
        entries.push(BlockEntry {
            bytes_end: bytes.len() as u32,
            holes_end: 0,
        });
    }
    let labels = BlockLabels {
        bytes: bytes.into(),
        entries: entries.into(),
        holes: [].into(),
    };
    let block = Block::new(labels, [].into());
    Layout::new(
        [Run {
            block,
            from: 0,
            to: series,
        }]
        .into(),
    )
}

/// Writes the unsent WALs of four unequal shards for the last `hours`, and returns their samples.
/// The first shard's has a gap of five hours.
fn write_backlog(storage: &Path, node: u64, hours: i64) -> u64 {
    let now_ms = UNIX_EPOCH.elapsed().expect("the clock is set").as_millis() as i64;
    let mut samples = 0;
    for (shard, series) in (0..).zip([1, 3, 20, 150 / (1 + 9 * node as u32)]) {
        let key = 4 * node + shard;
        let dir = storage.join(format!("wal/shard-{shard:03}"));
        std::fs::create_dir_all(&dir).expect("cannot make a directory");
        let mut wal = ShardLog::new(LogOptions::default(), 1);
        wal.adopt(Default::default());
        let mut scrape = Scrape {
            target: Target::new(key, [("job".into(), "old".into())].into()),
            route: Route::new(["store"]),
            timestamp_ms: 0,
            layout: layout(key, series),
            values: vec![1.0; series as usize],
            stale: [].into(),
            sides: None,
        };
        for minutes in (0..hours * 60)
            .rev()
            .filter(|ago| shard > 0 || !(600..900).contains(ago))
        {
            scrape.timestamp_ms = now_ms - minutes * 60_000;
            wal.append(Arc::new(scrape.clone()), scrape.timestamp_ms);
            samples += u64::from(series);
            if minutes % 60 == 0 {
                wal.close();
            }
        }
        for write in wal.take_writes(now_ms) {
            if let Write::Bytes {
                segment,
                offset,
                bytes,
            } = write
            {
                let written =
                    FsStorage.write_at(&segment_path(&dir, segment), offset.into(), &bytes);
                written.expect("cannot write a segment");
            }
        }
    }
    write_file(storage.join("wal/shards"), "4 3\n");
    samples
}

fn stored(receiver: &Prometheus) -> u64 {
    let sums = receiver.samples("sum(count_over_time(backlog[2d]))");
    sums.first().map_or(0, |(_, sum)| *sum as u64)
}

/// Lets nodes with these shard counts and hours of backlog find the receiver down, and then up.
fn catch_up(shapes: &[(usize, i64)], keys: &str) {
    let dir = temp_dir();
    let Some(mut receiver) = Prometheus::start(&[]) else {
        return;
    };
    receiver.stop();
    let names = &["a", "b", "c"][..shapes.len()];
    let mut nodes = node::on_loopback(dir.path(), names, &config(&receiver, keys), &[]);
    let peers = node::addresses(&nodes);
    let mut samples = 0;
    for ((number, node), (shards, hours)) in (0..).zip(&mut nodes).zip(shapes) {
        samples += write_backlog(&dir.path().join(&node.name).join("data"), number, *hours);
        node.set_shards(*shards);
        node.spawn(&peers);
    }
    nodes.iter_mut().for_each(Node::wait_ready);
    let sum = |what: &str| {
        let name = format!("prometheus_remote_storage_samples_{what}");
        nodes
            .iter()
            .map(|node| node.metric(&name, &[]) as u64)
            .sum::<u64>()
    };
    wait::until_true("requests fail", LIMIT, || sum("retried_total") > 0);
    receiver.resume();
    let state = || format!("{} of {samples} samples", stored(&receiver));
    wait::until("the backlog is stored", LIMIT, state, || {
        assert_eq!(sum("failed_total"), 0, "samples were refused");
        (sum("total") >= samples && stored(&receiver) == samples).then_some(())
    });
}

#[test]
fn three_nodes_of_four_shards_deliver_a_day() {
    catch_up(&[(4, 24), (4, 24), (4, 2)], "");
}

#[test]
fn the_wals_of_a_former_shard_count_go_side_by_side() {
    catch_up(&[(2, 24)], "");
}

#[test]
fn a_tenants_queues_keep_in_step() {
    catch_up(&[(4, 24), (1, 24)], "tenant: {label: job}");
}

#[test]
fn wal_send_keeps_the_shards_in_step() {
    let dir = temp_dir();
    let Some(receiver) = Prometheus::start(&[]) else {
        return;
    };
    let storage = dir.path().join("data");
    let file = dir.path().join("config.yml");
    let samples = write_backlog(&storage, 0, 24);
    write_file(&file, config(&receiver, ""));
    run(cli(&["wal", "send", "--config.file"])
        .arg(file)
        .arg(storage))
    .expect(0);
    assert_eq!(stored(&receiver), samples);
}
