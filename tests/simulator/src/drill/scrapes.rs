//! Turns the drill's records into the scrapes that the real log takes.

use super::books::{Record, RecordId};
use super::targets::{SERIES_NAMES, Series, Target, tenant_of};
use ringscrape_config::Endpoint;
use ringscrape_wal::definition::{self, Block, BlockEntry, BlockLabels, Hole, Layout, Route, Run};
use ringscrape_wal::scrape::Scrape;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The names of a target's labels, in order. Only a relabelled target has the last.
const LABELS: [&str; 4] = ["instance", "job", "team", "version"];

/// The definitions that the scrapes of one process share.
pub(super) struct Scrapes {
    route: Arc<Route>,
    /// Without the last label, and with it.
    blocks: [Arc<Block>; 2],
    layouts: BTreeMap<(bool, Series), Arc<Layout>>,
    targets: BTreeMap<u64, Arc<definition::Target>>,
}

impl Scrapes {
    pub(super) fn new() -> Self {
        Self {
            route: Route::new(Vec::<&str>::new()),
            blocks: [block(3), block(4)],
            layouts: BTreeMap::new(),
            targets: BTreeMap::new(),
        }
    }

    pub(super) fn set_endpoints(&mut self, endpoints: &[Arc<Endpoint>]) {
        let mut identities = Vec::from_iter(endpoints.iter().map(|one| one.identity.as_str()));
        identities.sort_unstable();
        self.route = Route::new(identities);
    }

    /// Each sample has the record's id as its value.
    pub(super) fn of(&mut self, id: RecordId, record: &Record) -> Arc<Scrape> {
        let target = &record.target;
        let block = &self.blocks[usize::from(target.is_relabelled)];
        let layout = (self.layouts.entry((target.is_relabelled, record.samples)))
            .or_insert_with(|| Layout::new(runs(block, record.samples)));
        let known = self.targets.entry(target.key);
        Arc::new(Scrape {
            target: known.or_insert_with(|| define(target)).clone(),
            route: self.route.clone(),
            timestamp_ms: record.timestamp_ms,
            layout: layout.clone(),
            values: vec![id as f64; layout.len as usize],
            stale: runs(block, record.markers),
            sides: None,
        })
    }
}

fn define(target: &Target) -> Arc<definition::Target> {
    let (instance, job) = (target.instance.to_string(), target.job().to_string());
    let values = [&instance, &job, tenant_of(target.instance), "2"];
    let labels = LABELS.into_iter().zip(values);
    let labels = labels.take(3 + usize::from(target.is_relabelled));
    let labels = labels.map(|(name, value)| (name.into(), value.into()));
    definition::Target::new(target.key, labels.collect())
}

fn runs(block: &Arc<Block>, series: Series) -> Box<[Run]> {
    let chosen = (0..SERIES_NAMES.len() as u32).filter(|index| series >> index & 1 == 1);
    let run = |from| Run {
        block: block.clone(),
        from,
        to: from + 1,
    };
    chosen.map(run).collect()
}

/// All series, each with its name and then this many of the target's labels.
fn block(label_count: u16) -> Arc<Block> {
    let (mut bytes, mut entries, mut holes) = (Vec::new(), Vec::new(), Vec::new());
    for name in SERIES_NAMES {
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
