//! Gives a target a key that depends on its labels alone, so that a new URL leaves it on its node
//! and shard, with its series and its place in the log.

use crate::{Outcome, Target, place};
use ahash::AHashSet;
use ringscrape_cluster::{PlacementKey, TargetKey};
use ringscrape_config::KeyLabels;
use ringscrape_model::labels::LabelsBuilder;
use std::sync::Arc;

/// What a target's key is a hash of, besides its job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Identity {
    /// Its URL and labels, as in release 0.1.0.
    #[default]
    UrlAndLabels,
    /// Its labels. The URL counts only for targets of a job that have the same labels.
    Labels,
}

impl Identity {
    /// Sets the keys of targets that were just built.
    pub(crate) fn apply(self, mut outcome: Outcome) -> Outcome {
        let targets = match &mut outcome {
            _ if self == Self::UrlAndLabels => &mut [],
            Outcome::Target(target) => std::slice::from_mut(target),
            Outcome::Replicas(replicas) => &mut Arc::make_mut(replicas)[..],
            Outcome::Dropped | Outcome::Failed(_) | Outcome::Large(..) => &mut [],
        };
        for target in targets.iter_mut().filter(|one| !is_placed_by_url(one)) {
            // Hash the URL that the `instance` label implies. Most targets have that URL, and so
            // have the same key as in release 0.1.0.
            let url = ["http://", target.labels.get("instance"), "/metrics"].concat();
            if url != target.scrape_url {
                set_keys(Arc::make_mut(target), &url);
            }
        }
        outcome
    }

    /// Makes the keys of a job's targets unique: targets with the same labels get the keys of
    /// their URLs. The result does not depend on their order, so it is the same on all nodes.
    pub(crate) fn tell_apart(self, targets: &mut [Arc<Target>]) {
        if self == Self::UrlAndLabels || targets.iter().all(|one| one.key == one.common_key) {
            return;
        }
        let mut seen = AHashSet::with_capacity(targets.len());
        let keys = targets.iter().map(|target| target.key);
        let shared = AHashSet::from_iter(keys.filter(|key| !seen.insert(*key)));
        for target in targets.iter_mut().filter(|one| shared.contains(&one.key)) {
            let url = target.scrape_url.clone();
            set_keys(Arc::make_mut(target), &url);
        }
    }
}

/// Whether the job leaves `instance` out when it chooses a target's node. Only the URL then spreads
/// its targets.
fn is_placed_by_url(target: &Target) -> bool {
    let KeyLabels::Without(names) = &target.scrape_config.key_labels else {
        return false;
    };
    names.iter().any(|name| name == "instance")
}

/// Computes a target's key and ring position as if it had this URL. Its scrape times stay.
fn set_keys(target: &mut Target, url: &str) {
    let config = &target.scrape_config;
    target.key = TargetKey::new(&config.job_name, url, target.labels.iter());
    let position = if config.replica_label.is_empty() {
        place(config, url, &target.labels, target.key)
    } else {
        let mut labels = LabelsBuilder::from(&target.labels);
        labels.retain(|name| name != config.replica_label);
        let labels = labels.to_labels();
        let key = TargetKey::new(&config.job_name, url, labels.iter());
        place(config, url, &labels, key)
    };
    target.spot = PlacementKey::new(position, target.spot.zone, target.spot.replica);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TargetCache;
    use crate::tests::{group, job};

    const JOBS: [&str; 4] = [
        "",
        "  clustering: {exclude_labels: [version]}\n",
        "  clustering: {key_labels: [instance]}\n",
        "  clustering: {replication_factor: 2, replica_label: replica}\n",
    ];

    /// The keys and ring positions of the targets at `addresses`, which all have one `instance`.
    fn keys(identity: Identity, text: &str, addresses: &[&str]) -> Vec<(TargetKey, PlacementKey)> {
        let groups = [group(&[("instance", "h:1")], addresses)];
        let keys_of = |cache: &mut TargetCache| {
            let built = cache.targets(&job(text), &groups);
            Vec::from_iter(built.targets.iter().map(|one| (one.key, one.spot)))
        };
        let keys = keys_of(&mut TargetCache::new(identity));
        for other in [Identity::UrlAndLabels, Identity::Labels] {
            let mut cache = TargetCache::new(other);
            keys_of(&mut cache);
            assert_eq!(keys_of(&mut cache.with_identity(identity)), keys);
        }
        keys
    }

    #[test]
    fn a_new_url_changes_no_key_and_a_plain_target_has_the_key_of_its_url() {
        for text in JOBS {
            let plain = keys(Identity::UrlAndLabels, text, &["h:1"]);
            assert_eq!(keys(Identity::Labels, text, &["h:1"]), plain, "{text}");
            assert_eq!(keys(Identity::Labels, text, &["h:2"]), plain, "{text}");
            assert_ne!(keys(Identity::UrlAndLabels, text, &["h:2"]), plain);
        }
    }

    #[test]
    fn targets_with_the_same_labels_have_the_keys_of_their_urls() {
        for text in JOBS {
            for addresses in [["h:1", "h:2"], ["h:3", "h:1"], ["h:2", "h:3"]] {
                let by_url = keys(Identity::UrlAndLabels, text, &addresses);
                assert_eq!(keys(Identity::Labels, text, &addresses), by_url, "{text}");
            }
        }
    }

    #[test]
    fn a_job_that_excludes_instance_still_spreads_its_targets_by_url() {
        let text = "  clustering: {exclude_labels: [instance]}\n";
        let by_url = keys(Identity::UrlAndLabels, text, &["h:2"]);
        assert_eq!(keys(Identity::Labels, text, &["h:2"]), by_url);
    }
}
