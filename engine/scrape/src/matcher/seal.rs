//! Relabels very many new lines and drops their text while more are still being read.
//!
//! Otherwise the first scrape of a large body would hold all of its text twice, also that of the
//! lines that relabelling drops. A *sealed* block is in no cache, so a scrape that is given up
//! leaves nothing behind. Once the body has ended, `Derivation::derive` takes over its series.

use super::derive::Derivation;
use super::derived_block::DerivedBlock;
use super::hashed::SyntaxInterners;
use super::tables::Tables;
use super::text_block::{MatchMode, NewLines};
use super::walk::Matcher;
use super::{inherit, kinds};
use crate::memory_need::MemoryNeed;
use ahash::RandomState;
use ringscrape_exposition::Dialect;
use std::rc::Rc;

/// The memory that a sealed line takes once the body has ended, even if relabelling dropped it.
const SEALED_LINE_BYTES: usize = 16;

impl Tables {
    /// Seals the complete blocks of `fresh`, whose metric types must be resolved.
    pub(super) fn seal(
        &mut self,
        new_lines: &mut NewLines,
        derivation: &Derivation,
        dialect: Dialect,
    ) {
        let hasher = self.hasher().clone();
        seal(new_lines, derivation, dialect, &hasher, &mut self.syntaxes);
    }
}

/// Like `Tables::seal`, for callers that have no access to the `Tables`.
pub(super) fn seal(
    new_lines: &mut NewLines,
    derivation: &Derivation,
    dialect: Dialect,
    hasher: &RandomState,
    syntaxes: &mut SyntaxInterners,
) {
    let mut searched = 0;
    let mut last = None;
    new_lines.seal(dialect, |block, new_lines, from| {
        // The inherited families are only a guess here. `relabel_block` detects later if any are
        // missing.
        let inherited = derivation.rules.types_each_block.then(|| {
            let mut lines = std::mem::replace(&mut searched, from)..=from;
            last = lines
                .rfind(|at| new_lines.declared_kind(*at).is_some())
                .or(last);
            let prefix = new_lines.prefix(last.filter(|at| *at < from)?);
            inherit::applicable_family(dialect, &prefix, &new_lines.series(from))
        });
        let derived = Rc::new(DerivedBlock {
            sealed_by: Some(derivation.id),
            ..derivation.relabel_block(block, inherited.flatten().as_slice(), hasher)
        });
        let label_bytes = derived.blocks[0].labels.get().bytes.len();
        block.drop_text(&derived, syntaxes);
        let text_bytes = match block.match_mode() {
            MatchMode::Text(_) => block.memory_bytes().0,
            MatchMode::Hashed(hashed) => hashed.unshared_bytes(),
        };
        let need = MemoryNeed::buffer(text_bytes + derived.memory_bytes())
            + MemoryNeed::labels(label_bytes)
            + MemoryNeed::later(block.len() as usize * SEALED_LINE_BYTES);
        (need, derived.label_hashes.len())
    });
}

impl Matcher {
    /// Seals the new lines that have been read.
    pub(crate) fn seal(&mut self, tables: &mut Tables, derivation: &Derivation) {
        self.close_segment();
        self.forget_guess();
        let scratch = &mut self.scratch;
        kinds::resolve(
            self.expected.as_deref(),
            &scratch.segments,
            &mut scratch.new_lines,
        );
        tables.seal(&mut scratch.new_lines, derivation, self.dialect);
    }
}
