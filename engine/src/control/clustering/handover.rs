//! Sends the last scrape of each moving target to its new owner (a handover), and decodes received
//! handovers for the shards.
//!
//! Handovers to one node are batched and retried briefly. The new owner needs them before its first
//! scrape of the target, at most one interval away.

use super::custodian::Custodian;
use super::gossip::GossipPeers;
use crate::task;
use ringscrape_assignment::shard_of;
use ringscrape_cluster::exchange::HANDOVER_BYTES_MAX;
use ringscrape_shard::internal::{Mailbox, Message, ShardIndex, TARGETS_PER_MESSAGE_MAX};
use ringscrape_wal::handover;
use ringscrape_wal::scrape::Scrape;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, mpsc};
use tracing::{error, warn};

/// How long to wait for more targets that go to the same node.
const GATHER: Duration = Duration::from_millis(50);
/// Maximum number of targets in one handover stream.
const TARGETS_PER_STREAM_MAX: usize = 2_000;
/// A node confirms a handover once it has saved its fence. Several are sent at once, so that a slow
/// disk there does not delay the next ones.
const STREAMS_MAX: usize = 4;
/// A handover is retried until both the minimum number of attempts and the minimum time are
/// reached. The pause between attempts is short, because the new owner cannot keep the targets'
/// samples in order until the handover arrives.
const TRIES_MIN: u32 = 5;
const RETRY_TIME_MIN: Duration = Duration::from_millis(800);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The handovers on their way to other nodes.
pub(in crate::control) struct Outgoing {
    gossip: Arc<GossipPeers>,
    custodian: Custodian,
    shards: Vec<Mailbox>,
    /// For each new owner, the queue of the task that sends handovers to it. The task ends when its
    /// queue is dropped.
    nodes: HashMap<Arc<str>, mpsc::UnboundedSender<Vec<Arc<Scrape>>>>,
    counts: Arc<Counts>,
}

#[derive(Default)]
struct Counts {
    /// Targets whose handover is still in progress.
    under_way: AtomicU64,
    /// Targets whose handover failed.
    failed: AtomicU64,
}

impl Outgoing {
    pub(super) fn new(
        gossip: Arc<GossipPeers>,
        custodian: Custodian,
        shards: Vec<Mailbox>,
    ) -> Self {
        Self {
            gossip,
            custodian,
            shards,
            nodes: HashMap::new(),
            counts: Arc::default(),
        }
    }

    /// Queues the last scrapes of targets for their new owner. The queue is bounded by the number
    /// of targets, because shards hand each one over once.
    pub(super) fn send(&mut self, to: Arc<str>, scrapes: Vec<Arc<Scrape>>) {
        self.counts
            .under_way
            .fetch_add(scrapes.len() as u64, Relaxed);
        let (gossip, counts) = (&self.gossip, &self.counts);
        let node = self.nodes.entry(to).or_insert_with_key(|name| {
            let (sender, receiver) = mpsc::unbounded_channel();
            let sending = Sending {
                to: name.clone(),
                gossip: gossip.clone(),
                custodian: self.custodian.clone(),
                shards: self.shards.clone(),
                counts: counts.clone(),
            };
            task::spawn(Arc::new(sending).run(receiver));
            sender
        });
        // Sending cannot fail, because the receiving task runs for as long as its queue exists.
        let _ = node.send(scrapes);
    }

    /// Whether any handover is still in progress.
    pub(super) fn is_busy(&self) -> bool {
        self.counts.under_way.load(Relaxed) > 0
    }

    /// The number of targets whose handover failed.
    pub(in crate::control) fn failed(&self) -> u64 {
        self.counts.failed.load(Relaxed)
    }
}

/// The task that sends handovers to one new owner.
struct Sending {
    to: Arc<str>,
    gossip: Arc<GossipPeers>,
    custodian: Custodian,
    shards: Vec<Mailbox>,
    counts: Arc<Counts>,
}

impl Sending {
    async fn run(self: Arc<Self>, mut scrapes: mpsc::UnboundedReceiver<Vec<Arc<Scrape>>>) {
        let (streams, mut all) = (Arc::new(Semaphore::new(STREAMS_MAX)), Vec::new());
        while let Some(first) = scrapes.recv().await {
            all.extend(first);
            tokio::time::sleep(GATHER).await;
            while !all.is_empty() {
                let stream = streams.clone().acquire_owned().await;
                while let Ok(more) = scrapes.try_recv() {
                    all.extend(more);
                }
                let some = Vec::from_iter(all.drain(..all.len().min(TARGETS_PER_STREAM_MAX)));
                let this = self.clone();
                task::spawn(async move {
                    this.send(&some).await;
                    this.counts.under_way.fetch_sub(some.len() as u64, Relaxed);
                    drop(stream);
                });
            }
        }
    }

    async fn send(&self, scrapes: &[Arc<Scrape>]) {
        let mut waiting = vec![scrapes];
        while let Some(some) = waiting.pop() {
            let bytes = handover::encode(some);
            match some {
                [_, _, ..] if bytes.len() > HANDOVER_BYTES_MAX => {
                    let (first, second) = some.split_at(some.len() / 2);
                    waiting.extend([second, first]);
                }
                _ => self.send_bytes(some, bytes).await,
            }
        }
    }

    async fn send_bytes(&self, scrapes: &[Arc<Scrape>], bytes: Vec<u8>) {
        (self
            .custodian
            .call(|custody, _| custody.hand_over(id(&bytes))))
        .await;
        let (mut tries, began) = (0, Instant::now());
        let reason = loop {
            tries += 1;
            match self.gossip.hand_over(self.to.clone(), bytes.clone()).await {
                Ok(()) => return,
                Err(reason) if tries >= TRIES_MIN && began.elapsed() >= RETRY_TIME_MIN => {
                    break reason;
                }
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        };
        for (shard, message) in messages(scrapes, self.shards.len(), Message::NotHandedOver) {
            // Ignore the error: a shard that has ended reports that itself.
            let _ = self.shards[shard].send(message).await;
        }
        let targets = scrapes.len() as u64;
        self.counts.failed.fetch_add(targets, Relaxed);
        warn!(
            node = %self.to, targets, reason,
            "cannot hand targets over to their new owner; it will scrape them without knowing \
             their previous series"
        );
    }
}

/// The id of a handover: a hash of its bytes, which both nodes can compute.
pub(super) fn id(bytes: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(bytes)
}

/// Decodes a handover. Takes milliseconds for many targets, so it runs on a blocking thread.
///
/// # Errors
/// The bytes are truncated or malformed.
pub(super) async fn decode(from: &str, bytes: Vec<u8>) -> Result<Vec<Arc<Scrape>>, String> {
    match task::blocking(move || handover::decode(&bytes)).await {
        Ok(Ok(scrapes)) => Ok(scrapes.into_iter().map(Arc::new).collect()),
        Ok(Err(error)) => {
            error!(node = from, %error, "cannot decode a handover from another node");
            Err(error.to_string())
        }
        Err(_) => Err("this node is stopping".to_owned()),
    }
}

/// The messages that give each shard the last scrapes of its targets.
pub(super) fn messages(
    scrapes: &[Arc<Scrape>],
    shard_count: usize,
    message: fn(Vec<Arc<Scrape>>) -> Message,
) -> Vec<(ShardIndex, Message)> {
    let mut of_shards = vec![Vec::new(); shard_count];
    for scrape in scrapes {
        of_shards[shard_of(scrape.target.key, shard_count)].push(scrape.clone());
    }
    let messages = of_shards.iter().enumerate().flat_map(|(shard, scrapes)| {
        scrapes
            .chunks(TARGETS_PER_MESSAGE_MAX)
            .map(move |some| (shard, message(some.to_vec())))
    });
    messages.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::import::tests::empty_scrape;

    #[tokio::test]
    async fn each_shard_gets_its_targets() {
        let scrape = |n: u64| empty_scrape(n << 53, n as i64);
        let scrapes: Vec<_> = (0..2_000).map(scrape).collect();
        let bytes = handover::encode(&scrapes);
        let mut came = 0;
        let decoded = decode("a", bytes.clone()).await.unwrap();
        for (shard, message) in messages(&decoded, 3, Message::TakeOver) {
            let Message::TakeOver(scrapes) = message else {
                panic!("{message:?}");
            };
            assert!(scrapes.len() <= TARGETS_PER_MESSAGE_MAX);
            assert!(scrapes.iter().all(|s| shard_of(s.target.key, 3) == shard));
            came += scrapes.len();
        }
        assert_eq!(came, 2_000);
        assert!(decode("a", bytes[1..].to_vec()).await.is_err());
    }
}
