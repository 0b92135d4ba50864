//! Relabels one discovered target, and builds its URL and final labels.

use crate::compact::SettingsInterner;
use crate::discovered::Defaults;
use crate::objects::Wanted;
use crate::outcome::{LargeTarget, Outcome};
use crate::prefilter::Prefilter;
use crate::read_labels::ReadLabels;
use crate::{
    ADDRESS, CompactTarget, Discovered, Histograms, INTERVAL, Identity, METRICS_PATH, Object,
    PARAM_PREFIX, RESERVED_PREFIX, SCHEME, TIMEOUT, Target, TargetUrl, UNIX_SOCKET, ZONE,
    placement_key, size, url,
};
use ringscrape_cluster::member::{JobId, ZoneId};
use ringscrape_cluster::{PlacementKey, Replica, TargetKey};
use ringscrape_config::{ScrapeConfig, format_duration, parse_duration_ms};
use ringscrape_model::labels::{LabelsBuilder, Value};
use ringscrape_model::relabel::{Limit, Verdict};
use ringscrape_model::shown::shortened;
use std::sync::Arc;

/// The maximum length of the error message of an invalid target. The message may quote a label, and
/// is stored per target.
const REASON_BYTES_MAX: usize = 400;

/// How targets are built, apart from their job's settings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct BuildOptions {
    pub(crate) identity: Identity,
    /// Whether the existing target is reused if changed rules produce an equal one.
    pub(crate) reuses_equal_targets: bool,
}

/// Which labels relabelling builds, and whether it keeps a large target.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RelabelMode {
    /// Only the discovered labels that can affect it.
    ReadLabels,
    AllLabels,
    /// All labels, and a large target is kept.
    KeepLarge,
}

/// Relabels the targets of one job on one thread.
pub(crate) struct Relabeller<'a> {
    config: &'a Arc<ScrapeConfig>,
    options: BuildOptions,
    interner: SettingsInterner,
    defaults: Defaults,
    prefilter: Option<Prefilter>,
    read_labels: ReadLabels,
    /// Reused, so that most labels need no allocation.
    labels: LabelsBuilder,
}

impl<'a> Relabeller<'a> {
    pub(crate) fn new(
        config: &'a Arc<ScrapeConfig>,
        options: BuildOptions,
        sharing: SettingsInterner,
    ) -> Self {
        Self {
            config,
            options,
            interner: sharing,
            defaults: Defaults::of(config),
            prefilter: None,
            read_labels: ReadLabels::new(&config.relabel_configs),
            labels: LabelsBuilder::new(),
        }
    }

    /// Relabels a target, but does not keep a large one.
    pub(crate) fn target(&mut self, discovered: &Discovered) -> Outcome {
        match self.relabel(discovered, RelabelMode::ReadLabels) {
            // The size limits depend on the size of all discovered labels, so try again with all of
            // them.
            Outcome::Failed(_) | Outcome::LargeTarget(_) if discovered.object.is_some() => {
                self.relabel(discovered, RelabelMode::AllLabels)
            }
            outcome => outcome,
        }
    }

    /// Relabels a target. The outcome is never `LargeTarget`.
    pub(crate) fn large_target(&mut self, discovered: &Discovered) -> Outcome {
        self.relabel(discovered, RelabelMode::KeepLarge)
    }

    /// Relabels all targets of an object.
    pub(crate) fn object(&mut self, object: &Arc<dyn Object>) -> Outcome {
        let rules = &self.config.relabel_configs;
        let prefilter = self.prefilter.get_or_insert_with(|| Prefilter::new(rules));
        let candidates = prefilter.candidates(&**object).into_iter();
        let outcomes = candidates.map(|index| self.target(&Discovered::of_object(object, index)));
        Outcome::of_all(outcomes)
    }

    /// Converts an outcome from earlier settings, which must relabel in the same way, to the
    /// current settings.
    pub(crate) fn with_current_settings(&mut self, outcome: &Outcome) -> Outcome {
        match outcome {
            Outcome::Target(target) => Outcome::Target(Arc::new(
                target.with_config(self.config, &mut self.interner),
            )),
            Outcome::Several(all) => Outcome::of_all(
                all.iter()
                    .map(|outcome| self.with_current_settings(outcome)),
            ),
            other => other.clone(),
        }
    }

    fn relabel(&mut self, discovered: &Discovered, pass: RelabelMode) -> Outcome {
        let config = self.config;
        let labels = &mut self.labels;
        let failed =
            |reason: &str| Outcome::failed(discovered, &shortened(reason, REASON_BYTES_MAX));
        let wanted = match pass {
            RelabelMode::ReadLabels => Wanted::Read(&mut self.read_labels),
            RelabelMode::AllLabels | RelabelMode::KeepLarge => Wanted::All,
        };
        discovered.write_labels(&self.defaults, wanted, labels);
        let discovered_bytes = size::discovered_bytes(discovered, labels);
        let limit = Limit::of_target(labels);
        match config.relabel_configs.apply_within(labels, limit) {
            Ok(Verdict::Keep) => {}
            Ok(Verdict::Drop) => return Outcome::Dropped,
            Err(excess) => return failed(&format!("`relabel_configs`: {excess}")),
        }
        let mut target = match build(config, labels, discovered) {
            Ok(target) => target,
            Err(reason) => return failed(&reason),
        };
        if let Some(reason) = &mut target.blocked {
            *reason = shortened(reason, REASON_BYTES_MAX).into_owned();
        }
        match size::added_bytes(&target, discovered_bytes) {
            Ok(added_bytes @ 1..) if pass != RelabelMode::KeepLarge => {
                return Outcome::LargeTarget(Arc::new(LargeTarget {
                    discovered: target.discovered,
                    common_key: target.common_key,
                    added_bytes,
                }));
            }
            Ok(_) => {}
            Err(reason) => return failed(&reason),
        }
        let mut keyed = |target| {
            let target = self.options.identity.apply(target);
            let compact = CompactTarget::new(target, |settings| self.interner.intern(settings));
            Outcome::Target(Arc::new(compact))
        };
        if config.replica_label.is_empty() {
            return keyed(target);
        }
        let replicas = Replica::of(config.replication_factor);
        Outcome::of_all(replicas.map(|replica| keyed(target.with_replica(replica))))
    }
}

/// The labels that say how a target is scraped. One pass finds them faster than a search for each.
#[derive(Default)]
struct ReservedLabels<'a> {
    address: &'a str,
    interval: &'a str,
    timeout: &'a str,
    scheme: &'a str,
    path: &'a str,
    unix_socket: &'a str,
    zone: &'a str,
    instance: &'a str,
}

impl<'a> ReservedLabels<'a> {
    fn of(labels: &'a LabelsBuilder) -> Self {
        let mut found = Self::default();
        for (name, value) in labels.iter() {
            let Value::Text(text) = value else { continue };
            match name {
                ADDRESS => found.address = text,
                INTERVAL => found.interval = text,
                TIMEOUT => found.timeout = text,
                SCHEME => found.scheme = text,
                METRICS_PATH => found.path = text,
                UNIX_SOCKET => found.unix_socket = text,
                ZONE => found.zone = text,
                "instance" => found.instance = text,
                _ => {}
            }
        }
        found
    }
}

/// Validates a relabelled target and builds its URL and final labels.
fn build(
    config: &Arc<ScrapeConfig>,
    labels: &mut LabelsBuilder,
    discovered: &Discovered,
) -> Result<Target, String> {
    let options = config.rules.options();
    if options.lenient_targets {
        apply_lenient_defaults(config, labels);
    }
    let given = ReservedLabels::of(labels);
    let address = given.address;
    let scheme = given.scheme;
    if address.is_empty() {
        return Err("no address: `__address__` is empty after relabel_configs".into());
    }
    if address.contains('/') {
        return Err(format!(
            "address {address:?} is not a `host:port`, as it must be without `lenient_targets`: \
             it holds a \"/\""
        ));
    }
    let interval_ms = duration(INTERVAL, given.interval)?;
    if interval_ms < config.interval_min_ms {
        return Err(format!(
            "scrape interval {} is shorter than the job's minimum of {}",
            given.interval,
            format_duration(config.interval_min_ms)
        ));
    }
    let mut timeout_ms = duration(TIMEOUT, given.timeout)?;
    if options.lenient_targets {
        timeout_ms = timeout_ms.min(interval_ms);
    }
    if timeout_ms > interval_ms {
        let timeout = given.timeout;
        let interval = given.interval;
        return Err(format!(
            "scrape timeout {timeout} is longer than the scrape interval {interval}"
        ));
    }
    let histograms = Histograms::of_job(&config.rules).overridden_by(labels)?;
    let params = url::encode_query(&query(config, labels));
    let (path, query) = match options.lenient_targets {
        true => url::split_path(given.path, &params),
        false => (url::encode_path(given.path), params),
    };
    let (mut url, mut blocked) = TargetUrl::new(scheme, address, &path, &query);
    if !given.unix_socket.is_empty() {
        match config.rules.is_stored() {
            true => blocked = Some("stored configurations may not use `__unix_socket__`".into()),
            false => url.unix_socket = Some(std::path::Path::new(given.unix_socket).into()),
        }
    }
    let scrape_url = url::display(scheme, address, &path, &query);
    let zone_name = Box::<str>::from(given.zone);
    if given.instance.is_empty() {
        let instance = match options.instance_default_port {
            true => url::with_default_port(address, scheme),
            false => address.to_owned(),
        };
        labels.set_text("instance", &instance);
    }
    // Also remove any replica label; `with_replica` sets it for each replica.
    labels.retain(|name| !name.starts_with(RESERVED_PREFIX) && name != config.replica_label);
    let labels = labels.to_labels();
    let key = TargetKey::new(&config.job_name, &scrape_url, labels.iter());
    Ok(Target {
        key,
        common_key: key,
        job: JobId::new(&config.job_name),
        spot: PlacementKey::new(
            placement_key(config, &scrape_url, &labels, key),
            match config.unit {
                // One node scrapes all targets of this configuration, so their zones are ignored.
                Some(_) => ZoneId::NONE,
                None => ZoneId::new(&zone_name),
            },
            Replica::ONLY,
        ),
        zone_name,
        scrape_config: config.clone(),
        labels,
        discovered: discovered.clone(),
        url,
        scrape_url,
        histograms,
        interval_ms,
        timeout_ms,
        blocked,
    })
}

/// Applies `lenient_targets`: moves the scheme and the path of an address into their labels, and
/// gives the labels that rules have removed vmagent's defaults.
fn apply_lenient_defaults(config: &ScrapeConfig, labels: &mut LabelsBuilder) {
    let whole = labels.text(ADDRESS).to_owned();
    let (scheme, address, path) = url::split_address(&whole);
    labels.set_text(ADDRESS, address);
    for (name, given, default) in [(SCHEME, scheme, "http"), (METRICS_PATH, path, "/metrics")] {
        if !given.is_empty() {
            labels.set_text(name, given);
        } else if labels.get(name).is_none() {
            labels.set_text(name, default);
        }
    }
    let interval_ms = config.scrape_interval_ms;
    let timeout_ms = config.scrape_timeout_ms;
    for (name, ms) in [(INTERVAL, interval_ms), (TIMEOUT, timeout_ms)] {
        if labels.get(name).is_none() {
            labels.set_text(name, &format_duration(ms));
        }
    }
}

fn duration(name: &str, text: &str) -> Result<u64, String> {
    match parse_duration_ms(text) {
        None => Err(format!(
            "label `{name}`: {text:?} is not a duration such as 15s or 1m30s"
        )),
        Some(0) => Err(format!("label `{name}` must not be 0")),
        Some(ms) => Ok(ms),
    }
}

/// The URL parameters: the job's `params`, where a label `__param_NAME` replaces the first value of
/// the parameter NAME.
fn query(config: &ScrapeConfig, labels: &LabelsBuilder) -> Vec<(String, Vec<String>)> {
    let mut params = config.params.clone();
    for (label, _) in labels.iter() {
        let Some(name) = label.strip_prefix(PARAM_PREFIX) else {
            continue;
        };
        let value = labels.text(label).to_owned();
        match params.iter_mut().find(|(have, _)| have == name) {
            Some((_, values)) => match values.first_mut() {
                Some(first) => *first = value,
                None => values.push(value),
            },
            None => params.push((name.to_owned(), vec![value])),
        }
    }
    params.sort_by(|a, b| a.0.cmp(&b.0));
    params
}
