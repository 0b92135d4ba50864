//! Learns from all logs and some peers which endpoints and tenants get 429 or 5xx.
//!
//! A log whose samples are all held back makes no requests, and a probe does not meet such a
//! failure. So it would give a silent holder up in the middle of an outage.

use super::Custody;
use super::stalls::REVIEW_MS;
use crate::effects::{Effect, Member, Reply, ShardQuestion, Ticket};
use crate::protocol::{LogId, Question, split_lacking};
use ringscrape_remote_write::LastAnswer;

const PEERS_MAX: usize = 5;
/// How long an answer counts. The peers are asked again in less.
const VALID_MS: u64 = 10_000;
/// Precedes the identity of an endpoint that has just taken samples of some tenant.
pub(super) const TAKES_OTHERS: &str = "\0takes ";

impl Custody {
    /// Whether any node has lately seen that the endpoint's failure does not concern all tenants.
    pub(super) fn takes_other_tenants(&self, identity: &str) -> bool {
        self.put_off
            .contains_key(&[TAKES_OTHERS, identity].concat())
    }

    pub(super) fn ask_put_off(&mut self, members: &[Member]) {
        let peers = members.iter().filter(|one| one.is_running).take(PEERS_MAX);
        for node in peers.map(|one| one.name.clone()).chain([self.me.clone()]) {
            let effect = |ticket| Effect::AskPeer(ticket, node, Question::PutOff);
            self.cause(effect, |this, reply| {
                if let Reply::PutOff(entries) = reply {
                    let until_ms = this.now.monotonic_ms + VALID_MS;
                    (this.put_off).extend(entries.into_iter().map(|it| (it, until_ms)));
                }
            });
        }
    }

    /// Adds to `found` what fails in each of the `logs`.
    pub(super) fn answer_put_off(
        &mut self,
        ticket: Ticket,
        mut logs: Vec<LogId>,
        mut found: Vec<String>,
    ) {
        let Some(log) = logs.pop() else {
            return self.finish(ticket, Reply::PutOff(found));
        };
        self.ask_shards(&log, ShardQuestion::Behind(i64::MIN), move |this, reply| {
            let since_ms = this.now.unix_ms.saturating_sub_unsigned(REVIEW_MS);
            let is_put_off =
                |it: &LastAnswer| it.at_ms > since_ms && matches!(it.status, 429 | 500..);
            if let Reply::ShardStates(shards) = reply {
                for mut shard in shards {
                    let is_taken = |it: &LastAnswer| {
                        it.status / 100 == 2 && it.at_ms.abs_diff(this.now.unix_ms) < VALID_MS
                    };
                    let taking = shard
                        .endpoints
                        .iter()
                        .filter(|one| one.answer.iter().any(is_taken));
                    found.extend(taking.map(|one| [TAKES_OTHERS, &one.identity].concat()));
                    shard
                        .endpoints
                        .retain(|one| one.error.iter().any(is_put_off));
                    let fails = |name| shard.endpoints.iter().any(|one| one.identity == name);
                    let failing = shard.behind.iter().filter(|it| fails(split_lacking(it).0));
                    found.extend(failing.cloned());
                }
            }
            this.answer_put_off(ticket, logs, found);
        });
    }
}
