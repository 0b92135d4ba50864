//! A compact form of a block of exposed lines that keeps hashes instead of most of its text.
//!
//! A block that few targets use would hold each series twice, as exposed text and as labels.
//! So its lines are matched by a keyed hash instead, and rebuilt from their labels when the text is
//! needed. Lines that cannot be rebuilt are compressed. Each comment is kept once for all blocks.

use super::RC_BYTES;
use super::derived_block::DerivedBlock;
use super::interner::Interner;
use super::lines::Lines;
use super::template::{Label, constant_labels};
use super::verbatim::{Verbatim, VerbatimBuilder};
use ringscrape_exposition::{self as exposition, Dialect};
use std::rc::Rc;

/// The maximum number of distinct label orders in one block.
const ORDERS_MAX: usize = 250;
/// A value in `LineSyntax::orders` meaning that the line's text is stored verbatim.
const VERBATIM: u8 = u8::MAX;

/// The lines of a block, in a form from which their text can be rebuilt.
#[derive(Debug, Clone)]
pub(crate) struct HashedLines {
    /// For each sample line, the length of the text before its value.
    pub(super) prefix_lens: Rc<[u16]>,
    syntax: Rc<LineSyntax>,
    pub(super) derived: Rc<DerivedBlock>,
}

/// Everything besides labels that is needed to rebuild the lines. Instances of one exporter usually
/// share it.
#[derive(Debug, PartialEq, Eq, Hash)]
struct LineSyntax {
    /// For each sample line, an index into `order_table`, or `VERBATIM` if its text is stored
    /// verbatim.
    orders: Box<[u8]>,
    order_table: Box<[Rc<LabelOrder>]>,
    /// The sample lines that follow comments, in ascending order, each with those comments.
    comments: Box<[(u32, Comments)]>,
    verbatim: Verbatim,
}

/// All text before a sample line's name.
type Comments = Rc<Box<[u8]>>;

/// Interners for the data that the hashed blocks of one shard share.
#[derive(Debug, Default)]
pub(super) struct SyntaxInterners {
    syntaxes: Interner<LineSyntax>,
    comments: Interner<Box<[u8]>>,
    orders: Interner<LabelOrder>,
    lens: Interner<[u16]>,
}

impl SyntaxInterners {
    /// Drops what no block uses.
    pub(super) fn sweep(&mut self) {
        self.syntaxes.sweep();
        self.comments.sweep();
        self.orders.sweep();
        self.lens.sweep();
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let comments = &self.comments;
        let orders = &self.orders;
        self.syntaxes.memory_bytes(LineSyntax::memory_bytes)
            + comments.memory_bytes(|text| RC_BYTES + size_of_val(text) + text.len())
            + orders.memory_bytes(LabelOrder::memory_bytes)
            + self.lens.memory_bytes(|lens| RC_BYTES + size_of_val(lens))
    }
}

/// A line's labels in the order in which they were exposed.
#[derive(Debug, PartialEq, Eq, Hash)]
struct LabelOrder {
    labels: Box<[ExposedLabel]>,
    trailing_comma: bool,
}

/// How to write one exposed label. A number is an index into the series' sorted labels.
#[derive(Debug, PartialEq, Eq, Hash)]
enum ExposedLabel {
    Same(u8),
    /// Normalisation appended `.0` to the value, as in `le="1.0"` for an exposed `le="1"`.
    Short(u8),
    /// The label was exposed under this name and then renamed, for example from `pod` to
    /// `exported_pod`.
    Renamed(u8, Box<str>),
    /// A label with this name was exposed with an empty value, so it is not part of the series.
    Empty(Box<str>),
}

impl LabelOrder {
    fn memory_bytes(&self) -> usize {
        let names = self.labels.iter().map(|label| match label {
            ExposedLabel::Same(_) | ExposedLabel::Short(_) => 0,
            ExposedLabel::Renamed(_, name) | ExposedLabel::Empty(name) => name.len(),
        });
        RC_BYTES + size_of::<Self>() + size_of_val(&*self.labels) + names.sum::<usize>()
    }
}

impl HashedLines {
    /// Builds the hashed form of `lines`. Returns `None` if more than `kept_max` bytes of text
    /// would have to be stored, or if the text before a value is too long or does not end in a
    /// space.
    pub(super) fn new(
        dialect: Dialect,
        lines: &Lines,
        derived: &Rc<DerivedBlock>,
        kept_max: usize,
        shared: &mut SyntaxInterners,
    ) -> Option<Self> {
        let count = lines.ends.len();
        let mut lens = Vec::with_capacity(count);
        let mut orders = Vec::with_capacity(count);
        let mut commented = Vec::new();
        let mut verbatim = VerbatimBuilder::default();
        let mut table: Vec<LabelOrder> = Vec::new();
        let mut encoded = Vec::new();
        let mut again = Vec::new();
        for entry in 0..count as u32 {
            let prefix = lines.prefix(entry);
            if prefix.last() != Some(&b' ') {
                return None;
            }
            lens.push(u16::try_from(prefix.len()).ok()?);
            let (start, end) = lines.series_in_prefix(entry);
            let series = &prefix[start as usize..end as usize];
            let labels = own_labels(derived, entry, &mut encoded);
            let mut writes = |order: &LabelOrder| {
                again.clear();
                write_series(order, &labels, &mut again)
                    .is_some_and(|()| again == prefix[start as usize..])
            };
            // Most lines have the same label order as the previous line.
            let before = orders.last().map(|&order| order as usize);
            let before = before.filter(|&order| table.get(order).is_some_and(&mut writes));
            let order = match before {
                Some(_) => None,
                None => order_of(dialect, series, &labels).filter(writes),
            };
            let other = order.and_then(|order| {
                let known = table.iter().position(|known| *known == order);
                known.or_else(|| {
                    (table.len() < ORDERS_MAX).then(|| {
                        table.push(order);
                        table.len() - 1
                    })
                })
            });
            let known = before.or(other);
            if start > 0 {
                commented.push((entry, &prefix[..start as usize]));
            }
            if known.is_none() {
                verbatim.push(entry, &prefix[start as usize..], end - start);
            }
            orders.push(known.map_or(VERBATIM, |known| known as u8));
        }
        let verbatim = verbatim.finish();
        if verbatim.text_bytes() > kept_max {
            return None;
        }
        let intern = |&(entry, text): &(u32, &[u8])| {
            (entry, shared.comments.intern(Box::<[u8]>::from(text)))
        };
        let syntax = LineSyntax {
            comments: commented.iter().map(intern).collect(),
            orders: orders.into(),
            order_table: table
                .drain(..)
                .map(|order| shared.orders.intern(order))
                .collect(),
            verbatim,
        };
        Some(Self {
            prefix_lens: shared.lens.intern(lens),
            syntax: shared.syntaxes.intern(syntax),
            derived: derived.clone(),
        })
    }

    /// Appends the text before the value of sample line `entry`. Returns the range of the name and
    /// labels within that text.
    pub(super) fn push_prefix(&self, entry: u32, out: &mut Vec<u8>) -> (u32, u32) {
        let base = out.len();
        let syntax = &*self.syntax;
        out.extend_from_slice(self.comments(entry));
        let start = (out.len() - base) as u32;
        if let Some(series_len) = syntax.verbatim.append(entry, out) {
            return (start, start + series_len);
        }
        let order = usize::from(syntax.orders[entry as usize]);
        if let Some(order) = syntax.order_table.get(order) {
            let mut encoded = Vec::new();
            let written = write_series(order, &own_labels(&self.derived, entry, &mut encoded), out);
            debug_assert!(
                written.is_some(),
                "BUG: cannot rebuild a line from its labels"
            );
        }
        // The series ends before the trailing space.
        (start, (out.len() - base) as u32 - 1)
    }

    /// The comments before sample line `entry`.
    pub(super) fn comments(&self, entry: u32) -> &[u8] {
        let comments = &self.syntax.comments;
        let place = comments.binary_search_by_key(&entry, |comment| comment.0);
        place.map_or(&[], |place| &comments[place].1)
    }

    /// Restores the text of all lines.
    pub(super) fn lines(&self) -> Lines {
        let mut lines = Lines::default();
        let mut text = Vec::new();
        let mut ends = Vec::new();
        let mut series = Vec::new();
        for entry in 0..self.prefix_lens.len() as u32 {
            let base = text.len() as u32;
            let (start, end) = self.push_prefix(entry, &mut text);
            series.push((base + start, base + end));
            ends.push(text.len() as u32);
        }
        lines.text = text.into();
        lines.ends = ends.into();
        lines.series = series.into();
        lines
    }

    /// The memory in bytes without the labels, if no other block shares any of it.
    pub(super) fn unshared_bytes(&self) -> usize {
        let comments = self.syntax.comments.iter().map(|(_, text)| text.len());
        size_of_val(&*self.prefix_lens) + self.syntax.memory_bytes() + comments.sum::<usize>()
    }
}

impl LineSyntax {
    fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + self.orders.len()
            + self.verbatim.memory_bytes()
            + size_of_val(&*self.comments)
            + size_of_val(&*self.order_table)
    }
}

/// The labels of sample line `entry` besides the target's, or none if relabelling dropped it.
fn own_labels<'a>(derived: &DerivedBlock, entry: u32, encoded: &'a mut Vec<u8>) -> Vec<Label<'a>> {
    encoded.clear();
    encoded.reserve(256);
    if let Some((block, index)) = derived.kept_index(entry).map(|kept| derived.series(kept)) {
        if let Some(table) = block.labels.table() {
            table.append(index, encoded, |_, _| {});
        } else {
            let plain = block.labels.get();
            encoded.extend_from_slice(&plain.bytes[plain.entry(index).0]);
        }
    }
    let mut labels = Vec::with_capacity(16);
    labels.extend(constant_labels(encoded));
    labels
}

/// Determines the order in which the text `series` lists its labels.
fn order_of(dialect: Dialect, series: &[u8], labels: &[Label<'_>]) -> Option<LabelOrder> {
    if labels.is_empty() {
        return None;
    }
    let place = |is: &dyn Fn(&Label<'_>) -> bool| u8::try_from(labels.iter().position(is)?).ok();
    let exposed = exposition::exposed_labels(dialect, series);
    let exposed = exposed.iter().filter(|label| label.name != "__name__");
    let found = exposed.map(|label| {
        let name = label.name.as_bytes();
        let value = label.value.as_bytes();
        if value.is_empty() {
            return Some(ExposedLabel::Empty((*label.name).into()));
        }
        let short =
            || place(&|label| label.0 == name && label.1.strip_suffix(b".0") == Some(value));
        let renamed = || {
            Some(ExposedLabel::Renamed(
                place(&|label| label.1 == value)?,
                (*label.name).into(),
            ))
        };
        place(&|label| *label == (name, value))
            .map(ExposedLabel::Same)
            .or_else(|| short().map(ExposedLabel::Short))
            .or_else(renamed)
    });
    Some(LabelOrder {
        labels: found.collect::<Option<_>>()?,
        trailing_comma: series.ends_with(b",}"),
    })
}

/// Rebuilds a series' text from its labels, followed by a space.
fn write_series(order: &LabelOrder, labels: &[Label<'_>], out: &mut Vec<u8>) -> Option<()> {
    let (_, metric) = labels.iter().find(|(name, _)| *name == b"__name__")?;
    out.extend_from_slice(metric);
    let label = |place: &u8| labels.get(usize::from(*place));
    for (number, exposed) in order.labels.iter().enumerate() {
        let (name, mut value) = match exposed {
            ExposedLabel::Same(place) => *label(place)?,
            ExposedLabel::Short(place) => (label(place)?.0, label(place)?.1.strip_suffix(b".0")?),
            ExposedLabel::Renamed(place, name) => (name.as_bytes(), label(place)?.1),
            ExposedLabel::Empty(name) => (name.as_bytes(), &[][..]),
        };
        out.push(if number == 0 { b'{' } else { b',' });
        out.extend_from_slice(name);
        out.extend_from_slice(b"=\"");
        while let Some(at) = memchr::memchr3(b'\n', b'"', b'\\', value) {
            out.extend_from_slice(&value[..at]);
            out.extend([b'\\', if value[at] == b'\n' { b'n' } else { value[at] }]);
            value = &value[at + 1..];
        }
        out.extend_from_slice(value);
        out.push(b'"');
    }
    if !order.labels.is_empty() {
        out.extend_from_slice(if order.trailing_comma { b",}" } else { b"}" });
    }
    out.push(b' ');
    Some(())
}
