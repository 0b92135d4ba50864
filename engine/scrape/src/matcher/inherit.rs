//! Finds the families whose TYPE line is in one block while their series go on in another.
//!
//! For OTLP that block *inherits* them. Its series then keep their type in a record from which
//! rules, aggregation or downsampling have removed the first block. Families are found by name,
//! because some exporters put several TYPE lines first, and mix the series after them.

use super::families::declared_by;
use super::lines::Lines;
use super::text_block::TextBlock;
use ahash::AHashMap;
use ringscrape_exposition::{self as exposition, Dialect};
use ringscrape_wal::definition::{Family, FamilyKind, Id};
use std::borrow::Cow;
use std::rc::Rc;

/// The longest inherited HELP or UNIT. Every inheriting block stores a copy in the WAL, and OTLP
/// sends no more than this.
const TEXT_BYTES_MAX: usize = 2 << 10;
/// Once a block has inherited this much HELP and UNIT, further texts are cut shorter.
const BLOCK_TEXT_BYTES_SOFT: usize = 16 << 10;
const SHORT_TEXT_BYTES_MAX: usize = 512;
/// `applicable_family` skips comments longer than this, because it would parse them again for each
/// block.
const PREFIX_BYTES_MAX: usize = 64 << 10;
const NAME_SUFFIXES: [&str; 8] = [
    "total", "info", "bucket", "sum", "count", "created", "gsum", "gcount",
];

/// The metric families that each block of one body inherits from other blocks.
#[derive(Default)]
pub(super) struct InheritedFamilies {
    blocks: AHashMap<Id, InheritingBlock>,
    /// The typed families so far by name, each with the block that declares it.
    declared: AHashMap<Box<str>, (Family, Id)>,
    /// The lines with a TYPE that no new line has followed yet.
    unread: Vec<(Rc<TextBlock>, u32)>,
}

/// A block with series whose TYPE line is in another.
struct InheritingBlock {
    own: Vec<Family>,
    inherited: Vec<Family>,
    text_bytes: usize,
}

impl InheritedFamilies {
    /// Reads the body's next lines. `is_new` says that their block is still to be relabelled.
    pub(super) fn read(&mut self, block: &Rc<TextBlock>, is_new: bool, from: u32, to: u32) {
        let mut text = Vec::new();
        let mut last_name = String::new();
        for entry in from..to {
            if block.kinds[entry as usize].declared.is_some() {
                self.unread.push((block.clone(), entry));
            }
            if is_new {
                let name = name_of(block.dialect, block.series(entry, &mut text));
                if *name != last_name {
                    self.inherit(block, &name);
                    (*name).clone_into(&mut last_name);
                }
            }
        }
    }

    /// Gives `block` the families to which a series of this name may belong.
    fn inherit(&mut self, block: &TextBlock, name: &str) {
        for (other, entry) in self.unread.drain(..) {
            let named = |family: Family| (family.name.clone(), (family, other.id));
            self.declared.extend(families_at(&other, entry).map(named));
        }
        let of_stem = stem_of(name).and_then(|stem| self.declared.get(stem));
        let of_stem = of_stem.filter(|(family, _)| family.kind != FamilyKind::Gauge);
        for (family, id) in self.declared.get(name).into_iter().chain(of_stem) {
            if *id != block.id {
                let heir = self.blocks.entry(block.id);
                heir.or_insert_with(|| InheritingBlock::new(block))
                    .add(family);
            }
        }
    }

    pub(super) fn of(&self, block: &TextBlock) -> &[Family] {
        self.blocks
            .get(&block.id)
            .map_or(&[], |heir| &heir.inherited)
    }
}

impl InheritingBlock {
    fn new(block: &TextBlock) -> Self {
        let declares = |entry: &u32| block.kinds[*entry as usize].declared.is_some();
        let own = (0..block.len()).filter(declares);
        Self {
            own: own.flat_map(|entry| families_at(block, entry)).collect(),
            inherited: Vec::new(),
            text_bytes: 0,
        }
    }

    fn add(&mut self, family: &Family) {
        let is_it = |other_family: &Family| {
            other_family.kind == family.kind && other_family.name == family.name
        };
        if self.inherited.iter().any(is_it) || self.own.contains(family) {
            return;
        }
        let mut family = family.clone();
        if self.text_bytes > BLOCK_TEXT_BYTES_SOFT {
            cut_texts(&mut family, SHORT_TEXT_BYTES_MAX);
        }
        self.text_bytes += family.help.len() + family.unit.len();
        self.inherited.push(family);
    }
}

/// Adds the families that a block inherits. They are added last, so that they override the block's
/// own, which may be outdated. The exception is a counter whose series end in `_total`: it must not
/// override another family with the same bare name.
pub(super) fn add_inherited(
    all: &mut Vec<Family>,
    inherited: &[Family],
    dialect: Dialect,
    lines: &Lines,
) {
    for family in inherited {
        let is_total = |index| {
            name_of(dialect, lines.series(index)).strip_suffix("_total") == Some(&*family.name)
        };
        let gives_way = family.kind == FamilyKind::Counter
            && all.iter().any(|other_family| {
                other_family.name == family.name && other_family.kind != family.kind
            })
            && (0..lines.ends.len() as u32).any(is_total);
        all.insert(if gives_way { 0 } else { all.len() }, family.clone());
    }
}

pub(super) fn name_of(dialect: Dialect, series: &[u8]) -> Cow<'_, str> {
    let end = memchr::memchr(b'{', series).unwrap_or(series.len());
    if end > 0 {
        return String::from_utf8_lossy(series[..end].trim_ascii());
    }
    let mut labels = exposition::exposed_labels(dialect, series).into_iter();
    let name = labels.find(|label| label.name == "__name__");
    name.map(|label| label.value).unwrap_or_default()
}

fn families_at(block: &TextBlock, entry: u32) -> impl Iterator<Item = Family> {
    let mut prefix = Vec::new();
    block.push_prefix(entry, &mut prefix);
    let all = declared_by(block.dialect, [&*prefix].into_iter());
    all.into_iter().filter_map(inheritable)
}

/// The last family that a line's `prefix` declares, if a later `series` belongs to it.
pub(super) fn applicable_family(dialect: Dialect, prefix: &[u8], series: &[u8]) -> Option<Family> {
    let prefix = Some(prefix).filter(|prefix| prefix.len() <= PREFIX_BYTES_MAX);
    let family = inheritable(declared_by(dialect, prefix.into_iter()).pop()?)?;
    let name = name_of(dialect, series);
    let is_part = family.kind != FamilyKind::Gauge && stem_of(&name) == Some(&*family.name);
    (is_part || *name == *family.name).then_some(family)
}

pub(super) fn stem_of(name: &str) -> Option<&str> {
    let (stem, ending) = name.rsplit_once('_')?;
    NAME_SUFFIXES.contains(&ending).then_some(stem)
}

fn inheritable(mut family: Family) -> Option<Family> {
    cut_texts(&mut family, TEXT_BYTES_MAX);
    (family.kind != FamilyKind::Unknown).then_some(family)
}

fn cut_texts(family: &mut Family, bytes_max: usize) {
    for text in [&mut family.help, &mut family.unit] {
        if text.len() > bytes_max {
            *text = text[..text.floor_char_boundary(bytes_max)].into();
        }
    }
}
