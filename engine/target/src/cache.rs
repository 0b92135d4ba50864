//! A cache of relabelling results, so that only a job's new targets are built.
//!
//! Discovery reports all groups again whenever one changes, and building a target costs hundreds of
//! times more than comparing its labels.

mod list;
mod prefilter;

use super::{Discovered, FAILED_KEPT_MAX, FailedTarget, JobTargets, Outcome};
use crate::size::JobRoom;
use crate::{Identity, TargetGroup, populate, populate_large};
use ahash::{AHashMap, AHashSet};
use list::ListCache;
use ringscrape_cluster::TargetKey;
use ringscrape_config::ScrapeConfig;
use ringscrape_model::labels::Labels;
use std::sync::Arc;

/// How many dropped targets of an [`crate::ObjectList`] (a source's discovered objects, such as
/// pods) are kept for display, unless `keep_dropped_targets` is set. Keeping all for a large
/// cluster would make gigabytes of JSON.
const DROPPED_OF_OBJECTS_DEFAULT: usize = 1000;

/// Invalid targets are kept for display until their discovered labels have this many bytes.
const FAILED_BYTES_MAX: usize = 4 << 20;

/// The results of relabelling a job's discovered targets.
#[derive(Debug, Default, Clone)]
pub struct TargetCache {
    identity: Identity,
    /// The job's settings as last given, and a copy of them without the discovery sources. The
    /// targets share that copy.
    configs: Option<(Arc<ScrapeConfig>, Arc<ScrapeConfig>)>,
    /// Relabelling results, keyed by the target's own labels and its group's labels.
    outcomes: AHashMap<(Labels, Labels), Outcome>,
    /// Relabelling results for each `ObjectList` (a source's discovered objects, such as pods),
    /// keyed by its id.
    lists: AHashMap<u64, ListCache>,
    /// The large targets for which the job had room.
    large: AHashMap<Discovered, Outcome>,
}

/// The position reached in an incremental pass over the targets of some groups.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    group: usize,
    target: usize,
}

impl Progress {
    /// Fills the caches ahead of [`TargetCache::targets`]: relabels at least one target, and
    /// continues while `has_time` returns true. Returns whether all targets are done.
    pub fn advance(
        &mut self,
        groups: &[Arc<TargetGroup>],
        has_time: &dyn Fn() -> bool,
        caches: &mut [(&mut TargetCache, &Arc<ScrapeConfig>)],
    ) -> bool {
        while let Some(group) = groups.get(self.group) {
            while let Some(own) = group.targets.get(self.target) {
                self.target += 1;
                for (cache, config) in caches.iter_mut() {
                    let config = cache.configure(config);
                    let entry = cache.outcomes.entry((own.clone(), group.labels.clone()));
                    entry.or_insert_with(|| {
                        let discovered = Discovered::of_group(own, &group.labels);
                        cache.identity.apply(populate(&config, &discovered))
                    });
                }
                if !has_time() {
                    return false;
                }
            }
            if let Some(list) = &group.objects {
                for (cache, config) in caches.iter_mut() {
                    let config = cache.configure(config);
                    let cached = cache
                        .lists
                        .entry(list.id)
                        .or_insert_with(|| ListCache::new(&config, cache.identity));
                    if !cached.prepare(list, has_time) {
                        return false;
                    }
                }
            }
            (self.group, self.target) = (self.group + 1, 0);
        }
        true
    }
}

/// A copy of `config` without its discovery sources, which have no effect on relabelling.
fn without_sources(config: &ScrapeConfig) -> ScrapeConfig {
    ScrapeConfig {
        static_configs: Vec::new(),
        file_sd_configs: Vec::new(),
        http_sd_configs: Vec::new(),
        sd_configs: Vec::new(),
        ..config.clone()
    }
}

impl TargetCache {
    /// An empty cache that gives targets this kind of key.
    #[doc(hidden)]
    pub fn new(identity: Identity) -> Self {
        Self {
            identity,
            ..Self::default()
        }
    }

    /// A cache with this kind of key, and with as many of this cache's results as can be converted.
    #[doc(hidden)]
    pub fn with_identity(&self, identity: Identity) -> Self {
        if identity == self.identity {
            return self.clone();
        } else if self.identity != Identity::UrlAndLabels {
            return Self::new(identity);
        }
        let mut cache = Self {
            identity,
            ..self.clone()
        };
        for outcome in cache.outcomes.values_mut().chain(cache.large.values_mut()) {
            *outcome = identity.apply(outcome.clone());
        }
        (cache.lists.values_mut()).for_each(|list| list.set_identity(identity));
        cache
    }

    /// The kind of key that the targets get.
    #[doc(hidden)]
    pub fn identity(&self) -> Identity {
        self.identity
    }

    /// Whether the cached results are valid for these settings.
    pub fn holds_for(&self, config: &Arc<ScrapeConfig>) -> bool {
        self.configs.as_ref().is_some_and(|(given, of_targets)| {
            Arc::ptr_eq(given, config) || **of_targets == without_sources(config)
        })
    }

    /// Clears the cache if the job's settings have changed. Returns the settings without their
    /// discovery sources.
    fn configure(&mut self, config: &Arc<ScrapeConfig>) -> Arc<ScrapeConfig> {
        let of_targets = match &self.configs {
            Some((_, of_targets)) if self.holds_for(config) => of_targets.clone(),
            _ => {
                self.outcomes.clear();
                self.lists.clear();
                self.large.clear();
                Arc::new(without_sources(config))
            }
        };
        self.configs = Some((config.clone(), of_targets.clone()));
        of_targets
    }

    /// Builds the targets of a job from all its groups. Targets that the previous call also
    /// returned keep their `Arc`s, unless the settings have changed.
    pub fn targets(
        &mut self,
        config: &Arc<ScrapeConfig>,
        groups: &[Arc<TargetGroup>],
    ) -> JobTargets {
        self.build(config, groups, DROPPED_OF_OBJECTS_DEFAULT)
    }

    pub(crate) fn build(
        &mut self,
        config: &Arc<ScrapeConfig>,
        groups: &[Arc<TargetGroup>],
        dropped_of_objects_default: usize,
    ) -> JobTargets {
        let config = &self.configure(config);
        let dropped_max = |default| match config.keep_dropped_targets {
            0 => default,
            limit => usize::try_from(limit).unwrap_or(usize::MAX),
        };
        let mut lists_before = std::mem::take(&mut self.lists);
        let mut before = std::mem::take(&mut self.outcomes);
        let mut collector = Collector {
            config,
            dropped_max: dropped_max(usize::MAX),
            keys: AHashSet::with_capacity(before.len()),
            identity: self.identity,
            room: JobRoom::new(config),
            large_before: std::mem::take(&mut self.large),
            large: AHashMap::new(),
            failed_bytes: 0,
            result: JobTargets::default(),
        };
        self.outcomes.reserve(before.len());
        for group in groups {
            for own in &group.targets {
                let discovered = Discovered::of_group(own, &group.labels);
                let key = (own.clone(), group.labels.clone());
                // Also look among the results of this pass, because the same target may be listed
                // twice.
                let cached = before.remove(&key).or_else(|| self.outcomes.remove(&key));
                let outcome =
                    cached.unwrap_or_else(|| self.identity.apply(populate(config, &discovered)));
                collector.add(group, &discovered, &outcome);
                self.outcomes.insert(key, outcome);
            }
            let Some(list) = &group.objects else {
                continue;
            };
            let cached = self.lists.entry(list.id).or_insert_with(|| {
                lists_before
                    .remove(&list.id)
                    .unwrap_or_else(|| ListCache::new(config, self.identity))
            });
            let kept = cached.kept(list);
            for one in kept {
                collector.add(group, &one.discovered, &one.outcome);
            }
            let result = &mut collector.result;
            let dropped_count = list.target_count() - kept.len();
            let room = dropped_max(dropped_of_objects_default).saturating_sub(result.dropped.len());
            result
                .dropped
                .extend(list::dropped(list, kept, room.min(dropped_count)));
            result.dropped_count += dropped_count as u64;
        }
        let Collector {
            keys,
            large,
            mut result,
            ..
        } = collector;
        self.identity.tell_apart(&mut result.targets);
        self.large = large;
        result.target_limit_exceeded =
            config.target_limit > 0 && keys.len() as u64 > config.target_limit;
        result
    }
}

/// Sorts one job's relabelling results into valid, duplicate, dropped and invalid targets.
struct Collector<'a> {
    config: &'a Arc<ScrapeConfig>,
    dropped_max: usize,
    keys: AHashSet<TargetKey>,
    identity: Identity,
    room: JobRoom,
    /// The large targets of the previous pass, and of this one.
    large_before: AHashMap<Discovered, Outcome>,
    large: AHashMap<Discovered, Outcome>,
    failed_bytes: usize,
    result: JobTargets,
}

impl Collector<'_> {
    fn add(&mut self, group: &TargetGroup, discovered: &Discovered, outcome: &Outcome) {
        let result = &mut self.result;
        match outcome {
            // Targets with equal keys have equal labels and URL, barring a collision of the 64-bit
            // hash.
            Outcome::Target(target) if self.keys.insert(target.common_key) => {
                result.targets.push(target.clone());
            }
            Outcome::Replicas(replicas) if self.keys.insert(replicas[0].common_key) => {
                result.targets.extend(replicas.iter().cloned());
            }
            Outcome::Target(_) | Outcome::Replicas(_) => result.duplicate_count += 1,
            Outcome::Dropped => {
                result.dropped_count += 1;
                if result.dropped.len() < self.dropped_max {
                    result.dropped.push(discovered.clone());
                }
            }
            Outcome::Failed(reason) => {
                result.failed_count += 1;
                if result.failed.len() < FAILED_KEPT_MAX && self.failed_bytes < FAILED_BYTES_MAX {
                    let discovered = discovered.labels(self.config);
                    self.failed_bytes += discovered.byte_len();
                    result.failed.push(FailedTarget {
                        source: group.source.clone(),
                        discovered,
                        reason: reason.to_string(),
                    });
                }
            }
            Outcome::Large(key, _) if self.keys.contains(key) => result.duplicate_count += 1,
            Outcome::Large(_, added_bytes) => {
                let outcome = self.large(discovered, *added_bytes);
                self.add(group, discovered, &outcome);
            }
        }
    }

    /// Builds a large target if the job has room for it. Those that are listed first get the room.
    fn large(&mut self, discovered: &Discovered, added_bytes: u32) -> Outcome {
        if let Err(reason) = self.room.take(added_bytes) {
            return Outcome::failed(&reason);
        }
        let known = self.large_before.remove(discovered);
        let outcome =
            known.unwrap_or_else(|| self.identity.apply(populate_large(self.config, discovered)));
        self.large.insert(discovered.clone(), outcome.clone());
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::super::targets;
    use super::super::tests::{group, job};
    use super::*;
    use crate::{LabelWriter, Object, ObjectList};
    use proptest::prelude::*;

    /// Job settings for the tests; some drop targets, and one makes targets invalid.
    const JOBS: [&str; 4] = [
        "",
        "  relabel_configs: [{source_labels: [l], regex: b, action: drop}]\n",
        "  keep_dropped_targets: 2\n  relabel_configs:\n  \
         - {source_labels: [l], regex: '[bc]', action: drop}\n",
        "  target_limit: 3\n  relabel_configs:\n  \
         - {source_labels: [l], regex: a, target_label: __scrape_interval__, replacement: x}\n",
    ];

    fn groups() -> impl Strategy<Value = Vec<Arc<TargetGroup>>> {
        let address = prop::sample::select(vec!["h:1", "h:2", "h:3", "h:4", ""]);
        let addresses = prop::collection::vec(address, 0..4);
        let label = prop::sample::select(vec!["a", "b", "c", ""]);
        let one = (label, addresses).prop_map(|(label, all)| group(&[("l", label)], &all));
        prop::collection::vec(one, 0..5)
    }

    #[test]
    fn other_static_targets_rebuild_none_of_those_that_stay() {
        let groups = [group(&[], &["h:1"])];
        let mut known = TargetCache::default();
        let mut first = |text| known.targets(&job(text), &groups).targets.remove(0);
        let before = first("  static_configs: [{targets: ['h:1']}]\n");
        let after = first("  static_configs: [{targets: ['h:1', 'h:2']}]\n");
        assert!(Arc::ptr_eq(&before, &after));
        assert!(!Arc::ptr_eq(&before, &first("  sample_limit: 1\n")));
    }

    /// A fake pod: its id and its number of ports. Each port is a target, and all of them have the
    /// id as a label.
    struct Pod(u8, usize);

    impl Object for Pod {
        fn target_count(&self) -> usize {
            self.1
        }

        fn write_labels(&self, target: usize, out: &mut LabelWriter<'_>) {
            out.set(&[b"__meta_", b"pod"], &|| self.0.to_string());
            out.set(&[b"__meta_", b"port"], &|| target.to_string());
            out.set(&[b"__address__"], &|| format!("h{}:1{target}", self.0));
        }

        fn is_common(&self, label: &str) -> bool {
            label == "__meta_pod"
        }
    }

    const RULES: [&str; 8] = [
        "{source_labels: [__meta_pod], regex: '[0-3]', action: keep}",
        "{source_labels: [__meta_pod, __meta_port], regex: '[^2];1', action: drop}",
        "{source_labels: [job], regex: j, action: keep}",
        "{target_label: __meta_pod, replacement: '2'}",
        "{target_label: '${1}__meta_pod', replacement: '1'}",
        "{regex: __meta_port, replacement: __meta_pod, action: labelmap}",
        "{regex: __meta_port, action: labeldrop}",
        "{source_labels: [__meta_port], regex: '2', target_label: __address__}",
    ];

    /// Builds the same targets twice: as a group that refers to `list`, and as a group of plain
    /// label sets.
    fn both_forms(list: &ObjectList, config: &ScrapeConfig) -> [[Arc<TargetGroup>; 1]; 2] {
        let (mut lazy, mut plain) = (TargetGroup::default(), TargetGroup::default());
        lazy.objects = Some(Arc::new(list.clone()));
        for (_, object) in &list.entries {
            let labels = |index| Discovered::of_object(object, index).labels(config);
            plain.targets.extend((0..object.target_count()).map(labels));
        }
        [[Arc::new(lazy)], [Arc::new(plain)]]
    }

    proptest! {
        #[test]
        fn objects_give_the_targets_that_their_labels_give(
            rules in prop::collection::vec(prop::sample::select(RULES.to_vec()), 0..4),
            edits in prop::collection::vec((0..6_u8, 0..4_usize, 0..6, any::<bool>()), 1..12),
        ) {
            let config = job(&format!("  relabel_configs: [{}]", rules.join(", ")));
            let summary = |found: JobTargets| {
                let mut dropped: Vec<_> = found.dropped.iter().map(|d| d.labels(&config)).collect();
                dropped.sort();
                let kept = found.targets.iter().map(|one| (one.key, one.discovered_labels()));
                (kept.collect::<Vec<_>>(), dropped, found.dropped_count, found.failed)
            };
            let (mut cache, mut list) = (TargetCache::default(), ObjectList::default());
            for (pod, ports, removed, has_time) in edits {
                let [lazy, plain] = both_forms(&list, &config);
                cache.targets(&config, &lazy);
                let mut positions = 0..;
                list.retain(&mut |_| positions.next() != Some(removed));
                list.push(Arc::new(Pod(pod, ports)));
                // The next list is prepared while the previous one is still in use.
                let [next, _] = both_forms(&list, &config);
                Progress::default().advance(&next, &|| has_time, &mut [(&mut cache, &config)]);
                let found = summary(cache.targets(&config, &lazy));
                prop_assert_eq!(found, summary(targets(&config, &plain)));
            }
        }

        #[test]
        fn what_is_known_changes_no_result(
            steps in prop::collection::vec((0..JOBS.len(), any::<bool>(), groups()), 1..8),
        ) {
            let jobs = JOBS.map(job);
            let mut known = TargetCache::default();
            for (index, is_anew, groups) in steps {
                let config = match is_anew {
                    true => job(JOBS[index]),
                    false => jobs[index].clone(),
                };
                Progress::default().advance(&groups, &|| is_anew, &mut [(&mut known, &config)]);
                let found = known.targets(&config, &groups);
                let expected = targets(&config, &groups);
                prop_assert_eq!(format!("{found:?}"), format!("{expected:?}"));
                let again = known.targets(&config, &groups).targets;
                prop_assert_eq!(again.len(), found.targets.len());
                prop_assert!(again.iter().zip(&found.targets).all(|(a, b)| Arc::ptr_eq(a, b)));
            }
        }
    }
}
