//! Decides from the peers' responses what becomes of a handed-over target that this node's
//! discovery has not found: either it no longer exists, or this node's discovery is late.

use serde::{Deserialize, Serialize};

/// The time before the peers are first asked, and between two requests. A handover can arrive
/// early, by at most the time between agreeing on a change and its taking effect.
pub const ASK_INTERVAL_MS: u64 = 4_000;
/// The time that peers get to learn of a change of target owners, before they are asked who owns a
/// target.
pub const PROPAGATION_MS: u64 = 150;
pub const PEERS_MAX: usize = 6;
/// The longest time that an unclaimed target is kept. By then receivers treat its series as ended,
/// even without staleness markers.
pub const RETENTION_MS_MAX: u64 = 600_000;
/// How long a target is kept while no peer can tell whether it exists.
const UNDECIDED_MS_MAX: u64 = 20_000;

/// What a node knows of a target's owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Owner {
    Node(String),
    /// The node's discovery has not found the target.
    NotFound,
    /// The node cannot tell, for example because it has other settings for the job than the
    /// cluster has agreed on.
    Undecided,
}

/// The state of a *borrowed* target: this node's discovery has not found it, so the node scrapes it
/// with the labels from its previous owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BorrowState {
    /// This node scrapes the target, or is going to.
    Assigned,
    /// The target has moved on to another node, or this node does not know yet that it will own it.
    Idle,
}

/// What to do with a handed-over target that this node's discovery had not found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict<'a> {
    /// The named node has discovered the target and owns it. It may be the node that asked.
    OwnedBy(&'a str),
    /// The peers have discovered the target, but its owner has not yet. Ask again later.
    Exists,
    /// It is too early to tell. Ask again later.
    TooEarly,
    /// No owner has discovered the target in time.
    Dropped,
    /// The target no longer exists, so its series need staleness markers.
    Ended,
    /// The borrowed target is no longer needed. If it is still assigned and has not been found, its
    /// series end as those of any removed target.
    GiveBack,
}

/// How long ago a target was handed over, and how long ago a peer last confirmed that it exists.
#[derive(Debug, Clone, Copy)]
pub struct Ages {
    pub arrived_ms: u64,
    pub confirmed_ms: u64,
}

/// Decides on a target that was handed over to the node `me`. A peer that did not respond is
/// `None`.
pub fn decide<'a>(
    node: (&str, &'a Owner),
    borrow_state: Option<BorrowState>,
    of_peers: &[Option<&'a Owner>],
    mut ages: Ages,
) -> Verdict<'a> {
    let Some(borrow_state) = borrow_state else {
        return decide_unborrowed(node, of_peers, ages);
    };
    if matches!(node.1, Owner::Node(_))
        || borrow_state == BorrowState::Idle && ages.arrived_ms >= ASK_INTERVAL_MS
    {
        return Verdict::GiveBack;
    }
    // A borrowed target is scraped for as long as it exists, so it must not time out.
    ages.arrived_ms = ages.arrived_ms.min(RETENTION_MS_MAX);
    match decide_unborrowed(node, of_peers, ages) {
        Verdict::OwnedBy(_) => Verdict::Exists,
        Verdict::Ended => Verdict::GiveBack,
        other => other,
    }
}

fn decide_unborrowed<'a>(
    (me, own): (&str, &'a Owner),
    of_peers: &[Option<&'a Owner>],
    ages: Ages,
) -> Verdict<'a> {
    if let Owner::Node(owner) = own {
        return Verdict::OwnedBy(owner);
    }
    let responses = || of_peers.iter().flatten().copied();
    let is_undecided = !of_peers.is_empty() && responses().all(|owner| *owner == Owner::Undecided);
    match agreed_owner(responses()) {
        Some(Owner::Node(owner)) if owner != me => Verdict::OwnedBy(owner),
        _ if ages.arrived_ms > RETENTION_MS_MAX => Verdict::Dropped,
        Some(_) => Verdict::Exists,
        None if ages.arrived_ms < ASK_INTERVAL_MS => Verdict::TooEarly,
        None if is_undecided && ages.confirmed_ms < UNDECIDED_MS_MAX => Verdict::TooEarly,
        None => Verdict::Ended,
    }
}

/// The time until the peers are asked again about targets that were handed over this long ago.
pub fn pause_ms(age_ms: u64) -> u64 {
    match age_ms < ASK_INTERVAL_MS {
        true => ASK_INTERVAL_MS - age_ms,
        false => ASK_INTERVAL_MS,
    }
}

/// Combines the peers' responses about a target's owner. Returns `None` unless at least half of the
/// peers that can tell have discovered the target. Returns `Undecided` if they name different
/// owners, which happens briefly while a change spreads.
fn agreed_owner<'a>(responses: impl Iterator<Item = &'a Owner>) -> Option<&'a Owner> {
    let (unknown, found): (Vec<_>, Vec<_>) = responses
        .filter(|response| **response != Owner::Undecided)
        .partition(|response| **response == Owner::NotFound);
    let first = *found.first().filter(|_| found.len() >= unknown.len())?;
    let is_agreed = found.iter().all(|response| *response == first);
    Some(if is_agreed { first } else { &Owner::Undecided })
}

#[cfg(test)]
mod tests {
    use super::*;
    use Owner::*;

    #[test]
    fn a_borrowed_target_is_kept_while_it_is_needed_and_exists() {
        let [me, other] = ["me", "other"].map(|name| Node(name.to_owned()));
        for (own, borrow_state, peer, arrived_ms, expected) in [
            (
                &NotFound,
                BorrowState::Assigned,
                &me,
                2 * RETENTION_MS_MAX,
                Verdict::Exists,
            ),
            (
                &NotFound,
                BorrowState::Assigned,
                &other,
                ASK_INTERVAL_MS,
                Verdict::Exists,
            ),
            (
                &NotFound,
                BorrowState::Idle,
                &other,
                PROPAGATION_MS,
                Verdict::Exists,
            ),
            (
                &NotFound,
                BorrowState::Idle,
                &other,
                ASK_INTERVAL_MS,
                Verdict::GiveBack,
            ),
            (
                &NotFound,
                BorrowState::Assigned,
                &NotFound,
                ASK_INTERVAL_MS,
                Verdict::GiveBack,
            ),
            (
                &me,
                BorrowState::Assigned,
                &me,
                PROPAGATION_MS,
                Verdict::GiveBack,
            ),
        ] {
            let ages = Ages {
                arrived_ms,
                confirmed_ms: 0,
            };
            let verdict = decide(("me", own), Some(borrow_state), &[Some(peer)], ages);
            assert_eq!(
                verdict, expected,
                "{own:?} {borrow_state:?} {peer:?} {arrived_ms}"
            );
        }
    }

    #[test]
    fn a_target_exists_if_half_of_the_peers_that_can_tell_have_found_it() {
        let [a, b] = ["a", "b"].map(|name| move || Node(name.to_owned()));
        for (responses, expected) in [
            (vec![], None),
            (vec![Undecided], None),
            (vec![a(), NotFound, NotFound], None),
            (vec![a(), NotFound, Undecided, Undecided], Some(a())),
            (vec![a(), b()], Some(Undecided)),
        ] {
            assert_eq!(
                agreed_owner(responses.iter()),
                expected.as_ref(),
                "{responses:?}"
            );
        }
    }
}
