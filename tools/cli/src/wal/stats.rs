//! `ringscrape wal stats`: prints a WAL's totals by time, target and endpoint.

use super::catch_up::Backlog;
use super::directory::Directory;
use super::report::{self, DamageView, SumView};
use super::{Failure, OutputFormat, print, timestamps};
use crate::text::{Text, count, format_duration, or_dash, size};
use ringscrape_wal::cursor::orphans::{BACKLOG_AGE_MS, remedy};
use ringscrape_wal::error::DamageKind;
use ringscrape_wal::format::QUARANTINE_DIR;
use ringscrape_wal::scrape::Position;
use ringscrape_wal::storage::{FsStorage, Storage};
use ringscrape_wal::tools::survey::{EndpointSum, Survey};
use ringscrape_wal::tools::walk::walk;
use ringscrape_wal::tools::{cursors, segment_sizes};
use serde::Serialize;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

/// The maximum number of rows in the histogram of samples over time.
const SLOTS_MAX: usize = 24;
/// The width of the longest histogram bar, in characters.
const BAR_WIDTH: u64 = 40;
/// An endpoint with less lag than this counts as up to date.
const UP_TO_DATE_LAG_SECONDS: f64 = 10.0;

#[derive(Debug, Serialize)]
struct StatsView {
    directory: String,
    in_use_by: Option<u32>,
    /// The number of segment files. `disk_bytes` is their total size.
    segments: u64,
    disk_bytes: u64,
    #[serde(flatten)]
    total: SumView,
    shards: Vec<ShardView>,
    by_time: ByTimeView,
    targets: Vec<TargetView>,
    targets_total: usize,
    endpoints: Vec<EndpointView>,
    cursor_slots_damaged: u32,
    quarantined_bytes: u64,
    damage: Vec<DamageView>,
}

#[derive(Debug, Default, Serialize)]
struct ShardView {
    shard: String,
    segments: u64,
    disk_bytes: u64,
    samples: u64,
}

#[derive(Debug, Serialize)]
struct ByTimeView {
    slot_seconds: i64,
    slots: Vec<SlotView>,
}

#[derive(Debug, Serialize)]
struct SlotView {
    begin: String,
    samples: u64,
}

#[derive(Debug, Serialize)]
struct TargetView {
    job: String,
    instance: String,
    series: u32,
    #[serde(flatten)]
    sum: SumView,
}

#[derive(Debug, Serialize)]
struct EndpointView {
    endpoint: String,
    /// The records that the endpoint has not acknowledged.
    unsent: SumView,
    /// The time from the oldest unsent sample to the newest sample in the WAL.
    behind_seconds: f64,
    /// The estimated time to catch up at the current rate. `None` if no process is sending or the
    /// backlog is not shrinking.
    seconds_left: Option<f64>,
    /// The samples that were sent but not yet acknowledged when the endpoint's position was last
    /// saved.
    unacknowledged_samples: u64,
    cursors: Vec<CursorView>,
    /// How to send the backlog, if the endpoint was removed without a successor.
    remedy: Option<String>,
}

#[derive(Debug, Serialize)]
struct CursorView {
    shard: String,
    /// The WAL position (segment and offset) before which the endpoint has acknowledged everything.
    low_water: String,
    highest_sent: String,
    /// When the endpoint was removed from the configuration.
    removed_at: Option<String>,
}

pub(super) fn run(dir: &Path, targets_max: usize, format: OutputFormat) -> Result<u8, Failure> {
    let directory = Directory::open(dir)?;
    let view = read(&directory, targets_max)?;
    print(format, &view, |out, view| {
        render(out, view, directory.notice())
    });
    Ok(0)
}

fn read(directory: &Directory, targets_max: usize) -> Result<StatsView, Failure> {
    let backlog = match directory.in_use_by {
        Some(_) => Some(Backlog::new(directory)?),
        None => None,
    };
    let mut survey = Survey::default();
    let mut shards = Vec::new();
    let mut damage = Vec::new();
    let mut cursor_slots_damaged = 0;
    let mut quarantined_bytes = 0;
    let mut listed = Vec::new();
    for (name, dir) in &directory.shards {
        // Read the endpoints' saved positions (cursors) before the segments, so that data
        // acknowledged between the two reads is not counted as lost.
        let cursors = cursors(&FsStorage, dir)?;
        listed.push((name, dir, cursors, segment_sizes(&FsStorage, dir)?));
    }
    let mut progress = directory.progress()?;
    for (name, dir, cursors, files) in listed {
        cursor_slots_damaged += cursors.slots_damaged;
        survey.begin_dir(name, &cursors.cursors);
        let samples_before = survey.all.samples;
        let mut shard = ShardView {
            shard: name.clone(),
            ..ShardView::default()
        };
        let newest = files.last().map(|file| file.0);
        for (segment, bytes) in files {
            let walked = match walk(&FsStorage, dir, segment, &mut |head| survey.record(head)) {
                Ok(walked) => walked,
                // A running ringscrape has just deleted the segment, because all endpoints
                // acknowledged it.
                Err(error) if error.source.kind() == ErrorKind::NotFound => continue,
                Err(error) => return Err(error.into()),
            };
            shard.segments += 1;
            shard.disk_bytes += walked.bytes;
            let is_active = directory.in_use_by.is_some() && Some(segment) == newest;
            damage.extend(
                walked
                    .damage
                    .iter()
                    .filter(|place| !(is_active && place.kind == DamageKind::TornTail))
                    .map(|place| DamageView::new(dir, place)),
            );
            progress.add(bytes, name);
        }
        let quarantine = FsStorage.list(&dir.join(QUARANTINE_DIR));
        quarantined_bytes += quarantine
            .iter()
            .flatten()
            .map(|entry| entry.bytes)
            .sum::<u64>();
        shard.samples = survey.all.samples - samples_before;
        shards.push(shard);
    }
    drop(progress);
    let (slot_ms, slots) = survey.by_time(SLOTS_MAX);
    let newest_ms = survey.all.newest_ms;
    let mut targets: Vec<_> = survey.targets.values().collect();
    targets.sort_by_key(|target| (Reverse(target.sum.samples), &target.job, &target.instance));
    let mut endpoints: Vec<EndpointView> = survey
        .endpoints
        .iter()
        .map(|(endpoint, sum)| endpoint_view(endpoint, sum, newest_ms))
        .collect();
    let is_behind = |view: &EndpointView| view.behind_seconds >= UP_TO_DATE_LAG_SECONDS;
    if let Some(backlog) = backlog {
        let seconds = match endpoints.iter().any(is_behind) {
            true => backlog.seconds_left(directory)?,
            false => BTreeMap::new(),
        };
        for endpoint in &mut endpoints {
            endpoint.seconds_left = match is_behind(endpoint) {
                true => seconds.get(&*endpoint.endpoint).copied(),
                false => Some(0.0),
            };
        }
    }
    Ok(StatsView {
        directory: directory.path.display().to_string(),
        in_use_by: directory.in_use_by,
        segments: shards.iter().map(|shard| shard.segments).sum(),
        disk_bytes: shards.iter().map(|shard| shard.disk_bytes).sum(),
        total: SumView::from(&survey.all),
        shards,
        by_time: ByTimeView {
            slot_seconds: slot_ms / 1_000,
            slots: slots
                .into_iter()
                .map(|(begin, samples)| SlotView {
                    begin: timestamps::format(begin),
                    samples,
                })
                .collect(),
        },
        targets_total: targets.len(),
        targets: targets
            .into_iter()
            .take(targets_max)
            .map(|target| TargetView {
                job: target.job.clone(),
                instance: target.instance.clone(),
                series: target.series,
                sum: SumView::from(&target.sum),
            })
            .collect(),
        endpoints,
        cursor_slots_damaged,
        quarantined_bytes,
        damage,
    })
}

fn endpoint_view(endpoint: &str, sum: &EndpointSum, newest_ms: i64) -> EndpointView {
    let text = |at: Position| format!("{}:{}", at.segment, at.offset);
    let behind_ms = match sum.unsent.records {
        0 => 0,
        _ => newest_ms.saturating_sub(sum.unsent.oldest_ms),
    };
    let mut removals = sum
        .cursors
        .values()
        .filter_map(|cursor| cursor.removed_at_ms);
    let is_orphan = removals.any(|at| at.saturating_sub(sum.unsent.oldest_ms) >= BACKLOG_AGE_MS);
    EndpointView {
        endpoint: endpoint.to_owned(),
        remedy: is_orphan.then(|| remedy(endpoint)),
        unsent: SumView::from(&sum.unsent),
        behind_seconds: behind_ms as f64 / 1e3,
        seconds_left: None,
        unacknowledged_samples: sum.sent_unacknowledged.samples,
        cursors: sum
            .cursors
            .iter()
            .map(|(shard, cursor)| CursorView {
                shard: shard.clone(),
                low_water: text(cursor.low_water),
                highest_sent: text(cursor.highest_sent),
                removed_at: cursor.removed_at_ms.map(timestamps::format),
            })
            .collect(),
    }
}

fn render(out: &mut Text, view: &StatsView, notice: Option<String>) {
    writeln!(out, "WAL in {}", view.directory);
    if let Some(notice) = notice {
        writeln!(out, "{notice}");
    }
    let per_sample = view.disk_bytes as f64 / view.total.samples.max(1) as f64;
    writeln!(
        out,
        "{}, {}, {} on disk, {} scrapes, {} samples, {per_sample:.2} bytes a sample",
        count(view.shards.len() as u64, "shard"),
        count(view.segments, "segment"),
        size(view.disk_bytes),
        view.total.records,
        view.total.samples
    );
    if let (Some(oldest), Some(newest)) = (&view.total.oldest, &view.total.newest) {
        writeln!(out, "from {oldest} to {newest}");
    }
    if view.shards.len() > 1 {
        writeln!(out);
        let rows = view.shards.iter().map(|shard| {
            vec![
                shard.shard.clone(),
                shard.segments.to_string(),
                size(shard.disk_bytes),
                shard.samples.to_string(),
            ]
        });
        out.table("SHARD, >SEGMENTS, >DISK, >SAMPLES", rows);
    }
    by_time(out, &view.by_time);
    targets(out, view);
    endpoints(out, view);
    writeln!(out);
    if view.cursor_slots_damaged > 0 {
        writeln!(
            out,
            "{} saved copies of the send positions are damaged: some samples may be sent again",
            view.cursor_slots_damaged
        );
    }
    if view.quarantined_bytes > 0 {
        let bytes = size(view.quarantined_bytes);
        writeln!(out, "{bytes} of damaged data in quarantine folders");
    }
    report::damage(out, &view.damage);
}

fn by_time(out: &mut Text, by_time: &ByTimeView) {
    if by_time.slots.is_empty() {
        return;
    }
    writeln!(out);
    let length = format_duration(by_time.slot_seconds.unsigned_abs() * 1_000);
    let most = by_time.slots.iter().map(|slot| slot.samples).max();
    let most = most.unwrap_or(1).max(1);
    let rows = by_time.slots.iter().map(|slot| {
        let bar = (u128::from(slot.samples) * u128::from(BAR_WIDTH)).div_ceil(u128::from(most));
        vec![
            slot.begin.clone(),
            slot.samples.to_string(),
            "#".repeat(bar as usize),
        ]
    });
    out.table(&format!("FROM, >SAMPLES, in {length} each"), rows);
}

fn targets(out: &mut Text, view: &StatsView) {
    if view.targets.is_empty() {
        return;
    }
    writeln!(out);
    let rows = view.targets.iter().map(|target| {
        vec![
            or_dash(Some(&target.job)),
            or_dash(Some(&target.instance)),
            target.series.to_string(),
            target.sum.records.to_string(),
            target.sum.samples.to_string(),
            size(target.sum.bytes),
            or_dash(target.sum.oldest.as_deref()),
            or_dash(target.sum.newest.as_deref()),
        ]
    });
    let head = "JOB, INSTANCE, >SERIES, >SCRAPES, >SAMPLES, >BYTES, OLDEST, NEWEST";
    out.table(head, rows);
    let hidden = view.targets_total - view.targets.len();
    if hidden > 0 {
        writeln!(out, "and {hidden} more targets: see --targets");
    }
}

fn endpoints(out: &mut Text, view: &StatsView) {
    writeln!(out);
    if view.endpoints.is_empty() {
        writeln!(out, "no endpoint");
        return;
    }
    let rows = view.endpoints.iter().map(|endpoint| {
        let removed = endpoint
            .cursors
            .iter()
            .find_map(|c| c.removed_at.as_deref());
        let state = match removed {
            _ if endpoint.cursors.is_empty() => "no cursor: gets all".to_owned(),
            Some(at) => format!("removed from the configuration at {at}"),
            None => "configured".to_owned(),
        };
        vec![
            endpoint.endpoint.clone(),
            size(endpoint.unsent.bytes),
            endpoint.unsent.samples.to_string(),
            endpoint.unacknowledged_samples.to_string(),
            format_duration((endpoint.behind_seconds * 1e3) as u64),
            match endpoint.seconds_left {
                Some(0.0) => "now".to_owned(),
                Some(seconds) => format_duration((seconds * 1e3) as u64),
                None if view.in_use_by.is_some() && removed.is_none() => "never".to_owned(),
                None => "-".to_owned(),
            },
            or_dash(endpoint.unsent.oldest.as_deref()),
            state,
        ]
    });
    let head = "ENDPOINT, >UNSENT, >SAMPLES, >ON THE WAY, >BEHIND, >DONE IN, OLDEST UNSENT, STATE";
    out.table(head, rows);
    for endpoint in &view.endpoints {
        if let Some(remedy) = &endpoint.remedy {
            let samples = count(endpoint.unsent.samples, "unsent sample");
            writeln!(
                out,
                "a removed endpoint leaves {samples} for a day: {remedy}"
            );
        }
    }
}
