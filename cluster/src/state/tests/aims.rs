//! Tests that only proposals change a member's "aim" (its latest proposed state), and that the
//! gossiped bitmap that confirms the aims can be told from the one that confirms a membership
//! table.

use super::{CLUSTER, own};
use crate::fixtures::{self, START_MS, stage};
use crate::member::{Member, Planned, Stage};
use crate::now::Now;
use crate::state::State;
use crate::state::messages::Delta;
use crate::state::table::Table;
use std::sync::Arc;

fn member(name: &str, version: u64, now: Stage, next: Option<(Stage, bool)>) -> Arc<Member> {
    let next = next.map(|(stage, is_agreed)| Planned {
        stage,
        is_agreed,
        proposed_ms: START_MS,
    });
    Arc::new(Member {
        version,
        next,
        ..fixtures::member(name, now)
    })
}

#[test]
fn only_a_proposal_changes_what_members_aim_at() {
    let mut table = Table::default();
    let mut aims = |member| {
        table.put(member, START_MS);
        table.proposals_digest()
    };
    let idle = || stage(0, false);
    let nothing = aims(member("a", 0, idle(), None));
    assert_eq!(
        nothing,
        Table::default().proposals_digest(),
        "it has not asked yet"
    );
    let asked = aims(member("a", 1, idle(), Some((stage(9, true), false))));
    assert_ne!(asked, nothing);
    assert_eq!(aims(member("b", 0, idle(), None)), asked, "another came");
    let agreed = aims(member("a", 2, idle(), Some((stage(9, true), true))));
    assert_eq!(agreed, asked);
    assert_eq!(aims(member("a", 3, stage(9, true), None)), asked, "folded");
    let later = aims(member("a", 4, idle(), Some((stage(19, true), false))));
    assert_ne!(later, asked);
    assert_eq!(aims(member("a", 5, idle(), None)), nothing, "given up");
}

/// A node that has joined a cluster of `count` members, and the size in bytes of the bitmap that
/// shows which members have confirmed its membership table.
fn node_among(count: usize) -> (State, usize) {
    let now = |ms: u64| Now {
        unix_ms: START_MS + ms as i64,
        monotonic_ms: 1_000 + ms,
    };
    let mut state = State::new(own("me"), now(0));
    let name = |n| format!("n{n:03}");
    let members = (0..count).map(|n| member(&name(n), 1, stage(0, n % 2 == 0), None));
    let mut delta = Delta::nothing(Some(CLUSTER));
    delta.members = members.collect();
    state.merge(delta, now(0));
    for ms in (100..1_000).step_by(100) {
        state.tick(now(ms));
    }
    (state, (count + 1).div_ceil(8))
}

/// Older releases know only the bitmap that confirms the membership table, and recognise it by its
/// length.
#[test]
fn bits_of_the_two_kinds_have_different_lengths() {
    for count in [40, 64, 129, 1_000] {
        let (state, bytes) = node_among(count);
        assert_eq!(state.followers().len(), 8 + 2 * bytes, "of {count}");
    }
    let (state, bytes) = node_among(5);
    let count = state.followers().len();
    assert_eq!(count, bytes, "a small cluster has one kind");
}
