//! Judges from the shards' figures which receivers are down or behind.

use crate::effects::ShardState;
use ringscrape_remote_write::LastAnswer;
use ringscrape_shard::figures::EndpointFigures;
use ringscrape_shard::internal::routing::split_lacking;
use std::collections::BTreeMap;

/// A receiver that has failed for this long counts as down.
const DOWN_AFTER_MS: i64 = 2_000;
/// An endpoint with less lag is not behind.
pub(crate) const USUAL_LAG_MS: i64 = 10_000;

fn is_outage(answer: &LastAnswer) -> bool {
    matches!(answer.status, 0 | 401..=405 | 500..)
}

fn is_retried(answer: &LastAnswer) -> bool {
    is_outage(answer) || answer.status == 429
}

/// Whether an endpoint is behind, or its receiver has been down since `since_ms`.
pub(crate) fn has_trouble(shards: &[ShardState], since_ms: i64) -> bool {
    let mut errors = (shards.iter().flat_map(|one| &one.endpoints)).flat_map(|it| &it.error);
    errors.any(|one| is_retried(one) && one.at_ms > since_ms.max(one.since_ms + DOWN_AFTER_MS - 1))
        || shards.iter().any(|one| !one.behind.is_empty())
}

/// The latest response on any shard, for each endpoint that has a shard with `is_chosen`.
fn latest<'a>(
    parts: impl Iterator<Item = &'a EndpointFigures> + Clone,
    is_chosen: impl Fn(&EndpointFigures) -> bool,
) -> BTreeMap<&'a str, Option<&'a LastAnswer>> {
    let chosen = parts.clone().filter(|part| is_chosen(part));
    let mut latest = BTreeMap::from_iter(chosen.map(|part| (part.identity.as_str(), None)));
    for part in parts {
        if let Some(known) = latest.get_mut(part.identity.as_str()) {
            let both = [*known, part.answer.as_ref()].into_iter().flatten();
            *known = both.max_by_key(|answer| answer.at_ms);
        }
    }
    latest
}

/// Whether there are unsent samples, and all are for receivers that are down. `parts` has each
/// shard's figures of each endpoint.
pub fn is_waiting_futile(parts: &[EndpointFigures], now_ms: i64) -> bool {
    let is_down = |one: &LastAnswer| is_outage(one) && now_ms - one.since_ms >= DOWN_AFTER_MS;
    let lacking = latest(parts.iter(), |part| !part.is_drained);
    !lacking.is_empty() && lacking.values().all(|answer| answer.is_some_and(is_down))
}

/// The endpoints and tenants to which new samples cannot be sent yet, because requests fail or
/// older samples go first.
pub(crate) fn behind(shards: &[ShardState], are_all_held: bool) -> Vec<String> {
    let mut behind = Vec::from_iter(shards.iter().flat_map(|one| one.behind.iter().cloned()));
    // The latest response also speaks for the tenants that have had no request from this node. But
    // if all new samples are held back, only those that are behind make requests.
    let parts = shards.iter().flat_map(|one| &one.endpoints);
    let mut failing = latest(parts, |part| part.stats.batches_pending > 0);
    failing.retain(|_, answer| answer.is_some_and(is_retried));
    for entry in behind.iter().filter(|_| are_all_held) {
        failing.remove(split_lacking(entry).0);
    }
    behind.extend(failing.into_keys().map(str::to_owned));
    behind
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_success_of_one_tenant_does_not_end_the_wait_of_another() {
        let mut endpoint = EndpointFigures {
            identity: "e".to_owned(),
            answer: Some(LastAnswer {
                status: 204,
                text: "".into(),
                since_ms: 0,
                at_ms: 0,
            }),
            ..EndpointFigures::default()
        };
        endpoint.stats.batches_pending = 1;
        let failing = vec!["e\0failing".to_owned()];
        let shard = ShardState {
            behind: failing.clone(),
            endpoints: vec![endpoint],
        };
        assert_eq!(behind(&[shard], false), failing);
    }

    #[test]
    fn a_receiver_that_works_or_has_only_just_failed_is_waited_for() {
        let endpoint = |status: u16, since_ms, is_drained| EndpointFigures {
            identity: status.to_string(),
            is_drained,
            answer: Some(LastAnswer {
                status,
                text: "".into(),
                since_ms,
                at_ms: since_ms,
            }),
            ..EndpointFigures::default()
        };
        for (other, is_futile) in [
            (endpoint(204, 0, true), true),
            (endpoint(503, 0, false), true),
            (endpoint(204, 0, false), false),
            (endpoint(429, 0, false), false),
            (endpoint(503, 4_000, false), false),
        ] {
            let parts = [endpoint(0, 0, false), other];
            assert_eq!(is_waiting_futile(&parts, 5_000), is_futile);
        }
    }
}
