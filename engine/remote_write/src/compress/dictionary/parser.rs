//! Chooses the literals and matches of a parse.
//!
//! This is optimal parsing: the cheapest path from a series' first symbol to its last, where each
//! edge is a literal or a match and costs its estimated bits.

use super::context::{Context, MATCH_LEN_MIN};
use super::parse::{LABEL, NewParse, Place, Shortcut, Step, UNKNOWN};
use std::ops::Range;

/// Estimated bits of a literal, of a sequence with a repeat offset, and of what a new offset costs
/// on top of its logarithm.
const LITERAL_BITS: u32 = 6;
const SEQUENCE_BITS: u32 = 9;
const OFFSET_BITS: u32 = 2;
/// Estimated bits of a series' length if its low byte is a literal, and if all of it is.
const LOW_LENGTH_BITS: u32 = 9;
const LENGTH_BITS: u32 = 13;
/// Estimated bits of a target label that is not part of a match.
const LABEL_BITS: u32 = 40;

/// The cheapest known way to a position in the series.
#[derive(Debug, Clone, Copy)]
struct Node {
    bits: u32,
    /// The position at which the last edge starts.
    from: usize,
    /// How many symbols back the last edge copies from, or 0 if it is a literal.
    back: usize,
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

/// Parses the last series of `context`.
pub(super) fn parse(context: &mut Context) -> NewParse {
    let series = context.series.len() as u32 - 1;
    let parser = Parser {
        of: context,
        series,
        own: context.series[series as usize].symbols.clone(),
    };
    let nodes = parser.find_path();
    let (parse, offsets) = (parser.steps(&nodes), nodes[nodes.len() - 1].offsets);
    context.offsets = offsets;
    parse
}

struct Parser<'a> {
    of: &'a Context,
    /// The index of the series, and its symbols.
    series: u32,
    own: Range<usize>,
}

impl Parser<'_> {
    fn symbols_of(&self, series: u32) -> &Range<usize> {
        &self.of.series[series as usize].symbols
    }

    /// Returns a node for each position of the series, and one for its end.
    fn find_path(&self) -> Vec<Node> {
        let (own, repeats) = (&self.own, self.of.repeats());
        let unreached = Node {
            bits: u32::MAX,
            from: 0,
            back: 0,
            offsets: self.of.offsets,
            continued: None,
        };
        let mut nodes = vec![unreached; own.len() + 1];
        nodes[0].bits = 0;
        let mut begun = 0;
        for at in own.clone() {
            let node = nodes[at - own.start];
            // After a literal, only a repeat that starts here can be better than it was before.
            let first = if node.back == 0 { begun } else { 0 };
            begun += repeats[begun..]
                .iter()
                .take_while(|repeat| repeat.start <= at)
                .count();
            let usable = repeats[first..begun]
                .iter()
                .filter(|repeat| repeat.end > at && self.of.len(at, repeat.end) >= MATCH_LEN_MIN);
            let edges = usable.map(|repeat| (repeat.end, repeat.back));
            for (end, back) in edges.chain([(at + 1, 0)]) {
                let mut next = self.follow(&node, at, back);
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

    /// The node after the literal at `at`, or after a match from there if `back` is not 0.
    fn follow(&self, node: &Node, at: usize, back: usize) -> Node {
        let (mut bits, offsets) = match back {
            0 if self.of.symbols[at] < u32::from(LABEL) => (LITERAL_BITS, node.offsets),
            0 => (LABEL_BITS, node.offsets),
            _ => node.offset(self.of.len(at - back, at)),
        };
        if at == self.own.start {
            let source = self.symbols_of(self.of.positions[at - back].series);
            let end = |symbols: &Range<usize>| self.of.positions[symbols.end].place;
            if back == 0 || source.start != at - back {
                bits += LENGTH_BITS;
            } else if end(source) != end(&self.own) {
                bits += LOW_LENGTH_BITS;
            } else if self.of.len(at - back, at) == node.offsets[0] {
                // The match continues the one that ends the previous series.
                bits = 0;
            }
        }
        Node {
            bits: node.bits + bits,
            from: at,
            back,
            offsets,
            continued: None,
        }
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
        let source_end = self.own.end - node.back;
        let source = self.of.positions[source_end].series;
        if node.back > 0 && self.symbols_of(source).end == source_end && value_bits(source) <= bits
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
        let before = |end: &usize| Some(nodes[end - own.start].from).filter(|at| *at > own.start);
        let ends = Vec::from_iter(std::iter::successors(Some(own.end), before));
        let mut parse = NewParse {
            sample_source: nodes[own.len()].continued.map_or(UNKNOWN, id),
            ..NewParse::default()
        };
        // For each step, the bits of the path up to its literals and up to its match.
        let mut bits = Vec::new();
        let (mut literal_len, mut bits_before) = (0, 0);
        for end in ends.into_iter().rev() {
            let node = nodes[end - own.start];
            let is_literal = node.back == 0 && of.symbols[node.from] < u32::from(LABEL);
            if is_literal {
                parse.literals.push(of.symbols[node.from] as u8);
                literal_len += 1;
                if end < own.end {
                    continue;
                }
            }
            let source = of.positions[node.from - node.back];
            parse.steps.push(Step {
                literal_len: std::mem::take(&mut literal_len),
                end: of.positions[end].place,
                source: if node.back == 0 {
                    UNKNOWN
                } else {
                    id(source.series)
                },
                source_place: source.place,
                shortcut: Shortcut::default(),
            });
            let to_match = nodes[node.from - own.start].bits;
            bits.push((bits_before, to_match + u32::from(is_literal) * LITERAL_BITS));
            bits_before = node.bits;
        }
        add_shortcuts(&mut parse.steps, &bits);
        parse
    }
}

/// Gives a shortcut to the first of each group of a series' steps that has no target label before
/// its last match. `bits` has, for each step, the cost up to its literals and up to its match.
fn add_shortcuts(steps: &mut [Step], bits: &[(u32, u32)]) {
    let (mut first, mut start) = (0, Place::default());
    let (mut text, mut literal_len) = (0, 0);
    for last in 0..steps.len() {
        let step = steps[last];
        literal_len += step.literal_len;
        if step.end.list != start.list || last + 1 == steps.len() {
            let len = text + step.literal_len - start.text;
            if let Ok(skipped) = u8::try_from(last - first)
                && u32::from(len) >= MATCH_LEN_MIN
            {
                steps[first].shortcut = Shortcut {
                    bits: (bits[last].1 - bits[first].0).min(255) as u8,
                    steps: skipped,
                    len,
                    literal_len,
                };
            }
            (first, start, literal_len) = (last + 1, step.end, 0);
        }
        text = step.end.text;
    }
}
