//! Serves `/api/v1/cluster/targets`: one page of targets, with their health and size as reported by
//! their owners.

use crate::cluster::HealthView;
use crate::cluster::last_scrapes::LastScrapeIndex;
use crate::cluster::pages::{PageQuery, StateSelector, page};
use crate::cluster::peers::{self, Answer, Peers, Question};
use crate::envelope::{bad_data, run_blocking, success};
use crate::inspect::sizes;
use crate::parameters::{Parameters, asks_all, parameter};
use crate::{Context, ControlRequest, ask, targets_of};
use axum::extract::State;
use axum::response::Response;
use ringscrape_shard::internal::requests::LastScrape;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

const SHARD_TIMEOUT_WARNING: &str =
    "A shard of this node did not respond, so its targets are filtered and sorted as unknown.";

/// The health of targets by key, and what went wrong while it was collected.
#[derive(Default)]
struct CollectedHealth {
    health: HashMap<u64, HealthView>,
    warnings: BTreeSet<String>,
}

pub(super) async fn list(
    context: State<Context>,
    parameters: Parameters,
) -> Result<Response, Response> {
    let all = asks_all(&parameters).map_err(|text| bad_data(&text))?;
    let mut query = PageQuery::parse(&parameters).map_err(|text| bad_data(&text))?;
    if let Some(config) = parameter(&parameters, "config") {
        let jobs = ask(&context, ControlRequest::Jobs).await?.into_iter();
        let jobs = jobs.filter(|job| job.stored_in.as_deref() == Some(config));
        query.jobs_of_config = Some(jobs.map(|job| job.config.job_name.clone()).collect());
    }
    let fleet = ask(&context, ControlRequest::Fleet).await?;
    let peers = fleet.peers.clone().filter(|_| all);
    let mut collected = CollectedHealth::default();
    let mut own = Vec::new();

    // Sorting, or filtering by health, needs the health of all targets.
    let health_request = match query.state {
        _ if query.is_sorted() => Some(Question::BriefHealth),
        Some(StateSelector::Health(word)) => Some(Question::InHealth(word.to_owned())),
        _ => None,
    };
    if let Some(request) = health_request {
        let shards = context.inspector.shards();
        match peers::last_scrapes(&context.queries, shards, 0).await {
            Some(last_scrapes) => own = last_scrapes,
            None => collected
                .warnings
                .extend([SHARD_TIMEOUT_WARNING.to_owned()]),
        }
        let others = fleet.other_members().into_iter();
        collected
            .ask_peers(
                peers.as_ref(),
                others.map(|node| (node, request.clone())).collect(),
            )
            .await;
    }
    if let Some((by_bytes, largest_first)) = query.size_order() {
        let job = parameter(&parameters, "job");
        let (sizes, warnings) =
            sizes::for_sorting(&context, &fleet, all, job, by_bytes, largest_first).await;
        query.sizes = sizes;
        collected.warnings.extend(warnings);
    }
    let targets = targets_of(&context, &fleet).await?;
    let paged = move || {
        let last_scrapes = collected.with_own(own);
        let view = page(&fleet, &targets, &query, &last_scrapes);
        let keys = view.targets.iter().map(|target| key_of(&target.key));
        collected.keep_only(keys, &last_scrapes);
        (view, collected, fleet)
    };
    let (mut view, mut collected, fleet) = run_blocking(paged).await?;

    // Fetch what is still missing from the page's rows: their health, or the error text if they are
    // down.
    let lacks_error = |view: &HealthView| view.health == "down" && view.last_error.is_empty();
    let mut by_owner = BTreeMap::<String, Vec<u64>>::new();
    for target in &view.targets {
        if let Some(owner) = &target.owner
            && collected
                .health
                .get(&key_of(&target.key))
                .is_none_or(lacks_error)
        {
            by_owner
                .entry(owner.clone())
                .or_default()
                .push(key_of(&target.key));
        }
    }
    if let Some(keys) = by_owner.remove(&view.this_node) {
        collected.ask_shards(&context, keys).await;
    }
    let requests = by_owner
        .into_iter()
        .map(|(node, keys)| (node, Question::Health(keys)));
    collected
        .ask_peers(peers.as_ref(), requests.collect())
        .await;
    for target in &mut view.targets {
        target.health = collected.health.remove(&key_of(&target.key));
    }
    view.warnings = Vec::from_iter(collected.warnings);
    Ok(success(
        &sizes::with_sizes(&context, &fleet, all, view).await,
    ))
}

fn key_of(text: &str) -> u64 {
    u64::from_str_radix(text, 16).unwrap_or_default()
}

impl CollectedHealth {
    /// The last scrapes that the other nodes have reported, together with this node's `own`.
    fn with_own(&self, own: Vec<(u64, LastScrape)>) -> LastScrapeIndex {
        let reported = self.health.iter();
        let reported = reported.map(|(key, health)| (*key, peers::last_scrape(health)));
        LastScrapeIndex::new(own, reported)
    }

    /// Keeps only the health of the targets with these keys, and updates it from `last_scrapes`
    /// where that is more recent.
    fn keep_only(&mut self, keys: impl Iterator<Item = u64>, last_scrapes: &LastScrapeIndex) {
        let mut all = std::mem::take(&mut self.health);
        for key in keys {
            let brief = last_scrapes.get(key).as_ref().map(peers::brief_health_view);
            for health in brief.into_iter().chain(all.remove(&key)) {
                self.add(key, health);
            }
        }
    }

    /// Records a target's health. Two nodes report a moving target; the later scrape wins.
    fn add(&mut self, key: u64, health: HealthView) {
        let known = self.health.entry(key).or_default();
        if known.last_scrape_ms <= health.last_scrape_ms {
            *known = health;
        }
    }

    async fn ask_shards(&mut self, context: &Context, keys: Vec<u64>) {
        for status in peers::target_statuses(&context.queries, Some(keys))
            .await
            .unwrap_or_default()
        {
            self.add(status.target.key.0, peers::health_view(&status));
        }
    }

    async fn ask_peers(
        &mut self,
        peers: Option<&Arc<dyn Peers>>,
        requests: Vec<(String, Question)>,
    ) {
        let Some(peers) = peers else { return };
        for (node, result) in peers::ask_all(peers, requests).await {
            let warning = match result {
                Ok(Answer::Health { found, is_cut }) => {
                    found
                        .into_iter()
                        .for_each(|(key, health)| self.add(key, health));
                    is_cut.then(|| "its list of targets was truncated".to_owned())
                }
                Ok(_) => Some("unexpected type of response".to_owned()),
                Err(error) => Some(error.to_string()),
            };
            self.warnings
                .extend(warning.map(|warning| format!("{node}: {warning}")));
        }
    }
}
