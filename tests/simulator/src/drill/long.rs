//! Plans the runs whose outages, absences and copies end on either side of custody's time limits.

use super::plan::{Fault, Kind, NODES, WARM_MS};
use super::{Drill, Ms, SECOND, START_MS};

const MINUTE: Ms = 60 * SECOND;

/// What only such a run has.
#[derive(Debug, Default)]
pub(super) struct Long {
    /// How many more rollouts follow the present one.
    pub(super) rollouts_left: Ms,
    /// How long it takes to copy a log.
    pub(super) copy_ms: Ms,
    /// How much longer than usual the nodes may take to send the backlog.
    pub(super) catch_up_ms: Ms,
}

impl Drill {
    /// Plans one outage with rollouts in it, and sometimes a node that is killed and returns late.
    pub(super) fn plan_long(&mut self) {
        let details = [(); 2].map(|()| self.random.next());
        let mut pick = |all: &[Ms]| all[self.random.below(all.len() as u64) as usize];
        let outage_ms = pick(&[4, 4, 8, 8, 8, 20, 20, 55, 70]) * MINUTE;
        let rollouts = pick(&[1, 1, 2, 4, 9]).min(outage_ms / (2 * MINUTE));
        // Each restart adds a log that is asked about until the end, which makes a run slow.
        let rollouts = rollouts.min(180 * MINUTE / outage_ms);
        self.long = Long {
            rollouts_left: rollouts - 1,
            copy_ms: pick(&[0, 2, 20]) * SECOND / (rollouts * rollouts),
            // Each log waits for the one before it, and asks about that once a second.
            catch_up_ms: outage_ms / 50 + rollouts * NODES as Ms * 2 * SECOND,
        };
        let fault = |kind, node, from_ms: Ms, length_ms: Ms, detail| Fault {
            kind,
            node,
            from_ms: START_MS + WARM_MS + from_ms,
            to_ms: START_MS + WARM_MS + from_ms + length_ms,
            detail,
        };
        let rollout = fault(Kind::Rollout, None, 30 * SECOND, SECOND, details[1]);
        let outage = fault(Kind::ReceiverAll, None, 0, outage_ms, details[0]);
        self.faults = vec![outage, rollout.with_same_jobs()];
        let kill_ms = pick(&[20, 45, 150]) * SECOND;
        let away_ms = pick(&[0, 0, 0, 20, 45, 240, 360, 3_900]) * SECOND;
        let away_ms = away_ms.min(outage_ms - kill_ms - 20 * SECOND);
        let node = Some(pick(&[0, 2, 4]) as usize);
        (self.faults).extend((away_ms > 0).then(|| fault(Kind::Kill, node, kill_ms, away_ms, 0)));
        self.faults.sort_by_key(|one| one.from_ms);
        self.setup.changes_rules = pick(&[0, 1]) == 1;
        // Catching up would take a good part of the outage's length.
        (self.setup.entries.iter_mut()).for_each(|entry| entry.has_rate_limit = false);
    }
}
