//! Splits a streamed list or watch response into objects, and parses each without the fields that
//! no label needs. It streams because a list of all pods can be gigabytes.

use super::resource::Resource;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};
use std::fmt;

/// The size limit for one object: ten times etcd's default limit.
pub(crate) const OBJECT_BYTES_MAX: usize = 16 << 20;

/// Incrementally extracts the JSON objects at one nesting depth of a byte stream.
#[derive(Default)]
pub(crate) struct Splitter {
    object_depth: usize,
    depth: usize,
    is_in_array: bool,
    is_in_object: bool,
    is_in_string: bool,
    is_escaped: bool,
    object: Vec<u8>,
    /// The input outside the extracted objects, such as a list's `metadata`.
    envelope: Vec<u8>,
}

impl Splitter {
    /// Creates a splitter for a list: `{"metadata": {..}, "items": [{..}, {..}]}`.
    pub(crate) fn of_list() -> Self {
        Self {
            object_depth: 2,
            ..Self::default()
        }
    }

    /// Creates a splitter for a watch, which is a stream of event objects.
    pub(crate) fn of_watch() -> Self {
        Self {
            is_in_array: true,
            ..Self::default()
        }
    }

    /// Consumes `input` up to the end of the next object and returns that object, or `None` if more
    /// input is needed.
    pub(crate) fn next(&mut self, input: &mut &[u8]) -> Result<Option<&[u8]>, String> {
        if self.object.len().max(self.envelope.len()) > OBJECT_BYTES_MAX {
            return Err(format!("an object has more than {OBJECT_BYTES_MAX} bytes"));
        }
        while !self.is_in_object {
            let Some(&byte) = input.split_off_first() else {
                return Ok(None);
            };
            self.scan_envelope(byte)?;
        }
        let end = input
            .iter()
            .position(|byte| self.step(*byte) && self.depth == self.object_depth);
        let (part, rest) = input.split_at(end.map_or(input.len(), |end| end + 1));
        self.object.extend_from_slice(part);
        *input = rest;
        self.is_in_object = end.is_none();
        Ok(end.map(|_| self.object.as_slice()))
    }

    fn scan_envelope(&mut self, byte: u8) -> Result<(), String> {
        if self.is_in_array && self.depth == self.object_depth {
            match byte {
                b'{' => {
                    self.is_in_object = true;
                    self.object.clear();
                    self.object.push(byte);
                }
                b']' if self.depth > 0 => {
                    self.is_in_array = false;
                    self.envelope.push(byte);
                }
                b',' | b' ' | b'\t' | b'\r' | b'\n' => {}
                _ => return Err("the answer is not the JSON of Kubernetes objects".into()),
            }
        } else {
            self.is_in_array = byte == b'[' && !self.is_in_string && self.depth == 1;
            self.envelope.push(byte);
        }
        self.step(byte);
        Ok(())
    }

    /// Tracks string and nesting state. Returns whether `byte` closes an object or an array.
    #[inline(always)]
    fn step(&mut self, byte: u8) -> bool {
        if self.is_in_string {
            self.is_in_string = self.is_escaped || byte != b'"';
            self.is_escaped = !self.is_escaped && byte == b'\\';
            return false;
        }
        match byte {
            b'"' => self.is_in_string = true,
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => {
                self.depth = self.depth.saturating_sub(1);
                return true;
            }
            _ => {}
        }
        false
    }

    /// Returns the list's `metadata`. Call it after the whole body has been consumed.
    pub(crate) fn list_metadata(&self) -> Result<Value, String> {
        let list: Value = serde_json::from_slice(&self.envelope)
            .map_err(|cause| format!("the list is incomplete or not JSON: {cause}"))?;
        match list.get("items").is_some() && list["metadata"]["resourceVersion"].is_string() {
            true => Ok(list["metadata"].clone()),
            false => Err("the answer is not a list of Kubernetes objects".into()),
        }
    }
}

/// Parses an object or an event.
pub(crate) fn parse(resource: Resource, text: &[u8]) -> Result<Value, String> {
    let pruned = Pruned {
        keeps_spec: Resource::MONITORS.contains(&resource),
        keeps_data: resource.has_data(),
    };
    let value = pruned.deserialize(&mut serde_json::Deserializer::from_slice(text));
    value.map_err(|cause| format!("an object is not valid: {cause}"))
}

/// A deserialiser that keeps only the JSON keys that are needed to build records (module `read`)
/// and to handle watch events.
#[derive(Clone, Copy)]
struct Pruned {
    keeps_spec: bool,
    keeps_data: bool,
}

fn is_kept_in_part(key: &str) -> bool {
    matches!(
        key,
        "object"
            | "metadata"
            | "ownerReferences"
            | "spec"
            | "status"
            | "conditions"
            | "containers"
            | "initContainers"
            | "containerStatuses"
            | "initContainerStatuses"
    )
}

#[rustfmt::skip]
fn is_kept_whole(key: &str) -> bool {
    matches!(
        key,
        "type" | "code" | "message" | "kind" | "name" | "namespace" | "uid" | "resourceVersion"
            | "labels" | "annotations" | "controller" | "nodeName" | "image" | "ports" | "podIP"
            | "hostIP" | "phase" | "containerID" | "providerID" | "addresses" | "daemonEndpoints"
            | "clusterIP" | "externalName" | "loadBalancerIP" | "loadBalancer" | "ipFamilies"
            | "ipFamilyPolicy" | "subsets" | "addressType" | "endpoints" | "ingressClassName"
            | "tls" | "rules"
    )
}

impl<'de> DeserializeSeed<'de> for Pruned {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Pruned {
    type Value = Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object, a list or a string")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(text.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut kept = Vec::new();
        while let Some(item) = items.next_element_seed(self)? {
            kept.push(item);
        }
        Ok(Value::Array(kept))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let mut kept = Map::new();
        while let Some(key) = entries.next_key::<String>()? {
            if is_kept_whole(&key)
                || (self.keeps_spec && key == "spec")
                || (self.keeps_data && key == "data")
            {
                kept.insert(key, entries.next_value()?);
            } else if is_kept_in_part(&key) {
                kept.insert(key, entries.next_value_seed(self)?);
            } else {
                entries.next_value::<IgnoredAny>()?;
            }
        }
        Ok(Value::Object(kept))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ITEMS: [&str; 2] = [r#"{"a":"}\"]\\","b":[{},[]]}"#, "{}"];

    fn list() -> String {
        let metadata = r#"{"resourceVersion":"7","x":{"y":[{}]}}"#;
        format!(
            r#"{{"kind":"[{{","items": [{}],"metadata":{metadata}}}"#,
            ITEMS.join(",\n ")
        )
    }

    fn split(text: &str, piece_bytes: usize) -> Result<Vec<String>, String> {
        let (mut splitter, mut items) = (Splitter::of_list(), Vec::new());
        for mut piece in text.as_bytes().chunks(piece_bytes) {
            while let Some(item) = splitter.next(&mut piece)? {
                items.push(String::from_utf8_lossy(item).into_owned());
            }
        }
        splitter.list_metadata().map(|_| items)
    }

    #[test]
    fn a_list_gives_its_items_however_it_arrives_and_no_part_of_it_is_a_list() {
        let list = list();
        for bytes in 1..list.len() {
            assert_eq!(split(&list, bytes).unwrap(), ITEMS);
            assert!(split(&list[..bytes], 7).is_err());
        }
    }

    #[test]
    fn other_answers_are_not_taken_for_an_empty_list() {
        for text in [
            "",
            "{}",
            "[]",
            "}}]",
            "<html>",
            r#"{"items":[1]}"#,
            r#"{"items":[]}"#,
        ] {
            assert!(split(text, 3).is_err(), "{text}");
        }
    }
}
