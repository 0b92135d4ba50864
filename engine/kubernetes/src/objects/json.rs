//! Parses the JSON of one object into simd-json's tape, and reads values from it without copying.

use simd_json::{Buffers, Node, StaticNode, Tape};
use std::borrow::Cow;

/// The deepest nesting that is accepted: more than the 10,000 levels of Go's JSON.
const DEPTH_MAX: usize = 16_384;
/// The deepest nesting in an owned copy. It is lower, because a copy is made and read recursively.
const COPY_DEPTH_MAX: usize = 100;

/// A JSON parser. Its buffers grow to several times the largest object, so keep it only while
/// objects arrive.
pub(crate) struct Parser {
    buffers: Buffers,
    tape: Tape<'static>,
}

impl Parser {
    pub(crate) fn new() -> Self {
        Self {
            buffers: Buffers::with_max_depth(0, DEPTH_MAX),
            tape: Tape(Vec::new()),
        }
    }

    /// Parses `text`, which it overwrites, and returns what `read` makes of it.
    pub(crate) fn read<T>(
        &mut self,
        text: &mut [u8],
        read: impl FnOnce(Json<'_>) -> T,
    ) -> Result<T, String> {
        let mut tape = std::mem::replace(&mut self.tape, Tape(Vec::new())).reset();
        simd_json::fill_tape(text, &mut self.buffers, &mut tape)
            .map_err(|cause| format!("an object is not valid: {cause}"))?;
        let result = read(Json(&tape.0));
        self.tape = tape.reset();
        Ok(result)
    }
}

/// A value, with all that it contains. One that is missing, or of another type, reads as empty.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Json<'a>(&'a [Node<'a>]);

impl<'a> Json<'a> {
    /// The value of `key` in an object.
    pub(crate) fn get(self, key: &str) -> Self {
        let found = self.members().find(|(have, _)| *have == key);
        found.map_or_else(Self::default, |(_, value)| value)
    }

    pub(crate) fn as_str(self) -> Option<&'a str> {
        match self.0.first() {
            Some(Node::String(text)) => Some(text),
            _ => None,
        }
    }

    /// The string that an object has for `key`.
    pub(crate) fn str(self, key: &str) -> &'a str {
        self.get(key).as_str().unwrap_or_default()
    }

    /// The string, number or boolean that an object has for `key`, as text.
    pub(crate) fn text(self, key: &str) -> Cow<'a, str> {
        match self.get(key).0.first() {
            Some(Node::String(text)) => Cow::Borrowed(text),
            Some(Node::Static(value)) if *value != StaticNode::Null => value.to_string().into(),
            _ => Cow::default(),
        }
    }

    /// The whole number that an object has for `key`.
    pub(crate) fn number(self, key: &str) -> u64 {
        self.text(key).parse().unwrap_or(0)
    }

    pub(crate) fn is_null(self) -> bool {
        matches!(self.0.first(), None | Some(Node::Static(StaticNode::Null)))
    }

    /// The items of the array that an object has for `key`.
    pub(crate) fn items(self, key: &str) -> impl Iterator<Item = Self> + Clone + use<'a> {
        match self.get(key).0 {
            [Node::Array { .. }, items @ ..] => Values(items),
            _ => Values(&[]),
        }
    }

    /// The entries of the map of strings that an object has for `key`, sorted by their keys.
    pub(crate) fn entries(self, key: &str) -> Vec<(&'a str, &'a str)> {
        let members = self.get(key).members();
        let entries = members.map(|(key, value)| (key, value.as_str().unwrap_or_default()));
        let mut entries = Vec::from_iter(entries);
        entries.sort_by_key(|(key, _)| *key);
        entries
    }

    fn members(self) -> impl Iterator<Item = (&'a str, Self)> {
        let mut values = match self.0 {
            [Node::Object { .. }, members @ ..] => Values(members),
            _ => Values(&[]),
        };
        std::iter::from_fn(move || Some((values.next()?.as_str()?, values.next()?)))
    }

    /// An owned copy of the value. Anything nested deeper than `COPY_DEPTH_MAX`, which no setting
    /// is, becomes null.
    pub(crate) fn to_value(self) -> serde_json::Value {
        self.copy(COPY_DEPTH_MAX)
    }

    fn copy(self, depth: usize) -> serde_json::Value {
        let inner = |value: Self| value.copy(depth - 1);
        match self.0 {
            _ if depth == 0 => serde_json::Value::Null,
            [] | [Node::Static(StaticNode::Null), ..] => serde_json::Value::Null,
            [Node::Static(StaticNode::Bool(value)), ..] => (*value).into(),
            [Node::Static(StaticNode::I64(value)), ..] => (*value).into(),
            [Node::Static(StaticNode::U64(value)), ..] => (*value).into(),
            [Node::Static(StaticNode::F64(value)), ..] => (*value).into(),
            [Node::String(text), ..] => (*text).into(),
            [Node::Array { .. }, items @ ..] => Values(items).map(inner).collect(),
            [Node::Object { .. }, ..] => {
                let members = self.members();
                members.map(|(key, value)| (key, inner(value))).collect()
            }
        }
    }
}

/// Values that follow each other on the tape.
#[derive(Clone)]
struct Values<'a>(&'a [Node<'a>]);

impl<'a> Iterator for Values<'a> {
    type Item = Json<'a>;

    fn next(&mut self) -> Option<Json<'a>> {
        let len = match self.0.first()? {
            Node::Object { count, .. } | Node::Array { count, .. } => 1 + count,
            _ => 1,
        };
        self.0.split_off(..len).map(Json)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read<T>(text: &str, read: impl FnOnce(Json<'_>) -> T) -> Result<T, String> {
        Parser::new().read(&mut text.as_bytes().to_vec(), read)
    }

    #[test]
    fn values_are_found_behind_nested_ones_and_missing_ones_are_empty() {
        let text = r#"{"a": {"n": 1, "l": [{}, [2]]}, "l": [{"s": "x\n"}, {"s": "\u00e9"}],
            "n": 80, "t": true, "z": null, "m": {"b": "2", "a": "1"}}"#;
        let check = |object: Json<'_>| {
            assert!(object.items("l").map(|json| json.str("s")).eq(["x\n", "é"]));
            assert_eq!(object.entries("m"), [("a", "1"), ("b", "2")]);
            assert_eq!((object.number("n"), &*object.text("t")), (80, "true"));
            for key in ["z", "missing"] {
                assert!(object.get(key).is_null() && object.get(key).get("a").is_null());
                assert!(object.text(key).is_empty() && object.entries(key).is_empty());
                assert_eq!(object.items(key).count(), 0);
            }
            assert_eq!((object.str("n"), object.items("a").count()), ("", 0));
        };
        read(text, check).unwrap();
    }

    #[test]
    fn a_copy_equals_what_serde_reads() {
        let text = r#"{"b": [1, -1, 0.5, 1e30, 100000000000000000000, null], "a": {"": false}}"#;
        let expected: serde_json::Value = serde_json::from_str(text).unwrap();
        assert_eq!(read(text, |object| object.to_value()), Ok(expected));
    }

    #[test]
    fn an_object_is_read_however_deep_a_server_lets_it_be() {
        let deep = [r#"{"f":"#.repeat(10_000), "1".into(), "}".repeat(10_000)].concat();
        let text = format!(r#"{{"managedFields": {deep}, "name": "a"}}"#);
        assert_eq!(
            read(&text, |json| json.str("name").to_owned()).unwrap(),
            "a"
        );
        let copy = read(&text, |json| json.to_value().to_string()).unwrap();
        let copy: serde_json::Value = serde_json::from_str(&copy).unwrap();
        assert_eq!(copy["name"], "a");
    }

    #[test]
    fn broken_and_deeply_nested_objects_are_refused() {
        let deep = ["[".repeat(100_000), "]".repeat(100_000)].concat();
        for text in ["", "{", r#"{"a": }"#, r#"{"a": "\x"}"#, &deep] {
            assert!(read(text, |_| ()).is_err(), "{text:.20}");
        }
    }
}
