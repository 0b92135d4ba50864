//! Goes on with what an effect was for, when its reply comes.

use super::{AfterSave, Custody, MembersFor, Pending};
use crate::effects::{Member, Reply};

impl Custody {
    pub(super) fn resume(&mut self, pending: Pending, reply: Reply) {
        match pending {
            Pending::Ignored => {}
            Pending::RunStart(now) => self.record_run_start(now, reply),
            Pending::Members(purpose) => match reply {
                Reply::Members(members) => self.use_members(purpose, Some(members)),
                _ => self.use_members(purpose, None),
            },
            Pending::Save(log, fences, waiting) => self.on_saved(&log, fences, waiting, &reply),
            Pending::HandoverMark(handover) => self.on_handover_marked(handover, reply),
            Pending::Handover(handover) => self.on_handed_over(handover, reply),
            Pending::Forward { to, scrapes } => self.on_forwarded(&to, scrapes, &reply),
            Pending::Borrow(batch, ticket) => self.on_lent(batch, ticket, reply),
            Pending::Owners(batch) => self.on_owners(batch, reply),
            Pending::PassOn(batch) => self.on_passed_on(batch, &reply),
            Pending::Hold(log, number, then) => self.on_held(&log, number, then, reply),
            Pending::Probation(fence, now) => self.begin_probation(fence, now, reply),
            Pending::Gate(gate, scope) => self.on_gate_closed(gate, scope, reply),
            Pending::Backlogs(now, then) => self.on_backlog_states(now, then, reply),
            Pending::Start {
                log,
                since_ms,
                was_unsent,
                then,
            } => {
                let is_unsent = self.is_start_unsent(since_ms, reply).unwrap_or(was_unsent);
                self.use_start(log, is_unsent, then);
            }
            Pending::Isolation(before_ms) => self.note_backlogs_at_isolation(before_ms, reply),
            Pending::Watch(asked) => self.on_watch_reply(&asked, reply),
            Pending::LookAtEnd(look) => self.on_look_at_end(look, reply),
            Pending::LookAtLacking(look) => self.on_look_at_lacking(look, reply),
            Pending::LookAtStates(look) => self.on_look_at_states(look, reply),
            Pending::Review(pair, theirs) => self.on_review_states(&pair, &theirs, reply),
            Pending::LogStates(silent) => self.on_log_states(silent, reply),
            Pending::OwnStates(silent, states) => self.on_own_states(silent, states, reply),
            Pending::Notices(search) => self.on_notices(search, reply),
            Pending::PutOff => self.on_put_off(reply),
            Pending::AnswerMarks(ticket, log, ids) => self.finish_marks(ticket, &log, &ids, reply),
            Pending::AnswerLacking(ticket, log, marks) => {
                self.finish_lacking(ticket, &log, &marks, reply);
            }
            Pending::AnswerProgress(ticket, log) => self.finish_progress(ticket, &log, reply),
            Pending::AnswerPutOff {
                ticket,
                logs_left,
                mut found,
            } => {
                found.extend(self.outcomes_in(reply));
                self.answer_put_off(ticket, logs_left, found);
            }
            Pending::Copy {
                moving,
                to,
                may_keep,
                peers_left,
            } => {
                self.on_copied(moving, to, may_keep, peers_left, &reply);
            }
            Pending::Tell { needed, then } => self.on_told(needed, then, reply),
            Pending::SaveMoves(moving, to) => self.on_moves_saved(moving, to, &reply),
            Pending::Discard(departure, to) => self.on_discarded(departure, to, reply),
            Pending::Idle { node, asked_ms } => self.on_idle_reply(node, asked_ms, &reply),
            Pending::Unheard { node, left_ms } => self.on_unheard_reply(node, left_ms, &reply),
        }
    }

    /// `members` is `None` if the gossip thread has not answered.
    fn use_members(&mut self, purpose: MembersFor, members: Option<Vec<Member>>) {
        let known = members.as_deref().unwrap_or_default();
        self.whereabouts.allow_for(known.len());
        match purpose {
            MembersFor::Logs(then) => {
                let logs = self.all_logs(known);
                self.use_logs(then, logs);
            }
            MembersFor::Notices(then) => self.search_notices(members, then),
            MembersFor::Return(holder) => self.watch_if_back(&holder, known),
            MembersFor::Owners(batch) => self.ask_owners(batch, known),
            MembersFor::Offer(moving) => self.choose_adopters(moving, known),
            MembersFor::Tell(notice, then) => self.tell_members(notice, members, then),
            MembersFor::Renaming(former) => self.announce_name(former, known),
            MembersFor::Results if members.is_some() => self.review_former(known),
            MembersFor::Results => {}
        }
    }

    pub(super) fn after_save(&mut self, then: AfterSave, is_saved: bool) {
        match then {
            AfterSave::Nothing => {}
            AfterSave::Confirm(ticket, number) => self.confirm(ticket, number, is_saved),
            AfterSave::Offer(moving, peers) => self.offer(moving, peers),
            AfterSave::MoveNext(departure) => self.move_next(departure),
        }
    }
}
