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

/// Splits a payload so that each part has one replica. `replicas` has those of the targets that
/// have any.
pub(crate) fn separate(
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
        [Replica::Several] => separate_series(payload, compressor),
        [] | [_] => vec![payload],
        _ => {
            let middle = kinds[kinds.len() / 2];
            let halves = payload.split_slices(compressor, |one| of_target(one.target) < middle);
            let halves = halves.into_iter().flatten();
            Vec::from_iter(halves.flat_map(|half| separate(half, replicas, compressor)))
        }
    }
}

fn separate_series(payload: Payload, compressor: &mut Compressor) -> Vec<Payload> {
    let mut kinds = Vec::new();
    payload.each_labels(|labels| kinds.push(Replica::of_series(labels)));
    kinds.sort_unstable();
    kinds.dedup();
    if kinds.len() < 2 {
        return vec![payload];
    }
    let middle = kinds[kinds.len() / 2];
    let halves = payload.split(compressor, |_, labels| Replica::of_series(labels) < middle);
    let halves = halves.into_iter().flatten();
    Vec::from_iter(halves.flat_map(|half| separate_series(half, compressor)))
}
