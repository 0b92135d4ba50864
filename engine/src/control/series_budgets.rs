//! Divides cluster-wide series budgets among the targets. Each round adds up how many series the
//! targets of all nodes want, and tells the shards how many their targets may have.
//!
//! A node without targets under a budget sends no requests.

use super::shards::{Shards, collect};
use crate::task;
use futures_util::{StreamExt, stream};
use ringscrape_api::cluster::peers::Peers;
use ringscrape_model::series_limits::Budget;
use ringscrape_shard::internal::Message;
use ringscrape_shard::internal::series_limits::{
    Allowances, Demand, Demands, LevelHistory, LimitsMessage,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until, timeout};

/// The request for the series that a node's targets want. The response is JSON: a list of pairs of
/// a budget's id and a `Demand`. A release without budgets responds with a JSON object instead.
pub(super) const REQUEST: &[u8] = br#""SeriesDemands""#;

const FIRST_ROUND_DELAY: Duration = Duration::from_secs(1);
const ROUND_INTERVAL: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node's last response is reused while the node does not respond. After that its
/// targets are probably counted by other nodes.
const RESPONSE_TTL: Duration = Duration::from_secs(12);
/// The most requests in flight. They share a node's streams with the cluster's own messages.
const CONCURRENT_REQUESTS_MAX: usize = 8;

/// A handle for sending requests to peers, and the names of the other members.
pub(super) type OtherMembers = (Arc<dyn Peers>, Vec<Arc<str>>);

type Answer = Vec<(u64, Demand)>;

/// Schedules the rounds in which the series budgets are divided.
pub(super) struct SeriesBudgets {
    due: Instant,
    /// Locked by the running round.
    state: Arc<Mutex<BudgetState>>,
}

/// The state that is kept between rounds.
#[derive(Default)]
struct BudgetState {
    responses: BTreeMap<Arc<str>, (Instant, Answer)>,
    levels: BTreeMap<Budget, LevelHistory>,
}

impl SeriesBudgets {
    pub(super) fn new() -> Self {
        Self {
            due: Instant::now() + FIRST_ROUND_DELAY,
            state: Arc::default(),
        }
    }

    /// Waits until the next round is due. Cancel safe.
    pub(super) fn due(&self) -> impl Future<Output = ()> + use<> {
        sleep_until(self.due)
    }

    /// Starts a round in a task, unless the last one is still running.
    pub(super) fn start_round(&mut self, shards: &Shards, others: Option<OtherMembers>) {
        self.due = Instant::now() + ROUND_INTERVAL;
        let Ok(mut rounds) = self.state.clone().try_lock_owned() else {
            return;
        };
        let asked =
            shards.ask_unordered(|reply| Message::SeriesLimits(LimitsMessage::Count(reply)));
        let mailboxes = shards.mailboxes();
        task::spawn(async move {
            let Some(own) = collect(asked).await.map(sum) else {
                return;
            };
            if own.is_empty() && rounds.levels.is_empty() {
                return;
            }
            rounds.fetch_peer_demands(others).await;
            let allowances = rounds.compute_allowances(own);
            for mailbox in mailboxes {
                let allow = LimitsMessage::Allow(allowances.clone());
                // Ignore the error: a shard that has ended reports that itself.
                let _ = mailbox.send(Message::SeriesLimits(allow)).await;
            }
        });
    }
}

impl BudgetState {
    async fn fetch_peer_demands(&mut self, others: Option<OtherMembers>) {
        let Some((peers, nodes)) = others else {
            return;
        };
        self.responses.retain(|node, _| nodes.contains(node));
        let asked = nodes.into_iter().map(|node| ask(peers.clone(), node));
        let mut responses =
            stream::iter(Vec::from_iter(asked)).buffer_unordered(CONCURRENT_REQUESTS_MAX);
        let began = Instant::now();
        while let Some(response) = responses.next().await {
            self.responses
                .extend(response.map(|(node, response)| (node, (began, response))));
        }
        self.responses
            .retain(|_, (at, _)| began.duration_since(*at) < RESPONSE_TTL);
    }

    fn compute_allowances(&mut self, own: Demands) -> Allowances {
        self.levels.retain(|budget, _| own.contains_key(budget));
        let mut others = BTreeMap::<u64, Vec<&Demand>>::new();
        for (id, demand) in self.responses.values().flat_map(|(_, response)| response) {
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
    let response = timeout(RESPONSE_TIMEOUT, peers.ask(&node, REQUEST.to_vec()));
    let response = serde_json::from_slice(&response.await.ok()?.ok()?).ok()?;
    Some((node, response))
}

/// Responds to a peer's [`REQUEST`].
pub(super) fn answer(shards: &Shards) -> impl Future<Output = Result<Vec<u8>, String>> + use<> {
    let asked =
        shards.ask_unordered(|reply| Message::SeriesLimits(LimitsMessage::LastCount(reply)));
    async move {
        let demands = collect(asked).await.ok_or("a shard does not respond")?;
        let by_id = sum(demands)
            .into_iter()
            .map(|(budget, demand)| (budget.id, demand));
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
