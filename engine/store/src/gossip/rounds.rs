//! Anti-entropy for the gossip store: reconciles this node's replica with its peers and sends them
//! new writes.

use super::{Shared, packing};
use crate::StoreError;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use ringscrape_cluster::store::{Answer, Entry, Meeting, Members, Question};
use ringscrape_runtime::task;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tracing::debug;

/// The timeout of one request to another member. It is extended by the same amount for each 4 MiB
/// of the request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for responses from a majority.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between two rounds of syncing with peers.
const ROUND_PAUSE: Duration = Duration::from_secs(1);
/// The pause between sync rounds while a starting node sees no majority. It is short because the
/// node waits for the store before it joins the cluster.
const STARTUP_PAUSE: Duration = Duration::from_millis(100);
/// The maximum number of sync rounds after startup that are followed by the shorter
/// `STARTUP_PAUSE`.
const STARTUP_ROUNDS: u32 = 100;
/// How many peers the node syncs with in one round. Each round continues with the next peers in the
/// list.
const PEERS_PER_ROUND: usize = 3;
/// Once in this many rounds, the node syncs with a majority and drops expired tombstones.
const ROUNDS_PER_MAJORITY_SYNC: u64 = 60;
/// Each sync with a majority ages the tombstones by the time since the previous such sync, but by
/// no more than this.
const SYNC_GAP_MAX: Duration = Duration::from_secs(300);
/// The maximum number of times that one sync with a peer compares the replicas and exchanges
/// entries.
const EXCHANGES_MAX: u32 = 64;

/// Why a sync with a peer failed. It is only displayed, never inspected.
type SyncError = Box<dyn std::error::Error + Send + Sync>;

/// The last sync with a majority.
#[derive(Debug, Clone, Copy)]
struct MajoritySync {
    at: Instant,
    /// The highest revision that this node knew after the sync with a majority.
    revision: u64,
}

impl Shared {
    /// Reconciles the local replica with one peer. Returns how many times the local replica had
    /// been discarded as stale (its generation) when the two matched.
    pub(super) async fn sync(self: &Arc<Self>, peer: &Arc<str>) -> Result<u64, SyncError> {
        for _ in 0..EXCHANGES_MAX {
            let digest = self.with_disk(|disk, _| Ok((disk.generation, disk.replica.digest())));
            let (generation, digest) = digest.await?;
            // `mark` is the revision up to which this replica has all confirmed writes. Always send
            // a value, because the peer treats a request without one as a new write.
            let mark = Some(digest.mark.unwrap_or(u64::MAX));
            let (theirs, known) = match self.send_request(peer, &Question::Compare(digest)).await? {
                Answer::Equal => return self.mark_matched_peer(generation).await,
                Answer::Different { digest, known } => (digest, known),
                Answer::Stale => {
                    self.reset_replica(generation).await?;
                    continue;
                }
                Answer::Failed(reason) => return Err(reason.into()),
                Answer::Stored { .. } => return Err("unexpected response type".into()),
            };
            let exchange = self.with_disk(move |disk, _| {
                let meeting = disk.replica.meet(&theirs);
                Ok((meeting, disk.replica.exchange(&theirs, &known)))
            });
            let exchange = match exchange.await? {
                (Meeting::Good, exchange) => exchange,
                (Meeting::TheyAreStale, _) => {
                    return Err("the peer has not discarded its stale replica yet".into());
                }
                (Meeting::WeAreStale, _) => {
                    self.reset_replica(generation).await?;
                    continue;
                }
            };
            if exchange.entries.is_empty() && exchange.wanted.is_empty() {
                // The replicas differ only in which tombstones have expired.
                return self.mark_matched_peer(generation).await;
            }
            let request = Question::Exchange {
                mark,
                entries: exchange.entries,
                wanted: exchange.wanted,
            };
            match self.send_request(peer, &request).await? {
                Answer::Stored { entries, .. } => self.merge_entries(entries).await?,
                Answer::Stale => self.reset_replica(generation).await?,
                Answer::Failed(reason) => return Err(reason.into()),
                _ => return Err("unexpected response type".into()),
            }
        }
        Err("cannot keep up with the peer's writes".into())
    }

    /// Records that the local replica equals a peer's, unless it has been discarded as stale since
    /// the caller read `generation`, the count of such discards.
    async fn mark_matched_peer(&self, generation: u64) -> Result<u64, SyncError> {
        let noted = self.with_disk(move |disk, _| {
            disk.has_matched_peer |= disk.generation == generation;
            Ok(generation)
        });
        Ok(noted.await?)
    }

    async fn send_request(&self, peer: &Arc<str>, request: &Question) -> Result<Answer, String> {
        let request = request.write();
        let time_limit = time_limit(RESPONSE_TIMEOUT, request.len());
        let packed = packing::pack(request).await?;
        let asking = self.links.send_request(peer, packed);
        let response = match timeout(time_limit, asking).await {
            Ok(response) => response?,
            Err(_) => return Err(format!("{peer}: no response within {time_limit:?}")),
        };
        let unreadable = || format!("{peer}: cannot decode the response: releases differ");
        let response = packing::decompress(response).await;
        response
            .and_then(|response| Answer::read(&response))
            .ok_or_else(unreadable)
    }

    /// Fetches every entry that a majority of the nodes had at the time of the call. Returns how
    /// many times the local replica has been discarded as stale.
    pub(super) async fn catch_up(self: &Arc<Self>, members: &Members) -> Result<u64, StoreError> {
        let mut generation = self.with_disk(|disk, _| Ok(disk.generation)).await?;
        let mut ballot = members.ballot();
        ballot.give(self.links.node_name());
        let mut reasons = Vec::new();
        let mut syncs: FuturesUnordered<_> = members
            .others
            .iter()
            .filter(|peer| members.counted.contains(*peer))
            .map(|peer| async move { (peer, self.sync(peer).await) })
            .collect();
        let until = Instant::now() + MAJORITY_TIMEOUT;
        while !ballot.is_won() {
            match tokio::time::timeout_at(until, syncs.next()).await {
                Ok(Some((peer, Ok(synced_generation)))) => {
                    if synced_generation > generation {
                        // The local replica was discarded, so the peers synced before that no
                        // longer count.
                        generation = synced_generation;
                        ballot = members.ballot();
                        ballot.give(self.links.node_name());
                    }
                    if synced_generation == generation {
                        ballot.give(peer);
                    }
                }
                Ok(Some((peer, Err(reason)))) => reasons.push(format!("{peer}: {reason}")),
                Ok(None) | Err(_) => {
                    let reason = format!("{} answered; {}", ballot.score(), reasons.join("; "));
                    return Err(StoreError::NotConnected(reason));
                }
            }
        }
        self.with_disk(move |disk, publisher| {
            disk.check_generation(generation)?;
            if !disk.is_complete {
                disk.is_complete = true;
                publisher.content_changed(disk.configs.clone());
            }
            Ok(generation)
        })
        .await
    }

    /// Publishes the replica's configurations if it was loaded without loss or has caught up with a
    /// majority. Otherwise the last published state stays.
    pub(super) async fn publish(self: &Arc<Self>, members: &Members) -> Result<(), StoreError> {
        if !self.with_disk(|disk, _| Ok(disk.is_complete)).await? {
            self.catch_up(members).await?;
        }
        self.with_disk(|disk, publisher| {
            if disk.is_complete {
                publisher.publish_configs(disk.configs.clone());
            }
            Ok(())
        })
        .await
    }

    /// Sends the saved entries of `revision` to all peers, and waits for a majority.
    pub(super) async fn replicate(
        self: &Arc<Self>,
        members: &Members,
        entries: Vec<Arc<Entry>>,
        revision: u64,
    ) -> Result<(), StoreError> {
        let mut ballot = members.ballot();
        ballot.give(self.links.node_name());
        let bytes = entries.iter().map(|entry| entry.bytes()).sum();
        let request = Arc::new(Question::push(entries));
        let (sender, mut responses) = mpsc::channel(members.others.len().max(1));
        for peer in &members.others {
            let this = self.clone();
            let peer = peer.clone();
            let sender = sender.clone();
            let request = request.clone();
            // A separate task lets the request finish even after a majority has responded.
            task::spawn(async move {
                let response = this.send_request(&peer, &request).await;
                // Ignore the error: the channel is closed once a majority has responded.
                let _ = sender.send((peer, response)).await;
            });
        }
        drop(sender);
        let mut reasons = Vec::new();
        let mut is_beaten = false;
        let until = Instant::now() + time_limit(MAJORITY_TIMEOUT, bytes);
        while !ballot.is_won() {
            match tokio::time::timeout_at(until, responses.recv()).await {
                Ok(Some((peer, Ok(Answer::Stored { beaten, .. })))) => {
                    is_beaten |= !beaten.is_empty();
                    ballot.give(&peer);
                }
                Ok(Some((peer, Ok(Answer::Failed(reason)) | Err(reason)))) => {
                    debug!(node = %peer, reason, "a member failed to store a change");
                    reasons.push(format!("{peer}: {reason}"));
                }
                Ok(Some((peer, Ok(_)))) => reasons.push(format!("{peer}: unexpected reply")),
                Ok(None) | Err(_) => {
                    // Put the revision in the error, so that the write can be found in the audit
                    // log if it takes effect later.
                    let reason = format!(
                        "revision {revision}: {} stored it; {}",
                        ballot.score(),
                        reasons.join("; ")
                    );
                    return Err(StoreError::Unconfirmed(reason));
                }
            }
        }
        if is_beaten {
            // A concurrent write by another member won, so fetch it soon.
            self.is_behind.notify_one();
        }
        Ok(())
    }

    /// Runs anti-entropy rounds for ever, and publishes whether a majority is present.
    pub(super) async fn run_rounds(self: &Arc<Self>) {
        let mut round = 0_u64;
        let mut next_peer = 0;
        let mut majority_sync = None;
        let mut startup_rounds = STARTUP_ROUNDS;
        loop {
            let members = self.members().await;
            match &members {
                Ok(members) if members.is_majority_present() => {
                    startup_rounds = 0;
                    if let Err(error) = self.publish(members).await {
                        self.publisher.mark_disconnected(error.to_string());
                    }
                }
                Ok(members) if members.counted.is_empty() => self.publisher.waiting_for_members(),
                // The node is still looking for its cluster, so do not report the store as
                // unavailable yet.
                Err(StoreError::NotConnected(_)) if startup_rounds > 0 => {}
                Ok(members) => self.publisher.mark_disconnected(format!(
                    "{} of {} members are present, but {} are needed",
                    members.present,
                    members.counted.len(),
                    members.majority()
                )),
                Err(StoreError::NotConnected(reason)) => {
                    self.publisher.mark_disconnected(reason.clone())
                }
                Err(error) => self.publisher.mark_disconnected(error.to_string()),
            }
            if let Ok(members) = members {
                self.round(&members, &mut next_peer).await;
                // The first round is number 0, so a node that has just started syncs with a
                // majority at once.
                if round.is_multiple_of(ROUNDS_PER_MAJORITY_SYNC) {
                    self.majority_sync(&members, &mut majority_sync).await;
                }
            }
            if startup_rounds > 0 {
                startup_rounds -= 1;
                tokio::time::sleep(STARTUP_PAUSE).await;
                continue;
            }
            round += 1;
            tokio::select! {
                () = tokio::time::sleep(ROUND_PAUSE) => {}
                // The short sleep prevents a busy loop.
                () = self.is_behind.notified() => tokio::time::sleep(ROUND_PAUSE / 20).await,
            }
        }
    }

    /// Catches up with a majority and advances the age of tombstones. The replica is recorded as
    /// having all confirmed writes only up to the revision of the previous sync with a majority,
    /// because later writes may still be in flight.
    async fn majority_sync(self: &Arc<Self>, members: &Members, last: &mut Option<MajoritySync>) {
        if self.catch_up(members).await.is_err() {
            return;
        }
        let at = Instant::now();
        let before = *last;
        let noted = self.with_disk(move |disk, _| {
            if let Some(before) = before {
                let elapsed = (at - before.at).min(SYNC_GAP_MAX);
                disk.record_majority_contact(before.revision, elapsed.as_millis() as u64);
            }
            Ok(disk.replica.revision())
        });
        match noted.await {
            Ok(revision) => *last = Some(MajoritySync { at, revision }),
            Err(error) => debug!(%error, "cannot record the sync with a majority of the nodes"),
        }
    }

    async fn round(self: &Arc<Self>, members: &Members, next_peer: &mut usize) {
        let count = members.others.len();
        let peers =
            (0..count.min(PEERS_PER_ROUND)).map(|i| &members.others[(*next_peer + i) % count]);
        let syncs: FuturesUnordered<_> = peers
            .map(|peer| async move { (peer, self.sync(peer).await) })
            .collect();
        *next_peer = next_peer.wrapping_add(PEERS_PER_ROUND);
        let results: Vec<_> = syncs.collect().await;
        for (peer, result) in results {
            if let Err(reason) = result {
                debug!(node = %peer, reason = reason.to_string(), "cannot compare configurations");
            }
        }
    }
}

/// Extends a timeout for a large message.
fn time_limit(least: Duration, bytes: usize) -> Duration {
    least * (1 + u32::try_from(bytes >> 22).unwrap_or(u32::MAX >> 8))
}
