//! Limits divisions of refused pieces: each costs a credit, and each accepted request earns one.
//!
//! Finding one bad series earns about what it costs, because half of the parts are accepted. A
//! search among many bad series runs out of credit, and their pieces are dropped as in Prometheus.

const CREDIT_MAX: u32 = 128;

#[derive(Debug, Default)]
pub(super) struct Credit {
    /// How much is missing of the maximum.
    used: u32,
    #[cfg(test)]
    pub(super) divisions: u64,
}

impl Credit {
    pub(super) fn earn(&mut self) {
        self.used = self.used.saturating_sub(1);
    }

    /// Pays for a division if there is enough credit. For each of the `doubts` that it will save
    /// many samples, a quarter of the credit is kept for better ones.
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
