//! Compares a job's settings with the previous ones, to find out how much has to be relabelled.

use crate::Histograms;
use crate::compact::Sharing;
use crate::relabeller::{Form, Relabeller};
use ringscrape_config::ScrapeConfig;
use std::sync::Arc;

/// All that a target's outcome depends on, besides its discovered labels.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    /// The job's settings as given, and without the discovery sources. Targets share the latter.
    given: Arc<ScrapeConfig>,
    pub(crate) config: Arc<ScrapeConfig>,
    pub(crate) form: Form,
    sharing: Sharing,
}

impl Settings {
    /// The settings that follow `own`, and how they differ from those.
    pub(crate) fn after(
        own: Option<&Self>,
        given: &Arc<ScrapeConfig>,
        form: Form,
    ) -> (Self, Difference) {
        let kept = own.filter(|own| own.hold_for(given));
        let sharing = kept.map(|own| own.sharing.clone()).unwrap_or_default();
        let (config, difference) = match kept {
            Some(own) if own.form == form => (own.config.clone(), Difference::None),
            Some(own) => (own.config.clone(), Difference::Rules),
            None => {
                let config = without_sources(given);
                let with_own_rules = |own: &Self| ScrapeConfig {
                    relabel_configs: own.config.relabel_configs.clone(),
                    ..config.clone()
                };
                let difference = match own {
                    Some(own) if form.keeps_equal && *own.config == with_own_rules(own) => {
                        Difference::Rules
                    }
                    Some(own) if own.form == form && relabel_alike(&own.config, &config) => {
                        Difference::Scraping
                    }
                    _ => Difference::Other,
                };
                (Arc::new(config), difference)
            }
        };
        let given = given.clone();
        let settings = Self {
            given,
            config,
            form,
            sharing,
        };
        (settings, difference)
    }

    /// Whether these are the same settings, apart from the discovery sources.
    pub(crate) fn hold_for(&self, given: &Arc<ScrapeConfig>) -> bool {
        Arc::ptr_eq(&self.given, given) || *self.config == without_sources(given)
    }

    pub(crate) fn relabeller(&self) -> Relabeller<'_> {
        Relabeller::new(&self.config, self.form, self.sharing.clone())
    }
}

/// How a job's settings differ from those of the previous listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Difference {
    None,
    /// Only in what makes targets of discovered labels, so that some targets may stay the same.
    Rules,
    /// Only in what relabelling does not read, such as limits and credentials.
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
