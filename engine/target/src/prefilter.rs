//! Applies a job's `keep` and `drop` rules early, to rule out targets of a discovered object (such
//! as a pod) without building all their labels.

use crate::META_PREFIX;
use crate::objects::{LabelWriter, Object, Wanted};
use ringscrape_model::labels::LabelsBuilder;
use ringscrape_model::relabel::{Action, Limit, RuleConfig, Rules, Verdict};
use ringscrape_model::selector::Selector;

/// The `keep` and `drop` rules that read only `__meta_*` labels, before any rule can have changed
/// those. Each is stored with the labels that it reads.
#[derive(Debug, Clone)]
pub(crate) struct Prefilter(Vec<(Vec<String>, Rules)>);

impl Prefilter {
    pub(crate) fn new(rules: &Rules) -> Self {
        let leading = rules
            .configs()
            .zip(rules.each())
            .take_while(|(rule, _)| !may_change_meta_labels(rule));
        let filters = leading.filter_map(|(rule, compiled)| {
            let extension = compiled.extensions().next()?;
            let mut sources = rule.source_labels.clone().unwrap_or_default();
            let tested = extension.condition.iter().flat_map(Selector::labels);
            sources.extend(tested.map(str::to_owned));
            if sources.is_empty() || extension.action.is_some() {
                return None;
            }
            let reads_meta = sources.iter().all(|name| name.starts_with(META_PREFIX));
            if !reads_meta || !matches!(rule.action, Action::Keep | Action::Drop) {
                return None;
            }
            Some((sources, compiled))
        });
        Self(filters.collect())
    }

    /// The indexes of the object's targets that pass the prefilter's `keep` and `drop` rules.
    pub(crate) fn candidates(&self, object: &dyn Object) -> Vec<usize> {
        let mut targets: Vec<usize> = (0..object.target_count()).collect();
        for (sources, rule) in &self.0 {
            let is_kept = |target: &usize| {
                let mut labels = LabelsBuilder::new();
                let mut out = LabelWriter::new(&mut labels, Wanted::Named(sources));
                object.write_labels(*target, &mut out);
                // If the size limit is exceeded, leave it to the full relabelling to report that.
                let limit = Limit::of_target(&labels);
                rule.apply_within(&mut labels, limit) != Ok(Verdict::Drop)
            };
            if !sources.iter().all(|name| object.is_common(name)) {
                targets.retain(is_kept);
            } else if !targets.first().is_some_and(is_kept) {
                return Vec::new();
            }
        }
        targets
    }
}

fn may_change_meta_labels(rule: &RuleConfig) -> bool {
    match rule.action {
        Action::Keep | Action::Drop | Action::KeepEqual | Action::DropEqual => false,
        Action::LabelMap | Action::LabelDrop | Action::LabelKeep => true,
        Action::Replace | Action::HashMod | Action::Lowercase | Action::Uppercase => {
            rule.target_label.starts_with(META_PREFIX) || rule.target_label.contains('$')
        }
    }
}
