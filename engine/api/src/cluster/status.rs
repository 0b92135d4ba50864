//! Builds the response of `/api/v1/cluster` from a snapshot of the cluster.

use super::fleet::Fleet;
use super::targets::FleetTargets;
use super::view::{
    AlloyPeer, ClusterView, DriftVersion, DriftView, MemberState, MemberView, MoveView, NextChange,
};
use ahash::AHashMap;
use ringscrape_cluster::member::{HeavyTarget, JobId, Member, Stage};
use ringscrape_cluster::state::snapshot::{self, MemberStatus, Snapshot, WaitsFor};
use ringscrape_cluster::{Ring, View};
use std::collections::{BTreeMap, HashMap};

/// The cluster status of an unclustered node: a single member that owns everything.
pub fn unclustered(fleet: &Fleet) -> ClusterView {
    ClusterView {
        enabled: false,
        this_node: fleet.me.to_string(),
        now_ms: fleet.now_ms,
        is_ready: true,
        members: vec![MemberView {
            name: fleet.me.to_string(),
            is_self: true,
            state: MemberState::Participant,
            weight: 1,
            software: ringscrape_runtime::revision::with_version(),
            ring_share: 1.0,
            last_contact_ms: Some(fleet.now_ms),
            ..MemberView::default()
        }],
        ..ClusterView::default()
    }
}

/// This node's settings that the cluster status shows along with the members.
#[derive(Debug, Clone, Copy)]
pub struct Setup<'a> {
    /// `--cluster.name`.
    pub name: &'a str,
    /// `--cluster.wait-for-size`.
    pub minimum_size: u32,
    /// This node's jobs.
    pub jobs: &'a [&'a str],
}

/// The cluster status of a clustered node. `view` is the view in effect at `now_ms`.
pub fn of_snapshot(
    snapshot: &Snapshot,
    view: &View,
    setup: Setup<'_>,
    moves: Vec<MoveView>,
    now_ms: i64,
) -> ClusterView {
    let weights = view
        .members()
        .iter()
        .map(|active| (&*active.name, active.stage.weight));
    let ring = Ring::new(weights);
    let shares: HashMap<&str, f64> = ring.shares().into_iter().collect();
    let member = |status: &MemberStatus| {
        let share = shares.get(&*status.member.name).copied().unwrap_or(0.0);
        member_view(snapshot, status, share, now_ms)
    };
    ClusterView {
        enabled: true,
        name: setup.name.to_owned(),
        this_node: snapshot.me.to_string(),
        now_ms,
        founded_ms: snapshot.founder.map(|founder| founder.founded_ms),
        founder_id: snapshot
            .founder
            .map_or(String::new(), |founder| format!("{:016x}", founder.id)),
        is_isolated: snapshot.is_isolated,
        is_standing_still: snapshot.is_standing_still,
        is_ready: !matches!(snapshot.waits_for, Some(WaitsFor::Cluster | WaitsFor::Size)),
        waits_for: snapshot.waits_for.map_or("", wait_reason).to_owned(),
        minimum_size: setup.minimum_size,
        members: snapshot.members.iter().map(member).collect(),
        moves,
        drift: job_drift(view, setup.jobs),
        ..ClusterView::default()
    }
}

fn wait_reason(what: WaitsFor) -> &'static str {
    match what {
        WaitsFor::Cluster => "responses from other nodes",
        WaitsFor::Discovery => "the first discovery results",
        WaitsFor::Size => "more nodes",
        WaitsFor::Agreement => "the time at which its change takes effect",
    }
}

fn member_view(
    snapshot: &Snapshot,
    status: &MemberStatus,
    ring_share: f64,
    now_ms: i64,
) -> MemberView {
    let member = &status.member;
    let stage = member.stage_at(now_ms);
    let is_self = member.name == snapshot.me;
    let crash = snapshot.crashes.iter().find(|status| {
        let crash = &status.crash;
        status.is_valid && crash.name == member.name && crash.incarnation == member.incarnation
    });
    MemberView {
        name: member.name.to_string(),
        is_self,
        state: state(status.state),
        gossip_address: member.gossip_address.to_string(),
        http_address: member.http_address.to_string(),
        incarnation: member.incarnation,
        zone: member.zone.to_string(),
        weight: stage.weight,
        samples_per_second_max: stage
            .heavy
            .iter()
            .find(|cost| cost.job == HeavyTarget::BUDGET)
            .map(|cost| cost.samples_per_s),
        heavy_targets: stage.heavy.iter().filter(|cost| cost.is_target()).count() as u64,
        software: member.software.to_string(),
        ring_share,
        next_change: next_change(member, now_ms),
        last_contact_ms: if is_self {
            Some(now_ms)
        } else {
            status.last_contact_ms
        },
        clock_skew_ms: status.skew_ms,
        dead_since_ms: crash.map(|status| status.crash.until_ms),
        accused_by: crash.map_or(String::new(), |status| status.crash.by.to_string()),
        ..MemberView::default()
    }
}

fn state(state: snapshot::MemberState) -> MemberState {
    match state {
        snapshot::MemberState::Joining => MemberState::Viewer,
        snapshot::MemberState::Active => MemberState::Participant,
        snapshot::MemberState::Leaving => MemberState::Draining,
        snapshot::MemberState::Left => MemberState::Terminating,
        snapshot::MemberState::Suspect => MemberState::Suspect,
        snapshot::MemberState::Dead => MemberState::Dead,
    }
}

/// The member's pending change, if any. A change that is not agreed in time is still pending,
/// because it is proposed again for a later time.
fn next_change(member: &Member, now_ms: i64) -> Option<NextChange> {
    let next = member.next.as_ref()?;
    if next.is_agreed && next.stage.from_ms <= now_ms {
        return None;
    }
    Some(NextChange {
        at_ms: next.stage.from_ms,
        what: causes(&member.now, &next.stage).join(", "),
        is_agreed: next.is_agreed,
    })
}

/// Names the differences between two states of a member, such as `join` or `weight`.
pub(super) fn causes(before: &Stage, after: &Stage) -> Vec<&'static str> {
    match (before.is_active, after.is_active) {
        (false, true) => return vec!["join"],
        (true, false) => return vec!["leave"],
        _ => {}
    }
    let mut causes = Vec::new();
    if before.weight != after.weight {
        causes.push("weight");
    }
    if before.jobs != after.jobs {
        causes.push("jobs");
    }
    let is_cost = |target: &&HeavyTarget| target.job != HeavyTarget::LAYOUT;
    if before
        .heavy
        .iter()
        .filter(is_cost)
        .ne(after.heavy.iter().filter(is_cost))
    {
        causes.push("heavy");
    }
    causes
}

/// Finds the jobs that are missing or configured differently on some active members.
fn job_drift(view: &View, names: &[&str]) -> Vec<DriftView> {
    let names: HashMap<JobId, &str> = names.iter().map(|name| (JobId::new(name), *name)).collect();
    let mut jobs: Vec<JobId> = view
        .members()
        .iter()
        .flat_map(|member| member.stage.jobs.iter().map(|version| version.job))
        .collect();
    jobs.sort_unstable();
    jobs.dedup();
    let mut job_drift = Vec::new();
    for job in jobs {
        let mut nodes = BTreeMap::<Option<u64>, Vec<String>>::new();
        for member in view.members() {
            let hash = member.stage.job(job).map(|version| version.config_hash);
            nodes.entry(hash).or_default().push(member.name.to_string());
        }
        if nodes.len() < 2 {
            continue;
        }
        let is_in_force = |hash| view.job(job).is_some_and(|ring| ring.is_in_force(hash));
        let mut versions: Vec<DriftVersion> = nodes
            .into_iter()
            .map(|(hash, nodes)| DriftVersion {
                config_hash: hash.map_or(String::new(), |hash| format!("{hash:016x}")),
                is_in_force: hash.is_some_and(is_in_force),
                nodes,
            })
            .collect();
        versions.sort_by_key(|version| (!version.is_in_force, usize::MAX - version.nodes.len()));
        let name = names
            .get(&job)
            .map_or(format!("{:016x}", job.0), |name| (*name).to_owned());
        job_drift.push(DriftView {
            job: name,
            versions,
        });
    }
    job_drift.sort_by(|a, b| a.job.cmp(&b.job));
    job_drift
}

/// Fills in how many of the targets that this node has discovered each member owns.
pub fn count_targets(view: &mut ClusterView, fleet: &Fleet) {
    count_among(view, fleet, &FleetTargets::of(&fleet.targets));
}

/// Like [`count_targets`], for `targets` instead of those in `fleet`.
#[doc(hidden)]
pub fn count_among(view: &mut ClusterView, fleet: &Fleet, targets: &FleetTargets) {
    let mut counts = HashMap::<&str, u64>::new();
    for job in targets.jobs() {
        let owners = fleet.owners_of(job.job_name());
        let mut by_index = AHashMap::<u32, u64>::new();
        job.iter().for_each(|target| match owners.index_of(target) {
            Some(index) => *by_index.entry(index).or_default() += 1,
            None => {
                view.targets_unowned += 1;
                view.targets_refused += u64::from(fleet.is_refused(target));
            }
        });
        for (index, count) in by_index {
            *counts.entry(owners.name(index)).or_default() += count;
        }
    }
    view.targets = targets.len() as u64;
    for member in &mut view.members {
        member.targets = counts.get(member.name.as_str()).copied().unwrap_or(0);
    }
    let members = view.members.iter();
    let silent = members.filter(|member| member.state == MemberState::Suspect);
    view.targets_unscraped = view.targets_unowned + silent.map(|view| view.targets).sum::<u64>();
}

/// The members as Alloy's `/api/v0/web/peers` lists them.
pub(crate) fn alloy_peers(view: &ClusterView) -> Vec<AlloyPeer> {
    let peer = |member: &MemberView| {
        Some(AlloyPeer {
            name: member.name.clone(),
            addr: member.gossip_address.clone(),
            is_self: member.is_self,
            state: member.state.alloy()?.to_owned(),
        })
    };
    view.members.iter().filter_map(peer).collect()
}
