//! Serves Prometheus' `/api/v1/metadata` and `/api/v1/targets/metadata` from the HELP, TYPE and
//! UNIT lines of this node's targets.

use crate::cluster::Selector;
use crate::envelope::{bad_data, success};
use crate::json::labels_object;
use crate::parameters::{Parameters, number, parameter};
use crate::work::{Pool, RESPONSE_POOL, SEARCH_POOL};
use crate::{Context, ControlRequest, TargetMetadata, ask};
use axum::extract::State;
use axum::response::Response;
use ringscrape_wal::definition::Family;
use serde_json::{Value, json};
use std::collections::{BTreeMap, HashSet};

/// Maximum entries in a response; listing all families of 10,000 targets would take gigabytes.
const ENTRIES_MAX: usize = 50_000;

pub(crate) async fn by_metric(
    context: State<Context>,
    parameters: Parameters,
) -> Result<Response, Response> {
    respond(&context, parameters, &RESPONSE_POOL, list_by_metric).await
}

pub(crate) async fn by_target(
    context: State<Context>,
    parameters: Parameters,
) -> Result<Response, Response> {
    respond(&context, parameters, &SEARCH_POOL, list_by_target).await
}

async fn respond(
    context: &Context,
    parameters: Parameters,
    pool: &'static Pool,
    list: fn(&[TargetMetadata], &Parameters) -> Result<Value, String>,
) -> Result<Response, Response> {
    let targets = ask(context, ControlRequest::Metadata).await?;
    let listed = pool.run(move || {
        list(&targets, &parameters).map_or_else(|text| bad_data(&text), |data| success(&data))
    });
    Ok(listed.await?)
}

fn list_by_metric(targets: &[TargetMetadata], parameters: &Parameters) -> Result<Value, String> {
    let metric = parameter(parameters, "metric");
    let per_metric = limit(parameters, "limit_per_metric")?;
    let mut seen = HashSet::new();
    let blocks = targets.iter().flat_map(|target| &target.blocks);
    let families = blocks
        .filter(|block| seen.insert(block.id))
        .flat_map(|block| block.all_families());
    let mut by_name = BTreeMap::<&str, Vec<&Family>>::new();
    for family in families.filter(|family| metric.is_none_or(|name| *name == *family.name)) {
        let variants = by_name.entry(&family.name).or_default();
        if (per_metric == 0 || variants.len() < per_metric) && !variants.contains(&family) {
            variants.push(family);
        }
    }
    let listed = by_name.into_iter().take(limit(parameters, "limit")?);
    Ok(listed
        .map(|(name, variants)| (name, Value::from_iter(variants.into_iter().map(entry))))
        .collect())
}

fn list_by_target(targets: &[TargetMetadata], parameters: &Parameters) -> Result<Value, String> {
    let metric = parameter(parameters, "metric");
    let limit = limit(parameters, "limit")?;
    let selector = Selector::parse(parameter(parameters, "match_target").unwrap_or("{}"));
    let selector = selector.map_err(|reason| format!("match_target: {reason}"))?;
    let mut found = Vec::new();
    for target in targets
        .iter()
        .filter(|target| selector.matches(&target.target.labels))
    {
        let mut seen = HashSet::new();
        let families = target.blocks.iter().flat_map(|block| block.all_families());
        let families = families.filter(|family| {
            metric.is_none_or(|name| *name == *family.name) && seen.insert(&family.name)
        });
        found.extend(
            families
                .take(limit - found.len())
                .map(|family| (&target.target, family)),
        );
        if found.len() > ENTRIES_MAX {
            return Err(format!(
                "more than {ENTRIES_MAX} entries; set match_target, metric or limit"
            ));
        }
    }
    let entries = found.into_iter().map(|(target, family)| {
        let mut entry = entry(family);
        entry["target"] = labels_object(target.labels.iter());
        if metric.is_none() {
            entry["metric"] = json!(family.name);
        }
        entry
    });
    Ok(entries.collect())
}

/// Parses a limit parameter. As in Prometheus, a negative value means no limit.
fn limit(parameters: &Parameters, name: &str) -> Result<usize, String> {
    match parameter(parameters, name).map(str::parse::<i64>) {
        Some(Ok(..0)) => Ok(usize::MAX),
        _ => number(parameters, name, usize::MAX),
    }
}

fn entry(family: &Family) -> Value {
    json!({"type": family.kind.name(), "help": family.help, "unit": family.unit})
}
