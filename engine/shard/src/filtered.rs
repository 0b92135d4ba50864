//! Shows an endpoint's queue only what downsampling and aggregation leave of the log.

use ringscrape_aggregation::RawFilter;
use ringscrape_config::Endpoint;
use ringscrape_remote_write::source::{LogSource, Next};
use ringscrape_wal::scrape::Position;
use ringscrape_wal::tail::Entry;
use std::sync::Arc;

/// An endpoint's filter, if it has one.
#[derive(Default)]
pub(crate) struct Filter(Option<RawFilter>);

impl Filter {
    /// The records of `source` as the endpoint gets them.
    pub(crate) fn over<S: LogSource>(&mut self, endpoint: &Endpoint, source: S) -> Filtered<'_, S> {
        let shaping = endpoint.write_relabel_configs.shaping();
        if self.0.as_ref().map(|own| Arc::as_ptr(own.shaping())) != shaping.map(Arc::as_ptr) {
            self.0 = shaping.cloned().map(RawFilter::new);
        }
        Filtered(self.0.as_mut(), source)
    }

    pub(crate) fn sweep(&mut self) {
        self.0.iter_mut().for_each(RawFilter::sweep);
    }
}

pub(crate) struct Filtered<'a, S>(Option<&'a mut RawFilter>, S);

impl<S> Filtered<'_, S> {
    #[inline]
    fn filter(&mut self, next: Next) -> Next {
        match (&mut self.0, next) {
            (Some(filter), Next::Record(entry)) => match filter.apply(&entry.scrape) {
                Some(scrape) => Next::Record(Entry { scrape, ..entry }),
                None => Next::Skip { next: entry.end },
            },
            (_, next) => next,
        }
    }
}

impl<S: LogSource> LogSource for Filtered<'_, S> {
    #[inline]
    fn next(&mut self, from: Position) -> Next {
        let next = self.1.next(from);
        self.filter(next)
    }

    fn next_by(&mut self, reader: usize, from: Position) -> Next {
        let next = self.1.next_by(reader, from);
        self.filter(next)
    }

    fn close_others(&mut self) {
        self.1.close_others();
    }

    fn place_of(&self, position: Position) -> Position {
        self.1.place_of(position)
    }
}
