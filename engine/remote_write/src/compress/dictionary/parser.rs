//! Chooses the literals and matches of a parse.
//!
//! This is optimal parsing: the cheapest path from a series' first symbol to its last, where each
//! edge is a literal or a match and costs its estimated bits.

use super::context::{Context, MATCH_LEN_MIN, Repeat};
use super::parse::{ITSELF, LABEL, NewParse, Step, UNKNOWN};
use std::ops::Range;

/// Estimated bits of a literal, of a sequence with a repeat offset, and of what a new offset costs
/// on top of its logarithm.
const LITERAL_BITS: u32 = 7;
const SEQUENCE_BITS: u32 = 9;
const OFFSET_BITS: u32 = 2;
/// Estimated bits of a series' length if its low byte is a literal, and if all of it is.
const LOW_LENGTH_BITS: u32 = 9;
const LENGTH_BITS: u32 = 13;

/// Stands for the offset of a match against an earlier scrape, which never repeats.
const FAR_OFFSET: u32 = u32::MAX;

/// A step of the path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Edge {
    Literal,
    /// A match that copies from this many symbols back.
    Near(usize),
    /// A match against the same series in an earlier scrape. It has no target label.
    Far,
}

/// The cheapest known way to a position in the series.
#[derive(Debug, Clone, Copy)]
struct Node {
    /// `u32::MAX` if there is no way.
    bits: u32,
    /// The last edge, and the position at which it starts.
    edge: Edge,
    from: usize,
    /// The repeat offsets here, the latest first.
    offsets: [u32; 3],
    /// At the end of the series: the index of the series whose sample the last match goes on into.
    continued: Option<u32>,
}

impl Node {
    /// The bits of a match at this offset, and the repeat offsets after it.
    fn offset(&self, offset: u32) -> (u32, [u32; 3]) {
        let [a, b, c] = self.offsets;
        match offset {
            _ if offset == a => (SEQUENCE_BITS - 1, [a, b, c]),
            _ if offset == b => (SEQUENCE_BITS, [b, a, c]),
            _ if offset == c => (SEQUENCE_BITS + 1, [c, a, b]),
            _ => (SEQUENCE_BITS + OFFSET_BITS + offset.ilog2(), [offset, a, b]),
        }
    }
}

/// Parses the last series of `context`, for its first time in a body and for the later times.
/// `far_bits` is the cost of a match against an earlier scrape. Returns `None` if the context
/// lacks one of the series' target labels.
pub(super) fn parse(context: &mut Context, far_bits: u32) -> Option<[NewParse; 2]> {
    let series = context.series.len() as u32 - 1;
    let parser = Parser {
        of: context,
        series,
        own: context.series[series as usize].symbols.clone(),
        repeats: context.repeats(),
    };
    let paths = [
        parser.find_path(context.offsets[0], None),
        parser.find_path(context.offsets[1], Some(far_bits)),
    ];
    let ends = paths.each_ref().map(|nodes| nodes[parser.own.len()]);
    if ends.iter().any(|end| end.bits == u32::MAX) {
        return None;
    }
    let parses = paths.map(|nodes| parser.steps(&nodes));
    context.offsets = ends.map(|end| end.offsets);
    Some(parses)
}

struct Parser<'a> {
    of: &'a Context,
    /// The index of the series, and its symbols.
    series: u32,
    own: Range<usize>,
    repeats: Vec<Repeat>,
}

impl Parser<'_> {
    fn symbols_of(&self, series: u32) -> &Range<usize> {
        &self.of.series[series as usize].symbols
    }

    /// Returns a node for each position of the series, and one for its end.
    fn find_path(&self, offsets: [u32; 3], far_bits: Option<u32>) -> Vec<Node> {
        let (own, repeats) = (&self.own, &self.repeats);
        let unreached = Node {
            bits: u32::MAX,
            edge: Edge::Literal,
            from: 0,
            offsets,
            continued: None,
        };
        let mut nodes = vec![unreached; own.len() + 1];
        nodes[0].bits = 0;
        let (mut begun, mut text_end) = (0, own.start);
        for at in own.clone() {
            let node = nodes[at - own.start];
            // After a literal, only a match that starts here can be better than it was before.
            let is_fresh = node.edge != Edge::Literal || at == own.start;
            let first = if is_fresh { 0 } else { begun };
            begun += repeats[begun..]
                .iter()
                .take_while(|repeat| repeat.start <= at)
                .count();
            if node.bits == u32::MAX {
                continue;
            }
            text_end = text_end.max(at);
            while self.of.symbols[text_end] < u32::from(LABEL) {
                text_end += 1;
            }
            let near = repeats[first..begun].iter();
            let near = near.map(|repeat| (repeat.end, Edge::Near(repeat.back)));
            let far = (is_fresh && far_bits.is_some()).then_some((text_end, Edge::Far));
            let matches = near
                .chain(far)
                .filter(|(end, _)| *end > at && self.of.len(at, *end) >= MATCH_LEN_MIN);
            for (end, edge) in matches.chain((text_end > at).then_some((at + 1, Edge::Literal))) {
                let mut next = self.follow(&node, at, edge, far_bits.unwrap_or(0));
                if end == own.end {
                    self.add_sample(&mut next);
                }
                if next.bits < nodes[end - own.start].bits {
                    nodes[end - own.start] = next;
                }
            }
        }
        nodes
    }

    /// The node after an edge that starts at `at`.
    fn follow(&self, node: &Node, at: usize, edge: Edge, far_bits: u32) -> Node {
        let (mut bits, offsets) = match edge {
            Edge::Literal => (LITERAL_BITS, node.offsets),
            Edge::Near(back) => node.offset(self.of.len(at - back, at)),
            Edge::Far => (far_bits, [FAR_OFFSET, node.offsets[0], node.offsets[1]]),
        };
        if at == self.own.start {
            let end = |series: u32| self.of.positions[self.symbols_of(series).end].place;
            bits = match (self.like(edge), edge) {
                (None, _) => bits + LENGTH_BITS,
                (Some(source), Edge::Near(back)) if end(source) == end(self.series) => {
                    // With the same offset, the match continues the previous series' last.
                    bits * u32::from(self.of.len(at - back, at) != node.offsets[0])
                }
                (Some(_), _) => bits + LOW_LENGTH_BITS,
            };
        }
        Node {
            bits: node.bits + bits,
            edge,
            from: at,
            offsets,
            continued: None,
        }
    }

    /// The series whose start is copied if the series begins with this edge.
    fn like(&self, edge: Edge) -> Option<u32> {
        let at = match edge {
            Edge::Literal => return None,
            Edge::Near(back) => self.own.start - back,
            Edge::Far => self.own.start,
        };
        Some(self.of.positions[at].series).filter(|series| self.symbols_of(*series).start == at)
    }

    /// Adds the cost of the sample to a node at the end of the series. The sample copies from the
    /// previous series, unless it is cheaper for the last match to go on into its source's sample.
    fn add_sample(&self, node: &mut Node) {
        let Some(previous) = self.series.checked_sub(1) else {
            return;
        };
        let value = |of: u32| self.of.series[of as usize].value;
        let value_bits = |source: u32| match value(source) ^ value(self.series) {
            0 => 0,
            different => {
                let equal = different.leading_zeros() / 8 + different.trailing_zeros() / 8;
                SEQUENCE_BITS + LITERAL_BITS * (8 - equal)
            }
        };
        let (bits, offsets) = node.offset(self.of.len(self.symbols_of(previous).end, self.own.end));
        let bits = bits + value_bits(previous);
        if let Edge::Near(back) = node.edge
            && let source = self.of.positions[self.own.end - back].series
            && self.symbols_of(source).end == self.own.end - back
            && value_bits(source) <= bits
        {
            (node.bits, node.continued) = (node.bits + value_bits(source), Some(source));
        } else {
            (node.bits, node.offsets) = (node.bits + bits, offsets);
        }
    }

    /// Collects the steps along the cheapest path.
    fn steps(&self, nodes: &[Node]) -> NewParse {
        let (own, of) = (&self.own, self.of);
        let id = |series: u32| of.series[series as usize].id;
        let node = |at: usize| nodes[at - own.start];
        let before = |end: &usize| Some(node(*end).from).filter(|at| *at > own.start);
        let ends = Vec::from_iter(std::iter::successors(Some(own.end), before));
        let like = ends.last().and_then(|end| self.like(node(*end).edge));
        let mut parse = NewParse {
            sample_source: node(own.end).continued.map_or(UNKNOWN, id),
            end: of.positions[own.end].place,
            like: like.map_or(UNKNOWN, id),
            ..NewParse::default()
        };
        let mut literal_len = 0;
        for end in ends.into_iter().rev() {
            let Node { from, edge, .. } = node(end);
            let source = match edge {
                Edge::Literal => {
                    parse.literals.push(of.symbols[from] as u8);
                    literal_len += 1;
                    continue;
                }
                Edge::Near(back) => of.positions[end - back],
                Edge::Far => of.positions[end],
            };
            let (place, is_far) = (of.positions[end].place, edge == Edge::Far);
            parse.steps.push(Step {
                literal_len: std::mem::take(&mut literal_len),
                text: place.text,
                list: place.list,
                source: match source.series == self.series && !is_far {
                    true => ITSELF,
                    false => id(source.series),
                },
                source_text: source.place.text,
                source_list: source.place.list,
                is_far,
            });
        }
        // The sample's match takes the place of one that goes on into it.
        if parse.sample_source != UNKNOWN {
            parse.steps.pop();
        }
        parse
    }
}
