//! Finds the endpoints of a shard that get the same records and encode them alike, so that they
//! share their relabelled blocks and their `drafts`.

use super::drafts::{Chunk, Drafts, SharedBody, lock};
use crate::compress::request::{Compressor, Form};
use crate::encode::derive::Deriver;
use ahash::AHashMap;
use ringscrape_model::settings::EndpointConfig;
use ringscrape_wal::definition::{Id, Route, next_id};
use std::sync::{Arc, Mutex, Weak};

/// A record's route affects `Sharing::recipients` for at least this many cache sweeps.
const ROUTE_SWEEPS: u32 = 36;
/// How long an endpoint encodes by itself after its batch has differed from the others'.
const PAUSE_MS: u64 = 10_000;

/// The groups of equal endpoints among the queues of one WAL. Clones refer to the same groups.
#[derive(Debug, Clone, Default)]
pub struct EqualEndpoints(Arc<Mutex<Vec<Weak<Group>>>>);

#[derive(Debug)]
struct Group {
    id: Id,
    endpoint: Arc<EndpointConfig>,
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
    /// The relabelling cache. It is shared with the group, if there is one.
    pub(super) deriver: Arc<Mutex<Deriver>>,
    groups: Option<EqualEndpoints>,
    group: Option<Arc<Group>>,
    /// The endpoints that all recent records were addressed to, over a longer and a shorter period.
    /// The second list regularly replaces the first. Endpoints with equal lists get the same
    /// records.
    recipients: [Option<Vec<Box<str>>>; 2],
    latest_route: Option<Id>,
    sweeps: u32,
    paused_until_ms: u64,
}

impl Sharing {
    pub(super) fn new(endpoint: &EndpointConfig) -> Self {
        Self {
            deriver: Arc::new(Mutex::new(Deriver::for_endpoint(endpoint))),
            groups: None,
            group: None,
            recipients: [None, None],
            latest_route: None,
            sweeps: 0,
            paused_until_ms: 0,
        }
    }

    pub(super) fn enable(&mut self, groups: &EqualEndpoints) {
        self.groups = Some(groups.clone());
    }

    /// Leaves the group, and starts with empty caches.
    pub(super) fn reset(&mut self, endpoint: &EndpointConfig) {
        self.deriver = Arc::new(Mutex::new(Deriver::for_endpoint(endpoint)));
        self.group = None;
        self.latest_route = None;
    }

    pub(super) fn leave(&mut self, endpoint: &EndpointConfig) {
        if self.member_count() > 1 {
            self.reset(endpoint);
        }
        self.group = None;
        self.latest_route = None;
    }

    /// Updates `recipients` with a record's route, and leaves or joins a group accordingly.
    pub(super) fn observe_route(&mut self, endpoint: &Arc<EndpointConfig>, route: &Route) {
        if self.latest_route.replace(route.id) == Some(route.id) {
            return;
        }
        for recipients in &mut self.recipients {
            let all = recipients.get_or_insert_with(|| route.identities().cloned().collect());
            all.retain(|identity| route.endpoints.contains(identity));
        }
        let own = self.recipients[0].as_ref();
        if self
            .group
            .as_ref()
            .is_some_and(|group| Some(&group.recipients) != own)
        {
            self.leave(endpoint);
        }
        if let (None, Some(groups), Some(recipients)) =
            (&self.group, &self.groups, &self.recipients[0])
            && recipients.len() > 1
            && endpoint.shaping.is_none()
            && !lock(&self.deriver).is_spreading()
        {
            let group = groups.join(endpoint, recipients, &self.deriver);
            self.deriver = group.deriver.clone();
            self.group = Some(group);
        }
    }

    /// The body for a batch that begins with this chunk, unless the endpoint has to write its own.
    pub(super) fn shared_body_for(
        &self,
        piece: &Chunk,
        form: Form,
        compressor: &mut Compressor,
        now_ms: u64,
    ) -> Option<SharedBody> {
        let group = self.active_group(now_ms)?;
        let mut drafts = lock(&group.drafts);
        let drafts = drafts
            .entry(form)
            .or_insert_with(|| Drafts::new(group.id, form));
        let body = drafts
            .find(piece, now_ms)
            .or_else(|| drafts.begin(piece, compressor));
        body.filter(|body| body.accepts(piece))
    }

    /// Whether another endpoint has begun a batch with this chunk.
    pub(super) fn has_draft_from(&self, piece: &Chunk, form: Form, now_ms: u64) -> bool {
        let find = |group: &Group| lock(&group.drafts).get_mut(&form)?.find(piece, now_ms);
        self.active_group(now_ms).and_then(find).is_some()
    }

    /// Whether the body belongs to the endpoint's current group, so that the endpoint may add to
    /// it.
    pub(super) fn owns(&self, body: &SharedBody) -> bool {
        self.group
            .as_ref()
            .is_some_and(|group| group.id == body.group)
    }

    pub(super) fn pause(&mut self, now_ms: u64) {
        self.paused_until_ms = now_ms + PAUSE_MS;
    }

    fn active_group(&self, now_ms: u64) -> Option<&Group> {
        self.group
            .as_deref()
            .filter(|_| self.member_count() > 1 && now_ms >= self.paused_until_ms)
    }

    fn member_count(&self) -> usize {
        self.group.as_ref().map_or(1, Arc::strong_count)
    }

    pub(super) fn sweep(&mut self) {
        self.sweeps += 1;
        if self.sweeps.is_multiple_of(ROUTE_SWEEPS) {
            self.recipients[0] = self.recipients[1].take();
            self.latest_route = None;
        }
        if let Some(group) = &self.group {
            let mut sweeps = lock(&group.sweeps);
            *sweeps = (*sweeps + 1) % self.member_count();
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
        (lock(&self.deriver).memory_bytes() + drafts) / self.member_count()
    }
}

impl EqualEndpoints {
    fn join(
        &self,
        endpoint: &Arc<EndpointConfig>,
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
pub(super) fn are_equal(a: &EndpointConfig, b: &EndpointConfig) -> bool {
    let options = |endpoint: &EndpointConfig| {
        let sends = [
            endpoint.send_exemplars,
            endpoint.send_native_histograms,
            endpoint.send_metadata,
        ];
        let limits = (
            endpoint.queue.samples_per_send_max,
            endpoint.queue.sample_age_limit_ms,
        );
        (endpoint.otlp, endpoint.protobuf_message, sends, limits)
    };
    options(a) == options(b)
        && a.conversion == b.conversion
        && a.external_labels == b.external_labels
        && a.write_relabel_configs == b.write_relabel_configs
        && a.routing.tenants == b.routing.tenants
}
