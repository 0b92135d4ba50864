//! Records which discovery sources found a job's groups, so that the groups are only relabelled
//! with the rules that were written for those sources.
//!
//! After a reload that changes a job's sources, the old groups stay until the new sources respond.
//! New `relabel_configs` could drop all their targets, or keep some that were never meant to be
//! scraped.

use ringscrape_config::ScrapeConfig;
use ringscrape_discovery::{JobUpdate, TargetGroup, has_same_sources};
use std::sync::Arc;

/// A [`JobUpdate`] with the origin of its groups.
pub(in crate::control) struct DiscoveryUpdate {
    pub(in crate::control) job_name: String,
    pub(in crate::control) groups: Vec<Arc<TargetGroup>>,
    pub(in crate::control) is_complete: bool,
    pub(super) origin: Origin,
}

impl DiscoveryUpdate {
    pub(in crate::control) fn new(update: JobUpdate, origin: Origin) -> Self {
        Self {
            job_name: update.job_name,
            groups: update.groups,
            is_complete: update.complete,
            origin,
        }
    }
}

/// The job settings whose discovery sources found some target groups. The default is an unknown
/// origin, whose groups may be relabelled with any settings.
#[derive(Clone, Default)]
pub(in crate::control) struct Origin(Option<Arc<ScrapeConfig>>);

impl Origin {
    pub(in crate::control) fn new(config: Arc<ScrapeConfig>) -> Self {
        Self(Some(config))
    }

    pub(super) fn has_sources_of(&self, config: &ScrapeConfig) -> bool {
        self.0
            .as_ref()
            .is_none_or(|job| has_same_sources(job, config))
    }

    /// Whether both origins are known and have the same discovery sources.
    pub(super) fn has_same_sources_as(&self, other: &Self) -> bool {
        self.0
            .as_ref()
            .zip(other.0.as_ref())
            .is_some_and(|(a, b)| has_same_sources(a, b))
    }

    /// Whether `config` may relabel the groups of this origin: it has the same sources, or the same
    /// relabelling rules as `intended`, the settings that were written for these groups.
    pub(super) fn allows_relabelling_by(
        &self,
        config: &ScrapeConfig,
        intended: &ScrapeConfig,
    ) -> bool {
        config.relabel_configs == intended.relabel_configs || self.has_sources_of(config)
    }

    /// Whether `config` has the same sources or the same relabelling rules as this origin.
    pub(super) fn shares_sources_or_rules(&self, config: &ScrapeConfig) -> bool {
        self.0
            .as_ref()
            .is_none_or(|job| self.allows_relabelling_by(config, job))
    }
}

#[cfg(test)]
mod tests {
    use super::super::Jobs;
    use super::super::job::{Job, RelabelledTargets};
    use super::super::tests::{configured, found, new_route};
    use super::super::version::JobSettingsVersion;
    use super::*;
    use ringscrape_config::Config;
    use ringscrape_target::Identity;
    use std::path::Path;

    /// A job that reads `file` and keeps the first `kept` targets.
    fn settings(file: &str, kept: usize) -> Arc<ScrapeConfig> {
        let text = format!(
            "scrape_configs: [{{job_name: j, file_sd_configs: [{{files: [{file}.json]}}], \
             relabel_configs: \
             [{{source_labels: [__address__], regex: 'h[0-{}]:1', action: keep}}]}}]",
            kept - 1
        );
        let config = Config::parse(Path::new("/r.yml"), &text, &|_| None).unwrap();
        config.scrape_configs[0].clone()
    }

    fn version(config: &Arc<ScrapeConfig>) -> JobSettingsVersion {
        JobSettingsVersion::new(config.clone(), Identity::Labels, 0)
    }

    fn running(config: &Arc<ScrapeConfig>) -> Job {
        let mut job = Job::new(version(config), new_route());
        discover(&mut job, config, 10);
        job
    }

    /// The number of targets under each version. As in a cluster, the earlier versions stay.
    fn counts(job: &Job) -> Vec<usize> {
        job.versions
            .iter()
            .map(|version| version.targets.len())
            .collect()
    }

    fn reload(job: &mut Job, config: &Arc<ScrapeConfig>) -> Vec<usize> {
        job.add_version(version(config), None);
        job.build(RelabelledTargets::default());
        counts(job)
    }

    fn discover(job: &mut Job, by: &Arc<ScrapeConfig>, targets: usize) -> Vec<usize> {
        let mut update = found("j", targets);
        update.origin = Origin::new(by.clone());
        let bases = job.relabel_inputs_for(&update).into_iter();
        let versions = bases.map(|(hash, basis)| (hash, basis.prepare(&update.groups)));
        let relabelled = RelabelledTargets {
            versions: versions.collect(),
            ..RelabelledTargets::default()
        };
        assert!(job.accepts(&update, &relabelled));
        job.apply_update(update, relabelled, 7);
        counts(job)
    }

    #[test]
    fn new_sources_with_new_rules_take_effect_when_they_answer() {
        let old = settings("a", 3);
        let new = settings("b", 5);
        let mut job = running(&old);
        let announced = job.announced_version();
        assert_eq!(reload(&mut job, &new), [3]);
        assert_eq!(discover(&mut job, &old, 2), [2]);
        assert_eq!(job.announced_version(), announced);
        // The old version keeps the targets that it shares with nodes which have not reloaded.
        assert_eq!(discover(&mut job, &new, 10), [2, 5]);
        assert_eq!(discover(&mut job, &new, 1), [2, 1]);
        assert_eq!(job.announced_version().unwrap().since_ms, 7);
    }

    #[test]
    fn rules_or_sources_alone_take_effect_at_once() {
        let mut job = running(&settings("a", 2));
        assert_eq!(reload(&mut job, &settings("a", 3)), [2, 3]);
        assert_eq!(reload(&mut job, &settings("b", 3)), [2, 3]);
        assert!(job.pending_version().is_none());
        // These rules are for sources that have not answered yet.
        assert_eq!(reload(&mut job, &settings("b", 4)), [2, 3]);
        assert_eq!(discover(&mut job, &settings("b", 3), 10), [2, 3, 4]);
    }

    #[test]
    fn the_response_for_settings_that_were_given_up_is_ignored() {
        let old = settings("a", 2);
        let new = settings("b", 5);
        let mut job = running(&old);
        reload(&mut job, &new);
        reload(&mut job, &settings("c", 6));
        assert_eq!(discover(&mut job, &new, 1), [2]);
        assert_eq!(reload(&mut job, &old), [2]);
        assert_eq!(discover(&mut job, &settings("c", 6), 1), [2]);
        assert_eq!(discover(&mut job, &old, 1), [1]);
    }

    #[test]
    fn waiting_settings_outlast_a_change_of_keys_but_not_the_removal_of_the_job() {
        let mut jobs = Jobs::new(1);
        let mut job = configured("j", None);
        let update = |by: &Arc<ScrapeConfig>| DiscoveryUpdate {
            origin: Origin::new(by.clone()),
            ..found("j", 10)
        };
        for config in [settings("a", 2), settings("b", 5)] {
            job.config = config;
            jobs.apply(std::slice::from_ref(&job), 0, 0);
            jobs.update(update(&settings("a", 2)), 0);
        }
        jobs.set_key_kind(Identity::UrlAndLabels, 0);
        let announced = jobs.job_versions();
        jobs.update(update(&job.config), 0);
        assert_eq!(jobs.active_count(), 5);
        assert_ne!(jobs.job_versions(), announced);

        let mut job = running(&settings("a", 2));
        reload(&mut job, &settings("b", 5));
        job.set_removed(true);
        assert!(job.pending_version().is_none());
    }

    #[test]
    fn settings_wait_only_for_a_limited_time_however_often_they_change() {
        let mut jobs = Jobs::new(1);
        let mut job = configured("j", None);
        let mut reload = |jobs: &mut Jobs, config| {
            job.config = config;
            jobs.apply(std::slice::from_ref(&job), 0, 0);
        };
        let old = settings("a", 2);
        let last = settings("c", 6);
        reload(&mut jobs, old.clone());
        let mut update = found("j", 10);
        update.origin = Origin::new(old.clone());
        jobs.update(update, 0);
        reload(&mut jobs, settings("b", 5));
        let end = tokio::time::Instant::now() + std::time::Duration::from_secs(75);
        assert_eq!(jobs.effective_configs(std::slice::from_ref(&last)), [old]);
        reload(&mut jobs, last.clone());
        assert!(jobs.end_waits(tokio::time::Instant::now(), 0).is_empty());
        assert_eq!(jobs.take_settings_after_wait(), None);
        let touched = jobs.end_waits(end, 0);
        jobs.reconcile(&touched, 0);
        assert_eq!(jobs.active_count(), 6);
        assert_eq!(jobs.take_settings_after_wait(), Some(vec![last]));
        assert!(jobs.end_waits(end, 0).is_empty());
    }
}
