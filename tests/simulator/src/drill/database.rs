//! Stores the series of a run with aggregation or downsampling, whatever their labels.

use super::receiver::series_of;
use super::{Ms, seconds};
use ringscrape_remote_write::internal::OutgoingRequest;
use ringscrape_wire::write_request::Labels;
use std::collections::BTreeMap;
use std::fmt;

pub(super) const NODE_LABEL: &str = "ringscrape_node";

/// A tenant, and all labels but the node's as `NAME=VALUE,...`.
pub(super) type Name = (String, String);
/// The bits of the values, by timestamp.
pub(super) type Samples = BTreeMap<Ms, u64>;

/// What all URLs and tenants have got.
#[derive(Debug, Default)]
pub(super) struct Database {
    pub(super) has_window: bool,
    /// By the value of the node's label, which is empty for raw series.
    pub(super) series: BTreeMap<Name, BTreeMap<String, Samples>>,
    urls: BTreeMap<(Name, String), usize>,
    /// The first sample that was wrong in each refused request.
    pub(super) refused: Vec<(Name, String, Ms, u64)>,
    /// Whether a series has come to two URLs.
    pub(super) is_misrouted: bool,
}

impl Database {
    /// Stores all samples of a request to this URL, or none, as Prometheus does.
    pub(super) fn take(&mut self, url: usize, sent: &OutgoingRequest) -> Result<(), &'static str> {
        let mut added = Vec::<(Name, String, Ms)>::new();
        for series in series_of(&sent.request) {
            let (labels, node) = split_off_node(series.labels);
            let name = (
                sent.tenant.as_deref().unwrap_or_default().to_owned(),
                labels,
            );
            self.is_misrouted |=
                *self.urls.entry((name.clone(), node.clone())).or_insert(url) != url;
            let all = self
                .series
                .entry(name.clone())
                .or_default()
                .entry(node.clone())
                .or_default();
            for (bits, at_ms) in series.samples {
                let is_old = all
                    .last_key_value()
                    .is_some_and(|(last_ms, _)| at_ms < *last_ms);
                let text = match all.get(&at_ms) {
                    _ if is_old && !self.has_window => "out of order sample",
                    Some(known) if is_old || *known == bits => continue,
                    Some(_) => "duplicate sample for timestamp",
                    None => {
                        all.insert(at_ms, bits);
                        added.push((name.clone(), node.clone(), at_ms));
                        continue;
                    }
                };
                // The canary only tests whether samples are taken.
                if all.get(&at_ms) != Some(&bits) && !name.1.contains("=ringscrape_canary,") {
                    self.refused.push((name, node, at_ms, bits));
                }
                for (name, node, at_ms) in added {
                    self.series
                        .entry(name)
                        .or_default()
                        .entry(node)
                        .or_default()
                        .remove(&at_ms);
                }
                return Err(text);
            }
        }
        Ok(())
    }
}

/// A line for each series of results, and for each refusal.
impl fmt::Display for Database {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        for ((tenant, labels), of_nodes) in &self.series {
            for (node, samples) in of_nodes.iter().filter(|(node, _)| !node.is_empty()) {
                write!(to, "stored {tenant}/{labels} {node}")?;
                for (at_ms, bits) in samples {
                    write!(to, " {}:{}", seconds(*at_ms), f64::from_bits(*bits))?;
                }
                writeln!(to)?;
            }
        }
        for ((tenant, labels), node, at_ms, bits) in &self.refused {
            let at = seconds(*at_ms);
            let value = f64::from_bits(*bits);
            writeln!(to, "{at:7.2} {node} has {tenant}/{labels} {value} refused")?;
        }
        Ok(())
    }
}

/// The other labels as in `Name`, and the node.
fn split_off_node(all: Labels) -> (String, String) {
    let mut labels = String::new();
    let mut node = String::new();
    for (name, value) in all {
        match name.as_str() {
            NODE_LABEL => node = value,
            name => labels.extend([name, "=", &value, ","]),
        }
    }
    (labels, node)
}
