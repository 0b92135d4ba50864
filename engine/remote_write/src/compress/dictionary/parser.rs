//! Chooses the literals and matches of a parse.
//!
//! This is optimal parsing: the cheapest path from a series' first symbol to its last, where each
//! edge is a literal or a match and costs its estimated bits.

use super::context::{MATCH_LEN_MIN, ParseContext, Repeat};
use super::parse::{FIRST_LABEL_SYMBOL, NewParse, SAME_SERIES, Step, UNKNOWN};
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
    /// The symbols from one stop to the next.
    Literals,
    /// A match that copies from this many symbols back.
    Near(u32),
    /// A match against the same series in an earlier scrape. It has no target label.
    Far,
}

/// The cheapest known way to a stop: a position at which a match can start or end.
#[derive(Debug, Clone, Copy)]
struct Node {
    /// `u32::MAX` if there is no way.
    bits: u32,
    /// The last edge, and the index of the stop at which it starts.
    edge: Edge,
    from: u32,
    /// The repeat offsets here, the latest first.
    offsets: [u32; 3],
    /// At the end of the series: the index of the series whose sample the last match extends into.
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

/// A repeat, as the source of matches.
#[derive(Debug, Clone, Copy)]
struct Source {
    /// The indices of the stops at its start and its end.
    start: usize,
    end: usize,
    /// How far back it copies from, in symbols and in assumed bytes.
    back: u32,
    offset: u32,
}

/// Parses the last series of `context`, for its first time in a body and for the later times.
/// `far_bits` is the cost of a match against an earlier scrape. Returns `None` if one of the
/// series' target labels is not in the context.
pub(super) fn parse(context: &mut ParseContext, far_bits: u32) -> Option<[NewParse; 2]> {
    let parser = Parser::new(context);
    let paths = [
        parser.find_path(context.offsets[0], None),
        parser.find_path(context.offsets[1], Some(far_bits)),
    ];
    let ends = paths.each_ref().map(|nodes| nodes[nodes.len() - 1]);
    if ends.iter().any(|end| end.bits == u32::MAX) {
        return None;
    }
    let parses = paths.map(|nodes| parser.steps(&nodes));
    context.offsets = ends.map(|end| end.offsets);
    Some(parses)
}

struct Parser<'a> {
    context: &'a ParseContext,
    /// The index of the series, and its symbols.
    series: u32,
    own_symbols: Range<usize>,
    /// Both are in ascending order.
    stops: Vec<usize>,
    sources: Vec<Source>,
}

impl<'a> Parser<'a> {
    fn new(of: &'a ParseContext) -> Self {
        let series = of.series.len() as u32 - 1;
        let own = of.series[series as usize].symbols.clone();
        let repeats = of.repeats();
        // Text ends at a target label, and at the separator after the series.
        let symbols = of.symbols[own.start..=own.end].iter();
        let mut is_stop =
            Vec::from_iter(symbols.map(|symbol| *symbol >= FIRST_LABEL_SYMBOL.into()));
        is_stop[0] = true;
        for repeat in &repeats {
            is_stop[repeat.start - own.start] = true;
            is_stop[repeat.end - own.start] = true;
        }
        let mut stops = vec![0; is_stop.len()];
        let mut count = 0;
        let indices = Vec::from_iter((own.start..).zip(&is_stop).map(|(at, is_stop)| {
            let index = count;
            stops[index] = at;
            count += usize::from(*is_stop);
            index
        }));
        stops.truncate(count);
        let source = |repeat: &Repeat| Source {
            start: indices[repeat.start - own.start],
            end: indices[repeat.end - own.start],
            back: repeat.back as u32,
            offset: of.len(repeat.start - repeat.back, repeat.start),
        };
        let sources = repeats.iter().map(source).collect();
        Self {
            context: of,
            series,
            own_symbols: own,
            stops,
            sources,
        }
    }

    fn symbols_of(&self, series: u32) -> &Range<usize> {
        &self.context.series[series as usize].symbols
    }

    /// Returns a node for each stop.
    fn find_path(&self, offsets: [u32; 3], far_bits: Option<u32>) -> Vec<Node> {
        let stops = &self.stops[..];
        let sources = &self.sources[..];
        let unreached = Node {
            bits: u32::MAX,
            edge: Edge::Literals,
            from: 0,
            offsets,
            continued: None,
        };
        let mut nodes = vec![unreached; stops.len()];
        nodes[0].bits = 0;
        let mut ended = 0;
        let mut begun = 0;
        let mut text_end = 0;
        for (from, at) in stops[..stops.len() - 1].iter().copied().enumerate() {
            let node = nodes[from];
            // After a literal, only a match that starts here can be better than it was before.
            let is_fresh = node.edge != Edge::Literals || from == 0;
            ended += sources[ended..]
                .iter()
                .take_while(|source| source.end <= from)
                .count();
            let first = if is_fresh { ended } else { begun };
            begun += sources[begun..]
                .iter()
                .take_while(|source| source.start <= from)
                .count();
            if node.bits == u32::MAX {
                continue;
            }
            text_end = text_end.max(from);
            while self.context.symbols[stops[text_end]] < u32::from(FIRST_LABEL_SYMBOL) {
                text_end += 1;
            }
            let is_short = |end: &&usize| self.context.len(at, **end) < MATCH_LEN_MIN;
            let end_min = from + stops[from..].iter().take_while(is_short).count();
            for source in sources[first..begun]
                .iter()
                .filter(|source| source.end >= end_min)
            {
                let edge = Edge::Near(source.back);
                let cost = node.offset(source.offset);
                self.relax_edge(&mut nodes, from..source.end, edge, cost);
            }
            if let Some(bits) = far_bits.filter(|_| is_fresh && text_end >= end_min) {
                let offsets = [FAR_OFFSET, node.offsets[0], node.offsets[1]];
                self.relax_edge(&mut nodes, from..text_end, Edge::Far, (bits, offsets));
            }
            if text_end > from {
                let cost = (LITERAL_BITS * (stops[from + 1] - at) as u32, node.offsets);
                self.relax_edge(&mut nodes, from..from + 1, Edge::Literals, cost);
            }
        }
        nodes
    }

    /// Takes an edge between two stops if it is the cheapest way so far. It costs `bits`, and
    /// leaves these repeat offsets.
    #[inline(always)]
    fn relax_edge(
        &self,
        nodes: &mut [Node],
        stops: Range<usize>,
        edge: Edge,
        (bits, offsets): (u32, [u32; 3]),
    ) {
        let bits = match stops.start {
            0 => self.with_length(bits, edge, offsets[0] == nodes[0].offsets[0]),
            _ => nodes[stops.start].bits + bits,
        };
        if bits >= nodes[stops.end].bits {
            return;
        }
        let mut next = Node {
            bits,
            edge,
            from: stops.start as u32,
            offsets,
            continued: None,
        };
        if stops.end == nodes.len() - 1 {
            next = self.with_sample(next);
        }
        if next.bits < nodes[stops.end].bits {
            nodes[stops.end] = next;
        }
    }

    /// Adds the cost of the series' length to the bits of its first edge.
    fn with_length(&self, bits: u32, edge: Edge, is_same_offset: bool) -> u32 {
        let end = |series: u32| self.context.positions[self.symbols_of(series).end].place;
        match (self.length_source(edge), edge) {
            (None, _) => bits + LENGTH_BITS,
            // With the same offset, the match continues the previous series' last match.
            (Some(source), Edge::Near(_)) if end(source) == end(self.series) => {
                bits * u32::from(!is_same_offset)
            }
            (Some(_), _) => bits + LOW_LENGTH_BITS,
        }
    }

    /// The series whose start is copied if the series begins with this edge.
    fn length_source(&self, edge: Edge) -> Option<u32> {
        let at = match edge {
            Edge::Literals => return None,
            Edge::Near(back) => self.own_symbols.start - back as usize,
            Edge::Far => self.own_symbols.start,
        };
        Some(self.context.positions[at].series)
            .filter(|series| self.symbols_of(*series).start == at)
    }

    /// Adds the cost of the sample to a node at the end of the series. The sample copies from the
    /// previous series, unless it is cheaper for the last match to go on into its source's sample.
    fn with_sample(&self, mut node: Node) -> Node {
        let Some(previous) = self.series.checked_sub(1) else {
            return node;
        };
        let value = |of: u32| self.context.series[of as usize].value;
        let value_bits = |source: u32| match value(source) ^ value(self.series) {
            0 => 0,
            different => {
                let equal = different.leading_zeros() / 8 + different.trailing_zeros() / 8;
                SEQUENCE_BITS + LITERAL_BITS * (8 - equal)
            }
        };
        let (bits, offsets) = node.offset(
            self.context
                .len(self.symbols_of(previous).end, self.own_symbols.end),
        );
        let bits = bits + value_bits(previous);
        if let Edge::Near(back) = node.edge
            && let end = self.own_symbols.end - back as usize
            && let source = self.context.positions[end].series
            && self.symbols_of(source).end == end
            && value_bits(source) <= bits
        {
            node.bits += value_bits(source);
            node.continued = Some(source);
        } else {
            node.bits += bits;
            node.offsets = offsets;
        }
        node
    }

    /// Collects the steps along the cheapest path.
    fn steps(&self, nodes: &[Node]) -> NewParse {
        let own = &self.own_symbols;
        let of = self.context;
        let id = |series: u32| of.series[series as usize].id;
        let before = |end: &usize| Some(nodes[*end].from as usize).filter(|from| *from > 0);
        let mut ends = Vec::with_capacity(nodes.len());
        ends.extend(std::iter::successors(Some(nodes.len() - 1), before));
        let length_source = ends
            .last()
            .and_then(|end| self.length_source(nodes[*end].edge));
        let mut parse = NewParse {
            steps: Vec::with_capacity(ends.len()),
            literals: Vec::with_capacity(own.len()),
            sample_source: nodes[nodes.len() - 1].continued.map_or(UNKNOWN, id),
            end: of.positions[own.end].place,
            length_source: length_source.map_or(UNKNOWN, id),
        };
        let mut literal_len = 0;
        for end in ends.into_iter().rev() {
            let Node { from, edge, .. } = nodes[end];
            let end = self.stops[end];
            let source = match edge {
                Edge::Literals => {
                    let text = &of.symbols[self.stops[from as usize]..end];
                    parse.literals.extend(text.iter().map(|byte| *byte as u8));
                    literal_len += text.len() as u16;
                    continue;
                }
                Edge::Near(back) => of.positions[end - back as usize],
                Edge::Far => of.positions[end],
            };
            let place = of.positions[end].place;
            let is_far = edge == Edge::Far;
            parse.steps.push(Step {
                literal_len: std::mem::take(&mut literal_len),
                text: place.text,
                list: place.list,
                source: match source.series == self.series && !is_far {
                    true => SAME_SERIES,
                    false => id(source.series),
                },
                source_text: source.place.text,
                source_list: source.place.list,
                is_far,
            });
        }
        // The sample's match replaces a last step that extends into the sample.
        if parse.sample_source != UNKNOWN {
            parse.steps.pop();
        }
        parse
    }
}
