//! Explains target ownership: who owns a target, why, since when, and who would if a node left.

use super::find::TargetQuery;
use super::fleet::{Fleet, JobOwners, owner_in, replica_prefix, why_unowned};
use super::targets::{FleetTargets, by_url, first_sorted};
use super::view::{OwnerView, OwnersView, WhatIfNode, WhatIfView, WithoutView};
use ringscrape_cluster::View;
use ringscrape_cluster::view::{Active, PlacedBy, ZoneFit};
use ringscrape_target::CompactTarget;
use std::collections::BTreeMap;

/// Maximum number of owners in one response.
pub(super) const OWNERS_MAX: usize = 100;

/// The owners of the targets that match `query`, now and if the node `without` left.
///
/// # Errors
/// `without` is not an active member.
pub(crate) fn owners(
    fleet: &Fleet,
    targets: &FleetTargets,
    query: &TargetQuery,
    without: Option<&str>,
) -> Result<OwnersView, String> {
    let left = without
        .map(|node| Ok::<_, String>((node, view_without(fleet, node)?)))
        .transpose()?;
    let mut matched = 0;
    let mut owners = Vec::new();
    for job in targets.jobs() {
        let fitting = job.iter().filter(|target| query.matches_target(target));
        let fitting = fitting.inspect(|_| matched += 1);
        let capacity = OWNERS_MAX - owners.len();
        for target in first_sorted(fitting, capacity, |a, b| by_url(a, b), |_| true) {
            let left = left.as_ref().map(|(node, view)| (*node, view));
            owners.push(owner_of(fleet, target, left));
        }
    }
    Ok(OwnersView {
        this_node: fleet.me.to_string(),
        now_ms: fleet.now_ms,
        matched,
        owners,
    })
}

fn owner_of(fleet: &Fleet, target: &CompactTarget, left: Option<(&str, &View)>) -> OwnerView {
    let tenure = fleet.owner_history(target);
    let without = left.map(|(node, view)| WithoutView {
        node: node.to_owned(),
        owner: owner_after(fleet, view, target).map(str::to_owned),
    });
    OwnerView {
        job: target.scrape_config.job_name.clone(),
        url: target.scrape_url(),
        key: key_text(target),
        labels: label_map(target),
        why: owner_reason(fleet, target),
        owner: tenure.owner,
        since_ms: tenure.since_ms,
        before: tenure.previous,
        next: tenure.next,
        without,
    }
}

/// Why the target has its owner, in one sentence.
fn owner_reason(fleet: &Fleet, target: &CompactTarget) -> String {
    let Some(view) = fleet.view() else {
        return why_unclustered(target);
    };
    let name = &target.scrape_config.job_name;
    if fleet.is_local(target) {
        return format!("clustering is off for job {name}: each node scrapes it for itself");
    }
    let job = target.job;
    let (Some(agreed), Some(owner)) = (view.job(job), owner_in(view, target)) else {
        return why_unowned(view, target);
    };
    let with = |member: &&Active| {
        let version = member.stage.job(job);
        version.is_some_and(|version| agreed.is_in_force(version.config_hash))
    };
    let count = view.members().iter().filter(with).count();
    let place = match count {
        1 => "it is the only active member with the agreed settings for the job".to_owned(),
        _ => placement_reason(view, target),
    };
    let replica = replica_prefix(target);
    let mut text =
        format!("{replica}owned by {owner} ({count} members agree on job {name}): {place}");
    if agreed.others > 0 {
        text.push_str(&format!(
            "; {} other members have different settings for the job and own none of its targets",
            agreed.others
        ));
    }
    text
}

/// Why a node without a cluster does or does not scrape the target.
pub(super) fn why_unclustered(target: &CompactTarget) -> String {
    match target.placement_key.replica.count {
        0 | 1 => "this node runs without a cluster: it scrapes all of its targets".to_owned(),
        _ => format!(
            "{}this node runs without a cluster: it scrapes replica 0 of its targets",
            replica_prefix(target)
        ),
    }
}

/// The placement rule that chose the target's owner.
fn placement_reason(view: &View, target: &CompactTarget) -> String {
    let Some(agreed) = view.job(target.job) else {
        return String::new();
    };
    let place = agreed.place(&target.placement_key);
    let heavy = view.members().iter().find_map(|member| {
        let mut heavy = member.stage.heavy.iter();
        heavy.find(|heavy| heavy.job == target.job && heavy.key == target.placement_key.key.0)
    });
    let by = match (place.by, heavy) {
        (PlacedBy::Cost, Some(heavy)) => format!(
            "the target is expensive ({} samples/s) and is placed by its cost",
            heavy.samples_per_s
        ),
        (PlacedBy::Level, _) => "it is the first member on the ring after the target's key that \
                                 stays within its even share of samples"
            .to_owned(),
        _ if target.placement_key.replica.index > 0 => {
            "it is the first member after the replica's key that owns no other replica".to_owned()
        }
        _ => "its token is the next on the ring after the target's key".to_owned(),
    };
    let zone = &target.zone_name;
    match place.zone {
        ZoneFit::Any => by,
        ZoneFit::Own => format!("in the target's zone {zone}, {by}"),
        ZoneFit::Empty => format!("no member is in the target's zone {zone}; {by}"),
        ZoneFit::Full => format!("the target's zone {zone} is full; {by}"),
    }
}

/// Computes how many targets would move, and to which nodes, if `leave` left gracefully.
///
/// # Errors
/// `leave` is not an active member.
pub(crate) fn what_if(
    fleet: &Fleet,
    targets: &FleetTargets,
    leave: &str,
) -> Result<WhatIfView, String> {
    let after = view_without(fleet, leave)?;
    let mut nodes = BTreeMap::<&str, WhatIfNode>::new();
    for member in fleet.view().into_iter().flat_map(|view| view.members()) {
        nodes.entry(&member.name).or_default().name = member.name.to_string();
    }
    let mut result = WhatIfView {
        leave: leave.to_owned(),
        targets: targets.len() as u64,
        ..WhatIfView::default()
    };
    for job in targets.jobs() {
        let now @ JobOwners::Shared(..) = fleet.owners_of(job.job_name()) else {
            continue;
        };
        for (owner, owner_then, count) in
            now.count_owner_pairs(JobOwners::in_view(&after, job.job_name()), job)
        {
            if let Some(node) = owner.and_then(|owner| nodes.get_mut(owner)) {
                node.before += count;
            }
            match owner_then.and_then(|owner| nodes.get_mut(owner)) {
                Some(node) => node.after += count,
                None => result.unowned += count,
            }
            result.moved += if owner == owner_then { 0 } else { count };
        }
    }
    result.nodes = nodes.into_values().collect();
    Ok(result)
}

/// The assignment of targets to members as it would be without the node `leave`.
fn view_without(fleet: &Fleet, leave: &str) -> Result<View, String> {
    let members = fleet.view().map_or(&[][..], |view| view.members());
    if !members.iter().any(|member| *member.name == *leave) {
        let names: Vec<&str> = members.iter().map(|member| &*member.name).collect();
        return Err(match names.is_empty() {
            true => "this node runs without a cluster, so no node can leave".to_owned(),
            false => format!(
                "{leave:?} is not an active member; the active members are: {}",
                names.join(", ")
            ),
        });
    }
    let others = members.iter().filter(|member| *member.name != *leave);
    Ok(View::new(others.cloned().collect()))
}

fn owner_after<'a>(fleet: &'a Fleet, view: &'a View, target: &CompactTarget) -> Option<&'a str> {
    match fleet.is_local(target) {
        true => fleet.owner(target),
        false => owner_in(view, target),
    }
}

/// Formats a target's key as 16 hexadecimal digits.
pub(super) fn key_text(target: &CompactTarget) -> String {
    format!("{:016x}", target.key.0)
}

/// The target's labels after relabelling, as a map for JSON output.
pub(super) fn label_map(target: &CompactTarget) -> BTreeMap<String, String> {
    let to_owned_pair = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
    target.labels.iter().map(to_owned_pair).collect()
}
