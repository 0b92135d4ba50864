//! Renders jobs and targets as the JSON of Prometheus' `/api/v1/targets`.

use super::{Health, JobView, TargetStatus};
use ringscrape_config::format_duration;
use serde::{Serialize, Serializer};
use serde_json::{Map, Value, json};
use std::time::{Duration, UNIX_EPOCH};

/// Which targets `/api/v1/targets` shows: its `state` parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum StateFilter {
    /// Targets that are scraped.
    Active,
    /// Targets that relabelling dropped.
    Dropped,
    /// Active and dropped targets.
    #[default]
    Any,
    /// No targets; the result of an unrecognised value.
    Neither,
}

impl StateFilter {
    /// Parses the parameter as Prometheus does: case-insensitively, with empty meaning `any`.
    pub(crate) fn parse(text: &str) -> Self {
        match text.to_ascii_lowercase().as_str() {
            "active" => Self::Active,
            "dropped" => Self::Dropped,
            "any" | "" => Self::Any,
            _ => Self::Neither,
        }
    }

    pub(crate) fn has_active(self) -> bool {
        matches!(self, Self::Active | Self::Any)
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Targets<'a> {
    #[serde(serialize_with = "serialize_each_target")]
    active_targets: Vec<&'a TargetStatus>,
    dropped_target_counts: Map<String, Value>,
    dropped_targets: Vec<Value>,
}

/// Serialises the targets one at a time, because a JSON tree of all of them would take several
/// times the memory of their text.
fn serialize_each_target<S: Serializer>(
    statuses: &[&TargetStatus],
    out: S,
) -> Result<S::Ok, S::Error> {
    out.collect_seq(statuses.iter().map(|status| active_target(status)))
}

/// The `data` of `/api/v1/targets`.
///
/// The format follows Prometheus' docs/querying/api.md, "Targets".
pub(crate) fn targets<'a>(
    statuses: &'a [TargetStatus],
    jobs: &[JobView],
    filter: StateFilter,
    pool: Option<&str>,
) -> Targets<'a> {
    let wanted = |job: &str| pool.is_none_or(|pool| pool == job);
    let active = statuses
        .iter()
        .filter(|status| filter.has_active() && wanted(status.job()));
    let mut dropped = Vec::new();
    let mut counts = Map::new();
    for job in jobs.iter().filter(|job| wanted(&job.name)) {
        counts.insert(job.name.clone(), json!(job.dropped_count));
        if matches!(filter, StateFilter::Dropped | StateFilter::Any) {
            dropped.extend(job.dropped.iter().map(|discovered| {
                let labels = discovered.labels(&job.config);
                json!({"discoveredLabels": labels_object(labels.iter()), "scrapePool": job.name})
            }));
        }
    }
    Targets {
        active_targets: active.collect(),
        dropped_target_counts: counts,
        dropped_targets: dropped,
    }
}

fn active_target(status: &TargetStatus) -> Value {
    let target = &status.target;
    json!({
        "discoveredLabels": labels_object(target.discovered_labels().iter()),
        "labels": labels_object(target.labels.iter()),
        "scrapePool": status.job(),
        "scrapeUrl": target.scrape_url,
        "globalUrl": target.scrape_url,
        "lastError": status.last_error,
        "lastScrape": timestamp(status.last_scrape_ms),
        "lastScrapeDuration": status.last_duration_s,
        "health": health_word(status.health),
        "scrapeInterval": format_duration(target.interval_ms),
        "scrapeTimeout": format_duration(target.timeout_ms),
    })
}

pub(super) fn health_word(health: Health) -> &'static str {
    match health {
        Health::Unknown => "unknown",
        Health::Up => "up",
        Health::Down => "down",
    }
}

pub(super) fn labels_object<'a>(labels: impl Iterator<Item = (&'a str, &'a str)>) -> Value {
    Value::Object(
        labels
            .map(|(name, value)| (name.to_owned(), json!(value)))
            .collect(),
    )
}

/// RFC 3339 in UTC; a target never scraped has Go's zero time, as in Prometheus.
pub(super) fn timestamp(ms: Option<i64>) -> String {
    match ms.and_then(|ms| u64::try_from(ms).ok()) {
        Some(ms) => {
            humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms)).to_string()
        }
        None => "0001-01-01T00:00:00Z".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_state_shows_nothing() {
        assert_eq!(StateFilter::parse("Active"), StateFilter::Active);
        assert_eq!(StateFilter::parse(""), StateFilter::Any);
        assert_eq!(StateFilter::parse("up"), StateFilter::Neither);
        let text = "scrape_configs: [{job_name: a}]";
        let config = ringscrape_config::Config::parse("c.yml".as_ref(), text, &|_| None).unwrap();
        let job = JobView {
            name: "a".to_owned(),
            config: config.scrape_configs[0].clone(),
            dropped: vec![ringscrape_target::Discovered {
                object: None,
                own: ringscrape_model::labels::Labels::from_pairs([("x", "y")]),
                group: ringscrape_model::labels::Labels::default(),
            }],
            dropped_count: 1,
        };
        let shown = |filter| json!(targets(&[], std::slice::from_ref(&job), filter, None));
        assert_eq!(shown(StateFilter::Neither)["droppedTargets"], json!([]));
        let all = shown(StateFilter::Any);
        assert_eq!(all["droppedTargets"].as_array().unwrap().len(), 1);
        assert_eq!(all["droppedTargets"][0]["discoveredLabels"]["x"], "y");
        assert_eq!(all["droppedTargetCounts"]["a"], 1);
    }

    #[test]
    fn times_are_printed_as_prometheus_does() {
        assert_eq!(timestamp(None), "0001-01-01T00:00:00Z");
        assert_eq!(timestamp(Some(1_000)), "1970-01-01T00:00:01.000Z");
    }
}
