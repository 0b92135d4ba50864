//! Tracks the shards' backlogs and tells each shard its share of the limit on requests in flight.

use super::PosterReply;
use crate::post::permits::deal;
use tokio::sync::mpsc;

/// How often the shares are recomputed while the limit stays the same.
const DEAL_INTERVAL_US: u64 = 1_000_000;

/// Divides the limit on requests in flight among the shards.
#[derive(Debug)]
pub(super) struct Dealer {
    shards: Vec<mpsc::UnboundedSender<PosterReply>>,
    backlogs: Vec<u64>,
    allowances: Vec<u32>,
    /// The limit that was most recently divided.
    bound: u32,
    due_us: u64,
}

impl Dealer {
    /// Tells the shards their equal shares of `bound`.
    pub(super) fn new(bound: u32, shards: Vec<mpsc::UnboundedSender<PosterReply>>) -> Self {
        let mut dealer = Self {
            backlogs: vec![0; shards.len()],
            allowances: vec![1; shards.len()],
            shards,
            bound: 0,
            due_us: 0,
        };
        dealer.deal(bound);
        dealer
    }

    /// Records the number of samples waiting in a shard's queue.
    pub(super) fn backlog(&mut self, shard: usize, samples: u64) {
        if let Some(backlog) = self.backlogs.get_mut(shard) {
            *backlog = samples;
        }
    }

    /// Divides `bound` again if it has changed, or if that is due.
    pub(super) fn update(&mut self, bound: u32, now_us: u64) {
        let is_due = now_us >= self.due_us;
        if is_due || bound != self.bound {
            self.deal(bound);
        }
        if is_due {
            self.due_us = now_us + DEAL_INTERVAL_US;
            // The backlog of an idle shard decays to zero.
            self.backlogs.iter_mut().for_each(|backlog| *backlog /= 2);
        }
    }

    /// Notifies each shard whose share has changed, or all if the limit has.
    fn deal(&mut self, bound: u32) {
        let changed = std::mem::replace(&mut self.bound, bound) != bound;
        for (shard, requests) in deal(bound, &self.backlogs).into_iter().enumerate() {
            if changed || self.allowances[shard] != requests {
                self.allowances[shard] = requests;
                // Ignore the error: a shard that has stopped needs no share.
                let _ = self.shards[shard].send(PosterReply::Allowance { requests, bound });
            }
        }
    }
}
