//! Checks that whatever got a 204 has reached the receiver, and that no sender is shut out.

use super::{DRAIN_MS, Rule, Watch};
use crate::drill::Drill;
use crate::drill::receiver::Store;

impl Drill {
    /// Returns how many pushed samples the store has refused and lacks.
    pub(super) fn check_pushes(&self, store: &Store, watch: &mut Watch) -> u64 {
        let mut refused = 0;
        for attempt in &self.books.pushes {
            let is_due = attempt.is_acknowledged() && attempt.sent_ms <= self.now_ms - DRAIN_MS;
            for sample in attempt
                .samples()
                .filter(|sample| store.value(sample.0, sample.1) != Some(sample.2))
            {
                refused += u64::from(store.refused.contains(&sample));
                if is_due && !attempt.is_destroyed {
                    watch.add(Rule::PushLost, (attempt.node, attempt.sent_ms), None);
                }
            }
        }
        for (id, pusher) in self.pushers.iter().enumerate() {
            if self.nodes[id].is_up() && pusher.times_ms.end < self.now_ms - DRAIN_MS {
                watch.add(Rule::PushesRefused, (id, pusher.times_ms.end), None);
            }
        }
        refused
    }
}
