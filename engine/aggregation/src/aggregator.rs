//! Runs all rules of a process: asks the shards for their records, and answers with results.
//!
//! A shard sends one [`Batch`] for each [`Read`], so the logs are the only queue.

use crate::Takeovers;
use crate::checkpoint::Checkpoints;
use crate::checkpoint::list::{self, LIST_FILE};
use crate::collector::Process;
use crate::inquiry::{self, Answer, Findings, PARCEL_BYTES_MAX, Question, WANTS_MAX};
use crate::messages::{Batch, Input, Item, Read, Reply};
use crate::rules::{Fate, Rule, Settings};
use crate::running::Running;
use ringscrape_wal::scrape::{Position, Scrape};
use std::sync::Arc;

/// A shard with a backlog is not read while it is this far ahead of another, which bounds the
/// number of open intervals.
const LEAD_MS_MAX: i64 = 10_000;
const SWEEP_MS: u64 = 10_000;

/// What the aggregator knows of a shard.
#[derive(Debug, Clone, Default)]
struct Shard {
    is_asked: bool,
    /// The timestamp up to which the shard's backlog has been read, or `None` without a backlog.
    behind_ms: Option<i64>,
    has_stopped: bool,
    /// The last `Reply::generation` and `Reply::keep_from`.
    told: (u64, Option<Position>),
}

/// All rules of a process.
#[derive(Debug)]
pub struct Aggregator {
    process: Process,
    settings: Arc<Settings>,
    rules: Vec<Running>,
    shards: Vec<Shard>,
    shard_of: fn(u64, usize) -> usize,
    /// The checkpoints that are in use.
    files: Option<Vec<u64>>,
    /// Whether the list of rules on disk is outdated, because writing it has failed.
    is_list_old: bool,
    swept_ms: i64,
    has_stopped: bool,
    /// Whether the shards stop only to be replaced.
    expects_new_shards: bool,
}

impl Aggregator {
    /// `shard_of` tells a target's shard by its key and the number of shards.
    pub fn new(
        (shard_count, shard_of): (usize, fn(u64, usize) -> usize),
        is_clustered: bool,
        now_ms: i64,
    ) -> Self {
        let unknown = Takeovers {
            founded_ms: i64::MAX,
            ..Takeovers::default()
        };
        Self {
            process: Process {
                started_ms: now_ms,
                takeovers: is_clustered.then(|| unknown.into()),
                ..Process::default()
            },
            settings: Arc::default(),
            rules: Vec::new(),
            shards: vec![Shard::default(); shard_count],
            shard_of,
            files: None,
            is_list_old: false,
            swept_ms: now_ms,
            has_stopped: false,
            expects_new_shards: false,
        }
    }

    /// Handles a message, and returns the replies, each with the number of its shard.
    pub fn take(
        &mut self,
        input: Input,
        checkpoints: &mut dyn Checkpoints,
        now_ms: i64,
    ) -> Vec<(usize, Reply)> {
        if self.has_stopped {
            return Vec::new();
        }
        self.process.now_ms = now_ms;
        let mut replies = Vec::from_iter(self.shards.iter().map(|_| Reply::default()));
        match input {
            Input::Settings(settings) => self.configure(settings, checkpoints),
            Input::Takeovers(takeovers) => {
                let takeovers = self.process.takeovers.insert(takeovers.into());
                (self.rules.iter_mut()).for_each(|rule| rule.set_takeovers(takeovers.clone()));
            }
            Input::Began(shard, serial, beginning) => {
                let rule = self.rules.iter_mut().find(|own| own.rule.serial == serial);
                rule.into_iter()
                    .for_each(|rule| rule.begin(shard, beginning));
            }
            Input::Batch(batch) => {
                replies[batch.shard].parcels = self.add(&batch);
                for record in self.advance(checkpoints) {
                    let shard = (self.shard_of)(record.target.key, replies.len());
                    replies[shard].results.push(record);
                }
            }
        }
        self.keep_files(checkpoints);
        let replies = replies.into_iter().enumerate();
        replies
            .filter_map(|(shard, reply)| Some((shard, self.complete(shard, reply)?)))
            .collect()
    }

    /// Lets the rules go on past the next stop of the shards, until `replace_shards`. Returns false
    /// and does nothing while a rule is beginning, ending or behind.
    #[doc(hidden)]
    pub fn expect_new_shards(&mut self) -> bool {
        let oldest_ms = self.process.now_ms - LEAD_MS_MAX;
        let is_current = |shard: &Shard| shard.behind_ms.is_none_or(|at_ms| at_ms > oldest_ms);
        self.expects_new_shards =
            self.shards.iter().all(is_current) && self.rules.iter().all(Running::is_steady);
        self.expects_new_shards
    }

    /// Goes on in the new logs of `count` shards, and returns the first messages for those.
    #[doc(hidden)]
    pub fn replace_shards(&mut self, count: usize) -> Vec<(usize, Reply)> {
        (self.has_stopped, self.expects_new_shards) = (false, false);
        self.shards = vec![Shard::default(); count];
        self.rules
            .iter_mut()
            .for_each(|rule| rule.replace_shards(count));
        let reply = |shard| Some((shard, self.complete(shard, Reply::default())?));
        (0..count).filter_map(reply).collect()
    }

    /// Whether it has settings, and no rule is left.
    pub fn is_idle(&self) -> bool {
        self.settings.generation > 0 && self.rules.is_empty()
    }

    /// Whether another node is going to ask for inputs, so that this one should not stop yet.
    pub fn owes_inputs(&self, now_ms: i64) -> bool {
        self.rules.iter().any(|own| own.owes_inputs(now_ms))
    }

    /// Whether `question` would return a question.
    pub fn has_question(&self) -> bool {
        self.rules.iter().any(|own| own.wants().next().is_some())
    }

    /// What to ask all running nodes, if any target has come without its inputs.
    pub fn question(&self) -> Option<Vec<u8>> {
        let mut question = Question::new();
        for own in &self.rules {
            let id = own.rule.parcel_id();
            for want in own.wants().take(WANTS_MAX / self.rules.len()) {
                let asked = question.entry(id).or_default();
                asked.wants.insert(want);
                asked.closed_ms = asked.closed_ms.max(own.closed_ms());
            }
        }
        (!question.is_empty()).then(|| inquiry::encode(&question))
    }

    /// Answers another node's `question`. The targets that it gets no longer count here.
    /// `is_found` tells by its key whether this node has discovered a target.
    pub fn answer(
        &mut self,
        question: &[u8],
        is_found: &dyn Fn(u64) -> bool,
        now_ms: i64,
    ) -> Vec<u8> {
        let question: Question = inquiry::decode(question).unwrap_or_default();
        let (mut answer, mut room_bytes) = (Answer::new(), PARCEL_BYTES_MAX);
        let goes_on = !self.has_stopped || self.expects_new_shards;
        for own in (self.rules.iter_mut()).filter(|own| own.removed.is_none() && goes_on) {
            let id = own.rule.parcel_id();
            if let Some(asked) = question.get(&id) {
                own.set_time(now_ms);
                // Two endpoints may have the same rule. Both must give the targets up.
                let findings = own.answer(
                    asked,
                    (self.settings.jobs.clustered, is_found),
                    &mut room_bytes,
                );
                answer.entry(id).or_insert(findings);
            }
        }
        inquiry::encode(&answer)
    }

    /// Takes the answers to a `question`, and the names of the nodes that have given none.
    pub fn hear(&mut self, question: &[u8], answers: &[Vec<u8>], silent: &[String], now_ms: i64) {
        let question: Question = inquiry::decode(question).unwrap_or_default();
        // A node whose answer cannot be read may have had any target.
        let lost = || Findings {
            knows_of_loss: true,
            ..Findings::default()
        };
        let unread = || question.keys().map(|id| (*id, lost())).collect();
        let given = answers.iter().map(|it| inquiry::decode(it));
        let given = Vec::<Answer>::from_iter(given.map(|it| it.unwrap_or_else(unread)));
        for own in &mut self.rules {
            let id = own.rule.parcel_id();
            if let Some(asked) = question.get(&id) {
                let findings = Vec::from_iter(given.iter().filter_map(|it| it.get(&id)));
                own.set_time(now_ms);
                own.hear(
                    &asked.wants,
                    (&findings, silent),
                    self.settings.jobs.clustered,
                );
            }
        }
    }

    /// Lists the rules that have checkpoints, and deletes all other checkpoints.
    fn keep_files(&mut self, checkpoints: &mut dyn Checkpoints) {
        // A reload may bring a removed rule back, which must not count its open interval again.
        let is_kept = |own: &&Running| own.removed.is_none() || own.rule.fate.is_some();
        let kept = self.rules.iter().filter(is_kept);
        let kept = Vec::from_iter(kept.filter_map(|own| Some((&own.rule, own.file?))));
        let list = kept.first().map(|_| LIST_FILE);
        let files = Vec::from_iter(kept.iter().map(|(_, file)| *file).chain(list));
        let settings = &self.settings;
        let is_catching_up = (settings.earlier.iter()).any(|own| own.fate != Some(Fate::Ends));
        if settings.generation == 0 || is_catching_up || self.files.as_ref() == Some(&files) {
            return;
        }
        let is_clustered = self.process.takeovers.is_some();
        self.is_list_old = list.is_some() && !list::save(&kept, is_clustered, checkpoints);
        checkpoints.keep_only(self.files.insert(files));
    }

    fn configure(&mut self, settings: Arc<Settings>, checkpoints: &mut dyn Checkpoints) {
        let place = (self.shards.len(), settings.jobs.all);
        if settings.generation > 1 {
            self.process.reloaded_ms = settings.at_ms;
        } else {
            let start = |rule: &Rule| Running::new(rule.clone(), &self.process, place, checkpoints);
            self.rules.extend(settings.earlier.iter().map(start));
        }
        // A reload may bring an earlier rule back before it has ended.
        let is_free = |file| !settings.rules.iter().any(|own| own.files.contains(&file));
        (self.rules).retain(|own| own.rule.fate.is_none() || own.file.is_none_or(is_free));
        for own in &mut self.rules {
            match settings
                .rules
                .iter()
                .find(|rule| rule.serial == own.rule.serial)
            {
                Some(rule) => own.set_rule(rule.clone(), settings.jobs != self.settings.jobs),
                None => {
                    _ = own
                        .removed
                        .get_or_insert((settings.generation, settings.at_ms))
                }
            }
        }
        for rule in &settings.rules {
            if self.rules.iter().all(|own| own.rule.serial != rule.serial) {
                let mut new = Running::new(rule.clone(), &self.process, place, checkpoints);
                self.rules.iter().for_each(|old| new.follow(old));
                self.rules.push(new);
            }
        }
        (self.settings, self.files) = (settings, None);
    }

    /// Passes a batch to all rules. Returns the parcels that it asks for.
    fn add(&mut self, batch: &Batch) -> Vec<(u64, Option<Vec<u8>>)> {
        let items = batch
            .records
            .iter()
            .map(|entry| Item::of(&entry.scrape, &batch.replicas));
        let (items, now_ms) = (Vec::from_iter(items), self.process.now_ms);
        (self.rules.iter_mut()).for_each(|rule| rule.take(batch, &items, now_ms));
        let is_read = |rule: &Running| rule.next(batch.shard).is_none_or(|next| next >= batch.next);
        let end = batch
            .end
            .as_ref()
            .filter(|_| self.rules.iter().all(is_read));
        let shard = &mut self.shards[batch.shard];
        let scrapes = batch
            .records
            .iter()
            .zip(&items)
            .filter(|(_, it)| matches!(it, Item::Scrape { .. }));
        let newest_ms = scrapes
            .map(|(entry, _)| entry.scrape.timestamp_ms)
            .next_back();
        shard.behind_ms = newest_ms.filter(|_| end.is_none());
        (shard.is_asked, shard.has_stopped) = (false, end.is_some_and(|end| end.is_last));
        let Some(leaving) = end.map(|end| &end.leaving).filter(|it| !it.is_empty()) else {
            return Vec::new();
        };
        let rules = self.rules.iter_mut().filter(|own| own.removed.is_none());
        let all = Vec::from_iter(rules.map(|own| (own.rule.parcel_id(), own.export(leaving))));
        // A target is listed twice if its next owner has just changed.
        let parcels = leaving.iter().map(|(key, _)| {
            let own = all
                .iter()
                .filter_map(|(id, parcels)| Some((*id, parcels.get(key)?)));
            let own = Some(Vec::from_iter(own)).filter(|own| !own.is_empty());
            (*key, own.and_then(|own| postcard::to_stdvec(&own).ok()))
        });
        parcels.collect()
    }

    /// The results that are due.
    fn advance(&mut self, checkpoints: &mut dyn Checkpoints) -> Vec<Scrape> {
        self.has_stopped = self.shards.iter().all(|shard| shard.has_stopped);
        let (jobs_hash, mut records) = (self.settings.jobs.all, Vec::new());
        self.rules.retain_mut(|rule| {
            let last = rule.end_if_removed(checkpoints);
            let goes_on = last.is_none();
            records.extend(last.unwrap_or_else(|| match self.has_stopped {
                true if self.expects_new_shards => {
                    rule.save(false, jobs_hash, checkpoints);
                    Vec::new()
                }
                true => rule.stop(jobs_hash, checkpoints),
                false => rule.advance(jobs_hash, checkpoints),
            }));
            goes_on
        });
        if self.process.now_ms.abs_diff(self.swept_ms) >= SWEEP_MS {
            self.swept_ms = self.process.now_ms;
            self.rules.iter_mut().for_each(Running::sweep);
            self.files.take_if(|_| self.is_list_old);
        }
        records
    }

    /// Adds the next request to a reply. Returns `None` if it tells the shard nothing.
    fn complete(&mut self, index: usize, mut reply: Reply) -> Option<Reply> {
        let slowest_ms = self.shards.iter().filter_map(|shard| shard.behind_ms).min();
        let (shard, rules) = (&mut self.shards[index], || self.rules.iter());
        let is_ahead = shard.behind_ms > slowest_ms.map(|at_ms| at_ms.saturating_add(LEAD_MS_MAX));
        if !shard.is_asked && !shard.has_stopped && !is_ahead {
            let from = rules().filter_map(|rule| rule.next(index)).min();
            let awaited_ms = rules().map(|rule| rule.awaited_ms(index)).min();
            reply.read = awaited_ms.map(|awaited_ms| Read { from, awaited_ms });
            shard.is_asked = reply.read.is_some();
        }
        reply.generation = self.settings.generation;
        reply.keep_from = rules().map(|rule| rule.needs_log_from(index)).min();
        reply.is_last = self.has_stopped;
        let told = (reply.generation, reply.keep_from);
        let is_news = std::mem::replace(&mut shard.told, told) != told || reply.is_last;
        let has_content = !reply.results.is_empty() || !reply.parcels.is_empty();
        (is_news || has_content || reply.read.is_some()).then_some(reply)
    }
}
