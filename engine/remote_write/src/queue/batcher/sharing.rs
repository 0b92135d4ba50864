//! Finds the endpoints of a shard that get the same records and encode them alike, so that they
//! share their relabelled blocks and their `drafts`.

use super::drafts::{Drafts, Piece, SharedBody, lock};
use crate::compress::request::{Compressor, Form};
use crate::encode::derive::Deriver;
use ahash::AHashMap;
use ringscrape_model::settings::Endpoint;
use ringscrape_wal::definition::{Id, Route, next_id};
use std::sync::{Arc, Mutex, Weak};

/// A route counts for at least this many sweeps after its last record.
const ROUTE_SWEEPS: u32 = 36;
/// How long an endpoint encodes by itself after its batch has differed from the others'.
const PAUSE_MS: u64 = 10_000;

/// The groups of equal endpoints among the queues of one log. Clones refer to the same groups.
#[derive(Debug, Clone, Default)]
pub struct EqualEndpoints(Arc<Mutex<Vec<Weak<Group>>>>);

#[derive(Debug)]
struct Group {
    id: Id,
    endpoint: Arc<Endpoint>,
    /// See `Sharing::recipients`.
    recipients: Vec<Box<str>>,
    deriver: Arc<Mutex<Deriver>>,
    drafts: Mutex<AHashMap<Form, Drafts>>,
    /// How many members have swept since the group's caches were swept.
    sweeps: Mutex<usize>,
}

/// One endpoint's membership of a group.
#[derive(Debug)]
pub(super) struct Sharing {
    /// That of the group, if there is one.
    pub(super) deriver: Arc<Mutex<Deriver>>,
    groups: Option<EqualEndpoints>,
    group: Option<Arc<Group>>,
    /// The endpoints that all recent records were for, and the same for the latest sweeps alone.
    /// Two endpoints get the same records if these are equal.
    recipients: [Option<Vec<Box<str>>>; 2],
    latest_route: Option<Id>,
    sweeps: u32,
    paused_until_ms: u64,
}

impl Sharing {
    pub(super) fn new(endpoint: &Endpoint) -> Self {
        Self {
            deriver: Arc::new(Mutex::new(Deriver::new(endpoint))),
            groups: None,
            group: None,
            recipients: [None, None],
            latest_route: None,
            sweeps: 0,
            paused_until_ms: 0,
        }
    }

    pub(super) fn allow(&mut self, groups: &EqualEndpoints) {
        self.groups = Some(groups.clone());
    }

    /// Leaves the group, and starts with empty caches.
    pub(super) fn reset(&mut self, endpoint: &Endpoint) {
        self.deriver = Arc::new(Mutex::new(Deriver::new(endpoint)));
        (self.group, self.latest_route) = (None, None);
    }

    pub(super) fn leave(&mut self, endpoint: &Endpoint) {
        if self.members() > 1 {
            self.reset(endpoint);
        }
        (self.group, self.latest_route) = (None, None);
    }

    /// Takes note of a record's route, and changes the group if that calls for it.
    pub(super) fn follow(&mut self, endpoint: &Arc<Endpoint>, route: &Route) {
        if self.latest_route.replace(route.id) == Some(route.id) {
            return;
        }
        for recipients in &mut self.recipients {
            let all = recipients.get_or_insert_with(|| route.identities().cloned().collect());
            all.retain(|one| route.endpoints.contains(one));
        }
        let own = self.recipients[0].as_ref();
        if (self.group.as_ref()).is_some_and(|group| Some(&group.recipients) != own) {
            self.leave(endpoint);
        }
        if let (None, Some(groups), Some(recipients)) =
            (&self.group, &self.groups, &self.recipients[0])
            && recipients.len() > 1
            && endpoint.shaping().is_none()
            && !lock(&self.deriver).spreads()
        {
            let group = groups.join(endpoint, recipients, &self.deriver);
            (self.deriver, self.group) = (group.deriver.clone(), Some(group));
        }
    }

    /// The body for a batch that begins with `piece`, unless the endpoint has to write its own.
    pub(super) fn begin(
        &self,
        piece: &Piece,
        (form, compressor): (Form, &mut Compressor),
        now_ms: u64,
    ) -> Option<SharedBody> {
        let group = self.active(now_ms)?;
        let mut drafts = lock(&group.drafts);
        let drafts = drafts
            .entry(form)
            .or_insert_with(|| Drafts::new(group.id, form));
        let body = (drafts.find(piece, now_ms)).or_else(|| drafts.begin(piece, compressor));
        body.filter(|body| body.takes(piece))
    }

    /// Whether another endpoint has begun a batch with `piece`.
    pub(super) fn has_draft_from(&self, piece: &Piece, form: Form, now_ms: u64) -> bool {
        let find = |group: &Group| lock(&group.drafts).get_mut(&form)?.find(piece, now_ms);
        self.active(now_ms).and_then(find).is_some()
    }

    /// Whether the body is one of the present group, whose labels the endpoint may add to it.
    pub(super) fn owns(&self, body: &SharedBody) -> bool {
        self.group
            .as_ref()
            .is_some_and(|group| group.id == body.group)
    }

    pub(super) fn pause(&mut self, now_ms: u64) {
        self.paused_until_ms = now_ms + PAUSE_MS;
    }

    fn active(&self, now_ms: u64) -> Option<&Group> {
        (self.group.as_deref()).filter(|_| self.members() > 1 && now_ms >= self.paused_until_ms)
    }

    fn members(&self) -> usize {
        self.group.as_ref().map_or(1, Arc::strong_count)
    }

    pub(super) fn sweep(&mut self) {
        self.sweeps += 1;
        if self.sweeps.is_multiple_of(ROUTE_SWEEPS) {
            (self.recipients[0], self.latest_route) = (self.recipients[1].take(), None);
        }
        if let Some(group) = &self.group {
            let mut sweeps = lock(&group.sweeps);
            *sweeps = (*sweeps + 1) % self.members();
            if *sweeps > 0 {
                return;
            }
            lock(&group.drafts).values_mut().for_each(Drafts::sweep);
        }
        lock(&self.deriver).sweep();
    }

    /// The endpoint's share of the caches.
    pub(super) fn memory_bytes(&self) -> usize {
        let drafts = |group: &Group| lock(&group.drafts).values().map(Drafts::memory_bytes).sum();
        let drafts: usize = self.group.as_deref().map_or(0, drafts);
        (lock(&self.deriver).memory_bytes() + drafts) / self.members()
    }
}

impl EqualEndpoints {
    fn join(
        &self,
        endpoint: &Arc<Endpoint>,
        recipients: &[Box<str>],
        deriver: &Arc<Mutex<Deriver>>,
    ) -> Arc<Group> {
        let mut groups = lock(&self.0);
        groups.retain(|group| group.strong_count() > 0);
        let fits = |group: &Arc<Group>| {
            group.recipients == recipients && are_equal(&group.endpoint, endpoint)
        };
        let known = groups.iter().filter_map(Weak::upgrade).find(fits);
        known.unwrap_or_else(|| {
            let group = Arc::new(Group {
                id: next_id(),
                endpoint: endpoint.clone(),
                recipients: recipients.to_vec(),
                deriver: deriver.clone(),
                drafts: Mutex::default(),
                sweeps: Mutex::default(),
            });
            groups.push(Arc::downgrade(&group));
            group
        })
    }
}

/// Whether two endpoints make the same batches of the same records.
pub(super) fn are_equal(a: &Endpoint, b: &Endpoint) -> bool {
    let options = |one: &Endpoint| {
        let sends = [
            one.send_exemplars,
            one.send_native_histograms,
            one.send_metadata,
        ];
        let limits = (
            one.queue.samples_per_send_max,
            one.queue.sample_age_limit_ms,
        );
        (one.otlp(), one.protobuf_message, sends, limits)
    };
    options(a) == options(b)
        && a.settings().conversion == b.settings().conversion
        && a.external_labels == b.external_labels
        && a.write_relabel_configs.alone() == b.write_relabel_configs.alone()
        && a.routing().tenants == b.routing().tenants
}
