//! Copies the places of targets near their series limit to the nodes that would take over, so that
//! a crash does not give those places to a flood.
//!
//! A copy has the form of a handover, but only says which series come first. Nothing waits for it,
//! and it marks nothing stale, so one that is late or lost does no other harm. The same holds for
//! claims: the places from before all nodes were down, which go to all peers.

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
use ringscrape_shard::internal::series_limits::{COPY_KEPT_MS, LimitsMessage, Places};
use ringscrape_wal::definition::Id;
use ringscrape_wal::scrape::Scrape;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tracing::debug;

/// The least time between two rounds.
const ROUND_MS: u64 = 4_000;
/// A round takes no further target once it has this many series.
const ROUND_SERIES_MAX: u64 = 100_000;
/// The least time between two copies of a target whose series change.
const CHANGED_MS: u64 = 15_000;
/// Unchanged places are sent again after this time, because their copies expire.
const RENEWED_MS: u64 = COPY_KEPT_MS / 3;
const SEND_TIMEOUT: Duration = Duration::from_secs(5);
/// The most messages in flight. They share a node's streams with the cluster's own.
const SENT_AT_ONCE: usize = 4;

/// The head of a message whose payload has copies or claims. Older releases ignore it.
#[derive(Clone, Copy, Serialize, Deserialize)]
enum Head {
    Places,
    Claims,
}

/// A node's name, and when its state last changed: it may have restarted then, and lost its copies.
type Heir = (Arc<str>, i64);

/// Starts the rounds in which copies are sent.
#[derive(Default)]
pub(super) struct PlaceCopier {
    due_ms: u64,
    /// Locked by the running round.
    rounds: Arc<Mutex<Rounds>>,
}

/// What one round leaves for the next.
#[derive(Default)]
struct Rounds {
    /// The views after a crash of this node: at once, and when the targets are rebalanced.
    views: Option<[Arc<View>; 2]>,
    /// By heir and target key: when a copy was last sent, and its layout unless that failed.
    sent: HashMap<(Heir, u64), (u64, Option<Id>)>,
}

impl PlaceCopier {
    /// Starts a round in a task, if one is due and the last one is over.
    pub(super) fn copy(&mut self, shards: &Shards, peers: Arc<GossipPeers>, view: &Arc<View>) {
        let (now_ms, view) = (clock::monotonic_ms(), view.clone());
        let (true, Ok(mut rounds)) = (now_ms >= self.due_ms, self.rounds.clone().try_lock_owned())
        else {
            return;
        };
        self.due_ms = now_ms + ROUND_MS;
        let asked = shards.ask_aside(|answer| Message::SeriesLimits(LimitsMessage::Places(answer)));
        // A node that is not in the view has no targets yet, so all its claims would seem foreign.
        let claims = view.index_of(&peers.me).map(|_| {
            shards.ask_aside(|answer| Message::SeriesLimits(LimitsMessage::TakeClaims(answer)))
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
                *rounds = Rounds::default();
                return;
            }
            let me = peers.me.clone();
            let planned = move || (rounds.plan(&all.concat(), &me, view, now_ms), rounds);
            let Ok((due, mut rounds)) = task::blocking(planned).await else {
                return;
            };
            let sending = due.into_iter().map(|one| send(peers.clone(), one));
            let mut sent = stream::iter(Vec::from_iter(sending)).buffer_unordered(SENT_AT_ONCE);
            while let Some(failed) = sent.next().await {
                (rounds.sent).extend(failed.into_iter().map(|copy| (copy, (now_ms, None))));
            }
        });
    }
}

impl Rounds {
    /// Chooses the copies of one round, the oldest first, and records them as sent.
    fn plan(
        &mut self,
        all: &[Places],
        me: &str,
        view: Arc<View>,
        now_ms: u64,
    ) -> BTreeMap<Heir, Vec<Places>> {
        let is_current = |former: &Arc<View>| Arc::ptr_eq(former, &view);
        (self.views).take_if(|[at_once, _]| !at_once.former().is_some_and(is_current));
        let views = self.views.get_or_insert_with(|| {
            let others = view.members().iter().filter(|one| *one.name != *me);
            let anew = Arc::new(View::new(others.cloned().collect()));
            [Arc::new(View::after_deaths(anew.clone(), view)), anew]
        });
        let (before, mut due) = (std::mem::take(&mut self.sent), Vec::new());
        for places in all {
            let target = &places.target;
            let [first, second] = views.each_ref().map(|view| {
                let index = view.job(target.job)?.owner_of(&target.spot)?;
                let member = view.members().get(index as usize)?;
                Some((member.name.clone(), member.stage.from_ms))
            });
            let second = second.filter(|heir| Some(heir) != first.as_ref());
            for heir in first.into_iter().chain(second) {
                let copy = (heir, target.key.0);
                let last = before.get(&copy).copied();
                self.sent.extend(last.map(|last| (copy.clone(), last)));
                let due_ms = match last {
                    Some((at_ms, id)) if id == Some(places.layout.id) => at_ms + RENEWED_MS,
                    Some((at_ms, _)) => at_ms + CHANGED_MS,
                    None => 0,
                };
                due.extend((due_ms <= now_ms).then_some((due_ms, copy, places)));
            }
        }
        due.sort_by_key(|(due_ms, ..)| *due_ms);
        let (mut chosen, mut series) = (BTreeMap::<Heir, Vec<Places>>::new(), 0);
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

/// Sends copies to one node. Returns them all if that fails.
async fn send(peers: Arc<GossipPeers>, (heir, all): (Heir, Vec<Places>)) -> Vec<(Heir, u64)> {
    let copies = Vec::from_iter(all.iter().map(|one| (heir.clone(), one.target.key.0)));
    let encoding = move || {
        encode(
            Head::Places,
            &Vec::from_iter(all.iter().map(Places::to_scrape)),
        )
    };
    let messages = task::blocking(encoding).await.unwrap_or_default();
    match deliver(&peers, &heir.0, &messages).await {
        true => Vec::new(),
        false => copies,
    }
}

/// Sends claims to all other nodes. Each keeps those for its present and coming targets.
async fn send_claims(peers: &GossipPeers, view: &View, claims: Vec<Arc<Scrape>>) {
    if claims.is_empty() {
        return;
    }
    let messages = task::blocking(move || encode(Head::Claims, &claims)).await;
    let messages = messages.unwrap_or_default();
    let others = view.members().iter().filter(|one| *one.name != *peers.me);
    let sending = Vec::from_iter(others.map(|one| deliver(peers, &one.name, &messages)));
    stream::iter(sending)
        .buffer_unordered(SENT_AT_ONCE)
        .count()
        .await;
}

/// Returns whether the node has answered all messages.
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

/// The messages for these places. A target that fits into none is left out.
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

/// If the message has copies or claims, returns the work of passing them to the shards.
pub(super) fn receive(
    bytes: &[u8],
    shards: &Shards,
) -> Option<impl Future<Output = Result<Vec<u8>, String>> + use<>> {
    let (head, payload) = requests::decode(bytes)?;
    let (payload, mailboxes) = (payload.to_vec(), shards.mailboxes());
    Some(async move {
        let mut of_shards = vec![Vec::new(); mailboxes.len()];
        for copy in arrivals::decode("(places)", payload).await? {
            of_shards[shard_of(copy.target.key, mailboxes.len())].push(copy);
        }
        for (mailbox, copies) in mailboxes.iter().zip(of_shards) {
            let keep = Message::SeriesLimits(match head {
                Head::Places => LimitsMessage::Keep(copies),
                Head::Claims => LimitsMessage::Claim(copies),
            });
            // Ignore the error: a shard that has ended reports that itself.
            let _ = mailbox.send(keep).await;
        }
        Ok(requests::encode(&(), &[]))
    })
}
