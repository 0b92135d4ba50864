//! Runs the endpoints' aggregation rules: reads each shard's log for them, and logs their results.
//!
//! The control loop tells the shards and the merging thread which rules there are (`rules`). Each
//! shard feeds a collector per rule (`task`), and sends the thread its part of each interval. The
//! thread (`merging`) saves a checkpoint, and answers with results and the next interval.

mod merging;
mod rule;
mod rules;
mod task;

pub use rule::{RuleFigures, RuleView};
pub use rules::Aggregation;

use super::Delivery;
use crate::clock;
use crate::scraping::Scrapes;
use crate::targets::Targets;
use ahash::AHashMap;
use futures_util::future::BoxFuture;
use ringscrape_aggregation::{Ending, LastValues};
use ringscrape_config::Endpoint;
use ringscrape_wal::log::ShardLog;
use ringscrape_wal::scrape::{Position, Scrape};
use rule::Rule;
use std::sync::{Arc, mpsc};
use task::{Survey, Task};

/// About how many samples are aggregated in one iteration of the shard's loop.
const TURN_SAMPLES_MAX: usize = 200_000;
/// The least time between two looks at all targets.
const SURVEY_MS: i64 = 250;
/// How long a stop waits for the last results.
const STOP_MS_MAX: i64 = 10_000;

/// A message for a shard about aggregation.
#[derive(Debug)]
pub struct Message(Content);

/// Passes a message to one shard. If that has stopped, the next run logs the results.
pub trait Recipient: Send + Sync {
    /// Waits for room in the mailbox.
    fn send(&self, message: Message) -> BoxFuture<'_, ()>;
    /// The same, for a thread without a runtime.
    fn blocking_send(&self, message: Message);
}

type Mailbox = Arc<dyn Recipient>;

#[derive(Debug)]
enum Content {
    /// All rules from now on. The others end at `at_ms`.
    Rules {
        rules: Arc<[Rule]>,
        /// Those of the configuration file, whose settings new records state.
        endpoints: Arc<[Arc<Endpoint>]>,
        /// The way to the merging thread, once there has been a rule.
        merging: Option<mpsc::Sender<merging::Job>>,
        jobs_hash: u64,
        at_ms: i64,
    },
    /// The merging thread has read the rule's checkpoint, which has no parts if there is none.
    Loaded {
        serial: u64,
        parts: Arc<[Vec<u8>]>,
        end_ms: i64,
    },
    /// It has merged an interval. Without a next one, the rule has ended.
    Merged {
        serial: u64,
        results: Vec<Scrape>,
        next_end_ms: Option<i64>,
    },
}

/// One shard's part in all rules.
#[derive(Default)]
pub(crate) struct Aggregating {
    tasks: Vec<Task>,
    merging: Option<mpsc::Sender<merging::Job>>,
    jobs_hash: u64,
    /// When the targets were last looked at, and their number then.
    surveyed: (i64, usize),
    stopped_ms: Option<i64>,
}

impl Aggregating {
    /// Whether a stop must wait for the last results.
    pub(crate) fn is_ending(&self) -> bool {
        let is_in_time = |at_ms| clock::now_ms() < at_ms + STOP_MS_MAX;
        self.tasks.iter().any(Task::is_ending) && self.stopped_ms.is_none_or(is_in_time)
    }

    /// The rules that are not ending, in the order in which they were added.
    pub(crate) fn views(&self) -> Vec<RuleView> {
        let mut tasks = Vec::from_iter(self.tasks.iter().filter(|task| !task.is_ending()));
        tasks.sort_unstable_by_key(|task| task.rule.serial);
        tasks.iter().map(|task| task.rule.view()).collect()
    }

    pub(crate) fn sweep(&mut self) {
        self.tasks.iter_mut().for_each(Task::sweep);
    }

    fn task(&mut self, serial: u64) -> Option<&mut Task> {
        self.tasks.iter_mut().find(|own| own.rule.serial == serial)
    }

    /// Tells the tasks how far their endpoints' targets have been scraped, if one needs to know.
    fn survey(&mut self, targets: &Targets, now_ms: i64) {
        let (at_ms, count) = self.surveyed;
        let is_needed = |task: &Task| task.needs_survey(now_ms);
        let is_needed = count != targets.len() || self.tasks.iter().any(is_needed);
        if !is_needed || (at_ms..at_ms + SURVEY_MS).contains(&now_ms) {
            return;
        }
        self.surveyed = (now_ms, targets.len());
        let mut by_route = AHashMap::new();
        for (_, entry) in targets.iter() {
            let of_route = by_route.entry(entry.route.id);
            let (_, survey) = of_route.or_insert((&entry.route, Survey::at(now_ms)));
            survey.add(Survey {
                interval_ms: entry.slots.interval_ms() as i64,
                timeout_ms: entry.target.timeout_ms as i64,
                running_ms: (entry.running.as_ref()).map_or(now_ms, |own| own.timestamp_ms),
            });
        }
        for task in &mut self.tasks {
            let mut all = Survey::at(now_ms);
            for (route, survey) in by_route.values() {
                if (route.endpoints.iter()).any(|own| **own == task.rule.endpoint.identity) {
                    all.add(*survey);
                }
            }
            task.observe(all, self.jobs_hash, now_ms);
        }
    }

    pub(crate) fn handle(
        &mut self,
        Message(content): Message,
        scrapes: &mut Scrapes,
        log: &mut ShardLog,
    ) {
        let now_ms = clock::now_ms();
        match content {
            Content::Rules {
                rules,
                endpoints,
                merging,
                jobs_hash,
                at_ms,
            } => {
                for task in &mut self.tasks {
                    match rules.iter().find(|rule| rule.serial == task.rule.serial) {
                        Some(rule) => task.change(rule.clone(), jobs_hash, now_ms),
                        None => task.end(Ending::at_removal(at_ms)),
                    }
                }
                for rule in rules.iter() {
                    if self.task(rule.serial).is_none() {
                        self.tasks.push(Task::new(rule.clone(), log));
                    }
                }
                (self.merging, self.jobs_hash) = (merging, jobs_hash);
                let is_clustered = rules.iter().any(|rule| rule.naming.node.is_some());
                scrapes.moves().set(!rules.is_empty(), is_clustered);
                scrapes.routes().set_endpoints(endpoints);
            }
            Content::Loaded {
                serial,
                parts,
                end_ms,
            } => {
                if let Some(task) = self.task(serial) {
                    task.loaded(parts, end_ms);
                }
            }
            Content::Merged {
                serial,
                results,
                next_end_ms,
            } => {
                for record in results {
                    log.append(Arc::new(record), now_ms);
                }
                match (self.task(serial), next_end_ms) {
                    (Some(task), Some(end_ms)) => task.open(end_ms),
                    _ => self.tasks.retain(|task| task.rule.serial != serial),
                }
            }
        }
        if self.tasks.is_empty() {
            log.keep_from(None);
            log.keep_unread_from(None);
        }
    }

    /// Ends the rules whose unfinished interval is sent at a stop. `left_ms` is that of `Moves`.
    pub(crate) fn stop(&mut self, left_ms: i64) {
        let now_ms = clock::now_ms();
        self.stopped_ms.get_or_insert(now_ms);
        for task in &mut self.tasks {
            let naming = &task.rule.naming;
            let moved_ms = (naming.node.as_ref()).map(|_| left_ms);
            if moved_ms.is_some() || naming.rule.flush_on_shutdown {
                task.end(Ending::at_stop(now_ms, moved_ms));
            }
        }
    }

    /// Aggregates new records, and closes the intervals that are complete. Returns whether there is
    /// more to do at once.
    pub(crate) fn advance(
        &mut self,
        scrapes: &mut Scrapes,
        delivery: &Delivery,
        log: &mut ShardLog,
    ) -> bool {
        if self.tasks.is_empty() && !scrapes.moves().has_handovers() {
            return false;
        }
        let now_ms = clock::now_ms();
        let (mut budget, mut more) = (TURN_SAMPLES_MAX, false);
        for task in &mut self.tasks {
            task.prepare(delivery, log);
            task.start(delivery, scrapes.targets(), self.jobs_hash, now_ms);
        }
        self.survey(scrapes.targets(), now_ms);
        for task in &mut self.tasks {
            more |= task.read(log, &mut budget, now_ms);
        }
        self.pass_on_handovers(scrapes, more);
        let tasks = &mut self.tasks;
        for task in tasks.iter_mut() {
            let closed = task.close_if_complete(delivery.site.shard, now_ms);
            if let Some((merging, job)) = self.merging.as_ref().zip(closed) {
                // Ignore the error: a thread that could not be started has been reported.
                let _ = merging.send(job);
            }
        }
        log.keep_from(tasks.iter().map(Task::needs_log_from).min());
        log.keep_unread_from(tasks.iter().map(Task::unread_from).min());
        if more {
            // A rule with a long backlog must not keep the others waiting.
            tasks.rotate_left(1);
        }
        more
    }

    /// Adds the last values to the handovers that wait for them, and lets these go.
    fn pass_on_handovers(&mut self, scrapes: &mut Scrapes, is_behind: bool) {
        let handovers = scrapes.moves().take_handovers(is_behind);
        if handovers.is_empty() {
            return;
        }
        let keys = handovers.iter().map(|(_, scrape)| scrape.target.key);
        let mut last = AHashMap::from_iter(keys.map(|key| (key, LastValues::default())));
        for task in &mut self.tasks {
            task.add_last_values(&mut last);
        }
        for (to, mut scrape) in handovers {
            last[&scrape.target.key].attach(Arc::make_mut(&mut scrape));
            scrapes.handovers().push(&to, scrape);
        }
        scrapes.handovers().send();
    }
}

/// The position before all records.
const BEGINNING: Position = Position::new(0, 0);
