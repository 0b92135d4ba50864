//! Hides from an endpoint's queue the samples that downsampling and aggregation remove.
//!
//! A record's route may state its *coverage*: the downsampling and aggregation settings that
//! applied to an endpoint when the record was written. Such a record is filtered by its coverage,
//! and any other by the endpoint's current settings.

use ringscrape_aggregation::{Coverage, RawFilter, is_result_or_note};
use ringscrape_config::EndpointConfig;
use ringscrape_remote_write::encode::positions;
use ringscrape_remote_write::source::{LogSource, Next};
use ringscrape_wal::definition::Route;
use ringscrape_wal::outline::Outline;
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::tail::Entry;
use std::ops::Range;
use std::sync::Arc;

/// The most filters that are cached for the coverages that records state.
const CACHED_FILTERS_MAX: usize = 8;

/// An endpoint's filters.
#[derive(Default)]
pub(super) struct ShapingFilter {
    /// The endpoint's identity, and then its former ones.
    identities: Vec<Box<str>>,
    /// Whether the endpoint is being backfilled, and so also gets records that were written for
    /// other endpoints.
    is_backfilled: bool,
    /// A filter for each coverage that records have stated, oldest first.
    by_coverage: Vec<(Box<str>, RawFilter)>,
    /// The filter for the endpoint's current settings, used for records that state no coverage.
    current: Option<RawFilter>,
    /// The ranges of the WAL that have been read, so that no record is counted twice in
    /// `filtered_samples`.
    read_ranges: Vec<Range<Position>>,
    filtered_samples: u64,
}

impl ShapingFilter {
    /// Sets the endpoint's current and former identities. A backfill skips aggregation results that
    /// were written for none of them, because it also reads their inputs, from which the endpoint's
    /// own rules may produce series with the same names.
    pub(super) fn set_identities(&mut self, identities: Vec<Box<str>>, is_backfilled: bool) {
        self.identities = identities;
        self.is_backfilled = is_backfilled;
    }

    /// The records of `source` as the endpoint gets them.
    pub(super) fn over<S: LogSource>(
        &mut self,
        endpoint: &EndpointConfig,
        source: S,
    ) -> FilteredSource<'_, S> {
        let shaping = endpoint.shaping.as_ref();
        let had = self.current.as_ref();
        if had.map(|filter| Arc::as_ptr(filter.shaping())) != shaping.map(Arc::as_ptr) {
            self.current = shaping.cloned().map(RawFilter::new);
        }
        FilteredSource(self, source)
    }

    pub(super) fn sweep(&mut self, low_water: Position) {
        self.read_ranges.retain(|range| range.end >= low_water);
        let stated = self.by_coverage.iter_mut().map(|(_, filter)| filter);
        stated.chain(&mut self.current).for_each(RawFilter::sweep);
    }

    /// Returns the number of samples that have been filtered out since the last call.
    pub(super) fn take_filtered_samples(&mut self) -> u64 {
        std::mem::take(&mut self.filtered_samples)
    }

    /// Records that a range of the WAL has been read, and that `hidden` samples of its last record
    /// were filtered out.
    #[inline]
    fn record_read(&mut self, Range { start, end }: Range<Position>, hidden: u32) {
        let is_seen = self
            .read_ranges
            .iter()
            .any(|range| range.start < end && end <= range.end);
        if is_seen || (self.read_ranges.is_empty() && hidden == 0) {
            return;
        }
        self.filtered_samples += u64::from(hidden);
        let touching = self
            .read_ranges
            .extract_if(.., |range| range.start <= end && start <= range.end);
        let joined = touching.fold(start..end, |a, b| a.start.min(b.start)..a.end.max(b.end));
        self.read_ranges.push(joined);
    }

    /// The filter for the records with this route, or `None` if they pass unchanged.
    #[inline]
    fn filter_for(&mut self, route: &Route) -> Option<&mut RawFilter> {
        match Coverage::in_route(route, &self.identities) {
            Some(coverage) if coverage.is_empty() => None,
            Some(coverage) => Some(self.by_coverage(coverage)),
            None => self.current.as_mut().filter(|_| !route.has(Route::PUSHED)),
        }
    }

    fn by_coverage(&mut self, coverage: Coverage<'_>) -> &mut RawFilter {
        let known = self
            .by_coverage
            .iter()
            .position(|cached| *cached.0 == *coverage.0);
        let index = known.unwrap_or_else(|| {
            self.by_coverage
                .drain(..self.by_coverage.len() / CACHED_FILTERS_MAX);
            self.by_coverage
                .push((coverage.0.into(), coverage.filter()));
            self.by_coverage.len() - 1
        });
        &mut self.by_coverage[index].1
    }

    #[inline]
    fn is_foreign_result(&self, record: &Scrape) -> bool {
        let is_addressed = |name| record.route.endpoints.contains(name);
        self.is_backfilled && is_result_or_note(record) && !self.identities.iter().any(is_addressed)
    }
}

pub(super) struct FilteredSource<'a, S>(&'a mut ShapingFilter, S);

impl<S> FilteredSource<'_, S> {
    #[inline]
    fn filter(&mut self, from: Position, next: Next) -> Next {
        let entry = match next {
            Next::Record(entry) if !self.0.is_foreign_result(&entry.scrape) => entry,
            Next::Record(Entry { end: next, .. }) | Next::Skip { next } => {
                self.0.record_read(from..next, 0);
                return Next::Skip { next };
            }
            Next::End | Next::Pending => return next,
        };
        let Some(filter) = self.0.filter_for(&entry.scrape.route) else {
            self.0.record_read(from..entry.end, 0);
            return Next::Record(entry);
        };
        let sent = filter.apply(&entry.scrape);
        let hidden = positions(&entry.scrape) - sent.as_deref().map_or(0, positions);
        self.0.record_read(from..entry.end, hidden);
        match sent {
            Some(scrape) => Next::Record(Entry { scrape, ..entry }),
            None => Next::Skip { next: entry.end },
        }
    }
}

impl<S: LogSource> LogSource for FilteredSource<'_, S> {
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
        let may_pass = self.0.current.is_none() && !self.0.is_backfilled;
        let outline = may_pass.then(|| self.1.outline(reader, from))??;
        let outline = self
            .0
            .filter_for(&outline.route)
            .is_none()
            .then_some(outline)?;
        self.0.record_read(from..outline.end, 0);
        Some(outline)
    }

    fn read_outlined(&mut self, outline: &Outline, is_grouped: bool) -> Option<Next> {
        // A filter that was configured after the outline was taken is not applied, just as it is
        // not applied to records that were read earlier.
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
        let mut filter = ShapingFilter::default();
        for record in [5, 5, 6, 1, 2, 1, 3, 4, 5, 7] {
            filter.record_read(Position::new(1, record)..Position::new(1, record + 1), 10);
        }
        assert_eq!(
            (filter.take_filtered_samples(), filter.read_ranges.len()),
            (70, 1)
        );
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
        let mut filter = ShapingFilter::default();
        assert!(!filter.is_foreign_result(&record));
        filter.set_identities(vec!["new".into()], true);
        assert!(filter.is_foreign_result(&record));
        filter.set_identities(vec!["new".into(), NOTES_ROUTE.into()], true);
        assert!(!filter.is_foreign_result(&record));
    }
}
