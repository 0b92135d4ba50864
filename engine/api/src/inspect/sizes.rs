//! Adds the samples and bytes of each target's last body to the list of targets.

use super::fan_out::{LONG_TIMEOUT, SHORT_TIMEOUT, ask_nodes, request_per_node};
use super::inspector::{InspectRequest, Sizes};
use crate::Context;
use crate::cluster::{Fleet, TargetsView};
use ahash::AHashMap;
use serde_json::Value;
use std::collections::{BTreeMap, HashMap};

/// Returns the samples or bytes by which to sort each target of `job`, or of all jobs, and any
/// warnings.
pub(crate) async fn for_sorting(
    context: &Context,
    fleet: &Fleet,
    all: bool,
    job: Option<&str>,
    by_bytes: bool,
    largest_first: bool,
) -> (AHashMap<u64, u32>, Vec<String>) {
    let ask = InspectRequest::AllSizes {
        job: job.map(str::to_owned),
        by_bytes,
        largest_first,
    };
    // Nodes that do not respond are not reported here: `with_sizes` or the request for health does
    // that.
    let (responses, _) = ask_nodes::<Sizes>(
        context,
        fleet,
        request_per_node(fleet, all, &ask),
        LONG_TIMEOUT,
    )
    .await;
    let cut = responses.iter().filter(|(_, response)| response.is_cut);
    let warnings = cut.map(|(node, response)| {
        let count = response.sizes.len();
        format!("{node}: only {count} of its targets are sorted; choose a job")
    });
    let sizes = responses.iter().flat_map(|(_, response)| &response.sizes);
    let sizes = sizes.map(|size| (size.key, if by_bytes { size.bytes } else { size.samples }));
    (sizes.collect(), warnings.collect())
}

/// The JSON of `view`, in which each target has `samples`, `bytes` and `leftOut`, or `null`s.
pub(crate) async fn with_sizes(
    context: &Context,
    fleet: &Fleet,
    all: bool,
    mut view: TargetsView,
) -> Value {
    let key_of = |text: &str| u64::from_str_radix(text, 16).unwrap_or_default();
    let keys = Vec::from_iter(view.targets.iter().map(|target| key_of(&target.key)));
    let mut by_owner = BTreeMap::<String, Vec<u64>>::new();
    for (target, key) in view.targets.iter().zip(&keys) {
        // An owner that has not reported a target's health is not waited for again.
        if let Some(owner) = target.owner.clone().filter(|_| target.health.is_some())
            && (all || *owner == *fleet.me)
        {
            by_owner.entry(owner).or_default().push(*key);
        }
    }
    let requests = by_owner.into_iter();
    let requests = requests.map(|(node, keys)| (node, InspectRequest::Sizes { keys }));
    let (responses, missing) =
        ask_nodes::<Sizes>(context, fleet, requests.collect(), SHORT_TIMEOUT).await;
    view.warnings.extend(missing.iter().map(|missing| {
        format!(
            "{}: the sizes of its targets are missing: {}",
            missing.node, missing.reason
        )
    }));
    let sizes = responses
        .into_iter()
        .flat_map(|(_, response)| response.sizes);
    let sizes: HashMap<_, _> = sizes.map(|size| (size.key, size)).collect();
    // Serialising numbers and strings cannot fail.
    let mut json = serde_json::to_value(view).unwrap_or_default();
    let targets = json["targets"].as_array_mut().into_iter().flatten();
    for (target, key) in targets.zip(&keys) {
        target["samples"] = sizes.get(key).map(|size| size.samples).into();
        target["leftOut"] = sizes.get(key).map(|size| size.left_out).into();
        target["bytes"] = sizes.get(key).map(|size| size.bytes).into();
    }
    json
}
