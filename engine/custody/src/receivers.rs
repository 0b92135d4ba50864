//! Derives from the state of the send queues which receivers are down or have a backlog.

use crate::effects::ShardState;
use crate::protocol::split_entry;
use ringscrape_config::Destination;
use ringscrape_remote_write::LastAnswer;
use ringscrape_remote_write::internal::QueueState;
use std::collections::{BTreeMap, BTreeSet};

/// A receiver that has failed for this long counts as down.
const DOWN_AFTER_MS: i64 = 2_000;
/// A failed response that is older than this is ignored, because its queue may have made no request
/// since while it waits at a fence. The time must outlast a `Retry-After` of a minute.
const RESPONSE_OUTDATED_AFTER_MS: i64 = 100_000;
/// An endpoint that lags by less than this does not count as having a backlog.
pub(crate) const NORMAL_LAG_MS_MAX: i64 = 10_000;
/// Every target is assumed to be scraped within this time, since longer intervals would leave gaps
/// in queries.
const FIRST_SAMPLE_MS_MAX: i64 = 5 * 60_000;

fn is_outage(response: &LastAnswer) -> bool {
    matches!(response.status, 0 | 401..=405 | 500..)
}

fn is_retried(response: &LastAnswer) -> bool {
    is_outage(response) || response.status == 429
}

/// Whether the receiver has responded with 429 or 5xx: in the queue's latest response, or to any
/// tenant since `since_ms`.
pub(crate) fn is_throttled(queue: &QueueState, since_ms: i64) -> bool {
    let recent = queue
        .error
        .iter()
        .filter(|response| response.at_ms > since_ms);
    recent
        .chain(&queue.response)
        .any(|response| matches!(response.status, 429 | 500..))
}

/// Whether some endpoint lags, or its receiver has counted as down at some time after `since_ms`.
pub(crate) fn has_backlog_signs(shards: &[ShardState], since_ms: i64) -> bool {
    let mut errors = shards
        .iter()
        .flat_map(|shard| &shard.endpoints)
        .flat_map(|state| &state.error);
    errors.any(|response| {
        is_retried(response) && response.at_ms > since_ms.max(response.since_ms + DOWN_AFTER_MS - 1)
    }) || shards.iter().any(|shard| !shard.lagging.is_empty())
}

/// Whether some endpoint or tenant may not have accepted any of the samples scraped since
/// `since_ms`.
pub(crate) fn has_unsent_first_samples(shards: &[ShardState], since_ms: i64, now_ms: i64) -> bool {
    let mut queues = shards.iter().flat_map(|shard| &shard.endpoints);
    let is_new = now_ms < since_ms + FIRST_SAMPLE_MS_MAX;
    queues.any(|state| state.stats.samples_sent == 0 && (is_new || !state.is_drained))
        || shards.iter().any(|shard| shard.awaits_first_success)
}

/// The latest response across all shards, for each endpoint that has a queue which `is_chosen`
/// accepts.
fn latest_responses<'a>(
    queues: impl Iterator<Item = &'a QueueState> + Clone,
    is_chosen: impl Fn(&QueueState) -> bool,
) -> BTreeMap<&'a str, Option<&'a LastAnswer>> {
    let chosen = queues.clone().filter(|queue| is_chosen(queue));
    let mut latest_responses =
        BTreeMap::from_iter(chosen.map(|queue| (queue.identity.as_str(), None)));
    for queue in queues {
        if let Some(known) = latest_responses.get_mut(queue.identity.as_str()) {
            let both = [*known, queue.response.as_ref()].into_iter().flatten();
            *known = both.max_by_key(|response| response.at_ms);
        }
    }
    latest_responses
}

/// Whether there are unsent samples, and all of them are for receivers that are down. `queues` has
/// one item for each shard and endpoint.
pub fn is_backlog_unsendable(queues: &[QueueState], now_ms: i64) -> bool {
    let is_down =
        |response: &LastAnswer| is_outage(response) && now_ms - response.since_ms >= DOWN_AFTER_MS;
    let unacknowledged = latest_responses(queues.iter(), |queue| !queue.is_drained);
    !unacknowledged.is_empty()
        && unacknowledged
            .values()
            .all(|response| response.is_some_and(is_down))
}

/// The endpoints and tenants to which new samples cannot be sent yet, because requests fail or
/// older samples go first. Unless `opens_per_tenant` is set, one tenant's failure blocks its whole
/// endpoint.
pub(crate) fn blocked_entries(
    shards: &[ShardState],
    opens_per_tenant: bool,
    now_ms: i64,
) -> Vec<String> {
    let mut blocked_entries = Vec::from_iter(
        shards
            .iter()
            .flat_map(|shard| shard.lagging.iter().cloned()),
    );
    // An endpoint's latest failure is assumed to apply also to the tenants for which this node has
    // made no request. That can be too strict: if a fence holds back all new samples, only the
    // lagging tenants make requests.
    let queues = shards.iter().flat_map(|shard| &shard.endpoints);
    let mut failing = latest_responses(queues, |queue| queue.stats.batches_pending > 0);
    let is_failure = |response: &LastAnswer| {
        is_retried(response) && response.at_ms > now_ms - RESPONSE_OUTDATED_AFTER_MS
    };
    failing.retain(|_, response| response.is_some_and(is_failure));
    for entry in blocked_entries.iter().filter(|_| opens_per_tenant) {
        failing.remove(split_entry(entry).0);
    }
    blocked_entries.extend(failing.into_keys().map(str::to_owned));
    blocked_entries
}

/// Extends another node's lists of endpoints with unsent samples, by adding every identity that
/// those endpoints have or had on this node. `remote` has the other node's endpoints whose
/// identities may differ. Former identities count on both sides, because a reload may happen
/// between two requests, and reaches the shards later than it reaches `Custody`.
pub(crate) fn add_local_identities<'a>(
    lists: impl Iterator<Item = &'a mut Vec<String>>,
    remote: &[Destination],
    local: &[Destination],
) {
    let pairs = remote.iter().zip(Destination::successors(remote, local));
    let pairs =
        Vec::from_iter(pairs.filter_map(|(destination, at)| Some((destination, &local[at?]))));
    let former = pairs.iter().flat_map(|(destination, other_destination)| {
        destination
            .identities()
            .map(move |name| (name, *other_destination))
    });
    let present = local
        .iter()
        .map(|destination| (destination.identity(), destination));
    let of_peer = pairs
        .iter()
        .map(|(destination, other_destination)| (destination.identity(), *other_destination));
    // If an identity occurs twice, the later item of this chain wins.
    let by_identity = BTreeMap::from_iter(former.chain(present).chain(of_peer));
    // Named endpoints with the same URL share that URL as a former identity. Shared identities are
    // not added, or these endpoints would wait for each other's backlogs.
    let mut users = BTreeMap::<&str, usize>::new();
    local
        .iter()
        .flat_map(Destination::identities)
        .for_each(|identity| *users.entry(identity).or_default() += 1);
    for entries in lists {
        let mut all = BTreeSet::from_iter(entries.iter().cloned());
        for (identity, tenant) in entries.iter().map(|entry| split_entry(entry)) {
            if let Some(destination) = by_identity.get(identity) {
                let names = destination
                    .identities()
                    .filter(|identity| *identity == destination.identity() || users[identity] == 1);
                all.extend(names.map(|name| [name, tenant].concat()));
            }
        }
        *entries = Vec::from_iter(all);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_success_of_one_tenant_does_not_end_the_wait_of_another() {
        let mut endpoint = QueueState {
            identity: "e".to_owned(),
            response: Some(LastAnswer {
                status: 204,
                text: "".into(),
                since_ms: 0,
                at_ms: 0,
            }),
            ..QueueState::default()
        };
        endpoint.stats.batches_pending = 1;
        let failing = vec!["e\0failing".to_owned()];
        let shard = ShardState {
            lagging: failing.clone(),
            awaits_first_success: false,
            endpoints: vec![endpoint],
        };
        assert_eq!(blocked_entries(&[shard], false, 0), failing);
    }

    #[test]
    fn a_failed_request_that_is_not_repeated_keeps_no_fence_closed() {
        let mut endpoint = QueueState {
            response: Some(LastAnswer {
                status: 429,
                text: "".into(),
                since_ms: 0,
                at_ms: 0,
            }),
            ..QueueState::default()
        };
        endpoint.stats.batches_pending = 1;
        let shards = [ShardState {
            lagging: Vec::new(),
            awaits_first_success: false,
            endpoints: vec![endpoint],
        }];
        let counts =
            [1_000, 65_000, 600_000].map(|now_ms| blocked_entries(&shards, false, now_ms).len());
        assert_eq!(counts, [1, 1, 0]);
    }

    #[test]
    fn a_receiver_that_works_or_has_only_just_failed_is_waited_for() {
        let endpoint = |status: u16, since_ms, is_drained| QueueState {
            identity: status.to_string(),
            is_drained,
            response: Some(LastAnswer {
                status,
                text: "".into(),
                since_ms,
                at_ms: since_ms,
            }),
            ..QueueState::default()
        };
        for (other, is_futile) in [
            (endpoint(204, 0, true), true),
            (endpoint(503, 0, false), true),
            (endpoint(204, 0, false), false),
            (endpoint(429, 0, false), false),
            (endpoint(503, 4_000, false), false),
        ] {
            let queues = [endpoint(0, 0, false), other];
            assert_eq!(is_backlog_unsendable(&queues, 5_000), is_futile);
        }
    }

    #[test]
    fn a_reload_of_either_node_hides_no_endpoint_with_a_backlog() {
        let [old, new] = ["old", "new"].map(|name| {
            let text = format!("remote_write: [{{name: {name}, url: 'http://127.0.0.1/'}}]");
            let config = ringscrape_config::Config::parse("/r.yml".as_ref(), &text, &|_| None);
            config.unwrap().endpoints()
        });
        let mut reloaded = new.clone();
        Destination::assign_identities(&Destination::of_all(&old), &mut reloaded);
        for (unacknowledged, remote, local, expected) in [
            ("old", &reloaded[..], &new, "new"),
            ("new", &[], &reloaded, "old"),
        ] {
            let mut entries = vec![unacknowledged.to_owned()];
            let [remote, local] = [remote, local].map(Destination::of_all);
            add_local_identities([&mut entries].into_iter(), &remote, &local);
            assert!(entries.iter().any(|entry| entry == expected), "{entries:?}");
        }
    }
}
