//! A compact form of a block of exposed lines that keeps hashes instead of most of its text.
//!
//! A block that few targets use would hold each series twice, as exposed text and as labels.
//! So its lines are matched by a keyed hash instead, and rebuilt from their labels when the text is
//! needed. Lines that cannot be rebuilt keep their text. Each comment is kept once for all blocks.

use super::RC_BYTES;
use super::derived_block::DerivedBlock;
use super::interner::Interner;
use super::lines::Lines;
use super::template::{Label, constant_labels};
use ringscrape_exposition::{self as exposition, Dialect};
use std::rc::Rc;

/// The maximum number of distinct label orders in one block.
const ORDERS_MAX: usize = 250;
/// A value in `Syntax::orders` meaning that the line's text is stored verbatim.
const KEPT: u8 = u8::MAX;
/// A flag in `Order::labels` meaning that normalisation appended `.0` to the label's value, as in
/// `le="1.0"` for an exposed `le="1"`.
const SHORT: u8 = 0x80;

/// The lines of a block, in a form from which their text can be rebuilt.
#[derive(Debug)]
pub(crate) struct Hashed {
    /// For each sample line, the length of the text before its value.
    pub(super) lens: Box<[u16]>,
    syntax: Rc<Syntax>,
    derived: Rc<DerivedBlock>,
}

/// Everything besides labels that is needed to rebuild the lines. Instances of one exporter usually
/// share it.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Syntax {
    /// For each sample line, an index into `order_table`, or `KEPT` if its text is stored verbatim.
    orders: Box<[u8]>,
    order_table: Box<[Rc<Order>]>,
    /// The sample lines that follow comments, in ascending order, each with those comments.
    comments: Box<[(u32, Comments)]>,
    /// The lines that are stored verbatim from their name to their value, in ascending order.
    stored: Box<[Stored]>,
    bytes: Box<[u8]>,
}

/// The text of one sample line that is stored verbatim.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Stored {
    entry: u32,
    /// The exclusive end offset in `Syntax::bytes`.
    end: u32,
    /// The length of the name and labels.
    series_len: u32,
}

/// All text before a sample line's name.
type Comments = Rc<Box<[u8]>>;

/// What the hashed blocks of one shard share.
#[derive(Debug, Default)]
pub(super) struct Syntaxes {
    syntaxes: Interner<Syntax>,
    comments: Interner<Box<[u8]>>,
    orders: Interner<Order>,
}

impl Syntaxes {
    /// Drops what no block uses.
    pub(super) fn sweep(&mut self) {
        self.syntaxes.sweep();
        self.comments.sweep();
        self.orders.sweep();
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let (comments, orders) = (&self.comments, &self.orders);
        self.syntaxes.memory_bytes(Syntax::memory_bytes)
            + comments.memory_bytes(|text| RC_BYTES + size_of_val(text) + text.len())
            + orders.memory_bytes(|order| RC_BYTES + size_of_val(order) + order.labels.capacity())
    }
}

/// The order in which a line's labels were exposed, as indices into their sorted list.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Order {
    labels: Vec<u8>,
    trailing_comma: bool,
}

impl Hashed {
    /// Builds the hashed form of `lines`. Returns `None` if more than `kept_max` bytes of text
    /// would have to be stored, or if the text before a value is too long or does not end in a
    /// space.
    pub(super) fn new(
        dialect: Dialect,
        lines: &Lines,
        derived: &Rc<DerivedBlock>,
        kept_max: usize,
        shared: &mut Syntaxes,
    ) -> Option<Self> {
        let count = lines.ends.len();
        let (mut lens, mut orders) = (Vec::with_capacity(count), Vec::with_capacity(count));
        let (mut commented, mut stored, mut bytes) = (Vec::new(), Vec::new(), Vec::new());
        let mut table: Vec<Order> = Vec::new();
        let (mut encoded, mut again) = (Vec::new(), Vec::new());
        for entry in 0..count as u32 {
            let prefix = lines.prefix(entry);
            if prefix.last() != Some(&b' ') {
                return None;
            }
            lens.push(u16::try_from(prefix.len()).ok()?);
            let (start, end) = lines.series_in_prefix(entry);
            let series = &prefix[start as usize..end as usize];
            let labels = own_labels(derived, entry, &mut encoded);
            let mut writes = |order: &Order| {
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
                bytes.extend_from_slice(&prefix[start as usize..]);
                stored.push(Stored {
                    entry,
                    end: bytes.len() as u32,
                    series_len: end - start,
                });
            }
            orders.push(known.map_or(KEPT, |known| known as u8));
        }
        if bytes.len() > kept_max {
            return None;
        }
        let intern = |&(entry, text): &(u32, &[u8])| (entry, shared.comments.intern(text.into()));
        let syntax = Syntax {
            comments: commented.iter().map(intern).collect(),
            orders: orders.into(),
            order_table: table
                .drain(..)
                .map(|order| shared.orders.intern(order))
                .collect(),
            stored: stored.into(),
            bytes: bytes.as_slice().into(),
        };
        Some(Self {
            lens: lens.into(),
            syntax: shared.syntaxes.intern(syntax),
            derived: derived.clone(),
        })
    }

    /// Appends the text before the value of sample line `entry`. Returns the range of the name and
    /// labels within that text.
    pub(super) fn push_prefix(&self, entry: u32, out: &mut Vec<u8>) -> (u32, u32) {
        let (base, syntax) = (out.len(), &*self.syntax);
        out.extend_from_slice(self.comments(entry));
        let start = (out.len() - base) as u32;
        if let Ok(place) = syntax.stored.binary_search_by_key(&entry, |own| own.entry) {
            let stored = &syntax.stored[place];
            let from = place.checked_sub(1).map_or(0, |at| syntax.stored[at].end);
            out.extend_from_slice(&syntax.bytes[from as usize..stored.end as usize]);
            return (start, start + stored.series_len);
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
        let place = comments.binary_search_by_key(&entry, |own| own.0);
        place.map_or(&[], |place| &comments[place].1)
    }

    /// Restores the text of all lines.
    pub(super) fn lines(&self) -> Lines {
        let mut lines = Lines::default();
        let (mut text, mut ends, mut series) = (Vec::new(), Vec::new(), Vec::new());
        for entry in 0..self.lens.len() as u32 {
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

    /// The memory held in bytes, excluding the shared labels and syntax.
    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(&*self.lens)
    }
}

impl Syntax {
    fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + self.orders.len()
            + self.bytes.len()
            + size_of_val(&*self.comments)
            + size_of_val(&*self.stored)
            + size_of_val(&*self.order_table)
    }
}

/// The labels of sample line `entry` besides the target's, or none if relabelling dropped it.
fn own_labels<'a>(derived: &DerivedBlock, entry: u32, encoded: &'a mut Vec<u8>) -> Vec<Label<'a>> {
    encoded.clear();
    encoded.reserve(256);
    if let Some((block, index)) = derived.kept(entry).map(|kept| derived.series(kept)) {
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
fn order_of(dialect: Dialect, series: &[u8], labels: &[Label<'_>]) -> Option<Order> {
    let mut order = Order {
        labels: Vec::new(),
        trailing_comma: series.ends_with(b",}"),
    };
    for label in exposition::exposed_labels(dialect, series) {
        if label.name == "__name__" {
            continue;
        }
        let place = labels
            .iter()
            .position(|(name, value)| *name == label.name.as_bytes() && !value.is_empty())?;
        let short = labels[place].1 != label.value.as_bytes();
        let place = u8::try_from(place).ok().filter(|place| *place < SHORT)?;
        order.labels.push(place | if short { SHORT } else { 0 });
    }
    Some(order)
}

/// Rebuilds a series' text from its labels, followed by a space.
fn write_series(order: &Order, labels: &[Label<'_>], out: &mut Vec<u8>) -> Option<()> {
    let (_, metric) = labels.iter().find(|(name, _)| *name == b"__name__")?;
    out.extend_from_slice(metric);
    for (number, place) in order.labels.iter().enumerate() {
        let (name, value) = labels.get(usize::from(place & !SHORT))?;
        out.push(if number == 0 { b'{' } else { b',' });
        out.extend_from_slice(name);
        out.extend_from_slice(b"=\"");
        let mut value = match place & SHORT {
            0 => *value,
            _ => value.strip_suffix(b".0")?,
        };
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
