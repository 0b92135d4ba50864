//! The key by which a target's owner is chosen: its ring position, zone and replica number.
//!
//! Each replica has its own ring position, so a join or leave moves few of them.

use crate::key::TargetKey;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

pub use ringscrape_base::key::REPLICAS_MAX;

/// The distance between a target's consecutive replicas on the ring. It is 2^64 divided by the
/// golden ratio, which keeps any small number of replicas far apart.
const REPLICA_DISTANCE: u64 = 0x9e37_79b9_7f4a_7c15;

/// Which zone a node or a target is in.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct ZoneId(pub u64);

impl ZoneId {
    /// The zone of nodes and targets that have none.
    pub const NONE: Self = Self(0);

    /// XXH3-64, seed 0, of the name; [`Self::NONE`] for an empty one.
    pub fn new(name: &str) -> Self {
        match name {
            "" => Self::NONE,
            name => Self(xxh3_64(name.as_bytes())),
        }
    }
}

/// One of the copies of a target that different nodes scrape.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Replica {
    /// The replica's number, starting at 0.
    pub index: u8,
    /// The job's replication factor.
    pub count: u8,
}

/// The key that decides which node scrapes a target, or one replica of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct PlacementKey {
    /// Position on the ring.
    pub key: TargetKey,
    /// The zone that the target prefers.
    pub zone: ZoneId,
    /// The replica that is placed.
    pub replica: Replica,
}

impl Replica {
    /// The single replica of a target without replication.
    pub const ONLY: Self = Self { index: 0, count: 1 };

    /// All replicas for a replication factor, which is clamped to 1 to [`REPLICAS_MAX`].
    pub fn of(count: u8) -> impl Iterator<Item = Self> + Clone {
        let count = count.clamp(1, REPLICAS_MAX);
        (0..count).map(move |index| Self { index, count })
    }
}

impl Default for Replica {
    fn default() -> Self {
        Self::ONLY
    }
}

impl PlacementKey {
    /// Builds the key of one replica. `place` is the target's base position on the ring, which all
    /// its replicas share.
    pub fn new(place: TargetKey, zone: ZoneId, replica: Replica) -> Self {
        Self {
            key: replica_position(place, replica.index),
            zone,
            replica,
        }
    }

    /// The key of a target without zone and replication.
    pub fn plain(place: TargetKey) -> Self {
        Self::new(place, ZoneId::NONE, Replica::ONLY)
    }

    /// The target's base position on the ring, from which the positions of all its replicas are
    /// derived.
    pub fn place(&self) -> TargetKey {
        let back = REPLICA_DISTANCE.wrapping_mul(self.replica.index.into());
        TargetKey(self.key.0.wrapping_sub(back))
    }

    /// Another replica of the same target.
    pub(crate) fn sibling(&self, index: u8) -> Self {
        let replica = Replica {
            index,
            ..self.replica
        };
        Self::new(self.place(), self.zone, replica)
    }

    /// The keys of the target's other replicas; empty without replication.
    pub(crate) fn siblings(self) -> impl Iterator<Item = Self> {
        let all = 0..self.replica.count.min(REPLICAS_MAX);
        all.filter(move |index| *index != self.replica.index)
            .map(move |index| self.sibling(index))
    }
}

/// The ring position of replica `index` of the target whose base position is `place`.
pub(crate) fn replica_position(place: TargetKey, index: u8) -> TargetKey {
    TargetKey(
        place
            .0
            .wrapping_add(REPLICA_DISTANCE.wrapping_mul(index.into())),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If this fails, an upgrade would move replicas between nodes.
    #[test]
    fn positions_never_change() {
        let place = TargetKey(u64::MAX);
        let keys: Vec<u64> = Replica::of(3)
            .map(|replica| PlacementKey::new(place, ZoneId::NONE, replica).key.0)
            .collect();
        assert_eq!(
            keys,
            [u64::MAX, 0x9e37_79b9_7f4a_7c14, 0x3c6e_f372_fe94_f829]
        );
    }

    #[test]
    fn replicas_know_each_other() {
        for replica in Replica::of(REPLICAS_MAX) {
            let placement = PlacementKey::new(TargetKey(77), ZoneId(3), replica);
            assert_eq!(placement.place(), TargetKey(77));
            let others: Vec<PlacementKey> = placement.siblings().collect();
            assert_eq!(others.len(), usize::from(REPLICAS_MAX) - 1);
            for other in others {
                assert_ne!(other.key, placement.key);
                assert_eq!(other.sibling(replica.index), placement);
            }
        }
        assert_eq!(PlacementKey::plain(TargetKey(5)).siblings().count(), 0);
    }
}
