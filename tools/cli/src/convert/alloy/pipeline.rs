//! Follows the links of a `prometheus.scrape` block to its target sources and its receivers.

use super::settings::{Components, is_concat};
use super::syntax::{Block, Expression};
use ringscrape_engine::config::yaml::Node;

/// The `discovery.relabel` or `prometheus.relabel` components between a scrape block and one of its
/// target sources or receivers, in the order in which they apply.
#[derive(Clone, Default)]
pub(super) struct Chain<'a>(Vec<&'a Block>);

impl PartialEq for Chain<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.0
            .iter()
            .map(|block| &block.id)
            .eq(other.0.iter().map(|block| &block.id))
    }
}

impl<'a> Chain<'a> {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn rules(&self, components: &mut Components<'a>) -> Vec<Node> {
        let mut rules = Vec::new();
        for block in &self.0 {
            let mut settings = components.settings(block);
            rules.extend(settings.take_list("rules"));
            for entry in settings.entries() {
                components
                    .report
                    .lost(&block.place, &format!("`{}` has no equivalent", entry.key));
            }
        }
        rules
    }
}

/// A target source or receiver, and the relabelling components between it and the scrape block.
pub(super) type Path<'a> = (&'a Expression, Chain<'a>);

/// The target sources of `scrape` (literal targets and discovery components), each with the
/// relabelling components in between.
pub(super) fn sources<'a>(
    components: &Components<'a>,
    scrape: &'a Block,
) -> Result<Vec<Path<'a>>, String> {
    let mut paths = follow(components, scrape, "targets", "discovery.relabel")?;
    for (_, chain) in &mut paths {
        chain.0.reverse();
    }
    Ok(paths)
}

/// The receivers that `scrape` forwards to, each with the relabelling components in between.
pub(super) fn receivers<'a>(
    components: &Components<'a>,
    scrape: &'a Block,
) -> Result<Vec<Path<'a>>, String> {
    follow(components, scrape, "forward_to", "prometheus.relabel")
}

/// Follows the references in the attribute named by `link`, through lists and through components of
/// the kind named by `relabel`.
fn follow<'a>(
    components: &Components<'a>,
    start: &'a Block,
    link: &str,
    relabel: &str,
) -> Result<Vec<Path<'a>>, String> {
    let link_of = |block: &'a Block| {
        block
            .attribute(link)
            .ok_or_else(|| format!("{}: `{link}` is missing", block.place))
    };
    let mut open = vec![(link_of(start)?, Chain::default())];
    let mut paths = Vec::new();
    while let Some((expression, mut chain)) = open.pop() {
        let parts = match (expression, components.referenced(expression)) {
            (Expression::List(parts), _) => &parts[..],
            (Expression::Call(function, parts), _) if is_concat(function) => parts,
            (_, Some(block)) if block.name == relabel => {
                if chain.0.iter().any(|passed| passed.id == block.id) {
                    return Err(format!("{}: `{link}` leads in a circle", block.place));
                }
                chain.0.push(block);
                std::slice::from_ref(link_of(block)?)
            }
            _ => {
                paths.push((expression, chain));
                continue;
            }
        };
        open.extend(parts.iter().rev().map(|part| (part, chain.clone())));
    }
    Ok(paths)
}
