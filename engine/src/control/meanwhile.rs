//! Answers probes, pages and other nodes' questions in the middle of work that no other event may
//! interrupt, such as reassigning a million targets.

use super::clustering::Clustering;
use super::{Control, Event};
use ringscrape_api::Query;
use std::pin::pin;

/// With this many events postponed, the messages of the gossip thread stay in their channel.
const POSTPONED_MAX: usize = 16;

impl Event {
    /// Whether it changes nothing, and may see a change that has reached the shards only in part.
    fn only_reads(&self) -> bool {
        match self {
            Self::Query(
                Query::Marks(..)
                | Query::Lacking { .. }
                | Query::Drain { .. }
                | Query::Forget { .. }
                | Query::Reload(_),
            ) => false,
            Self::Query(_) | Self::MoreQuery(_) => true,
            Self::Cluster(event) => event.only_reads(),
            _ => false,
        }
    }
}

impl Control {
    /// Answers questions until `end` completes. Those that do more than read are postponed.
    pub(super) async fn answer_until(&mut self, end: impl Future<Output = ()>) {
        let mut end = pin!(end);
        loop {
            let has_room = self.postponed.len() < POSTPONED_MAX;
            let event = tokio::select! {
                () = &mut end => return,
                Some(query) = self.asked.recv() => Event::Query(query),
                Some(query) = self.asked_more.recv() => Event::MoreQuery(query),
                event = Clustering::next_message(&mut self.clustering), if has_room => {
                    Event::Cluster(event)
                }
            };
            match event {
                event if !event.only_reads() => self.postponed.push_back(event),
                Event::Query(query) => self.answer(query).await,
                Event::MoreQuery(query) => self.answer_more(query).await,
                Event::Cluster(event) => {
                    if let Some(clustering) = &mut self.clustering {
                        let node = (&self.shards, &self.jobs);
                        let done = clustering.handle(event, node, &self.discovery, &self.queries);
                        // Ignore the error: a question causes none.
                        let _ = done.await;
                    }
                }
                _ => {}
            }
        }
    }
}
