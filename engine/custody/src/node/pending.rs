//! Dispatches the reply to an effect to the step that is waiting for it.

use super::{AfterSave, Custody, MemberListPurpose, Pending};
use crate::effects::{Member, Reply};

impl Custody {
    pub(super) fn resume(&mut self, pending: Pending, reply: Reply) {
        match pending {
            Pending::Ignored => {}
            Pending::RunStart(now) => self.record_run_start(now, reply),
            Pending::Members(purpose) => match reply {
                Reply::Members(members) => self.continue_with_members(purpose, Some(members)),
                _ => self.continue_with_members(purpose, None),
            },
            Pending::SaveFences(wal, fences, waiting) => {
                self.on_fences_saved(&wal, fences, waiting, &reply)
            }
            Pending::HandoverMark(handover) => self.on_handover_marked(handover, reply),
            Pending::Handover(handover) => self.on_handed_over(handover, reply),
            Pending::Forward { to, scrapes } => self.on_forwarded(&to, scrapes, &reply),
            Pending::BorrowTargets(batch, ticket) => self.on_lent(batch, ticket, reply),
            Pending::Owners(batch) => self.on_owners(batch, reply),
            Pending::PassOn(batch) => self.on_passed_on(batch, &reply),
            Pending::FencePosition(wal, number, then) => {
                self.on_fence_closed(&wal, number, then, reply)
            }
            Pending::ProbationGatePosition(fence, now) => self.begin_probation(fence, now, reply),
            Pending::GatePosition(gate, scope) => self.on_gate_closed(gate, scope, reply),
            Pending::BacklogCheck(now, then) => self.on_backlog_states(now, then, reply),
            Pending::FirstSamplesCheck {
                wal,
                since_ms,
                was_unsent,
                then,
            } => {
                let is_unsent = self
                    .are_first_samples_unsent(since_ms, reply)
                    .unwrap_or(was_unsent);
                self.on_first_samples_checked(wal, is_unsent, then);
            }
            Pending::IsolationCheck(before_ms) => {
                self.record_backlogs_at_isolation(before_ms, reply)
            }
            Pending::Watch(sent_watch) => self.on_watch_reply(&sent_watch, reply),
            Pending::PollEndPosition(poll) => self.on_poll_end_position(poll, reply),
            Pending::PollUnacknowledged(poll) => self.on_poll_unacknowledged(poll, reply),
            Pending::PollQueueStates(poll) => self.on_poll_queue_states(poll, reply),
            Pending::ProgressReview(dependency, theirs) => {
                self.on_review_states(&dependency, &theirs, reply)
            }
            Pending::WalStates(silent) => self.on_wal_states(silent, reply),
            Pending::OwnStates(silent, states) => self.on_own_states(silent, states, reply),
            Pending::Notices(search) => self.on_notices(search, reply),
            Pending::Throttled => self.on_throttled(reply),
            Pending::MarksResponse(ticket, wal, ids) => {
                self.respond_with_marks(ticket, &wal, &ids, reply)
            }
            Pending::UnacknowledgedResponse(ticket, wal, marks) => {
                self.respond_with_unacknowledged(ticket, &wal, &marks, reply);
            }
            Pending::ProgressResponse(ticket, wal) => {
                self.respond_with_progress(ticket, &wal, reply)
            }
            Pending::ThrottledResponse {
                ticket,
                wals_left,
                mut found,
            } => {
                found.extend(self.outcomes_in(reply));
                self.respond_to_throttled(ticket, wals_left, found);
            }
            Pending::CopyWal {
                wal_move,
                to,
                allows_missing_endpoints,
                peers_left,
            } => {
                self.on_copied(wal_move, to, allows_missing_endpoints, peers_left, &reply);
            }
            Pending::BroadcastNotice {
                required_nodes,
                then,
            } => self.on_broadcast_done(required_nodes, then, reply),
            Pending::SaveMoves(wal_move, to) => self.on_moves_saved(wal_move, to, &reply),
            Pending::DiscardWal(departure, to) => self.on_discarded(departure, to, reply),
            Pending::IdleNodeProbe { node, requested_ms } => {
                self.on_idle_probe_reply(node, requested_ms, &reply)
            }
            Pending::SilentNodeProbe { node, left_ms } => {
                self.on_silent_probe_reply(node, left_ms, &reply)
            }
        }
    }

    /// Resumes the step that needed the list of members. `members` is `None` if the gossip thread
    /// has not responded.
    fn continue_with_members(&mut self, purpose: MemberListPurpose, members: Option<Vec<Member>>) {
        let known = members.as_deref().unwrap_or_default();
        self.notice_history.grow_for_members(known.len());
        match purpose {
            MemberListPurpose::Wals(then) => {
                let wals = self.all_wals(known);
                self.continue_with_wals(then, wals);
            }
            MemberListPurpose::Notices(then) => self.search_notices(members, then),
            MemberListPurpose::HolderRejoin(holder) => self.watch_if_rejoined(&holder, known),
            MemberListPurpose::Owners(batch) => self.ask_owners(batch, known),
            MemberListPurpose::OfferWal(wal_move) => self.choose_adopters(wal_move, known),
            MemberListPurpose::BroadcastNotice(notice, then) => {
                self.broadcast_to_members(notice, members, then)
            }
            MemberListPurpose::Renaming(former) => self.announce_name(former, known),
            MemberListPurpose::AggregationResults if members.is_some() => {
                self.review_former_owners(known)
            }
            MemberListPurpose::AggregationResults => {}
        }
    }

    pub(super) fn after_save(&mut self, then: AfterSave, is_saved: bool) {
        match then {
            AfterSave::Nothing => {}
            AfterSave::ConfirmHandover(ticket, number) => {
                self.confirm_handover(ticket, number, is_saved)
            }
            AfterSave::OfferWal(wal_move, peers) => self.offer_wal(wal_move, peers),
            AfterSave::MoveNextWal(departure) => self.move_next_wal(departure),
        }
    }
}
