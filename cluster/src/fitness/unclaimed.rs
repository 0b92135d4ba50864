//! Decides from the peers' answers what becomes of a handed-over target that this node's discovery
//! has not found: either it no longer exists, or this node's discovery is late.

use serde::{Deserialize, Serialize};

/// The time before the peers are first asked, and between two questions. A handover can arrive
/// early, by at most the time between agreeing on a change and its taking effect.
pub const PAUSE_MS: u64 = 4_000;
/// The time that peers get to learn of a change of owners before they are asked.
pub const SPREAD_MS: u64 = 150;
pub const PEERS_MAX: usize = 6;
/// After this long, receivers treat a series as ended without a marker.
pub const KEPT_MS_MAX: u64 = 600_000;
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

/// The state of a target that this node has borrowed from its previous owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loan {
    /// This node scrapes it, or is going to.
    Assigned,
    /// It has moved on, or this node does not know yet that it comes.
    Idle,
}

/// What to do with the last scrape of a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict<'a> {
    /// This node, which may be the one that asks, has found the target and owns it.
    GoesTo(&'a str),
    /// The peers have found the target, but no owner has yet. Ask again later.
    Exists,
    /// It is too early to tell. Ask again later.
    Open,
    /// No owner has turned up in time.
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

/// Decides on a target that was handed over to the node `me`. A peer that did not answer is `None`.
pub fn decide<'a>(
    node: (&str, &'a Owner),
    loan: Option<Loan>,
    of_peers: &[Option<&'a Owner>],
    mut ages: Ages,
) -> Verdict<'a> {
    let Some(loan) = loan else {
        return decide_unborrowed(node, of_peers, ages);
    };
    if matches!(node.1, Owner::Node(_)) || loan == Loan::Idle && ages.arrived_ms >= PAUSE_MS {
        return Verdict::GiveBack;
    }
    // It is scraped for as long as it exists.
    ages.arrived_ms = ages.arrived_ms.min(KEPT_MS_MAX);
    match decide_unborrowed(node, of_peers, ages) {
        Verdict::GoesTo(_) => Verdict::Exists,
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
        return Verdict::GoesTo(owner);
    }
    let answers = || of_peers.iter().flatten().copied();
    let is_undecided = !of_peers.is_empty() && answers().all(|one| *one == Owner::Undecided);
    match elect(answers()) {
        Some(Owner::Node(owner)) if owner != me => Verdict::GoesTo(owner),
        _ if ages.arrived_ms > KEPT_MS_MAX => Verdict::Dropped,
        Some(_) => Verdict::Exists,
        None if ages.arrived_ms < PAUSE_MS => Verdict::Open,
        None if is_undecided && ages.confirmed_ms < UNDECIDED_MS_MAX => Verdict::Open,
        None => Verdict::Ended,
    }
}

/// The time until the peers are asked again about targets that were handed over this long ago.
pub fn pause_ms(age_ms: u64) -> u64 {
    match age_ms < PAUSE_MS {
        true => PAUSE_MS - age_ms,
        false => PAUSE_MS,
    }
}

/// An answer that names a target's owner, if at least half of the peers that can tell have found
/// the target. Peers may know different agreements for a moment, so all must name the same owner;
/// if they do not, the result is `Undecided`.
fn elect<'a>(answers: impl Iterator<Item = &'a Owner>) -> Option<&'a Owner> {
    let (unknown, found): (Vec<_>, Vec<_>) = answers
        .filter(|answer| **answer != Owner::Undecided)
        .partition(|answer| **answer == Owner::NotFound);
    let first = *found.first().filter(|_| found.len() >= unknown.len())?;
    let is_agreed = found.iter().all(|answer| *answer == first);
    Some(if is_agreed { first } else { &Owner::Undecided })
}

#[cfg(test)]
mod tests {
    use super::*;
    use Owner::*;

    #[test]
    fn a_borrowed_target_is_kept_while_it_is_needed_and_exists() {
        let [me, other] = ["me", "other"].map(|name| Node(name.to_owned()));
        for (own, loan, peer, arrived_ms, expected) in [
            (
                &NotFound,
                Loan::Assigned,
                &me,
                2 * KEPT_MS_MAX,
                Verdict::Exists,
            ),
            (&NotFound, Loan::Assigned, &other, PAUSE_MS, Verdict::Exists),
            (&NotFound, Loan::Idle, &other, SPREAD_MS, Verdict::Exists),
            (&NotFound, Loan::Idle, &other, PAUSE_MS, Verdict::GiveBack),
            (
                &NotFound,
                Loan::Assigned,
                &NotFound,
                PAUSE_MS,
                Verdict::GiveBack,
            ),
            (&me, Loan::Assigned, &me, SPREAD_MS, Verdict::GiveBack),
        ] {
            let ages = Ages {
                arrived_ms,
                confirmed_ms: 0,
            };
            let verdict = decide(("me", own), Some(loan), &[Some(peer)], ages);
            assert_eq!(verdict, expected, "{own:?} {loan:?} {peer:?} {arrived_ms}");
        }
    }

    #[test]
    fn a_target_exists_if_half_of_the_peers_that_can_tell_have_found_it() {
        let [a, b] = ["a", "b"].map(|name| move || Node(name.to_owned()));
        for (answers, expected) in [
            (vec![], None),
            (vec![Undecided], None),
            (vec![a(), NotFound, NotFound], None),
            (vec![a(), NotFound, Undecided, Undecided], Some(a())),
            (vec![a(), b()], Some(Undecided)),
        ] {
            assert_eq!(elect(answers.iter()), expected.as_ref(), "{answers:?}");
        }
    }
}
