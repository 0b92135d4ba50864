//! Responds to other nodes' requests about the WALs on this node. Watches are passed on to
//! `watchers`.

use super::adoption::AdoptionStage;
use super::notices::AfterNoticeSync;
use super::{Custody, Pending, WalState};
use crate::effects::{PeerRequest, Reply, ShardRequest, Ticket};
use crate::marks::is_requested_late;
use crate::protocol::{FenceMark, WalId};
use ringscrape_cluster::Now;
use ringscrape_config::Destination;
use ringscrape_remote_write::internal::FenceWait;
use ringscrape_wal::scrape::Position;
use std::collections::BTreeSet;
use std::sync::Arc;

impl Custody {
    /// Handles a request from another node. The response comes as an `Effect::Finished` with the
    /// returned ticket.
    pub fn respond(&mut self, request: PeerRequest, now: Now) -> Ticket {
        self.now = now;
        let ticket = self.new_ticket();
        let reply = match request {
            PeerRequest::Watch(watch) => {
                self.admit_watch(ticket, watch);
                return ticket;
            }
            PeerRequest::Marks(wal, _) | PeerRequest::Unacknowledged(wal, _)
                if let Some(reply) = self.reply_without_shards(&wal) =>
            {
                reply
            }
            PeerRequest::Marks(wal, _) if self.wals[&wal].all_target_gate_count > 0 => {
                Reply::Failed
            }
            PeerRequest::Marks(wal, ids) => {
                let pending = Pending::MarksResponse(ticket, wal.clone(), ids);
                self.ask_shards(&wal, ShardRequest::EndPosition, pending);
                return ticket;
            }
            PeerRequest::Unacknowledged(wal, marks) => {
                let awaited = marks
                    .iter()
                    .map(|mark| self.wals[&wal].awaited_records(mark, None));
                let request = ShardRequest::Unacknowledged(awaited.collect());
                self.ask_shards(
                    &wal,
                    request,
                    Pending::UnacknowledgedResponse(ticket, wal.clone(), marks),
                );
                return ticket;
            }
            PeerRequest::Progress(wal) => {
                let pending = Pending::ProgressResponse(ticket, wal.clone());
                self.ask_shards(&wal, ShardRequest::QueueStates(i64::MIN), pending);
                return ticket;
            }
            PeerRequest::MovedWals => {
                self.sync_notices_then(AfterNoticeSync::RespondWithMoves(ticket));
                return ticket;
            }
            PeerRequest::Throttled => {
                self.respond_to_throttled(ticket, self.wals.keys().cloned().collect(), Vec::new());
                return ticket;
            }
            PeerRequest::Notices => Reply::Notices(self.notices().cloned().collect()),
            PeerRequest::Destinations => Reply::Destinations(self.renamable_destinations()),
            PeerRequest::Notify(notice) => {
                self.receive_notice(notice);
                Reply::Done
            }
            PeerRequest::ForgetNode(node) => {
                self.forget_node(&node);
                Reply::Done
            }
        };
        self.finish_ticket(ticket, reply);
        ticket
    }

    /// The response about an adopted WAL that is gone or not yet open. It is `None` if the WAL's
    /// shards can be asked.
    pub(super) fn reply_without_shards(&self, wal: &WalId) -> Option<Reply> {
        match self
            .adoptions
            .get(wal.as_ref()?)
            .map(|adoption| adoption.stage)
        {
            None | Some(AdoptionStage::Receiving { .. } | AdoptionStage::Sent) => Some(Reply::Sent),
            Some(AdoptionStage::Opening) => Some(Reply::Failed),
            Some(AdoptionStage::Sending) => None,
        }
    }

    /// The endpoints that may have other identities on other nodes.
    pub(super) fn renamable_destinations(&self) -> Vec<Destination> {
        let all = self.destinations.iter().cloned();
        all.filter(Destination::may_have_other_identity).collect()
    }

    pub(super) fn respond_with_marks(
        &mut self,
        ticket: Ticket,
        id: &WalId,
        fences: &[u64],
        reply: Reply,
    ) {
        let reply = match (self.wals.get_mut(id), reply) {
            (Some(wal), Reply::Positions(ends)) => {
                Reply::Marks(wal.marks_for_fences(fences, &ends, self.now))
            }
            _ => Reply::Failed,
        };
        self.finish_ticket(ticket, reply);
    }

    pub(super) fn respond_with_unacknowledged(
        &mut self,
        ticket: Ticket,
        id: &WalId,
        marks: &[FenceMark],
        reply: Reply,
    ) {
        let reply = match (self.wals.get_mut(id), reply) {
            (Some(wal), Reply::ShardsUnacknowledged(shards)) => {
                Reply::Unacknowledged(wal.merge_unacknowledged(marks, &shards, self.now))
            }
            _ => Reply::Failed,
        };
        self.finish_ticket(ticket, reply);
    }

    pub(super) fn respond_with_progress(&mut self, ticket: Ticket, id: &WalId, reply: Reply) {
        let reply = match (self.wals.get(id), reply) {
            (Some(wal), Reply::ShardStates(shards)) => {
                Reply::Progress(wal.progress(&shards, self.now))
            }
            _ => Reply::Failed,
        };
        self.finish_ticket(ticket, reply);
    }
}

impl WalState {
    /// The marks for the fences of another node that have these `ids`.
    pub(super) fn marks_for_fences(
        &mut self,
        ids: &[u64],
        ends: &[Position],
        now: Now,
    ) -> Vec<FenceMark> {
        let open = |&requester| {
            let is_late = is_requested_late(requester, now);
            let own = self
                .waits
                .iter()
                .filter(|wait| wait.is_for_all_targets() || is_late);
            let starts = own.filter_map(|wait| Some((wait.id, wait.positions.as_deref()?)));
            // The mark must not lie beyond a bootstrap point either, because a fence that waits for
            // the requester may yet be closed there.
            let bootstraps = self
                .bootstraps
                .unsent()
                .iter()
                .map(|(id, from)| (*id, &**from));
            self.marks
                .mark_for_fence(requester, now, ends, starts.chain(bootstraps))
        };
        ids.iter().map(open).collect()
    }

    pub(super) fn awaited_records(
        &self,
        mark: &FenceMark,
        targets: Option<Arc<[u64]>>,
    ) -> FenceWait {
        FenceWait {
            ends: mark.positions(),
            fences_below: self.marks.awaited_numbers_below(mark.id),
            targets,
        }
    }

    /// Merges the shards' lists of unacknowledged endpoints and tenants for each mark, and records
    /// which marks are still awaited.
    pub(super) fn merge_unacknowledged(
        &mut self,
        marks: &[FenceMark],
        shards: &[Vec<Vec<String>>],
        now: Now,
    ) -> Vec<Vec<String>> {
        let mut awaited = BTreeSet::new();
        let of_mark = |(index, mark): (usize, &FenceMark)| {
            let unacknowledged = BTreeSet::from_iter(shards.iter().flat_map(|shard| &shard[index]));
            // The fences of two nodes may have the same id.
            awaited.extend((!unacknowledged.is_empty()).then_some(mark.id));
            self.marks
                .set_awaited(mark.id, awaited.contains(&mark.id), now);
            unacknowledged.into_iter().cloned().collect()
        };
        marks.iter().enumerate().map(of_mark).collect()
    }
}
