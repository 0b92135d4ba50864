//! The control loop's interface to the gossip thread and, through it, to other nodes.

use super::requests::{self, Request};
use crate::gossip::{self, ClusterOptions, FromGossip, GossipStatus, GossipThread, ToGossip};
use crate::task;
use futures_util::future::join_all;
use ringscrape_api::cluster::peers::{Answering, Peers};
use ringscrape_cluster::state::snapshot::MemberStatus;
use ringscrape_cluster::state::{ForgetError, MemberState};
use ringscrape_custody::Member;
use ringscrape_store::GossipLinks;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};

/// The release whose target keys include the target's URL.
pub(super) const RELEASE_WITH_URL_KEYS: &str = "0.1.0";
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request to forget a member waits for the failure detector to find it unresponsive.
/// Shorter than the timeout of the command that makes the request.
const FORGET_WAIT_MS_MAX: u64 = 10_000;
const FORGET_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// An inactive member counts as running if it was heard from within this time.
pub(super) const RECENT_CONTACT_MS: i64 = 30_000;
const NOTICE_TIMEOUT: Duration = Duration::from_secs(2);

/// The control loop's handle to the gossip thread.
pub(crate) struct GossipHandle {
    pub(crate) thread: GossipThread,
    pub(crate) options: ClusterOptions,
    pub(crate) skips_crash_wait: bool,
    pub(crate) messages: mpsc::Receiver<FromGossip>,
    /// The sending side of the channel from the gossip thread. Requests that this node addresses to
    /// itself are put there directly.
    pub(crate) loopback: mpsc::WeakSender<FromGossip>,
}

impl GossipHandle {
    /// Connects this node's store of configurations to those of the other nodes.
    pub(crate) fn store_links(&self) -> GossipLinks {
        GossipLinks::new(&self.thread)
    }

    pub(super) async fn receive(&mut self) -> FromGossip {
        let message = self.messages.recv().await;
        message.unwrap_or_else(|| FromGossip::Failed("the gossip thread has ended".to_owned()))
    }

    pub(super) async fn send(&self, message: ToGossip) {
        // Ignore the error: if the thread has ended, `receive` reports it.
        let _ = self.thread.mailbox.send(message).await;
    }

    pub(super) fn peers(&self) -> Arc<GossipPeers> {
        Arc::new(GossipPeers {
            node_name: self.thread.name.clone(),
            mailbox: self.thread.mailbox.clone(),
            loopback: self.loopback.clone(),
        })
    }

    /// The members and the traffic counters; `None` if the thread does not respond.
    pub(super) fn status(&self) -> impl Future<Output = Option<GossipStatus>> + Send + use<> {
        let peers = self.peers();
        async move { peers.status().await }
    }

    /// Declares an unresponsive member dead, and makes all nodes stop waiting for it. A member
    /// killed a moment ago still looks alive, so the failure detector gets some time before the
    /// request is refused.
    pub(in crate::control) fn forget(
        &self,
        node: String,
        respond_to: oneshot::Sender<Result<(), String>>,
    ) {
        let peers = self.peers();
        let wait_ms = (3 * self.options.detection_time_ms).min(FORGET_WAIT_MS_MAX);
        let deadline = Instant::now() + Duration::from_millis(wait_ms);
        task::spawn(async move {
            let result = loop {
                let forget = |reply| ToGossip::Forget(node.clone(), reply);
                match gossip::request(&peers.mailbox, forget).await {
                    Ok(Err(ForgetError::StillAnswers)) if Instant::now() < deadline => {
                        tokio::time::sleep(FORGET_POLL_INTERVAL).await
                    }
                    Ok(result) => break result,
                    Err(_) => return,
                }
            };
            if result.is_ok() {
                let running = peers
                    .running_peers()
                    .await
                    .into_iter()
                    .map(|(name, _)| name);
                let all = running.chain([peers.node_name.clone()]);
                let all = Vec::from_iter(all.map(|name| name.to_string()));
                peers
                    .notify(&all, &Request::Forget { node: node.clone() })
                    .await;
            }
            let _ =
                respond_to.send(result.map_err(|error| format!("cannot forget {node:?}: {error}")));
        });
    }
}

/// Reaches other nodes through the gossip thread's streams, and this node through its mailbox.
#[derive(Debug)]
pub(super) struct GossipPeers {
    pub(super) node_name: Arc<str>,
    pub(super) mailbox: mpsc::Sender<ToGossip>,
    pub(super) loopback: mpsc::WeakSender<FromGossip>,
}

impl GossipPeers {
    pub(super) async fn status(&self) -> Option<GossipStatus> {
        let asked = gossip::request(&self.mailbox, ToGossip::Status);
        tokio::time::timeout(STATUS_TIMEOUT, asked).await.ok()?.ok()
    }

    /// The other nodes that are probably running, in random order, each with whether it is active.
    pub(super) async fn running_peers(&self) -> Vec<(Arc<str>, bool)> {
        let members = self.members().await.into_iter().flatten();
        let running = members.filter(|member| member.is_running);
        Vec::from_iter(running.map(|member| (member.name.into(), member.is_active)))
    }

    /// The other members, in random order; `None` if the gossip thread does not respond.
    pub(super) async fn members(&self) -> Option<Vec<Member>> {
        let status = self.status().await?;
        let is_recent = |at_ms: i64| status.now_ms - at_ms < RECENT_CONTACT_MS;
        let describe = |status: &MemberStatus| Member {
            name: status.member.name.to_string(),
            is_running: match status.state {
                MemberState::Active => true,
                MemberState::Dead => false,
                _ => status.last_contact_ms.is_some_and(is_recent),
            },
            is_active: matches!(status.state, MemberState::Active),
            sends_notices: *status.member.software != *RELEASE_WITH_URL_KEYS,
        };
        let others = status
            .snapshot
            .members
            .iter()
            .filter(|member| member.member.name != self.node_name);
        let mut members = Vec::from_iter(others.map(describe));
        let random = ahash::RandomState::new();
        members.sort_by_cached_key(|member| random.hash_one(&member.name));
        Some(members)
    }

    /// Sends a notice to `nodes`, and returns the nodes that confirmed it.
    pub(super) async fn notify(&self, nodes: &[String], notice: &Request) -> BTreeSet<String> {
        let tell = |name| requests::ask::<()>(self, name, notice, &[], NOTICE_TIMEOUT);
        let replies = join_all(nodes.iter().map(|name| tell(name))).await;
        let told = nodes.iter().zip(replies).filter(|(_, reply)| reply.is_ok());
        told.map(|(name, _)| name.clone()).collect()
    }

    /// Delivers the encoded last scrapes of targets to their new owner.
    pub(super) async fn hand_over(&self, to: Arc<str>, bytes: Vec<u8>) -> Result<(), String> {
        if to != self.node_name {
            let message = |done| ToGossip::HandOver { to, bytes, done };
            return gossip::request(&self.mailbox, message).await?;
        }
        let message = |taken| FromGossip::HandOver {
            from: to,
            bytes,
            taken,
        };
        ask_self(self.loopback.clone(), message).await
    }
}

async fn ask_self<T>(
    loopback: mpsc::WeakSender<FromGossip>,
    message: impl FnOnce(oneshot::Sender<Result<T, String>>) -> FromGossip,
) -> Result<T, String> {
    let stopping = || "this node is stopping".to_owned();
    let (reply, replied) = oneshot::channel();
    let control = loopback.upgrade().ok_or_else(stopping)?;
    control.send(message(reply)).await.map_err(|_| stopping())?;
    drop(control);
    replied.await.map_err(|_| stopping())?
}

impl Peers for GossipPeers {
    fn ask(&self, node: &str, bytes: Vec<u8>) -> Answering {
        if *node != *self.node_name {
            return Box::pin(gossip::ask_peer(self.mailbox.clone(), node.into(), bytes));
        }
        let from = self.node_name.clone();
        let message = |reply| FromGossip::Question {
            from,
            bytes,
            answer: reply,
        };
        Box::pin(ask_self(self.loopback.clone(), message))
    }
}
