//! Finds the families whose TYPE line is in one block while their series go on in another.
//!
//! For OTLP that block *inherits* them. Its series then keep their type in a record from which
//! rules, aggregation or downsampling have removed the first block.

use super::families::declared_by;
use super::text_block::TextBlock;
use ahash::AHashMap;
use ringscrape_exposition::Dialect;
use ringscrape_wal::definition::{Family, FamilyKind, Id};
use std::rc::Rc;

/// Each block has a copy in the WAL, and OTLP sends no more than this.
const TEXT_BYTES_MAX: usize = 2 << 10;
/// Longer comments pass nothing on, because they would be read again for each block.
const PREFIX_BYTES_MAX: usize = 64 << 10;

/// What the blocks of one body inherit.
#[derive(Default)]
pub(super) struct Inherited {
    /// A block's own families followed by the inherited ones, and the number of the former.
    blocks: AHashMap<Id, (Vec<Family>, usize)>,
    /// The latest line with a TYPE.
    in_force: Option<(Rc<TextBlock>, u32)>,
}

impl Inherited {
    /// Reads the body's next lines. `is_new` says that their block is still to be relabelled.
    pub(super) fn read(&mut self, block: &Rc<TextBlock>, is_new: bool, from: u32, to: u32) {
        let declares = |entry: &u32| block.kinds[*entry as usize].declared.is_some();
        if is_new
            && !declares(&from)
            && let Some(family) = self.in_force.as_ref().and_then(|at| family_at(&at.0, at.1))
        {
            let (all, _) = self.blocks.entry(block.id).or_insert_with(|| {
                let own = (0..block.len()).filter(declares);
                let own = Vec::from_iter(own.filter_map(|entry| family_at(block, entry)));
                let len = own.len();
                (own, len)
            });
            all.extend((!all.contains(&family)).then_some(family));
        }
        if let Some(entry) = (from..to).rfind(declares) {
            self.in_force = Some((block.clone(), entry));
        }
    }

    pub(super) fn of(&self, block: &TextBlock) -> &[Family] {
        (self.blocks.get(&block.id)).map_or(&[], |(all, own)| &all[*own..])
    }
}

fn family_at(block: &TextBlock, entry: u32) -> Option<Family> {
    let mut prefix = Vec::new();
    (block.prefix_len(entry) <= PREFIX_BYTES_MAX).then(|| block.push_prefix(entry, &mut prefix))?;
    in_force(block.dialect, &prefix)
}

/// The family that a line, given by its text before the value, passes on to the next ones.
pub(super) fn in_force(dialect: Dialect, prefix: &[u8]) -> Option<Family> {
    let prefix = Some(prefix).filter(|own| own.len() <= PREFIX_BYTES_MAX);
    let mut family = declared_by(dialect, prefix.into_iter()).pop()?;
    for text in [&mut family.help, &mut family.unit] {
        *text = text[..text.floor_char_boundary(TEXT_BYTES_MAX)].into();
    }
    (family.kind != FamilyKind::Unknown).then_some(family)
}
