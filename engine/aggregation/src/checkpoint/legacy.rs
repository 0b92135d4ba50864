//! Reads the checkpoints of the old release `f3ba5ddf`, which tracked inputs separately for each
//! shard and target.
//!
//! The version byte is followed by 17 unused bytes, and then by parts. Each part is its length in 8
//! bytes and its content in postcard's format. The first part holds the results, and each further
//! part holds one shard.

use super::{DamagedCheckpoint, Head, ReadProgress};
use crate::baseline::Baseline;
use crate::collector::SavedCollector;
use crate::inputs::{Flags, NO_GROUP, SavedInput};
use crate::plan::GroupKey;
use crate::results::{Results, STRIPES};
use crate::sources::Source;
use crate::stripe::Stripe;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) const VERSION: u8 = 2;
const UNUSED_BYTES: usize = 17;

#[derive(Deserialize)]
struct LegacyResults {
    stripes: [Stripe; STRIPES as usize],
    end_ms: i64,
    last_ms: (i64, i64),
    intervals: u64,
}

#[derive(Deserialize)]
struct LegacyShard {
    /// The position from which the WAL is needed, and the position up to which it had been read.
    positions: [(u64, u32); 2],
    closed_ms: i64,
    _baseline: (i64, bool, bool),
    /// The longest scrape interval and timeout, the jobs' hash, and whether there was a cluster.
    conditions: (i64, i64, u64, bool),
    labels: Vec<Option<Arc<[u8]>>>,
    ids: Vec<Vec<u64>>,
    groups: Vec<Vec<u32>>,
    /// For each `Inputs` of each target in turn, its indexes into `ids` and `groups`.
    lists: Vec<(usize, usize)>,
    targets: Vec<(u64, LegacyTarget)>,
}

#[derive(Deserialize)]
struct LegacyTarget {
    current: Inputs,
    ended: Vec<(i64, Inputs)>,
    histograms: BTreeMap<u64, (Box<[u8]>, i64)>,
    last_ms: i64,
    counted_ms: i64,
    _idle_ms: i64,
    left_ms: Option<i64>,
    _is_up: bool,
    is_baseline: bool,
    _is_inherited: bool,
    is_replica: bool,
}

#[derive(Deserialize)]
struct Inputs {
    values: Vec<f64>,
    /// One entry for each input. Its second element is the timestamp of the input's last sample.
    spans: Vec<(f64, i64, i64)>,
}

pub(super) fn read(
    bytes: &[u8],
    interval_ms: i64,
) -> Result<(Head, Vec<SavedInput>), DamagedCheckpoint> {
    let mut rest = bytes.get(UNUSED_BYTES..).ok_or(DamagedCheckpoint)?;
    let mut parts = Vec::new();
    while let Some((len, after)) = rest.split_first_chunk() {
        let len = usize::try_from(u64::from_le_bytes(*len)).map_err(|_| DamagedCheckpoint)?;
        let (part, after) = after.split_at_checked(len).ok_or(DamagedCheckpoint)?;
        parts.push(part);
        rest = after;
    }
    let (merger, shards) = parts.split_first().ok_or(DamagedCheckpoint)?;
    let merger: LegacyResults = postcard::from_bytes(merger).map_err(|_| DamagedCheckpoint)?;
    let mut progress = ReadProgress {
        are_results_new: true,
        ..ReadProgress::default()
    };
    let mut saved = SavedCollector::default();
    let mut inputs = Vec::new();
    for part in shards {
        let shard: LegacyShard = postcard::from_bytes(part).map_err(|_| DamagedCheckpoint)?;
        progress.positions.push(shard.positions[0]);
        progress.saved_ms = shard.closed_ms;
        progress.jobs_hash = shard.conditions.2;
        add_shard(shard, &mut saved, &mut inputs)?;
    }
    saved.closed_ms = (merger.end_ms - interval_ms).max(0);
    let stripes = (0..)
        .zip(merger.stripes)
        .map(|(number, stripe)| ((Arc::default(), number), stripe));
    let results = Results {
        stripes: stripes.collect(),
        last_ms: merger.last_ms,
        intervals: merger.intervals,
        ..Results::default()
    };
    Ok(((progress, results, saved), inputs))
}

fn add_shard(
    shard: LegacyShard,
    saved: &mut SavedCollector,
    inputs: &mut Vec<SavedInput>,
) -> Result<(), DamagedCheckpoint> {
    let first_group = saved.groups.len() as u32;
    let mut lists = shard.lists.into_iter();
    let key = |labels| GroupKey {
        tenant: Arc::default(),
        labels,
    };
    saved
        .groups
        .extend(shard.labels.into_iter().map(|labels| labels.map(key)));
    for (key, mut target) in shard.targets {
        let number = saved.sources.len() as u32;
        let mut target_inputs = BTreeMap::new();
        let ended = target.ended.iter().map(|(_, list)| (list, false));
        for (list, is_live) in ended.chain([(&target.current, true)]) {
            let (ids, groups) = lists.next().ok_or(DamagedCheckpoint)?;
            let (ids, groups) = shard
                .ids
                .get(ids)
                .zip(shard.groups.get(groups))
                .ok_or(DamagedCheckpoint)?;
            for (index, ((id, group), value)) in
                ids.iter().zip(groups).zip(&list.values).enumerate()
            {
                let histogram = target.histograms.get(id).map(|(bytes, _)| bytes.clone());
                if value.is_nan() && histogram.is_none() {
                    continue;
                }
                let is_known = saved
                    .groups
                    .get(first_group.saturating_add(*group) as usize);
                let group = is_known
                    .and_then(Option::as_ref)
                    .map_or(NO_GROUP, |_| first_group + group);
                let sampled_ms = list.spans.get(index).map_or(0, |span| span.1);
                let mut input = SavedInput::new(id.wrapping_add(key), *value, sampled_ms, group);
                input.input.at_ms = target.counted_ms;
                input.histogram = histogram;
                input.flags.set(Flags::LIVE, is_live);
                target_inputs.insert(*id, input);
            }
        }
        for (id, (bytes, _)) in std::mem::take(&mut target.histograms) {
            let new =
                || SavedInput::new(id.wrapping_add(key), f64::NAN, target.counted_ms, NO_GROUP);
            target_inputs.entry(id).or_insert_with(new).histogram = Some(bytes);
        }
        inputs.extend(target_inputs.into_values().map(|mut input| {
            input.input.source = number;
            input
        }));
        saved.replicas.extend(target.is_replica.then_some(key));
        let source = Source {
            key,
            interval_ms: shard.conditions.0.min(crate::LOOKBACK_MS / 2),
            last_ms: target.counted_ms.min(target.last_ms),
            baseline: match target.is_baseline {
                true => Baseline::Unknown,
                false => Baseline::Unstated,
            },
            left_ms: target.left_ms.map(|left_ms| left_ms - 1),
            has_relative_ids: true,
            ..Source::default()
        };
        saved.sources.push((number, source));
    }
    Ok(())
}
