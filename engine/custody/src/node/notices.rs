//! Applies the notices of stopping nodes to the waits, and asks peers for the notices that this
//! node has missed.
//!
//! Peers are asked once per run for the notices from before its start, which is called the *notice
//! sync*. They are also polled while the holder of an awaited WAL does not respond.

use super::{Custody, MemberListPurpose, Pending, WalListPurpose};
use crate::effects::{Effect, Member, PeerRequest, Reply, Ticket};
use crate::protocol::{StopNotice, WalId, WalLocation};
use crate::watch::Watch;

/// How often peers are polled for notices, once the holder of an awaited WAL has been silent for
/// this long.
pub(super) const NOTICE_POLL_MS: u64 = 2_000;
/// How many peers are asked for their notices each time.
const NOTICE_POLL_PEERS: usize = 3;

/// The notices that one node has received, each with the time of receipt.
type TimedNotices = Vec<(i64, StopNotice)>;

/// Asks some peers for their notices, one after another.
#[derive(Debug)]
pub(super) struct NoticeSearch {
    peers_left: Vec<String>,
    responses: Vec<TimedNotices>,
    members: Option<Vec<Member>>,
    then: NoticeSearchPurpose,
}

/// What the notices of peers are needed for.
#[derive(Debug)]
pub(super) enum NoticeSearchPurpose {
    /// To learn what became of the WALs of a node that does not respond.
    CatchUp,
    /// To learn where WALs moved before this run started.
    InitialSync,
}

/// Whether this node has fetched from its peers the notices from before this run.
#[derive(Debug)]
pub(super) enum NoticeSync {
    Needed,
    /// Peers are being asked. These steps follow once they have responded.
    InProgress(Vec<AfterNoticeSync>),
    Done,
}

/// The step to take once the node knows where WALs moved before this run.
#[derive(Debug)]
pub(super) enum AfterNoticeSync {
    Nothing,
    RespondWithMoves(Ticket),
    /// Allow a response to the watch with this ticket.
    AllowWatchResponse(Ticket),
    ListWals(WalListPurpose),
}

impl Custody {
    /// Applies a notice that comes directly from the stopping node. It concerns all existing
    /// fences, so their times are not compared with the notice's.
    pub(super) fn receive_notice(&mut self, notice: StopNotice) {
        self.apply_notice(&notice, i64::MAX);
        self.aggregation_results
            .apply_notice(&notice, &self.node_name, self.now.unix_ms);
        if let StopNotice::Left { node }
        | StopNotice::Moved {
            from: WalLocation { node, log: None },
            ..
        } = &notice
        {
            self.arrivals.forget_peer(node);
        }
        self.notice_history.record_notice(notice, self.now.unix_ms);
    }

    /// Applies a notice to the fences from before `at_ms`.
    pub(super) fn apply_notice(&mut self, notice: &StopNotice, at_ms: i64) {
        for wal in self.wal_ids() {
            self.apply_notice_to_wal(&wal, notice, at_ms);
        }
    }

    pub(super) fn apply_notice_to_wal(&mut self, id: &WalId, notice: &StopNotice, at_ms: i64) {
        let wal = self.wals.get_mut(id);
        let Some(releases) = wal.and_then(|wal| wal.waits.apply_notice(notice, at_ms, self.now))
        else {
            return;
        };
        self.send_fence_updates(id, releases);
        self.prune_holder_reports(id, notice.node());
        self.watch_soon(notice.node());
        if let StopNotice::Moved { to, .. } = notice {
            self.watch_soon(&to.node);
        }
        self.save_fences(id);
    }

    /// If the holder of an awaited WAL is silent, asks some peers what became of its WALs.
    pub(super) fn poll_notices_if_due(&mut self) {
        let now = self.now;
        if self
            .notice_poll_ms
            .take_if(|at| *at <= now.monotonic_ms)
            .is_none()
        {
            return;
        }
        if !(self.all_waits()).any(|wait| wait.silent_ms(now) >= NOTICE_POLL_MS) {
            self.notice_poll_ms = Some(now.monotonic_ms + NOTICE_POLL_MS);
            return;
        }
        self.list_members(MemberListPurpose::Notices(NoticeSearchPurpose::CatchUp));
    }

    fn apply_polled_notices(&mut self, responses: &[TimedNotices], members: Option<&[Member]>) {
        for (at_ms, notice) in responses.iter().flatten() {
            self.apply_notice(notice, *at_ms);
        }
        // Poll less often while a receiver is unreachable. The end of the outage cuts this pause
        // short.
        let pause_ms = if self.unreachable_endpoints.is_empty() {
            NOTICE_POLL_MS
        } else {
            Watch::LONG_POLL_MS
        };
        self.notice_poll_ms = Some(self.now.monotonic_ms + pause_ms);
        if let Some(all) = members {
            self.wait_for_last_owners(all);
            self.detect_vanished_holders(all);
            self.poll_peers_for_throttling(all);
        }
    }

    /// Asks peers where WALs moved before this run, unless that is already known, and then takes
    /// the step `then`. A node with a new disk needs this, since it may be asked about a WAL that
    /// it gave away from its old disk.
    pub(super) fn sync_notices_then(&mut self, then: AfterNoticeSync) {
        match &mut self.notice_sync {
            NoticeSync::Done => self.after_notice_sync(then),
            NoticeSync::InProgress(waiting) => waiting.push(then),
            NoticeSync::Needed => {
                self.notice_sync = NoticeSync::InProgress(vec![then]);
                self.list_members(MemberListPurpose::Notices(NoticeSearchPurpose::InitialSync));
            }
        }
    }

    /// Makes the next notice sync ask the peers again, because WALs may have moved without this
    /// node learning of it.
    pub(super) fn invalidate_notice_sync(&mut self) {
        if matches!(self.notice_sync, NoticeSync::Done) {
            self.notice_sync = NoticeSync::Needed;
        }
    }

    fn finish_notice_sync(&mut self, responses: Vec<TimedNotices>) {
        let next = if responses.is_empty() {
            NoticeSync::Needed
        } else {
            NoticeSync::Done
        };
        for notices in responses {
            self.notice_history.merge_moves(notices);
        }
        if let NoticeSync::InProgress(waiting) = std::mem::replace(&mut self.notice_sync, next) {
            waiting
                .into_iter()
                .for_each(|then| self.after_notice_sync(then));
        }
    }

    fn after_notice_sync(&mut self, then: AfterNoticeSync) {
        match then {
            AfterNoticeSync::Nothing => {}
            AfterNoticeSync::RespondWithMoves(ticket) => {
                self.finish_ticket(
                    ticket,
                    Reply::MovedWals(self.notice_history.moves_from(&self.node_name)),
                );
            }
            AfterNoticeSync::AllowWatchResponse(ticket) => self.allow_response(ticket),
            AfterNoticeSync::ListWals(purpose) => self.list_all_wals(purpose),
        }
    }

    pub(super) fn search_notices(
        &mut self,
        members: Option<Vec<Member>>,
        then: NoticeSearchPurpose,
    ) {
        let running = members.iter().flatten().filter(|member| member.is_running);
        let peers = running
            .take(NOTICE_POLL_PEERS)
            .map(|member| member.name.clone());
        self.ask_next_for_notices(NoticeSearch {
            peers_left: peers.collect(),
            responses: Vec::new(),
            members,
            then,
        });
    }

    pub(super) fn on_notices(&mut self, mut search: NoticeSearch, reply: Reply) {
        if let Reply::Notices(notices) = reply {
            search.responses.push(notices);
        }
        self.ask_next_for_notices(search);
    }

    fn ask_next_for_notices(&mut self, mut search: NoticeSearch) {
        if let Some(peer) = search.peers_left.pop() {
            let effect = |ticket| Effect::AskPeer(ticket, peer, PeerRequest::Notices);
            return self.start_effect(effect, Pending::Notices(search));
        }
        match search.then {
            NoticeSearchPurpose::CatchUp => {
                self.apply_polled_notices(&search.responses, search.members.as_deref())
            }
            NoticeSearchPurpose::InitialSync => self.finish_notice_sync(search.responses),
        }
    }
}
