//! Divides the connections that the process may keep open among its shards, in proportion to their
//! numbers of targets.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Computes one shard's share of the limit on open connections.
pub(crate) struct ConnectionShare {
    connections_max: usize,
    all_targets: Arc<AtomicUsize>,
    own_targets: usize,
}

impl ConnectionShare {
    /// `connections_max` is the limit for all shards that count their targets in `all_targets`.
    pub(crate) fn new(connections_max: usize, all_targets: Arc<AtomicUsize>) -> Self {
        Self {
            connections_max,
            all_targets,
            own_targets: 0,
        }
    }

    /// Records that this shard has `targets` targets, and returns how many connections it may keep
    /// open.
    pub(crate) fn share_for(&mut self, targets: usize) -> usize {
        let before = std::mem::replace(&mut self.own_targets, targets);
        if before != targets {
            self.all_targets
                .fetch_add(targets.wrapping_sub(before), Relaxed);
        }
        let all = self.all_targets.load(Relaxed).max(1);
        (self.connections_max.saturating_mul(targets) / all).max(1)
    }
}

impl Drop for ConnectionShare {
    fn drop(&mut self) {
        self.share_for(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_target_has_a_connection_while_all_fit_however_uneven_the_shards_are() {
        let all = Arc::<AtomicUsize>::default();
        let [mut large, mut small] = [(); 2].map(|()| ConnectionShare::new(100, all.clone()));
        small.share_for(3);
        assert_eq!((large.share_for(97), small.share_for(3)), (97, 3));
        small.share_for(50);
        assert_eq!((large.share_for(150), small.share_for(50)), (75, 25));
        drop(small);
        assert_eq!(large.share_for(120), 100);
    }
}
