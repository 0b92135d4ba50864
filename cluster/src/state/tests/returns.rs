//! Tests that a restarted node does not hold its own deafness against its peers.

use super::network::desired;
use super::{CLUSTER, own};
use crate::fixtures::{START_MS, member, stage};
use crate::member::Member;
use crate::now::Now;
use crate::state::{Delta, Event, State};
use std::sync::Arc;

#[test]
fn a_request_that_was_lost_before_the_node_gossiped_kills_nobody() {
    let now = |ms: u64| Now {
        unix_ms: START_MS + ms as i64,
        monotonic_ms: 1 + ms,
    };
    let mut state = State::new(own("me"), now(0));
    let peers = ["a", "b", "c"];
    let mut delta = Delta::nothing(Some(CLUSTER));
    delta
        .members
        .extend(peers.map(|name| Arc::new(member(name, stage(0, true)))));
    delta.members.push(Arc::new(Member {
        gossip_address: own("me").gossip_address,
        ..member("me", stage(0, true))
    }));
    state.merge(delta, now(0));
    for name in peers {
        state.contact(name, 1, 0, &[], now(0));
    }
    // The node waits for its discovery, and one of its requests is lost.
    let (unanswered, _) = state.to_exchange_with(now(100)).remove(0);
    for ms in (500..=6_000).step_by(500) {
        for name in peers.into_iter().filter(|name| **name != *unanswered) {
            state.contact(name, 1, 0, &[], now(ms));
        }
        state.tick(now(ms));
    }
    assert!(!state.may_gossip());
    state.set_desired(desired(1, 7), now(6_000));
    assert!(state.may_gossip());
    let events = state.take_events();
    let is_accusation = |event: &Event| matches!(event, Event::Accused { .. });
    assert!(!events.iter().any(is_accusation), "{events:?}");
}
