//! Gives each point its resource and scope, so that they stay the same from scrape to scrape.

use super::{Gatherer, Sample, TARGET_INFO};
use crate::otlp::catalog::{Series, intern};
use crate::otlp::endings::{Ending, Endings};
use crate::otlp::origins::{self, Identity, NAMESPACE, identity, is_of_origin, scope_head};
use ahash::AHashMap;
use ringscrape_model::labels::Labels;
use ringscrape_wal::definition::Target;
use ringscrape_wal::scrape::STALE_NAN_BITS;

/// Which `target_info` joins a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
// A `Sample` without padding is quicker to copy.
#[repr(u32)]
pub(super) enum Info {
    Current,
    /// The one that ends, for staleness markers.
    Former,
    /// The latest one, which the automatic series keep when a scrape fails. Without the setting
    /// `resource` this is only its namespace, and is also for series with their own timestamps:
    /// Prometheus would write `target_info` at their times, and refuse that as out of order.
    Inherited,
    /// The latest one, for such series with `separate_timestamped`. Their resource has no identity,
    /// so Prometheus writes no `target_info` of it.
    Timestamped,
    Absent,
}

type Pairs<'a> = Vec<(&'a str, &'a str)>;
/// With the labels that the setting moves to it.
pub(super) type Resource<'a> = (Identity<'a>, Pairs<'a>, Info);

impl<'a> Gatherer<'a> {
    #[inline(always)]
    pub(super) fn scope(&mut self, sample: &Sample) -> u32 {
        let info = match self.names.may_have_info
            || !self.names.has_page
            || self.timestamped == Info::Timestamped
        {
            true => self.info(sample),
            false => Info::Current,
        };
        let sets = &self.catalogs[sample.catalog as usize].sets;
        let place = (
            sample.catalog,
            sets[sample.series.set as usize].origin,
            info,
        );
        match &self.known.latest_scope {
            Some((latest, scope)) if *latest == place => *scope,
            _ => self.other_scope(place),
        }
    }

    #[inline(never)]
    fn other_scope(&mut self, place @ (catalog, list, info): (u32, u32, Info)) -> u32 {
        let (catalog, known) = (&self.catalogs[catalog as usize], &mut self.known);
        let key = (catalog.hash(list, self.target), info);
        let scope = intern(&mut known.scopes, key, &mut self.plan.scopes, || {
            let labels = Vec::from_iter(catalog.labels(list, self.target));
            let moved = labels.iter().filter(|label| !is_of_origin(label.0));
            let own = (identity(&labels), moved.copied().collect(), info);
            let all = &mut known.resources_in_order;
            let resource = intern(&mut known.resources, own.clone(), all, || own);
            (resource, scope_head(&labels))
        });
        known.latest_scope = Some((place, scope));
        scope
    }

    #[inline(never)]
    fn info(&mut self, sample: &Sample) -> Info {
        let name = &self.names.all[sample.series.name as usize];
        // A series may have another ending too, under the key itself.
        let key = || !self.ending_key(sample);
        match sample.info {
            Info::Absent => Info::Absent,
            Info::Current if name.is_automatic => {
                self.up = Some(*sample)
                    .filter(|_| name.meaning.name == "up")
                    .or(self.up);
                Info::Inherited
            }
            Info::Inherited if self.timestamped != Info::Current => {
                self.endings.insert(key(), (Ending::Timed, self.at_ms));
                self.timestamped
            }
            _ if sample.is_stale() && self.endings.contains_key(&key()) => self.timestamped,
            _ if sample.is_stale() && self.names.may_end_info => Info::Former,
            _ => Info::Current,
        }
    }

    /// Lets a `target_info` count whose sample is not sent, as when it repeats its timestamp.
    #[inline]
    pub(super) fn add_unsent_info(&mut self, catalog: u32, entry: u32, is_stale: bool) {
        let first = self.names.starts[catalog as usize];
        if self.names.may_have_info
            && let Some(&series) = self.catalogs[catalog as usize].series.get(entry as usize)
            && series.name < Series::MALFORMED
            && self.names.all[(first + series.name) as usize].meaning.name == TARGET_INFO
        {
            let sample = Sample {
                position: 0,
                catalog,
                series,
                time_ns: 0,
                bits: if is_stale { STALE_NAN_BITS } else { 0 },
                info: Info::Current,
            };
            self.infos.push((sample, false));
        }
    }

    /// The resource that a `target_info` describes, and what it says of that.
    fn described(&self, sample: &Sample) -> (Resource<'a>, Pairs<'a>) {
        let catalog = &self.catalogs[sample.catalog as usize];
        let set = catalog.sets[sample.series.set as usize];
        let bound = catalog.bounds.get(sample.series.bound as usize);
        let bound = bound.map(|one| one.label.attributes);
        let lists = [set.origin, set.attributes].into_iter().chain(bound);
        let mut own = Vec::from_iter(lists.flat_map(|list| catalog.labels(list, self.target)));
        let info = [Info::Current, Info::Former][usize::from(sample.is_stale())];
        let resource = (identity(&own), Vec::new(), info);
        own.retain(|label| !is_of_origin(label.0));
        (resource, own)
    }

    /// Encodes the resources, each with the labels of its `target_info`. That stays a series if its
    /// resource has several, or no other point.
    pub(super) fn add_resources(&mut self, target: &Target, endings: &mut Endings) {
        let settings = self.options.conversion.resource.as_ref();
        let is_inherited = |label: &(&str, &str)| settings.is_some() || label.0 == NAMESPACE;
        let (mut joined, mut apart) = (AHashMap::new(), ahash::AHashSet::new());
        for (resource, mut own) in self.infos.iter().map(|one| self.described(&one.0)) {
            if settings.is_none() && !self.known.resources.contains_key(&resource) {
                own.retain(is_inherited);
                apart.insert(resource.clone());
            }
            if joined
                .insert(resource.clone(), own.clone())
                .is_some_and(|other| other != own)
            {
                joined.insert(resource.clone(), Vec::new());
                apart.insert(resource);
            }
        }
        for (sample, is_sent) in std::mem::take(&mut self.infos) {
            if is_sent && apart.contains(&self.described(&sample).0) {
                self.add_alone(sample);
            }
        }
        while let Some(next) = self.known.resources_in_order.get(self.plan.resources.len()) {
            let ((identity, moved, info), has_page) = (next.clone(), self.names.has_page);
            let of = |info| joined.get(&(identity, Vec::new(), info));
            let mut labels = match info {
                Info::Absent => None,
                Info::Inherited if !has_page => of(Info::Former),
                Info::Timestamped => of(Info::Current).or(of(Info::Former)),
                _ => of(info).or(of(Info::Current)),
            }
            .cloned()
            .unwrap_or_default();
            let (key, kept) = (origins::hash(identity, target.key), &mut endings.inherited);
            labels.retain(|label| info != Info::Inherited || is_inherited(label));
            if info == Info::Inherited && !labels.is_empty() {
                let before = kept.insert(key, (Labels::from_pairs(labels.clone()), self.at_ms));
                let is_renamed = labels.iter().any(|one| origins::renames(identity, *one));
                if is_renamed && before.is_some_and(|before| before.0.is_empty()) {
                    self.end_up_without_info();
                }
            } else if info == Info::Inherited && !has_page {
                let (last, at_ms) = kept.entry(key).or_default();
                (labels, *at_ms) = (last.iter().collect(), self.at_ms);
            } else if has_page && labels.is_empty() && info != Info::Absent {
                kept.remove(&key);
            }
            let Some(settings) = settings else {
                (self.plan.resources).push(origins::resource_head(identity, &labels));
                continue;
            };
            let mut all =
                origins::configured_attributes((identity, &moved), (target, &labels), settings);
            if info == Info::Timestamped {
                let number = self.plan.resources.len() as u32;
                (self.plan.identities).insert(number, origins::take_identity(&mut all));
            }
            (self.plan.resources).push(origins::configured_head(all, &moved));
        }
    }

    /// Ends the `up` of the scrapes that failed before the page named its service. It would
    /// otherwise stay 0 for five minutes. The marker is in no record, so it counts as no sample.
    fn end_up_without_info(&mut self) {
        let Some(mut up) = self.up else { return };
        (up.bits, up.info) = (STALE_NAN_BITS, Info::Absent);
        // It must not collide with `up` at a receiver that takes both for one series.
        up.time_ns = up.time_ns.saturating_sub(1_000_000);
        self.add_alone(up);
        (self.plan.points.last_mut().expect("BUG: a point is gone")).samples = 0;
    }
}
