//! Tests that a node does not get stuck where the table would reject its entry.

use super::network::desired;
use super::{CLUSTER, own};
use crate::fixtures::{START_MS, member, stage};
use crate::limits::MEMBERS_MAX;
use crate::member::Member;
use crate::now::Now;
use crate::state::table::RETENTION_MS;
use crate::state::{Delta, DesiredState, State};
use std::sync::Arc;

/// A node that never hears from its peers, and its clock.
struct Lone(State, Now);

impl Lone {
    /// A node that wants to scrape, and has been told of these members.
    fn among(members: impl Iterator<Item = Member>) -> Self {
        let now = Now {
            unix_ms: START_MS,
            monotonic_ms: 1,
        };
        let mut state = State::new(own("me"), now);
        state.set_forget_after_ms(0);
        let mut delta = Delta::nothing(Some(CLUSTER));
        delta.members.extend(members.map(Arc::new));
        state.merge(delta, now);
        let mut lone = Self(state, now);
        lone.desire(true);
        lone
    }

    fn desire(&mut self, is_active: bool) {
        let desired = DesiredState {
            is_active,
            ..desired(1, 7)
        };
        self.0.set_desired(desired, self.1);
    }

    /// Lets time pass, with a tick after each `step_ms`.
    fn run(&mut self, for_ms: i64, step_ms: i64) {
        for _ in 0..for_ms / step_ms {
            self.1.unix_ms += step_ms;
            self.1.monotonic_ms += step_ms as u64;
            self.0.tick(self.1);
        }
    }

    fn entry(&self) -> Option<&Member> {
        self.0.table.member("me").map(|member| &**member)
    }

    fn is_scraping(&self) -> bool {
        self.0.is_member_scraping(self.1)
    }
}

#[test]
fn a_join_that_stayed_unagreed_for_an_hour_can_be_withdrawn_and_made_again() {
    let silent = ["a", "b", "c"].map(|name| member(name, stage(0, true)));
    let mut lone = Lone::among(silent.into_iter());
    lone.run(RETENTION_MS + 60_000, 1_000);
    assert!(!lone.entry().unwrap().next.as_ref().unwrap().is_agreed);
    lone.desire(false);
    lone.run(60_000, 1_000);
    assert_eq!(lone.entry().unwrap().next, None);
    lone.desire(true);
    let proposed = lone.entry().unwrap().next.as_ref().unwrap();
    assert!(proposed.stage.is_active && proposed.stage.from_ms > lone.1.unix_ms);
}

#[test]
fn a_drained_node_that_was_paused_for_an_hour_renews_its_entry() {
    let mut lone = Lone::among(std::iter::empty());
    assert!(lone.is_scraping());
    lone.desire(false);
    lone.run(RETENTION_MS, RETENTION_MS);
    let entry = lone.entry().unwrap();
    assert_eq!((entry.now.from_ms, &entry.next), (lone.1.unix_ms, &None));
    assert!(!lone.is_scraping());
}

#[test]
fn a_node_joins_once_a_full_table_has_room() {
    let expiring = |index| member(&format!("n{index}"), stage(5_000 - RETENTION_MS, false));
    let mut lone = Lone::among((0..MEMBERS_MAX).map(expiring));
    assert!(lone.entry().is_none() && !lone.0.may_gossip());
    lone.run(15_000, 1_000);
    assert!(lone.is_scraping());
}
