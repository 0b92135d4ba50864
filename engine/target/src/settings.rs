//! Compares a job's settings with the previous ones, to find out how much has to be relabelled.

use crate::Histograms;
use crate::compact::SettingsInterner;
use crate::relabeller::{BuildOptions, Relabeller};
use ringscrape_config::ScrapeConfig;
use std::sync::Arc;

/// All that a target's outcome depends on, besides its discovered labels.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    /// The job's settings as given, and without the discovery sources. Targets share the latter.
    full_config: Arc<ScrapeConfig>,
    pub(crate) config: Arc<ScrapeConfig>,
    pub(crate) options: BuildOptions,
    interner: SettingsInterner,
}

impl Settings {
    /// Returns the new settings, and how they differ from the previous ones in `own`.
    pub(crate) fn after(
        own: Option<&Self>,
        given: &Arc<ScrapeConfig>,
        options: BuildOptions,
    ) -> (Self, SettingsChange) {
        let kept = own.filter(|settings| settings.are_valid_for(given));
        let sharing = kept
            .map(|settings| settings.interner.clone())
            .unwrap_or_default();
        let (config, difference) = match kept {
            Some(own) if own.options == options => (own.config.clone(), SettingsChange::None),
            Some(own) => (own.config.clone(), SettingsChange::Rules),
            None => {
                let config = without_sources(given);
                let with_own_rules = |settings: &Self| ScrapeConfig {
                    relabel_configs: settings.config.relabel_configs.clone(),
                    ..config.clone()
                };
                let difference = match own {
                    Some(own)
                        if options.reuses_equal_targets && *own.config == with_own_rules(own) =>
                    {
                        SettingsChange::Rules
                    }
                    Some(own) if own.options == options && relabel_alike(&own.config, &config) => {
                        SettingsChange::Scraping
                    }
                    _ => SettingsChange::Other,
                };
                (Arc::new(config), difference)
            }
        };
        let given = given.clone();
        let settings = Self {
            full_config: given,
            config,
            options,
            interner: sharing,
        };
        (settings, difference)
    }

    /// Whether these are the same settings, apart from the discovery sources.
    pub(crate) fn are_valid_for(&self, given: &Arc<ScrapeConfig>) -> bool {
        Arc::ptr_eq(&self.full_config, given) || *self.config == without_sources(given)
    }

    pub(crate) fn relabeller(&self) -> Relabeller<'_> {
        Relabeller::new(&self.config, self.options, self.interner.clone())
    }
}

/// How a job's settings differ from those of the previous listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SettingsChange {
    None,
    /// Only the relabelling rules or the build options differ, so some targets may stay the same.
    Rules,
    /// Only settings that relabelling does not read differ, such as limits and credentials.
    Scraping,
    Other,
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

/// Whether two settings are equal in all that [`Relabeller`] reads.
fn relabel_alike(a: &ScrapeConfig, b: &ScrapeConfig) -> bool {
    let rest_of_b = ScrapeConfig {
        rules: a.rules.clone(),
        http_client: a.http_client.clone(),
        target_limit: a.target_limit,
        keep_dropped_targets: a.keep_dropped_targets,
        failure_log_file: a.failure_log_file.clone(),
        ..b.clone()
    };
    *a == rest_of_b
        && a.rules.options() == b.rules.options()
        && a.rules.is_stored() == b.rules.is_stored()
        && Histograms::of_job(&a.rules) == Histograms::of_job(&b.rules)
}
