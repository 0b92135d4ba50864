//! Limits divisions of refused pieces: each costs a credit, and each accepted request earns one.
//!
//! Finding one bad series earns about what it costs, because half of the parts are accepted. A
//! search among many bad series runs out of credit, and their pieces are dropped as in Prometheus.

const CREDIT_MAX: u32 = 128;

#[derive(Debug, Default)]
pub(super) struct DivisionBudget {
    /// How far the credit is below `CREDIT_MAX`.
    used: u32,
    #[cfg(test)]
    pub(super) divisions: u64,
}

impl DivisionBudget {
    pub(super) fn earn(&mut self) {
        self.used = self.used.saturating_sub(1);
    }

    /// Pays for a division if there is enough credit. Each of the `doubts` is a sign that the
    /// division will save few samples, and reserves a quarter of the credit for more promising
    /// divisions.
    pub(super) fn spend(&mut self, doubts: [bool; 3]) -> bool {
        let kept = doubts.map(u32::from).iter().sum::<u32>() * CREDIT_MAX / 4;
        let has_enough = self.used + kept < CREDIT_MAX;
        self.used += u32::from(has_enough);
        #[cfg(test)]
        {
            self.divisions += u64::from(has_enough);
        }
        has_enough
    }
}
