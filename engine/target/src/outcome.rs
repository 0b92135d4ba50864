//! The result of relabelling one listed target, or all targets of one discovered object.

use crate::{CompactTarget, Discovered};
use ringscrape_cluster::TargetKey;
use std::sync::Arc;

/// There can be millions of these, so each has only the size of two pointers.
#[derive(Debug, Clone)]
pub(crate) enum Outcome {
    /// `relabel_configs` dropped the target, or all targets of the object.
    Dropped,
    Target(Arc<CompactTarget>),
    Failed(Arc<Failure>),
    LargeTarget(Arc<LargeTarget>),
    /// Replicas, or the targets of an object, in order. None of them is `Dropped` or `Several`.
    Several(Arc<Vec<Outcome>>),
}

/// A relabelled target that is invalid.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) discovered: Discovered,
    pub(crate) reason: String,
}

/// A large target (see `size`). It is kept only if its job has capacity left for `added_bytes`.
#[derive(Debug)]
pub(crate) struct LargeTarget {
    pub(crate) discovered: Discovered,
    pub(crate) common_key: TargetKey,
    pub(crate) added_bytes: u32,
}

impl Outcome {
    pub(crate) fn failed(discovered: &Discovered, reason: &str) -> Self {
        Self::Failed(Arc::new(Failure {
            discovered: discovered.clone(),
            reason: reason.to_owned(),
        }))
    }

    pub(crate) fn of_all(outcomes: impl Iterator<Item = Self>) -> Self {
        let mut all = Vec::new();
        outcomes.for_each(|outcome| all.extend_from_slice(outcome.as_slice()));
        if all.len() < 2 {
            return all.pop().unwrap_or(Self::Dropped);
        }
        all.shrink_to_fit();
        Self::Several(Arc::new(all))
    }

    /// One outcome for each replica of a target that was not dropped.
    pub(crate) fn as_slice(&self) -> &[Self] {
        match self {
            Self::Dropped => &[],
            Self::Several(all) => all,
            outcome => std::slice::from_ref(outcome),
        }
    }

    /// The valid targets, except the large ones.
    pub(crate) fn targets(&self) -> impl Iterator<Item = &Arc<CompactTarget>> {
        self.as_slice().iter().filter_map(|outcome| match outcome {
            Self::Target(target) => Some(target),
            _ => None,
        })
    }

    /// For each discovered target that was not dropped, which of its object's targets it is.
    pub(crate) fn kept_indices(&self) -> impl Iterator<Item = usize> {
        let index =
            |discovered: &Discovered| discovered.object.as_ref().map_or(0, |target| target.index);
        self.as_slice()
            .iter()
            .filter_map(move |outcome| match outcome {
                Self::Target(target) => {
                    (target.placement_key.replica.index == 0).then(|| target.index_in_object())
                }
                Self::Failed(failure) => Some(index(&failure.discovered)),
                Self::LargeTarget(large) => Some(index(&large.discovered)),
                Self::Dropped | Self::Several(_) => None,
            })
    }

    /// Whether this is a clone of `other` that has targets.
    pub(crate) fn is_clone_of(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Target(a), Self::Target(b)) => Arc::ptr_eq(a, b),
            (Self::Several(a), Self::Several(b)) => Arc::ptr_eq(a, b),
            _ => false,
        }
    }

    /// Whether two outcomes for the same input, under different `relabel_configs`, have the same
    /// targets.
    pub(crate) fn is_equivalent(&self, other: &Self) -> bool {
        let is_equivalent = |pair: (&Self, &Self)| match pair {
            (Self::Target(a), Self::Target(b)) => a.key == b.key && a.is_equivalent(b),
            _ => false,
        };
        let own = self.as_slice();
        let others = other.as_slice();
        own.len() == others.len() && own.iter().zip(others).all(is_equivalent)
    }
}

/// Consecutive outcomes. Many lists have one target in each group, which then needs no allocation.
#[derive(Debug, Clone)]
pub(crate) enum Outcomes {
    One(Outcome),
    Many(Arc<[Outcome]>),
}

impl Outcomes {
    pub(crate) fn from_fn(count: usize, mut outcome: impl FnMut(usize) -> Outcome) -> Self {
        match count {
            1 => Self::One(outcome(0)),
            _ => Self::Many((0..count).map(outcome).collect()),
        }
    }
}

impl std::ops::Deref for Outcomes {
    type Target = [Outcome];

    fn deref(&self) -> &[Outcome] {
        match self {
            Self::One(outcome) => std::slice::from_ref(outcome),
            Self::Many(outcomes) => outcomes,
        }
    }
}
