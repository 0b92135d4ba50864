//! Works out the labels with which a series leaves for the receiver that is compared.

use ringscrape_config::{Config, Endpoint};
use ringscrape_model::labels::{Labels, LabelsBuilder};
use ringscrape_model::relabel::{Limit, Rules, Verdict};
use ringscrape_model::routing::Tenants;
use ringscrape_model::settings::ProtobufMessage;
use ringscrape_shard::internal::trial_scrape::Scraped;
use std::sync::Arc;

/// The endpoints that lead to one receiver and tenant.
pub(super) struct Outlet {
    first: Arc<Endpoint>,
    others: Vec<Arc<Endpoint>>,
    single_rules: Vec<Rules>,
}

impl Outlet {
    /// Chooses the endpoint with the name or URL `wanted`, or else the first.
    pub(super) fn choose(
        config: &Config,
        wanted: Option<&str>,
        notes: &mut Vec<String>,
    ) -> Result<Self, String> {
        let all = &config.remote_write;
        let names = || Vec::from_iter(all.iter().map(|one| one.identity.as_str())).join(", ");
        let first = match wanted {
            None => all.first().ok_or("the file has no `remote_write`")?,
            Some(name) => (all.iter())
                .find(|one| one.identity == name || one.url == name)
                .ok_or_else(|| format!("--endpoint must be one of: {}", names()))?,
        };
        let is_alike = |one: &&Arc<Endpoint>| {
            (&one.url, &one.headers, &one.http_client)
                == (&first.url, &first.headers, &first.http_client)
        };
        let mut others: Vec<_> = all.iter().filter(is_alike).cloned().collect();
        others.retain(|one| !Arc::ptr_eq(one, first));
        if wanted.is_none() && others.len() + 1 < all.len() {
            notes.push(format!(
                "only the first endpoint is compared; --endpoint takes one of: {}",
                names()
            ));
        }
        if first.shaping().is_some() {
            let note = "the endpoint's aggregation is not applied: its inputs count as sent, and \
                        its results do not";
            notes.push(note.to_owned());
        }
        Ok(Self {
            single_rules: first.write_relabel_configs.each().collect(),
            first: first.clone(),
            others,
        })
    }

    pub(super) fn endpoint(&self) -> &Endpoint {
        &self.first
    }

    /// The tenant to compare, if the endpoint sends to several.
    pub(super) fn tenant<'a>(
        &'a self,
        wanted: Option<&'a str>,
    ) -> Result<Option<(&'a Tenants, &'a str)>, &'static str> {
        let Some(tenants) = &self.first.routing().tenants else {
            return wanted.map_or(Ok(None), |_| Err("--tenant: the endpoint has no `tenant`"));
        };
        let id = wanted.or(tenants.default.as_deref());
        let id = id.ok_or("the endpoint has several tenants: name one with --tenant")?;
        Ok(Some((tenants, id)))
    }

    /// The series of a scrape as the receiver would get them.
    pub(super) fn sent(&self, scraped: &Scraped) -> Vec<Labels> {
        let mut sent = Vec::new();
        for endpoint in std::iter::once(&self.first).chain(&self.others) {
            let sends_histograms = endpoint.send_native_histograms
                || endpoint.protobuf_message != ProtobufMessage::default();
            let histograms = scraped.histograms.iter().filter(|_| sends_histograms);
            let all = scraped.floats.iter().chain(histograms);
            sent.extend(all.filter_map(|series| relabel(endpoint, series)));
        }
        sent
    }

    /// The labels of the `up` series of a target, and whether it is sent. If a rule drops it, the
    /// other rules still tell which labels the target's series get.
    pub(super) fn up(&self, target: &Labels) -> (Labels, bool) {
        let up = Labels::from_pairs(target.iter().chain([("__name__", "up")]));
        if let Some(sent) = relabel(&self.first, &up) {
            return (sent, true);
        }
        let mut labels = with_external(&self.first, &up);
        for rule in &self.single_rules {
            let _ = rule.apply(&mut labels);
        }
        (labels.to_labels(), false)
    }
}

fn with_external(endpoint: &Endpoint, series: &Labels) -> LabelsBuilder {
    let mut labels = LabelsBuilder::from(series);
    for (name, value) in endpoint.external_labels.iter() {
        if labels.get(name).is_none() {
            labels.set_text(name, value);
        }
    }
    labels
}

fn relabel(endpoint: &Endpoint, series: &Labels) -> Option<Labels> {
    let rules = &endpoint.write_relabel_configs;
    if rules.is_empty() && endpoint.external_labels.is_empty() {
        return Some(series.clone());
    }
    let mut labels = with_external(endpoint, series);
    let limit = Limit::of_series(&labels);
    let is_kept = rules.apply_within(&mut labels, limit) == Ok(Verdict::Keep);
    (is_kept && !labels.is_empty()).then(|| labels.to_labels())
}
