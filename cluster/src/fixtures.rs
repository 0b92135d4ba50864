//! Default membership table entries for unit tests. Each test overrides the fields that it is
//! about.

use crate::member::{Active, Founder, HeavyTarget, JobId, JobVersion, Member, Stage};
use crate::placement_key::PlacementKey;

pub(crate) const START_MS: i64 = 1_700_000_000_000;
pub(crate) const FOUNDER: Founder = Founder {
    founded_ms: START_MS,
    id: 1,
};
pub(crate) const JOB: JobId = JobId(9);

pub(crate) fn job(job: JobId) -> JobVersion {
    JobVersion {
        job,
        config_hash: 1,
        since_ms: 0,
    }
}

/// A member's placement state (`Stage`) without jobs, which applies from `after_ms` after the
/// start.
pub(crate) fn stage(after_ms: i64, is_active: bool) -> Stage {
    Stage {
        from_ms: START_MS + after_ms,
        is_active,
        weight: u32::from(is_active),
        jobs: [].into(),
        heavy: [].into(),
    }
}

pub(crate) fn member(name: &str, now: Stage) -> Member {
    Member {
        name: name.into(),
        incarnation: 1,
        version: 1,
        founder: FOUNDER,
        gossip_address: ([10, 0, 0, 2], 1).into(),
        http_address: "".into(),
        zone: "".into(),
        software: "".into(),
        now,
        next: None,
    }
}

/// A member that scrapes [`JOB`] and reports these costs.
pub(crate) fn active(name: &str, zone: &str, weight: u32, mut heavy: Vec<HeavyTarget>) -> Active {
    heavy.sort();
    Active {
        name: name.into(),
        zone: zone.into(),
        stage: Stage {
            weight,
            jobs: [job(JOB)].into(),
            heavy: heavy.into(),
            ..stage(0, true)
        },
    }
}

/// The reported cost of a target of [`JOB`].
pub(crate) fn heavy_target(placement: PlacementKey, samples_per_s: u32) -> HeavyTarget {
    HeavyTarget {
        key: placement.key.0,
        job: JOB,
        zone: placement.zone,
        replica: placement.replica,
        samples_per_s,
    }
}
