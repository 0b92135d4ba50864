//! Reads one shard's log for the aggregator, and appends its results. It has no clock or thread.

use crate::delivery::Delivery;
use ringscrape_aggregation::{
    Batch, Beginning, End, Input, Intake, NOTES_ROUTE, Read, Reply, Rule, Settings,
};
use ringscrape_remote_write::internal::EndpointReader;
use ringscrape_remote_write::source::{LogSource, Next};
use ringscrape_wal::log::ShardLog;
use ringscrape_wal::scrape::Position;
use std::sync::Arc;
use tracing::warn;

/// A scrape that begins a little late still has the timestamp of its slot. So an interval is closed
/// this much after its end.
const GRACE_MS: i64 = 250;
/// The usual time between two batches, and that while something is waited for.
const PAUSE_MS: i64 = 250;
const RETRY_MS: i64 = 20;
/// About how many samples a batch has at most. One from a file counts several times, because
/// decoding it holds up the shard.
const WORK_MAX: usize = 200_000;
const WORK_PER_RECORD: usize = 50;
const WORK_PER_DECODED: usize = 4;
const READ_ERROR_QUIET_MS: i64 = 60_000;

/// What a feed must know of its shard's scrapes.
pub trait Scraping {
    /// The shard's decisions.
    fn intake(&self) -> &Intake;
    /// The time until which all scrapes that were due have begun. `None` while they are paused.
    fn begun_ms(&self) -> Option<i64>;
    /// The key and the timestamp of each running scrape, and of each that is to be made up.
    fn running(&self) -> Vec<(u64, i64)>;
    /// Whether the target with this key is a second or later replica.
    fn is_replica(&self, key: u64) -> bool;
}

/// One shard's side of the aggregator.
pub struct Feed {
    reader: EndpointReader,
    settings: Arc<Settings>,
    /// The rules whose endpoints the shard does not have yet, and where the log ended when they
    /// came.
    waiting: Vec<(u64, Position)>,
    read: Option<Read>,
    /// Whether the aggregator has any rule, and is not known to have stopped.
    is_active: bool,
    is_stopping: bool,
    /// Whether the next batch is due without a pause.
    is_urgent: bool,
    /// When the last batch was sent, and whether it got any further.
    sent: (i64, bool),
    quiet_until_ms: i64,
}

impl Feed {
    /// A feed without rules, for the live log of `delivery`.
    pub fn new(delivery: &Delivery) -> Self {
        let mut reader = delivery.site.reader(NOTES_ROUTE, &delivery.site.dir);
        reader.set_all_until(Position::new(u64::MAX, 0));
        Self {
            reader,
            settings: Arc::default(),
            waiting: Vec::new(),
            read: None,
            is_active: false,
            is_stopping: false,
            is_urgent: false,
            sent: (0, true),
            quiet_until_ms: 0,
        }
    }

    /// The configured rules.
    pub fn rules(&self) -> &[Rule] {
        &self.settings.rules
    }

    /// Applies settings to the records that are logged from now on.
    pub fn configure(&mut self, settings: Arc<Settings>, intake: &mut Intake, log: &mut ShardLog) {
        intake.configure(&settings);
        let has = |all: &Settings, serial| all.all_rules().any(|rule| rule.serial == serial);
        (self.waiting).retain(|(serial, _)| has(&settings, *serial));
        for rule in (settings.all_rules()).filter(|it| !has(&self.settings, it.serial)) {
            self.waiting.push((rule.serial, log.end()));
            // Until the aggregator has read the rule's checkpoint, it may need any record.
            log.keep_from(Some(Position::default()));
            self.is_active = true;
        }
        (self.settings, self.is_urgent) = (settings, true);
    }

    /// Takes a message of the aggregator.
    pub fn take(&mut self, reply: Reply, intake: &mut Intake, log: &mut ShardLog, now_ms: i64) {
        for record in reply.results {
            log.append(Arc::new(record), now_ms);
        }
        intake.attach(reply.parcels);
        self.read = reply.read.or(self.read);
        if reply.generation >= self.settings.generation {
            log.keep_from(reply.keep_from);
            self.is_active = reply.keep_from.is_some() && !reply.is_last;
        }
        if !self.is_active {
            log.keep_unread_from(None);
        } else if let Some(read) = reply.read {
            log.keep_unread_from(read.from.or(reply.keep_from));
        }
    }

    /// Notes that the shard has logged its last scrape.
    pub fn stop(&mut self) {
        (self.is_stopping, self.is_urgent) = (true, true);
    }

    /// Whether results may still come.
    pub fn awaits_results(&self) -> bool {
        self.is_active
    }

    /// Passes the messages that are due to `send`. Returns the latest time for the next call,
    /// unless a reply comes or a record is logged before.
    pub fn poll(
        &mut self,
        (delivery, scraping): (&Delivery, &dyn Scraping),
        log: &ShardLog,
        mut send: impl FnMut(Input),
        now_ms: i64,
    ) -> i64 {
        self.waiting.retain(|(serial, added)| {
            let rule = self.settings.all_rules().find(|it| it.serial == *serial);
            let beginning = rule.and_then(|rule| beginning(rule, *added, delivery, log));
            self.is_urgent |= beginning.is_some();
            let began = |own| send(Input::Began(delivery.site.shard, *serial, own));
            beginning.map(began).is_none()
        });
        let has_leaving = scraping.intake().waiting() > 0;
        let retry_ms = if has_leaving {
            now_ms + RETRY_MS
        } else {
            i64::MAX
        };
        let Some(read) = self.read else {
            return retry_ms;
        };
        let (sent_ms, has_progressed) = (self.sent.0.min(now_ms), self.sent.1);
        let awaited_ms = read.awaited_ms.saturating_add(GRACE_MS);
        let due_ms = match self.is_urgent
            || self.is_stopping
            || scraping.intake().leaving().next().is_some()
        {
            true => sent_ms + if has_progressed { 0 } else { RETRY_MS },
            false if read.from.is_some_and(|from| from < log.end()) => sent_ms + PAUSE_MS,
            false => awaited_ms.max(sent_ms + PAUSE_MS),
        };
        if due_ms > now_ms && self.sent.0 <= now_ms {
            return due_ms.min(retry_ms);
        }
        let (mut batch, is_at_end) = self.read_from(read.from.unwrap_or(log.end()), log, now_ms);
        (batch.shard, batch.generation) = (delivery.site.shard, self.settings.generation);
        let keys = batch.records.iter().map(|entry| entry.scrape.target.key);
        batch.replicas = keys.filter(|key| scraping.is_replica(*key)).collect();
        batch.end = is_at_end.then(|| {
            let begun_ms = scraping.begun_ms();
            let until_ms = begun_ms.filter(|at_ms| *at_ms >= awaited_ms && !self.is_stopping);
            End {
                scrapes: until_ms.map(|at_ms| (at_ms - GRACE_MS, scraping.running())),
                leaving: scraping.intake().leaving().collect(),
                is_paused: begun_ms.is_none(),
                is_last: self.is_stopping,
            }
        });
        self.sent = (now_ms, batch.next > batch.from);
        (self.read, self.is_urgent) = (None, !is_at_end);
        send(Input::Batch(batch));
        retry_ms
    }

    /// Also returns whether the batch reaches the end of the log.
    fn read_from(&mut self, from: Position, log: &ShardLog, now_ms: i64) -> (Batch, bool) {
        let mut batch = Batch {
            from,
            // After a disk failure, the log may begin with copies of records that have been read.
            next: log.place_of(from).max(log.begin()),
            ..Batch::default()
        };
        let (mut work, mut is_at_end) = (0, false);
        while work < WORK_MAX && !is_at_end {
            work += WORK_PER_RECORD;
            match self.reader.over(log).next(batch.next) {
                Next::Record(entry) => {
                    let each = if self.reader.is_behind() {
                        WORK_PER_DECODED
                    } else {
                        1
                    };
                    work += each * entry.scrape.values.len();
                    batch.next = entry.end;
                    batch.records.push(entry);
                }
                Next::Skip { next } => batch.next = next,
                Next::Pending => break,
                Next::End => is_at_end = true,
            }
        }
        // The endpoints' queues read the same records, and report their damage.
        self.reader.take_damage();
        if let Some(error) = (self.reader.take_error()).filter(|_| now_ms >= self.quiet_until_ms) {
            self.quiet_until_ms = now_ms + READ_ERROR_QUIET_MS;
            warn!(%error, "cannot read the WAL for aggregation; trying again");
        }
        (batch, is_at_end)
    }
}

/// Where a rule may begin, once the log is recovered and the shard has the rule's endpoints.
fn beginning(
    rule: &Rule,
    added: Position,
    delivery: &Delivery,
    log: &ShardLog,
) -> Option<Beginning> {
    let mut beginning = Beginning {
        run_start: delivery.site.run_start,
        added,
        cursor: added,
        backfill_until: Position::default(),
    };
    for identity in rule.endpoints.iter().map(|one| &one.identity) {
        (delivery.outlets.iter()).find(|own| own.endpoint.identity == *identity)?;
        let cursor = log
            .cursors()
            .get(identity)
            .map_or(added, |own| own.low_water);
        let backfill_until = log.cursors().backfill_until(identity).unwrap_or_default();
        beginning.cursor = beginning.cursor.min(cursor);
        beginning.backfill_until = beginning.backfill_until.max(backfill_until);
    }
    log.adopted().then_some(beginning)
}
