//! Shows an endpoint's queue only what downsampling and aggregation leave of the log.

use ringscrape_aggregation::{Coverage, RawFilter, is_own};
use ringscrape_config::Endpoint;
use ringscrape_model::relabel::shaping::AggregationRule;
use ringscrape_remote_write::source::{LogSource, Next};
use ringscrape_wal::outline::Outline;
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::tail::Entry;
use std::sync::Arc;

/// A rule of an endpoint, and which scrapes it takes.
pub(super) struct Covering {
    pub(super) endpoint: Arc<Endpoint>,
    pub(super) rule: Arc<AggregationRule>,
    pub(super) coverage: Coverage,
}

/// The rules of all endpoints. Only clones are equal.
#[derive(Clone)]
pub(super) struct RunningRules(pub(super) Arc<[Covering]>);

impl PartialEq for RunningRules {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl RunningRules {
    /// The timestamp after which the inputs of `rule` are aggregated, in the live log or in an old
    /// one. During a reload, `endpoint` may be older than the running rules.
    pub(super) fn cover_after_ms(
        &self,
        endpoint: &Endpoint,
        rule: &AggregationRule,
        is_live: bool,
    ) -> i64 {
        let earliest_ms = |is_of: &dyn Fn(&Endpoint) -> bool| {
            let rules = self.0.iter().filter(|own| is_of(&own.endpoint));
            let rules = rules.filter(|own| own.rule.selectors == rule.selectors);
            let after_ms = |own: &Covering| match is_live && own.coverage.has_backlog {
                true => i64::MIN,
                false => own.coverage.after_ms,
            };
            rules.map(after_ms).min()
        };
        earliest_ms(&|own| own.identity == endpoint.identity)
            .or_else(|| earliest_ms(&|own| own.former_identities.contains(&endpoint.identity)))
            .unwrap_or(i64::MAX)
    }
}

/// An endpoint's filter, if it has one.
#[derive(Default)]
pub(super) struct Filter {
    raw: Option<RawFilter>,
    /// `None` if the process has run no rule.
    rules: Option<RunningRules>,
    /// Whether `raw` is set up for the live log or for an old one. `None` if it is outdated.
    is_live: Option<bool>,
    /// The endpoint's identities if it reads the records of other endpoints too.
    backfilled: Option<Vec<Box<str>>>,
}

impl Filter {
    /// Leaves out the results that were logged for none of these identities. A backfill has their
    /// inputs, from which the endpoint's own rules may make series of the same names.
    pub(super) fn set_backfilled(&mut self, identities: Option<Vec<Box<str>>>) {
        self.backfilled = identities;
    }

    pub(super) fn set_rules(&mut self, rules: Option<&RunningRules>) {
        if self.rules.as_ref() != rules {
            (self.rules, self.is_live) = (rules.cloned(), None);
        }
    }

    /// The records of `source`, which is the live log or an old one, as the endpoint gets them.
    pub(super) fn over<S: LogSource>(
        &mut self,
        endpoint: &Endpoint,
        is_live: bool,
        source: S,
    ) -> Filtered<'_, S> {
        let shaping = endpoint.shaping();
        if self.raw.as_ref().map(|own| Arc::as_ptr(own.shaping())) != shaping.map(Arc::as_ptr) {
            self.raw = shaping.cloned().map(RawFilter::new);
            self.is_live = None;
        }
        if self.is_live.replace(is_live) != Some(is_live)
            && let (Some(raw), Some(running)) = (&mut self.raw, &self.rules)
        {
            let rules = raw.shaping().rules.iter();
            let after_ms = rules.map(|rule| running.cover_after_ms(endpoint, rule, is_live));
            raw.set_covered(after_ms.collect());
        }
        Filtered(self, source)
    }

    pub(super) fn sweep(&mut self) {
        self.raw.iter_mut().for_each(RawFilter::sweep);
    }

    /// Whether every record passes unchanged, so that none has to be read to decide.
    fn passes_all(&self) -> bool {
        self.raw.is_none() && self.backfilled.is_none()
    }

    #[inline]
    fn is_foreign(&self, record: &Scrape) -> bool {
        let is_addressed = |name: &str| record.route.endpoints.iter().any(|own| **own == *name);
        match &self.backfilled {
            Some(names) => is_own(record) && !names.iter().any(|name| is_addressed(name)),
            None => false,
        }
    }
}

pub(super) struct Filtered<'a, S>(&'a mut Filter, S);

impl<S> Filtered<'_, S> {
    #[inline]
    fn filter(&mut self, next: Next) -> Next {
        if let Next::Record(entry) = &next
            && self.0.is_foreign(&entry.scrape)
        {
            return Next::Skip { next: entry.end };
        }
        match (&mut self.0.raw, next) {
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

    fn outline(&mut self, reader: Option<usize>, from: Position) -> Option<Outline> {
        self.0.passes_all().then(|| self.1.outline(reader, from))?
    }

    fn read_outlined(&mut self, outline: &Outline, is_grouped: bool) -> Option<Next> {
        // A filter that has come since does not apply, as to all that has been read before it.
        self.1.read_outlined(outline, is_grouped)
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
    use ringscrape_aggregation::{NOTES_ROUTE, Note, Notes};

    #[test]
    fn a_backfill_leaves_out_what_aggregation_has_logged_for_others() {
        let record = Notes::default().record(1, &Note::Moved, 0);
        let mut filter = Filter::default();
        assert!(!filter.is_foreign(&record));
        filter.set_backfilled(Some(vec!["new".into()]));
        assert!(filter.is_foreign(&record));
        filter.set_backfilled(Some(vec!["new".into(), NOTES_ROUTE.into()]));
        assert!(!filter.is_foreign(&record));
    }
}
