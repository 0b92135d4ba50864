//! Takes the list of members, reconciles this node's replica with theirs, and sends them new
//! writes.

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

/// How long another member may take for one answer, and as much again for each 4 MiB.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a majority may take.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between two rounds of comparing.
const ROUND_PAUSE: Duration = Duration::from_secs(1);
/// The shorter pause of a new node that sees no majority yet. The node's join waits for the store.
const STARTUP_PAUSE: Duration = Duration::from_millis(100);
/// How many rounds may have the short pause.
const STARTUP_ROUNDS: u32 = 100;
/// How many peers one round syncs with. Successive rounds take the next ones.
const PEERS_PER_ROUND: usize = 3;
/// After so many rounds a majority is compared with, and old removals are forgotten.
const ROUNDS_PER_MAJORITY_SYNC: u64 = 60;
/// The most that the time between two majority syncs counts for.
const SYNC_GAP_MAX: Duration = Duration::from_secs(300);
/// Exchanges with one member in a row.
const EXCHANGES_MAX: u32 = 64;

/// Why a sync with a peer failed. It is only shown.
type SyncError = Box<dyn std::error::Error + Send + Sync>;

/// The last sync with a majority.
#[derive(Debug, Clone, Copy)]
struct MajoritySync {
    at: Instant,
    /// The highest revision known after it.
    revision: u64,
}

impl Shared {
    /// Reconciles with one peer. Gives the generation of this replica that matches it.
    pub(super) async fn sync(self: &Arc<Self>, peer: &Arc<str>) -> Result<u64, SyncError> {
        for _ in 0..EXCHANGES_MAX {
            let digest = self.with_disk(|disk, _| Ok((disk.generation, disk.replica.digest())));
            let (generation, digest) = digest.await?;
            // Only writes have no mark.
            let mark = Some(digest.mark.unwrap_or(u64::MAX));
            let (theirs, known) = match self.ask(peer, &Question::Compare(digest)).await? {
                Answer::Equal => return self.mark_compared(generation).await,
                Answer::Different { digest, known } => (digest, known),
                Answer::Stale => {
                    self.forget(generation).await?;
                    continue;
                }
                Answer::Failed(reason) => return Err(reason.into()),
                Answer::Stored { .. } => return Err("an answer to another question".into()),
            };
            let exchange = self.with_disk(move |disk, _| {
                let meeting = disk.replica.meet(&theirs);
                Ok((meeting, disk.replica.exchange(&theirs, &known)))
            });
            let exchange = match exchange.await? {
                (Meeting::Good, exchange) => exchange,
                (Meeting::TheyAreStale, _) => {
                    return Err("it was away for too long and does not know it yet".into());
                }
                (Meeting::WeAreStale, _) => {
                    self.forget(generation).await?;
                    continue;
                }
            };
            if exchange.entries.is_empty() && exchange.wanted.is_empty() {
                // The replicas differ only in which deletions have expired.
                return self.mark_compared(generation).await;
            }
            let question = Question::Exchange {
                mark,
                entries: exchange.entries,
                wanted: exchange.wanted,
            };
            match self.ask(peer, &question).await? {
                Answer::Stored { entries, .. } => self.take(entries).await?,
                Answer::Stale => self.forget(generation).await?,
                Answer::Failed(reason) => return Err(reason.into()),
                _ => return Err("an answer to another question".into()),
            }
        }
        Err("they write faster than they are caught up with".into())
    }

    /// Records that this generation of the replica matches a peer.
    async fn mark_compared(&self, generation: u64) -> Result<u64, SyncError> {
        let noted = self.with_disk(move |disk, _| {
            disk.is_compared |= disk.generation == generation;
            Ok(generation)
        });
        Ok(noted.await?)
    }

    async fn ask(&self, peer: &Arc<str>, question: &Question) -> Result<Answer, String> {
        let question = question.write();
        let time_limit = time_limit(ANSWER_TIMEOUT, question.len());
        let packed = packing::pack(question).await?;
        let asking = self.links.ask(peer, packed);
        let answer = match timeout(time_limit, asking).await {
            Ok(answer) => answer?,
            Err(_) => return Err(format!("{peer}: no answer within {time_limit:?}")),
        };
        let unreadable = || format!("{peer}: an answer that cannot be read: releases differ");
        let answer = packing::unpack(answer).await;
        answer
            .and_then(|answer| Answer::read(&answer))
            .ok_or_else(unreadable)
    }

    /// Fetches all that a majority had at the time of the call. Gives the replica's generation.
    pub(super) async fn catch_up(self: &Arc<Self>, members: &Members) -> Result<u64, StoreError> {
        let mut generation = self.with_disk(|disk, _| Ok(disk.generation)).await?;
        let mut ballot = members.ballot();
        ballot.give(self.links.me());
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
                        // The replica was reset, so earlier votes are void.
                        generation = synced_generation;
                        ballot = members.ballot();
                        ballot.give(self.links.me());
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

    /// Publishes the replica if it is complete. Otherwise the last published state stays.
    pub(super) async fn publish(self: &Arc<Self>, members: &Members) -> Result<(), StoreError> {
        if !self.with_disk(|disk, _| Ok(disk.is_complete)).await? {
            self.catch_up(members).await?;
        }
        self.with_disk(|disk, publisher| {
            if disk.is_complete {
                publisher.configs(disk.configs.clone());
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
        ballot.give(self.links.me());
        let bytes = entries.iter().map(|entry| entry.bytes()).sum();
        let question = Arc::new(Question::push(entries));
        let (sender, mut answers) = mpsc::channel(members.others.len().max(1));
        for peer in &members.others {
            let (this, peer, sender) = (self.clone(), peer.clone(), sender.clone());
            let question = question.clone();
            // The request goes on after a majority has answered.
            task::spawn(async move {
                let answer = this.ask(&peer, &question).await;
                // This fails once a majority has answered.
                let _ = sender.send((peer, answer)).await;
            });
        }
        drop(sender);
        let mut reasons = Vec::new();
        let mut is_beaten = false;
        let until = Instant::now() + time_limit(MAJORITY_TIMEOUT, bytes);
        while !ballot.is_won() {
            match tokio::time::timeout_at(until, answers.recv()).await {
                Ok(Some((peer, Ok(Answer::Stored { beaten, .. })))) => {
                    is_beaten |= !beaten.is_empty();
                    ballot.give(&peer);
                }
                Ok(Some((peer, Ok(Answer::Failed(reason)) | Err(reason)))) => {
                    debug!(node = %peer, reason, "a member does not store a change");
                    reasons.push(format!("{peer}: {reason}"));
                }
                Ok(Some((peer, Ok(_)))) => reasons.push(format!("{peer}: another answer")),
                Ok(None) | Err(_) => {
                    // The revision identifies this write in the audit log if it appears later.
                    let reason = format!(
                        "revision {revision}: {} have it; {}",
                        ballot.score(),
                        reasons.join("; ")
                    );
                    return Err(StoreError::Unconfirmed(reason));
                }
            }
        }
        if is_beaten {
            // Another member wrote at the same time, and its write stays.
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
                        self.publisher.lost(error.to_string());
                    }
                }
                Ok(members) if members.counted.is_empty() => self.publisher.waiting_for_members(),
                // The node is still looking for its cluster, which is no cause for a warning.
                Err(StoreError::NotConnected(_)) if startup_rounds > 0 => {}
                Ok(members) => self.publisher.lost(format!(
                    "{} of {} members are there, {} are needed",
                    members.present,
                    members.counted.len(),
                    members.majority()
                )),
                Err(StoreError::NotConnected(reason)) => self.publisher.lost(reason.clone()),
                Err(error) => self.publisher.lost(error.to_string()),
            }
            if let Ok(members) = members {
                self.round(&members, &mut next_peer).await;
                // A node that has just started catches up at once.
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

    /// Catches up with a majority, and ages deletions. It vouches only for the revision of the
    /// previous sync, because writes of a later one may still be under way.
    async fn majority_sync(self: &Arc<Self>, members: &Members, last: &mut Option<MajoritySync>) {
        if self.catch_up(members).await.is_err() {
            return;
        }
        let at = Instant::now();
        let before = *last;
        let noted = self.with_disk(move |disk, _| {
            if let Some(before) = before {
                let elapsed = (at - before.at).min(SYNC_GAP_MAX);
                disk.in_touch(before.revision, elapsed.as_millis() as u64);
            }
            Ok(disk.replica.revision())
        });
        match noted.await {
            Ok(revision) => *last = Some(MajoritySync { at, revision }),
            Err(error) => debug!(%error, "the time is not counted"),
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
