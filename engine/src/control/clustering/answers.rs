//! Handles the questions of other nodes on the control loop.

use super::condition::Condition;
use super::peer_lines::names;
use super::requests::{self, Request};
use super::{ClusterEvent, Clustering, inquiries};
use crate::control::jobs::Jobs;
use crate::control::series_budgets;
use crate::control::shards::Shards;
use crate::gossip::FromGossip;
use crate::task;
use ringscrape_api::Query;
use ringscrape_api::cluster::fitness::{Cause, Problem};
use ringscrape_api::cluster::peers;
use ringscrape_custody::Passage;
use ringscrape_runtime::clock;
use tokio::sync::{mpsc, oneshot};

/// Holding samples back for this long is reported as a problem.
const LONG_WAIT_MS: u64 = 30_000;

impl ClusterEvent {
    /// Whether this is another node's question that neither changes nor relies on the assignments.
    pub(in crate::control) fn only_reads(&self) -> bool {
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

    /// Answers another node, or starts a task that does.
    pub(super) async fn answer(
        &mut self,
        sender: &str,
        (bytes, answer): (Vec<u8>, oneshot::Sender<Result<Vec<u8>, String>>),
        (shards, jobs): (&Shards, &Jobs),
        queries: &mpsc::Sender<Query>,
    ) {
        if ringscrape_api::Inspector::is_asked(&bytes) {
            return shards.inspector().answer_peer(bytes, answer);
        }
        let reply = move |reply| drop(answer.send(reply));
        if bytes == ringscrape_api::cluster::fitness::QUESTION {
            let node = (self.timeline.me().to_string(), self.problems(jobs));
            let node = self.condition().complete(node, shards, jobs);
            task::spawn(async move {
                let text = node.await.and_then(|node| serde_json::to_vec(&node).ok());
                reply(text.ok_or_else(|| "a shard does not answer".to_owned()));
            });
            return;
        }
        if bytes == series_budgets::QUESTION {
            let answering = series_budgets::answer(shards);
            task::spawn(async move { reply(answering.await) });
            return;
        }
        if let Some(answering) = super::places::receive(&bytes, shards) {
            task::spawn(async move { reply(answering.await) });
            return;
        }
        if !requests::is_tagged(&bytes) {
            let (queries, inspector) = (queries.clone(), shards.inspector());
            task::spawn(async move {
                let node = (&queries, inspector.shards());
                reply(Ok(peers::answer_with(node, &bytes).await));
            });
            return;
        }
        match requests::split(bytes) {
            // Send an empty reply. Because it does not start with the `requests::TAG` byte, the
            // other node concludes that this release does not support its request.
            None => reply(Ok(Vec::new())),
            Some((Request::Backlog(backlog), _)) => {
                reply(Ok(requests::encode(
                    &self.fitness.backlogs.hear(backlog),
                    &[],
                )));
            }
            Some((Request::Report { digests }, _)) => {
                let report = self.fitness.report_for(&digests, jobs);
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
                let way = (
                    sender,
                    Passage::Forward {
                        from,
                        id,
                        has_same_keys,
                    },
                );
                (self.take_over(way, payload.into(), jobs, |it| reply(it.map(done)))).await;
            }
            Some((Request::PassOn { id, unsent_in }, payload)) => {
                let way = (sender, Passage::PassOn { id, unsent_in });
                (self.take_over(way, payload.into(), jobs, |it| reply(it.map(done)))).await;
            }
            Some((Request::Owners { targets }, _)) => {
                let view = self.timeline.view_at(i64::MAX);
                let is_faulty = |job| self.fitness.has_faulty_discovery(job);
                let owners = jobs.owners_for_peer(&targets, view, is_faulty);
                reply(Ok(requests::encode(&owners, &[])));
            }
            Some((Request::Lend { targets }, _)) => {
                reply(Ok(requests::encode(&jobs.lend(&targets), &[])));
            }
            Some((Request::Inputs, question)) => {
                let (inquirer, found) = (self.inquirer.clone(), inquiries::found(&question, jobs));
                task::spawn(async move {
                    let answer = inquirer.answer(question.into(), found).await;
                    reply(Ok(requests::encode(&(), &answer)));
                });
            }
            Some((request, payload)) => {
                let answering = self.serving.clone().answer(request, payload);
                task::spawn(async move { reply(answering.await) });
            }
        }
    }

    /// The number of targets whose handover has failed.
    pub(in crate::control) fn failed_handovers(&self) -> u64 {
        self.serving.custodian.with(|it, _| it.failed_handovers())
    }

    /// The other members, and the way to ask them.
    pub(in crate::control) fn peers_now(&self) -> series_budgets::Others {
        let members = self.timeline.view_at(clock::now_ms()).members();
        let names = members.iter().map(|member| member.name.clone());
        let others = names.filter(|name| name != self.timeline.me());
        (self.gossip.peers(), others.collect())
    }

    pub(in crate::control) fn condition(&self) -> Condition {
        Condition {
            causes: self.fitness.causes(),
            losses: self.fitness.losses.clone(),
            room: self.room.clone(),
            relayed: self.serving.links.relayed(),
            recent_crashes: self.runs.with(|run, now| run.recent_crashes(now)),
            slots_missed_by_restart: self.slots_missed_by_restart,
            slots_missed_by_discovery: self.arrivals.slots_missed,
            origins: self.serving.adopted.origins(),
            adopted: self.serving.adopted.figures(),
        }
    }

    fn problems(&self, jobs: &Jobs) -> Vec<Problem> {
        let mut problems = self.fitness.problems(jobs);
        let custodian = &self.serving.custodian;
        let nodes = custodian.with(|custody, now| custody.waited_for(LONG_WAIT_MS, now));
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

/// The reply to a request that needs only a confirmation.
fn done((): ()) -> Vec<u8> {
    requests::encode(&(), &[])
}
