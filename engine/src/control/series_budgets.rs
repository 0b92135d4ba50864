//! Shares out the budgets of series in rounds: adds up what the targets of all nodes want, and
//! tells the shards what theirs may have.
//!
//! A node without targets under a budget asks no other node.

use super::shards::{Shards, collect};
use crate::task;
use futures_util::{StreamExt, stream};
use ringscrape_api::cluster::peers::Peers;
use ringscrape_model::series_limits::Budget;
use ringscrape_shard::internal::Message;
use ringscrape_shard::internal::series_limits::{
    Allowances, Demand, Demands, Levels, LimitsMessage,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until, timeout};

/// Asks a node what its targets want. The answer is JSON: a list of pairs of a budget's id and a
/// `Demand`. A release without budgets answers with an object.
pub(super) const QUESTION: &[u8] = br#""SeriesDemands""#;

const FIRST_ROUND: Duration = Duration::from_secs(1);
const ROUND: Duration = Duration::from_secs(5);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// A node's last answer stands in for a missing one for this long. After that its targets are
/// probably counted by other nodes.
const ANSWER_KEPT: Duration = Duration::from_secs(12);
/// The most questions in flight. They share a node's streams with the cluster's own messages.
const ASKED_MAX: usize = 8;

/// The way to ask other nodes, and their names.
pub(super) type Others = (Arc<dyn Peers>, Vec<Arc<str>>);

type Answer = Vec<(u64, Demand)>;

/// Starts the rounds.
pub(super) struct SeriesBudgets {
    due: Instant,
    /// Locked by the running round.
    rounds: Arc<Mutex<Rounds>>,
}

/// What one round leaves for the next.
#[derive(Default)]
struct Rounds {
    answers: BTreeMap<Arc<str>, (Instant, Answer)>,
    levels: BTreeMap<Budget, Levels>,
}

impl SeriesBudgets {
    pub(super) fn new() -> Self {
        Self {
            due: Instant::now() + FIRST_ROUND,
            rounds: Arc::default(),
        }
    }

    /// Waits until the next round is due. Cancel safe.
    pub(super) fn due(&self) -> impl Future<Output = ()> + use<> {
        sleep_until(self.due)
    }

    /// Starts a round in a task, unless the last one is still running.
    pub(super) fn start_round(&mut self, shards: &Shards, others: Option<Others>) {
        self.due = Instant::now() + ROUND;
        let Ok(mut rounds) = self.rounds.clone().try_lock_owned() else {
            return;
        };
        let asked = shards.ask_aside(|answer| Message::SeriesLimits(LimitsMessage::Count(answer)));
        let mailboxes = shards.mailboxes();
        task::spawn(async move {
            let Some(own) = collect(asked).await.map(sum) else {
                return;
            };
            if own.is_empty() && rounds.levels.is_empty() {
                return;
            }
            rounds.ask(others).await;
            let allowances = rounds.conclude(own);
            for mailbox in mailboxes {
                let allow = LimitsMessage::Allow(allowances.clone());
                // Ignore the error: a shard that has ended reports that itself.
                let _ = mailbox.send(Message::SeriesLimits(allow)).await;
            }
        });
    }
}

impl Rounds {
    async fn ask(&mut self, others: Option<Others>) {
        let Some((peers, nodes)) = others else {
            return;
        };
        self.answers.retain(|node, _| nodes.contains(node));
        let asked = nodes.into_iter().map(|node| ask(peers.clone(), node));
        let mut answers = stream::iter(Vec::from_iter(asked)).buffer_unordered(ASKED_MAX);
        let began = Instant::now();
        while let Some(answer) = answers.next().await {
            (self.answers).extend(answer.map(|(node, answer)| (node, (began, answer))));
        }
        (self.answers).retain(|_, (at, _)| began.duration_since(*at) < ANSWER_KEPT);
    }

    fn conclude(&mut self, own: Demands) -> Allowances {
        self.levels.retain(|budget, _| own.contains_key(budget));
        let mut others = BTreeMap::<u64, Vec<&Demand>>::new();
        for (id, demand) in self.answers.values().flat_map(|(_, answer)| answer) {
            others.entry(*id).or_default().push(demand);
        }
        let allowances = own.into_iter().map(|(budget, mut demand)| {
            let others = others.get(&budget.id).map_or(&[][..], Vec::as_slice);
            others.iter().for_each(|other| add(&mut demand, other));
            let levels = self.levels.entry(budget).or_default();
            let allowance = levels.next(budget.series, &demand, 1 + others.len());
            (budget, Arc::new(allowance))
        });
        allowances.collect()
    }
}

async fn ask(peers: Arc<dyn Peers>, node: Arc<str>) -> Option<(Arc<str>, Answer)> {
    let answer = timeout(ANSWER_TIMEOUT, peers.ask(&node, QUESTION.to_vec()));
    let answer = serde_json::from_slice(&answer.await.ok()?.ok()?).ok()?;
    Some((node, answer))
}

/// Answers [`QUESTION`].
pub(super) fn answer(shards: &Shards) -> impl Future<Output = Result<Vec<u8>, String>> + use<> {
    let asked = shards.ask_aside(|answer| Message::SeriesLimits(LimitsMessage::Counted(answer)));
    async move {
        let demands = collect(asked).await.ok_or("a shard does not answer")?;
        let by_id = sum(demands)
            .into_iter()
            .map(|(budget, one)| (budget.id, one));
        serde_json::to_vec(&Answer::from_iter(by_id)).map_err(|error| error.to_string())
    }
}

fn sum(by_shard: Vec<Demands>) -> Demands {
    let mut all = Demands::new();
    for (budget, demand) in by_shard.iter().flatten() {
        add(all.entry(*budget).or_default(), demand);
    }
    all
}

fn add(sum: &mut Demand, other: &Demand) {
    for (series, targets) in other {
        let count = sum.entry(*series).or_default();
        *count = count.saturating_add(*targets);
    }
}
