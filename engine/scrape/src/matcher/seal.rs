//! Relabels very many new lines and drops their text while more are still being read.
//!
//! Otherwise the first scrape of a large body would hold all of its text twice, also that of the
//! lines that relabelling drops. A *sealed* block is in no cache, so a scrape that is given up
//! leaves nothing behind. Once the body has ended, `Derivation::derive` takes over its series.

use super::derive::Derivation;
use super::derived_block::DerivedBlock;
use super::hashed::Syntaxes;
use super::tables::Tables;
use super::text_block::{Form, Fresh};
use super::walk::Matcher;
use super::{inherit, kinds};
use crate::need::Need;
use ahash::RandomState;
use ringscrape_exposition::Dialect;
use std::rc::Rc;

/// What a sealed line takes once the body has ended, even if relabelling has dropped it.
const SEALED_LINE_BYTES: usize = 16;

impl Tables {
    /// Seals the complete blocks of `fresh`, whose metric types must be resolved.
    pub(super) fn seal(&mut self, fresh: &mut Fresh, derivation: &Derivation, dialect: Dialect) {
        let hasher = self.hasher().clone();
        seal(fresh, derivation, dialect, &hasher, &mut self.syntaxes);
    }
}

/// Like `Tables::seal`, where the tables are not at hand.
pub(super) fn seal(
    fresh: &mut Fresh,
    derivation: &Derivation,
    dialect: Dialect,
    hasher: &RandomState,
    syntaxes: &mut Syntaxes,
) {
    let (mut searched, mut last) = (0, None);
    fresh.seal(dialect, |block, fresh, from| {
        // This is a guess, and `derive` notices what the block lacks.
        let inherited = derivation.rules.types_each_block.then(|| {
            let mut lines = std::mem::replace(&mut searched, from)..=from;
            last = lines
                .rfind(|at| fresh.declared_kind(*at).is_some())
                .or(last);
            let prefix = fresh.prefix(last.filter(|at| *at < from)?);
            inherit::in_force(dialect, &prefix, &fresh.series(from))
        });
        let derived = Rc::new(DerivedBlock {
            sealed_by: Some(derivation.id),
            ..derivation.derive(block, inherited.flatten().as_slice(), hasher)
        });
        let label_bytes = derived.blocks[0].labels.get().bytes.len();
        block.drop_text(&derived, syntaxes);
        let text_bytes = match block.form() {
            Form::Text(_) => block.memory_bytes().0,
            Form::Hashed(hashed) => hashed.unshared_bytes(),
        };
        let need = Need::buffer(text_bytes + derived.memory_bytes())
            + Need::labels(label_bytes)
            + Need::later(block.len() as usize * SEALED_LINE_BYTES);
        (need, derived.ids.len())
    });
}

impl Matcher {
    /// Seals the new lines that have been read.
    pub(crate) fn seal(&mut self, tables: &mut Tables, derivation: &Derivation) {
        self.close();
        self.forget_guess();
        let scratch = &mut self.scratch;
        kinds::resolve(
            self.expect.as_deref(),
            &scratch.segments,
            &mut scratch.fresh,
        );
        tables.seal(&mut scratch.fresh, derivation, self.dialect);
    }
}
