//! Describes how a `remote_write` entry with `urls` divides its series among them, in a form that
//! each WAL record can carry in its *route*, the list of the endpoints that it is for.
//!
//! Each URL reads the WAL at its own pace. If each used the current settings, a change would assign
//! some series of a backlog to a URL that has already read past them.

use crate::relabel::{Action, Extension, ExtraAction, RuleConfig};
use crate::routing::split_member;
use crate::settings::EndpointConfig;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

/// The prefix of a route entry that holds a division. No identity begins with a NUL, so the entry
/// is never mistaken for an endpoint.
const ROUTE_ENTRY_PREFIX: &str = "\0spread ";

/// The `spread` settings of an entry at the time when a record was written.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SeriesDivision {
    /// How many URLs get each series.
    pub copies: u32,
    is_without: bool,
    /// The hashes of the names in `by` or `without`.
    names: Vec<u64>,
    /// A hash of the external labels and rules that can change the labels by which series are
    /// divided.
    labelling_hash: u64,
}

impl SeriesDivision {
    /// Returns `None` unless the endpoint is one of several URLs.
    pub fn of(endpoint: &EndpointConfig) -> Option<Self> {
        let spread = endpoint.routing.spread.as_ref()?;
        let mut division = Self {
            copies: spread.copies,
            is_without: spread.is_without,
            names: Vec::from_iter(spread.labels.iter().map(|name| xxh3_64(name.as_bytes()))),
            labelling_hash: 0,
        };
        division.labelling_hash = division.labelling_hash_of(endpoint);
        Some(division)
    }

    /// The extra entry that a record's route has for this endpoint, besides its identity: the
    /// encoded division.
    pub fn route_entry(endpoint: &EndpointConfig) -> Option<Box<str>> {
        let (own, (name, _)) = Self::of(endpoint).zip(split_member(&endpoint.identity))?;
        let numbers = [own.copies.into(), own.is_without.into(), own.labelling_hash];
        let numbers = numbers.iter().chain(&own.names);
        let numbers = Vec::from_iter(numbers.map(|number| format!("{number:x}")));
        Some(format!("{ROUTE_ENTRY_PREFIX}{name} {}", numbers.join(",")).into())
    }

    /// The division that a route records for the entry `name`. Records of earlier releases have
    /// none.
    pub fn in_route(route: &[Box<str>], name: &str) -> Option<Self> {
        let mut stated = route
            .iter()
            .filter_map(|entry| entry.strip_prefix(ROUTE_ENTRY_PREFIX)?.rsplit_once(' '));
        let (_, numbers) = stated.find(|(of, _)| *of == name)?;
        let numbers = numbers.split(',').map(|hex| u64::from_str_radix(hex, 16));
        let numbers: Vec<u64> = numbers.collect::<Result<_, _>>().ok()?;
        let (&[copies, is_without, labelling], names) = numbers.split_first_chunk()?;
        Some(Self {
            copies: copies.try_into().ok()?,
            is_without: is_without != 0,
            names: names.to_vec(),
            labelling_hash: labelling,
        })
    }

    /// Whether the label `name` decides where a series goes. `le` and `quantile` never do, so that
    /// histograms and summaries stay together.
    pub fn is_deciding_label(&self, name: &str) -> bool {
        let is_listed = self.names.contains(&xxh3_64(name.as_bytes()));
        !matches!(name, "le" | "quantile") && is_listed != self.is_without
    }

    /// Whether `endpoint` still gives each series the labels by which it was divided.
    pub fn is_reproducible_by(&self, endpoint: &EndpointConfig) -> bool {
        self.labelling_hash == self.labelling_hash_of(endpoint)
    }

    fn labelling_hash_of(&self, endpoint: &EndpointConfig) -> u64 {
        let rules = &endpoint.write_relabel_configs;
        let mut rules = Vec::from_iter(rules.configs().zip(rules.extensions()));
        rules.retain(|(rule, extension)| !is_filter(rule, extension));
        // Rules after the last one that can change a deciding label do not matter.
        let last = rules.iter().rposition(|(rule, extension)| {
            let sets_any = matches!(
                rule.action,
                Action::LabelMap | Action::LabelDrop | Action::LabelKeep
            );
            let target = &rule.target_label;
            sets_any
                || extension.action.is_some()
                || target.contains(['$', '{'])
                || self.is_deciding_label(target)
        });
        rules.truncate(last.map_or(0, |last| last + 1));
        let mut hash = Xxh3::new();
        let mut add = |text: &str| {
            hash.update(text.as_bytes());
            hash.update(&[0xff]);
        };
        for (name, value) in endpoint.external_labels.iter() {
            if !rules.is_empty() || self.is_deciding_label(name) {
                [name, value].into_iter().for_each(&mut add);
            }
        }
        for (rule, extension) in rules {
            add(extension.action_name(rule));
            add(rule.regex.as_deref().unwrap_or("(.*)"));
            add(&rule.modulus.to_string());
            let texts = [&rule.separator, &rule.target_label, &rule.replacement];
            let labels = extension
                .labels
                .iter()
                .flat_map(|(name, value)| [name, value]);
            let sources = rule.source_labels.iter().flatten();
            let texts = texts.into_iter().chain([&extension.pattern]).chain(labels);
            texts.chain(sources).for_each(|text| add(text));
            extension
                .condition
                .iter()
                .for_each(|selector| add(selector.as_str()));
        }
        hash.digest()
    }
}

/// Whether the rule only keeps or drops series.
fn is_filter(rule: &RuleConfig, extension: &Extension) -> bool {
    match extension.action {
        Some(ExtraAction::ReplaceAll | ExtraAction::LabelMapAll | ExtraAction::Graphite) => false,
        Some(_) => true,
        None => matches!(
            rule.action,
            Action::Keep | Action::Drop | Action::KeepEqual | Action::DropEqual
        ),
    }
}
