//! Has the log read again for the deferred series of each stream, and saves them with the cursor.
//!
//! Their parts are named `deferred N LABELS TARGET SERIES`, after the tenant's own if there are
//! tenants. Each has the position at which these series go on, and that of the stream's head.
//! Without `SERIES` it stands for the rest of the target, and `deferred N SAMPLES` counts the
//! samples that wait in one segment. `deferred N 0 TARGET METRICS` helps to find the series again
//! after a change of labels. A release that ignores these parts sends all from the cursor on again.

use super::EndpointQueue;
use super::tenant::{Tenant, gate, tenant_of};
use crate::queue::fences::targets_entry;
use crate::queue::lanes::Section;
use crate::queue::reader::{Filled, PENDING_MS, Reader};
use crate::queue::routing_reports::Event;
use crate::queue::sender::Awaited;
use crate::queue::{Now, Polled, RequestId};
use crate::read::source::LogSource;
use ringscrape_model::relabel::Action;
use ringscrape_model::settings::Endpoint;
use ringscrape_wal::cursor::Part;
use ringscrape_wal::definition::Target;
use ringscrape_wal::scrape::Position;
use xxhash_rust::xxh3::xxh3_64;

/// The lower numbers are those of lanes and streams.
const READER: usize = 5;
const SAVE_MS: u64 = 1_000;

/// A hash of the settings that decide the labels as sent, by which deferred series are known.
fn labels_hash(endpoint: &Endpoint) -> u64 {
    let rules = endpoint.write_relabel_configs.configs();
    let changing =
        Vec::from_iter(rules.filter(|rule| !matches!(rule.action, Action::Drop | Action::Keep)));
    let all = (
        &endpoint.external_labels,
        changing,
        endpoint.otlp().is_some(),
    );
    let own = &endpoint.settings().conversion;
    let resource = own.resource.as_ref();
    let resource = resource.map(|it| {
        (
            &it.labels,
            &it.attributes,
            it.separates_timestamped,
            Vec::from_iter(it.rules.configs()),
        )
    });
    xxh3_64(format!("{all:?}{resource:?}{:?}", own.adds_suffixes).as_bytes())
}

impl EndpointQueue {
    pub(in crate::queue) fn allow_deferring(&mut self) {
        self.pipeline.sender.may_defer = true;
    }

    pub(super) fn has_deferred(&self) -> bool {
        self.streams().any(|one| !one.sending().deferred.is_empty())
    }

    pub(in crate::queue) fn is_deferred(&self, id: RequestId) -> bool {
        self.streams().any(|one| one.sending().is_deferred(id))
    }

    /// Has the series deferred that wait at fences, and no others for that reason.
    pub(super) fn hold_series(&mut self) {
        let held = self.fences.held_series();
        if held != *self.held_series {
            self.held_series = held.into();
            for stream in self.tenants.iter_mut().flat_map(|one| &mut one.streams) {
                stream.batches.closed.deferred.hold(&self.held_series);
            }
        }
    }

    /// Makes batches of the deferred series that may go on.
    pub(super) fn resume<S: LogSource>(&mut self, source: &mut S, now: Now) -> Polled {
        let mut polled = Polled::default();
        let label = self.routing.tenants.as_ref().map(|all| &all.label);
        for Tenant { id, streams, .. } in &mut self.tenants {
            for (number, stream) in streams
                .iter_mut()
                .enumerate()
                .filter(|(_, one)| !one.sending().deferred.is_empty())
            {
                let end = stream
                    .oldest_unheld()
                    .into_iter()
                    .fold(stream.head(self.dealer.head), Position::min);
                let section = Section {
                    source: &mut *source,
                    reader: READER,
                    end,
                };
                let is_own =
                    |target: &Target| label.is_none_or(|label| tenant_of(label, target) == &**id);
                let filled = stream.batches.enter(&mut self.pipeline, |pipeline| {
                    let filled =
                        pipeline.resume(section, gate(&self.fences, id, number), is_own, now);
                    // If the rest was too old, no later poll comes here to count it.
                    if pipeline.sender.flow_mut().deferred.is_empty() {
                        pipeline.sender.settle_deferred(now);
                    }
                    filled
                });
                self.events.extend(
                    stream
                        .batches
                        .closed
                        .take_deferred_notice()
                        .map(Event::Deferred),
                );
                match filled {
                    Filled::AtEnd => continue,
                    Filled::Pending => polled.wake_at_ms = Some(now.monotonic_ms + PENDING_MS),
                    _ => polled.more = true,
                }
                stream.wake();
                if label.is_some() {
                    // No tenant may get the metadata of another.
                    *self.pipeline.batcher.metadata() = Default::default();
                }
            }
        }
        polled
    }

    fn prefix(&self, tenant: &Tenant) -> String {
        match &self.routing.tenants {
            Some(all) => format!("{}={} deferred ", all.label, tenant.id),
            None => "deferred ".to_owned(),
        }
    }

    /// Lists the deferred targets for fences, and works out their parts if that is due.
    pub(super) fn note_deferred(&mut self, now: Now) {
        let mut awaited = Awaited::default();
        for stream in self.streams() {
            stream.sending().deferred.add_to(&mut awaited);
        }
        if awaited != self.deferred_targets.0 {
            let entry = targets_entry(&awaited.targets, &awaited.series);
            self.deferred_targets = (awaited, entry);
        }
        if now.monotonic_ms < self.saved.deferred_due_ms && !self.is_flushing && self.has_deferred()
        {
            return;
        }
        let (labels, mut parts) = (labels_hash(&self.options.endpoint), Vec::new());
        for (tenant, stream) in self
            .tenants
            .iter()
            .flat_map(|one| one.streams.iter().map(move |it| (one, it)))
        {
            let deferred = &stream.sending().deferred;
            let Some(oldest) = deferred.oldest() else {
                continue;
            };
            let places = deferred
                .saved()
                .into_iter()
                .map(|(target, at, series)| (at, [vec![labels, target], series].concat()));
            let metrics = deferred
                .saved_metrics()
                .map(|(target, names)| (oldest, [vec![0, target], names].concat()));
            let counts = deferred
                .samples
                .iter()
                .map(|(segment, count)| (Position::new(*segment, 0).max(oldest), vec![*count]));
            let (prefix, head) = (
                self.prefix(tenant),
                stream.low_water_of_head(self.dealer.head),
            );
            for (at, numbers) in places.chain(metrics).chain(counts) {
                let words = String::from_iter(numbers.iter().map(|number| format!(" {number:x}")));
                parts.push(Part {
                    name: format!("{prefix}{}{words}", parts.len()).into(),
                    low_water: at,
                    highest_sent: head,
                });
            }
        }
        self.saved.set_deferred(parts, now.monotonic_ms + SAVE_MS);
    }

    /// Moves each stream that deferred series have kept at its cursor on to where its head was.
    pub(super) fn restore_deferred(&mut self, parts: &[Part]) {
        let labels = labels_hash(&self.options.endpoint);
        for index in 0..self.tenants.len() {
            let prefix = self.prefix(&self.tenants[index]);
            let mut parts =
                Vec::from_iter(parts.iter().filter(|one| one.name.starts_with(&prefix)));
            for stream in &mut self.tenants[index].streams {
                let (start, end) = (stream.range.start, stream.range.end);
                let own = Vec::from_iter(parts.extract_if(.., |one| one.low_water < end));
                let first = own
                    .iter()
                    .find(|one| one.low_water <= start && start < one.highest_sent);
                let Some(head) = first.map(|one| one.highest_sent) else {
                    continue;
                };
                stream.lanes.map_positions(|at| at.max(head));
                stream.range.start = head;
                stream
                    .reader
                    .iter_mut()
                    .for_each(|reader| **reader = Reader::new(head));
                let deferred = &mut stream.batches.closed.deferred;
                for part in own.iter().filter(|one| one.low_water < head) {
                    let words = part.name[prefix.len()..].split(' ').skip(1);
                    let range = part.low_water.max(start)..head;
                    match &Vec::from_iter(words.flat_map(|word| u64::from_str_radix(word, 16)))[..]
                    {
                        [then, target, series @ ..] if *then == labels => {
                            deferred.restore(*target, range, series)
                        }
                        [0, target, metrics @ ..] => deferred.restore_metrics(*target, metrics),
                        [_, target, series @ ..] => deferred.restore_former(*target, range, series),
                        count => drop(
                            deferred
                                .samples
                                .insert(part.low_water.segment, count.iter().sum()),
                        ),
                    }
                }
            }
        }
    }
}
