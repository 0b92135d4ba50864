//! Lazy targets: discovery keeps objects in its own compact form, and their labels are built on
//! demand.
//!
//! A large Kubernetes cluster has a million targets with 3 kB of labels each, and the rules drop
//! most of them. Here the labels exist only while a target is relabelled or shown.

use ringscrape_model::labels::{LabelsBuilder, Value};
use std::any::Any;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// An immutable discovery object that yields targets, such as one version of a pod.
pub trait Object: Any + Send + Sync {
    /// How many targets the object yields.
    fn target_count(&self) -> usize;

    /// Writes the labels of one target.
    fn write_labels(&self, target: usize, out: &mut LabelWriter<'_>);

    /// Whether `label` has the same value for all targets of the object. Returning `false` is
    /// always correct, but slower.
    fn is_common(&self, label: &str) -> bool;
}

/// Collects a target's labels, either all of them or only the named ones.
pub struct LabelWriter<'a> {
    labels: &'a mut LabelsBuilder,
    only: Option<&'a [String]>,
}

impl<'a> LabelWriter<'a> {
    pub(crate) fn new(labels: &'a mut LabelsBuilder, only: Option<&'a [String]>) -> Self {
        Self { labels, only }
    }

    /// Sets the label whose name is the concatenation of `name`. `value` is called only if that
    /// label is wanted.
    pub fn set(&mut self, name: &[&[u8]], value: &dyn Fn() -> String) {
        let is_name = |wanted: &String| {
            let rest = name
                .iter()
                .try_rfold(wanted.as_bytes(), |rest, part| rest.strip_suffix(*part));
            rest.is_some_and(<[u8]>::is_empty)
        };
        if self.only.is_none_or(|only| only.iter().any(is_name)) {
            let value = Value::Text(value());
            self.labels
                .set(&String::from_utf8_lossy(&name.concat()), value);
        }
    }
}

/// The objects (such as pods) found by one discovery source. The source edits its list and
/// publishes clones of it.
///
/// Objects get serial numbers as they are added, so a job can find the new ones without remembering
/// the ones it has dropped.
#[derive(Clone)]
pub struct ObjectList {
    /// The list's id, unique in the process and shared by its clones.
    pub(crate) id: u64,
    /// The objects with their serial numbers, in ascending order.
    pub(crate) entries: Vec<(u64, Arc<dyn Object>)>,
    pub(crate) next_serial: u64,
    target_count: usize,
}

impl Default for ObjectList {
    fn default() -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        Self {
            id: NEXT_ID.fetch_add(1, Relaxed),
            entries: Vec::new(),
            next_serial: 0,
            target_count: 0,
        }
    }
}

impl ObjectList {
    /// Appends an object.
    pub fn push(&mut self, object: Arc<dyn Object>) {
        self.target_count += object.target_count();
        self.entries.push((self.next_serial, object));
        self.next_serial += 1;
    }

    /// Keeps only the objects for which `keep` returns true, visiting them in order.
    pub fn retain(&mut self, keep: &mut dyn FnMut(&dyn Object) -> bool) {
        self.entries.retain(|(_, object)| {
            let is_kept = keep(&**object);
            if !is_kept {
                self.target_count -= object.target_count();
            }
            is_kept
        });
    }

    /// How many targets the objects have together.
    pub fn target_count(&self) -> usize {
        self.target_count
    }

    /// A value that changes with each edit of the list.
    pub fn revision(&self) -> (u64, usize) {
        (self.next_serial, self.entries.len())
    }
}

impl PartialEq for ObjectList {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id && self.revision() == other.revision()
    }
}

impl Eq for ObjectList {}

impl fmt::Debug for ObjectList {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} objects", self.entries.len())
    }
}

/// One target of a discovered object (such as a pod). Equality compares the object's memory address
/// and the target's index.
pub struct ObjectTarget {
    pub(crate) object: Arc<dyn Object>,
    pub(crate) index: usize,
}

impl PartialEq for ObjectTarget {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.object, &other.object) && self.index == other.index
    }
}

impl Eq for ObjectTarget {}

impl Hash for ObjectTarget {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (Arc::as_ptr(&self.object).addr(), self.index).hash(state);
    }
}

impl fmt::Debug for ObjectTarget {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "target {} of an object", self.index)
    }
}
