//! Gives a target a key that depends on its labels alone, so that a new URL leaves it on its node
//! and shard, with its series and its position in the WAL.

use crate::{CompactTarget, Target, placement_key};
use ringscrape_cluster::{PlacementKey, TargetKey};
use ringscrape_config::{KeyLabels, ScrapeConfig};
use ringscrape_model::labels::{Labels, LabelsBuilder};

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
    /// Sets the keys of a target that was just built.
    pub(crate) fn apply(self, mut target: Target) -> Target {
        let config = &target.scrape_config;
        let labels = &target.labels;
        if self == Self::Labels
            && !is_placed_by_url(config)
            && !is_implied_url(&target.scrape_url, labels)
        {
            (target.key, target.spot) = keys(config, &implied_url(labels), labels, target.spot);
        }
        target
    }
}

/// The URL that the `instance` label implies. Most targets have that URL, and so have the same key
/// as in release 0.1.0.
fn implied_url(labels: &Labels) -> String {
    ["http://", labels.get("instance"), "/metrics"].concat()
}

fn is_implied_url(url: &str, labels: &Labels) -> bool {
    let rest = url.strip_prefix("http://");
    rest.and_then(|rest| rest.strip_suffix("/metrics")) == Some(labels.get("instance"))
}

/// The key that depends on these labels alone.
pub(crate) fn key_of_labels(job_name: &str, labels: &Labels) -> u64 {
    TargetKey::new(job_name, &implied_url(labels), labels.iter()).0
}

/// The key computed from the target's labels alone, or `None` if that equals the target's actual
/// key.
pub(crate) fn differing_labels_key(target: &CompactTarget) -> Option<u64> {
    let key = || key_of_labels(&target.scrape_config.job_name, &target.labels);
    let is_implied = target.url_pieces() == ["http://", target.labels.get("instance"), "/metrics"]
        // An `instance` may have a slash.
        || is_implied_url(&target.scrape_url(), &target.labels);
    let key = (!is_implied).then(key);
    key.filter(|key| *key != target.key.0)
}

/// A copy of the target whose key includes its URL, to distinguish it from other targets with the
/// same labels.
pub(crate) fn with_url_key(target: &CompactTarget) -> CompactTarget {
    let mut copy = target.clone();
    let config = &target.scrape_config;
    (copy.key, copy.placement_key) = keys(
        config,
        &target.scrape_url(),
        &target.labels,
        target.placement_key,
    );
    copy
}

/// Whether the job leaves `instance` out when it chooses a target's node. Only the URL then spreads
/// its targets.
fn is_placed_by_url(config: &ScrapeConfig) -> bool {
    let KeyLabels::Without(names) = &config.key_labels else {
        return false;
    };
    names.iter().any(|name| name == "instance")
}

/// The key and ring position that a target at `spot` has with this URL.
fn keys(
    config: &ScrapeConfig,
    url: &str,
    labels: &Labels,
    spot: PlacementKey,
) -> (TargetKey, PlacementKey) {
    let key = TargetKey::new(&config.job_name, url, labels.iter());
    let position = if config.replica_label.is_empty() {
        placement_key(config, url, labels, key)
    } else {
        let mut labels = LabelsBuilder::from(labels);
        labels.retain(|name| name != config.replica_label);
        let labels = labels.to_labels();
        let key = TargetKey::new(&config.job_name, url, labels.iter());
        placement_key(config, url, &labels, key)
    };
    (key, PlacementKey::new(position, spot.zone, spot.replica))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TargetSet;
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
        let keys_of = |set: &mut TargetSet, identity| {
            set.update(&job(text), identity, &groups, 1);
            let built = set.in_order(0, |target| target.to_target_with_url());
            Vec::from_iter(built.targets.iter().map(|target| (target.key, target.spot)))
        };
        let keys = keys_of(&mut TargetSet::default(), identity);
        for other in [Identity::UrlAndLabels, Identity::Labels] {
            let mut set = TargetSet::default();
            keys_of(&mut set, other);
            assert_eq!(keys_of(&mut set, identity), keys);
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
    fn the_key_tells_whether_a_target_is_scraped_at_even_points_of_the_grid() {
        let addresses = Vec::from_iter((0..200).map(|n| format!("h{n}:1")));
        let groups = [group(
            &[],
            &Vec::from_iter(addresses.iter().map(|address| &**address)),
        )];
        let job = job("  metrics_path: /other\n  scrape_interval: 12800ms\n");
        let mut set = TargetSet::default();
        set.update(&job, Identity::Labels, &groups, 1);
        let built = set.in_order(0, |target| {
            assert_eq!(target.slots().phase_ms() as u64 / 200 % 2, target.key.0 % 2);
            assert!([0, 200].contains(&target.lead_ms()));
            let whole = target.to_target_with_url();
            assert_eq!(whole.slots(), target.slots());
            whole
        });
        assert_eq!(built.targets.len(), 200);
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
