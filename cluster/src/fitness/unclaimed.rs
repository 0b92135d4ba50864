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
const KEPT_MS_MAX: u64 = 600_000;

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

/// What to do with the last scrape of a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict<'a> {
    /// This node, which may be the one that asks, has found the target and owns it.
    GoesTo(&'a str),
    /// Ask again later.
    Kept,
    /// No owner has turned up in time.
    Dropped,
    /// The target no longer exists, so its series need staleness markers.
    Ended,
}

/// Decides on a target that was handed over to the node `me` this long ago.
pub fn decide<'a>(
    (me, own): (&str, &'a Owner),
    of_peers: impl Iterator<Item = &'a Owner>,
    age_ms: u64,
) -> Verdict<'a> {
    if let Owner::Node(owner) = own {
        return Verdict::GoesTo(owner);
    }
    match elect(of_peers) {
        Some(Owner::Node(owner)) if owner != me => Verdict::GoesTo(owner),
        _ if age_ms > KEPT_MS_MAX => Verdict::Dropped,
        None if age_ms >= PAUSE_MS => Verdict::Ended,
        _ => Verdict::Kept,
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
