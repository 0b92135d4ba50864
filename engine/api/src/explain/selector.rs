//! Parses a selector of series, and chooses the targets that are likely to have them.

use crate::cluster::Selector;
use ringscrape_model::labels::{Labels, LabelsBuilder};
use ringscrape_model::names::Validation;
use ringscrape_model::relabel::{Action, Rules, Verdict};
use ringscrape_model::settings::ScrapeRules;
use ringscrape_target::CompactTarget;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

const TEXT_BYTES_MAX: usize = 4 << 10;

/// A selector such as `http_requests_total{code=~"5.."}`.
#[derive(Clone)]
pub(crate) struct SeriesSelector {
    /// The metric name before the braces, if there is one, and the names of inputs from which
    /// aggregation could produce it.
    names: Vec<String>,
    /// Each matcher, with the name of its label.
    matchers: Vec<(String, Selector)>,
}

impl SeriesSelector {
    /// Parses a selector. An empty text matches all series.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let (name, braces) = text.split_at(text.find('{').unwrap_or(text.len()));
        let name = name.trim_end();
        if text.len() > TEXT_BYTES_MAX {
            return Err(format!(
                "the selector is longer than {TEXT_BYTES_MAX} bytes"
            ));
        }
        if !name.is_empty() && !Validation::Legacy.allows_metric(name) {
            return Err(format!(
                "{name:?} is not a metric name; give a selector like up{{job=\"node\"}}, or \
                 {{__name__=\"a.b\"}} for other names"
            ));
        }
        Ok(Self {
            names: Vec::from_iter((!name.is_empty()).then(|| name.to_owned())),
            matchers: Selector::parse(if braces.is_empty() { "{}" } else { braces })?
                .split_matchers(),
        })
    }

    pub(crate) fn matches(&self, labels: &Labels) -> bool {
        (self.names.is_empty() || self.names.iter().any(|name| labels.get("__name__") == name))
            && self
                .matchers
                .iter()
                .all(|(_, selector)| selector.matches(labels))
    }

    /// The same selector with only the matchers whose label name passes `keeps`.
    pub(crate) fn restricted_to(&self, keeps: impl Fn(&str) -> bool) -> Self {
        let mut part = self.clone();
        part.matchers.retain(|(name, _)| keeps(name));
        if !keeps("__name__") {
            part.names.clear();
        }
        part
    }

    /// Widens the selector to also match series whose names would match after one of the `suffixes`
    /// is appended.
    pub(crate) fn or_with_suffixes(mut self, suffixes: impl Iterator<Item = String>) -> Self {
        for suffix in suffixes {
            let stem = self
                .names
                .first()
                .and_then(|name| name.strip_suffix(&suffix));
            self.names.extend(stem.map(str::to_owned));
            self.matchers.retain(|(name, _)| name != "__name__");
        }
        self
    }

    /// The targets whose labels do not rule out a matching series, the likeliest first. Jobs are
    /// interleaved, because the targets of one job tend to have the same metrics.
    pub(crate) fn rank_targets<'a>(
        &self,
        targets: impl Iterator<Item = &'a Arc<CompactTarget>>,
    ) -> Vec<&'a Arc<CompactTarget>> {
        let mut turns = HashMap::<_, usize>::new();
        let mut ranked = Vec::new();
        let mut changed = HashMap::new();
        for target in targets {
            let changed: &Vec<bool> = changed.entry(target.job).or_insert_with(|| {
                let rules = &target.scrape_config.rules;
                let is_changed = |name| rules.honor_labels || job_may_change(rules, name);
                self.matchers
                    .iter()
                    .map(|(name, _)| is_changed(name.as_str()))
                    .collect()
            });
            if let Some(match_score) = self.match_score(target, changed) {
                let turn = turns.entry((target.job, match_score)).or_default();
                *turn += 1;
                ranked.push((Reverse(match_score), *turn, target));
            }
        }
        ranked.sort_by_key(|(match_score, turn, _)| (*match_score, *turn));
        ranked.into_iter().map(|(.., target)| target).collect()
    }

    /// Scores a target: the number of matchers that its labels satisfy, minus the number that they
    /// fail. Returns `None` if they fail a matcher on a label that all the target's series inherit
    /// unchanged. `changed` says for each matcher whether a series may have a different value than
    /// its target.
    fn match_score(&self, target: &CompactTarget, changed: &[bool]) -> Option<i32> {
        let mut match_score = 0;
        for ((name, matcher), is_changed) in self.matchers.iter().zip(changed) {
            if target.labels.get(name).is_empty() {
                continue;
            }
            match matcher.matches(&target.labels) {
                true => match_score += 1,
                false if *is_changed => match_score -= 1,
                false => return None,
            }
        }
        Some(match_score)
    }
}

/// Whether a job's rules or options may set or remove the label `name`.
pub(super) fn job_may_change(job: &ScrapeRules, name: &str) -> bool {
    let options = &job.options().series;
    options.changes(name)
        || (options.rename_conflicts && name.starts_with("exported_"))
        || may_change(&job.metric_relabel_configs, name)
}

/// Whether a rule may set or remove the label `name`.
pub(super) fn may_change(rules: &Rules, name: &str) -> bool {
    let removes = |index| {
        let mut labels = LabelsBuilder::new();
        labels.set_text(name, "any");
        let alone = rules.each().nth(index);
        alone.is_some_and(|rule| rule.apply(&mut labels) == Verdict::Drop || labels.is_empty())
    };
    let mut numbered = rules.configs().zip(rules.extensions()).enumerate();
    numbered.any(|(index, (rule, extension))| match rule.action {
        Action::LabelMap => true,
        Action::LabelDrop | Action::LabelKeep => !extension.condition.is_empty() || removes(index),
        _ => rule.target_label == name || rule.target_label.contains('$'),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringscrape_config::Config;
    use ringscrape_target::TargetGroup;

    #[test]
    fn names_and_matchers_are_read() {
        let labels = Labels::from_pairs([("__name__", "m"), ("a", "1")]);
        let matches = |text| SeriesSelector::parse(text).map(|selector| selector.matches(&labels));
        for text in ["", "m", " m {a=\"1\"} ", "{__name__=~\"m|n\",b=\"\"}"] {
            assert_eq!(matches(text), Ok(true), "{text}");
        }
        for text in ["mm", "m{a!=\"1\"}"] {
            assert_eq!(matches(text), Ok(false), "{text}");
        }
        for text in ["rate(m[1m])", "m{", "m{a=~\"(\"}", &"m".repeat(5_000)] {
            assert!(matches(text).is_err(), "{text}");
        }
    }

    #[test]
    fn likely_targets_come_first_and_jobs_take_turns() {
        let text = "scrape_configs: [\
            {job_name: a, metric_relabel_configs: [{action: labeldrop, regex: x}]}, \
            {job_name: b}, {job_name: c, honor_labels: true}]";
        let config = Config::parse("c.yml".as_ref(), text, &|_| None).unwrap();
        let address = |host| Labels::from_pairs([("__address__", host)]);
        let groups = [Arc::new(TargetGroup {
            targets: vec![address("x"), address("y")],
            ..TargetGroup::default()
        })];
        let jobs = config.scrape_configs.iter();
        let all: Vec<_> = jobs
            .flat_map(|job| ringscrape_target::targets(job, &groups).targets)
            .map(|target| Arc::new(CompactTarget::from(&*target)))
            .collect();
        let ranked = |text| {
            let ranked = SeriesSelector::parse(text)
                .unwrap()
                .rank_targets(all.iter());
            let name = |target: &Arc<CompactTarget>| {
                [target.labels.get("job"), target.labels.get("instance")].concat()
            };
            Vec::from_iter(ranked.into_iter().map(name)).join(" ")
        };
        assert_eq!(ranked("m{code=\"200\"}"), "ax bx cx ay by cy");
        assert_eq!(ranked("m{job=\"b\"}"), "bx by cx cy");
    }
}
