//! Computes the lead time between proposing a change and its taking effect, from the kind of
//! change, the network's latency and the number of failed attempts.

/// The cap on the lead time (from proposing a change to its taking effect) as it grows with failed
/// attempts. The cap is `BACKOFF_FACTOR_MAX` times the first attempt's lead time if that is more.
const LEAD_MS_MAX: i64 = 20_000;
/// Failed attempts may raise the lead time to this multiple of the first attempt's, even beyond
/// `LEAD_MS_MAX`.
const BACKOFF_FACTOR_MAX: i64 = 3;
/// Extra lead time for each node that has to confirm the change.
const MS_PER_NODE: i64 = 8;
/// The least time reserved for telling all nodes that a change is agreed, if the lead time allows
/// it.
const AGREEMENT_MS_MIN: i64 = 400;
/// The largest clock skew that the lead time compensates for.
pub(super) const SKEW_MS_MAX: i64 = 10 * 60 * 1_000;

/// The parameters that determine, for one kind of change, the time between its proposal and its
/// taking effect (the lead time).
#[derive(Debug, Clone, Copy)]
pub(super) struct LeadTime {
    /// The minimum time between a proposal and its taking effect.
    ms_min: i64,
    /// The lead time of the second attempt, in percent of the first.
    retry_percent: i64,
    /// Changes take effect at multiples of this time, so that concurrent changes by several nodes
    /// reassign the targets only once.
    pub(super) grid_ms: i64,
}

/// The lead time for joins, leaves and changes of weight or cost.
pub(super) const MEMBERSHIP_CHANGE: LeadTime = LeadTime {
    ms_min: 3_000,
    retry_percent: 200,
    grid_ms: 1_000,
};

/// The lead time for a change that affects only job settings. It is short because new settings must
/// apply quickly, and a node that learns of them late has wrong owners only for the changed jobs.
pub(super) const JOB_CHANGE: LeadTime = LeadTime {
    ms_min: 700,
    retry_percent: 120,
    grid_ms: 200,
};

/// The number, round trip time and clock skew of the members that have to confirm a change.
#[derive(Debug, Clone, Copy)]
pub(super) struct Confirmers {
    pub(super) count: usize,
    /// The round trip time of the slowest member.
    pub(super) round_trip_ms: u64,
    /// The largest absolute clock skew of any member.
    pub(super) skew_ms: i64,
}

/// The part of a lead time that is reserved for telling all nodes that the change is agreed. A node
/// that learns this too late scrapes targets that have already moved.
pub(super) fn agreement_ms(lead_ms: i64) -> i64 {
    (lead_ms / 2).max(AGREEMENT_MS_MIN.min(lead_ms * 2 / 3))
}

impl LeadTime {
    /// The lead time after `failures` failed attempts.
    pub(super) fn ms(self, others: Confirmers, failures: u32) -> i64 {
        let round_trip_ms = others.round_trip_ms.min(LEAD_MS_MAX as u64) as i64;
        let base_ms = self.ms_min.max(3 * round_trip_ms) + MS_PER_NODE * others.count as i64;
        let percent = match failures {
            1 => self.retry_percent,
            _ => 100 << failures.min(5),
        };
        let backed_off_ms =
            (base_ms * percent / 100).min(LEAD_MS_MAX.max(BACKOFF_FACTOR_MAX * base_ms));
        // Add twice the clock skew, because only about half of the lead time is available for
        // collecting confirmations, and that half must cover the skew.
        backed_off_ms + 2 * others.skew_ms.min(SKEW_MS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::{Confirmers, JOB_CHANGE, MEMBERSHIP_CHANGE, SKEW_MS_MAX};
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn half_the_lead_time_covers_the_clock_skew(
            count in 0_usize..2_000,
            round_trip_ms in any::<u64>(),
            skew_ms in 0..=SKEW_MS_MAX,
            failures in any::<u32>(),
        ) {
            let others = Confirmers { count, round_trip_ms, skew_ms };
            for lead in [MEMBERSHIP_CHANGE, JOB_CHANGE] {
                let ms = lead.ms(others, failures);
                prop_assert!(ms / 2 >= skew_ms + lead.ms_min / 2, "{ms} ms");
                prop_assert!(failures > 9 || lead.ms(others, failures + 1) >= ms, "never shorter");
            }
        }
    }
}
