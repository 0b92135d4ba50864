//! Dispatches API queries to the control loop's components.
//!
//! An answer that needs the shards or the gossip thread is completed in a task. If they do not
//! reply, the sender is dropped, and the API reports that.

use super::shards::reply_with;
use super::{Control, Service};
use crate::task;
use ringscrape_api::{MoreQuery, Query, Readiness, TargetsView};
use ringscrape_cluster::member::JobId;
use ringscrape_shard::mailbox::ToShard;
use tokio::sync::oneshot;

impl Control {
    pub(super) async fn answer(&mut self, query: Query) {
        match query {
            Query::Ready(answer) => {
                let _ = answer.send(match &self.clustering {
                    _ if !self.shards.are_ready() => Readiness::Starting,
                    Some(clustering) => clustering.readiness(),
                    None => Readiness::Ready,
                });
            }
            Query::Marks(ids, answer) => {
                if let Some(clustering) = &self.clustering {
                    clustering.marks.open(ids, answer).await;
                }
            }
            Query::Lacking { marks, answer } => {
                if let Some(clustering) = &self.clustering {
                    clustering.marks.lacking(marks, answer).await;
                }
            }
            Query::Reload(answer) => self.reloader.request(self.service.as_ref(), Some(answer)),
            Query::Fleet(answer) => drop(answer.send(self.fleet())),
            Query::Jobs(answer) => drop(answer.send(self.jobs.discovered())),
            Query::Metadata(answer) => {
                reply_with(self.shards.ask(ToShard::Metadata).await, answer, flatten)
            }
            Query::Status(answer) => drop(answer.send(self.process_status())),
            Query::Cluster(answer) => self.cluster(answer),
            Query::Discovery(answer) => drop(answer.send(self.discovery.status())),
            Query::Service(answer) => {
                let _ = answer.send(self.service.as_ref().map(Service::for_api));
            }
            Query::Health { keys, answer } => {
                let asked = match keys {
                    None => self.shards.ask(ToShard::Statuses).await,
                    Some(keys) => self.shards.ask_statuses(keys).await,
                };
                reply_with(asked, answer, flatten);
            }
            Query::Configs { names, answer } => self.configs(names, answer).await,
            Query::Overview(answer) => self.overview(answer).await,
            Query::Drain { is_drained, answer } => {
                let _ = answer.send(match &mut self.clustering {
                    Some(clustering) => clustering.drain(is_drained),
                    None if is_drained => Err(no_cluster("no other node could take its targets")),
                    None => Err(no_cluster("it was not drained")),
                });
            }
            Query::Forget { node, answer } => match &self.clustering {
                Some(clustering) => clustering.gossip.forget(node, answer),
                None => drop(answer.send(Err(no_cluster("it has no members to forget")))),
            },
            Query::Metrics(answer) => self.metrics(answer).await,
            Query::Targets(answer) => self.targets(None, answer).await,
        }
    }

    pub(super) async fn answer_more(&self, query: MoreQuery) {
        match query {
            MoreQuery::Lists(answer) => drop(answer.send(self.jobs.lists())),
            MoreQuery::Targets {
                job,
                with_active: true,
                answer,
            } => self.targets(job, answer).await,
            MoreQuery::Targets { job, answer, .. } => {
                let (jobs, statuses) = (self.jobs.views(job.as_deref()), Vec::new());
                task::blocking(move || {
                    drop(answer.send(TargetsView {
                        statuses,
                        jobs: jobs(),
                    }))
                });
            }
        }
    }

    /// Answers with the targets of `job`, or of all jobs.
    async fn targets(&self, job: Option<String>, answer: oneshot::Sender<TargetsView>) {
        let jobs = self.jobs.views(job.as_deref());
        let asked = (self.shards.all_statuses(job.as_deref().map(JobId::new))).await;
        let view = |answers| {
            let (jobs, mut statuses) = (jobs(), flatten(answers));
            statuses.sort_by(|a: &ringscrape_api::TargetStatus, b| {
                (a.job(), &a.target.scrape_url).cmp(&(b.job(), &b.target.scrape_url))
            });
            TargetsView { statuses, jobs }
        };
        task::spawn(async move {
            if let Some(answers) = asked.await {
                task::blocking(move || drop(answer.send(view(answers))));
            }
        });
    }
}

fn flatten<T>(by_shard: Vec<Vec<T>>) -> Vec<T> {
    by_shard.into_iter().flatten().collect()
}

fn no_cluster(consequence: &str) -> String {
    format!("this node runs without a cluster: {consequence}")
}
