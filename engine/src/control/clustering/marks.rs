//! Takes a new owner's questions, and answers where this node's logs end and whether they are sent
//! up to there (see `predecessors`).

use crate::api::cluster::peers::Mark;
use crate::control::shards::{Shards, reply_with};
use rand::RngExt;
use ringscrape_shard::mailbox::ToShard;
use ringscrape_wal::scrape::Position;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::oneshot;

/// The marks that new owners still wait for.
#[derive(Debug, Clone, Default)]
pub(in crate::control) struct OpenMarks(Arc<Mutex<BTreeSet<u64>>>);

impl OpenMarks {
    fn lock(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn are_none(&self) -> bool {
        self.lock().is_empty()
    }

    /// Opens a mark at the present end of the logs.
    pub(in crate::control) async fn mark(&self, shards: &Shards, answer: oneshot::Sender<Mark>) {
        let open = self.clone();
        reply_with(shards.ask(ToShard::LogEnd).await, answer, move |ends| {
            let id = rand::rng().random();
            open.lock().insert(id);
            let ends = ends.iter().map(|end| (end.segment, end.offset)).collect();
            Mark { id, ends }
        });
    }

    /// Says which endpoints lack something from before each of these marks.
    pub(in crate::control) async fn lacking(
        &self,
        shards: &Shards,
        marks: Vec<Mark>,
        answer: oneshot::Sender<Vec<Vec<String>>>,
    ) {
        let count = shards.len();
        let place = |mark: &Mark, shard: usize| match mark.ends.get(shard) {
            Some((segment, offset)) if mark.ends.len() == count => Position {
                segment: *segment,
                offset: *offset,
            },
            // A log of an earlier shard count is sent before anything else.
            _ => Position::default(),
        };
        let of_shard = |shard| marks.iter().map(|mark| place(mark, shard)).collect();
        let ends: Arc<[Vec<Position>]> = (0..count).map(of_shard).collect();
        let asked = shards
            .ask(|answer| ToShard::Lacking(ends.clone(), answer))
            .await;
        let open = self.clone();
        reply_with(asked, answer, move |answers| {
            let mut lacking = vec![BTreeSet::new(); marks.len()];
            for of_shard in answers {
                for (all, some) in lacking.iter_mut().zip(of_shard) {
                    all.extend(some);
                }
            }
            for (mark, lacking) in marks.iter().zip(&lacking) {
                if lacking.is_empty() {
                    open.lock().remove(&mark.id);
                }
            }
            lacking.into_iter().map(Vec::from_iter).collect()
        });
    }
}
