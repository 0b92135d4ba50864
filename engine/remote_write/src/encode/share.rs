//! Counts the samples of a record that go to some of an entry's URLs.

use super::derive::Deriver;
use super::positions;
use ringscrape_model::settings::Endpoint;
use ringscrape_wal::scrape::{Position, Scrape};

/// The series that one URL gets.
#[derive(Debug)]
pub struct Share(Deriver);

impl Share {
    /// `former` is the endpoint's `CursorSet::inheritance`.
    pub fn new(endpoint: &Endpoint, former: &[Box<str>]) -> Self {
        let mut deriver = Deriver::new(endpoint);
        deriver.set_former(endpoint, former);
        Self(deriver)
    }

    /// The number of the record's samples that are in at least one of the `shares`.
    pub fn count(shares: Vec<&mut Self>, scrape: &Scrape, position: Position) -> u32 {
        let mut are_in = vec![false; positions(scrape) as usize];
        for Self(deriver) in shares {
            let (target, mut places) = (deriver.target_of(scrape, position), are_in.iter_mut());
            for run in scrape.layout.runs.iter().chain(&scrape.stale) {
                let derived = deriver.block(&run.block, &target);
                let labels = derived.as_deref().unwrap_or(&run.block).labels.get();
                for (index, is_in) in (run.from..run.to).zip(&mut places) {
                    *is_in |= (index as usize) < labels.entries.len()
                        && !matches!(labels.entry(index), (own, []) if own.is_empty());
                }
            }
        }
        are_in.into_iter().map(u32::from).sum()
    }
}
