//! Runs collectors and a merger on made-up logs, with a made-up clock.

mod counters;
mod outputs;
mod raw;

use crate::labels::{self, Series};
use crate::*;
use ringscrape_config::Config;
use ringscrape_model::labels::LabelsBuilder;
use ringscrape_model::relabel::shaping::Shaping;
use ringscrape_wal::definition::{Block, BlockEntry, BlockLabels, Hole};
use ringscrape_wal::definition::{Layout, Route, Run, Target};
use ringscrape_wal::scrape::{Position, STALE_NAN_BITS, Scrape};
use ringscrape_wal::tail::Entry;
use std::path::Path;
use std::sync::Arc;

/// Tests give times in seconds after this one.
const START_MS: i64 = 1_800_000_000_000;

fn ms(seconds: i64) -> i64 {
    START_MS + seconds * 1_000
}

fn shaping(keys: &str) -> Arc<Shaping> {
    let text = format!("remote_write: [{{url: 'http://a/', {keys}}}]");
    let config = Config::parse(Path::new("/r.yml"), &text, &|_| None).expect("a valid file");
    let shaping = config.remote_write[0].shaping();
    shaping.expect("the keys are set").clone()
}

/// A new block of series written as `NAME LABEL=VALUE ...`, with both labels of the target.
fn run(series: &[&str]) -> Run {
    let (mut bytes, mut entries, mut holes) = (Vec::new(), Vec::new(), Vec::new());
    for one in series {
        let mut own = LabelsBuilder::new();
        for word in one.split(' ') {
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

/// The samples that a queue would send, as labels and value.
fn samples(record: &Scrape) -> Vec<(String, f64)> {
    let markers = std::iter::repeat(f64::from_bits(STALE_NAN_BITS));
    let mut values = (0..).zip(record.values.iter().copied().chain(markers));
    let mut samples = Vec::new();
    for run in record.layout.runs.iter().chain(&record.stale) {
        let block = run.block.labels.get();
        for (index, (position, value)) in (run.from..run.to).zip(&mut values) {
            let (mut series, mut own) = (Series::default(), LabelsBuilder::new());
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

/// A process with one rule.
struct Process {
    naming: Naming,
    conditions: Conditions,
    logs: Vec<Vec<Arc<Scrape>>>,
    collectors: Vec<Collector>,
    merger: Merger,
    checkpoint: Vec<u8>,
    results: Vec<Scrape>,
    /// Whether results are lost between the checkpoint and the log.
    is_dying: bool,
}

impl Process {
    /// Starts at second 0. The rule's interval is 10 s.
    fn new(rule: &str, shards: usize, node: Option<&str>) -> Self {
        let shaping = shaping(&format!(
            "aggregation: {{rules: [{{interval: 10s, {rule}}}]}}"
        ));
        let conditions = Conditions {
            scrape_interval_ms: 5_000,
            scrape_timeout_ms: 5_000,
            jobs_hash: 1,
            is_clustered: node.is_some(),
        };
        let rule = shaping.rules[0].clone();
        let new = || Collector::new(rule.clone(), Position::new(1, 0), conditions, ms(0));
        let mut process = Self {
            conditions,
            logs: vec![Vec::new(); shards],
            collectors: (0..shards).map(|_| new()).collect(),
            naming: Naming {
                rule,
                node: node.map(|name| ("node".to_owned(), name.to_owned())),
                route: Route::new(["a"]),
            },
            merger: Merger::default(),
            checkpoint: Vec::new(),
            results: Vec::new(),
            is_dying: false,
        };
        process.collectors.iter_mut().for_each(|own| own.open(0));
        process.run_until(0);
        process
    }

    fn log(&mut self, key: u64, record: Arc<Scrape>) {
        let shard = key as usize % self.logs.len();
        self.logs[shard].push(record);
    }

    fn scrape(&mut self, target: u64, second: i64, samples: &[(&str, f64)]) {
        self.log(target, Arc::new(scrape(target, second, samples)));
    }

    fn note(&mut self, target: u64, second: i64, note: &Note) {
        self.log(target, Notes::default().record(target, note, ms(second)));
    }

    fn read(&mut self, now_ms: i64) {
        for (collector, log) in self.collectors.iter_mut().zip(&self.logs) {
            while collector.work(&mut 1_000_000, now_ms)
                && let Some(position) = collector.wanted()
                && let Some(scrape) = log.get(position.offset as usize).cloned()
            {
                let end = Position::new(1, position.offset + 1);
                let entry = Entry {
                    position,
                    end,
                    scrape,
                };
                collector.push(entry, now_ms);
            }
        }
    }

    /// Closes the open interval, and returns whether it was the last.
    fn close(&mut self, now_ms: i64, ending: Option<Ending>) -> bool {
        self.read(now_ms);
        let mut partials = Vec::from_iter(self.collectors.iter_mut().map(Collector::close));
        let parts = Vec::from_iter(partials.iter_mut().map(|own| own.state.clone()));
        let mut records = self.merger.unlogged(&self.naming, &partials);
        let is_last = self
            .merger
            .merge(&self.naming.rule, partials, ending, now_ms);
        records.extend(self.merger.records(&self.naming));
        if let Some(ending) = ending.filter(|_| is_last) {
            self.merger.end_all(&self.naming.rule, ending);
            records.extend(self.merger.records(&self.naming));
        }
        self.checkpoint.clear();
        Checkpoint::write(&self.merger, &parts, &mut self.checkpoint).expect("memory is written");
        records.retain(|_| !self.is_dying);
        for record in records {
            self.results.push(record.clone());
            self.log(record.target.key, Arc::new(record));
        }
        let end_ms = self.merger.end_ms();
        self.collectors.iter_mut().for_each(|own| own.open(end_ms));
        is_last
    }

    /// Closes the intervals that end by this second.
    fn run_until(&mut self, second: i64) {
        while self.merger.end_ms() <= ms(second) {
            self.close(ms(second), None);
        }
        self.read(ms(second));
    }

    /// Starts again from the checkpoint, with new logs if the number of shards differs.
    fn restart(&mut self, second: i64, shards: usize) {
        let Checkpoint { merger, parts } = Checkpoint::read(&self.checkpoint).expect("it is whole");
        (self.merger, self.is_dying) = (merger, false);
        if shards != self.logs.len() {
            self.logs = vec![Vec::new(); shards];
        }
        let start = |(shard, log): (usize, &Vec<_>)| {
            let (rule, end) = (self.naming.rule.clone(), Position::new(1, log.len() as u32));
            let mut own = Collector::new(rule, end, self.conditions, ms(second));
            let is_here = |key| key as usize % shards == shard;
            let restored = own.restore(&parts, (shard, shards), &is_here, ms(second));
            restored.expect("the parts are whole");
            own.open(self.merger.end_ms());
            own
        };
        self.collectors = self.logs.iter().enumerate().map(start).collect();
    }

    /// The results of the series whose labels end with `end`, as `SECOND:VALUE ...`.
    fn series(&self, end: &str) -> String {
        let mut words = Vec::new();
        for record in &self.results {
            let second = (record.timestamp_ms - START_MS) as f64 / 1e3;
            for (_, value) in samples(record).iter().filter(|own| own.0.ends_with(end)) {
                words.push(match value.to_bits() {
                    STALE_NAN_BITS => format!("{second}:end"),
                    _ => format!("{second}:{value}"),
                });
            }
        }
        words.join(" ")
    }
}
