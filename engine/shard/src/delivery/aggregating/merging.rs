//! Merges the shards' parts of each interval, saves checkpoints and hands out the results.
//!
//! **Runs on**: a thread of its own, so that neither many groups nor a slow disk delay a scrape. It
//! sees groups, never samples.

use super::rule::{Rule, RuleFigures};
use super::{Content, Mailbox, Message};
use crate::clock;
use ringscrape_aggregation::{Checkpoint, Counts, Ending, Merger, Partial};
use ringscrape_assignment::shard_of;
use ringscrape_wal::scrape::Scrape;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufWriter, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, mpsc};
use tracing::{error, info, warn};

/// A message for the merging thread.
#[derive(Debug)]
pub(super) enum Job {
    /// All rules from now on. The shards end the others.
    Rules(Arc<[Rule]>),
    /// A shard has closed an interval.
    Closed {
        serial: u64,
        shard: usize,
        partial: Partial,
        counts: Counts,
        ending: Option<Ending>,
    },
}

/// One rule in the merging thread.
struct Running {
    settings: Rule,
    merger: Merger,
    /// The checkpoint that was last read or written.
    path: Option<PathBuf>,
    closed: BTreeMap<usize, (Partial, Option<Ending>)>,
    figures: RuleFigures,
    is_removed: bool,
    is_failing: bool,
}

struct Merging {
    folder: PathBuf,
    shards: Vec<Mailbox>,
    rules: BTreeMap<u64, Running>,
}

/// Starts the thread, which ends when all senders are dropped.
pub(super) fn start(folder: &Path, shards: &[Mailbox]) -> mpsc::Sender<Job> {
    let (jobs, received) = mpsc::channel();
    let mut merging = Merging {
        folder: folder.to_owned(),
        shards: shards.to_vec(),
        rules: BTreeMap::new(),
    };
    let thread = std::thread::Builder::new().name("aggregation".to_owned());
    if let Err(error) = thread.spawn(move || received.iter().for_each(|job| merging.work(job))) {
        error!(%error, "cannot start a thread for aggregation; its inputs wait in the log");
    }
    jobs
}

impl Merging {
    fn work(&mut self, job: Job) {
        match job {
            Job::Rules(rules) => self.set_rules(&rules),
            Job::Closed {
                serial,
                shard,
                partial,
                counts,
                ending,
            } => {
                let Some(rule) = self.rules.get_mut(&serial) else {
                    return;
                };
                rule.figures.counts += counts;
                rule.closed.insert(shard, (partial, ending));
                if rule.closed.len() == self.shards.len() {
                    self.merge(serial);
                }
            }
        }
    }

    fn set_rules(&mut self, rules: &[Rule]) {
        for (serial, rule) in &mut self.rules {
            rule.is_removed = !rules.iter().any(|own| own.serial == *serial);
            if let Some(path) = rule.path.take_if(|_| rule.is_removed) {
                remove(&path);
            }
        }
        for settings in rules.iter().cloned() {
            match self.rules.get_mut(&settings.serial) {
                Some(rule) => rule.settings = settings,
                None => self.load(settings),
            }
        }
        let used = Vec::from_iter(self.rules.values().filter_map(|rule| rule.path.as_deref()));
        remove_unused(&self.folder, &used);
    }

    fn load(&mut self, settings: Rule) {
        let mut paths = (settings.files.iter()).map(|file| path_of(&self.folder, *file));
        let path = paths.find(|path| path.exists());
        let checkpoint = path.as_ref().and_then(|path| {
            let read = fs::read(path);
            let read = read.and_then(|bytes| Checkpoint::read(&bytes).map_err(io::Error::other));
            let report = |error: &io::Error| {
                warn!(
                    rule = settings.naming.rule.name, path = %path.display(), %error,
                    "cannot use the checkpoint of an aggregation rule; its totals start again at 0"
                );
            };
            read.inspect_err(report).ok()
        });
        let Checkpoint { mut merger, parts } = checkpoint.unwrap_or_else(|| Checkpoint {
            merger: Merger::after(settings.after_ms.unwrap_or(0)),
            parts: Vec::new(),
        });
        if parts.len() != self.shards.len() {
            merger.forget_unlogged();
        }
        let (serial, end_ms, parts) = (settings.serial, merger.end_ms(), Arc::<[_]>::from(parts));
        for shard in 0..self.shards.len() {
            let parts = parts.clone();
            let loaded = Content::Loaded {
                serial,
                parts,
                end_ms,
            };
            self.send(shard, loaded);
        }
        let rule = Running {
            settings,
            merger,
            path,
            closed: BTreeMap::new(),
            figures: RuleFigures::default(),
            is_removed: false,
            is_failing: false,
        };
        self.rules.insert(serial, rule);
    }

    fn merge(&mut self, serial: u64) {
        let Some(rule) = self.rules.get_mut(&serial) else {
            return;
        };
        let (records, next_end_ms) = rule.merge(&self.folder);
        let mut of_shards = Vec::from_iter(self.shards.iter().map(|_| Vec::new()));
        for record in records {
            of_shards[shard_of(record.target.key, self.shards.len())].push(record);
        }
        if next_end_ms.is_none() {
            self.rules.remove(&serial);
        }
        for (shard, results) in of_shards.into_iter().enumerate() {
            let merged = Content::Merged {
                serial,
                results,
                next_end_ms,
            };
            self.send(shard, merged);
        }
    }

    fn send(&self, shard: usize, content: Content) {
        self.shards[shard].blocking_send(Message(content));
    }
}

impl Running {
    /// Returns the results, and the end of the next interval unless the rule has ended.
    fn merge(&mut self, folder: &Path) -> (Vec<Scrape>, Option<i64>) {
        let closed = std::mem::take(&mut self.closed).into_values();
        let (mut partials, endings): (Vec<Partial>, Vec<Option<Ending>>) = closed.unzip();
        let endings: Option<Vec<Ending>> = endings.into_iter().collect();
        let ending = endings.and_then(|all| all.into_iter().max_by_key(|own| own.until_ms));
        let naming = self.settings.naming.clone();
        let mut records = self.merger.unlogged(&naming, &partials);
        self.figures.inputs = partials.iter().map(|partial| partial.inputs).sum();
        let parts = partials
            .iter_mut()
            .map(|own| std::mem::take(&mut own.state));
        let parts = Vec::from_iter(parts);
        let is_last = (self.merger).merge(&naming.rule, partials, ending, clock::now_ms());
        records.extend(self.merger.records(&naming));
        if let Some(ending) = ending.filter(|ending| is_last && ending.has_markers) {
            self.merger.end_all(&naming.rule, ending);
            records.extend(self.merger.records(&naming));
        }
        // Saved first, so that no restart goes on from a lower total than the receiver has.
        if !self.is_removed {
            self.save(folder, &parts);
        }
        let figures = &mut self.figures;
        figures.results += records.iter().map(samples).sum::<u64>();
        figures.counts.histograms += self.merger.take_unfit_histograms();
        (figures.series, figures.open_ms) = (self.merger.series(), self.merger.end_ms());
        *(self.settings.figures.lock()).unwrap_or_else(PoisonError::into_inner) = *figures;
        (records, (!is_last).then_some(figures.open_ms))
    }

    fn save(&mut self, folder: &Path, parts: &[Vec<u8>]) {
        let path = path_of(folder, self.settings.files[0]);
        let unfinished = path.with_extension("new");
        let write = || {
            // Not the folders above: if the storage path has vanished, others must notice.
            match fs::create_dir(folder) {
                Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
                _ => {}
            }
            let mut file = BufWriter::new(File::create(&unfinished)?);
            Checkpoint::write(&self.merger, parts, &mut file)?;
            file.into_inner()?.sync_data()?;
            fs::rename(&unfinished, &path)?;
            File::open(folder)?.sync_all()
        };
        let (saved, rule) = (write(), &self.settings.naming.rule.name);
        match (
            &saved,
            std::mem::replace(&mut self.is_failing, saved.is_err()),
        ) {
            (Ok(()), true) => info!(rule, "an aggregation rule's checkpoint is saved again"),
            (Err(error), false) => error!(
                rule, path = %path.display(), %error,
                "cannot save the checkpoint of an aggregation rule; results go on, but a restart \
                 now would start its totals again at 0"
            ),
            _ => {}
        }
        if saved.is_err() {
            self.figures.saves_failed += 1;
            remove(&unfinished);
        }
        // An older checkpoint would make totals fall after a restart.
        let before = std::mem::replace(&mut self.path, saved.ok().map(|()| path));
        if let Some(before) = before.filter(|before| Some(before) != self.path.as_ref()) {
            remove(&before);
        }
    }
}

fn samples(record: &Scrape) -> u64 {
    let skipped = record.sides.as_ref().map_or(0, |sides| sides.skipped.len());
    u64::from(ringscrape_remote_write::encode::positions(record)) - skipped as u64
}

/// Deletes all other checkpoints, so that a rule that comes back starts anew.
pub(super) fn remove_unused(folder: &Path, used: &[&Path]) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        if !used.contains(&entry.path().as_path()) {
            remove(&entry.path());
        }
    }
}

fn path_of(folder: &Path, file: u64) -> PathBuf {
    folder.join(format!("{file:016x}"))
}

/// A file that cannot be deleted is found again at the next start.
fn remove(path: &Path) {
    let _ = fs::remove_file(path);
}
