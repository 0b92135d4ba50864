//! Runs the intakes and the aggregator of one process on WALs in memory, with a fake clock. The
//! simulator runs them in a cluster.

mod changes;
mod counters;
mod outputs;
mod raw;
mod waiting;

use crate::labels::{self, SeriesLabels};
use crate::*;
use ringscrape_config::{Config, read_aggregation_rule};
use ringscrape_model::labels::LabelsBuilder;
use ringscrape_model::settings::EndpointConfig;
use ringscrape_wal::definition::{Block, BlockEntry, BlockLabels, Hole};
use ringscrape_wal::definition::{Layout, Route, Run, Target};
use ringscrape_wal::log::{LogOptions, ShardLog};
use ringscrape_wal::scrape::{OptionalColumns, Position, STALE_NAN_BITS, Scrape, SideTimestamp};
use ringscrape_wal::tail::TailRead;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// Tests give times in seconds after this one.
const START_MS: i64 = 1_800_000_000_000;
const JOBS: JobHashes = JobHashes {
    all: 1,
    clustered: 1,
};

fn ms(seconds: i64) -> i64 {
    START_MS + seconds * 1_000
}

fn endpoints(keys: &str) -> Vec<Arc<EndpointConfig>> {
    let text = format!("remote_write: [{{name: a, url: 'http://a/', {keys}}}]");
    let config = Config::parse(Path::new("/r.yml"), &text, &|_| None).expect("a valid file");
    config.endpoints()
}

/// A new block of series written as `NAME LABEL=VALUE ...`, with both labels of the target.
fn run(series: &[&str]) -> Run {
    let mut bytes = Vec::new();
    let mut entries = Vec::new();
    let mut holes = Vec::new();
    for text in series {
        let mut own = LabelsBuilder::new();
        for word in text.split(' ') {
            let (name, value) = word.split_once('=').unwrap_or(("__name__", word));
            own.set_text(name, value);
        }
        labels::encode(&own, &mut bytes);
        let offset = bytes.len() as u32;
        for (target_label, name) in (0..).zip(["instance", "job"]) {
            let hole = Hole {
                offset,
                target_label,
            };
            holes.extend(own.get(name).is_none().then_some(hole));
        }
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
    Run {
        block: Block::new(labels, Box::default()),
        from: 0,
        to: series.len() as u32,
    }
}

/// A scrape of the target with this number. It has failed if there are no samples.
fn scrape(target: u64, second: i64, samples: &[(&str, f64)]) -> Scrape {
    let (series, mut values): (Vec<&str>, Vec<f64>) = samples.iter().copied().unzip();
    values.push(f64::from(u8::from(!samples.is_empty())));
    let runs = [run(&series), run(&["up"])].into_iter();
    let labels = [("instance", target.to_string()), ("job", "j".to_owned())];
    let labels = labels.map(|(name, value)| (name.into(), value.into()));
    Scrape {
        target: Target::new(target, labels.into()),
        route: Route::new(["a"]),
        timestamp_ms: ms(second),
        layout: Layout::new(runs.filter(|run| run.to > 0).collect()),
        values,
        stale: Box::default(),
        sides: None,
    }
}

/// Gives the first samples of a scrape these seconds as their own timestamps. `None` makes one a
/// repeat of the last scrape's.
fn stamped(mut record: Scrape, seconds: &[Option<i64>]) -> Scrape {
    let mut sides = OptionalColumns::default();
    for (index, second) in (0..).zip(seconds) {
        match second.map(ms) {
            Some(timestamp_ms) => sides.timestamps.push(SideTimestamp {
                index,
                timestamp_ms,
            }),
            None => sides.skipped.push(index),
        }
    }
    record.sides = Some(sides.into());
    record
}

/// The samples that a queue would send, as labels and value.
fn samples(record: &Scrape) -> Vec<(String, f64)> {
    let markers = std::iter::repeat(f64::from_bits(STALE_NAN_BITS));
    let mut values = (0..).zip(record.values.iter().copied().chain(markers));
    let mut samples = Vec::new();
    for run in record.layout.runs.iter().chain(&record.stale) {
        let block = run.block.labels.get();
        for (index, (position, value)) in (run.from..run.to).zip(&mut values) {
            let mut series = SeriesLabels::default();
            let mut own = LabelsBuilder::new();
            assert!(series.read(&block, index, &record.target));
            series.copy_to(&mut own);
            let words = own.iter().map(|(name, _)| match name {
                "__name__" => own.text(name).to_owned(),
                _ => format!("{name}={}", own.text(name)),
            });
            if !(record.sides.iter()).any(|sides| sides.skipped.contains(&position)) {
                samples.push((Vec::from_iter(words).join(" "), value));
            }
        }
    }
    samples
}

#[derive(Default)]
struct Files(BTreeMap<u64, Vec<u8>>);

impl Checkpoints for Files {
    fn load(
        &mut self,
        _: &str,
        file: u64,
        read: &mut dyn FnMut(&[u8]) -> Result<(), DamagedCheckpoint>,
    ) {
        if let Some(bytes) = self.0.get(&file) {
            read(bytes).expect("the checkpoint is whole");
        }
    }

    fn save(
        &mut self,
        _: &str,
        file: u64,
        write: &dyn Fn(&mut dyn io::Write) -> io::Result<()>,
    ) -> bool {
        let mut bytes = Vec::new();
        write(&mut bytes).expect("memory is written");
        self.0.insert(file, bytes);
        true
    }

    fn keep_only(&mut self, files: &[u64]) {
        self.0.retain(|file, _| files.contains(file));
    }
}

struct Shard {
    intake: Intake,
    wal: ShardLog,
    read: Option<Read>,
    copies_until: Position,
}

impl Shard {
    fn new() -> Self {
        let mut wal = ShardLog::new(LogOptions::default(), 1);
        wal.keep_unread_from(Some(Position::default()));
        Self {
            intake: Intake::default(),
            wal,
            read: None,
            copies_until: Position::default(),
        }
    }

    fn batch(&self, from: Position) -> Batch {
        let mut batch = Batch {
            from,
            next: from.max(self.wal.tail_start()),
            ..Batch::default()
        };
        while let TailRead::Entry(entry) = self.wal.tail_after(batch.next) {
            batch.next = entry.end;
            batch.records.push(entry.clone());
        }
        batch
    }
}

/// A process with one endpoint.
struct Process {
    endpoints: Vec<Arc<EndpointConfig>>,
    node: Node,
    rules: Rules,
    aggregator: Aggregator,
    shards: Vec<Shard>,
    files: Files,
    now_ms: i64,
    /// The target properties that the next scrapes get.
    job: Scraped,
    jobs: JobHashes,
    /// The series of each target's last scrape.
    exposed: BTreeMap<u64, Vec<String>>,
    /// The scrapes that have not ended.
    running: Vec<(u64, i64)>,
    results: Vec<Scrape>,
    /// Whether results are lost between the checkpoint and the WAL.
    is_dying: bool,
    /// The cluster state that the process gets when it starts. Unless it has had peers, its
    /// inquiries get no responses.
    takeovers: Takeovers,
}

fn shard_of(key: u64, count: usize) -> usize {
    key as usize % count
}

impl Process {
    /// Starts at second 0, with one rule whose interval is 10 s.
    fn new(rule: &str, shards: usize, node: Option<&str>) -> Self {
        let keys = format!("aggregation: {{rules: [{{interval: 10s, {rule}}}]}}");
        Self::with(&keys, shards, node)
    }

    fn with(keys: &str, shards: usize, node: Option<&str>) -> Self {
        let mut process = Self {
            endpoints: endpoints(keys),
            node: Node {
                name: node.unwrap_or("host").to_owned(),
                is_clustered: node.is_some(),
            },
            rules: Rules::default(),
            aggregator: Aggregator::new(0, shard_of, false, 0),
            shards: Vec::new(),
            files: Files::default(),
            now_ms: 0,
            job: Scraped {
                interval_ms: 5_000,
                timeout_ms: 5_000,
                ..Scraped::default()
            },
            jobs: JOBS,
            exposed: BTreeMap::new(),
            running: Vec::new(),
            results: Vec::new(),
            is_dying: false,
            takeovers: Takeovers::default(),
        };
        process.restart(0, shards);
        process.run_until(0);
        process
    }

    /// Starts again from the checkpoint, with new WALs if the number of shards differs.
    fn restart(&mut self, second: i64, shards: usize) {
        self.now_ms = ms(second);
        self.is_dying = false;
        if shards != self.shards.len() {
            self.shards = (0..shards).map(|_| Shard::new()).collect();
        }
        self.rules = Rules::new(self.node.clone(), self.earlier());
        self.rules.apply(&self.endpoints, self.jobs, self.now_ms);
        self.start(self.rules.settings().clone());
    }

    fn earlier(&mut self) -> PreviousRules {
        PreviousRules::load(&mut self.files, read_aggregation_rule)
    }

    fn start(&mut self, settings: Arc<Settings>) {
        let shards = self.shards.len();
        self.aggregator = Aggregator::new(shards, shard_of, self.node.is_clustered, self.now_ms);
        for shard in &mut self.shards {
            (shard.intake, shard.read) = Default::default();
            shard.intake.configure(&settings);
        }
        self.tell(AggregatorMessage::Settings(settings.clone()));
        if self.node.is_clustered {
            self.tell(AggregatorMessage::Takeovers(self.takeovers.clone()));
        }
        for (shard, rule) in
            (0..shards).flat_map(|at| settings.all_rules().map(move |rule| (at, rule)))
        {
            let end = self.shards[shard].wal.end();
            let beginning = StartPositions {
                run_start: end,
                rule_added: end,
                cursor: end,
                copies_until: self.shards[shard].copies_until,
                ..StartPositions::default()
            };
            self.tell(AggregatorMessage::RuleReady(shard, rule.serial, beginning));
        }
    }

    fn tell(&mut self, input: AggregatorMessage) {
        for (index, reply) in self.aggregator.handle(input, &mut self.files, self.now_ms) {
            let shard = &mut self.shards[index];
            for record in reply.results.into_iter().filter(|_| !self.is_dying) {
                self.results.push(record.clone());
                shard.wal.append(record.into(), self.now_ms);
            }
            shard.intake.attach(reply.snapshots);
            shard.read = reply.read.or(shard.read);
        }
    }

    fn shard(&mut self, key: u64) -> &mut Shard {
        let index = shard_of(key, self.shards.len());
        &mut self.shards[index]
    }

    fn append(&mut self, record: Scrape) {
        self.now_ms = self.now_ms.max(record.timestamp_ms);
        let job = self.job;
        let now_ms = self.now_ms;
        let Shard { intake, wal, .. } = self.shard(record.target.key);
        let record = intake.decide(record, || job, wal, now_ms);
        wal.append(record.into(), now_ms);
    }

    /// Appends a scrape, with staleness markers for the series that it no longer has.
    fn scrape(&mut self, target: u64, second: i64, samples: &[(&str, f64)]) {
        let now = Vec::from_iter(samples.iter().map(|sample| sample.0.replace(" job=j", "")));
        let before = self.exposed.insert(target, now.clone()).unwrap_or_default();
        let gone = Vec::from_iter(
            before
                .iter()
                .filter(|series| !now.contains(series))
                .map(|series| &**series),
        );
        self.append(Scrape {
            stale: Box::from_iter((!gone.is_empty()).then(|| run(&gone))),
            ..scrape(target, second, samples)
        });
    }

    /// Assigns a target that has just been discovered.
    fn discover(&mut self, target: u64) {
        let now_ms = self.now_ms;
        let Shard { intake, wal, .. } = self.shard(target);
        intake.assign((target, now_ms, true), wal, now_ms);
    }

    /// Lets the aggregator read all WALs, and close the intervals that end by this second.
    fn run_until(&mut self, second: i64) {
        self.read_wals(second, false);
    }

    fn stop(&mut self, second: i64) {
        self.read_wals(second, true);
    }

    fn read_wals(&mut self, second: i64, is_last: bool) {
        self.now_ms = ms(second);
        for index in (0..self.shards.len()).cycle().take(2 * self.shards.len()) {
            let shard = &mut self.shards[index];
            let Some(read) = shard.read.take() else {
                continue;
            };
            let batch = Batch {
                shard: index,
                generation: self.rules.settings().generation,
                end: Some(End {
                    scrapes: Some((self.now_ms, self.running.clone())),
                    leaving: shard.intake.leaving().collect(),
                    is_last,
                    ..End::default()
                }),
                ..shard.batch(read.from.unwrap_or(shard.wal.end()))
            };
            self.tell(AggregatorMessage::Batch(batch));
            if !self.takeovers.had_peers {
                self.ask([]);
            }
        }
    }

    fn ask<const N: usize>(&mut self, peers: [&mut Self; N]) {
        if let Some(inquiry) = self.aggregator.inquiry() {
            let responses =
                peers.map(|process| process.aggregator.respond(&inquiry, &|_| true, self.now_ms));
            self.aggregator
                .receive_responses(&inquiry, &responses, &[], self.now_ms);
        }
    }

    fn checkpoint(&self) -> &[u8] {
        self.files
            .0
            .values()
            .next_back()
            .expect("there is a checkpoint")
    }

    /// The results of the series whose labels end with `end`, as `SECOND:VALUE ...`.
    fn series(&self, end: &str) -> String {
        let mut words = Vec::new();
        for record in &self.results {
            let second = (record.timestamp_ms - START_MS) as f64 / 1e3;
            for (_, value) in samples(record)
                .iter()
                .filter(|sample| sample.0.ends_with(end))
            {
                words.push(match value.to_bits() {
                    STALE_NAN_BITS => format!("{second}:end"),
                    // The order of the samples decides the last digits.
                    _ => format!("{second}:{}", (value * 1e9).round() / 1e9),
                });
            }
        }
        words.join(" ")
    }
}
