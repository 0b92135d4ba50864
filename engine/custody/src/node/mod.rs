//! Holds a node's logs with their fences and marks, closes fences, and keeps them saved.
//!
//! `asking` opens the fences, `answering` serves those of other nodes, and `departure` gives the
//! logs away. Each step that needs an effect leaves a closure, which gets the reply.

mod answering;
mod asking;
mod departure;
#[cfg(test)]
mod tests;

pub use departure::OwnLog;

use crate::effects::{Effect, Reply, ShardQuestion, Ticket};
use crate::fences::{Fence, SavedFences, Targets};
use crate::marks::{Marks, is_restart, restart_id, takeover_id};
use crate::protocol::{LogId, MovedLog, Notice, Source};
use crate::whereabouts::Whereabouts;
use asking::Inquiry;
use ringscrape_cluster::Now;
use ringscrape_config::Destination;
use ringscrape_remote_write::internal::EVERY_TARGET;
use ringscrape_wal::scrape::Position;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// After a start, how long this node needs to find its peers and to try its receivers.
const START_GRACE_MS: u64 = 10_000;
const OWN: LogId = None;

/// What is done with the reply to an effect.
type Then = Box<dyn FnOnce(&mut Custody, Reply) + Send>;

/// What the previous run of a node has left on its disk.
#[derive(Debug, Default)]
pub struct Earlier {
    /// The fences of the node's own log.
    pub fences: SavedFences,
    /// The logs that it gave away.
    pub moves: Vec<MovedLog>,
    /// Whether all nodes stopped with it. They may have backlogs although it saw no failure: its
    /// own targets need not have had samples for the URL or the tenant that was down.
    pub was_last: bool,
    /// Whether requests failed near its end.
    pub had_failures: bool,
    /// Whether it was killed. If its peers were too, each has left an unsent batch.
    pub has_crashed: bool,
    /// The other nodes that had targets then.
    pub peers: Vec<String>,
}

/// One log on this node.
#[derive(Default)]
struct Log {
    fences: Vec<Fence>,
    marks: Marks,
    /// One for each log that a fence waits for.
    inquiries: BTreeMap<Source, Inquiry>,
    /// Whether its shards have their endpoints. Before that they would report nothing as unsent.
    is_sending: bool,
    /// What its file has, if that is known.
    saved: Option<SavedFences>,
    /// Whether the file is being written or copied, so that it must not change.
    is_file_busy: bool,
    awaiting_save: Vec<Then>,
}

/// The custody of all logs on one node.
pub struct Custody {
    me: String,
    now: Now,
    logs: BTreeMap<LogId, Log>,
    whereabouts: Whereabouts,
    destinations: Vec<Destination>,
    /// When to ask peers for the notices of silent nodes. `None` while that is being done.
    catch_up_ms: Option<u64>,
    /// When a departure that is still copying counts as slow.
    slow_move_ms: Option<u64>,
    last_number: u64,
    pending: BTreeMap<Ticket, Then>,
    effects: Vec<Effect>,
}

impl std::fmt::Debug for Custody {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let fences = self.logs.iter().map(|(id, log)| (id, &log.fences));
        formatter.debug_map().entries(fences).finish()
    }
}

impl Custody {
    /// Starts a run of the node `me`. The first effects must reach its `shard_count` shards before
    /// their endpoints do.
    pub fn new(me: &str, shard_count: usize, earlier: Earlier, now: Now) -> Self {
        let mut this = Self {
            me: me.to_owned(),
            now,
            logs: BTreeMap::new(),
            whereabouts: Whereabouts::new(earlier.moves, now.unix_ms),
            destinations: Vec::new(),
            catch_up_ms: Some(0),
            slow_move_ms: None,
            last_number: 0,
            pending: BTreeMap::new(),
            effects: Vec::new(),
        };
        // A node whose targets were all held back has had no requests that could fail.
        let was_in_outage = earlier.had_failures || !earlier.fences.is_empty();
        this.add_log(OWN, earlier.fences);
        this.own().is_sending = true;
        this.came_back(now);
        if was_in_outage || earlier.has_crashed || earlier.was_last {
            this.follow_earlier_runs(&earlier.peers, shard_count);
        }
        this
    }

    /// Makes all new samples wait for what `peers` have logged before. If they have restarted too,
    /// this node gets their targets without a handover.
    fn follow_earlier_runs(&mut self, peers: &[String], shard_count: usize) {
        let log = self.own();
        let unheard = (log.fences.iter()).filter(|one| is_restart(one.id) && one.mark.is_none());
        let starts = unheard.filter_map(|one| Some((one.id, one.from.as_ref()?.to_vec())));
        log.marks.follow_peers(starts);
        let targets = Targets::from(vec![Arc::from([EVERY_TARGET]); shard_count]);
        for peer in peers {
            let event = (Source::own_log_of(peer), restart_id(self.now.unix_ms));
            let mut fence = Fence::new(self.number(), event, targets.clone(), self.now);
            fence.is_after_crash = true;
            fence.patient_until_ms += START_GRACE_MS;
            self.close(fence, |_, _| {});
        }
    }

    /// Adds an adopted log. The effects must reach its shards before their endpoints do.
    pub fn adopt(&mut self, id: &str, fences: SavedFences, now: Now) {
        self.now = now;
        let log = Some(id.to_owned());
        self.add_log(log.clone(), fences);
        // The logs that it waits for may have moved while it was being copied.
        for (at_ms, notice) in Vec::from_iter(self.whereabouts.heard().cloned()) {
            self.apply_to(&log, &notice, at_ms);
        }
    }

    /// Makes all new samples wait for the adopted logs. Without a cluster, this node gets their
    /// targets without a handover. The effects must reach its shards before the targets do.
    pub fn follow_adopted(&mut self, shard_count: usize) {
        self.own().marks.follow_peers(std::iter::empty());
        let targets = Targets::from(vec![Arc::from([EVERY_TARGET]); shard_count]);
        for log in Vec::from_iter(self.logs.keys().filter(|id| **id != OWN).cloned()) {
            let node = self.me.clone();
            let event = (Source { node, log }, 0);
            let fence = Fence::new(self.number(), event, targets.clone(), self.now);
            self.close(fence, |_, _| {});
        }
    }

    fn add_log(&mut self, id: LogId, saved: SavedFences) {
        let now = self.now;
        let mut fences = saved.clone().restore(|| self.number(), now);
        for fence in &mut fences {
            fence.patient_until_ms += START_GRACE_MS;
            self.ask_shards(&id, hold(fence), |_, _| {});
        }
        let log = Log {
            fences,
            saved: Some(saved),
            ..Log::default()
        };
        self.logs.insert(id.clone(), log);
        self.inquire_anew(&id);
    }

    /// Records that the shards of an adopted log have their endpoints.
    pub fn set_sending(&mut self, id: &str) {
        if let Some(log) = self.logs.get_mut(&Some(id.to_owned())) {
            log.is_sending = true;
        }
    }

    /// Whether an adopted log waits for others. It is then not finished, even without records:
    /// later owners of its targets wait only for this log, and would overtake the older ones.
    pub fn is_fenced(&self, id: &str) -> bool {
        (self.logs.get(&Some(id.to_owned()))).is_some_and(|log| !log.fences.is_empty())
    }

    /// Removes an adopted log that is sent or deleted.
    pub fn remove_log(&mut self, id: &str) {
        self.logs.remove(&Some(id.to_owned()));
    }

    /// Sets the endpoints of this node.
    pub fn set_destinations(&mut self, destinations: Vec<Destination>) {
        self.destinations = destinations;
    }

    /// Records where the log ends, for the handover `id`. Send that once the ticket is finished.
    pub fn hand_over(&mut self, id: u64) -> Ticket {
        let ticket = self.ticket();
        self.ask_shards(&OWN, ShardQuestion::End, move |this, reply| {
            if let Reply::Positions(ends) = reply {
                this.own().marks.record(id, &ends);
            }
            this.finish(ticket, Reply::Done);
        });
        ticket
    }

    /// Makes the targets of handover `id` wait for the log `source`. Confirm the handover once the
    /// ticket is finished, because the fence has been saved by then if the disk works.
    pub fn receive(&mut self, source: Source, id: u64, targets: Targets, now: Now) -> Ticket {
        self.now = now;
        let (ticket, fence) = (self.ticket(), self.number());
        let fence = Fence::new(fence, (source, id), targets, now);
        self.close(fence, move |this, _| this.finish(ticket, Reply::Done));
        ticket
    }

    /// Makes targets that this node takes over wait for the crashed `node`, which may return with a
    /// backlog. The effects must reach the shards before the targets do.
    pub fn take_over(&mut self, node: &str, targets: Targets, now: Now) {
        self.now = now;
        let event = (Source::own_log_of(node), takeover_id(now.unix_ms));
        let mut fence = Fence::new(self.number(), event, targets, now);
        fence.is_after_crash = true;
        self.close(fence, |_, _| {});
        self.release_working(&OWN);
    }

    /// Closes a new fence at the end of the node's own log, and saves it.
    fn close(&mut self, fence: Fence, then: impl FnOnce(&mut Self, Reply) + Send + 'static) {
        let (number, shard_count) = (fence.number, fence.targets.len());
        self.ask_shards(&OWN, hold(&fence), move |this, reply| {
            let from = match reply {
                Reply::Positions(from) => from,
                // Holding too much after a restart only delays samples.
                _ => vec![Position::default(); shard_count],
            };
            assert_eq!(from.len(), shard_count, "BUG: a fence lacks a shard");
            if let Some(fence) = (this.own().fences.iter_mut()).find(|one| one.number == number) {
                fence.from = Some(from.into());
            }
            this.save_then(&OWN, then);
        });
        let source = fence.source.clone();
        self.own().fences.push(fence);
        self.inquire_soon(&OWN, source);
    }

    /// Records that the cluster had declared this node dead, so that others have taken over.
    pub fn came_back(&mut self, now: Now) {
        self.ask_shards(&OWN, ShardQuestion::End, move |this, reply| {
            if let Reply::Positions(ends) = reply {
                this.own().marks.record_comeback(now.unix_ms, ends);
            }
        });
    }

    /// Records that this node has begun to leave the cluster.
    pub fn begin_leave(&mut self) {
        self.own().marks.begin_leave();
    }

    /// The log that still has unsent samples from before handover `id`, if any.
    pub fn source_of(&self, id: u64) -> Option<Source> {
        let fence = self.logs[&OWN].fences.iter().rfind(|one| one.id == id);
        fence.map(|one| one.source.clone())
    }

    /// The nodes for which the node's own samples have been held back for at least `least_ms`.
    pub fn waited_for(&self, least_ms: u64, now: Now) -> BTreeSet<String> {
        let long = (self.logs[&OWN].fences.iter()).filter(|one| one.age_ms(now) >= least_ms);
        long.map(|one| one.source.node.clone()).collect()
    }

    /// Whether another node waits until this one has sent some of its own log.
    pub fn is_awaited(&self) -> bool {
        self.logs[&OWN].marks.is_any_awaited()
    }

    /// The latest notices of stopping nodes, each with the time when it was heard, oldest first.
    pub fn notices(&self) -> impl DoubleEndedIterator<Item = &(i64, Notice)> {
        self.whereabouts.heard()
    }

    /// The monotonic time at which to call `tick`.
    pub fn due_ms(&self) -> Option<u64> {
        let inquiries = self.logs.values().flat_map(|log| log.inquiries.values());
        let catch_up_ms = (self.catch_up_ms).filter(|_| inquiries.clone().next().is_some());
        let times = inquiries.filter_map(Inquiry::due_ms);
        times.chain(catch_up_ms).chain(self.slow_move_ms).min()
    }

    /// Does what is due.
    pub fn tick(&mut self, now: Now) {
        self.now = now;
        self.inquire_if_due();
        self.catch_up_if_due();
        self.warn_if_slow();
    }

    /// Takes the outcome of an effect.
    pub fn reply(&mut self, ticket: Ticket, reply: Reply, now: Now) {
        self.now = now;
        let then = self.pending.remove(&ticket);
        then.expect("BUG: an effect has had two replies")(self, reply);
    }

    /// What the caller has to do, in order. Call it after each other method.
    pub fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    fn own(&mut self) -> &mut Log {
        (self.logs.get_mut(&OWN)).expect("BUG: a node has no log of its own")
    }

    fn number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn ticket(&mut self) -> Ticket {
        Ticket(self.number())
    }

    fn finish(&mut self, ticket: Ticket, reply: Reply) {
        self.effects.push(Effect::Finished(ticket, reply));
    }

    fn cause(
        &mut self,
        effect: impl FnOnce(Ticket) -> Effect,
        then: impl FnOnce(&mut Self, Reply) + Send + 'static,
    ) {
        let ticket = self.ticket();
        self.pending.insert(ticket, Box::new(then));
        self.effects.push(effect(ticket));
    }

    fn ask_shards(
        &mut self,
        log: &LogId,
        question: ShardQuestion,
        then: impl FnOnce(&mut Self, Reply) + Send + 'static,
    ) {
        self.cause(|it| Effect::AskShards(it, log.clone(), question), then);
    }

    /// Saves a log's fences, and goes on once that has succeeded or failed.
    fn save_then(&mut self, id: &LogId, then: impl FnOnce(&mut Self, Reply) + Send + 'static) {
        if let Some(log) = self.logs.get_mut(id) {
            log.awaiting_save.push(Box::new(then));
        }
        self.save(id);
    }

    /// Saves a log's fences if they have changed, as soon as the file may be written.
    fn save(&mut self, id: &LogId) {
        let Some(log) = self.logs.get_mut(id).filter(|log| !log.is_file_busy) else {
            return;
        };
        let fences = SavedFences::of(&log.fences);
        let waiting = std::mem::take(&mut log.awaiting_save);
        if log.saved.as_ref() == Some(&fences) {
            return waiting.into_iter().for_each(|then| then(self, Reply::Done));
        }
        (log.saved, log.is_file_busy) = (None, true);
        let effect = |ticket| Effect::SaveFences(ticket, id.clone(), fences.clone());
        let (id, fences) = (id.clone(), fences.clone());
        self.cause(effect, move |this, reply| {
            let Some(log) = this.logs.get_mut(&id) else {
                return;
            };
            let is_saved = matches!(reply, Reply::Done);
            (log.saved, log.is_file_busy) = (is_saved.then_some(fences), false);
            // After a failure, the next inquiry tries again.
            let has_more = is_saved || !log.awaiting_save.is_empty();
            (waiting.into_iter()).for_each(|then| then(this, reply.clone()));
            if has_more {
                this.save(&id);
            }
        });
    }
}

fn hold(fence: &Fence) -> ShardQuestion {
    ShardQuestion::Hold {
        fence: fence.number,
        targets: fence.targets.clone(),
        from: fence.from.clone(),
    }
}
