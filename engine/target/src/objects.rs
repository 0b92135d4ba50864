//! Lazy targets: discovery keeps objects in its own compact form, and their labels are built on
//! demand.
//!
//! A large Kubernetes cluster has a million targets with 3 kB of labels each, and the rules drop
//! most of them. Here the labels exist only while a target is relabelled or shown.

use crate::META_PREFIX;
use crate::read_labels::ReadLabels;
use ringscrape_model::labels::{LabelsBuilder, Value};
use std::any::Any;
use std::borrow::Cow;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The initial capacity of the buffer for a label's name. Few names are longer.
const NAME_BYTES: usize = 128;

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

/// Which of a target's labels are needed.
pub(crate) enum Wanted<'a> {
    All,
    Named(&'a [String]),
    /// All but the `__meta_*` labels that no rule reads.
    Read(&'a mut ReadLabels),
}

/// Collects the labels of a target that are needed.
pub struct LabelWriter<'a> {
    labels: &'a mut LabelsBuilder,
    wanted: Wanted<'a>,
    /// Reused for each label's name.
    name: Vec<u8>,
    may_have_removed_default: bool,
}

impl<'a> LabelWriter<'a> {
    pub(crate) fn new(labels: &'a mut LabelsBuilder, wanted: Wanted<'a>) -> Self {
        Self {
            labels,
            wanted,
            name: Vec::with_capacity(NAME_BYTES),
            may_have_removed_default: false,
        }
    }

    /// Whether a label for which a job may have a default was set to an empty value.
    pub(crate) fn may_have_removed_default(&self) -> bool {
        self.may_have_removed_default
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
        if matches!(self.wanted, Wanted::Named(names) if !names.iter().any(is_name)) {
            return;
        }
        self.name.clear();
        name.iter().for_each(|part| self.name.extend(*part));
        if let Wanted::Read(read) = &mut self.wanted
            && !read.contains(&self.name)
        {
            return;
        }
        let valid = str::from_utf8(&self.name);
        let name = valid.map_or_else(|_| String::from_utf8_lossy(&self.name), Cow::Borrowed);
        let value = value();
        self.may_have_removed_default |= value.is_empty() && !name.starts_with(META_PREFIX);
        self.labels.set(&name, Value::Text(value));
    }
}

/// The most objects in a chunk. An edit copies its chunk, and a clone of the list counts a
/// reference to each.
const CHUNK_OBJECTS_MAX: usize = 64;

/// Consecutive objects of a list.
pub(crate) type Chunk = Arc<Vec<Arc<dyn Object>>>;

/// The objects (such as pods) found by one discovery source. The source edits its list and
/// publishes clones of it.
///
/// Clones share the chunks that were not edited, so a job finds what has changed without looking
/// at each object.
#[derive(Clone)]
pub struct ObjectList {
    /// The list's id, unique in the process and shared by its clones.
    id: u64,
    /// The objects in chunks, none of which is empty.
    pub(crate) chunks: Vec<Chunk>,
    pushed: u64,
    len: usize,
    target_count: usize,
}

impl Default for ObjectList {
    fn default() -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        Self {
            id: NEXT_ID.fetch_add(1, Relaxed),
            chunks: Vec::new(),
            pushed: 0,
            len: 0,
            target_count: 0,
        }
    }
}

impl ObjectList {
    /// Appends an object.
    pub fn push(&mut self, object: Arc<dyn Object>) {
        self.target_count += object.target_count();
        self.pushed += 1;
        self.len += 1;
        match self.chunks.last_mut() {
            Some(last) if last.len() < CHUNK_OBJECTS_MAX => Arc::make_mut(last).push(object),
            _ => self.chunks.push(Arc::new(vec![object])),
        }
    }

    /// Keeps only the objects for which `keep` returns true, visiting them in order.
    pub fn retain(&mut self, keep: &mut dyn FnMut(&dyn Object) -> bool) {
        let mut chunks = Vec::<Chunk>::with_capacity(self.chunks.len());
        for mut chunk in self.chunks.drain(..) {
            let mut position = 0;
            while let Some(object) = chunk.get(position) {
                if keep(&**object) {
                    position += 1;
                } else {
                    self.target_count -= object.target_count();
                    self.len -= 1;
                    Arc::make_mut(&mut chunk).remove(position);
                }
            }
            match chunks.last_mut() {
                _ if chunk.is_empty() => {}
                Some(last) if last.len() + chunk.len() <= CHUNK_OBJECTS_MAX => {
                    Arc::make_mut(last).extend(chunk.iter().cloned());
                }
                _ => chunks.push(chunk),
            }
        }
        self.chunks = chunks;
    }

    /// Appends the chunk `at` to the one before it, if both fit into one chunk.
    fn merge_with_previous(&mut self, at: usize) {
        if let Some([previous, chunk]) = self.chunks.get_mut(at.saturating_sub(1)..=at)
            && previous.len() + chunk.len() <= CHUNK_OBJECTS_MAX
        {
            Arc::make_mut(previous).extend(chunk.iter().cloned());
            self.chunks.remove(at);
        }
    }

    /// How many targets the objects have together.
    pub fn target_count(&self) -> usize {
        self.target_count
    }

    /// A value that changes with each edit of the list.
    pub fn revision(&self) -> (u64, usize) {
        (self.pushed, self.len)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<dyn Object>> {
        self.chunks.iter().flat_map(|chunk| chunk.iter())
    }
}

#[doc(hidden)]
impl ObjectList {
    /// Removes the object with this `key`, if there is one. The list must be sorted by `key_of`.
    pub fn remove_sorted(&mut self, key: u64, key_of: &dyn Fn(&dyn Object) -> u64) {
        let after = self
            .chunks
            .partition_point(|chunk| key_of(&*chunk[0]) <= key);
        let Some(at) = after.checked_sub(1) else {
            return;
        };
        let chunk = &mut self.chunks[at];
        let Ok(position) = chunk.binary_search_by_key(&key, |object| key_of(&**object)) else {
            return;
        };
        self.target_count -= Arc::make_mut(chunk).remove(position).target_count();
        self.len -= 1;
        if chunk.is_empty() {
            self.chunks.remove(at);
        } else {
            self.merge_with_previous(at + 1);
        }
        self.merge_with_previous(at);
    }

    /// Replaces the objects for which `replacement` gives another one.
    pub fn replace(&mut self, replacement: impl Fn(&dyn Object) -> Option<Arc<dyn Object>>) {
        for chunk in &mut self.chunks {
            for position in 0..chunk.len() {
                if let Some(fresh) = replacement(&*chunk[position]) {
                    self.target_count += fresh.target_count();
                    self.target_count -= chunk[position].target_count();
                    self.pushed += 1;
                    Arc::make_mut(chunk)[position] = fresh;
                }
            }
        }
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
        write!(formatter, "{} objects", self.len)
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
