//! Caches the relabelling results for the objects (such as pods) of one discovery source across its
//! updates. Only new objects are relabelled, and a dropped target takes no memory.

use super::prefilter::Prefilter;
use crate::objects::ObjectList;
use crate::{Discovered, Identity, Outcome, populate};
use ringscrape_config::ScrapeConfig;
use std::sync::Arc;

#[derive(Debug, Clone)]
pub(super) struct ListCache {
    config: Arc<ScrapeConfig>,
    identity: Identity,
    prefilter: Prefilter,
    /// Objects with a lower serial number have been relabelled.
    next_serial: u64,
    /// The targets that were not dropped, sorted by serial number and index.
    kept: Vec<Kept>,
}

/// A target that the rules did not drop.
#[derive(Debug, Clone)]
pub(super) struct Kept {
    serial: u64,
    index: usize,
    pub(super) discovered: Discovered,
    pub(super) outcome: Outcome,
}

impl ListCache {
    pub(super) fn new(config: &Arc<ScrapeConfig>, identity: Identity) -> Self {
        Self {
            config: config.clone(),
            identity,
            prefilter: Prefilter::new(&config.relabel_configs),
            next_serial: 0,
            kept: Vec::new(),
        }
    }

    /// Converts the results, whose keys must include the URL, to another kind of key.
    pub(super) fn set_identity(&mut self, identity: Identity) {
        self.identity = identity;
        for kept in &mut self.kept {
            kept.outcome = identity.apply(kept.outcome.clone());
        }
    }

    /// Relabels the targets of at least one new discovered object (such as a pod), and continues
    /// while `has_time` returns true. Returns whether all objects are done.
    pub(super) fn prepare(&mut self, list: &ObjectList, has_time: &dyn Fn() -> bool) -> bool {
        let done = list
            .entries
            .partition_point(|(serial, _)| *serial < self.next_serial);
        for (serial, object) in &list.entries[done..] {
            for index in self.prefilter.candidates(&**object) {
                let discovered = Discovered::of_object(object, index);
                let outcome = self.identity.apply(populate(&self.config, &discovered));
                if !matches!(outcome, Outcome::Dropped) {
                    self.kept.push(Kept {
                        serial: *serial,
                        index,
                        discovered,
                        outcome,
                    });
                }
            }
            self.next_serial = serial + 1;
            if !has_time() {
                return false;
            }
        }
        true
    }

    /// Returns the targets of `list` that relabelling did not drop. Evicts the results of objects
    /// that have left the list, but keeps results already computed for a newer version of the list.
    pub(super) fn kept(&mut self, list: &ObjectList) -> &[Kept] {
        self.prepare(list, &|| true);
        let mut serials = list.entries.iter().map(|(serial, _)| *serial).peekable();
        self.kept.retain(|kept| {
            while serials.next_if(|serial| *serial < kept.serial).is_some() {}
            serials.peek() == Some(&kept.serial) || kept.serial >= list.next_serial
        });
        &self.kept[..self
            .kept
            .partition_point(|kept| kept.serial < list.next_serial)]
    }
}

/// Up to `count` targets of `list` that are not in `kept`, newest objects first.
pub(super) fn dropped(list: &ObjectList, kept: &[Kept], count: usize) -> Vec<Discovered> {
    let mut kept = kept
        .iter()
        .rev()
        .map(|kept| (kept.serial, kept.index))
        .peekable();
    let mut dropped = Vec::new();
    for (serial, object) in list.entries.iter().rev() {
        for index in (0..object.target_count()).rev() {
            if dropped.len() == count {
                return dropped;
            }
            if kept.next_if_eq(&(*serial, index)).is_none() {
                dropped.push(Discovered::of_object(object, index));
            }
        }
    }
    dropped
}
