//! Precomputes what a remote write sender caches to compress a scrape quickly: the edits that turn
//! each series' labels into those of the next.

use std::sync::Arc;

use ringscrape_engine::remote_write::construct::Template;
use ringscrape_engine::remote_write::edits::{Edits, EditsBuilder};
use ringscrape_wal::definition::{Block, Id};
use ringscrape_wal::scrape::Scrape;

/// The `Edits` (differences between the labels of consecutive series) of each block of series that
/// targets share.
#[derive(Debug)]
pub struct KeptEdits(Vec<(Id, Arc<Edits>)>);

impl KeptEdits {
    /// Computes the label differences for every block of series in `scrape`.
    ///
    /// # Panics
    /// `BUG:` if they cannot be computed for a block.
    pub fn new(scrape: &Scrape) -> Self {
        let mut builder = EditsBuilder::default();
        let runs = scrape.layout.runs.iter();
        let edits = runs.map(|run| {
            let edits = Edits::new(&run.block, &mut builder).expect("BUG: cannot diff the labels");
            (run.block.id, Arc::new(edits))
        });
        Self(edits.collect())
    }

    /// The cached encodings (`Template`) of `block`, with its precomputed label differences if
    /// there are any.
    pub fn template(&self, block: &Block) -> Template {
        let found = self.0.iter().find(|(id, _)| *id == block.id);
        Template {
            edits: found.map(|(_, edits)| edits.clone()),
            ..Template::default()
        }
    }
}
