//! Turns each of the Prometheus Operator's objects into jobs and a state, and remembers the result
//! until the object or one of its Secrets changes.

use super::classes::Class;
use super::fields::SpecError;
use super::secrets::{ResolvedSpec, Secrets};
use super::{jobs, settings};
use crate::objects::field::Field;
use crate::objects::record::Record;
use ringscrape_config::{Global, ScrapeConfig};
use ringscrape_discovery::monitors::{MonitorState, MonitorStatus};
use ringscrape_discovery::prelude::*;
use ringscrape_model::relabel::{STORED_REGEX_BYTES_MAX, with_regex_total_max};
use ringscrape_model::shown::shortened;
use std::collections::BTreeMap;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The maximum length of a reason. It can quote the object, which may be a megabyte in size.
const REASON_BYTES_MAX: usize = 2_000;

type Jobs = Vec<Arc<ScrapeConfig>>;

pub(super) struct Translator {
    source: Source,
    secrets: Secrets,
    /// The translated objects, keyed by `kind/namespace/name`.
    objects: BTreeMap<String, TranslatedObject>,
}

/// What is known of one object.
#[derive(Default)]
struct TranslatedObject {
    /// The inputs from which `jobs` were built: the `spec` with its secrets resolved, and the
    /// defaults.
    input: Option<(Value, Arc<Global>)>,
    jobs: Jobs,
    /// Why `input` gives no jobs.
    refusal: Option<String>,
    /// The problem that was last reported for the object in the source's status.
    reported: Option<String>,
}

/// The result of translating all objects.
#[derive(Default)]
pub(super) struct TranslationRound {
    pub(super) jobs: Jobs,
    pub(super) statuses: Vec<MonitorStatus>,
    /// When to translate again even if nothing changes.
    pub(super) expires: Option<Instant>,
}

impl Translator {
    /// `changed` is notified when a Secret or ConfigMap in use changes.
    pub(super) fn new(source: &Source, changed: &Arc<Notify>) -> Self {
        Self {
            source: source.clone(),
            secrets: Secrets::new(source, changed),
            objects: BTreeMap::new(),
        }
    }

    /// Translates `objects`, each given with whether its namespace is selected.
    pub(super) async fn translate(
        &mut self,
        objects: Vec<(Arc<Record>, bool)>,
        defaults: Arc<Global>,
    ) -> TranslationRound {
        let mut before = std::mem::take(&mut self.objects);
        let mut round = TranslationRound::default();
        for (object, is_selected) in objects {
            let name = format!("{}/{}", object.resource.name(), object.key());
            let mut known = before.remove(&name).unwrap_or_default();
            let (state, reason) = if is_selected {
                self.update(&object, &mut known, &defaults)
            } else {
                known.clear();
                let reason = "`namespace_selector` does not match its namespace";
                (MonitorState::Ignored, reason.to_owned())
            };
            let status = MonitorStatus {
                name: name.clone(),
                state,
                reason: shortened(&reason, REASON_BYTES_MAX).into_owned(),
                jobs: known.jobs.iter().map(|job| job.job_name.clone()).collect(),
            };
            known.report(&status, &self.source);
            round.statuses.push(status);
            self.objects.insert(name, known);
            tokio::task::yield_now().await;
        }
        for name in before.keys() {
            self.source.recovered(name);
        }
        round
            .statuses
            .sort_unstable_by(|a, b| (a.state, &a.name).cmp(&(b.state, &b.name)));
        round.jobs = self
            .objects
            .values()
            .flat_map(|translated| translated.jobs.clone())
            .collect();
        round.expires = self.secrets.end_round();
        round
    }

    /// Brings `known` up to date, and returns the object's state with its reason.
    fn update(
        &mut self,
        object: &Record,
        known: &mut TranslatedObject,
        defaults: &Arc<Global>,
    ) -> (MonitorState, String) {
        let spec = serde_json::from_str(object.get(Field::Spec)).unwrap_or_default();
        let ResolvedSpec {
            spec,
            stale_reason: doubt,
        } = match self.secrets.resolve(object.namespace(), &spec) {
            Ok(resolved) => resolved,
            Err(SpecError::Pending(reason)) => return (MonitorState::Waiting, reason),
            Err(SpecError::Unavailable(reason)) if !known.jobs.is_empty() => {
                return (MonitorState::Stale, reason);
            }
            Err(SpecError::Unavailable(reason) | SpecError::Invalid(reason)) => {
                known.clear();
                return (MonitorState::Refused, reason);
            }
        };
        let input = (spec, defaults.clone());
        if known.input.as_ref() != Some(&input) {
            (known.jobs, known.refusal) = match self.jobs(object, &input.0, defaults) {
                Ok(jobs) => (jobs, None),
                Err(reason) => (Vec::new(), Some(reason)),
            };
            known.input = Some(input);
        }
        match (&known.refusal, doubt) {
            (Some(reason), _) => (MonitorState::Refused, reason.clone()),
            (None, Some(reason)) => (MonitorState::Stale, reason),
            (None, None) => (MonitorState::Accepted, String::new()),
        }
    }

    fn jobs(&self, object: &Record, spec: &Value, defaults: &Global) -> Result<Jobs, String> {
        let source = &self.source;
        let namespace = object.namespace();
        let mut spec = spec.as_object().cloned().unwrap_or_default();
        let class = spec.remove("scrape_class").unwrap_or_default().text("");
        let class = Class::find(source, namespace, &class)?;
        let jobs = jobs::build_jobs(object, spec, &class, source.text("service_discovery_role"))?;
        let read = |job| settings::read(job, namespace, &class, source, defaults);
        let mut jobs = with_regex_total_max(STORED_REGEX_BYTES_MAX, || {
            jobs.into_iter().map(read).collect::<Result<Vec<_>, _>>()
        })?;
        ringscrape_config::divide_capacity(&mut jobs);
        Ok(jobs)
    }
}

impl TranslatedObject {
    fn clear(&mut self) {
        self.input = None;
        self.jobs = Vec::new();
        self.refusal = None;
    }

    /// Passes a new problem, or the end of one, to the source's status and so to the log.
    fn report(&mut self, status: &MonitorStatus, source: &Source) {
        let MonitorStatus {
            name,
            state,
            reason,
            ..
        } = status;
        let problem = state
            .is_problem()
            .then(|| format!("{name} is {}: {reason}", state.name()));
        if problem != self.reported {
            match &problem {
                Some(problem) => source.failed(name, &problem.as_str().into()),
                None => source.recovered(name),
            }
            self.reported = problem;
        }
    }
}
