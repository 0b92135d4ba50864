//! Maintains the list of objects of one discovery role incrementally, replacing only those whose
//! labels may have changed.
//!
//! A replaced record is marked as outdated, so one pass over the list finds the objects whose
//! related objects must be looked up again. That takes milliseconds, and avoids reverse indexes
//! from pods and nodes to the objects that refer to them.

use super::join::{Joined, Related};
use super::record::Record;
use super::table::Table;
use ringscrape_target::{Object, ObjectList};
use std::any::Any;
use std::sync::Arc;

#[derive(Default)]
pub(crate) struct View {
    pub(crate) list: ObjectList,
    /// The highest record serial number in the role's table at the last update. Records with a
    /// higher one are new.
    serial: u64,
    /// The sum of the highest record serial numbers of the tables of related objects, at the last
    /// update. It rises when a related object is added or changed.
    related_serials: u64,
}

impl View {
    /// Brings the list up to date with the tables. Returns whether it has changed.
    pub(crate) fn update(&mut self, table: &Table, related: &Related<'_>) -> bool {
        let revision = self.list.revision();
        let serials = related.tables.iter().map(|(_, table)| table.serial).sum();
        let has_new_related = std::mem::replace(&mut self.related_serials, serials) != serials;
        let mut added = Vec::new();
        self.list.retain(&mut |object| {
            let object: &dyn Any = object;
            let Some(joined) = object.downcast_ref::<Joined>() else {
                return !object.downcast_ref().is_some_and(Record::is_outdated);
            };
            if joined.record.is_outdated() {
                return false;
            }
            let finds_others = || {
                let again = Joined::new(&joined.record, related).attached;
                !again
                    .iter()
                    .map(Arc::as_ptr)
                    .eq(joined.attached.iter().map(Arc::as_ptr))
            };
            let has_changed = joined.attached.iter().any(|one| one.is_outdated())
                || (joined.is_incomplete && has_new_related && finds_others());
            if has_changed {
                added.push(joined.record.clone());
            }
            !has_changed
        });
        if self.serial != table.serial {
            added.extend(table.iter().filter(|one| one.serial > self.serial).cloned());
            self.serial = table.serial;
        }
        added.sort_unstable_by_key(|record| record.serial);
        for record in added {
            if !related.tables.is_empty() || related.attaches_job {
                self.list.push(Arc::new(Joined::new(&record, related)));
            } else if record.target_count() > 0 {
                self.list.push(record);
            }
        }
        self.list.revision() != revision
    }
}
