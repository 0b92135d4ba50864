//! Counts the samples of a record that go to some of the `urls` of a `remote_write` entry.

use super::derive::Deriver;
use super::positions;
use ringscrape_model::settings::EndpointConfig;
use ringscrape_wal::scrape::{Position, Scrape};

/// The series that one URL gets.
#[derive(Debug)]
pub struct UrlShare(Deriver);

impl UrlShare {
    /// `former` lists the endpoint's former identities, as `CursorSet::inherited_entries` returns
    /// them.
    pub fn new(endpoint: &EndpointConfig, former: &[Box<str>]) -> Self {
        let mut deriver = Deriver::for_endpoint(endpoint);
        deriver.set_former_identities(endpoint, former);
        Self(deriver)
    }

    /// The number of the record's samples that are in at least one of the `shares`.
    pub fn count(shares: Vec<&mut Self>, scrape: &Scrape, position: Position) -> u32 {
        let mut are_in = vec![false; positions(scrape) as usize];
        for Self(deriver) in shares {
            let target = deriver.target_of(scrape, position);
            let mut places = are_in.iter_mut();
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
