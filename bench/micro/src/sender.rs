//! Precomputes the compression edits that a sender caches for the blocks of a scrape.

use std::sync::Arc;

use ringscrape_engine::remote_write::construct::Template;
use ringscrape_engine::remote_write::edits::{Edits, EditsBuilder};
use ringscrape_wal::definition::{Block, Id};
use ringscrape_wal::scrape::Scrape;

/// Precomputed compression edits for the blocks that targets share.
#[derive(Debug)]
pub struct KeptEdits(Vec<(Id, Arc<Edits>)>);

impl KeptEdits {
    /// The edits of all blocks of `scrape`.
    ///
    /// # Panics
    /// `BUG:` if the edits of a block cannot be computed.
    pub fn new(scrape: &Scrape) -> Self {
        let mut builder = EditsBuilder::default();
        let runs = scrape.layout.runs.iter();
        let edits = runs.map(|run| {
            let edits = Edits::new(&run.block, &mut builder).expect("BUG: an odd block");
            (run.block.id, Arc::new(edits))
        });
        Self(edits.collect())
    }

    /// The encoding template for `block`, with its precomputed edits if there are any.
    pub fn template(&self, block: &Block) -> Template {
        let found = self.0.iter().find(|(id, _)| *id == block.id);
        Template {
            edits: found.map(|(_, edits)| edits.clone()),
            ..Template::default()
        }
    }
}
