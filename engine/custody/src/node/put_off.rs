//! Learns from all logs and some peers which endpoints and tenants get 429 or 5xx.
//!
//! A log whose samples are all held back makes no requests, and a probe does not meet such a
//! failure. So it would give a silent holder up in the middle of an outage.

use super::stalls::REVIEW_MS;
use super::{Custody, Pending};
use crate::effects::{Effect, Member, Question, Reply, ShardQuestion, Ticket};
use crate::protocol::{LogId, Outcome, split_lacking};
use ringscrape_remote_write::LastAnswer;

const PEERS_MAX: usize = 5;
/// How long an answer counts. The peers are asked again in less.
const VALID_MS: u64 = 10_000;

impl Custody {
    /// Whether any node has lately seen that the endpoint's failure does not concern all tenants.
    pub(super) fn takes_other_tenants(&self, identity: &str) -> bool {
        self.outcomes
            .contains_key(&Outcome::Taken(identity.to_owned()))
    }

    /// The endpoints and tenants that have lately got 429 or 5xx on any node.
    pub(super) fn put_off(&mut self) -> Vec<String> {
        self.outcomes
            .retain(|_, until_ms| self.now.monotonic_ms < *until_ms);
        let entries = self.outcomes.keys().filter_map(|outcome| match outcome {
            Outcome::PutOff(entry) => Some(entry.clone()),
            Outcome::Taken(_) => None,
        });
        entries.collect()
    }

    pub(super) fn ask_put_off(&mut self, members: &[Member]) {
        let peers = members.iter().filter(|one| one.is_running).take(PEERS_MAX);
        for node in peers.map(|one| one.name.clone()).chain([self.me.clone()]) {
            let effect = |ticket| Effect::AskPeer(ticket, node, Question::PutOff);
            self.cause(effect, Pending::PutOff);
        }
    }

    pub(super) fn on_put_off(&mut self, reply: Reply) {
        if let Reply::PutOff(all) = reply {
            let until_ms = self.now.monotonic_ms + VALID_MS;
            self.outcomes
                .extend(all.into_iter().map(|outcome| (outcome, until_ms)));
        }
    }

    /// Adds to `found` how the requests end in each of the logs that are left.
    pub(super) fn answer_put_off(
        &mut self,
        ticket: Ticket,
        mut logs_left: Vec<LogId>,
        found: Vec<Outcome>,
    ) {
        let Some(log) = logs_left.pop() else {
            return self.finish(ticket, Reply::PutOff(found));
        };
        let pending = Pending::AnswerPutOff {
            ticket,
            logs_left,
            found,
        };
        self.ask_shards(&log, ShardQuestion::Behind(i64::MIN), pending);
    }

    pub(super) fn outcomes_in(&self, reply: Reply) -> Vec<Outcome> {
        let Reply::ShardStates(shards) = reply else {
            return Vec::new();
        };
        let since_ms = self.now.unix_ms.saturating_sub_unsigned(REVIEW_MS);
        let is_put_off = |it: &LastAnswer| it.at_ms > since_ms && matches!(it.status, 429 | 500..);
        let is_taken = |it: &LastAnswer| {
            it.status / 100 == 2 && it.at_ms.abs_diff(self.now.unix_ms) < VALID_MS
        };
        let mut found = Vec::new();
        for mut shard in shards {
            let taking = shard
                .endpoints
                .iter()
                .filter(|one| one.answer.iter().any(is_taken));
            found.extend(taking.map(|one| Outcome::Taken(one.identity.clone())));
            shard
                .endpoints
                .retain(|one| one.error.iter().any(is_put_off));
            let fails = |name| shard.endpoints.iter().any(|one| one.identity == name);
            let failing = shard.behind.iter().filter(|it| fails(split_lacking(it).0));
            found.extend(failing.cloned().map(Outcome::PutOff));
        }
        found
    }
}
