//! Runs on a target's owner: explains what becomes of the target's series, and lists those that its
//! limits leave out.

use super::reply::InspectRefusal;
use crate::explain::{SeriesSelector, SeriesTracer, TargetExplanation, WORK_TIME_MAX, parse_rules};
use crate::work::{Pool, SEARCH_POOL, has_time};
use ringscrape_model::labels::Labels;
use ringscrape_shard::internal::cardinality::Stage;
use ringscrape_shard::internal::requests::{
    InspectError, SeriesBatches, SeriesStatus, ShardInspector,
};
use ringscrape_shard::internal::series_limits::SeriesUsage;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The most series of one target, and bytes of their labels, that are put through the rules.
const SERIES_MAX: usize = 50_000;
const SERIES_BYTES_MAX: usize = 16 << 20;
pub(super) const SHOWN_MAX: usize = 100;
/// The most rows of refused series in a response.
const REFUSED_ROWS_MAX: usize = 100;

/// A request about the series of one target.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ExplainRequest {
    pub(super) key: u64,
    pub(super) selector: String,
    pub(super) limit: usize,
    /// YAML of the rules to try in place of the job's.
    pub(super) rules: Option<String>,
    /// Whether the requesting node may show scrape bodies.
    pub(super) shows_bodies: bool,
    /// Whether the caller may see the series of stored configurations.
    #[serde(default)]
    pub(super) shows_stored: bool,
}

/// The first `limit` series that pass `is_wanted`, or fewer once their labels reach
/// `SERIES_BYTES_MAX`.
pub(super) async fn select_series(
    mut all: SeriesBatches,
    limit: usize,
    pool: &'static Pool,
    is_wanted: impl Fn(&Labels) -> bool + Clone + Send + 'static,
) -> Result<Vec<(Labels, SeriesStatus)>, InspectRefusal> {
    let mut found = Vec::new();
    let mut bytes = 0;
    while found.len() < limit && bytes < SERIES_BYTES_MAX {
        let batch = all.next().await?;
        if batch.is_empty() {
            break;
        }
        let is_wanted = is_wanted.clone();
        let capacity = limit - found.len();
        let wanted = batch.into_iter().filter(move |series| is_wanted(&series.0));
        let wanted = pool
            .run(move || Vec::from_iter(wanted.take(capacity)))
            .await?;
        bytes += wanted
            .iter()
            .map(|series| series.0.byte_len())
            .sum::<usize>();
        found.extend(wanted);
    }
    Ok(found)
}

/// Explains one target's series. `shows_bodies` says whether this node may show scrape bodies.
pub(super) async fn explain(
    shards: &ShardInspector,
    request: ExplainRequest,
    shows_bodies: bool,
) -> Result<TargetExplanation, InspectRefusal> {
    let key = request.key;
    let receivers = shards.receivers(key).await?;
    let report = shards.target(key).await?;
    let target = report.target.clone();
    if target.scrape_config.rules.is_stored() && !request.shows_stored {
        return Err(InspectError::StoredConfig.into());
    }
    let tracer = SEARCH_POOL.run(move || {
        let tried = request
            .rules
            .map(|text| parse_rules(&text, &target.scrape_config));
        let tracer = SeriesTracer {
            receivers,
            selector: SeriesSelector::parse(&request.selector)?,
            trial_rules: tried.transpose()?,
            shows_input: shows_bodies && request.shows_bodies,
            shown_max: request.limit.min(SHOWN_MAX),
            target,
        };
        Ok((tracer.prefilter(), tracer))
    });
    let (prefilter, tracer) = tracer.await?.map_err(InspectRefusal::Explain)?;
    let all = shards.series(key, Stage::Before).await?;
    let series = select_series(all, SERIES_MAX, &SEARCH_POOL, move |labels| {
        prefilter.matches(labels)
    })
    .await?;
    let found = SEARCH_POOL.run(move || {
        let mut found = tracer.run(&series, &has_time(WORK_TIME_MAX));
        let bytes: usize = series.iter().map(|(labels, _)| labels.byte_len()).sum();
        if series.len() == SERIES_MAX || bytes >= SERIES_BYTES_MAX {
            let count = series.len();
            found.notes.push(format!(
                "Only {count} series were looked at: narrow the selector."
            ));
        }
        found
    });
    let mut found = found.await?;
    match report.results.first() {
        None => found.notes.push("It has not been scraped yet.".to_owned()),
        Some(false) => found
            .notes
            .push(format!("Its last scrape has failed: {}", report.last_error)),
        Some(true) => {}
    }
    found
        .notes
        .extend(report.limit.as_ref().and_then(describe_limit));
    Ok(found)
}

/// Says what a target's limit leaves out, if anything.
pub(super) fn describe_limit(usage: &SeriesUsage) -> Option<String> {
    let key = usage.key;
    let limit = usage.limit;
    let series = usage.refused.samples;
    let metrics = usage.refused.by_metric.iter();
    let metrics = String::from_iter(metrics.map(|(name, count)| format!(", {count} of {name}")));
    (series > 0).then(|| {
        format!(
            "`{key}` allows it {limit} series, and leaves {series} out{metrics}. These are neither \
             sent nor listed."
        )
    })
}

/// The series of one job and metric that one kind of limit leaves out.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct RefusedRow {
    job: String,
    /// The metric name; empty in the row that sums up all metrics without a row of their own.
    metric: String,
    limit: String,
    series: u64,
    targets: u64,
    /// The key of the target with the most refused series. `largest_series` is their number.
    largest_key: String,
    largest_series: u64,
}

/// What the limits of this node's targets leave out.
pub(super) async fn refused_rows(shards: &ShardInspector) -> Result<Vec<RefusedRow>, InspectError> {
    let mut rows = Vec::new();
    for (target, usage) in shards.targets_at_series_limit().await? {
        let named = usage.refused.by_metric.iter();
        let rest = usage.refused.samples - named.clone().map(|(_, count)| count).sum::<u32>();
        let all = named
            .map(|(name, count)| (&**name, *count))
            .chain([("", rest)]);
        rows.extend(
            all.filter(|(_, count)| *count > 0)
                .map(|(metric, count)| RefusedRow {
                    job: target.scrape_config.job_name.clone(),
                    metric: metric.to_owned(),
                    limit: usage.key.to_owned(),
                    series: count.into(),
                    targets: 1,
                    largest_key: format!("{:016x}", target.key.0),
                    largest_series: count.into(),
                }),
        );
    }
    Ok(merged(rows))
}

/// Adds up the rows of the same job, metric and limit, and keeps the largest.
pub(super) fn merged(rows: impl IntoIterator<Item = RefusedRow>) -> Vec<RefusedRow> {
    let mut sums = BTreeMap::<_, RefusedRow>::new();
    for mut row in rows {
        let id = (row.job.clone(), row.metric.clone(), row.limit.clone());
        if let Some(sum) = sums.remove(&id) {
            row.series = row.series.saturating_add(sum.series);
            row.targets = row.targets.saturating_add(sum.targets);
            if sum.largest_series > row.largest_series {
                row.largest_key = sum.largest_key;
                row.largest_series = sum.largest_series;
            }
        }
        sums.insert(id, row);
    }
    let mut rows = Vec::from_iter(sums.into_values());
    rows.sort_by_key(|row| std::cmp::Reverse(row.series));
    rows.truncate(REFUSED_ROWS_MAX);
    rows
}
