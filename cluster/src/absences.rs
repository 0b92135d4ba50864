//! Decides which dead members no longer vote, for takeovers and for the store.
//!
//! A declaration of death says how many members its author reached. The rest of the voters were
//! absent then, so a node that joins later can still tell whether the author had a quorum.

/// By this age of a declaration, all other members that fell silent before it are known.
const SETTLED_MS: i64 = 6_000;

/// What the declarations say of the absent members.
#[derive(Debug, Default)]
pub(crate) struct Verdict {
    /// The dead that were last heard at or before this time are voted out.
    pub(crate) out_until_ms: Option<i64>,
    /// The most voters that there were at any declaration.
    pub(crate) voters_max: usize,
}

/// `absent_ms` says when each dead or silent voter was last heard. `declarations` has the time of
/// each valid declaration about them, and how many members its author reached.
pub(crate) fn judge(
    mut absent_ms: Vec<i64>,
    mut declarations: Vec<(i64, u32)>,
    now_ms: i64,
) -> Verdict {
    absent_ms.sort_unstable();
    declarations.sort_unstable();
    let (mut verdict, mut out) = (Verdict::default(), 0);
    for (made_ms, reached) in declarations {
        let absent = absent_ms.partition_point(|ms| *ms <= made_ms) - out;
        verdict.voters_max = verdict.voters_max.max(reached as usize + absent);
        if reached as usize >= absent && made_ms.saturating_add(SETTLED_MS) <= now_ms {
            (verdict.out_until_ms, out) = (Some(made_ms), out + absent);
        }
    }
    verdict
}
