//! Queues messages for the control loop in order. A new `Timeline` (who owns which targets)
//! replaces a queued one, and a full queue drops its oldest event.

use super::mailbox::{EVENTS_WAITING_MAX, FromGossip};
use ringscrape_cluster::state::Event;
use std::collections::VecDeque;

/// Messages that are waiting for space in the control loop's mailbox.
#[derive(Debug, Default)]
pub(super) struct PendingMessages {
    messages: VecDeque<FromGossip>,
}

impl PendingMessages {
    pub(super) fn push(&mut self, message: FromGossip) {
        if matches!(message, FromGossip::Timeline(_)) {
            // A new `Timeline` (who owns which targets) replaces a queued one, unless that one
            // precedes a message that resumes stalled shards. Those shards must learn which targets
            // they have lost before they scrape again.
            let last = self.messages.iter().rposition(resumes_shards);
            let newer = last.map_or(0, |index| index + 1);
            let is_timeline = |message: &FromGossip| matches!(message, FromGossip::Timeline(_));
            if let Some(index) = self.messages.iter().skip(newer).position(is_timeline) {
                self.messages.remove(newer + index);
            }
        }
        let is_full = self.messages.len() >= EVENTS_WAITING_MAX;
        let may_drop = |message: &FromGossip| {
            matches!(message, FromGossip::Event(_)) && !resumes_shards(message)
        };
        let oldest = self.messages.iter().position(may_drop);
        if let Some(index) = oldest.filter(|_| is_full) {
            self.messages.remove(index);
        }
        self.messages.push_back(message);
    }

    pub(super) fn pop(&mut self) -> Option<FromGossip> {
        self.messages.pop_front()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }
}

fn resumes_shards(message: &FromGossip) -> bool {
    matches!(
        message,
        FromGossip::Event(Event::GoOn) | FromGossip::ResumeShard(_)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringscrape_cluster::timeline::Timeline;
    use std::sync::Arc;

    fn timeline(from_ms: i64) -> FromGossip {
        let views = vec![(from_ms, Arc::default())];
        FromGossip::Timeline(Arc::new(Timeline::new("me".into(), views)))
    }

    fn all(mut waiting: PendingMessages) -> Vec<String> {
        let name = |message| match message {
            FromGossip::Timeline(timeline) => timeline.views()[0].0.to_string(),
            FromGossip::ResumeShard(shard) => format!("shard {shard}"),
            FromGossip::Event(event) => format!("{event:?}"),
            other => format!("{other:?}"),
        };
        std::iter::from_fn(|| waiting.pop()).map(name).collect()
    }

    #[test]
    fn the_newest_timeline_replaces_those_before() {
        let mut waiting = PendingMessages::default();
        waiting.push(timeline(1));
        waiting.push(FromGossip::Event(Event::Isolated(true)));
        waiting.push(timeline(2));
        assert_eq!(all(waiting), ["Isolated(true)", "2"]);
    }

    #[test]
    fn a_timeline_before_a_resume_is_kept() {
        for (go_on, name) in [
            (FromGossip::Event(Event::GoOn), "GoOn"),
            (FromGossip::ResumeShard(3), "shard 3"),
        ] {
            let mut waiting = PendingMessages::default();
            waiting.push(timeline(1));
            waiting.push(go_on);
            waiting.push(timeline(2));
            waiting.push(timeline(3));
            assert_eq!(all(waiting), ["1", name, "3"]);
        }
    }

    #[test]
    fn a_full_queue_drops_the_oldest_event_but_no_resume() {
        let mut waiting = PendingMessages::default();
        waiting.push(FromGossip::Event(Event::GoOn));
        for number in 1..EVENTS_WAITING_MAX as u64 {
            waiting.push(FromGossip::Event(Event::IncarnationRaised(number)));
        }
        waiting.push(FromGossip::Event(Event::Isolated(true)));
        let left = all(waiting);
        assert_eq!(left.len(), EVENTS_WAITING_MAX);
        assert_eq!(left[..2], ["GoOn", "IncarnationRaised(2)"]);
    }
}
