//! Decides which dead members no longer count towards a quorum, both for declaring others dead and
//! for writes to the store.
//!
//! A declaration of death says how many members its author reached. The other voters were absent
//! then, so even a node that joins later can tell whether the author had a quorum. If it had, the
//! absent members are *voted out*.

/// Once a declaration is this old, all other members that fell silent before it are known to be
/// silent.
const SETTLED_MS: i64 = 6_000;

/// Which absent members are voted out, according to the declarations of death.
#[derive(Debug, Default)]
pub(crate) struct Verdict {
    /// Dead members that were last heard from at or before this time are voted out.
    pub(crate) until_ms: Option<i64>,
    /// The highest number of voters at the time of any declaration.
    pub(crate) voters_max: usize,
}

/// Decides which absent members are voted out. `absent_ms` says when each dead or silent voter was
/// last heard from. `declarations` has the time of each valid declaration about them, and how many
/// members its author reached.
pub(crate) fn voted_out(
    mut absent_ms: Vec<i64>,
    mut declarations: Vec<(i64, u32)>,
    now_ms: i64,
) -> Verdict {
    absent_ms.sort_unstable();
    declarations.sort_unstable();
    let mut verdict = Verdict::default();
    let mut out = 0;
    for (made_ms, reached) in declarations {
        let absent = absent_ms.partition_point(|ms| *ms <= made_ms) - out;
        verdict.voters_max = verdict.voters_max.max(reached as usize + absent);
        if reached as usize >= absent && made_ms.saturating_add(SETTLED_MS) <= now_ms {
            verdict.until_ms = Some(made_ms);
            out += absent;
        }
    }
    verdict
}
