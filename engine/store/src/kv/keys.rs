//! Maps the names of configurations to keys of a key-value server, and back.
//!
//! A configuration's key is the prefix and its name. The store's own keys begin with the prefix and
//! [`RESERVED`]:
//! - `changed` is written with each change, so that a check notices deletions too;
//! - `pending` names a batch that is committed but not yet copied into place;
//! - `batch/ID/N` are the parts of a batch;
//! - `unclustered` lets nodes that are in no cluster notice each other;
//! - `ring/CLUSTER` lists the nodes of a cluster, with their key.

/// No configuration's name may begin with this.
pub(super) const RESERVED: &str = ".ringscrape/";

pub(crate) struct Keys {
    pub(crate) prefix: String,
}

/// What a key stands for.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Key<'a> {
    Config(&'a str),
    Changed,
    Pending,
    /// A temporary key that holds one part of the large batch with this id.
    Part(&'a str),
    Other,
}

impl Keys {
    pub(crate) fn new(prefix: &str) -> Self {
        let prefix = prefix.to_owned();
        Self { prefix }
    }

    pub(super) fn config(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    pub(crate) fn reserved(&self) -> String {
        self.config(RESERVED)
    }

    pub(crate) fn changed(&self) -> String {
        self.reserved() + "changed"
    }

    pub(crate) fn pending(&self) -> String {
        self.reserved() + "pending"
    }

    pub(super) fn unclustered(&self) -> String {
        self.reserved() + "unclustered"
    }

    pub(crate) fn ring(&self, cluster: &str) -> String {
        format!("{}ring/{}", self.reserved(), cluster.trim_matches('/'))
    }

    /// The common prefix of the temporary keys that hold one large batch.
    pub(super) fn batch(&self, id: &str) -> String {
        format!("{}batch/{id}/", self.reserved())
    }

    pub(super) fn part(&self, id: &str, number: usize) -> String {
        format!("{}{number:06}", self.batch(id))
    }

    pub(crate) fn read<'a>(&self, key: &'a [u8]) -> Key<'a> {
        let name = std::str::from_utf8(key)
            .ok()
            .and_then(|key| key.strip_prefix(&self.prefix));
        let Some(name) = name.filter(|name| !name.is_empty()) else {
            return Key::Other;
        };
        match name.strip_prefix(RESERVED) {
            None => Key::Config(name),
            Some("changed") => Key::Changed,
            Some("pending") => Key::Pending,
            Some(own) => {
                let part = own
                    .strip_prefix("batch/")
                    .and_then(|rest| rest.split_once('/'));
                part.map_or(Key::Other, |(id, _)| Key::Part(id))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_read_back() {
        let keys = Keys::new("configurations/");
        for name in ["a", "hello/world", "ä", ".ringscrape"] {
            assert_eq!(keys.read(keys.config(name).as_bytes()), Key::Config(name));
        }
        assert_eq!(keys.read(keys.pending().as_bytes()), Key::Pending);
        assert_eq!(keys.read(keys.changed().as_bytes()), Key::Changed);
        assert_eq!(keys.read(keys.part("1", 2).as_bytes()), Key::Part("1"));
        assert_eq!(keys.read(keys.unclustered().as_bytes()), Key::Other);
        assert_eq!(keys.read(keys.ring("a/").as_bytes()), Key::Other);
        assert_eq!(keys.read(b"configurations/"), Key::Other);
        assert_eq!(keys.read(b"configurations/\xff"), Key::Other);
        assert_eq!(keys.read(b"collectors/a"), Key::Other);
    }
}
