//! Detects a target label whose value keeps changing between discovery updates.
//!
//! In a cluster, each such change can move the target to another owner. This module does no I/O.

use ringscrape_target::CompactTarget;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// A label is reported after this many changes; one or two are probably deliberate.
const CHANGES_MIN: u32 = 3;

/// Counts the label changes in one job's targets.
#[derive(Debug, Default)]
pub(super) struct LabelChurn {
    /// The number of changes, by label name.
    changes: BTreeMap<String, u32>,
}

impl LabelChurn {
    /// Records an update that replaced the targets `gone` with `new`. Returns a label's name once,
    /// when it reaches `CHANGES_MIN` changes.
    pub(super) fn observe(
        &mut self,
        gone: &[Arc<CompactTarget>],
        new: &[Arc<CompactTarget>],
    ) -> Option<String> {
        let replica = |target: &Arc<CompactTarget>| target.placement_key.replica.index;
        let gone: HashMap<([&str; 3], u8), &Arc<CompactTarget>> = gone
            .iter()
            .map(|target| ((target.url_pieces(), replica(target)), target))
            .collect();
        let mut changed: Vec<&str> = new
            .iter()
            .filter_map(|target| {
                let former = gone.get(&(target.url_pieces(), replica(target)))?;
                let moves = former.placement_key != target.placement_key;
                moves.then(|| only_changed_label(former, target)).flatten()
            })
            .collect();
        changed.sort_unstable();
        changed.dedup();
        let mut found = None;
        for label in changed {
            let count = self.changes.entry(label.to_owned()).or_default();
            *count = count.saturating_add(1);
            if *count == CHANGES_MIN {
                found = Some(label.to_owned());
            }
        }
        found
    }
}

/// The label whose value is the only difference between two targets.
fn only_changed_label<'a>(former: &CompactTarget, target: &'a CompactTarget) -> Option<&'a str> {
    let mut change = None;
    let mut before = former.labels.iter();
    let mut after = target.labels.iter();
    loop {
        match (before.next(), after.next()) {
            (None, None) => return change,
            (Some((name, _)), Some((same, _))) if name != same => return None,
            (Some((_, value)), Some((name, other))) if value != other => {
                if change.replace(name).is_some() {
                    return None;
                }
            }
            (Some(_), Some(_)) => {}
            _ => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringscrape_config::Config;
    use ringscrape_discovery::TargetGroup;
    use ringscrape_model::labels::Labels;
    use std::path::Path;

    fn targets(clustering: &str, revision: &str, zone: &str) -> Vec<Arc<CompactTarget>> {
        let text = format!("scrape_configs:\n- job_name: j\n  clustering: {{{clustering}}}\n");
        let config = Config::parse(Path::new("/r.yml"), &text, &|_| None).unwrap();
        let labels = |n: u32| {
            Labels::from_pairs([
                ("__address__", format!("h{n}:1")),
                ("revision", revision.to_owned()),
                ("zone", zone.to_owned()),
            ])
        };
        let group = TargetGroup {
            source: "0".into(),
            targets: (0..5).map(labels).collect(),
            labels: Labels::default(),
            objects: None,
        };
        let found =
            ringscrape_target::targets(&config.scrape_configs[0], &[Arc::new(group)]).targets;
        found
            .iter()
            .map(|target| Arc::new((&**target).into()))
            .collect()
    }

    fn reported(clustering: &str, steps: &[(&str, &str)]) -> Vec<String> {
        let mut unstable = LabelChurn::default();
        let steps: Vec<_> = steps
            .iter()
            .map(|(a, b)| targets(clustering, a, b))
            .collect();
        let pairs = steps.windows(2);
        pairs
            .filter_map(|pair| unstable.observe(&pair[0], &pair[1]))
            .collect()
    }

    #[test]
    fn a_label_that_keeps_changing_is_named_once() {
        let steps = ["1", "2", "3", "4", "5", "6"].map(|revision| (revision, "a"));
        assert_eq!(reported("", &steps), ["revision"]);
        assert!(reported("", &steps[..3]).is_empty());
        assert!(reported("exclude_labels: [revision]", &steps).is_empty());
        assert!(reported("key_labels: [instance, zone]", &steps).is_empty());
        // If two labels change at once, the target counts as a new one, and no label is reported.
        let both = [("1", "a"), ("2", "b"), ("3", "c"), ("4", "d"), ("5", "e")];
        assert!(reported("", &both).is_empty());
    }

    #[test]
    fn places_follow_from_the_labels_named() {
        let places = |clustering: &str, revision: &str| {
            let mut all: Vec<_> = targets(clustering, revision, "a")
                .into_iter()
                .map(|target| target.placement_key.key.0)
                .collect();
            all.sort_unstable();
            all
        };
        assert_ne!(places("", "1"), places("", "2"));
        for stable in ["exclude_labels: [revision]", "key_labels: [instance]"] {
            assert_eq!(places(stable, "1"), places(stable, "2"), "{stable}");
            assert!(places(stable, "1").is_sorted_by(|a, b| a < b));
        }
        let merged = places("key_labels: [zone]", "1");
        assert!(merged.iter().all(|place| *place == merged[0]));
        assert_eq!(
            targets("key_labels: [zone]", "1", "a").len(),
            5,
            "all are scraped"
        );
    }
}
