//! Tells which receivers are down or behind, here or on another node.

use crate::effects::ShardState;
use crate::protocol::split_lacking;
use ringscrape_config::Destination;
use ringscrape_remote_write::LastAnswer;
use ringscrape_remote_write::internal::QueueState;
use std::collections::{BTreeMap, BTreeSet};

/// A receiver that has failed for this long counts as down.
const DOWN_AFTER_MS: i64 = 2_000;
/// An older response says nothing: its queue may have paused until a fence opens. A shorter time
/// would not outlast a `Retry-After` of a minute.
const OUTDATED_AFTER_MS: i64 = 100_000;
/// An endpoint with less lag is not behind.
pub(crate) const USUAL_LAG_MS: i64 = 10_000;
/// A target is first scraped within this time, since longer intervals would leave gaps in queries.
const FIRST_SAMPLE_MS: i64 = 5 * 60_000;

fn is_outage(answer: &LastAnswer) -> bool {
    matches!(answer.status, 0 | 401..=405 | 500..)
}

fn is_retried(answer: &LastAnswer) -> bool {
    is_outage(answer) || answer.status == 429
}

/// Whether the receiver has told the queue to try again later: in its latest response, or since
/// `since_ms` in one for some tenant.
pub(crate) fn is_put_off(queue: &QueueState, since_ms: i64) -> bool {
    let recent = queue.error.iter().filter(|one| one.at_ms > since_ms);
    (recent.chain(&queue.answer)).any(|one| matches!(one.status, 429 | 500..))
}

/// Whether an endpoint is behind, or its receiver has been down since `since_ms`.
pub(crate) fn has_trouble(shards: &[ShardState], since_ms: i64) -> bool {
    let mut errors = (shards.iter().flat_map(|one| &one.endpoints)).flat_map(|it| &it.error);
    errors.any(|one| is_retried(one) && one.at_ms > since_ms.max(one.since_ms + DOWN_AFTER_MS - 1))
        || shards.iter().any(|one| !one.behind.is_empty())
}

/// Whether an endpoint or a tenant may have taken none of the samples since `since_ms`.
pub(crate) fn has_unsent_start(shards: &[ShardState], since_ms: i64, now_ms: i64) -> bool {
    let mut parts = shards.iter().flat_map(|one| &one.endpoints);
    let is_new = now_ms < since_ms + FIRST_SAMPLE_MS;
    parts.any(|one| one.stats.samples_sent == 0 && (is_new || !one.is_drained))
        || shards.iter().any(|one| one.awaits_first_success)
}

/// The latest response on any shard, for each endpoint that has a shard with `is_chosen`.
fn latest<'a>(
    parts: impl Iterator<Item = &'a QueueState> + Clone,
    is_chosen: impl Fn(&QueueState) -> bool,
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
pub fn is_waiting_futile(parts: &[QueueState], now_ms: i64) -> bool {
    let is_down = |one: &LastAnswer| is_outage(one) && now_ms - one.since_ms >= DOWN_AFTER_MS;
    let lacking = latest(parts.iter(), |part| !part.is_drained);
    !lacking.is_empty() && lacking.values().all(|answer| answer.is_some_and(is_down))
}

/// The endpoints and tenants to which new samples cannot be sent yet, because requests fail or
/// older samples go first. Unless it `goes_by_tenant`, one tenant's failure counts for all.
pub(crate) fn behind(shards: &[ShardState], goes_by_tenant: bool, now_ms: i64) -> Vec<String> {
    let mut behind = Vec::from_iter(shards.iter().flat_map(|one| one.behind.iter().cloned()));
    // The latest response also speaks for the tenants that have had no request from this node. But
    // if all new samples are held back, only those that are behind make requests.
    let parts = shards.iter().flat_map(|one| &one.endpoints);
    let mut failing = latest(parts, |part| part.stats.batches_pending > 0);
    let is_failure = |one: &LastAnswer| is_retried(one) && one.at_ms > now_ms - OUTDATED_AFTER_MS;
    failing.retain(|_, answer| answer.is_some_and(is_failure));
    for entry in behind.iter().filter(|_| goes_by_tenant) {
        failing.remove(split_lacking(entry).0);
    }
    behind.extend(failing.into_keys().map(str::to_owned));
    behind
}

/// Translates another node's lists of endpoints with unsent samples, by adding every identity that
/// those endpoints have or had here. `theirs` are that node's endpoints, if they differ. Former
/// identities count on both sides, because a reload may come between two questions, and reaches the
/// shards later than custody.
pub(crate) fn add_own_identities<'a>(
    lists: impl Iterator<Item = &'a mut Vec<String>>,
    theirs: &[Destination],
    own: &[Destination],
) {
    let pairs = theirs.iter().zip(Destination::successors(theirs, own));
    let pairs = Vec::from_iter(pairs.filter_map(|(it, at)| Some((it, &own[at?]))));
    let former = (pairs.iter()).flat_map(|(it, own)| it.identities().map(move |name| (name, *own)));
    let present = own.iter().map(|one| (one.identity(), one));
    let of_peer = pairs.iter().map(|(it, own)| (it.identity(), *own));
    // Of equal identities, the later one counts.
    let by_identity = BTreeMap::from_iter(former.chain(present).chain(of_peer));
    // Named endpoints with one URL share that as a former identity, and must not wait together.
    let mut users = BTreeMap::<&str, usize>::new();
    (own.iter().flat_map(Destination::identities))
        .for_each(|it| *users.entry(it).or_default() += 1);
    for entries in lists {
        let mut all = BTreeSet::from_iter(entries.iter().cloned());
        for (identity, tenant) in entries.iter().map(|entry| split_lacking(entry)) {
            if let Some(one) = by_identity.get(identity) {
                let names = (one.identities()).filter(|it| *it == one.identity() || users[it] == 1);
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
            answer: Some(LastAnswer {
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
            behind: failing.clone(),
            awaits_first_success: false,
            endpoints: vec![endpoint],
        };
        assert_eq!(behind(&[shard], false, 0), failing);
    }

    #[test]
    fn a_failed_request_that_is_not_repeated_keeps_no_fence_closed() {
        let mut endpoint = QueueState {
            answer: Some(LastAnswer {
                status: 429,
                text: "".into(),
                since_ms: 0,
                at_ms: 0,
            }),
            ..QueueState::default()
        };
        endpoint.stats.batches_pending = 1;
        let shards = [ShardState {
            behind: Vec::new(),
            awaits_first_success: false,
            endpoints: vec![endpoint],
        }];
        let counts = [1_000, 65_000, 600_000].map(|now_ms| behind(&shards, false, now_ms).len());
        assert_eq!(counts, [1, 1, 0]);
    }

    #[test]
    fn a_receiver_that_works_or_has_only_just_failed_is_waited_for() {
        let endpoint = |status: u16, since_ms, is_drained| QueueState {
            identity: status.to_string(),
            is_drained,
            answer: Some(LastAnswer {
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
            let parts = [endpoint(0, 0, false), other];
            assert_eq!(is_waiting_futile(&parts, 5_000), is_futile);
        }
    }

    #[test]
    fn a_reload_of_either_node_hides_no_lacking_endpoint() {
        let [old, new] = ["old", "new"].map(|name| {
            let text = format!("remote_write: [{{name: {name}, url: 'http://127.0.0.1/'}}]");
            let config = ringscrape_config::Config::parse("/r.yml".as_ref(), &text, &|_| None);
            config.unwrap().remote_write
        });
        let mut reloaded = new.clone();
        Destination::pass_on(&Destination::of_all(&old), &mut reloaded);
        for (lacking, theirs, own, expected) in [
            ("old", &reloaded[..], &new, "new"),
            ("new", &[], &reloaded, "old"),
        ] {
            let mut entries = vec![lacking.to_owned()];
            let [theirs, own] = [theirs, own].map(Destination::of_all);
            add_own_identities([&mut entries].into_iter(), &theirs, &own);
            assert!(entries.iter().any(|it| it == expected), "{entries:?}");
        }
    }
}
