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

/// Each block has a copy in the WAL, and OTLP sends no more than this.
const TEXT_BYTES_MAX: usize = 2 << 10;
/// Once a block has inherited this much HELP and UNIT, further texts are cut shorter.
const BLOCK_TEXT_BYTES_SOFT: usize = 16 << 10;
const SHORT_TEXT_BYTES_MAX: usize = 512;
/// `in_force` skips longer comments, which it would read again for each block.
const PREFIX_BYTES_MAX: usize = 64 << 10;
const ENDINGS: [&str; 8] = [
    "total", "info", "bucket", "sum", "count", "created", "gsum", "gcount",
];

/// What the blocks of one body inherit.
#[derive(Default)]
pub(super) struct Inherited {
    heirs: AHashMap<Id, Heir>,
    /// The typed families so far by name, each with the block that declares it.
    declared: AHashMap<Box<str>, (Family, Id)>,
    /// The lines with a TYPE that no new line has followed yet.
    unread: Vec<(Rc<TextBlock>, u32)>,
}

/// A block with series whose TYPE line is in another.
struct Heir {
    own: Vec<Family>,
    inherited: Vec<Family>,
    text_bytes: usize,
}

impl Inherited {
    /// Reads the body's next lines. `is_new` says that their block is still to be relabelled.
    pub(super) fn read(&mut self, block: &Rc<TextBlock>, is_new: bool, from: u32, to: u32) {
        let (mut text, mut last_name) = (Vec::new(), String::new());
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
                let heir = self.heirs.entry(block.id);
                heir.or_insert_with(|| Heir::new(block)).add(family);
            }
        }
    }

    pub(super) fn of(&self, block: &TextBlock) -> &[Family] {
        self.heirs
            .get(&block.id)
            .map_or(&[], |heir| &heir.inherited)
    }
}

impl Heir {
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
        let is_it = |one: &Family| one.kind == family.kind && one.name == family.name;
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

/// Adds the families that a block inherits. They go last, since its own may be outdated. But a
/// counter whose series end in `_total` leaves the bare name to another family.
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
            && all
                .iter()
                .any(|own| own.name == family.name && own.kind != family.kind)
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
    all.into_iter().filter_map(to_pass_on)
}

/// The last family that a line's `prefix` declares, if a later `series` belongs to it.
pub(super) fn in_force(dialect: Dialect, prefix: &[u8], series: &[u8]) -> Option<Family> {
    let prefix = Some(prefix).filter(|own| own.len() <= PREFIX_BYTES_MAX);
    let family = to_pass_on(declared_by(dialect, prefix.into_iter()).pop()?)?;
    let name = name_of(dialect, series);
    let is_part = family.kind != FamilyKind::Gauge && stem_of(&name) == Some(&*family.name);
    (is_part || *name == *family.name).then_some(family)
}

pub(super) fn stem_of(name: &str) -> Option<&str> {
    let (stem, ending) = name.rsplit_once('_')?;
    ENDINGS.contains(&ending).then_some(stem)
}

fn to_pass_on(mut family: Family) -> Option<Family> {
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
