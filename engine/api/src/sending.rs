//! Reports the lag and errors of the receivers to which this node sends the samples of given jobs.

use ringscrape_shard::internal::requests::{Receiver, ShardInspector};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashSet};

/// The request that one node sends another, with the names of the jobs. An older release refuses it
/// as unknown.
#[derive(Serialize, Deserialize)]
pub(crate) enum Question {
    Sending(HashSet<String>),
}

/// The response, by the name of the job.
pub(crate) type SendingByJob = BTreeMap<String, SendingState>;

/// The worst state among some receivers.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SendingState {
    /// The age of the oldest sample that one of the receivers has not acknowledged.
    lag_ms: u64,
    /// Why one of the receivers fails or has recently refused samples; empty if none does.
    pub(crate) receiver_error: String,
}

impl SendingState {
    fn of(receiver: Receiver) -> Self {
        let failure = receiver.answer.filter(|last| last.status / 100 != 2);
        let url = receiver.endpoint.display_url();
        let receiver_error = match (receiver.tenant, failure.or(receiver.error)) {
            (Some(Err(advice)), _) => format!("{url}: {advice}"),
            (_, Some(last)) if last.status == 0 => format!("{url}: {}", last.text),
            (_, Some(last)) => format!("{url} responds with {} {}", last.status, last.text),
            (_, None) => String::new(),
        };
        Self {
            lag_ms: receiver.lag_ms,
            receiver_error,
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        let is_worse = self.receiver_error.is_empty() || other.lag_ms > self.lag_ms;
        if is_worse && !other.receiver_error.is_empty() {
            self.receiver_error.clone_from(&other.receiver_error);
        }
        self.lag_ms = self.lag_ms.max(other.lag_ms);
    }
}

/// The encoded [`SendingByJob`], which is empty while the process stops.
pub(crate) async fn answer(shards: ShardInspector, Question::Sending(jobs): Question) -> Vec<u8> {
    let mut all = SendingByJob::new();
    let found = shards.receivers_of_jobs(jobs.into()).await;
    for (job, receivers) in found.unwrap_or_default().into_iter().flatten() {
        let sum = all.entry(job).or_default();
        receivers
            .into_iter()
            .for_each(|receiver| sum.merge(&SendingState::of(receiver)));
    }
    // Serialising numbers and strings cannot fail.
    serde_json::to_vec(&all).unwrap_or_default()
}
