//! Counts what a comparison finds, in a bounded number of groups with an example each.

use ringscrape_model::labels::Labels;
use std::collections::BTreeMap;

/// The maximum number of groups. Findings for further groups are counted together in
/// `OVERFLOW_GROUP`.
const GROUPS_MAX: usize = 10_000;
const OVERFLOW_GROUP: &str = "(others)";

#[derive(Default)]
pub(super) struct Findings {
    /// The URL that was queried.
    pub(super) receiver: String,
    pub(super) targets_found: u64,
    pub(super) targets_scraped: u64,
    /// The targets that fail, and that the old agent cannot scrape either.
    pub(super) targets_down_already: u64,
    /// The targets that would fail, by job and reason.
    pub(super) failing: Groups,
    /// The targets that only the old agent has, by job.
    pub(super) gone_targets: Groups,
    pub(super) failing_sources: Vec<String>,
    pub(super) unchanged_series: u64,
    /// The series whose name or labels would change, by the pattern of the change.
    pub(super) renamed: Groups,
    /// The series that would appear (`new`) and disappear (`gone`), by job and metric.
    pub(super) new: Groups,
    pub(super) gone: Groups,
    /// The series that were left out, because the receiver's own rules make them.
    pub(super) rule_output_series: u64,
    pub(super) notes: Vec<String>,
}

#[derive(Default)]
pub(super) struct Groups(BTreeMap<Vec<String>, Group>);

pub(super) struct Group {
    pub(super) count: u64,
    pub(super) example: Vec<String>,
}

impl Findings {
    /// Whether nothing would change.
    pub(super) fn is_same(&self) -> bool {
        let targets = [&self.failing, &self.gone_targets];
        let mut all = targets
            .into_iter()
            .chain([&self.renamed, &self.new, &self.gone]);
        all.all(|groups| groups.0.is_empty()) && self.failing_sources.is_empty()
    }

    /// Records `count` targets that would fail, of which `url` is one.
    pub(super) fn add_failing(&mut self, job: &str, url: &str, reason: &str, count: u64) {
        self.failing
            .add(&[job, reason], count, || vec![url.to_owned()]);
    }

    pub(super) fn add_gone_target(&mut self, job: &str, instance: &str) {
        self.gone_targets
            .add(&[job], 1, || vec![instance.to_owned()]);
    }

    pub(super) fn rename(&mut self, pattern: &str, before: &Labels, after: &Labels) {
        self.renamed.add(&[pattern], 1, || {
            vec![promql_text(before), promql_text(after)]
        });
    }
}

impl Groups {
    pub(super) fn add_series(&mut self, series: &Labels) {
        let key = [series.get("job"), series.get("__name__")];
        self.add(&key, 1, || vec![promql_text(series)]);
    }

    fn add(&mut self, key: &[&str], count: u64, example: impl FnOnce() -> Vec<String>) {
        let mut key: Vec<String> = key.iter().map(|part| (*part).to_owned()).collect();
        if self.0.len() >= GROUPS_MAX && !self.0.contains_key(&key) {
            key.fill(OVERFLOW_GROUP.to_owned());
        }
        let group = self.0.entry(key).or_insert_with(|| Group {
            count: 0,
            example: example(),
        });
        group.count += count;
    }

    pub(super) fn total(&self) -> u64 {
        self.0.values().map(|group| group.count).sum()
    }

    /// The groups with their keys, the largest first.
    pub(super) fn sorted(&self) -> Vec<(&Vec<String>, &Group)> {
        let mut groups: Vec<_> = self.0.iter().collect();
        groups.sort_by_key(|(_, group)| std::cmp::Reverse(group.count));
        groups
    }
}

/// A series as PromQL writes it.
fn promql_text(series: &Labels) -> String {
    let labels = series.iter().filter(|(name, _)| *name != "__name__");
    let labels = Vec::from_iter(labels.map(|(name, value)| format!("{name}={value:?}")));
    format!("{}{{{}}}", series.get("__name__"), labels.join(","))
}
