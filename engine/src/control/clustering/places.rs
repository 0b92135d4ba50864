//! Tells other nodes which series of a target are admitted under its series limit, so that the same
//! series are still admitted after a crash, instead of a flood of new series.
//!
//! An admitted series has a *place*. A *copy* lists the places of a target near its limit, and goes
//! to the *successors*, the nodes that would take the target over. A *claim* lists the places that
//! a target had before all nodes were down, and goes to all peers.
//!
//! Both are encoded like a handover, but only say which series have priority. Nothing waits for
//! them and they mark nothing stale, so a late or lost message does no other harm.

use super::gossip::GossipPeers;
use super::{arrivals, requests};
use crate::control::shards::{Shards, collect};
use crate::task;
use futures_util::{StreamExt, stream};
use ringscrape_api::cluster::peers::Peers;
use ringscrape_assignment::shard_of;
use ringscrape_cluster::View;
use ringscrape_cluster::exchange::ANSWER_BYTES_MAX;
use ringscrape_runtime::clock;
use ringscrape_shard::internal::Message;
use ringscrape_shard::internal::series_limits::{AdmittedSeries, COPY_RETENTION_MS, LimitsMessage};
use ringscrape_wal::definition::Id;
use ringscrape_wal::scrape::Scrape;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tracing::debug;

/// The minimum time between two rounds of sending copies.
const ROUND_INTERVAL_MS: u64 = 4_000;
/// A round includes no further target once its copies have this many series.
const ROUND_SERIES_MAX: u64 = 100_000;
/// The minimum time between two copies of a target whose series change.
const RESEND_CHANGED_MS: u64 = 15_000;
/// An unchanged copy is sent again after this time, because copies expire at the successor.
const RESEND_UNCHANGED_MS: u64 = COPY_RETENTION_MS / 3;
const SEND_TIMEOUT: Duration = Duration::from_secs(5);
/// The most messages in flight. They share a node's limited streams with the cluster's other
/// messages.
const CONCURRENT_MESSAGES_MAX: usize = 4;

/// The head of a message, which says whether its payload has copies or claims. Older releases
/// ignore such messages.
#[derive(Clone, Copy, Serialize, Deserialize)]
enum Head {
    Places,
    Claims,
}

/// A node that would take a target over: its name, and when its membership state last changed.
/// After such a change it may have restarted and lost its copies, so it counts as a new successor.
type Successor = (Arc<str>, i64);

/// Periodically sends the admitted series of this node's limited targets to their successors.
#[derive(Default)]
pub(super) struct AdmittedSeriesCopier {
    due_ms: u64,
    /// Locked by the running round.
    state: Arc<Mutex<CopyState>>,
}

/// The state that is kept between rounds of sending copies.
#[derive(Default)]
struct CopyState {
    /// Who would own the targets if this node crashed: immediately afterwards, and after
    /// rebalancing.
    views_after_crash: Option<[Arc<View>; 2]>,
    /// For each successor and target key: when a copy was last sent, and the id of its series
    /// layout, or `None` if sending failed.
    sent: HashMap<(Successor, u64), (u64, Option<Id>)>,
}

impl AdmittedSeriesCopier {
    /// Starts a round in a task, if one is due and the last one is over.
    pub(super) fn copy_if_due(
        &mut self,
        shards: &Shards,
        peers: Arc<GossipPeers>,
        view: &Arc<View>,
    ) {
        let now_ms = clock::monotonic_ms();
        let view = view.clone();
        let (true, Ok(mut rounds)) = (now_ms >= self.due_ms, self.state.clone().try_lock_owned())
        else {
            return;
        };
        self.due_ms = now_ms + ROUND_INTERVAL_MS;
        let asked =
            shards.ask_unordered(|reply| Message::SeriesLimits(LimitsMessage::ListAdmitted(reply)));
        // A node that is not in the view has no targets yet, so all its claims would seem to belong
        // to other nodes.
        let claims = view.index_of(&peers.node_name).map(|_| {
            shards.ask_unordered(|reply| Message::SeriesLimits(LimitsMessage::TakeClaims(reply)))
        });
        task::spawn(async move {
            if let Some(asked) = claims {
                let claims = collect(asked).await.unwrap_or_default();
                send_claims(&peers, &view, claims.concat()).await;
            }
            let Some(all) = collect(asked).await else {
                return;
            };
            if all.iter().all(Vec::is_empty) {
                *rounds = CopyState::default();
                return;
            }
            let me = peers.node_name.clone();
            let planned = move || (rounds.plan(&all.concat(), &me, view, now_ms), rounds);
            let Ok((due, mut rounds)) = task::blocking(planned).await else {
                return;
            };
            let sending = due
                .into_iter()
                .map(|(successor, all)| send(peers.clone(), successor, all));
            let mut sent =
                stream::iter(Vec::from_iter(sending)).buffer_unordered(CONCURRENT_MESSAGES_MAX);
            while let Some(failed) = sent.next().await {
                rounds
                    .sent
                    .extend(failed.into_iter().map(|copy| (copy, (now_ms, None))));
            }
        });
    }
}

impl CopyState {
    /// Chooses the copies to send in this round, the most overdue first, and records them as sent.
    fn plan(
        &mut self,
        all: &[AdmittedSeries],
        me: &str,
        view: Arc<View>,
        now_ms: u64,
    ) -> BTreeMap<Successor, Vec<AdmittedSeries>> {
        let is_current = |former: &Arc<View>| Arc::ptr_eq(former, &view);
        self.views_after_crash
            .take_if(|[at_once, _]| !at_once.former().is_some_and(is_current));
        let views = self.views_after_crash.get_or_insert_with(|| {
            let others = view.members().iter().filter(|active| *active.name != *me);
            let anew = Arc::new(View::new(others.cloned().collect()));
            [Arc::new(View::after_deaths(anew.clone(), view)), anew]
        });
        let before = std::mem::take(&mut self.sent);
        let mut due = Vec::new();
        for places in all {
            let target = &places.target;
            let [first, second] = views.each_ref().map(|view| {
                let index = view.job(target.job)?.owner_of(&target.placement_key)?;
                let member = view.members().get(index as usize)?;
                Some((member.name.clone(), member.stage.from_ms))
            });
            let second = second.filter(|successor| Some(successor) != first.as_ref());
            for successor in first.into_iter().chain(second) {
                let copy = (successor, target.key.0);
                let last = before.get(&copy).copied();
                self.sent.extend(last.map(|last| (copy.clone(), last)));
                let due_ms = match last {
                    Some((at_ms, id)) if id == Some(places.layout.id) => {
                        at_ms + RESEND_UNCHANGED_MS
                    }
                    Some((at_ms, _)) => at_ms + RESEND_CHANGED_MS,
                    None => 0,
                };
                due.extend((due_ms <= now_ms).then_some((due_ms, copy, places)));
            }
        }
        due.sort_by_key(|(due_ms, ..)| *due_ms);
        let mut chosen = BTreeMap::<Successor, Vec<AdmittedSeries>>::new();
        let mut series = 0;
        for (_, copy, places) in due {
            if series >= ROUND_SERIES_MAX {
                break;
            }
            series += u64::from(places.layout.len);
            chosen
                .entry(copy.0.clone())
                .or_default()
                .push(places.clone());
            self.sent.insert(copy, (now_ms, Some(places.layout.id)));
        }
        chosen
    }
}

/// Sends copies to one successor. If that fails, returns their keys in `CopyState::sent`.
async fn send(
    peers: Arc<GossipPeers>,
    successor: Successor,
    all: Vec<AdmittedSeries>,
) -> Vec<(Successor, u64)> {
    let copies = Vec::from_iter(
        all.iter()
            .map(|places| (successor.clone(), places.target.key.0)),
    );
    let encoding = move || {
        encode(
            Head::Places,
            &Vec::from_iter(all.iter().map(AdmittedSeries::to_scrape)),
        )
    };
    let messages = task::blocking(encoding).await.unwrap_or_default();
    match deliver(&peers, &successor.0, &messages).await {
        true => Vec::new(),
        false => copies,
    }
}

/// Sends claims to all other nodes. Each node keeps the claims for targets that it owns or is about
/// to own.
async fn send_claims(peers: &GossipPeers, view: &View, claims: Vec<Arc<Scrape>>) {
    if claims.is_empty() {
        return;
    }
    let messages = task::blocking(move || encode(Head::Claims, &claims)).await;
    let messages = messages.unwrap_or_default();
    let others = view
        .members()
        .iter()
        .filter(|active| *active.name != *peers.node_name);
    let sending = Vec::from_iter(others.map(|active| deliver(peers, &active.name, &messages)));
    stream::iter(sending)
        .buffer_unordered(CONCURRENT_MESSAGES_MAX)
        .count()
        .await;
}

/// Sends `messages` to `node` in order, and returns whether it responded to all of them.
async fn deliver(peers: &GossipPeers, node: &str, messages: &[Vec<u8>]) -> bool {
    for bytes in messages {
        let reply = tokio::time::timeout(SEND_TIMEOUT, peers.ask(node, bytes.clone())).await;
        if !matches!(reply, Ok(Ok(_))) {
            debug!(node, ?reply, "cannot copy the places of limited targets");
            return false;
        }
    }
    true
}

/// Encodes copies or claims into as many messages as the size limit requires. A target that is too
/// large for one message is left out.
fn encode(head: Head, all: &[Arc<Scrape>]) -> Vec<Vec<u8>> {
    let bytes = requests::encode(&head, &ringscrape_wal::handover::encode(all));
    match all.len() {
        _ if bytes.len() <= ANSWER_BYTES_MAX => vec![bytes],
        0 | 1 => Vec::new(),
        len => all
            .chunks(len.div_ceil(2))
            .flat_map(|half| encode(head, half))
            .collect(),
    }
}

/// If `bytes` are a message with copies or claims, returns a future that passes them to the shards
/// and gives the response.
pub(super) fn receive(
    bytes: &[u8],
    shards: &Shards,
) -> Option<impl Future<Output = Result<Vec<u8>, String>> + use<>> {
    let (head, payload) = requests::decode(bytes)?;
    let payload = payload.to_vec();
    let mailboxes = shards.mailboxes();
    Some(async move {
        let mut by_shard = vec![Vec::new(); mailboxes.len()];
        for copy in arrivals::decode("(places)", payload).await? {
            by_shard[shard_of(copy.target.key, mailboxes.len())].push(copy);
        }
        for (mailbox, copies) in mailboxes.iter().zip(by_shard) {
            let keep = Message::SeriesLimits(match head {
                Head::Places => LimitsMessage::StoreCopies(copies),
                Head::Claims => LimitsMessage::Claim(copies),
            });
            // Ignore the error: a shard that has ended reports that itself.
            let _ = mailbox.send(keep).await;
        }
        Ok(requests::encode(&(), &[]))
    })
}
