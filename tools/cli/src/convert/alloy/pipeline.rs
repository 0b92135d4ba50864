//! Follows the links of a `prometheus.scrape` block to its target sources and its receivers.

use super::built_in;
use super::settings::Components;
use super::value::{Component, Value};
use ringscrape_config::yaml::Node;

/// The most links that are followed from one component, on all paths together.
const LINKS_MAX: usize = 1_000_000;
const CHAIN_MAX: usize = 100;

/// The components that relabel between a scrape block and one of its target sources or receivers,
/// in the order in which they apply.
#[derive(Clone, Default)]
pub(super) struct Chain<'a>(pub(super) Vec<&'a Component>);

impl PartialEq for Chain<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.0
            .iter()
            .map(|block| &block.id)
            .eq(other.0.iter().map(|block| &block.id))
    }
}

impl<'a> Chain<'a> {
    pub(super) fn rules(&self, components: &mut Components<'a>) -> Vec<Node> {
        let rules = self.0.iter().flat_map(|block| rules(components, block));
        rules.collect()
    }

    /// Whether the chain has an exporter that probes the targets.
    pub(super) fn has_prober(&self) -> bool {
        self.0.iter().any(|block| built_in::is_prober(block))
    }

    /// Whether a rule sets `label` for every target.
    pub(super) fn sets_label(&self, label: &str) -> bool {
        let is = |rule: &Component, key, text: &str| match rule.attribute(key) {
            Some(Value::Text(given)) => given == text,
            given => given.is_none() && key != "target_label",
        };
        let mut rules = self.0.iter().flat_map(|block| &block.blocks);
        rules.any(|rule| {
            is(rule, "target_label", label)
                && is(rule, "action", "replace")
                && is(rule, "regex", "(.*)")
                && rule.attribute("source_labels").is_none()
        })
    }
}

/// The rules of one component of a chain.
pub(super) fn rules<'a>(components: &mut Components<'a>, block: &'a Component) -> Vec<Node> {
    if built_in::is_prober(block) {
        return built_in::probe_rules(components, block);
    }
    let mut settings = components.settings(block);
    let rules = settings.take_list("rules");
    for entry in settings.entries() {
        let reason = format!("`{}` has no equivalent", entry.key);
        components.report.not_converted(&block.place, &reason);
    }
    rules
}

/// A target source or receiver, and the relabelling components between it and the scrape block.
pub(super) type LinkedValue<'a> = (&'a Value, Chain<'a>);

/// The target sources of `scrape` (literal targets, discovery components and exporters), each with
/// the relabelling components in between.
pub(super) fn sources<'a>(
    components: &Components<'a>,
    scrape: &'a Component,
) -> Result<Vec<LinkedValue<'a>>, String> {
    let relabels =
        |block: &Component| block.name == "discovery.relabel" || built_in::is_prober(block);
    let mut paths = follow(components, scrape, "targets", relabels)?;
    for (_, chain) in &mut paths {
        chain.0.reverse();
    }
    Ok(paths)
}

/// The receivers that `scrape` forwards to, each with the relabelling components in between.
pub(super) fn receivers<'a>(
    components: &Components<'a>,
    scrape: &'a Component,
) -> Result<Vec<LinkedValue<'a>>, String> {
    follow(components, scrape, "forward_to", |block| {
        block.name == "prometheus.relabel"
    })
}

/// Follows the references in the attribute named by `link`, through lists and through the
/// components for which `relabels` holds.
fn follow<'a>(
    components: &Components<'a>,
    start: &'a Component,
    link: &str,
    relabels: fn(&Component) -> bool,
) -> Result<Vec<LinkedValue<'a>>, String> {
    let link_of = |block: &'a Component| {
        let found = block.attributes.iter().find(|(name, _)| name == link);
        let found = found.map(|(_, value)| value);
        found.ok_or_else(|| format!("{}: `{link}` is missing", block.place))
    };
    let mut open = vec![(link_of(start)?, Chain::default())];
    let mut paths = Vec::new();
    let mut links = 0;
    while let Some((value, mut chain)) = open.pop() {
        let parts = match (value, components.referenced(value)) {
            (Value::Null, _) => continue,
            (Value::List(parts), _) => &parts[..],
            (_, Some(block)) if relabels(block) => {
                if chain.0.iter().any(|passed| passed.id == block.id) {
                    return Err(format!("{}: `{link}` leads in a circle", block.place));
                }
                chain.0.push(block);
                std::slice::from_ref(link_of(block)?)
            }
            _ => {
                paths.push((value, chain));
                continue;
            }
        };
        links += parts.len() * (1 + chain.0.len());
        if links > LINKS_MAX || chain.0.len() > CHAIN_MAX {
            let place = &start.place;
            return Err(format!(
                "{place}: `{link}` leads through too many components"
            ));
        }
        open.extend(parts.iter().rev().map(|part| (part, chain.clone())));
    }
    Ok(paths)
}
