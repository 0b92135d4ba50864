//! Shows an endpoint's queue only what downsampling and aggregation leave of the log.

use ringscrape_aggregation::{Coverage, RawFilter, is_own};
use ringscrape_config::Endpoint;
use ringscrape_remote_write::encode::positions;
use ringscrape_remote_write::source::{LogSource, Next};
use ringscrape_wal::definition::Route;
use ringscrape_wal::outline::Outline;
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::tail::Entry;
use std::ops::Range;
use std::sync::Arc;

/// How many of the settings that records state keep their filters.
const STATED_MAX: usize = 8;

/// An endpoint's filters.
#[derive(Default)]
pub(super) struct Filter {
    /// The endpoint's identity, and then its former ones.
    identities: Vec<Box<str>>,
    /// Whether the endpoint is being backfilled, and so also gets records logged for other
    /// endpoints.
    is_backfilled: bool,
    /// A filter for each coverage that records have stated, oldest first.
    stated: Vec<(Box<str>, RawFilter)>,
    /// The filter of the endpoint's present settings, for records that state no coverage.
    present: Option<RawFilter>,
    /// The parts of the log that have been read, so that no record counts twice in `hidden`.
    seen: Vec<Range<Position>>,
    hidden: u64,
}

impl Filter {
    /// A backfill leaves out the results that were logged for none of these identities. It has
    /// their inputs, from which the endpoint's own rules may make series of the same names.
    pub(super) fn set_identities(&mut self, identities: Vec<Box<str>>, is_backfilled: bool) {
        (self.identities, self.is_backfilled) = (identities, is_backfilled);
    }

    /// The records of `source` as the endpoint gets them.
    pub(super) fn over<S: LogSource>(&mut self, endpoint: &Endpoint, source: S) -> Filtered<'_, S> {
        let (shaping, had) = (endpoint.shaping(), self.present.as_ref());
        if had.map(|own| Arc::as_ptr(own.shaping())) != shaping.map(Arc::as_ptr) {
            self.present = shaping.cloned().map(RawFilter::new);
        }
        Filtered(self, source)
    }

    pub(super) fn sweep(&mut self, low_water: Position) {
        self.seen.retain(|range| range.end >= low_water);
        let stated = self.stated.iter_mut().map(|(_, filter)| filter);
        stated.chain(&mut self.present).for_each(RawFilter::sweep);
    }

    /// The samples that have been left out since the last call.
    pub(super) fn take_hidden(&mut self) -> u64 {
        std::mem::take(&mut self.hidden)
    }

    /// Notes that a range has been read, and that these samples of its last record were `hidden`.
    #[inline]
    fn note_read(&mut self, Range { start, end }: Range<Position>, hidden: u32) {
        let is_seen = self.seen.iter().any(|it| it.start < end && end <= it.end);
        if is_seen || (self.seen.is_empty() && hidden == 0) {
            return;
        }
        self.hidden += u64::from(hidden);
        let touching = (self.seen).extract_if(.., |it| it.start <= end && start <= it.end);
        let joined = touching.fold(start..end, |a, b| a.start.min(b.start)..a.end.max(b.end));
        self.seen.push(joined);
    }

    /// The filter of the records with this route, unless they pass unchanged.
    #[inline]
    fn of(&mut self, route: &Route) -> Option<&mut RawFilter> {
        match Coverage::in_route(route, &self.identities) {
            Some(coverage) if coverage.is_empty() => None,
            Some(coverage) => Some(self.stated(coverage)),
            None => self.present.as_mut().filter(|_| !route.has(Route::PUSHED)),
        }
    }

    fn stated(&mut self, coverage: Coverage<'_>) -> &mut RawFilter {
        let known = self.stated.iter().position(|one| *one.0 == *coverage.0);
        let index = known.unwrap_or_else(|| {
            self.stated.drain(..self.stated.len() / STATED_MAX);
            self.stated.push((coverage.0.into(), coverage.filter()));
            self.stated.len() - 1
        });
        &mut self.stated[index].1
    }

    #[inline]
    fn is_foreign(&self, record: &Scrape) -> bool {
        let is_addressed = |name| record.route.endpoints.contains(name);
        self.is_backfilled && is_own(record) && !self.identities.iter().any(is_addressed)
    }
}

pub(super) struct Filtered<'a, S>(&'a mut Filter, S);

impl<S> Filtered<'_, S> {
    #[inline]
    fn filter(&mut self, from: Position, next: Next) -> Next {
        let entry = match next {
            Next::Record(entry) if !self.0.is_foreign(&entry.scrape) => entry,
            Next::Record(Entry { end: next, .. }) | Next::Skip { next } => {
                self.0.note_read(from..next, 0);
                return Next::Skip { next };
            }
            Next::End | Next::Pending => return next,
        };
        let Some(filter) = self.0.of(&entry.scrape.route) else {
            self.0.note_read(from..entry.end, 0);
            return Next::Record(entry);
        };
        let sent = filter.apply(&entry.scrape);
        let hidden = positions(&entry.scrape) - sent.as_deref().map_or(0, positions);
        self.0.note_read(from..entry.end, hidden);
        match sent {
            Some(scrape) => Next::Record(Entry { scrape, ..entry }),
            None => Next::Skip { next: entry.end },
        }
    }
}

impl<S: LogSource> LogSource for Filtered<'_, S> {
    #[inline]
    fn next(&mut self, from: Position) -> Next {
        let next = self.1.next(from);
        self.filter(from, next)
    }

    fn next_by(&mut self, reader: usize, from: Position) -> Next {
        let next = self.1.next_by(reader, from);
        self.filter(from, next)
    }

    fn outline(&mut self, reader: Option<usize>, from: Position) -> Option<Outline> {
        let may_pass = self.0.present.is_none() && !self.0.is_backfilled;
        let outline = may_pass.then(|| self.1.outline(reader, from))??;
        let outline = self.0.of(&outline.route).is_none().then_some(outline)?;
        self.0.note_read(from..outline.end, 0);
        Some(outline)
    }

    fn read_outlined(&mut self, outline: &Outline, is_grouped: bool) -> Option<Next> {
        // A filter that has come since does not apply, as to all that has been read before it.
        self.1.read_outlined(outline, is_grouped)
    }

    fn awaits_disk(&self) -> bool {
        self.1.awaits_disk()
    }

    fn close_outlined(&mut self) {
        self.1.close_outlined();
    }

    fn close_others(&mut self) {
        self.1.close_others();
    }

    fn place_of(&self, position: Position) -> Position {
        self.1.place_of(position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringscrape_aggregation::NOTES_ROUTE;
    use ringscrape_wal::definition::{Layout, Target};

    #[test]
    fn hidden_samples_count_once_in_whatever_order_records_are_read() {
        let mut filter = Filter::default();
        for record in [5, 5, 6, 1, 2, 1, 3, 4, 5, 7] {
            filter.note_read(Position::new(1, record)..Position::new(1, record + 1), 10);
        }
        assert_eq!((filter.take_hidden(), filter.seen.len()), (70, 1));
    }

    #[test]
    fn a_backfill_leaves_out_what_aggregation_has_logged_for_others() {
        let record = Scrape {
            target: Target::new(0xa66e, Box::default()),
            route: Route::new([NOTES_ROUTE]),
            timestamp_ms: 0,
            layout: Layout::new(Box::default()),
            values: Vec::new(),
            stale: Box::default(),
            sides: None,
        };
        let mut filter = Filter::default();
        assert!(!filter.is_foreign(&record));
        filter.set_identities(vec!["new".into()], true);
        assert!(filter.is_foreign(&record));
        filter.set_identities(vec!["new".into(), NOTES_ROUTE.into()], true);
        assert!(!filter.is_foreign(&record));
    }
}
