//! Tracks the shards' backlogs and tells each shard its share of the limit on requests in flight.

use super::{PosterReply, tell};
use crate::post::permits::deal;
use tokio::sync::mpsc;

/// Divides the limit on requests in flight among the shards.
pub(super) struct Dealer {
    backlogs: Vec<u64>,
    allowances: Vec<u32>,
    bound: u32,
}

impl Dealer {
    pub(super) fn new(shards: usize) -> Self {
        Self {
            backlogs: vec![0; shards],
            allowances: vec![1; shards],
            bound: 0,
        }
    }

    /// Records the number of samples waiting in a shard's queue.
    pub(super) fn backlog(&mut self, shard: usize, samples: u64) {
        if let Some(backlog) = self.backlogs.get_mut(shard) {
            *backlog = samples;
        }
    }

    /// The limit on requests in flight that was most recently divided among the shards.
    pub(super) fn bound(&self) -> u32 {
        self.bound
    }

    /// Divides `bound`, the limit on requests in flight, among the shards. Notifies a shard if its
    /// share or the limit has changed.
    pub(super) fn deal(&mut self, bound: u32, shards: &[mpsc::UnboundedSender<PosterReply>]) {
        let changed = self.bound != bound;
        self.bound = bound;
        for (shard, requests) in deal(bound, &self.backlogs).into_iter().enumerate() {
            if changed || self.allowances[shard] != requests {
                self.allowances[shard] = requests;
                tell(shards, shard, PosterReply::Allowance { requests, bound });
            }
        }
    }

    /// Halves the recorded backlogs, so that the backlog of an idle shard decays to zero.
    pub(super) fn forget_half(&mut self) {
        for backlog in &mut self.backlogs {
            *backlog /= 2;
        }
    }
}
