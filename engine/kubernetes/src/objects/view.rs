//! Maintains the list of objects of one discovery role incrementally, replacing only those whose
//! labels may have changed.
//!
//! The list is sorted by the records' serial numbers, so the table's latest changes are applied
//! without looking at the other objects. If a related object has changed, one pass over the list
//! finds those that refer to it. That takes milliseconds, and avoids reverse indexes from pods and
//! nodes to the objects that refer to them.

use super::join::{JoinContext, JoinedObject};
use super::record::Record;
use super::table::{Change, Table};
use ringscrape_target::{Object, ObjectList};
use std::any::Any;
use std::sync::Arc;

#[derive(Default)]
pub(crate) struct View {
    pub(crate) list: ObjectList,
    /// The revision of the role's table at the last update.
    revision: u64,
    /// The highest record serial number in the role's table at the last update. Records with a
    /// higher one are new.
    serial: u64,
    /// The sums of the revisions and of the serial numbers of the related objects' tables. The sum
    /// of the serial numbers rises only when a related object is added or changed.
    related_revisions: u64,
    related_serials: u64,
}

impl View {
    /// Brings the list up to date with the tables. Returns whether it has changed.
    pub(crate) fn update(&mut self, table: &Table, related: &JoinContext<'_>) -> bool {
        let before = self.list.revision();
        let mut added = self.remove_outdated(table);
        self.join_again(related);
        added.sort_by_cached_key(|record| record.serial);
        for record in added {
            if !related.tables.is_empty() || related.attaches_job {
                self.list
                    .push(Arc::new(JoinedObject::new(&record, related)));
            } else if record.target_count() > 0 {
                self.list.push(record);
            }
        }
        self.list.revision() != before
    }

    /// Removes the objects whose records have left the table. Returns the new records.
    fn remove_outdated(&mut self, table: &Table) -> Vec<Arc<Record>> {
        let revision = std::mem::replace(&mut self.revision, table.revision);
        let serial = std::mem::replace(&mut self.serial, table.serial);
        let Some(changes) = table.changes_since(revision) else {
            self.list
                .retain(&mut |object| !record_of(object).is_some_and(Record::is_outdated));
            let added = table.iter().filter(|record| record.serial > serial);
            return added.cloned().collect();
        };
        let serial_of = |object: &dyn Object| record_of(object).map_or(0, |record| record.serial);
        let mut added = Vec::new();
        for change in changes {
            match change {
                Change::Removed(serial) => self.list.remove_sorted(*serial, &serial_of),
                Change::Added(new) => {
                    added.extend(new.upgrade().filter(|record| !record.is_outdated()))
                }
            }
        }
        added
    }

    /// Replaces the objects whose related objects have changed, come or gone.
    fn join_again(&mut self, related: &JoinContext<'_>) {
        let tables = || related.tables.iter().map(|(_, table)| table);
        let revisions = tables().map(|table| table.revision).sum();
        if std::mem::replace(&mut self.related_revisions, revisions) == revisions {
            return;
        }
        let serials = tables().map(|table| table.serial).sum();
        let has_new_related = std::mem::replace(&mut self.related_serials, serials) != serials;
        self.list.replace(|object| {
            let joined = (object as &dyn Any).downcast_ref::<JoinedObject>()?;
            let is_outdated = joined.attached.iter().any(|record| record.is_outdated());
            let may_have_changed = is_outdated || joined.is_incomplete && has_new_related;
            let again = may_have_changed.then(|| JoinedObject::new(&joined.record, related))?;
            let attached = again.attached.iter().map(Arc::as_ptr);
            let is_same = attached.eq(joined.attached.iter().map(Arc::as_ptr));
            (!is_same).then(|| Arc::new(again) as Arc<dyn Object>)
        });
    }
}

fn record_of(object: &dyn Object) -> Option<&Record> {
    let object: &dyn Any = object;
    let joined = object.downcast_ref::<JoinedObject>();
    joined.map_or_else(|| object.downcast_ref(), |joined| Some(&*joined.record))
}

#[cfg(test)]
mod tests {
    use super::super::json::{Json, Parser};
    use super::super::read;
    use super::super::record::Writer;
    use super::super::resource::Resource;
    use super::*;
    use ringscrape_target::TargetGroup;
    use serde_json::json;

    fn put(table: &mut Table, resource: Resource, name: usize, version: usize) {
        let namespace = resource.is_namespaced().then_some("n");
        let labels = json!({"v": version.to_string()});
        let object = json!({
            "metadata": {"name": name.to_string(), "namespace": namespace, "labels": labels},
            "spec": {"nodeName": (name % 5).to_string(), "containers": [{"name": "c"}]},
            "status": {"podIP": "10.0.0.1"},
        });
        let read = |object: Json<'_>| read::record(resource, object, &mut Writer::default());
        let record = Parser::new().read(&mut object.to_string().into_bytes(), read);
        let record = table.deduplicate(record.expect("it is valid"));
        table.insert(record);
    }

    /// Updates the view, and returns the labels of its targets.
    fn updated(view: &mut View, pods: &Table, nodes: Option<&Table>) -> Vec<String> {
        let related = JoinContext {
            tables: &Vec::from_iter(nodes.map(|nodes| (Resource::Node, nodes))),
            attaches_job: false,
            own_node: None,
        };
        view.update(pods, &related);
        let group = TargetGroup {
            objects: Some(Arc::new(view.list.clone())),
            ..TargetGroup::default()
        };
        let text = "scrape_configs: [{job_name: j}]";
        let config = ringscrape_config::Config::parse("c.yml".as_ref(), text, &|_| None);
        let job = &config.expect("it is valid").scrape_configs[0];
        Vec::from_iter(
            group
                .discovered()
                .map(|discovered| format!("{:?}", discovered.labels(job))),
        )
    }

    #[test]
    fn few_changes_are_applied_one_by_one_and_give_what_a_fresh_start_gives() {
        for has_nodes in [false, true] {
            let (mut pods, mut nodes, mut view) = <(Table, Table, View)>::default();
            (0..250).for_each(|name| put(&mut pods, Resource::Pod, name, 0));
            (0..4).for_each(|name| put(&mut nodes, Resource::Node, name, 0));
            updated(&mut view, &pods, has_nodes.then_some(&nodes));
            for (round, count) in (1..).zip([1, 2, 0, 30, 2, 2, 1, 2]) {
                for name in (0..count).map(|n| (round * 37 + n * 61) % 250) {
                    put(&mut pods, Resource::Pod, name, round);
                    put(&mut pods, Resource::Pod, name, round + 1);
                    pods.remove(&format!("n/{}", name + 1));
                }
                match round % 3 {
                    0 => put(&mut nodes, Resource::Node, (round + 1) % 5, round),
                    1 => assert!(nodes.remove(&format!("/{}", round / 3))),
                    _ => {}
                }
                assert_eq!(pods.changes_since(view.revision).is_some(), count < 30);
                let nodes = has_nodes.then_some(&nodes);
                let expected = updated(&mut View::default(), &pods, nodes);
                assert_eq!(updated(&mut view, &pods, nodes), expected);
                assert!(!expected.is_empty());
            }
        }
    }
}
