//! Draws aggregation rules and a downsampling interval, and runs the real aggregator for a node.

use super::Ms;
use super::disk::Volume;
use crate::random::Random;
use ringscrape_aggregation::{
    Aggregator, Checkpoints, DamagedCheckpoint, Intake, JobHashes, Node, PreviousRules, Rules,
    Takeovers,
};
use ringscrape_assignment::shard_of;
use ringscrape_config::read_aggregation_rule;
use ringscrape_model::relabel::shaping::Output;
use ringscrape_shard::internal::aggregating::ScrapeStatus;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The keys of an entry of `remote_write`, on one line each. If it `keeps_unmatched`, as by
/// default, it sends the series that no rule matches, even without downsampling.
pub(super) fn draw(random: &mut Random, keeps_unmatched: bool) -> Vec<String> {
    let mut pick = |count: usize| random.below(count as u64) as usize;
    let first = pick(5);
    let mut rules = Vec::new();
    for index in 0..1 + pick(2) {
        let seconds = [1, 3, 4, 6, 10][(first + index) % 5];
        let names = ["counter", "gauge", "passing", "counter|passing"][pick(4)];
        let groupings = [
            "by: [job]",
            "without: [instance]",
            "by: [instance]",
            "by: []",
        ];
        let grouping = groupings[pick(if seconds < 4 { 2 } else { 4 })];
        let mut outputs = Vec::from_iter(Output::ALL.map(|(_, name)| name));
        outputs.retain(|name| *name != "histogram_bucket");
        // The outputs that remember their inputs have the most to get wrong.
        let mut drawn = vec![["sum", "total", "rate_sum"][pick(3)]];
        drawn.extend((0..pick(4)).map(|_| outputs[pick(outputs.len())]));
        // With many groups or results, the buckets would be more than the rate limit lets through.
        if seconds > 4 && grouping == groupings[0] && drawn.len() < 3 {
            drawn.push("histogram_bucket");
        }
        drawn.sort_unstable();
        drawn.dedup();
        let outputs = drawn.join(", ").replace("quantiles", "'quantiles(0.5)'");
        let dedup_ms = [0, 0, seconds * 1_000, seconds * 500][pick(4)];
        rules.push(format!(
            "{{match: '{{__name__=~\"{names}\"}}', interval: {seconds}s, {grouping}, \
             dedup_interval: {dedup_ms}ms, outputs: [{outputs}]}}"
        ));
    }
    let downsampling_s = [0, 0, 5, 12][pick(4)];
    let rules = rules.join(", ");
    let drops = downsampling_s == 0 && !keeps_unmatched;
    vec![
        format!("aggregation: {{drop_input: {drops}, rules: [{rules}]}}"),
        format!("downsampling_interval: {downsampling_s}s"),
    ]
}

/// The folder `aggregation` of a disk.
#[derive(Debug, Clone, Default)]
pub(super) struct CheckpointFiles {
    files: Rc<RefCell<BTreeMap<u64, Vec<u8>>>>,
    is_full: Arc<AtomicBool>,
    /// The files whose last write in this run has failed.
    unsaved: BTreeSet<u64>,
}

impl CheckpointFiles {
    pub(super) fn has_unsaved(&self) -> bool {
        !self.unsaved.is_empty()
    }

    pub(super) fn earlier(&mut self) -> PreviousRules {
        PreviousRules::load(self, read_aggregation_rule)
    }
}

impl Checkpoints for CheckpointFiles {
    fn load(
        &mut self,
        _: &str,
        file: u64,
        read: &mut dyn FnMut(&[u8]) -> Result<(), DamagedCheckpoint>,
    ) {
        if let Some(bytes) = self.files.borrow().get(&file) {
            read(bytes).expect("a checkpoint cannot be read");
        }
    }

    fn save(
        &mut self,
        _: &str,
        file: u64,
        write: &dyn Fn(&mut dyn Write) -> io::Result<()>,
    ) -> bool {
        let mut bytes = Vec::new();
        let is_saved = !self.is_full.load(Relaxed) && write(&mut bytes).is_ok();
        self.files
            .borrow_mut()
            .extend(is_saved.then_some((file, bytes)));
        match is_saved {
            true => self.unsaved.remove(&file),
            false => self.unsaved.insert(file),
        };
        is_saved
    }

    fn keep_only(&mut self, files: &[u64]) {
        self.files
            .borrow_mut()
            .retain(|file, _| files.contains(file));
    }
}

/// What the engine's control loop and its thread for aggregation hold.
pub(super) struct Aggregation {
    pub(super) rules: Rules,
    pub(super) jobs: JobHashes,
    pub(super) aggregator: Aggregator,
    pub(super) files: CheckpointFiles,
    pub(super) takeovers: Option<Takeovers>,
    /// Whether scraping is paused.
    pub(super) is_paused: bool,
    /// The earliest time for its next request.
    pub(super) ask_ms: Ms,
}

impl Aggregation {
    pub(super) fn new(name: String, volume: &Volume, shard_count: usize, now_ms: Ms) -> Self {
        let is_clustered = true;
        let mut files = CheckpointFiles {
            files: volume.checkpoints.files.clone(),
            is_full: volume.is_full.clone(),
            unsaved: BTreeSet::new(),
        };
        Self {
            rules: Rules::new(Node { name, is_clustered }, files.earlier()),
            aggregator: Aggregator::new(shard_count, shard_of, is_clustered, now_ms),
            jobs: JobHashes::default(),
            files,
            takeovers: None,
            is_paused: false,
            ask_ms: now_ms,
        }
    }
}

/// A shard whose scrapes take no time.
pub(super) struct Instant<'a> {
    pub(super) intake: &'a Intake,
    pub(super) begun_ms: Option<Ms>,
}

impl ScrapeStatus for Instant<'_> {
    fn intake(&self) -> &Intake {
        self.intake
    }

    fn begun_ms(&self) -> Option<i64> {
        self.begun_ms
    }

    fn running(&self) -> Vec<(u64, i64)> {
        Vec::new()
    }

    fn is_replica(&self, _: u64) -> bool {
        false
    }
}
