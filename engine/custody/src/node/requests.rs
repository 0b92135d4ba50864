//! Keeps one watch open with each node that holds an awaited WAL, and opens fences according to the
//! responses.
//!
//! A slow node never causes more requests. A watch is replaced only when the waits change or time
//! out, and each failure doubles the pause before the next watch.

use super::notices::NOTICE_POLL_MS;
use super::stalls::{self, PROGRESS_REVIEW_MS};
use super::{Custody, MemberListPurpose, Pending, WalDependency};
use crate::effects::{Effect, FenceOpening, LogEvent, Member, PeerRequest, Reply, Ticket};
use crate::fences::{CRASH_WAIT_MS, FenceWait, HolderState};
use crate::protocol::{FenceMark, StopNotice, WalLocation, without_target_keys};
use crate::receivers;
use crate::watch::{WalStatus, Watch, WatchResponse, WatchedWal};
use ringscrape_config::Destination;
use std::collections::{BTreeMap, BTreeSet};

/// The first value is the pause between a response and the next watch. After each failure the pause
/// doubles, up to the second value.
const WATCH_PAUSE_RANGE_MS: (u64, u64) = (100, Watch::LONG_POLL_MS);
/// How long a node that responds after being declared dead is not trusted: at least for the first
/// value, and up to the second while it has not rejoined. Until it learns that it was declared
/// dead, it believes that it owns the targets, and would not report the samples that it holds back
/// for them.
const DISTRUST_RANGE_MS: (u64, u64) = (1_500, CRASH_WAIT_MS);
/// How often to check whether a node that was declared dead has rejoined the cluster.
const REJOIN_POLL_MS: u64 = 500;
/// A watch lists the targets of a fence only if there are at most this many. Larger fences mostly
/// occur in small clusters, whose chains of fences are short anyway.
const NAMED_TARGETS_MAX: usize = 1_000;
/// How long a node is waited for before that is logged.
const LOG_WAIT_AFTER_MS: u64 = 3_000;

/// The state of the repeated watch requests to one node. It exists only while a fence waits for a
/// WAL on that node. Its times are monotonic.
#[derive(Debug)]
pub(super) struct WatchLoop {
    state: WatchState,
    pause_ms: u64,
    /// The digest of the last response. It is `None` if the next watch needs a full response at
    /// once.
    digest: Option<u64>,
    /// When to replace the current watch even without a response, because the waits have changed or
    /// time out.
    renew_ms: Option<u64>,
    log_at_ms: Option<u64>,
    /// When to judge next whether the node makes progress in sending the awaited WALs.
    review_at_ms: u64,
}

#[derive(Debug, Clone, Copy)]
enum WatchState {
    /// A watch is open to which the holder responds as soon as it can.
    AwaitingResponse,
    /// A watch is open to which the holder responds only once something has changed.
    LongPolling(Ticket),
    Pausing {
        until_ms: u64,
    },
}

impl WatchLoop {
    fn due_ms(&self) -> Option<u64> {
        match self.state {
            WatchState::AwaitingResponse => None,
            WatchState::LongPolling(_) => self.renew_ms,
            WatchState::Pausing { until_ms } => {
                Some(until_ms.min(self.renew_ms.unwrap_or(u64::MAX)))
            }
        }
    }

    pub(super) fn wake_ms(&self) -> Option<u64> {
        self.due_ms().into_iter().chain(self.log_at_ms).min()
    }
}

/// What a watch has asked for, which is needed to interpret its response.
#[derive(Debug)]
pub(super) struct SentWatch {
    holder: String,
    awaited_wals: Vec<WalLocation>,
    /// The serials of the waits that had no mark.
    unmarked_serials: BTreeSet<u64>,
    /// The serials of the waits for which the holder's report of unacknowledged records is trusted.
    trusted_serials: BTreeSet<u64>,
    /// Whether the response is also used to judge the holder's progress.
    is_review_due: bool,
}

/// Builds the part of a watch that asks about one awaited WAL on behalf of these waits.
fn watched_wal(source: &WalLocation, waits: &[&FenceWait]) -> WatchedWal {
    let marks = BTreeSet::from_iter(waits.iter().filter_map(|wait| wait.mark.clone()));
    let unmarked = waits.iter().filter(|wait| wait.mark.is_none());
    let unmarked = BTreeSet::from_iter(unmarked.map(|wait| wait.id));
    let mut targets = BTreeMap::<u64, BTreeSet<u64>>::new();
    for wait in waits.iter().filter(|wait| wait.has_same_keys) {
        let keys = wait.keys().take(NAMED_TARGETS_MAX + 1);
        targets.entry(wait.id).or_default().extend(keys);
    }
    for wait in waits.iter().filter(|wait| !wait.has_same_keys) {
        targets.remove(&wait.id);
    }
    let small = targets
        .into_iter()
        .filter(|(_, keys)| keys.len() <= NAMED_TARGETS_MAX);
    WatchedWal {
        log: source.log.clone(),
        marks: marks.into_iter().collect(),
        unmarked: unmarked.into_iter().collect(),
        targets: small
            .map(|(id, keys)| (id, keys.into_iter().collect()))
            .collect(),
    }
}

impl Custody {
    /// Schedules a new watch of `holder` for the next tick. None is sent if no fence waits for that
    /// node.
    pub(super) fn watch_soon(&mut self, holder: &str) {
        let now_ms = self.now.monotonic_ms;
        let watch_loop = self
            .watch_loops
            .entry(holder.to_owned())
            .or_insert(WatchLoop {
                state: WatchState::Pausing { until_ms: 0 },
                pause_ms: 0,
                digest: None,
                renew_ms: None,
                log_at_ms: Some(now_ms + LOG_WAIT_AFTER_MS),
                review_at_ms: now_ms + PROGRESS_REVIEW_MS,
            });
        watch_loop.renew_ms = Some(0);
        self.notice_poll_ms = self.notice_poll_ms.min(Some(now_ms + NOTICE_POLL_MS));
    }

    /// Schedules a new watch, without the usual pause, for each unresponsive holder that
    /// `is_chosen` accepts.
    pub(super) fn retry_silent_holders(&mut self, is_chosen: impl Fn(&str) -> bool) {
        let silent = self
            .all_waits()
            .filter(|wait| wait.holder_state != HolderState::Responding);
        let holders = BTreeSet::from_iter(silent.map(|wait| &wait.awaited_wal.node));
        let chosen = holders.into_iter().filter(|holder| is_chosen(holder));
        for holder in Vec::from_iter(chosen.cloned()) {
            self.watch_soon(&holder);
        }
    }

    pub(super) fn watch_if_due(&mut self) {
        let now_ms = self.now.monotonic_ms;
        let due = self.watch_loops.iter();
        let due =
            due.filter(|(_, watch_loop)| watch_loop.due_ms().is_some_and(|at_ms| at_ms <= now_ms));
        for holder in Vec::from_iter(due.map(|(holder, _)| holder.clone())) {
            self.begin_watch(holder);
        }
    }

    fn watch_loop(&mut self, holder: &str) -> &mut WatchLoop {
        self.watch_loops
            .get_mut(holder)
            .expect("BUG: a watch has no watch loop")
    }

    fn begin_watch(&mut self, holder: String) {
        let now_ms = self.now.monotonic_ms;
        match self.watch_loop(&holder).state {
            WatchState::AwaitingResponse => {
                unreachable!("BUG: a second watch of one holder begins")
            }
            WatchState::LongPolling(ticket) => {
                self.pending.insert(ticket, Pending::Ignored);
                self.effects.push(Effect::CancelRequest(ticket));
            }
            WatchState::Pausing { .. } => {}
        }
        let dependencies = self.dependencies(&holder);
        if dependencies.is_empty() {
            self.watch_loops.remove(&holder);
            return;
        }
        dependencies
            .iter()
            .for_each(|dependency| self.open_without_crash_wait(dependency));
        let is_holder_trusted = self.is_holder_trusted(&holder);
        let (mut watch, mut sent_watch) =
            self.build_watch(&holder, &dependencies, is_holder_trusted);
        let limit_ms = self.next_deadline_ms(&holder);
        let watch_loop = self.watch_loop(&holder);
        let is_renewed = watch_loop.renew_ms.is_some_and(|at_ms| at_ms <= now_ms);
        watch_loop.renew_ms = limit_ms;
        watch_loop.digest = watch_loop.digest.filter(|_| !is_renewed);
        if watch.logs.is_empty() {
            watch_loop.state = WatchState::Pausing {
                until_ms: now_ms + REJOIN_POLL_MS,
            };
            return;
        }
        sent_watch.is_review_due = watch_loop.review_at_ms <= now_ms;
        watch.digest = watch_loop.digest;
        watch.needs_progress = sent_watch.is_review_due;
        let ticket = self.new_ticket();
        self.watch_loop(&holder).state = match watch.needs_immediate_response() {
            true => WatchState::AwaitingResponse,
            false => WatchState::LongPolling(ticket),
        };
        self.pending.insert(ticket, Pending::Watch(sent_watch));
        self.effects
            .push(Effect::AskPeer(ticket, holder, PeerRequest::Watch(watch)));
    }

    /// Whether the holder can be trusted to know which targets it owns. It cannot just after it was
    /// declared dead. If it may have rejoined since, this also starts to check that.
    fn is_holder_trusted(&mut self, holder: &str) -> bool {
        let now_ms = self.now.monotonic_ms;
        self.responded_after_death_ms
            .retain(|_, since_ms| now_ms < *since_ms + DISTRUST_RANGE_MS.1);
        let Some(since_ms) = self.responded_after_death_ms.get(holder) else {
            return true;
        };
        if since_ms + DISTRUST_RANGE_MS.0 <= now_ms {
            self.list_members(MemberListPurpose::HolderRejoin(holder.to_owned()));
        }
        false
    }

    pub(super) fn watch_if_rejoined(&mut self, holder: &str, members: &[Member]) {
        let is_back = members
            .iter()
            .any(|member| member.name == holder && member.is_running);
        if is_back && self.responded_after_death_ms.remove(holder).is_some() {
            self.watch_soon(holder);
        }
    }

    fn build_watch(
        &self,
        holder: &str,
        dependencies: &[WalDependency],
        is_holder_trusted: bool,
    ) -> (Watch, SentWatch) {
        let mut sent_watch = SentWatch {
            holder: holder.to_owned(),
            awaited_wals: Vec::new(),
            unmarked_serials: BTreeSet::new(),
            trusted_serials: BTreeSet::new(),
            is_review_due: false,
        };
        let mut by_source = BTreeMap::<&WalLocation, Vec<&FenceWait>>::new();
        for wait in dependencies.iter().flat_map(|dependency| {
            self.wals[&dependency.wal]
                .waits
                .for_wal(&dependency.awaited_wal)
        }) {
            let is_trusted = is_holder_trusted && wait.distrust_until_ms <= self.now.monotonic_ms;
            sent_watch
                .trusted_serials
                .extend(is_trusted.then_some(wait.serial));
            sent_watch
                .unmarked_serials
                .extend(wait.mark.is_none().then_some(wait.serial));
            if is_trusted || wait.mark.is_none() {
                by_source.entry(&wait.awaited_wal).or_default().push(wait);
            }
        }
        let mut watch = Watch::default();
        for (source, waits) in by_source {
            sent_watch.awaited_wals.push(source.clone());
            watch.logs.push(watched_wal(source, &waits));
        }
        (watch, sent_watch)
    }

    /// The next time at which a wait for `holder` times out or starts to trust it. A new watch is
    /// sent then, so that the pause between watches never lengthens a wait.
    fn next_deadline_ms(&self, holder: &str) -> Option<u64> {
        let waits = self.wals.values().flat_map(|wal| {
            wal.waits
                .awaited_wals_on(holder)
                .flat_map(|source| wal.waits.for_wal(source))
        });
        let patient_until_ms = self.minority.grace_until_ms();
        let limits = waits.flat_map(|wait| {
            let limit_ms = wait.deadline_ms().map(|at_ms| at_ms.max(patient_until_ms));
            limit_ms.into_iter().chain([wait.distrust_until_ms])
        });
        limits.filter(|at_ms| *at_ms > self.now.monotonic_ms).min()
    }

    pub(super) fn on_watch_reply(&mut self, sent_watch: &SentWatch, reply: Reply) {
        let holder = &sent_watch.holder;
        let now_ms = self.now.monotonic_ms;
        let pause_ms = match reply {
            Reply::Status(status) if status.logs.len() == sent_watch.awaited_wals.len() => {
                self.apply_watch_response(sent_watch, status);
                WATCH_PAUSE_RANGE_MS.0
            }
            _ => {
                for dependency in self.dependencies(holder) {
                    self.record_silence(&dependency);
                    self.save_if_changed(&dependency);
                }
                let watch_loop = self.watch_loop(holder);
                watch_loop.digest = None;
                (2 * watch_loop.pause_ms).clamp(WATCH_PAUSE_RANGE_MS.0, WATCH_PAUSE_RANGE_MS.1)
            }
        };
        let dependencies = self.dependencies(holder);
        dependencies
            .iter()
            .for_each(|dependency| self.save_if_changed(dependency));
        let limit_ms = self.next_deadline_ms(holder);
        let watch_loop = self.watch_loop(holder);
        watch_loop.pause_ms = pause_ms;
        watch_loop.state = WatchState::Pausing {
            until_ms: now_ms + pause_ms,
        };
        watch_loop.renew_ms = watch_loop
            .renew_ms
            .filter(|at_ms| *at_ms <= now_ms)
            .or(limit_ms);
        if dependencies.is_empty() {
            self.watch_loops.remove(holder);
        }
    }

    /// Logs each node for which fences have been waiting for some seconds.
    pub(super) fn log_waits_if_due(&mut self) {
        for (holder, watch_loop) in &mut self.watch_loops {
            let is_due = watch_loop
                .log_at_ms
                .take_if(|at_ms| *at_ms <= self.now.monotonic_ms)
                .is_some();
            let mut wals = self.wals.values();
            if is_due && wals.any(|wal| wal.waits.awaited_wals_on(holder).next().is_some()) {
                let node = holder.clone();
                self.effects
                    .push(Effect::Log(LogEvent::WaitingForNode { node }));
            }
        }
    }

    fn apply_watch_response(&mut self, sent_watch: &SentWatch, status: WatchResponse) {
        let holder = &sent_watch.holder;
        let now_ms = self.now.monotonic_ms;
        if status.logs.iter().any(|wal| *wal != WalStatus::Failed) {
            self.record_holder_response(holder);
        }
        let is_holder_trusted = !self.responded_after_death_ms.contains_key(holder);
        // If the response is not trusted, its digest is dropped, so that the next watch gets a full
        // response at once.
        let is_trusted = is_holder_trusted
            && sent_watch
                .unmarked_serials
                .is_subset(&sent_watch.trusted_serials);
        let watch_loop = self.watch_loop(holder);
        watch_loop.digest = is_trusted.then_some(status.digest);
        if sent_watch.is_review_due {
            watch_loop.review_at_ms = PROGRESS_REVIEW_MS
                + watch_loop
                    .review_at_ms
                    .max(now_ms.saturating_sub(PROGRESS_REVIEW_MS / 2));
        }
        let mut responses = Vec::new();
        for dependency in self.dependencies(holder) {
            if let Some(index) = sent_watch
                .awaited_wals
                .iter()
                .position(|source| *source == dependency.awaited_wal)
            {
                self.store_new_marks(&dependency, &status.logs[index], sent_watch);
                responses.push((dependency, status.logs[index].clone()));
            }
        }
        for moved in status
            .moves
            .into_iter()
            .filter(|moved| sent_watch.awaited_wals.contains(&moved.from))
        {
            let from = moved.from;
            let to = moved.to;
            self.apply_notice(&StopNotice::Moved { from, to }, moved.at_ms);
        }
        for (dependency, response) in responses {
            match response {
                WalStatus::Sent => self.open_waits(&dependency, |_| true, &FenceOpening::Full),
                WalStatus::Failed => self.record_silence(&dependency),
                WalStatus::Open {
                    lacking,
                    has_backlog,
                    progress,
                    ..
                } if is_holder_trusted => {
                    self.apply_unacknowledged(
                        &dependency,
                        sent_watch,
                        lacking,
                        has_backlog,
                        &status.destinations,
                    );
                    if sent_watch.is_review_due {
                        self.review_progress(dependency.clone(), progress);
                    }
                }
                WalStatus::Open { .. } => {}
            }
            self.save_if_changed(&dependency);
        }
    }

    fn record_holder_response(&mut self, node: &str) {
        if self.has_just_died(node) {
            self.declared_dead_ms.remove(node);
            // Extend the crash wait, because the node's reports are not trusted for a while, and it
            // may be declared dead again meanwhile.
            let until_ms = self.now.monotonic_ms + CRASH_WAIT_MS;
            let all = self.wals.values_mut().flat_map(|wal| wal.waits.iter_mut());
            for wait in all.filter(|wait| wait.awaited_wal.node == node && wait.is_closed()) {
                let until_ms = until_ms.min(wait.last_response_ms + stalls::STALLED_MS_MAX);
                wait.crash_wait_until_ms = wait.crash_wait_until_ms.max(until_ms);
            }
            self.responded_after_death_ms
                .insert(node.to_owned(), self.now.monotonic_ms);
        }
        self.minority.lost_peers.remove(node);
    }

    fn store_new_marks(
        &mut self,
        dependency: &WalDependency,
        status: &WalStatus,
        sent_watch: &SentWatch,
    ) {
        let now_ms = self.now.unix_ms;
        let waits = self.waits_for_mut(dependency).iter_mut();
        if let WalStatus::Open { new_marks, .. } = status {
            for wait in waits.filter(|wait| sent_watch.unmarked_serials.contains(&wait.serial)) {
                wait.mark = new_marks.iter().find(|mark| mark.id == wait.id).cloned();
                wait.mark_received_ms = Some(now_ms);
            }
        }
    }

    /// Opens the fences for all endpoints and tenants that the holder does not report as
    /// unacknowledged. `holder_endpoints` is needed because the holder knows some endpoints under
    /// other identities during the rollout of a new name or URL.
    fn apply_unacknowledged(
        &mut self,
        dependency: &WalDependency,
        sent_watch: &SentWatch,
        mut unacknowledged: Vec<(FenceMark, Vec<String>)>,
        has_backlog: bool,
        holder_endpoints: &[Destination],
    ) {
        let is_trusted = |wait: &FenceWait| sent_watch.trusted_serials.contains(&wait.serial);
        let wal = self.wals.get_mut(&dependency.wal);
        let Some(wal) = wal.filter(|wal| {
            wal.waits
                .for_wal(&dependency.awaited_wal)
                .iter()
                .any(is_trusted)
        }) else {
            return;
        };
        let waits = wal.waits.for_wal_mut(&dependency.awaited_wal);
        waits
            .iter_mut()
            .filter(|wait| wait.mark.is_some())
            .for_each(FenceWait::record_response);
        // Drop the marks that belong to the fences of this node's other WALs.
        unacknowledged
            .retain(|(mark, _)| waits.iter().any(|wait| wait.mark.as_ref() == Some(mark)));
        let report = wal
            .holder_reports
            .entry(dependency.awaited_wal.clone())
            .or_default();
        report.has_backlog = has_backlog;
        if has_backlog {
            self.backlog_reported_ms = Some(self.now.unix_ms);
        }
        stalls::update_stalls(&mut report.stalls, &mut unacknowledged);
        let entries = unacknowledged.iter_mut().map(|(_, entries)| entries);
        let entries = entries.chain(report.stalls.values_mut().map(|stall| &mut stall.entries));
        receivers::add_local_identities(entries, holder_endpoints, &self.destinations);
        self.reclose_fences(dependency);
        // The holder lists targets with unacknowledged samples by its own keys. Waits whose series
        // have other keys there must wait for the whole endpoint instead.
        let waits = self.wals[&dependency.wal]
            .waits
            .for_wal(&dependency.awaited_wal)
            .iter();
        let with_other_keys = waits.filter(|wait| !wait.has_same_keys && self.has_other_keys(wait));
        let with_other_keys = BTreeSet::from_iter(with_other_keys.map(|wait| wait.serial));
        for (mark, unacknowledged) in unacknowledged {
            let has_this_mark =
                |wait: &FenceWait| is_trusted(wait) && wait.mark.as_ref() == Some(&mark);
            let has_other_keys = |wait: &FenceWait| with_other_keys.contains(&wait.serial);
            self.open_waits(
                dependency,
                |wait| has_this_mark(wait) && !has_other_keys(wait),
                &FenceOpening::all_but(&unacknowledged),
            );
            self.open_waits(
                dependency,
                |wait| has_this_mark(wait) && has_other_keys(wait),
                &FenceOpening::all_but(&without_target_keys(&unacknowledged)),
            );
        }
    }
}
