//! Filters, sorts and paginates the cluster's targets.

use super::find::target_contains;
use super::fleet::{Fleet, why_unowned};
use super::last_scrapes::LastScrapeIndex;
use super::ownership::{key_text, label_map, why_unclustered};
use super::targets::{FleetTargets, by_url, first_sorted, in_batches};
use super::view::{JobTargets, TargetView, TargetsView};
use crate::Health;
use crate::json::health_word;
use crate::parameters::{number, parameter};
use ahash::AHashMap;
use ringscrape_shard::internal::requests::LastScrape;
use ringscrape_target::CompactTarget;
use std::collections::{BTreeSet, HashMap};

/// Page size when the request sets no `limit`.
const LIMIT_DEFAULT: usize = 100;
/// Maximum page size.
const LIMIT_MAX: usize = 1_000;

/// The filter, order and range of a page of targets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PageQuery {
    /// Selects the targets owned by the named node.
    node: Option<String>,
    /// Selects the targets of this job.
    job: Option<String>,
    /// Selects the targets in this state.
    pub state: Option<StateSelector>,
    /// Lower-case text to search for in URLs and label values.
    search: Option<String>,
    offset: usize,
    limit: usize,
    /// Selects the targets of one stored configuration, given as the names of its jobs.
    pub(crate) jobs_of_config: Option<BTreeSet<String>>,
    /// The column to sort by within each job. If set, jobs with a target down are listed first.
    column: Option<Column>,
    is_descending: bool,
    /// Maximum number of targets listed per job, if several jobs match.
    per_job: usize,
    /// The samples or bytes of targets by key, if the page is sorted by them.
    pub(crate) sizes: AHashMap<u64, u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Column {
    Health,
    Url,
    Owner,
    LastScrape,
    Duration,
    Samples,
    Size,
}

/// What the `state` parameter selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StateSelector {
    /// By the last scrape: `up`, `down` or `unknown`.
    Health(&'static str),
    /// Targets that no node scrapes.
    Unowned,
    /// Targets whose move to another node is agreed but has not taken effect yet.
    Moving,
}

impl PageQuery {
    /// Reads the parameters of a request.
    ///
    /// # Errors
    /// A parameter is invalid; the message names it and the allowed values.
    pub(crate) fn parse(parameters: &HashMap<String, String>) -> Result<Self, String> {
        let text = |name: &str| parameter(parameters, name).map(str::to_owned);
        let number = |name: &str, default: usize| number(parameters, name, default);
        let sort = parameter(parameters, "sort");
        let column = match sort.map(|sort| sort.strip_prefix('-').unwrap_or(sort)) {
            None => None,
            Some("health") => Some(Column::Health),
            Some("url") => Some(Column::Url),
            Some("owner") => Some(Column::Owner),
            Some("last_scrape") => Some(Column::LastScrape),
            Some("duration") => Some(Column::Duration),
            Some("samples") => Some(Column::Samples),
            Some("size") => Some(Column::Size),
            Some(other) => {
                return Err(format!(
                    "sort={other:?} must be one of health, url, owner, last_scrape, duration, \
                     samples, size"
                ));
            }
        };
        let state = match text("state").as_deref() {
            None => None,
            Some("up") => Some(StateSelector::Health("up")),
            Some("down") => Some(StateSelector::Health("down")),
            Some("unknown") => Some(StateSelector::Health("unknown")),
            Some("unowned") => Some(StateSelector::Unowned),
            Some("moving") => Some(StateSelector::Moving),
            Some(other) => {
                return Err(format!(
                    "state={other:?} must be one of up, down, unknown, unowned, moving"
                ));
            }
        };
        Ok(Self {
            node: text("node"),
            job: text("job"),
            state,
            jobs_of_config: None,
            sizes: AHashMap::new(),
            column,
            is_descending: sort.is_some_and(|sort| sort.starts_with('-')),
            per_job: number("per_job", usize::MAX)?,
            search: text("search").map(|text| text.to_lowercase()),
            offset: number("offset", 0)?,
            limit: number("limit", LIMIT_DEFAULT)?.clamp(1, LIMIT_MAX),
        })
    }

    pub(crate) fn is_sorted(&self) -> bool {
        self.column.is_some()
    }

    /// Whether the page is sorted by size: if so, whether by bytes, and whether in reverse.
    pub(crate) fn size_order(&self) -> Option<(bool, bool)> {
        let column = self
            .column
            .filter(|column| matches!(column, Column::Samples | Column::Size))?;
        Some((column == Column::Size, self.is_descending))
    }

    fn selects_job(&self, name: &str) -> bool {
        self.job.as_ref().is_none_or(|job| job == name)
            && self
                .jobs_of_config
                .as_ref()
                .is_none_or(|jobs| jobs.contains(name))
    }

    fn matches(
        &self,
        fleet: &Fleet,
        target: &CompactTarget,
        owner: Option<&str>,
        last: Option<&LastScrape>,
    ) -> bool {
        let is_in_state = |state| match (state, last) {
            (StateSelector::Unowned, _) => owner.is_none(),
            (StateSelector::Moving, _) => fleet.next_owner(target).is_some(),
            (StateSelector::Health(word), Some(last)) => health_word(last.health) == word,
            // This node's shards report only targets that they have scraped, so the health of its
            // other targets is unknown.
            (StateSelector::Health(word), None) => word == "unknown" && owner == Some(&fleet.me),
        };
        (self.node.is_none() || owner == self.node.as_deref())
            && self.state.is_none_or(is_in_state)
            && self
                .search
                .as_ref()
                .is_none_or(|text| target_contains(target, text))
    }
}

/// The value by which a target is sorted within its job: a number, or the owner's name.
type SortKey<'a> = (i64, Option<&'a str>);

fn sort_key<'a>(
    query: &PageQuery,
    target: &CompactTarget,
    owner: Option<&'a str>,
    last: Option<&LastScrape>,
) -> SortKey<'a> {
    let number = match query.column {
        Some(Column::Owner) => return (0, owner),
        Some(Column::Health) => match is_up(owner, last) {
            Some(false) => 0,
            None => 1,
            Some(true) => 2,
        },
        Some(Column::Samples | Column::Size) => {
            // Targets of unknown size come last.
            let unknown = if query.is_descending { -1 } else { i64::MAX };
            let size = query.sizes.get(&target.key.0);
            size.map_or(unknown, |size| i64::from(*size))
        }
        Some(Column::LastScrape) => last.and_then(LastScrape::at_ms).unwrap_or(0),
        Some(Column::Duration) => last.map_or(0, |scrape| scrape.duration_us.into()),
        // Targets with equal values are sorted by their URLs.
        Some(Column::Url) | None => 0,
    };
    (number, None)
}

/// Whether a target is up; `None` if unknown. A target without an owner counts as down.
fn is_up(owner: Option<&str>, last: Option<&LastScrape>) -> Option<bool> {
    match (owner, last.map(|scrape| scrape.health)) {
        (None, _) | (_, Some(Health::Down)) => Some(false),
        (_, Some(Health::Up)) => Some(true),
        _ => None,
    }
}

/// A target, with its value in the column that is sorted by.
type Row<'a> = (SortKey<'a>, &'a CompactTarget);

/// Selects and sorts the targets of a page, whose `health` is left empty. `last_scrapes` may be
/// incomplete.
pub(crate) fn page(
    fleet: &Fleet,
    targets: &FleetTargets,
    query: &PageQuery,
    last_scrapes: &LastScrapeIndex,
) -> TargetsView {
    let order = |a: &Row<'_>, b: &Row<'_>| {
        let ascending = a.0.cmp(&b.0).then_with(|| by_url(a.1, b.1));
        match query.is_descending {
            true => ascending.reverse(),
            false => ascending,
        }
    };
    // One more row shows whether there is a next page.
    let needed = query.offset.saturating_add(query.limit + 1);
    let mut jobs = Vec::new();
    let mut failing = Vec::new();
    let mut others = Vec::new();
    for of_job in targets.jobs() {
        let mut job = JobTargets {
            name: of_job.job_name().to_owned(),
            targets: of_job.len() as u64,
            ..JobTargets::default()
        };
        let owners = fleet.owners_of(&job.name);
        let is_selected = query.selects_job(&job.name);
        let mut all = Vec::with_capacity(of_job.len());
        of_job.iter().for_each(|target| all.push(&**target));
        let rows =
            in_batches(&all).flat_map(|batch| batch.iter().zip(last_scrapes.get_many(batch)));
        let rows = rows.filter_map(|(&target, last)| {
            let owner = owners.owner_of(target);
            let last = last.as_ref();
            job.up += u64::from(is_up(owner, last) == Some(true));
            job.down += u64::from(is_up(owner, last) == Some(false));
            (is_selected && query.matches(fleet, target, owner, last)).then(|| {
                job.matched += 1;
                (sort_key(query, target, owner, last), target)
            })
        });
        let rows = first_sorted(rows, needed, order, |_| true);
        match query.is_sorted() && job.down > 0 {
            true => failing.push(rows),
            false => others.push(rows),
        }
        jobs.push(job);
    }
    let per_job = match jobs.iter().filter(|job| job.matched > 0).count() {
        1 => usize::MAX,
        _ => query.per_job,
    };
    let rows = failing
        .iter()
        .chain(&others)
        .flat_map(|rows| rows.iter().take(per_job));
    let mut rows = rows
        .skip(query.offset)
        .map(|(_, target)| target_view(fleet, target));
    TargetsView {
        this_node: fleet.me.to_string(),
        now_ms: fleet.now_ms,
        total: targets.len() as u64,
        matched: jobs.iter().map(|job| job.matched).sum(),
        offset: query.offset as u64,
        jobs,
        targets: rows.by_ref().take(query.limit).collect(),
        has_more: rows.next().is_some(),
        warnings: Vec::new(),
    }
}

fn target_view(fleet: &Fleet, target: &CompactTarget) -> TargetView {
    let tenure = fleet.owner_history(target);
    TargetView {
        job: target.scrape_config.job_name.clone(),
        url: target.scrape_url(),
        key: key_text(target),
        labels: label_map(target),
        interval_ms: target.interval_ms,
        why_unowned: match (&tenure.owner, fleet.view()) {
            (None, Some(view)) => why_unowned(view, target),
            (None, None) => why_unclustered(target),
            _ => String::new(),
        },
        owner: tenure.owner,
        next: tenure.next,
        health: None,
    }
}
