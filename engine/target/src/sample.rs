//! Picks some of a job's discovered targets, to estimate what relabelling all of them would give.

use crate::{ObjectList, TargetGroup};
use std::sync::Arc;

/// Groups with about `count` of the targets of `groups`, evenly spread.
pub fn sample(groups: &[Arc<TargetGroup>], count: usize) -> Vec<Arc<TargetGroup>> {
    let all: usize = groups.iter().map(|group| group.target_count()).sum();
    let step = (all / count.max(1)).max(1);
    let mut passed = 0;
    let mut is_picked = || {
        passed += 1;
        passed % step == 0
    };
    let mut picked = Vec::new();
    for group in groups {
        let targets = group.targets.iter().filter(|_| is_picked());
        let targets: Vec<_> = targets.cloned().collect();
        let objects = group.objects.as_ref().map(|list| {
            let mut some = ObjectList::default();
            for object in list.iter().filter(|_| is_picked()) {
                some.push(object.clone());
            }
            Arc::new(some)
        });
        if !targets.is_empty() || objects.is_some() {
            picked.push(Arc::new(TargetGroup {
                source: String::new(),
                targets,
                labels: group.labels.clone(),
                objects,
            }));
        }
    }
    picked
}
