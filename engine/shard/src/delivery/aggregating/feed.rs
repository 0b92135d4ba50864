//! Reads one shard's WAL for the aggregator, and appends the aggregator's results to it. The caller
//! supplies the time, and carries the messages.

use crate::delivery::Delivery;
use ringscrape_aggregation::{
    AggregatorMessage, Batch, End, Intake, NOTES_ROUTE, Read, Reply, Rule, Settings, StartPositions,
};
use ringscrape_remote_write::internal::EndpointReader;
use ringscrape_remote_write::source::{LogSource, Next};
use ringscrape_wal::log::ShardLog;
use ringscrape_wal::scrape::Position;
use std::sync::Arc;
use tracing::warn;

/// A scrape that begins a little late still has the timestamp of its slot. So an interval is closed
/// this much after its end.
const CLOSE_GRACE_MS: i64 = 250;
/// The usual time between two batches.
const BATCH_INTERVAL_MS: i64 = 250;
/// The time between two batches, or two polls, while something urgent is pending, such as a
/// handover.
const RETRY_MS: i64 = 20;
/// The work limit for one batch, in samples. A sample that is read from a file counts several
/// times, because decoding it holds up the shard.
const BATCH_WORK_MAX: usize = 200_000;
const WORK_PER_RECORD: usize = 50;
const WORK_PER_DECODED_SAMPLE: usize = 4;
const READ_ERROR_QUIET_MS: i64 = 60_000;

/// What a feed must know of its shard's scrapes.
pub trait ScrapeStatus {
    /// The shard's intake, which knows the pending handovers.
    fn intake(&self) -> &Intake;
    /// The time up to which all due scrapes have started. `None` while scraping is paused.
    fn begun_ms(&self) -> Option<i64>;
    /// The target key and timestamp of each scrape that is running, or was missed and will still be
    /// run.
    fn running(&self) -> Vec<(u64, i64)>;
    /// Whether the target with this key is a second or later replica.
    fn is_replica(&self, key: u64) -> bool;
}

/// Sends one shard's WAL records to the aggregator in batches, and applies the aggregator's
/// replies.
pub struct AggregatorFeed {
    reader: EndpointReader,
    settings: Arc<Settings>,
    /// The rules that cannot start yet, because the WAL is being recovered or the shard does not
    /// have their endpoints. Each has its serial number, and the end of the WAL when the rule was
    /// added.
    pending_rules: Vec<(u64, Position)>,
    pending_read: Option<Read>,
    /// Whether the aggregator has any rule, and is not known to have stopped.
    is_active: bool,
    is_stopping: bool,
    /// Whether the next batch is due without a pause.
    is_urgent: bool,
    /// When the last batch was sent, and whether it advanced the read position.
    last_batch: (i64, bool),
    /// Read errors are not logged again before this time.
    quiet_until_ms: i64,
}

impl AggregatorFeed {
    /// A feed without rules, for the live WAL of `delivery`.
    pub fn new(delivery: &Delivery) -> Self {
        let mut reader = delivery
            .context
            .new_reader(NOTES_ROUTE, &delivery.context.dir);
        reader.set_all_until(Position::new(u64::MAX, 0));
        Self {
            reader,
            settings: Arc::default(),
            pending_rules: Vec::new(),
            pending_read: None,
            is_active: false,
            is_stopping: false,
            is_urgent: false,
            last_batch: (0, true),
            quiet_until_ms: 0,
        }
    }

    /// The configured rules.
    pub fn rules(&self) -> &[Rule] {
        &self.settings.rules
    }

    /// Applies settings to the records that are appended from now on.
    pub fn configure(&mut self, settings: Arc<Settings>, intake: &mut Intake, wal: &mut ShardLog) {
        intake.configure(&settings);
        let has = |all: &Settings, serial| all.all_rules().any(|rule| rule.serial == serial);
        self.pending_rules
            .retain(|(serial, _)| has(&settings, *serial));
        for rule in settings
            .all_rules()
            .filter(|rule| !has(&self.settings, rule.serial))
        {
            self.pending_rules.push((rule.serial, wal.end()));
            // Until the aggregator has read the rule's checkpoint, it may need any record.
            wal.keep_from(Some(Position::default()));
            self.is_active = true;
        }
        self.settings = settings;
        self.is_urgent = true;
    }

    /// Handles a reply from the aggregator.
    pub fn handle_reply(
        &mut self,
        reply: Reply,
        intake: &mut Intake,
        wal: &mut ShardLog,
        now_ms: i64,
    ) {
        for record in reply.results {
            wal.append(Arc::new(record), now_ms);
        }
        intake.attach(reply.snapshots);
        self.pending_read = reply.read.or(self.pending_read);
        if reply.generation >= self.settings.generation {
            wal.keep_from(reply.keep_from);
            self.is_active = reply.keep_from.is_some() && !reply.is_last;
        }
        if !self.is_active {
            wal.keep_unread_from(None);
        } else if let Some(read) = reply.read {
            wal.keep_unread_from(read.from.or(reply.keep_from));
        }
    }

    /// Records that the shard has appended its last scrape.
    pub fn stop(&mut self) {
        self.is_stopping = true;
        self.is_urgent = true;
    }

    /// Whether results may still come.
    pub fn awaits_results(&self) -> bool {
        self.is_active
    }

    /// Passes the messages that are due to `send`. Returns the time by which it must be called
    /// again. It must also be called after a reply or an append.
    pub fn poll(
        &mut self,
        (delivery, scraping): (&Delivery, &dyn ScrapeStatus),
        wal: &ShardLog,
        mut send: impl FnMut(AggregatorMessage),
        now_ms: i64,
    ) -> i64 {
        self.pending_rules.retain(|(serial, added)| {
            let rule = self
                .settings
                .all_rules()
                .find(|rule| rule.serial == *serial);
            let beginning = rule.and_then(|rule| beginning(rule, *added, delivery, wal));
            self.is_urgent |= beginning.is_some();
            let began = |beginning| {
                send(AggregatorMessage::RuleReady(
                    delivery.context.shard,
                    *serial,
                    beginning,
                ))
            };
            beginning.map(began).is_none()
        });
        let has_leaving = scraping.intake().pending_handovers() > 0;
        let retry_ms = if has_leaving {
            now_ms + RETRY_MS
        } else {
            i64::MAX
        };
        let Some(read) = self.pending_read else {
            return retry_ms;
        };
        let sent_ms = self.last_batch.0.min(now_ms);
        let has_progressed = self.last_batch.1;
        let awaited_ms = read.awaited_ms.saturating_add(CLOSE_GRACE_MS);
        let due_ms = match self.is_urgent
            || self.is_stopping
            || scraping.intake().leaving().next().is_some()
        {
            true => sent_ms + if has_progressed { 0 } else { RETRY_MS },
            false if read.from.is_some_and(|from| from < wal.end()) => sent_ms + BATCH_INTERVAL_MS,
            false => awaited_ms.max(sent_ms + BATCH_INTERVAL_MS),
        };
        if due_ms > now_ms && self.last_batch.0 <= now_ms {
            return due_ms.min(retry_ms);
        }
        let (mut batch, is_at_end) = self.read_from(read.from.unwrap_or(wal.end()), wal, now_ms);
        batch.shard = delivery.context.shard;
        batch.generation = self.settings.generation;
        let keys = batch.records.iter().map(|entry| entry.scrape.target.key);
        batch.replicas = keys.filter(|key| scraping.is_replica(*key)).collect();
        batch.end = is_at_end.then(|| {
            let begun_ms = scraping.begun_ms();
            let until_ms = begun_ms.filter(|at_ms| *at_ms >= awaited_ms && !self.is_stopping);
            End {
                scrapes: until_ms.map(|at_ms| (at_ms - CLOSE_GRACE_MS, scraping.running())),
                leaving: scraping.intake().leaving().collect(),
                is_paused: begun_ms.is_none(),
                is_last: self.is_stopping,
            }
        });
        self.last_batch = (now_ms, batch.next > batch.from);
        self.pending_read = None;
        self.is_urgent = !is_at_end;
        send(AggregatorMessage::Batch(batch));
        retry_ms
    }

    /// Reads a batch that starts at `from`. Also returns whether the batch reaches the end of the
    /// WAL.
    fn read_from(&mut self, from: Position, wal: &ShardLog, now_ms: i64) -> (Batch, bool) {
        let mut batch = Batch {
            from,
            // After a disk failure, the WAL may begin with copies of records that have been read.
            next: wal.place_of(from).max(wal.begin()),
            ..Batch::default()
        };
        let mut work = 0;
        let mut is_at_end = false;
        while work < BATCH_WORK_MAX && !is_at_end {
            work += WORK_PER_RECORD;
            match self.reader.over(wal).next(batch.next) {
                Next::Record(entry) => {
                    let each = if self.reader.is_behind() {
                        WORK_PER_DECODED_SAMPLE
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
        // Discard reports of damaged records: the endpoints' queues read the same records and
        // report them.
        self.reader.take_damage();
        if let Some(error) = self
            .reader
            .take_error()
            .filter(|_| now_ms >= self.quiet_until_ms)
        {
            self.quiet_until_ms = now_ms + READ_ERROR_QUIET_MS;
            warn!(%error, "cannot read the WAL for aggregation; trying again");
        }
        (batch, is_at_end)
    }
}

/// The positions at which a rule may start reading. Returns `None` until the WAL is recovered and
/// the shard has the rule's endpoints.
fn beginning(
    rule: &Rule,
    added: Position,
    delivery: &Delivery,
    wal: &ShardLog,
) -> Option<StartPositions> {
    let mut beginning = StartPositions {
        run_start: delivery.context.run_start,
        rule_added: added,
        cursor: added,
        backfill_until: Position::default(),
        copies_until: wal.segments().earlier_rewrites().end(),
    };
    for identity in rule.endpoints.iter().map(|endpoint| &endpoint.identity) {
        delivery
            .senders
            .iter()
            .find(|outlet| outlet.endpoint.identity == *identity)?;
        let cursor = wal
            .cursors()
            .get(identity)
            .map_or(added, |cursor| cursor.low_water);
        let backfill_until = wal.cursors().backfill_until(identity).unwrap_or_default();
        beginning.cursor = beginning.cursor.min(cursor);
        beginning.backfill_until = beginning.backfill_until.max(backfill_until);
    }
    wal.adopted().then_some(beginning)
}
