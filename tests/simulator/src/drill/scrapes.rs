//! Turns the drill's records into the scrapes that the real WAL takes.

use super::books::{Record, RecordId};
use super::pages::{self, AUTOMATIC_NAMES, EXPOSED};
use super::targets::{AUTOMATIC, SERIES_NAMES, Series, Target, tenant_of};
use ringscrape_config::EndpointConfig;
use ringscrape_model::division::SeriesDivision;
use ringscrape_wal::definition::{self, Block, BlockEntry, BlockLabels, Hole, Layout, Route, Run};
use ringscrape_wal::scrape::{OptionalColumns, Scrape, SideTimestamp};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The names of a target's labels, in order. Only a relabelled target has the last.
const LABELS: [&str; 4] = ["instance", "job", "team", "version"];

/// The definitions that the scrapes of one process share.
pub(super) struct Scrapes {
    route: Arc<Route>,
    /// Without the last label, and with it.
    blocks: [Arc<Block>; 2],
    /// The same for `pages`: the exposed series, and the automatic ones.
    pages: [[Arc<Block>; 2]; 2],
    is_shaped: bool,
    layouts: BTreeMap<(bool, Series), Arc<Layout>>,
    targets: BTreeMap<u64, Arc<definition::Target>>,
}

impl Scrapes {
    pub(super) fn new() -> Self {
        Self {
            route: Route::new(Vec::<&str>::new()),
            blocks: [3, 4].map(|count| block(&SERIES_NAMES, count)),
            pages: [3, 4].map(|count| {
                [
                    block(&EXPOSED.map(|metric| metric.0), count),
                    block(&AUTOMATIC_NAMES, count),
                ]
            }),
            is_shaped: false,
            layouts: BTreeMap::new(),
            targets: BTreeMap::new(),
        }
    }

    pub(super) fn set_endpoints(&mut self, endpoints: &[Arc<EndpointConfig>]) {
        let mut identities =
            Vec::from_iter(endpoints.iter().map(|endpoint| endpoint.identity.as_str()));
        self.is_shaped = endpoints.iter().any(|endpoint| endpoint.shaping.is_some());
        let division = endpoints.first().filter(|_| self.is_shaped);
        let division = division.and_then(|endpoint| SeriesDivision::route_entry(endpoint));
        identities.extend(division.as_deref());
        identities.sort_unstable();
        self.route = Route::new(identities);
    }

    /// Each sample has the record's id as its value.
    pub(super) fn of(&mut self, id: RecordId, record: &Record) -> Scrape {
        if self.is_shaped {
            return self.of_page(id, record);
        }
        let target = &record.target;
        let block = &self.blocks[usize::from(target.is_relabelled)];
        let layout = self
            .layouts
            .entry((target.is_relabelled, record.samples))
            .or_insert_with(|| Layout::new(runs(block, record.samples)));
        let known = self.targets.entry(target.key);
        Scrape {
            target: known.or_insert_with(|| define(target)).clone(),
            route: self.route.clone(),
            timestamp_ms: record.timestamp_ms,
            layout: layout.clone(),
            values: vec![id as f64; layout.len as usize],
            stale: runs(block, record.markers),
            sides: None,
        }
    }

    /// The samples are those of `pages`.
    fn of_page(&mut self, id: RecordId, record: &Record) -> Scrape {
        let target = &record.target;
        let timestamp_ms = record.timestamp_ms;
        let [exposed, automatic] = &self.pages[usize::from(target.is_relabelled)];
        let runs_of = |series: Series, is_wanted: &dyn Fn(usize) -> bool| {
            let names = pages::names(series).filter(|name| is_wanted(*name));
            let runs = names.map(|name| run(exposed, name as u32, 1));
            Box::from_iter(runs.chain((series & AUTOMATIC != 0).then(|| run(automatic, 0, 2))))
        };
        let layout = self
            .layouts
            .entry((target.is_relabelled, record.samples))
            .or_insert_with(|| Layout::new(runs_of(record.samples, &|_| true)));
        let mut values = Vec::new();
        let mut sides = OptionalColumns::default();
        for (index, name) in (0..).zip(pages::names(record.samples)) {
            let sample = pages::exposed(target.instance, name, timestamp_ms);
            values.push(sample.value);
            match sample.stamp_ms {
                _ if pages::is_repeat(record, name) => sides.skipped.push(index),
                Some(timestamp_ms) => sides.timestamps.push(SideTimestamp {
                    index,
                    timestamp_ms,
                }),
                None => {}
            }
        }
        values.extend(pages::automatic(id, record));
        values.truncate(layout.len as usize);
        let known = self.targets.entry(target.key);
        Scrape {
            target: known.or_insert_with(|| define(target)).clone(),
            route: self.route.clone(),
            timestamp_ms,
            layout: layout.clone(),
            values,
            stale: runs_of(record.markers, &|name| {
                !pages::is_stamped(target.instance, name)
            }),
            sides: (sides != OptionalColumns::default()).then(|| sides.into()),
        }
    }
}

fn define(target: &Target) -> Arc<definition::Target> {
    let instance = target.instance.to_string();
    let job = target.job().to_string();
    let values = [&instance, &job, tenant_of(target.instance), "2"];
    let labels = LABELS.into_iter().zip(values);
    let labels = labels.take(3 + usize::from(target.is_relabelled));
    let labels = labels.map(|(name, value)| (name.into(), value.into()));
    definition::Target::new(target.key, labels.collect())
}

fn runs(block: &Arc<Block>, series: Series) -> Box<[Run]> {
    let chosen = (0..SERIES_NAMES.len() as u32).filter(|index| series >> index & 1 == 1);
    chosen.map(|from| run(block, from, 1)).collect()
}

fn run(block: &Arc<Block>, from: u32, len: u32) -> Run {
    let block = block.clone();
    let to = from + len;
    Run { block, from, to }
}

/// Series with these names, and then this many of the target's labels.
fn block(names: &[&str], label_count: u16) -> Arc<Block> {
    let mut bytes = Vec::new();
    let mut entries = Vec::new();
    let mut holes = Vec::new();
    for name in names {
        bytes.extend([0x0a, 12 + name.len() as u8, 0x0a, 8]);
        bytes.extend(b"__name__");
        bytes.extend([0x12, name.len() as u8]);
        bytes.extend(name.bytes());
        let offset = bytes.len() as u32;
        holes.extend((0..label_count).map(|target_label| Hole {
            offset,
            target_label,
        }));
        entries.push(BlockEntry {
            bytes_end: offset,
            holes_end: holes.len() as u32,
        });
    }
    let labels = BlockLabels {
        bytes: bytes.into(),
        entries: entries.into(),
        holes: holes.into(),
    };
    Block::new(labels, Box::default())
}
