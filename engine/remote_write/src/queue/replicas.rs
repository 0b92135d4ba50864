//! Keeps the samples of different replicas in different requests.
//!
//! The HA tracker of Cortex and Mimir reads `cluster` and `__replica__` from a request's first
//! series, and stores or discards the whole request by them.
//!
//! Source: Cortex pkg/distributor/distributor.go, `Push`.

use super::batch::Payload;
use crate::compress::request::Compressor;
use crate::encode::replica::Replica;
use ahash::AHashMap;

/// Splits a payload so that each part has one HA replica. `replicas` maps target keys to their
/// replica, and omits targets without one.
pub(crate) fn split_by_replica(
    payload: Payload,
    replicas: &AHashMap<u64, Replica>,
    compressor: &mut Compressor,
) -> Vec<Payload> {
    if replicas.is_empty() {
        return vec![payload];
    }
    let of_target = |target| replicas.get(&target).copied().unwrap_or(Replica::None);
    let mut kinds = Vec::from_iter(payload.slices.iter().map(|slice| of_target(slice.target)));
    kinds.sort_unstable();
    kinds.dedup();
    match kinds[..] {
        [Replica::Several] => split_series_by_replica(payload, compressor),
        [] | [_] => vec![payload],
        _ => {
            let middle = kinds[kinds.len() / 2];
            let halves = payload.split_slices(compressor, |slice| of_target(slice.target) < middle);
            let halves = halves.into_iter().flatten();
            Vec::from_iter(halves.flat_map(|half| split_by_replica(half, replicas, compressor)))
        }
    }
}

fn split_series_by_replica(payload: Payload, compressor: &mut Compressor) -> Vec<Payload> {
    let mut kinds = Vec::new();
    payload.for_each_labels(|labels| kinds.push(Replica::of_series(labels)));
    kinds.sort_unstable();
    kinds.dedup();
    if kinds.len() < 2 {
        return vec![payload];
    }
    let middle = kinds[kinds.len() / 2];
    let halves = payload.split(compressor, |_, labels| Replica::of_series(labels) < middle);
    let halves = halves.into_iter().flatten();
    Vec::from_iter(halves.flat_map(|half| split_series_by_replica(half, compressor)))
}
