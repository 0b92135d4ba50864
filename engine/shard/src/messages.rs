//! Handles the messages that the control loop sends to a shard.

use crate::assignment::CompactAssignment;
use crate::mailbox::{EndpointLink, ToShard};
use crate::{Shard, clock};

/// The most messages handled in one iteration of the loop.
const MESSAGES_PER_TURN_MAX: usize = 4;

impl Shard {
    pub(super) fn take_messages(&mut self) {
        for _ in 0..MESSAGES_PER_TURN_MAX {
            let message = match self.message.take() {
                Some(message) => message,
                None => match self.messages.try_recv() {
                    Ok(message) => message,
                    Err(_) => return,
                },
            };
            self.take(message);
        }
    }

    fn add(&mut self, assignments: Vec<CompactAssignment>) {
        let now_ms = clock::now_ms();
        for assignment in assignments {
            self.scrapes.limits.note(&assignment.target);
            self.scrapes.moves.note_assignment(&assignment, now_ms);
            self.scrapes.assign(assignment, now_ms);
        }
    }

    fn take(&mut self, message: ToShard) {
        match message {
            ToShard::Add(assignments) if assignments.is_empty() => {
                self.take_orders();
                let ordered = self.assignments.pop_front();
                self.add(ordered.unwrap_or_default());
            }
            ToShard::Add(assignments) => {
                self.add(assignments.into_iter().map(Into::into).collect());
            }
            ToShard::Remove(keys) => {
                for removal in &keys {
                    self.scrapes.remove(&mut self.fetcher, removal);
                }
            }
            ToShard::TakeOver(scrapes) => self.scrapes.receive_handovers(scrapes),
            ToShard::OldLogScrapes(scrapes) => {
                let restored = &mut *self.restored.borrow_mut();
                restored.extend(
                    scrapes
                        .into_iter()
                        .map(|scrape| (scrape.target.key, scrape)),
                );
            }
            ToShard::OldLogsSent {
                endpoint,
                generation,
            } => self
                .old_logs
                .borrow_mut()
                .mark_sent_by_all(endpoint, generation),
            ToShard::HoldBack {
                handover,
                targets,
                from,
                at,
            } => {
                let from = from.unwrap_or_else(|| self.log.borrow().end());
                self.sending.hold_back(handover, targets, from);
                // Ignore the error: the requester may have stopped waiting.
                let _ = at.send(from);
            }
            ToShard::Release { handover, lacking } => {
                self.sending.let_go(handover, &lacking);
                // Send sooner than usual, because the released samples have already been delayed.
                self.sending.hurry();
            }
            ToShard::LogEnd(answer) => {
                // Send sooner than usual, because the requester will wait until everything logged
                // so far is sent.
                self.sending.hurry();
                let _ = answer.send(self.log.borrow().end());
            }
            // Do not answer before the endpoints are applied: the shard would report that nothing
            // is unsent.
            ToShard::Lacking(..) if self.links.is_some() => {}
            ToShard::Lacking(ends, answer) => {
                // Send sooner than usual, because another node holds its samples back until this
                // shard's older ones are sent.
                self.sending.hurry();
                let log = self.log.borrow();
                let ends = ends.get(self.options.shard).map_or(&[][..], Vec::as_slice);
                let (targets, now_ms) = (&self.scrapes.targets, crate::clock::now_ms());
                let is_here = |key| {
                    let found = targets.find(key);
                    found.is_some_and(|index| targets.slab[index].is_scraped_here(now_ms))
                };
                let lacking = ends
                    .iter()
                    .map(|end| self.sending.lacking(&log, *end, &is_here));
                let _ = answer.send(lacking.collect());
            }
            ToShard::Pause => self.scrapes.is_paused = true,
            ToShard::Resume => self.scrapes.resume(),
            ToShard::Endpoints(links) => self.queue_endpoints(links),
            ToShard::Access(answer) => self
                .scrapes
                .targets
                .clients
                .answered(answer, self.turn_began_ms),
            ToShard::Resolved(..) => {}
            // Errors from sending replies are ignored: the requester may have stopped waiting.
            ToShard::Figures(answer) => {
                let _ = answer.send(self.figures());
            }
            ToShard::Statuses(answer) => {
                let _ = answer.send(self.scrapes.targets.statuses());
            }
            ToShard::StatusesOf(keys, answer) => {
                let _ = answer.send(self.scrapes.targets.statuses_of(&keys));
            }
            ToShard::Metadata(answer) => drop(answer.send(self.scrapes.targets.metadata())),
            ToShard::Costs(placement_keys, answer) => {
                let _ = answer.send(self.scrapes.targets.costs(&placement_keys));
            }
            ToShard::Remaining(answer) => {
                let _ = answer.send(self.scrapes.remaining());
            }
            ToShard::Stop { deadline_ms } => {
                self.stop_deadline_ms = Some(deadline_ms);
                self.scrapes.cancel_running(&mut self.fetcher);
                self.scrapes.end_removed(&mut self.fetcher);
                self.stop_aggregating();
                self.sending.flush();
            }
        }
    }

    /// Stores a new list of endpoints until the log is recovered. The control loop sends an
    /// endpoint's channels only once, so the channels in a list that is replaced before it was
    /// applied are carried over.
    fn queue_endpoints(&mut self, mut links: Vec<EndpointLink>) {
        for before in self.links.take().into_iter().flatten() {
            let same =
                |link: &&mut EndpointLink| link.endpoint.identity == before.endpoint.identity;
            if let Some(link) = links.iter_mut().find(same)
                && link.channel.is_none()
            {
                link.channel = before.channel;
            }
        }
        self.links = Some(links);
    }
}
