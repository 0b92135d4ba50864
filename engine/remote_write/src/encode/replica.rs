//! Finds the labels `cluster` and `__replica__` with which a scrape's series are sent.

use super::labels::{SeriesLabels, TargetLabels};
use super::wire::get_label;
use ringscrape_wal::definition::{Block, Run};
use ringscrape_wal::scrape::Scrape;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// The replica that a receiver's HA tracker attributes samples to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Replica {
    /// They have no `__replica__`.
    None,
    /// The hashes of the two labels' values.
    One { replica: u64, cluster: u64 },
    /// They differ from series to series.
    Several,
}

impl Replica {
    /// The replica in these encoded labels.
    pub(crate) fn of_series(labels: &[u8]) -> Self {
        let mut at = 0;
        let mut replica = None;
        let mut cluster = 0;
        while let Ok((name, value)) = get_label(labels, &mut at) {
            match name {
                "__replica__" => replica = Some(xxh3_64(value.as_bytes())),
                "cluster" => cluster = xxh3_64(value.as_bytes()),
                _ => {}
            }
        }
        replica.map_or(Self::None, |replica| Self::One { replica, cluster })
    }

    /// The replica of a scrape, unless none of it is sent. Its last series, which the engine adds,
    /// has the target's replica. Its first series shows whether the scraped page has replica labels
    /// of its own, as `/federate` does.
    ///
    /// A series' own `cluster` label alone does not make it another replica. Many exporters have
    /// such a label, and a tracker allows only a few clusters.
    pub(crate) fn of_scrape(
        scrape: &Scrape,
        target: &TargetLabels,
        relabelled: &mut dyn FnMut(&Arc<Block>) -> Option<Arc<Block>>,
    ) -> Option<Self> {
        let mut of_run = |run: &Run, is_last: bool| {
            let own = relabelled(&run.block);
            let labels = &own.as_ref().unwrap_or(&run.block).labels;
            match labels.table() {
                Some(table) => Self::at_edge(table, run, is_last, target),
                None => Self::at_edge(&*labels.get(), run, is_last, target),
            }
        };
        let live = scrape.layout.runs.iter();
        let stale = scrape.stale.iter();
        let first = live
            .clone()
            .chain(stale.clone())
            .find_map(|run| of_run(run, false))?;
        let last = stale.chain(live).rev().find_map(|run| of_run(run, true))?;
        Some(match (first, last) {
            (Self::None, Self::None) => last,
            (Self::One { replica: a, .. }, Self::One { replica: b, .. }) if a == b => last,
            _ => Self::Several,
        })
    }

    /// The replica of the first or last series of a run that is sent.
    fn at_edge(
        block: &impl SeriesLabels,
        run: &Run,
        is_last: bool,
        target: &TargetLabels,
    ) -> Option<Self> {
        let mut sent = (run.from..run.to.min(block.count())).filter(|at| !block.is_dropped(*at));
        let index = if is_last {
            sent.next_back()
        } else {
            sent.next()
        }?;
        let mut labels = Vec::with_capacity(512);
        block.put(index, target, &mut labels);
        Some(Self::of_series(&labels))
    }
}
