//! Handles the requests of other nodes on the control loop.

use super::condition::Condition;
use super::peer_lines::names;
use super::requests::{self, Request};
use super::{ClusterEvent, Clustering, inquiries};
use crate::control::jobs::Jobs;
use crate::control::series_budgets;
use crate::control::shards::Shards;
use crate::gossip::FromGossip;
use crate::task;
use ringscrape_api::ControlRequest;
use ringscrape_api::cluster::fitness::{Cause, Problem};
use ringscrape_api::cluster::peers;
use ringscrape_custody::HandoverKind;
use ringscrape_runtime::clock;
use tokio::sync::{mpsc, oneshot};

/// Holding samples back for this long is reported as a problem.
const LONG_WAIT_MS: u64 = 30_000;

impl ClusterEvent {
    /// Whether this is a request from another node that can be handled while targets are being
    /// reassigned, because it neither changes nor depends on the assignments.
    pub(in crate::control) fn is_read_only_request(&self) -> bool {
        match self {
            Self::Gossip(FromGossip::Question { bytes, .. }) => {
                !requests::is_tagged(bytes)
                    || matches!(
                        requests::decode(bytes),
                        Some((
                            Request::Lend { .. } | Request::Inputs | Request::Fronts(..),
                            _
                        ))
                    )
            }
            _ => false,
        }
    }
}

impl Clustering {
    /// Waits for the next message of the gossip thread; never completes without a cluster. Cancel
    /// safe.
    pub(in crate::control) async fn next_message(clustering: &mut Option<Self>) -> ClusterEvent {
        match clustering {
            Some(this) if !this.gossip.messages.is_closed() => {
                ClusterEvent::Gossip(this.gossip.receive().await)
            }
            _ => std::future::pending().await,
        }
    }

    /// Responds to another node's request, or starts a task that does.
    pub(super) async fn respond(
        &mut self,
        sender: &str,
        bytes: Vec<u8>,
        respond_to: oneshot::Sender<Result<Vec<u8>, String>>,
        shards: &Shards,
        jobs: &Jobs,
        queries: &mpsc::Sender<ControlRequest>,
    ) {
        if ringscrape_api::Inspector::is_inspect_request(&bytes) {
            return shards.inspector().respond_to_peer(bytes, respond_to);
        }
        let reply = move |reply| drop(respond_to.send(reply));
        if bytes == ringscrape_api::cluster::fitness::REQUEST {
            let node = (self.timeline.me().to_string(), self.problems(jobs));
            let node = self.health().with_shard_health(node, shards, jobs);
            task::spawn(async move {
                let text = node.await.and_then(|node| serde_json::to_vec(&node).ok());
                reply(text.ok_or_else(|| "a shard does not respond".to_owned()));
            });
            return;
        }
        if bytes == series_budgets::REQUEST {
            let responding = series_budgets::answer(shards);
            task::spawn(async move { reply(responding.await) });
            return;
        }
        if let Some(responding) = super::places::receive(&bytes, shards) {
            task::spawn(async move { reply(responding.await) });
            return;
        }
        if !requests::is_tagged(&bytes) {
            let queries = queries.clone();
            let inspector = shards.inspector();
            task::spawn(async move {
                let node = (&queries, inspector.shards());
                reply(Ok(peers::respond_with(node, &bytes).await));
            });
            return;
        }
        match requests::decode_request(bytes) {
            // Send an empty reply. Because it does not start with the `requests::TAG` byte, the
            // other node concludes that this release does not support its request.
            None => reply(Ok(Vec::new())),
            Some((Request::Backlog(backlog), _)) => {
                reply(Ok(requests::encode(
                    &self.health_checker.backlogs.receive_report(backlog),
                    &[],
                )));
            }
            Some((Request::Report { digests }, _)) => {
                let report = self.health_checker.report_for(&digests, jobs);
                reply(Ok(requests::encode(&report, &[])));
            }
            Some((
                Request::Forward {
                    from,
                    id,
                    has_same_keys,
                },
                payload,
            )) => {
                let passage = HandoverKind::Forward {
                    from,
                    id,
                    has_same_keys,
                };
                self.take_over(sender, passage, payload.into(), jobs, |result| {
                    reply(result.map(encode_confirmation))
                })
                .await;
            }
            Some((Request::PassOn { id, unsent_in }, payload)) => {
                let passage = HandoverKind::PassOn {
                    id,
                    awaited_wal: unsent_in,
                };
                self.take_over(sender, passage, payload.into(), jobs, |result| {
                    reply(result.map(encode_confirmation))
                })
                .await;
            }
            Some((Request::Owners { targets }, _)) => {
                let view = self.timeline.view_at(i64::MAX);
                let is_faulty = |job| self.health_checker.has_faulty_discovery(job);
                let owners = jobs.owners_for_peer(&targets, view, is_faulty);
                reply(Ok(requests::encode(&owners, &[])));
            }
            Some((Request::Lend { targets }, _)) => {
                reply(Ok(requests::encode(&jobs.lend(&targets), &[])));
            }
            Some((Request::Inputs, request)) => {
                let inquirer = self.inquirer.clone();
                let found = inquiries::discovered_keys(&request, jobs);
                task::spawn(async move {
                    let response = inquirer.respond(request.into(), found).await;
                    reply(Ok(requests::encode(&(), &response)));
                });
            }
            Some((request, payload)) => {
                let responding = self.request_handler.clone().respond(request, payload);
                task::spawn(async move { reply(responding.await) });
            }
        }
    }

    /// The number of targets whose handover has failed.
    pub(in crate::control) fn failed_handovers(&self) -> u64 {
        self.request_handler
            .custodian
            .with(|custody, _| custody.failed_handovers())
    }

    /// A handle for sending requests to peers, and the names of the other current members.
    pub(in crate::control) fn current_peers(&self) -> series_budgets::OtherMembers {
        let members = self.timeline.view_at(clock::now_ms()).members();
        let names = members.iter().map(|member| member.name.clone());
        let others = names.filter(|name| name != self.timeline.me());
        (self.gossip.peers(), others.collect())
    }

    pub(in crate::control) fn health(&self) -> Condition {
        Condition {
            unfit_causes: self.health_checker.unfit_causes(),
            losses: self.health_checker.losses.clone(),
            backlog_limits: self.backlog_limits.clone(),
            requests_relayed: self.request_handler.links.requests_relayed(),
            recent_crashes: self.run_file.with(|run, now| run.recent_crashes(now)),
            slots_missed_by_restart: self.slots_missed_by_restart,
            slots_missed_by_discovery: self.incoming.slots_missed,
            adopted_from: self.request_handler.adopted.origin_nodes(),
            adopted_stats: self.request_handler.adopted.stats(),
        }
    }

    fn problems(&self, jobs: &Jobs) -> Vec<Problem> {
        let mut problems = self.health_checker.problems(jobs);
        let custodian = &self.request_handler.custodian;
        let nodes = custodian.with(|custody, now| custody.awaited_nodes(LONG_WAIT_MS, now));
        if !nodes.is_empty() {
            let verb = if nodes.len() == 1 { "has" } else { "have" };
            let text = format!(
                "holds samples of moved targets until {} {verb} sent older ones",
                names(&nodes)
            );
            problems.push(Problem::new(Cause::Held, text));
        }
        problems
    }
}

/// Encodes the reply to a request that needs only a confirmation.
fn encode_confirmation((): ()) -> Vec<u8> {
    requests::encode(&(), &[])
}
