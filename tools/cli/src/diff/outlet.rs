//! Computes the labels with which each series would be sent to the receiver that is being compared.

use ringscrape_config::{Config, EndpointConfig};
use ringscrape_model::labels::{Labels, LabelsBuilder};
use ringscrape_model::relabel::shaping::Shaping;
use ringscrape_model::relabel::{Limit, Rules, Verdict};
use ringscrape_model::routing::Tenants;
use ringscrape_model::settings::ProtobufMessage;
use ringscrape_shard::internal::trial_scrape::Scraped;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The endpoints that lead to one receiver and tenant.
pub(super) struct Destination {
    first: Arc<EndpointConfig>,
    others: Vec<Arc<EndpointConfig>>,
    /// The first endpoint's `write_relabel_configs`, split into single rules.
    single_rules: Vec<Rules>,
    /// The value of `node_label`.
    node: String,
}

/// The series of a scrape as the receiver would get them.
#[derive(Default)]
pub(super) struct SentSeries {
    pub(super) raw: Vec<Labels>,
    /// The outputs of aggregation to which the scrape's series contribute.
    pub(super) aggregates: BTreeSet<Labels>,
}

impl Destination {
    /// Chooses the endpoint with the name or URL `wanted`, or else the first.
    pub(super) fn choose(
        config: &Config,
        wanted: Option<&str>,
        notes: &mut Vec<String>,
    ) -> Result<Self, String> {
        let all = &config.endpoints();
        let names =
            || Vec::from_iter(all.iter().map(|endpoint| endpoint.identity.as_str())).join(", ");
        let first = match wanted {
            None => all.first().ok_or("the file has no `remote_write`")?,
            Some(name) => all
                .iter()
                .find(|endpoint| endpoint.identity == name || endpoint.url == name)
                .ok_or_else(|| format!("--endpoint must be one of: {}", names()))?,
        };
        let is_alike = |endpoint: &&Arc<EndpointConfig>| {
            (&endpoint.url, &endpoint.headers, &endpoint.http_client)
                == (&first.url, &first.headers, &first.http_client)
        };
        let mut others: Vec<_> = all.iter().filter(is_alike).cloned().collect();
        others.retain(|endpoint| !Arc::ptr_eq(endpoint, first));
        if wanted.is_none() && others.len() + 1 < all.len() {
            notes.push(format!(
                "only the first endpoint is compared; --endpoint takes one of: {}",
                names()
            ));
        }
        Ok(Self {
            single_rules: first.write_relabel_configs.each().collect(),
            first: first.clone(),
            others,
            node: ringscrape_shard::internal::aggregating::name_without_cluster(),
        })
    }

    pub(super) fn endpoint(&self) -> &EndpointConfig {
        &self.first
    }

    /// The tenant to compare, if the endpoint sends to several.
    pub(super) fn tenant<'a>(
        &'a self,
        wanted: Option<&'a str>,
    ) -> Result<Option<(&'a Tenants, &'a str)>, &'static str> {
        let Some(tenants) = &self.first.routing.tenants else {
            return wanted.map_or(Ok(None), |_| Err("--tenant: the endpoint has no `tenant`"));
        };
        let id = wanted.or(tenants.default.as_deref());
        let id = id.ok_or("the endpoint has several tenants: name one with --tenant")?;
        Ok(Some((tenants, id)))
    }

    pub(super) fn sent(&self, scraped: &Scraped) -> SentSeries {
        let mut sent = SentSeries::default();
        for endpoint in std::iter::once(&self.first).chain(&self.others) {
            let sends_histograms = endpoint.send_native_histograms
                || endpoint.otlp.is_some()
                || endpoint.protobuf_message != ProtobufMessage::default();
            let histograms = scraped.histograms.iter().filter(|_| sends_histograms);
            let all = scraped.floats.iter().chain(histograms);
            for series in all {
                if let Some(shaping) = endpoint.shaping.as_ref() {
                    let results = self.results(shaping, series);
                    let as_sent = results
                        .iter()
                        .filter_map(|labels| relabel(endpoint, labels));
                    sent.aggregates.extend(as_sent);
                }
                sent.raw.extend(raw(endpoint, series));
            }
        }
        sent
    }

    fn results(&self, shaping: &Shaping, series: &Labels) -> Vec<Labels> {
        let node = shaping
            .is_node_label_set
            .then(|| (shaping.node_label.clone(), self.node.clone()));
        let mut results = Vec::new();
        for rule in shaping
            .rules
            .iter()
            .filter(|rule| rule.matches(|name| series.get(name)))
        {
            let mut group = LabelsBuilder::from(series);
            if rule.group(&mut group) == Verdict::Keep {
                results.extend(rule.results(&group, node.as_ref()));
            }
        }
        results
    }

    /// The labels of the `up` series of a target, and whether it is sent. If a rule drops it, the
    /// other rules still tell which labels the target's series get.
    pub(super) fn up(&self, target: &Labels) -> (Labels, bool) {
        let up = Labels::from_pairs(target.iter().chain([("__name__", "up")]));
        if let Some(sent) = raw(&self.first, &up) {
            return (sent, true);
        }
        let mut labels = with_external(&self.first, &up);
        for rule in &self.single_rules {
            let _ = rule.apply(&mut labels);
        }
        add_extra_labels(&self.first, &mut labels);
        (labels.to_labels(), false)
    }
}

fn with_external(endpoint: &EndpointConfig, series: &Labels) -> LabelsBuilder {
    let mut labels = LabelsBuilder::from(series);
    for (name, value) in endpoint.external_labels.iter() {
        if labels.get(name).is_none() {
            labels.set_text(name, value);
        }
    }
    labels
}

/// A series as it is sent, unless aggregation or a rule leaves it out.
fn raw(endpoint: &EndpointConfig, series: &Labels) -> Option<Labels> {
    let is_sent = endpoint.shaping.as_ref().is_none_or(|shaping| {
        let mut rules = shaping.rules.iter();
        shaping.sends_raw(rules.any(|rule| rule.matches(|name| series.get(name))))
    });
    is_sent.then(|| relabel(endpoint, series))?
}

fn relabel(endpoint: &EndpointConfig, series: &Labels) -> Option<Labels> {
    let rules = &endpoint.write_relabel_configs;
    if rules.is_empty() && endpoint.external_labels.is_empty() && !endpoint.url.contains('?') {
        return Some(series.clone());
    }
    let mut labels = with_external(endpoint, series);
    let limit = Limit::of_series(&labels);
    let is_kept = rules.apply_within(&mut labels, limit) == Ok(Verdict::Keep);
    (is_kept && !labels.is_empty()).then(|| {
        add_extra_labels(endpoint, &mut labels);
        labels.to_labels()
    })
}

/// Adds the labels that VictoriaMetrics takes from `?extra_label=NAME=VALUE` in the URL.
fn add_extra_labels(endpoint: &EndpointConfig, labels: &mut LabelsBuilder) {
    let (_, query) = endpoint.url.split_once('?').unwrap_or_default();
    for (key, label) in url::form_urlencoded::parse(query.as_bytes()) {
        if let Some((name, value)) = label.split_once('=').filter(|_| key == "extra_label") {
            labels.set_text(name, value);
        }
    }
}
