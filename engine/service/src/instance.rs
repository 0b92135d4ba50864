//! Parses and validates a stored configuration into jobs and endpoints, under the node's rules.
//!
//! Dry runs, updates and configurations read from the store all get the same checks.
//!
//! An endpoint with the same settings as one in the node's configuration file is treated as that
//! endpoint. Any other is identified by its URL, without credentials and query, and a hash of its
//! settings. Equal settings therefore share a cursor (read position) in the WAL, and
//! different settings never do. After a change the old endpoint keeps sending its backlog for a
//! while.

use ringscrape_base::key::TargetKey;
use ringscrape_client::reach;
use ringscrape_config::scraping_service::{InstanceLimits, Networks, ServiceSettings};
use ringscrape_config::{
    Config, Endpoint, EndpointConfig, Global, InstanceConfig, ScrapeConfig, ScrapeRules, StartAt,
    format_duration, hash_endpoint, read_instance,
};
use ringscrape_model::labels::Labels;
use ringscrape_model::routing::{member_identity, split_member};
use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// The limits and defaults that the node's configuration file sets for all stored configurations.
#[derive(Clone, PartialEq, Eq)]
pub struct InstanceRules {
    limits: InstanceLimits,
    secrets: BTreeMap<String, String>,
    networks: Arc<Networks>,
    defaults: Global,
    endpoints: Vec<Arc<Endpoint>>,
    jobs: HashSet<String>,
}

/// Leaves out the secrets.
impl fmt::Debug for InstanceRules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InstanceRules")
            .field("limits", &self.limits)
            .field("networks", &self.networks)
            .finish_non_exhaustive()
    }
}

/// A parsed and validated stored configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instance {
    /// Its jobs; names are unique.
    pub scrape_configs: Vec<Arc<ScrapeConfig>>,
    /// The remote-write endpoints for the configuration's samples. No two have the same
    /// `Endpoint::identity`.
    pub endpoints: Vec<Arc<Endpoint>>,
}

impl InstanceRules {
    /// Derives the rules from the node's configuration file. `secrets` holds the contents of the
    /// secret files that `settings` names.
    pub fn new(
        config: &Config,
        settings: &ServiceSettings,
        secrets: BTreeMap<String, String>,
    ) -> Self {
        let jobs = config.scrape_configs.iter();
        Self {
            limits: settings.limits,
            secrets,
            networks: Arc::new(settings.allow_networks.clone()),
            defaults: config.defaults.clone(),
            endpoints: config.remote_write.clone(),
            jobs: jobs.map(|job| job.job_name.clone()).collect(),
        }
    }

    /// The limits on each stored configuration.
    pub fn limits(&self) -> &InstanceLimits {
        &self.limits
    }

    /// The shortest scrape interval allowed; never longer than the default interval in the node's
    /// configuration file.
    fn interval_min_ms(&self) -> u64 {
        let of_file = self.defaults.scrape_interval_ms;
        self.limits.scrape_interval_min_ms.min(of_file)
    }
}

impl Instance {
    /// Parses and validates the configuration called `name`.
    ///
    /// # Errors
    /// All problems found, with line and column where known. The messages contain no secrets.
    pub fn parse(name: &str, text: &str, rules: &InstanceRules) -> Result<Self, Vec<String>> {
        let limits = &rules.limits;
        if exceeds(limits.config_bytes_max, text.len()) {
            let found = text.len();
            let most = limits.config_bytes_max;
            return Err(vec![format!(
                "the configuration has {found} bytes; at most {most} are allowed"
            )]);
        }
        let config = read_instance(text, &rules.defaults, &rules.secrets)
            .map_err(|problems| problems.iter().map(ToString::to_string).collect::<Vec<_>>())?;
        let mut problems = exceeded_limits(&config, limits);
        problems.extend(short_interval_errors(&config, rules.interval_min_ms()));
        problems.extend(forbidden_address_errors(&config, &rules.networks));
        for job in &config.scrape_configs {
            if rules.jobs.contains(&job.job_name) {
                let name = &job.job_name;
                problems.push(format!(
                    "job name {name:?} is taken by a job of the node's file"
                ));
            }
        }
        if !problems.is_empty() {
            return Err(problems);
        }
        let placement = config
            .has_one_owner
            .then(|| (ring_key(name), xxh3_64(text.as_bytes())));
        let mut jobs = Vec::<Arc<ScrapeConfig>>::with_capacity(config.scrape_configs.len());
        for job in &config.scrape_configs {
            let mut job = with_limits(job, rules, placement);
            ringscrape_config::name_config_budget(&mut job, name);
            // Jobs with equal scrape rules share one `Arc` of them, so that their targets can share
            // cached relabelling results.
            if let Some(same) = jobs.iter().find(|have| have.rules == job.rules) {
                job.rules = same.rules.clone();
            }
            jobs.push(Arc::new(job));
        }
        Ok(Self {
            scrape_configs: jobs,
            endpoints: endpoints(config.remote_write, &config.external_labels, rules),
        })
    }

    /// The names of its jobs.
    pub fn job_names(&self) -> impl Iterator<Item = &str> {
        self.scrape_configs.iter().map(|job| job.job_name.as_str())
    }
}

/// The ring position of all targets of a configuration with `distribute_by: config`.
fn ring_key(name: &str) -> TargetKey {
    TargetKey(xxh3_64(name.as_bytes()))
}

/// Whether `count` exceeds `limit`; a limit of 0 means none.
fn exceeds(limit: u64, count: usize) -> bool {
    limit > 0 && count as u64 > limit
}

fn exceeded_limits(config: &InstanceConfig, limits: &InstanceLimits) -> Vec<String> {
    let statics = config
        .scrape_configs
        .iter()
        .flat_map(|job| &job.static_configs);
    let targets: usize = statics.map(|group| group.targets.len()).sum();
    let endpoints = config.remote_write.as_ref().map_or(0, Vec::len);
    let counts = [
        ("jobs", config.scrape_configs.len(), limits.jobs_max),
        ("endpoints", endpoints, limits.endpoints_max),
        ("targets", targets, limits.targets_max),
    ];
    let exceeded_limits = counts.into_iter().filter(|(_, n, most)| exceeds(*most, *n));
    let message = |(what, found, most)| {
        format!("the configuration has {found} {what}; at most {most} are allowed")
    };
    exceeded_limits.map(message).collect()
}

/// Returns an error message for each interval in `config` that is shorter than `least_ms`.
/// Intervals set by target labels are checked later, when targets are discovered.
fn short_interval_errors(config: &InstanceConfig, least_ms: u64) -> Vec<String> {
    let mut problems = Vec::new();
    for job in &config.scrape_configs {
        let sources = job.http_sd_configs.iter();
        let others = job
            .sd_configs
            .iter()
            .map(|source| source.settings.count("refresh_interval"));
        let sources = sources
            .map(|source| source.refresh_interval_ms)
            .chain(others.filter(|ms| *ms > 0));
        let sources = sources.map(|ms| ("refresh_interval", ms));
        let own = [("scrape_interval", job.scrape_interval_ms)];
        for (key, ms) in own.into_iter().chain(sources) {
            if ms < least_ms {
                problems.push(format!(
                    "job {:?}: `{key}` of {} is too short; stored configurations must use {} or \
                     more (`limits.scrape_interval`)",
                    job.job_name,
                    format_duration(ms),
                    format_duration(least_ms)
                ));
            }
        }
    }
    problems
}

/// Errors for URLs whose IP address is outside the allowed networks. Host names are checked when
/// they are resolved.
fn forbidden_address_errors(config: &InstanceConfig, networks: &Networks) -> Vec<String> {
    let mut urls = Vec::new();
    for job in &config.scrape_configs {
        urls.extend(job.http_client.urls());
        for source in &job.sd_configs {
            urls.extend(source.settings.urls());
            urls.extend(source.http_client.urls());
        }
        for source in &job.http_sd_configs {
            urls.push(&source.url);
            urls.extend(source.http_client.urls());
        }
    }
    for endpoint in config.remote_write.iter().flatten() {
        urls.push(&endpoint.url);
        urls.extend(endpoint.http_client.urls());
    }
    let check = |url: &str| reach::check(networks, &url::Url::parse(url).ok()?).err();
    urls.into_iter().filter_map(check).collect()
}

/// Applies the limits of stored configurations to a job. With `distribute_by: config`, `placement`
/// is the configuration's ring position and the hash of its text.
fn with_limits(
    job: &ScrapeConfig,
    rules: &InstanceRules,
    placement: Option<(TargetKey, u64)>,
) -> ScrapeConfig {
    let lower = |configured: u64, limit: u64| match (configured, limit) {
        (configured, 0) => configured,
        (0, limit) => limit,
        (configured, limit) => configured.min(limit),
    };
    let networks = Some(rules.networks.clone());
    let mut with_limits = job.clone();
    with_limits.unit = placement.map(|(key, _)| key);
    with_limits.interval_min_ms = rules.interval_min_ms();
    with_limits.unit_version = placement.map_or(0, |(_, hash)| hash);
    with_limits.rules = Arc::new(ScrapeRules {
        sample_limit: lower(job.rules.sample_limit, rules.limits.series_max),
        body_size_limit_bytes: lower(job.rules.body_size_limit_bytes, rules.limits.bytes_max),
        networks: networks.clone(),
        ..(*job.rules).clone()
    });
    // Let discovery return up to twice `targets_max` targets rather than cutting off at the limit,
    // so that the job can exceed the limit and its scrapes can report that.
    let most = rules.limits.targets_max.saturating_mul(2);
    let targets_max = Some(most).filter(|most| *most > 0);
    for source in &mut with_limits.sd_configs {
        source.targets_max = targets_max;
        source.networks.clone_from(&networks);
    }
    for source in &mut with_limits.http_sd_configs {
        source.targets_max = targets_max;
        source.networks.clone_from(&networks);
    }
    with_limits
}

fn endpoints(
    given: Option<Vec<Arc<Endpoint>>>,
    external_labels: &Labels,
    rules: &InstanceRules,
) -> Vec<Arc<Endpoint>> {
    let is_given = given.is_some();
    let own = given.unwrap_or_else(|| rules.endpoints.clone());
    let mut endpoints = Vec::<Arc<Endpoint>>::with_capacity(own.len());
    for endpoint in own {
        let mut endpoint = EndpointConfig::from(&*endpoint);
        endpoint.external_labels = external_labels.clone();
        let hash = hash_endpoint(&endpoint);
        let same = |file: &&Arc<Endpoint>| hash_endpoint(&EndpointConfig::from(&***file)) == hash;
        let endpoint = match rules.endpoints.iter().find(same) {
            Some(file) => file.clone(),
            None => {
                endpoint.identity = identity(&endpoint);
                // A new endpoint must not inherit the WAL position of another configuration's
                // endpoint.
                endpoint.former_identities.clear();
                endpoint.start_at = StartAt::Now;
                // Endpoints from the node's own configuration file are not restricted to the
                // allowed networks.
                endpoint.networks = is_given.then(|| rules.networks.clone());
                Arc::new(Endpoint::from(&endpoint))
            }
        };
        if endpoints.iter().all(|e| e.identity != endpoint.identity) {
            endpoints.push(endpoint);
        }
    }
    endpoints
}

/// An identity is shown to users, so it has neither the URL's query nor any header, which may hold
/// secrets.
fn identity(endpoint: &EndpointConfig) -> String {
    let member = split_member(&endpoint.identity).filter(|_| endpoint.routing.spread.is_some());
    let Some((name, url)) = member else {
        let url = endpoint.display_url();
        let hash = hash_endpoint(endpoint);
        return format!("{url} #{hash:016x}");
    };
    // The URLs of one `remote_write` entry split the series among themselves only if they all have
    // the same name.
    let hash = hash_endpoint(&EndpointConfig {
        url: String::new(),
        ..endpoint.clone()
    });
    member_identity(&format!("{name} #{hash:016x}"), url)
}

#[cfg(test)]
mod tests;
