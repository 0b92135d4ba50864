//! Serves the watches of other nodes, and responds to each when the state of its WALs has changed.
//!
//! One *poll* of a WAL's shards serves all its watchers, so their number adds little work.

use super::notices::AfterNoticeSync;
use super::{Custody, OWN_WAL, Pending};
use crate::arrivals::RECENT_WINDOW_MS;
use crate::effects::{Reply, ShardRequest, ShardState, Ticket};
use crate::protocol::{FenceMark, WalId, split_entry};
use crate::receivers::{self, NORMAL_LAG_MS_MAX};
use crate::watch::{WalStatus, Watch, WatchResponse, WatchedWal};
use std::collections::BTreeMap;

/// The pause between two polls of a WAL's shards doubles from the first value up to the second.
const POLL_PAUSE_RANGE_MS: (u64, u64) = (100, 1_000);
/// The pause between two polls while all unacknowledged records are for unreachable receivers. It
/// is short enough for each watch to see a poll before it expires.
const OUTAGE_POLL_PAUSE_MS: u64 = Watch::LONG_POLL_MS / 2;

/// The watches that other nodes have open with this node, and when each watched WAL is polled. All
/// times are monotonic.
#[derive(Default)]
pub(super) struct Watchers {
    by_ticket: BTreeMap<Ticket, Watcher>,
    poll_schedules: BTreeMap<WalId, PollSchedule>,
}

/// One open watch of another node.
struct Watcher {
    watch: Watch,
    /// The status of each watched WAL, from the latest poll since the watch arrived.
    statuses: Vec<Option<WalStatus>>,
    /// Whether this node knows where its earlier WALs have moved, which every response must
    /// include.
    may_respond: bool,
    expires_ms: u64,
}

/// Decides when the shards of one watched WAL are polled next.
#[derive(Default)]
struct PollSchedule {
    is_polling: bool,
    /// When the last poll ended.
    ended_ms: u64,
    pause_ms: u64,
}

/// A poll of one WAL's shards that is in progress.
#[derive(Debug)]
pub(super) struct ShardPoll {
    wal: WalId,
    queries: Vec<WatcherQuery>,
}

/// What one watcher wants to know from a poll, and the results so far.
#[derive(Debug)]
struct WatcherQuery {
    ticket: Ticket,
    /// The index of the polled WAL in the watcher's request.
    wal_index: usize,
    /// The watcher's request for this WAL. New marks are added to it as they are computed.
    watched: WatchedWal,
    new_marks: Vec<FenceMark>,
    /// For each of the watcher's marks, the endpoints and tenants with unacknowledged records
    /// before it.
    unacknowledged: Vec<Vec<String>>,
}

impl PollSchedule {
    fn due_ms(&self) -> Option<u64> {
        (!self.is_polling).then_some(self.ended_ms + self.pause_ms.max(POLL_PAUSE_RANGE_MS.0))
    }
}

impl Watchers {
    pub(super) fn due_ms(&self) -> Option<u64> {
        let polls = self
            .poll_schedules
            .values()
            .filter_map(PollSchedule::due_ms);
        // Tickets are in order of arrival, so the first watch is the first to expire.
        let oldest = self.by_ticket.values().next();
        polls.chain(oldest.map(|watcher| watcher.expires_ms)).min()
    }

    /// Resets the pause before a WAL's next poll, because its state may be about to change.
    pub(super) fn poll_soon(&mut self, wal: &WalId) {
        if let Some(schedule) = self.poll_schedules.get_mut(wal) {
            schedule.pause_ms = 0;
        }
    }
}

impl Custody {
    pub(super) fn admit_watch(&mut self, ticket: Ticket, watch: Watch) {
        for watched in &watch.logs {
            self.watchers
                .poll_schedules
                .entry(watched.log.clone())
                .or_default();
            if watch.needs_immediate_response() {
                self.watchers.poll_soon(&watched.log);
            }
        }
        let watcher = Watcher {
            statuses: vec![None; watch.logs.len()],
            watch,
            may_respond: false,
            expires_ms: self.now.monotonic_ms + Watch::LONG_POLL_MS,
        };
        self.watchers.by_ticket.insert(ticket, watcher);
        self.sync_notices_then(AfterNoticeSync::AllowWatchResponse(ticket));
    }

    pub(super) fn allow_response(&mut self, ticket: Ticket) {
        if let Some(watcher) = self.watchers.by_ticket.get_mut(&ticket) {
            watcher.may_respond = true;
        }
        self.respond_if_changed(ticket);
    }

    pub(super) fn poll_shards_if_due(&mut self) {
        let now_ms = self.now.monotonic_ms;
        let kept = self.watchers.by_ticket.iter();
        let expired = kept.take_while(|(_, watcher)| watcher.expires_ms <= now_ms);
        for ticket in Vec::from_iter(expired.map(|(ticket, _)| *ticket)) {
            self.respond_to_watch(ticket);
        }
        let poll_schedules = self.watchers.poll_schedules.iter();
        let due = poll_schedules
            .filter(|(_, schedule)| schedule.due_ms().is_some_and(|at_ms| at_ms <= now_ms));
        for wal in Vec::from_iter(due.map(|(wal, _)| wal.clone())) {
            self.begin_poll(wal);
        }
    }

    fn begin_poll(&mut self, wal: WalId) {
        let queries = self
            .watchers
            .by_ticket
            .iter()
            .flat_map(|(ticket, watcher)| {
                let wals = watcher.watch.logs.iter().enumerate();
                wals.filter(|(_, watched)| watched.log == wal)
                    .map(|(index, watched)| WatcherQuery {
                        ticket: *ticket,
                        wal_index: index,
                        watched: watched.clone(),
                        unacknowledged: Vec::new(),
                        new_marks: Vec::new(),
                    })
            });
        let mut poll = ShardPoll {
            queries: queries.collect(),
            wal: wal.clone(),
        };
        if poll.queries.is_empty() {
            self.watchers.poll_schedules.remove(&wal);
            return;
        }
        let schedule = self.watchers.poll_schedules.entry(wal.clone()).or_default();
        schedule.is_polling = true;
        schedule.pause_ms =
            (2 * schedule.pause_ms).clamp(POLL_PAUSE_RANGE_MS.0, POLL_PAUSE_RANGE_MS.1);
        match self.reply_without_shards(&wal) {
            Some(Reply::Sent) => return self.end_poll(poll, |_| WalStatus::Sent),
            Some(_) => return self.end_poll(poll, |_| WalStatus::Failed),
            // Shards that are stopping no longer know their targets.
            None if wal == OWN_WAL && !self.is_adopting => {
                return self.end_poll(poll, |_| WalStatus::Failed);
            }
            None => {}
        }
        if self.wals[&wal].all_target_gate_count > 0 {
            let unmarked = poll
                .queries
                .extract_if(.., |query| !query.watched.unmarked.is_empty());
            for query in Vec::from_iter(unmarked) {
                self.set_status(&query, WalStatus::Failed);
            }
        }
        match poll
            .queries
            .iter()
            .all(|query| query.watched.unmarked.is_empty())
        {
            true => self.poll_unacknowledged(poll),
            false => self.ask_shards(
                &wal,
                ShardRequest::EndPosition,
                Pending::PollEndPosition(poll),
            ),
        }
    }

    pub(super) fn on_poll_end_position(&mut self, mut poll: ShardPoll, reply: Reply) {
        let (Reply::Positions(ends), Some(wal)) = (reply, self.wals.get_mut(&poll.wal)) else {
            return self.end_poll(poll, |_| WalStatus::Failed);
        };
        for query in &mut poll.queries {
            query.new_marks = wal.marks_for_fences(&query.watched.unmarked, &ends, self.now);
            query.watched.marks.extend(query.new_marks.iter().cloned());
        }
        self.poll_unacknowledged(poll);
    }

    fn poll_unacknowledged(&mut self, poll: ShardPoll) {
        let id = poll.wal.clone();
        let wal = &self.wals[&poll.wal];
        let awaited =
            poll.queries
                .iter()
                .flat_map(|WatcherQuery { watched, .. }| {
                    watched.marks.iter().map(|mark| {
                        wal.awaited_records(mark, watched.targets.get(&mark.id).cloned())
                    })
                });
        let request = ShardRequest::Unacknowledged(awaited.collect());
        self.ask_shards(&id, request, Pending::PollUnacknowledged(poll));
    }

    pub(super) fn on_poll_unacknowledged(&mut self, mut poll: ShardPoll, reply: Reply) {
        let (Reply::ShardsUnacknowledged(shards), Some(wal)) =
            (reply, self.wals.get_mut(&poll.wal))
        else {
            return self.end_poll(poll, |_| WalStatus::Failed);
        };
        let marks = poll
            .queries
            .iter()
            .flat_map(|query| query.watched.marks.clone());
        let unacknowledged = wal.merge_unacknowledged(&Vec::from_iter(marks), &shards, self.now);
        let is_sent = unacknowledged.iter().all(Vec::is_empty);
        let mut unacknowledged = unacknowledged.into_iter();
        for query in &mut poll.queries {
            query.unacknowledged = unacknowledged
                .by_ref()
                .take(query.watched.marks.len())
                .collect();
        }
        if is_sent {
            return self.complete_poll(poll, &[]);
        }
        let wal = poll.wal.clone();
        let before_ms = self.now.unix_ms - NORMAL_LAG_MS_MAX;
        self.ask_shards(
            &wal,
            ShardRequest::QueueStates(before_ms),
            Pending::PollQueueStates(poll),
        );
    }

    pub(super) fn on_poll_queue_states(&mut self, poll: ShardPoll, reply: Reply) {
        match reply {
            Reply::ShardStates(shards) => self.complete_poll(poll, &shards),
            _ => self.end_poll(poll, |_| WalStatus::Failed),
        }
    }

    fn complete_poll(&mut self, poll: ShardPoll, shards: &[ShardState]) {
        let (now, Some(wal)) = (self.now, self.wals.get(&poll.wal)) else {
            return self.end_poll(poll, |_| WalStatus::Failed);
        };
        let has_backlog = receivers::has_backlog_signs(shards, now.unix_ms - RECENT_WINDOW_MS)
            || wal.awaits_backlog(now);
        let progress = wal.progress(shards, now);
        let entries = poll
            .queries
            .iter()
            .flat_map(|query| query.unacknowledged.iter().flatten());
        let mut identities = entries.map(|entry| split_entry(entry).0);
        let is_unreachable = |identity: &str| {
            identity.is_empty()
                || self
                    .unreachable_endpoints
                    .iter()
                    .any(|endpoint| endpoint == identity)
        };
        if !shards.is_empty()
            && identities.all(is_unreachable)
            && let Some(schedule) = self.watchers.poll_schedules.get_mut(&poll.wal)
            && schedule.pause_ms == POLL_PAUSE_RANGE_MS.1
        {
            schedule.pause_ms = OUTAGE_POLL_PAUSE_MS;
        }
        self.end_poll(poll, |query| WalStatus::Open {
            new_marks: query.new_marks.clone(),
            lacking: query
                .watched
                .marks
                .iter()
                .cloned()
                .zip(query.unacknowledged.clone())
                .collect(),
            has_backlog,
            progress: progress.clone(),
        });
    }

    fn end_poll(&mut self, poll: ShardPoll, status_of: impl Fn(&WatcherQuery) -> WalStatus) {
        let schedule = self.watchers.poll_schedules.entry(poll.wal).or_default();
        schedule.is_polling = false;
        schedule.ended_ms = self.now.monotonic_ms;
        for query in &poll.queries {
            self.set_status(query, status_of(query));
        }
    }

    fn set_status(&mut self, query: &WatcherQuery, status: WalStatus) {
        if let Some(watcher) = self.watchers.by_ticket.get_mut(&query.ticket) {
            watcher.statuses[query.wal_index] = Some(status);
            self.respond_if_changed(query.ticket);
        }
    }

    fn respond_if_changed(&mut self, ticket: Ticket) {
        let has_news = |watcher: &Watcher| {
            let statuses: Option<Vec<_>> = watcher.statuses.iter().cloned().collect();
            watcher.may_respond && statuses.is_some_and(|all| watcher.watch.has_news(&all))
        };
        if self.watchers.by_ticket.get(&ticket).is_some_and(has_news) {
            self.respond_to_watch(ticket);
        }
    }

    fn respond_to_watch(&mut self, ticket: Ticket) {
        let watcher = self.watchers.by_ticket.remove(&ticket);
        let watcher = watcher.expect("BUG: a watch gets two responses");
        if !watcher.may_respond {
            return self.finish_ticket(ticket, Reply::Failed);
        }
        let wals = watcher.statuses.into_iter();
        let wals = Vec::from_iter(wals.map(|status| status.unwrap_or(WalStatus::Failed)));
        let status = WatchResponse {
            digest: watcher.watch.digest_of(&wals),
            logs: wals,
            moves: self.notice_history.moves_from(&self.node_name),
            destinations: self.renamable_destinations(),
        };
        self.finish_ticket(ticket, Reply::Status(status));
    }
}
