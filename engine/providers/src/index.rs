//! Looks up the objects of an API response by id.

use ringscrape_discovery::prelude::*;
use std::collections::BTreeMap;

pub(crate) struct Index(BTreeMap<String, Value>);

impl Index {
    pub(crate) fn new(objects: Vec<Value>, id_path: &str) -> Self {
        let mut index = BTreeMap::new();
        for object in objects {
            index.insert(object.text(id_path), object);
        }
        // Drop objects without an id, so that looking up an empty id finds nothing.
        index.remove("");
        Self(index)
    }

    /// Returns the object with this id, or null if there is none.
    pub(crate) fn get(&self, id: &str) -> &Value {
        self.0.get(id).unwrap_or(&Value::Null)
    }
}
